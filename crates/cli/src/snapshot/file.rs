//! Snapshot files that are encrypted, compressed or in an object store. Reading a snapshot needs random access, so commands work on
//! an unencrypted copy in a scratch directory.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_backup::archive::{Archive, redact};
use quorate_backup::encryption::{DecryptError, Keys, Rejection};
use quorate_backup::wrapping::{Wrapping, gunzip};

use super::readable;
use crate::block_on;
use crate::client::Failure;
use crate::scratch::Scratch;

/// The name under which saved snapshots are encrypted. A file may be renamed, so readers accept any.
const NAME: &str = "snapshot";

/// The key of an encrypted snapshot.
#[derive(Debug, clap::Args)]
pub struct KeyFile {
    /// Key file of an encrypted snapshot, from age-keygen [default: $ETCD_BACKUP_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<OsString>,
}

/// The key of a snapshot that is read.
#[derive(Debug, clap::Args)]
pub struct KeyArg {
    #[command(flatten)]
    key: KeyFile,
    /// With a key, also accept an unencrypted snapshot, which cannot be authenticated
    #[arg(long)]
    allow_unencrypted: bool,
}

/// A snapshot as an unencrypted local file.
pub struct LocalFile {
    /// The file.
    pub path: PathBuf,
    /// Whether it was decrypted.
    pub was_encrypted: bool,
    copy: Option<Scratch>,
}

impl KeyFile {
    /// An empty name counts as none, as it does for the server.
    fn file(&self) -> Option<OsString> {
        let file = self.backup_key_file.clone();
        let file = file.or_else(|| std::env::var_os("ETCD_BACKUP_KEY_FILE"));
        file.filter(|file| !file.is_empty())
    }

    /// The keys, if any were given.
    pub fn read(&self) -> Result<Option<Keys>, Failure> {
        let keys = self.file().map(|file| Keys::read(file.as_ref()));
        keys.transpose()
            .map_err(|error| Failure::refused(error.to_string()))
    }
}

impl KeyArg {
    /// Downloads, decompresses and decrypts `file` as far as that is needed.
    pub fn local(
        &self,
        file: &Path,
        scratch: impl Fn() -> Result<Scratch, Failure>,
    ) -> Result<LocalFile, Failure> {
        let name = readable(file);
        let mut local = LocalFile {
            path: file.to_owned(),
            was_encrypted: false,
            copy: None,
        };
        if let Some(url) = file.to_str().filter(|text| text.starts_with("s3://")) {
            local.replace(&scratch, |_, to| block_on(download(url, to)))?;
        }
        if local.wrapping() == Some(Wrapping::Gzip) {
            local.replace(&scratch, |from, to| {
                let unpack = || {
                    let file = create(to)?;
                    // The file is not authenticated yet, and must not fill a disk that a member may be using.
                    let disk = rustix::fs::fstatvfs(&file)?;
                    let limit = match disk.f_blocks {
                        // Some file systems do not report their size.
                        0 => u64::MAX,
                        _ => disk.f_bavail.saturating_mul(disk.f_frsize) / 10 * 9,
                    };
                    gunzip(&mut File::open(from)?, &mut BufWriter::new(file), limit)
                };
                unpack().map_err(|error| Failure::refused(format!("cannot decompress {name}: {error}")))
            })?;
        }
        let wrapping = local.wrapping();
        // With a key, the file must be authentic: anyone could have put an unencrypted one in its place.
        let needs_keys = match wrapping {
            Some(wrapping) => wrapping == Wrapping::Encrypted,
            None => !self.allow_unencrypted,
        };
        let keys = if needs_keys { self.key.read()? } else { None };
        local.was_encrypted = keys.is_some();
        match (keys, wrapping) {
            (Some(keys), _) => local.replace(&scratch, |from, to| {
                decrypt(&keys, from, to).map_err(|error| match error {
                    DecryptError::Rejected(reason @ Rejection::Unencrypted) => Failure::refused(format!(
                        "{name} {reason}: if you trust it, add --allow-unencrypted"
                    )),
                    DecryptError::Rejected(reason) => Failure::refused(format!("{name} {reason}")),
                    DecryptError::Io(error) => Failure::refused(format!("cannot decrypt {name}: {error}")),
                })
            })?,
            (None, Some(wrapping)) => return Err(Failure::refused(format!("{name} {wrapping}"))),
            (None, None) => {}
        }
        Ok(local)
    }
}

impl LocalFile {
    /// A file that cannot be opened has none. Its reader reports that.
    fn wrapping(&self) -> Option<Wrapping> {
        // Opening a pipe twice would lose its content.
        let file = self.path.is_file().then(|| File::open(&self.path))?;
        Wrapping::of(&file.ok()?)
    }

    /// Continues with the copy that `convert` makes of the file, and deletes any earlier copy.
    fn replace(
        &mut self,
        scratch: &impl Fn() -> Result<Scratch, Failure>,
        convert: impl FnOnce(&Path, &Path) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let scratch = match self.copy.take() {
            Some(scratch) => scratch,
            None => scratch()?,
        };
        let (part, path) = (scratch.0.join("snapshot.part"), scratch.0.join("snapshot.db"));
        convert(&self.path, &part)?;
        fs::rename(&part, &path)
            .map_err(|error| Failure::refused(format!("cannot write {}: {error}", readable(&path))))?;
        (self.path, self.copy) = (path, Some(scratch));
        Ok(())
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
        .with_exact_path()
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
