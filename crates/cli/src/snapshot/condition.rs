//! Makes a restore conditional, for init containers, which run at every start.

use std::path::{Path, PathBuf};

use quorate_dir::DirError;
use quorate_dir::operation::reservation::check_restore;

use crate::client::Failure;
use crate::output;

const HEADING: &str = "For init containers, which run at every start";

/// When to restore.
#[derive(Debug, clap::Args)]
pub struct Condition {
    /// Succeed without restoring unless this file exists and the data directory has no member's data
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    only_if: Option<PathBuf>,
    /// Like --only-if, but the file must not exist
    #[arg(long, value_name = "FILE", conflicts_with = "only_if", help_heading = HEADING)]
    unless: Option<PathBuf>,
}

impl Condition {
    /// Whether to restore into `dir`. If not, this prints the reason.
    pub fn holds(&self, dir: &Path) -> Result<bool, Failure> {
        let Some(path) = self.only_if.as_ref().or(self.unless.as_ref()) else {
            return Ok(true);
        };
        let file = path.display();
        let exists = path
            .try_exists()
            .map_err(|error| Failure::refused(format!("cannot read {file}: {error}")))?;
        let reason = match (exists, self.only_if.is_some()) {
            (false, true) => format!("{file} does not exist"),
            (true, false) => format!("{file} exists"),
            _ if matches!(check_restore(dir), Err(DirError::Occupied(_))) => {
                format!("{} already has a member's data", dir.display())
            }
            _ => return Ok(true),
        };
        output::print(format!("Not restoring: {}.\n", output::readable(reason.as_bytes())).as_bytes());
        Ok(false)
    }
}
