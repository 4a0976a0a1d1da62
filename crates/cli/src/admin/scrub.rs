//! `quorate scrub`: verifies the data of all members, and prints what was found.

use quorate_admin::Missing;
use quorate_admin::repair::{MemberScrubbed, ScrubRequest, Scrubbed};

use super::doctor::paragraph;
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};
use crate::{admin, output};

/// `quorate scrub`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Every member reads its log and store from the disk, at its --store-copy-rate,
and verifies their checksums. Then the members compare their stores. A member
with damage repairs itself from the intact members; `quorate status` shows that.

Exits with code 1 if damage was found or a member was not checked. With
authentication, the command needs the root role.")]
pub struct Args {
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = admin::wants_json(&args.client)?;
    let scrubbed = admin::call(&Cluster::new(&args.client)?, &ScrubRequest {}).await?;
    if json {
        admin::print_json(&scrubbed);
    } else {
        output::print(describe(&scrubbed).as_bytes());
    }
    if has_damage(&scrubbed) || !is_complete(&scrubbed) {
        return Err(Failure::silent());
    }
    Ok(())
}

fn has_damage(scrubbed: &Scrubbed) -> bool {
    scrubbed.members.iter().any(|member| !member.damage.is_empty())
        || !scrubbed.comparison.different.is_empty()
}

fn is_complete(scrubbed: &Scrubbed) -> bool {
    scrubbed.missing.is_empty() && scrubbed.comparison.missing.is_empty()
}

fn describe(scrubbed: &Scrubbed) -> String {
    let mut text = String::new();
    let mut line = |label: &str, message: String| text += &paragraph(&format!("{label:<9}"), &message);
    for member in &scrubbed.members {
        let (name, size) = (
            &member.name,
            output::size(member.bytes.try_into().unwrap_or(i64::MAX)),
        );
        if member.damage.is_empty() {
            line("ok", format!("{name}: verified {size}"));
        }
        for damage in &member.damage {
            line("DAMAGED", format!("{name}: {damage}"));
        }
        if member.repaired {
            line("ok", format!("{name} has repaired this damage meanwhile"));
        }
    }
    for missing in &scrubbed.missing {
        line(
            "unknown",
            format!("{} was not scrubbed: {}", missing.member, missing.error),
        );
    }
    let keys = &scrubbed.comparison;
    if !keys.different.is_empty() {
        let names = keys.different.join(", ");
        line(
            "DAMAGED",
            format!("The stores of {names} differ at revision {}", keys.revision),
        );
    } else if keys.compared.len() > 1 {
        let names = keys.compared.join(", ");
        line(
            "ok",
            format!("The keys of {names} are equal at revision {}", keys.revision),
        );
    }
    for Missing { member, error } in &keys.missing {
        line(
            "unknown",
            format!("The keys of {member} were not compared: {error}"),
        );
    }
    let is_repaired = |member: &MemberScrubbed| member.damage.is_empty() || member.repaired;
    let is_all_repaired = keys.different.is_empty() && scrubbed.members.iter().all(is_repaired);
    text + match (has_damage(scrubbed), is_complete(scrubbed)) {
        (true, true) if is_all_repaired => "\nDamage was found and repaired.\n",
        (true, _) => "\nDamage was found. `quorate status` shows whether it is being repaired.\n",
        (false, false) => "\nNo damage found, but not all members were checked.\n",
        (false, true) => "\nNo damage found.\n",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repair_during_the_scrub_is_reported() {
        let text = |repaired: bool| {
            let member = json!({ "name": "n3", "damage": ["a bad block"], "repaired": repaired });
            describe(&serde_json::from_value(json!({ "members": [member] })).unwrap())
        };
        assert!(
            text(true).ends_with("n3 has repaired this damage meanwhile\n\nDamage was found and repaired.\n")
        );
        assert!(text(false).ends_with("shows whether it is being repaired.\n"));
    }
}
