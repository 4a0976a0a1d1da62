//! Resets a lost root password for someone who can write a member's data directory. No port offers this.
//!
//! The requester puts the new password's hash into a file there, and holds a lock on it while it waits. The member
//! deletes the file, replicates the change, and appends its reply to the file that both still have open. A file without
//! a lock is discarded, so one that a killed command has left, or a copy of the directory, resets nothing later.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_member::{Error, Replica};
use rustix::fs::OFlags;
use serde_json::{Value, json};

const REQUEST: &str = "reset-root-password";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_FILE_BYTES: usize = 4096;
/// bcrypt ignores the bytes after these.
pub const MAX_PASSWORD_BYTES: usize = 72;
/// etcd's default.
const COST: u32 = 10;

/// Why the password was not reset.
#[derive(Debug, thiserror::Error)]
pub enum ResetError {
    /// The password is empty or too long.
    #[error("the password must have 1 to {MAX_PASSWORD_BYTES} bytes")]
    Length,
    /// The request could not be written.
    #[error("cannot write to the data directory: {0}")]
    Io(#[from] io::Error),
    /// No member has taken the request.
    #[error("nothing was changed: no member is serving from this data directory, or its version is too old")]
    NotTaken,
    /// The change may still take effect.
    #[error("the outcome is unknown: {0}; check that the cluster has a leader, and run the command again")]
    Unknown(String),
    /// The member has refused it.
    #[error("nothing was changed: {0}")]
    Refused(String),
}

/// Asks the member whose files are in `dir` to set root's password, and blocks until it replies or `timeout` passes.
///
/// # Errors
/// See [`ResetError`].
pub fn reset(dir: &Path, password: &str, timeout: Duration) -> Result<(), ResetError> {
    if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        return Err(ResetError::Length);
    }
    let hash = bcrypt::hash(password, COST).map_err(io::Error::other)?;
    let (path, staged) = (
        dir.join(REQUEST),
        dir.join(format!("{REQUEST}.{}", std::process::id())),
    );
    let mut file = File::options()
        .read(true)
        .append(true)
        .create_new(true)
        .mode(0o600)
        .open(&staged)?;
    let published = publish(&mut file, &hash, &staged, &path);
    // After a success, this name is gone already.
    let _ = fs::remove_file(&staged);
    published?;

    let (began, mut reply) = (Instant::now(), [0; MAX_FILE_BYTES]);
    while began.elapsed() < timeout {
        let length = file.read_at(&mut reply, hash.len() as u64)?;
        if let Ok(reply) = serde_json::from_slice::<Value>(&reply[..length]) {
            return match (reply["error"].as_str(), reply["unknown"] == true) {
                (None, _) => Ok(()),
                (Some(error), true) => Err(ResetError::Unknown(error.to_owned())),
                (Some(error), false) => Err(ResetError::Refused(error.to_owned())),
            };
        }
        std::thread::sleep(POLL_INTERVAL / 10);
    }
    // The side that deletes the file decides about the request.
    Err(match fs::remove_file(&path) {
        Ok(()) => ResetError::NotTaken,
        Err(_) => ResetError::Unknown("the member has not replied".to_owned()),
    })
}

/// The member sees the file only when it is complete and locked.
fn publish(file: &mut File, hash: &str, staged: &Path, path: &Path) -> io::Result<()> {
    let owner = fs::metadata(path.parent().expect("it is in the directory"))?.uid();
    if file.metadata()?.uid() == 0 {
        fchown(&*file, Some(owner), None)?;
    }
    file.lock()?;
    file.write_all(hash.as_bytes())?;
    fs::rename(staged, path)
}

/// Takes the request at `path`, if someone is waiting for one. Returns the file and the hash.
fn take(path: &Path) -> io::Result<Option<(File, String)>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = File::options()
        .read(true)
        .append(true)
        .custom_flags(flags)
        .open(path)?;
    fs::remove_file(path)?;
    match file.try_lock() {
        Ok(()) => return Ok(None),
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => return Err(error),
    }
    let mut hash = String::new();
    (&file).take(MAX_FILE_BYTES as u64).read_to_string(&mut hash)?;
    hash.parse::<bcrypt::HashParts>().map_err(io::Error::other)?;
    Ok(Some((file, hash)))
}

/// Serves the requests in the member's directory until the future is dropped.
pub(crate) async fn serve(replica: Arc<Replica>) {
    let path: PathBuf = replica.unchecked().data_dir().join(REQUEST);
    let mut has_warned = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let request = path.clone();
        let taken = tokio::task::spawn_blocking(move || take(&request)).await;
        match taken.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(Some((mut file, hash))) => {
                let error = replica.unchecked().reset_root_password(hash).await.err();
                let is_unknown = matches!(error, Some(Error::OutcomeUnknown(_)));
                let reply = json!({ "error": error.map(|it| it.to_string()), "unknown": is_unknown });
                // Without a reply, the requester reports an unknown outcome.
                let _ =
                    tokio::task::spawn_blocking(move || file.write_all(reply.to_string().as_bytes())).await;
            }
            Ok(None) => {
                tracing::warn!("discarded a request to reset the root password: its command has ended")
            }
            Err(error) if error.kind() == ErrorKind::NotFound || has_warned => {}
            Err(error) => {
                has_warned = true;
                tracing::warn!(%error, file = %path.display(), "cannot read a request to reset the root password");
            }
        }
    }
}
