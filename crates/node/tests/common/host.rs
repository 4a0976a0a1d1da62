//! One member of the cluster: its node, its disks and its state machine, and the switches with which a test
//! stalls them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_base::LogId;
use quorate_node::event::StreamId;
use quorate_node::history::Provenance;
use quorate_node::repair::RepairSetup;
use quorate_node::{Event, LogOp, Node, StageOp};
use quorate_raft::Membership;

use super::{LogDisk, Machine};

/// Bytes of a staging file that one check reads.
const CHECKED_AT_ONCE: usize = 300;

/// A staging file.
#[derive(Clone, Debug, Default)]
pub struct Staged {
    /// The transfer that writes to it, if it is open.
    pub(super) stream: Option<StreamId>,
    pub(super) about: Bytes,
    pub bytes: Vec<u8>,
    /// This many bytes survive a crash.
    pub synced: usize,
    /// This many bytes of what an earlier run left have been checked.
    pub(super) checked: usize,
    pub(super) finished: bool,
}

/// One member and its driver.
#[derive(Default)]
pub struct Host {
    pub node: Option<Node>,
    pub log: LogDisk,
    pub machine: Machine,
    /// What the machine is after a crash.
    pub saved: Machine,
    pub staging: Option<Staged>,
    /// The most bytes that a staging file may have.
    pub staging_room: usize,
    /// A full disk is not reported.
    pub staging_silent: bool,
    /// This many more operations on the staging file are carried out.
    pub staging_ops: usize,
    /// No operation on the staging file is carried out while this is set.
    pub staging_stalled: bool,
    pub(super) waiting_stage: VecDeque<StageOp>,
    pub(super) views: BTreeMap<StreamId, (Vec<u8>, usize)>,
    /// Writes and their syncs do not end while this is set.
    pub disk_stalled: bool,
    pub(super) stalled: VecDeque<LogOp>,
    /// Reads are not answered while this is set.
    pub reads_stalled: bool,
    /// Restores are not carried out while this is set.
    pub restore_stalled: bool,
    pub(super) waiting_restore: Option<LogId>,
    /// Views are not opened while this is set.
    pub open_stalled: bool,
    pub(super) waiting_open: Vec<StreamId>,
    pub(super) boots: u64,
    pub cold_reads: usize,
    /// Its log cannot be read.
    pub damaged: bool,
    /// Why the node reported that it cannot go on.
    pub ended: Option<String>,
    pub restores: usize,
    /// It starts without a configuration.
    pub joins: bool,
    /// Its next start enables histories or repairs with these.
    pub provenance: Option<Provenance>,
    pub repair: Option<RepairSetup>,
    /// The feature level that the machine knows.
    pub level: Option<u32>,
    /// The configuration that the driver knows.
    pub known_config: Option<Membership>,
    /// The driver knows that this member was removed.
    pub removed: bool,
}

impl Host {
    /// Whether operations on the staging file wait.
    pub fn waits_for_staging(&self) -> bool {
        !self.waiting_stage.is_empty()
    }

    /// Bytes staged of a snapshot.
    pub fn staged(&self) -> usize {
        self.staging.as_ref().map_or(0, |staging| staging.bytes.len())
    }

    /// Reads the next part of what an earlier run left.
    pub(super) fn check_staged(&mut self) -> Event {
        let (mut about, mut len, mut crc, mut end) = (None, 0, 0, true);
        if let Some(staging) = &mut self.staging {
            staging.checked = staging.bytes.len().min(staging.checked + CHECKED_AT_ONCE);
            about = Some(staging.about.clone());
            len = staging.checked as u64;
            crc = crc32c::crc32c(&staging.bytes[..staging.checked]);
            end = staging.checked == staging.bytes.len();
        }
        Event::StageChecked { about, len, crc, end }
    }

    /// Whether a view was requested and is not open yet.
    pub fn waits_for_view(&self) -> bool {
        !self.waiting_open.is_empty()
    }

    pub(super) fn empty() -> Host {
        Host {
            staging_room: usize::MAX,
            staging_ops: usize::MAX,
            ..Host::default()
        }
    }
}
