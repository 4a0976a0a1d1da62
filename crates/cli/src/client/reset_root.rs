//! `quorate auth reset-root`: sets a new root password through a running member's data directory.

use std::path::PathBuf;
use std::time::Duration;

use quorate_server::root_password::{ResetError, reset};

use super::{Failure, password};
use crate::args::users::PasswordSource;
use crate::{data_dir, output};

/// Longer than the member needs to find the request and to give up on a write.
const TIMEOUT: Duration = Duration::from_secs(20);

/// `quorate auth reset-root`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  quorate auth reset-root --data-dir /var/lib/quorate

Run it on the host of any running member, as a user who can write its data directory. The cluster needs a \
leader. 'quorate events' shows the reset.")]
pub struct Args {
    /// Data directory of a running member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    source: PasswordSource,
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), Failure> {
    let dir = data_dir::node_dir(&args.data_dir)?;
    if quorate::owner(&dir)
        .map_err(quorate_dir::DirError::Node)?
        .is_none()
    {
        let shown = output::readable(args.data_dir.as_os_str().as_encoded_bytes());
        return Err(Failure::refused(format!(
            "{shown} is not the data directory of a member"
        )));
    }
    let password = password::choose("root", args.source.interactive)?;
    reset(&dir, &password, TIMEOUT).map_err(|error| match error {
        ResetError::Length => Failure::usage(error.to_string()),
        _ => Failure::refused(error.to_string()),
    })?;
    output::print(b"Password changed for root\n");
    Ok(())
}
