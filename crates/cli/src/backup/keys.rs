//! The options that give a command the keys of an encrypted archive.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use quorate_backup::archive::Archive;
use quorate_backup::encryption::Keys;

use super::refused;
use crate::client::Failure;
use crate::output::shell_word;

/// The keys of an archive.
#[derive(Clone, Debug, Args)]
pub struct KeyArgs {
    /// Keys of an encrypted backup, as in 'serve --backup-key-file'
    #[arg(
        long,
        value_name = "FILE",
        env = "ETCD_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    backup_key_file: Option<PathBuf>,
}

/// The keys of an archive from which a state is read.
#[derive(Clone, Debug, Args)]
pub struct TrustArgs {
    #[command(flatten)]
    keys: KeyArgs,
    /// With a key, also use unencrypted timelines, which cannot be authenticated
    #[arg(long)]
    allow_unencrypted: bool,
}

impl KeyArgs {
    fn file(&self) -> Option<&Path> {
        // An empty variable counts as none, as it does for the server.
        self.backup_key_file
            .as_deref()
            .filter(|file| !file.as_os_str().is_empty())
    }

    /// Opens an archive.
    pub fn open(&self, location: &str, accepts_unencrypted: bool) -> Result<Archive, Failure> {
        let archive = Archive::open(location).map_err(refused)?;
        Ok(match self.file() {
            Some(file) => archive.with_keys(Keys::read(file).map_err(refused)?, accepts_unencrypted),
            None => archive,
        })
    }
}

impl TrustArgs {
    /// Opens an archive.
    pub fn open(&self, location: &str) -> Result<Archive, Failure> {
        self.keys.open(location, self.allow_unencrypted)
    }

    /// These options for a command line that is shown.
    pub fn options(&self) -> impl Iterator<Item = String> {
        let file = self
            .keys
            .file()
            .map(|file| format!("--backup-key-file {}", shell_word(file.as_os_str())));
        file.into_iter()
            .chain(self.allow_unencrypted.then(|| "--allow-unencrypted".to_owned()))
    }
}
