//! `quorate witness`: shows, adds and removes the record with which two or four voters survive the loss of half.

use quorate_admin::doctor::Severity;
use quorate_admin::witness::{AddWitnessRequest, RemoveWitnessRequest, Witness, WitnessRequest};

use super::doctor::paragraph;
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate witness …`
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add a witness to a running cluster
    #[command(after_help = "\
Examples:
  quorate witness add s3://my-bucket/quorate/witness
  quorate witness add https://etcd.example.com:2379/witness/prod

The members connect to the store, so they need its credentials: the AWS_* variables, or the server's --witness-* flags.")]
    Add {
        #[arg(help = "s3://BUCKET/PATH, or http[s]://HOST:PORT/KEY on etcd or another Quorate")]
        url: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show whether each member can use the witness
    #[command(
        after_help = "Example:\n  quorate witness status\n\nEach member reads and writes the record. The exit code is 1 if one cannot, is down, or has taken over."
    )]
    Status(ClientArgs),
    /// Remove the witness
    #[command(
        after_help = "Example:\n  quorate witness remove\n\nIts record stays in the store, and can be deleted."
    )]
    Remove(ClientArgs),
}

/// Runs the command.
pub async fn run(command: Command) -> Result<(), Failure> {
    let (Command::Add { client, .. } | Command::Status(client) | Command::Remove(client)) = &command;
    let (json, cluster) = (super::wants_json(client)?, Cluster::new(client)?);
    let is_status = matches!(command, Command::Status(_));
    let witness = match command {
        Command::Add { url, .. } => super::call(&cluster, &AddWitnessRequest { url }).await?,
        Command::Status(_) => super::call(&cluster, &WitnessRequest { check: true }).await?,
        Command::Remove(_) => super::call(&cluster, &RemoveWitnessRequest {}).await?,
    };
    if json {
        super::print_json(&witness);
    } else {
        output::print(describe(&witness).as_bytes());
    }
    let is_whole = witness.missing.is_empty() && witness.members.iter().all(|view| view.ready);
    if is_status && (!is_whole || witness.findings.iter().any(|it| it.severity >= Severity::Warning)) {
        return Err(Failure::silent());
    }
    Ok(())
}

fn describe(witness: &Witness) -> String {
    let mut text = paragraph("", &witness.summary);
    for view in &witness.members {
        let state = match view.problem {
            _ if view.ready => "reaches it",
            Some(_) => "cannot use it",
            None => "could not take over yet",
        };
        text += &paragraph("  ", &format!("{} {state}", view.name));
    }
    for missing in &witness.missing {
        text += &paragraph("  ", &format!("{} does not respond", missing.member));
    }
    for finding in &witness.findings {
        text += &format!("\n{}", paragraph("", &finding.message));
        text.extend(finding.fix.iter().map(|fix| paragraph("Fix: ", fix)));
    }
    text
}
