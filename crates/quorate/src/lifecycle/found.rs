//! Makes the data directory of a founder whose cluster begins with a given state, for example that of a
//! backup.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::{Disk, Index, LogId, Term};
use quorate_dir::foreign::foreign;
use quorate_dir::identity::{Claim, Identity};
use quorate_dir::inspect::inspect;
use quorate_dir::kind::Kind;
use quorate_dir::lock::open_directory;
use quorate_dir::operation::restore::RecordingDisk;
use quorate_dir::operation::{Operation, reservation};
use quorate_dir::{StartError, mixed, random};
use quorate_node::begun;
use quorate_node::history::{HISTORY_LEVEL, HistoryFile};
use quorate_wal::Wal;

use crate::config::Config;
use crate::lifecycle::start::opened::{addresses, founding};

/// Whether [`found`] has begun to make this directory and has not completed it: it still runs, or was
/// interrupted. No node starts on such a directory.
pub fn is_unfinished(dir: &Path) -> bool {
    Operation::Restore.is_unfinished(dir)
}

/// The given state counts as the effect of this entry, or of a later one. So the log begins after it, and a
/// member that joins later gets the state in a snapshot, and not only the entries that build on it.
const FIRST: LogId = LogId {
    term: Term(1),
    index: Index(1),
};

/// Prepares [`Config::data_dir`] for a member of a new cluster that begins with a state, and returns the
/// cluster's id. Do so for every founder, with the same members and the same state, before any of them
/// starts.
///
/// `fill` writes the state machine's files, as if it had just applied the given entry or any later one. It
/// returns that entry, and a hash of the state. Members with different hashes refuse each other. With a
/// [token](Config::token), the hash is also part of the cluster's id.
///
/// After a crash the directory is incomplete, and no node starts on it. Calling this once more begins again.
/// That removes exactly the files that the earlier attempt created through its [`Disk`], so `fill` may find
/// those that it wrote by other means.
///
/// # Errors
/// If the directory is in use or not empty, or cannot be written.
pub fn found(
    mut config: Config,
    fill: impl FnOnce(Arc<dyn Disk>, LogId) -> io::Result<(LogId, u64)>,
) -> Result<u64, StartError> {
    if let Some(problem) = config.problem().or_else(|| config.founding_problem()) {
        return Err(StartError::Config(problem));
    }
    let dir = std::mem::take(&mut config.data_dir);
    let cannot = |what: &str| StartError::io(format!("{what} {}", dir.display()));
    let used =
        |what: &str| cannot("bootstrap a cluster in")(io::Error::new(io::ErrorKind::AlreadyExists, what));
    // This comes before the lock, which would leave its file in a directory of another program.
    if !is_unfinished(&dir) && !reservation::accepts(&dir, &foreign(&dir).map_err(cannot("read"))?) {
        return Err(used("it is not empty"));
    }
    let (disk, _lock) = open_directory(&dir)?;
    if !is_unfinished(&dir)
        && inspect(&*disk, &dir, &Operation::BLOCKING)?
            .into_identity(&dir)?
            .is_some()
    {
        return Err(used("it already contains a member's data"));
    }
    Kind::OneGroup.claim(&*disk, &dir, false)?;
    let disk: Arc<dyn Disk> = Arc::new(RecordingDisk::begin(disk).map_err(cannot("write to"))?);
    let (at, state) = fill(disk.clone(), FIRST).map_err(StartError::Machine)?;
    if config.token.is_some() {
        config.cluster = mixed(config.cluster, state);
    }

    let claim = Claim {
        cluster: config.cluster,
        member: config.id,
        name: &config.name,
        token: config.token.as_deref(),
        joins: false,
    };
    let mut identity =
        Identity::new(&claim, &mut random).map_err(StartError::io("generate a random number"))?;
    identity.set_members(&addresses(&config));
    let mut wal = Wal::open(
        disk.clone(),
        quorate_dir::log::log_options(&identity),
        &mut |_| (),
    )?;
    let records = begun(at, founding(&config), config.features);
    let written = wal.append(&[records]).map_err(io::Error::other);
    written.map_err(cannot("write the log in"))?;
    drop(wal);
    if config.token.is_none() && config.members.len() > 1 && config.features >= HISTORY_LEVEL {
        // The program may start with the cluster ID that it has chosen, so that cannot show the state.
        let saved = first_history(&identity, state).save(&*disk);
        saved.map_err(cannot("write the history in"))?;
    }
    // The identity comes after all other files: without it the directory belongs to no member.
    identity
        .complete(&*disk)
        .map_err(cannot("write the identity file in"))?;
    Operation::Restore.finish(&*disk).map_err(cannot("write to"))?;
    Ok(config.cluster)
}

/// A history whose ID, and whose number for the term of [`FIRST`], depend on the cluster and the state. Members with
/// different states then refuse each other's handshakes, also in earlier releases. A handshake shows only a history
/// that has an ID, so the choice cannot be left to the first leader.
fn first_history(identity: &Identity, state: u64) -> HistoryFile {
    let id = mixed(identity.cluster(), state).max(1);
    HistoryFile::beginning_at(identity.cluster(), identity.incarnation(), FIRST, id)
}
