//! Appending to a log that many groups share: the operations, their checks, and their records. `log` packs
//! them into frames.

use bytes::Bytes;
use quorate_base::{GroupId, Index};

use crate::entries::{Entries, Extent};
use crate::error::WriteError;
use crate::frame::FrameWriter;
use crate::groups::Group;
use crate::log::{Batch, MAX_BATCH, Wal};
use crate::record::{self, GROUP_HEADER, Parts, Record};

/// The group whose records name no group. It always has a log.
pub(crate) const GROUP_0: GroupId = GroupId(0);

/// One atomic change to the log of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupOp {
    /// Starts an empty log for a group that has none, also after [`Remove`](GroupOp::Remove).
    Create {
        /// Any group but 0.
        group: GroupId,
        /// The caller's bytes, kept for the life of the group.
        label: Bytes,
    },
    /// Appends one batch.
    Write {
        /// A group that has a log. Group 0 always has one.
        group: GroupId,
        /// The batch.
        records: Vec<Record>,
    },
    /// Deletes a group's log. It does nothing if the group has none.
    Remove {
        /// Any group but 0.
        group: GroupId,
    },
}

/// A batch of one group, from the caller or from cleaning.
pub(crate) struct Change<'a> {
    group: GroupId,
    head: Head<'a>,
    records: &'a [Record],
    size: u64,
}

/// The log's own record at the beginning of a [`Change`].
pub(crate) enum Head<'a> {
    None,
    Base { extent: Extent, label: &'a [u8] },
    Remove,
}

impl Head<'_> {
    fn size(&self) -> usize {
        match self {
            Head::None => 0,
            Head::Base { label, .. } => GROUP_HEADER + 8 + label.len(),
            Head::Remove => GROUP_HEADER,
        }
    }
}

impl<'a> Change<'a> {
    pub(crate) fn new(group: GroupId, head: Head<'a>, records: &'a [Record]) -> Change<'a> {
        let header = header_of(group);
        let bodies: usize = records.iter().map(|record| record.parts().body.len()).sum();
        let size = (head.size() + header * records.len() + bodies) as u64;
        assert!(size <= MAX_BATCH, "a batch fits a segment");
        Change {
            group,
            head,
            records,
            size,
        }
    }

    fn of(op: &'a GroupOp) -> Change<'a> {
        match op {
            GroupOp::Create { group, label } => {
                let (start, last) = (Index::ZERO, Index::ZERO);
                let extent = Extent { start, last };
                Change::new(*group, Head::Base { extent, label }, &[])
            }
            GroupOp::Write { group, records } => Change::new(*group, Head::None, records),
            GroupOp::Remove { group } => Change::new(*group, Head::Remove, &[]),
        }
    }

    /// Applies a caller's operation to `log`. The removal of a group without a log becomes an empty batch.
    fn check(&mut self, log: &mut Option<Extent>) {
        let group = self.group;
        match self.head {
            Head::Base { extent, .. } => {
                assert!(log.is_none(), "the log's owner creates group {group} twice");
                *log = Some(extent);
            }
            Head::None => {
                let Some(extent) = log else {
                    panic!("the log's owner writes to group {group}, which has no log");
                };
                for record in self.records {
                    if let Err(why) = extent.apply(record) {
                        panic!("the log's owner appends {why}: {record:?} to {extent:?} of group {group}");
                    }
                }
            }
            Head::Remove => {
                assert!(group != GROUP_0, "the log's owner removes group 0");
                if log.take().is_none() {
                    *self = Change::new(group, Head::None, &[]);
                }
            }
        }
    }
}

/// Bytes before the caller's body in a record of `group`.
pub(crate) fn header_of(group: GroupId) -> usize {
    if group == GROUP_0 {
        record::HEADER
    } else {
        GROUP_HEADER
    }
}

impl Batch for Change<'_> {
    fn is_empty(&self) -> bool {
        self.size == 0
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn push_to<'a>(&'a self, writer: &mut FrameWriter<'a>) {
        match self.head {
            Head::None => {}
            Head::Base { extent, label } => {
                let body = [&record::base_body(extent.start), label].concat();
                writer.push_copied_of(self.group, &Parts::group_base(extent.last, &body));
            }
            Head::Remove => writer.push_copied_of(self.group, &Parts::remove()),
        }
        for record in self.records {
            if self.group == GROUP_0 {
                writer.push(&record.parts());
            } else {
                writer.push_of(self.group, &record.parts());
            }
        }
    }

    fn apply_to(&self, wal: &mut Wal, offset: &mut u32) {
        if self.group == GROUP_0 {
            return wal.apply_batch(self.records, offset);
        }
        let segment = wal.active.number();
        *offset += self.head.size() as u32;
        match self.head {
            Head::Remove => {
                wal.cleaner.note_release();
                return wal.groups.remove(self.group);
            }
            Head::Base { extent, label } if wal.groups.get(self.group).is_none() => {
                let group = Group::new(label, Entries::unseen(extent), segment);
                wal.groups.insert(self.group, group);
            }
            Head::Base { .. } | Head::None => {}
        }
        let applied = wal.groups.update(self.group, |group| {
            if let Head::Base { .. } = self.head {
                group.base_segment = segment;
            }
            for record in self.records {
                let applied = group.apply(record, segment, *offset);
                applied.expect("all records were checked before they were written");
                wal.cleaner.note(record);
                *offset += (GROUP_HEADER + record.parts().body.len()) as u32;
            }
        });
        applied.expect("all groups were checked before their records were written");
    }
}

impl Wal {
    /// Like [`append`](Wal::append), for any groups: normally one write and one sync make all operations
    /// durable. After a crash a prefix of them is there, each as a whole.
    ///
    /// Releases that support only group 0 refuse the log once another group was created in it. Such a log
    /// needs a [budget](Wal::set_budget), or it keeps every segment since its oldest group was created.
    ///
    /// # Panics
    ///
    /// As `append` does, and if an operation creates a group that has a log, writes to one that has none, or
    /// removes group 0. Nothing is written then.
    pub fn append_groups(&mut self, ops: &[GroupOp]) -> Result<(), WriteError> {
        self.check_open()?;
        let changes = self.check_ops(ops);
        if self.floor.is_none() && changes.iter().any(|change| change.group != GROUP_0) {
            self.floor = Some(0);
        }
        self.append_checked(&changes)
    }

    /// Checks that each operation continues its group's log. Returns those that change something, in order.
    fn check_ops<'a>(&self, ops: &'a [GroupOp]) -> Vec<Change<'a>> {
        let mut changes: Vec<Change<'a>> = ops.iter().map(Change::of).collect();
        let mut by_group: Vec<(u64, usize)> = changes.iter().map(|change| change.group.0).zip(0..).collect();
        by_group.sort_unstable();
        for run in by_group.chunk_by(|a, b| a.0 == b.0) {
            // The group's extent after its operations so far, or `None` if it has no log then.
            let mut extent = self.entries_of(GroupId(run[0].0)).map(Entries::extent);
            for (_, at) in run {
                changes[*at].check(&mut extent);
            }
        }
        changes.retain(|change| !change.is_empty());
        changes
    }

    /// The groups other than 0 that have a log, in ascending order, with their labels.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &Bytes)> {
        self.groups.iter().map(|(id, group)| (id, &group.label))
    }

    pub(crate) fn entries_of(&self, group: GroupId) -> Option<&Entries> {
        if group == GROUP_0 {
            Some(&self.entries)
        } else {
            self.groups.get(group).map(|group| &group.entries)
        }
    }
}
