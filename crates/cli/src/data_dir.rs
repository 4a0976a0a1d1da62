//! The data directory as commands see it. `quorate_dir` judges it, and this module supplies the flags and the advice.

mod convert;
mod owner;
mod takeover;

use std::path::{Path, PathBuf};

use quorate_dir::DirError;
use quorate_dir::layout::Layout;
use quorate_dir::server::{DataDir, Flags, Prepared};

use crate::client::Failure;
use crate::flags::{Program, Values};
use crate::output::shell_word;
use crate::settings::Settings;
pub use owner::{has_had_peers, reconcile};

const VOLUME_VARIABLE: &str = "QUORATE_REFUSE_ETCD_VOLUME";

/// Whether the chart has asked for [`Flags::checks_volume`].
pub fn is_volume_checked() -> Result<bool, Failure> {
    match std::env::var_os(VOLUME_VARIABLE).unwrap_or_default().to_str() {
        Some("true") => Ok(true),
        Some("false" | "") => Ok(false),
        _ => Err(Failure::usage(format!("{VOLUME_VARIABLE} must be true or false"))),
    }
}

/// The flags that concern the directory.
pub fn flags(values: &Values, checks_volume: bool) -> Flags {
    let logs = values.get("log-outputs").split(',').map(str::trim);
    Flags {
        program: values.program,
        joins: values.get("initial-cluster-state") == "existing",
        rejoins: values.rejoins(),
        outputs: logs
            .chain(["/dev/stdout", "/dev/stderr"])
            .map(PathBuf::from)
            .collect(),
        checks_volume,
    }
}

/// Makes the directory ready for a server with these settings.
pub fn prepare(dir: DataDir, values: &Values, settings: &Settings) -> Result<Prepared, Failure> {
    let prepared = dir.prepare(|| convert::begin(Path::new(values.get("data-dir")), values));
    prepared.map_err(|error| match &error {
        DirError::Etcd { found, .. } => Failure::refused(format!(
            "{error}. {}",
            takeover::how_to_take_over(found, values, settings)
        )),
        _ => error.into(),
    })
}

/// The directory with the node's files, for commands that read an existing data directory.
pub fn node_dir(dir: &Path) -> Result<PathBuf, DirError> {
    Layout::of(dir)?.node_dir(dir, Program::Quorate)
}

impl From<DirError> for Failure {
    fn from(error: DirError) -> Failure {
        let quoted = |path: &Path| shell_word(&path.display().to_string()).to_string();
        Failure::refused(match &error {
            DirError::Node(error) => crate::serve::wording().advise_on(&error.fault()).message,
            DirError::Foreign { dir, .. } => {
                format!(
                    "{error}, for example --data-dir {}",
                    quoted(&dir.join("quorate.data"))
                )
            }
            DirError::WrongLevel { meant, .. } => format!(
                "{error}; to use that data, pass --data-dir {}. To start an empty member, move it away",
                quoted(meant)
            ),
            _ => error.to_string(),
        })
    }
}
