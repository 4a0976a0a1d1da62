//! `quorate upgrade`: shows whether the members can still be rolled back, and ends that period.

use quorate_admin::upgrade::{FinalizeRequest, UpgradeRequest};

use super::doctor::paragraph;
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate upgrade …`
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show whether members can still be rolled back
    #[command(after_help = "Example:\n  quorate upgrade status")]
    Status(ClientArgs),
    /// Enable the new formats, which rules out a rollback
    #[command(after_help = "\
Example:
  quorate upgrade finalize

All members must be running the new version. Without this command, the upgrade is finalized after the time in \
the server's --finalize-upgrade-after.")]
    Finalize(ClientArgs),
}

/// Runs the command.
pub async fn run(command: Command) -> Result<(), Failure> {
    let (Command::Status(client) | Command::Finalize(client)) = &command;
    let (json, cluster) = (super::wants_json(client)?, Cluster::new(client)?);
    let upgrade = match command {
        Command::Status(_) => super::call(&cluster, &UpgradeRequest {}).await?,
        Command::Finalize(_) => super::call(&cluster, &FinalizeRequest {}).await?,
    };
    if json {
        super::print_json(&upgrade);
    } else {
        output::print(paragraph("", &upgrade.summary).as_bytes());
    }
    Ok(())
}
