//! Opens the log that belongs to a directory's identity.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::{Disk, NodeId, Shrink};
use quorate_node::history::HistoryFile;
use quorate_node::supervisor::successor_mark;
use quorate_node::{Boot, BootError};
use quorate_wal::{Options, Wal};

use crate::StartError;
use crate::displaced::state::StateDisk;
use crate::identity::Identity;
use crate::kind::Kind;
use crate::names::IDENTITY;

/// Opens or creates the log. After a recovery it also appends the first entry of the new
/// cluster, if that is missing.
pub fn open_log(
    identity: &mut Identity,
    disk: &Arc<dyn Disk>,
    dir: &Path,
) -> Result<(Wal, Boot), StartError> {
    // Opening may drop a segment that a recovery has kept.
    let disk: Arc<dyn Disk> = StateDisk::offline(disk.clone());
    open_log_with(identity, &disk, dir, Shrink::default())
}

/// The options of the log that belongs to this identity.
pub fn log_options(identity: &Identity) -> Options {
    let mut options = Options::new(identity.log());
    options.segment_bytes = quorate_env::segment_bytes(options.segment_bytes);
    options
}

/// Like [`open_log`], for a running node, whose `disk` is already a [`StateDisk`].
pub fn open_log_with(
    identity: &mut Identity,
    disk: &Arc<dyn Disk>,
    dir: &Path,
    shrink: Shrink,
) -> Result<(Wal, Boot), StartError> {
    let mut log = Boot::new();
    let usual = log_options(identity);
    let options = Options {
        must_exist: identity.founded(),
        segment_bytes: shrink.limit("wal.segment", usual.segment_bytes, 16 << 10..=512 << 10),
        ..usual
    };
    let visit = &mut |record| log.record(record);
    let mut wal = match Kind::of(&**disk, dir)? {
        Kind::OneGroup => Wal::open_repairing(
            disk.clone(),
            options,
            quorate_node::stored::checkpoint_mark,
            visit,
        )?,
        Kind::ManyGroups => Wal::open(disk.clone(), options, visit)?,
    };
    if let Some(first) = identity.recovered() {
        let mut survey = log.survey().map_err(unusable(dir))?;
        if survey.last.index < first.index {
            let former = crate::places::read(&**disk, dir, identity.cluster())?;
            // The history is still the former cluster's, since no node has run since the recovery.
            if let Ok(Some(file)) = HistoryFile::load(&**disk) {
                survey
                    .config
                    .removed
                    .insert(successor_mark(file.cluster, file.provenance.history.id()));
            }
            // By this ID, the new cluster and its successors recognize the record that it retires.
            if survey.config.witness().is_some() {
                survey.config.removed.insert(NodeId(identity.cluster()));
            }
            let (begins, records) = survey.begin(identity.member(), former);
            if begins != first {
                return Err(StartError::Boot {
                    dir: dir.to_owned(),
                    why: format!(
                        "it should start a new cluster at entry {first}, but ends at entry {}: the end of \
                         the log is missing",
                        survey.last
                    ),
                });
            }
            let written = wal
                .append(std::slice::from_ref(&records))
                .map_err(io::Error::other)
                .map_err(StartError::io(format!("write the log in {}", dir.display())));
            written?;
            records.into_iter().for_each(|record| log.record(record));
        }
    }
    identity
        .mark_founded(&**disk)
        .map_err(StartError::io(format!("write {}", dir.join(IDENTITY).display())))?;
    Ok((wal, log))
}

/// The error for a log whose content cannot be used.
pub fn unusable(dir: &Path) -> impl FnOnce(BootError) -> StartError {
    |error| StartError::Boot {
        dir: dir.to_owned(),
        why: error.to_string(),
    }
}
