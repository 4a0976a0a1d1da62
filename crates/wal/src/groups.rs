//! The in-memory index of the groups other than 0: what each group's log holds, and which segments it needs.
//! `shared` updates it after an append, and `recover_groups` builds it from the segments.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::{GroupId, Index};

use crate::entries::Entries;
use crate::record::{GROUP_HEADER, Record};

/// The log of one group. It owns its label, mark and state, so that it keeps no larger buffer alive.
#[derive(Debug)]
pub(crate) struct Group {
    pub label: Bytes,
    pub entries: Entries,
    /// The segment of the newest base record. The newest mark and state are written after that record.
    pub base_segment: u64,
    /// The body of the newest mark. Its index is the start of `entries`.
    mark: Option<Box<[u8]>>,
    state: Option<Box<[u8]>>,
}

impl Group {
    pub(crate) fn new(label: &[u8], entries: Entries, base_segment: u64) -> Group {
        Group {
            label: Bytes::copy_from_slice(label),
            entries,
            base_segment,
            mark: None,
            state: None,
        }
    }

    /// Applies `record`, which is at `offset` of `segment`.
    pub(crate) fn apply(&mut self, record: &Record, segment: u64, offset: u32) -> Result<(), &'static str> {
        self.entries.apply(record, segment, offset)?;
        match record {
            Record::Entry { .. } => {}
            Record::State(body) => store(&mut self.state, body),
            Record::Truncate { .. } => self.entries.shrink(),
            Record::Mark { body, .. } => {
                store(&mut self.mark, body);
                self.entries.shrink();
            }
        }
        Ok(())
    }

    /// The newest mark and state, in that order.
    pub(crate) fn mark_and_state(&self) -> impl Iterator<Item = Record> + use<> {
        let index: Index = self.entries.extent().start;
        let mark = self.mark.as_deref().map(Bytes::copy_from_slice);
        let state = self.state.as_deref().map(Bytes::copy_from_slice);
        let mark = mark.map(|body| Record::Mark { index, body });
        mark.into_iter().chain(state.map(Record::State))
    }

    /// The oldest segment that this group needs.
    pub(crate) fn oldest_segment(&self) -> u64 {
        let first = self.entries.first_segment();
        first.map_or(self.base_segment, |first| first.min(self.base_segment))
    }

    /// Bytes of the base record, the mark and the state in a segment.
    pub(crate) fn head_bytes(&self) -> u64 {
        let size = |body: &Option<Box<[u8]>>| body.as_ref().map_or(0, |body| GROUP_HEADER + body.len());
        (GROUP_HEADER + 8 + self.label.len() + size(&self.mark) + size(&self.state)) as u64
    }

    /// Bytes of all records that this group needs.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.head_bytes() + self.entries.stored_bytes(GROUP_HEADER)
    }
}

/// States are written often and rarely change their length, so the allocation is reused.
fn store(slot: &mut Option<Box<[u8]>>, body: &[u8]) {
    match slot {
        Some(old) if old.len() == body.len() => old.copy_from_slice(body),
        _ => *slot = Some(body.into()),
    }
}

/// All groups other than 0.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// Sorted by id. Every write searches it, which is cheaper here than in a tree, and creations are rare.
    logs: Vec<(GroupId, Box<Group>)>,
    /// One item per group: its [oldest segment](Group::oldest_segment) and its id.
    by_age: BTreeSet<(u64, GroupId)>,
    /// The sum of [`Group::live_bytes`].
    live_bytes: u64,
}

impl Groups {
    fn find(&self, id: GroupId) -> Result<usize, usize> {
        self.logs.binary_search_by_key(&id.0, |(id, _)| id.0)
    }

    pub(crate) fn get(&self, id: GroupId) -> Option<&Group> {
        self.find(id).ok().map(|at| &*self.logs[at].1)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (GroupId, &Group)> {
        self.logs.iter().map(|(id, group)| (*id, &**group))
    }

    /// Each group's oldest segment and id, oldest first.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = (u64, GroupId)> {
        self.by_age.iter().copied()
    }

    /// The oldest segment that any group needs.
    pub(crate) fn oldest_segment(&self) -> Option<u64> {
        self.by_age.first().map(|(segment, _)| *segment)
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn insert(&mut self, id: GroupId, group: Group) {
        self.by_age.insert((group.oldest_segment(), id));
        self.live_bytes += group.live_bytes();
        let at = self.find(id).expect_err("a group has one log");
        self.logs.insert(at, (id, Box::new(group)));
    }

    pub(crate) fn remove(&mut self, id: GroupId) {
        if let Ok(at) = self.find(id) {
            let (_, group) = self.logs.remove(at);
            self.by_age.remove(&(group.oldest_segment(), id));
            self.live_bytes -= group.live_bytes();
        }
    }

    /// Changes a group. Returns `None` if it has no log.
    pub(crate) fn update<T>(&mut self, id: GroupId, change: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let at = self.find(id).ok()?;
        let group = &mut self.logs[at].1;
        let (oldest, live) = (group.oldest_segment(), group.live_bytes());
        let result = change(group);
        self.live_bytes = self.live_bytes - live + group.live_bytes();
        if group.oldest_segment() != oldest {
            self.by_age.remove(&(oldest, id));
            self.by_age.insert((group.oldest_segment(), id));
        }
        Some(result)
    }
}
