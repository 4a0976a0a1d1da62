//! Snapshot files that are encrypted or in an object store. Reading a snapshot needs random access, so commands work on
//! an unencrypted copy in a scratch directory.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_server::backup::archive::{Archive, redact};
use quorate_server::backup::encryption::{DecryptError, Keys};

use super::readable;
use crate::block_on;
use crate::client::Failure;
use crate::scratch::Scratch;

/// The name under which saved snapshots are encrypted. A file may be renamed, so readers accept any.
const NAME: &str = "snapshot";

/// The key of an encrypted snapshot.
#[derive(Debug, clap::Args)]
pub struct KeyArg {
    /// Key file of an encrypted snapshot, from age-keygen
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

/// A snapshot as an unencrypted local file.
pub struct LocalFile {
    /// The file.
    pub path: PathBuf,
    _copy: Option<Scratch>,
}

impl KeyArg {
    /// The keys, if any were given.
    pub fn read(&self) -> Result<Option<Keys>, Failure> {
        let keys = self.backup_key_file.as_deref().map(Keys::read).transpose();
        keys.map_err(|error| Failure::refused(error.to_string()))
    }

    /// Downloads and decrypts `file` as far as that is needed.
    pub fn local(
        &self,
        file: &Path,
        scratch: impl FnOnce() -> Result<Scratch, Failure>,
    ) -> Result<LocalFile, Failure> {
        let (keys, mut path) = (self.read()?, file.to_owned());
        let url = file.to_str().filter(|text| text.starts_with("s3://"));
        if url.is_none() && keys.is_none() {
            return Ok(LocalFile { path, _copy: None });
        }
        let scratch = scratch()?;
        if let Some(url) = url {
            path = scratch.0.join("download");
            block_on(download(url, &path))?;
        }
        if let Some(keys) = keys {
            let encrypted = std::mem::replace(&mut path, scratch.0.join("snapshot.db"));
            decrypt(&keys, &encrypted, &path).map_err(|error| match error {
                DecryptError::Rejected(reason) => Failure::refused(format!("{} {reason}", readable(file))),
                DecryptError::Io(error) => {
                    Failure::refused(format!("cannot decrypt {}: {error}", readable(file)))
                }
            })?;
            if url.is_some() {
                // The scratch directory goes at the end in any case.
                let _ = fs::remove_file(encrypted);
            }
        }
        Ok(LocalFile {
            path,
            _copy: Some(scratch),
        })
    }
}

async fn download(url: &str, path: &Path) -> Result<(), Failure> {
    let failed =
        |error: &dyn std::error::Error| Failure::refused(redact(&format!("cannot download {url}: {error}")));
    let parts = url
        .rsplit_once('/')
        .filter(|(folder, name)| *folder != "s3:/" && !name.is_empty());
    let (folder, name) = parts.ok_or_else(|| Failure::usage("expected s3://BUCKET/PATH of a snapshot"))?;
    let archive = Archive::open(folder).map_err(|error| failed(&error))?;
    let mut file = create(path).map_err(|error| failed(&error))?;
    archive
        .download(name, &mut file)
        .await
        .map_err(|error| failed(&error))
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

fn decrypt(keys: &Keys, from: &Path, to: &Path) -> Result<(), DecryptError> {
    keys.decrypt(None, &mut File::open(from)?, &mut BufWriter::new(create(to)?))
}

/// Writes an encrypted copy of `from`, which gets the name `to` only when it is complete.
pub fn encrypt(keys: &Keys, from: &Path, to: &Path) -> Result<(), Failure> {
    let part = to.with_added_extension("part");
    let write = || {
        let mut file = create(&part)?;
        keys.encrypt(NAME, &mut File::open(from)?, &mut file)?;
        file.sync_all()?;
        fs::rename(&part, to)?;
        let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    };
    write().map_err(|error: io::Error| {
        // It may not exist.
        let _ = fs::remove_file(&part);
        Failure::refused(format!("cannot write {}: {error}", readable(to)))
    })
}
