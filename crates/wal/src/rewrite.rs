//! Rewrites what groups still need at the end of the log, so that their older records become garbage.
//!
//! A rewrite is an ordinary atomic batch in the one sequence of frames, built from the index by the thread
//! that appends. So no write of the group can come between reading and rewriting it, a crash leaves either
//! the old records or the new ones in force, and replay has no second order to merge.

use std::collections::BTreeMap;
use std::io;

use quorate_base::GroupId;
use quorate_marks::reached;

use crate::error::{DiskError, ReadError};
use crate::log::Wal;
use crate::record::Record;
use crate::shared::{Change, Head, header_of};

/// The frame buffer keeps at most this capacity after a rewrite, which may have been very large.
const KEPT_SCRATCH: usize = 4 << 20;

/// The planned rewrite of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rewrite {
    pub group: GroupId,
    /// The number of entries: all of the group's, or none if they can stay where they are.
    pub entries: u64,
    /// Bytes of the batch.
    pub bytes: u64,
}

impl Wal {
    /// The rewrite after which `group` needs no segment up to `until`.
    pub(crate) fn plan_rewrite(&self, group: GroupId, until: u64) -> Rewrite {
        let log = self.entries_of(group).expect("a holder has a log");
        // Every segment repeats the base, mark and state of group 0.
        let mut bytes = self.groups.get(group).map_or(0, |group| group.head_bytes());
        let mut entries = 0;
        if log.first_segment().is_some_and(|first| first <= until) {
            let header = header_of(group);
            entries = log.extent().last.0 - log.extent().start.0;
            bytes += header as u64 + log.stored_bytes(header);
        }
        Rewrite {
            group,
            entries,
            bytes,
        }
    }

    /// Makes the rewrites durable in one frame.
    pub(crate) fn rewrite(&mut self, rewrites: &[Rewrite]) -> Result<(), DiskError> {
        let mut batches = BTreeMap::new();
        for rewrite in rewrites {
            let log = self.entries_of(rewrite.group).expect("a holder has a log");
            let extent = log.extent();
            let group = self.groups.get(rewrite.group);
            let mut records: Vec<Record> = group.iter().flat_map(|group| group.mark_and_state()).collect();
            if rewrite.entries > 0 {
                records.push(Record::Truncate { after: extent.start });
            }
            reached!(
                "wal.clean.leaves_entries",
                rewrite.entries == 0 && extent.last > extent.start
            );
            reached!("wal.clean.group_0", group.is_none());
            let base = group.map(|group| (extent, group.label.clone()));
            batches.insert(rewrite.group, (base, records));
        }
        let moving = rewrites.iter().filter(|rewrite| rewrite.entries > 0);
        let read = self.visit_entries(moving.map(|rewrite| rewrite.group), &mut |group, entry| {
            let (_, records) = batches.get_mut(&group).expect("inserted above");
            records.push(entry);
        });
        read.map_err(disk_error)?;
        let mut changes = Vec::with_capacity(batches.len());
        for (group, (base, records)) in &batches {
            let head = base.as_ref().map_or(Head::None, |(extent, label)| Head::Base {
                extent: *extent,
                label,
            });
            changes.push(Change::new(*group, head, records));
        }
        self.append_frames(&changes)?;
        self.scratch.clear();
        self.scratch.shrink_to(KEPT_SCRATCH);
        Ok(())
    }
}

/// Upkeep has only disk errors. Corruption becomes one that keeps the full report as its source.
fn disk_error(error: ReadError) -> DiskError {
    match error {
        ReadError::Disk(error) => error,
        ReadError::Damaged(damage) => {
            reached!("wal.clean.finds_damage");
            DiskError::new("clean", &damage.file.clone())(io::Error::new(io::ErrorKind::InvalidData, damage))
        }
        ReadError::Compacted { .. } | ReadError::Absent { .. } => {
            unreachable!("only indexes of the log are asked for")
        }
    }
}
