//! `--auto-rejoin` and `--recover-from`: the supervisor's policy, and the commands that its advice names.

use quorate::rejoin::{Rejoin, Wording};
use quorate_member::peer_url;

use crate::client::Failure;
use crate::flags::Values;
use crate::output::shell_word;

/// The policy that the flags ask for.
pub(super) fn policy(values: &Values) -> Result<Rejoin, Failure> {
    let mut policy = Rejoin::manual().wording(wording());
    if values.rejoins() {
        policy = policy.limit(u32::try_from(values.number("auto-rejoin-limit")).unwrap_or(u32::MAX));
    }
    let (text, flag) = (values.get("recover-from"), values.called("recover-from"));
    if text.is_empty() {
        return Ok(policy);
    }
    if values.is_true("force-new-cluster") {
        return Err(Failure::usage(format!(
            "{flag} and --force-new-cluster cannot be used together"
        )));
    }
    match text
        .rsplit_once('/')
        .map(|(name, cluster)| (name, u64::from_str_radix(cluster, 16)))
    {
        Some((name, Ok(cluster))) if !name.is_empty() => Ok(policy.await_recovery(name, cluster)),
        _ => Err(Failure::usage(format!(
            "{flag}: {text:?} does not have the form NAME/CLUSTER_ID, with the ID in hexadecimal"
        ))),
    }
}

/// The server's flags and commands, for the library's advice.
pub fn wording() -> Wording {
    let mut wording = Wording::default();
    (wording.rejoin, wording.request) = ("--auto-rejoin", "--recover-from");
    wording.recover_from = |name, cluster| {
        let value = format!("{name}/{cluster:x}");
        format!("restart the members with --recover-from {}", shell_word(&value))
    };
    wording.add = |name, addresses| {
        let urls = Vec::from_iter(addresses.iter().map(|at| peer_url(at))).join(",");
        format!(
            " (quorate member add {} --peer-urls {})",
            shell_word(name),
            shell_word(&urls)
        )
    };
    wording.replace = " (`quorate member replace`)";
    wording.compare = " (`quorate diff`)";
    wording.recover = " (`quorate recover --keep-members`)";
    wording.salvage = " (`quorate salvage`)";
    wording
}

impl Values {
    /// Whether a member without usable data replaces its own ID.
    pub fn rejoins(&self) -> bool {
        self.is_true("auto-rejoin") || !self.get("recover-from").is_empty()
    }
}
