//! Cleaning: decides when the groups that hold the oldest segment are rewritten at the end of the log, and
//! which are asked to compact instead. `rewrite` writes them, and `upkeep` then removes the segment.
//!
//! The *victim* is the oldest segment that is still needed, and its *holders* are the groups that need it.
//! Nothing here affects what the log contains, so none of this state is durable.

use std::collections::BTreeSet;

use quorate_base::GroupId;
use quorate_marks::reached;

use crate::error::DiskError;
use crate::format::SECTOR;
use crate::frame;
use crate::log::{FLOOR_FRAME, MAX_BATCH, Wal};
use crate::record::{self, Record};
use crate::rewrite::Rewrite;
use crate::shared::GROUP_0;

/// A group with a longer rewrite is asked to compact first.
const LARGE: u64 = 64 << 10;

/// No group is asked to compact less than this.
const TINY: u64 = 1 << 10;

/// The limits of one step. Only a single larger group exceeds them. An entry may take a read of its own.
const STEP_BYTES: u64 = 1 << 20;
const STEP_ENTRIES: u64 = 8192;

/// The state of cleaning.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    /// Cleaning is off without a budget.
    budget: Option<u64>,
    pass: Pass,
    /// Counts the records that can make a group's log shorter.
    releases: u64,
    /// Bytes of reserved space that cleaning has used since the log last had a spare segment.
    spent: u64,
    /// The situation in which a step last found too little reserved space. It is not tried again until that
    /// changes.
    refused: Option<Situation>,
    /// The last rewrite for which the disk could not hold a longer spare.
    postponed: Option<Postponed>,
    /// The victim and the active segment at the last search for groups that should compact.
    searched: (u64, u64),
    /// The groups that were asked to compact while that segment was active.
    asked: BTreeSet<GroupId>,
}

/// One sweep over the segments that were full when it began. It never meets its own output, so it ends.
#[derive(Debug, Default)]
struct Pass {
    /// The active segment at the beginning.
    horizon: u64,
    /// [`Wal::written`] and the live bytes at the beginning.
    written: u64,
    live: u64,
    /// Bytes of the frames that upkeep has written since.
    rewritten: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Situation {
    victim: u64,
    active: u64,
    releases: u64,
    has_spare: bool,
}

/// An attempt to make a longer spare may write zeros until the disk is full. So it is repeated only for another
/// victim, in another active segment, or for a shorter rewrite.
#[derive(Clone, Copy, Debug)]
struct Postponed {
    victim: u64,
    active: u64,
    /// Bytes of the rewrite of the victim's first holder.
    bytes: u64,
}

impl Cleaner {
    pub(crate) fn is_on(&self) -> bool {
        self.budget.is_some()
    }

    /// Takes note of a durable record.
    pub(crate) fn note(&mut self, record: &Record) {
        if let Record::Mark { .. } | Record::Truncate { .. } = record {
            self.note_release();
        }
    }

    pub(crate) fn note_release(&mut self) {
        self.releases += 1;
    }

    pub(crate) fn note_spare(&mut self) {
        self.spent = 0;
    }
}

impl Wal {
    /// Turns cleaning on. While the log's [size](Wal::size) exceeds `bytes`, or the disk is full,
    /// [`maintain`](Wal::maintain) rewrites what is still needed from the oldest segments and removes them.
    /// The budget is a target: the log exceeds it if its live records do, or if groups ignore
    /// [compaction requests](Wal::take_compaction_requests).
    pub fn set_budget(&mut self, bytes: u64) {
        self.cleaner.budget = Some(bytes);
    }

    /// Bytes of all segments, including the spare.
    pub fn size(&self) -> u64 {
        let spare = self.spare.as_ref().map_or(0, |spare| spare.length);
        self.sealed_bytes + u64::from(self.active.length) + u64::from(spare)
    }

    /// Whether the log is over its budget, or the disk is full, and [`maintain`](Wal::maintain) can make
    /// progress. A busy caller then calls `maintain` between appends. One call rewrites up to 1 MiB.
    pub fn needs_cleaning(&self) -> bool {
        let pressed = |budget| self.size() > budget || self.is_short();
        self.closed.is_none()
            && self.cleaner.budget.is_some_and(pressed)
            && (self.has_removable() || self.lacks_floor() || self.can_clean())
    }

    /// The groups, including 0, that should write a checkpoint and a [`Record::Mark`] because much of their
    /// log is in the oldest segments. Requests begin at three quarters of the budget, and name a group at most
    /// once per new segment. This is cheap enough to call after every append and every step of upkeep.
    pub fn take_compaction_requests(&mut self) -> Vec<GroupId> {
        let (Some(budget), Some(victim)) = (self.cleaner.budget, self.victim()) else {
            return Vec::new();
        };
        if self.size() <= budget - budget / 4 && !self.is_short() {
            return Vec::new();
        }
        let active = self.active.number();
        if self.cleaner.searched.1 != active {
            self.cleaner.asked.clear();
        }
        let searched = std::mem::replace(&mut self.cleaner.searched, (victim, active)) == (victim, active);
        // Between searches, only the group that cleaning waits for matters.
        let (count, until) = if searched {
            (1, victim)
        } else {
            (usize::MAX, victim + (active - victim) / 4)
        };
        // Many groups can exceed the budget together although none of them is large.
        let share = budget / 2 / (self.groups.iter().len() as u64 + 1);
        let crowded = self.live_bytes() > budget / 2;
        let limit = self.large().min(if crowded { share.max(TINY) } else { LARGE });
        let holders = self.holders(until).take(count);
        let large = holders.filter(|rewrite| rewrite.entries > 0 && rewrite.bytes > limit);
        let mut groups: Vec<GroupId> = large.map(|rewrite| rewrite.group).collect();
        groups.retain(|group| self.cleaner.asked.insert(*group));
        reached!("wal.clean.requests_compaction", !groups.is_empty());
        groups
    }

    /// Lets [`take_compaction_requests`](Wal::take_compaction_requests) name the same groups again. Call this
    /// if a request could not be delivered, because an idle log never begins the segment that would repeat it.
    /// The next call may examine every group.
    pub fn repeat_compaction_requests(&mut self) {
        self.cleaner.asked.clear();
        self.cleaner.searched = Default::default();
    }

    /// The group that cleaning waits for while the log is over its budget or the disk is full: it holds the
    /// oldest segment and is too large to rewrite now. Its compaction or removal lets cleaning continue. On a full
    /// disk this examines all holders of that segment, and names the largest.
    pub fn cleaning_blocked_by(&self) -> Option<GroupId> {
        let (budget, victim) = (self.cleaner.budget?, self.victim()?);
        let mut holders = self.holders(victim);
        let blocker = if self.is_short() {
            let largest = holders.max_by_key(|rewrite| rewrite.bytes);
            largest.filter(|_| self.is_refused(victim))
        } else {
            let waits = |first: &Rewrite| !self.may_rewrite(first) || self.is_postponed(victim, first);
            holders
                .next()
                .filter(|first| self.size() > budget && waits(first))
        };
        blocker.map(|rewrite| rewrite.group)
    }

    /// Whether the log lives on its reserved space.
    fn is_short(&self) -> bool {
        self.spare.is_none() && (self.stuck || self.leaves_room)
    }

    fn victim(&self) -> Option<u64> {
        Some(self.oldest_needed()).filter(|&oldest| oldest < self.end.segment)
    }

    fn live_bytes(&self) -> u64 {
        self.entries.stored_bytes(record::HEADER) + self.groups.live_bytes()
    }

    fn step_bytes(&self) -> u64 {
        STEP_BYTES.min(u64::from(self.segment_bytes) / 2)
    }

    fn large(&self) -> u64 {
        LARGE.min(self.step_bytes())
    }

    /// The rewrites that free the segments up to `until`, beginning with group 0.
    fn holders(&self, until: u64) -> impl Iterator<Item = Rewrite> {
        let first = self.entries.first_segment().filter(|&first| first <= until);
        let others = self
            .groups
            .by_age()
            .take_while(move |(oldest, _)| *oldest <= until);
        let groups = first.map(|_| GROUP_0).into_iter().chain(others.map(|(_, id)| id));
        groups.map(move |group| self.plan_rewrite(group, until))
    }

    fn situation(&self, victim: u64) -> Situation {
        Situation {
            victim,
            active: self.active.number(),
            releases: self.cleaner.releases,
            has_spare: self.spare.is_some(),
        }
    }

    fn is_refused(&self, victim: u64) -> bool {
        self.cleaner.refused == Some(self.situation(victim))
    }

    fn is_postponed(&self, victim: u64, first: &Rewrite) -> bool {
        self.cleaner.postponed.is_some_and(|last| {
            (last.victim, last.active) == (victim, self.active.number()) && first.bytes >= last.bytes
        })
    }

    /// Whether [`clean`](Wal::clean) is due. It looks at one group at most.
    pub(crate) fn can_clean(&self) -> bool {
        let Some(budget) = self.cleaner.budget else {
            return false;
        };
        let Some(victim) = self.victim() else {
            return false;
        };
        if self.is_short() {
            return !self.is_refused(victim);
        }
        self.size() > budget
            && self.gains_space()
            && (victim < self.cleaner.pass.horizon || self.may_begin_pass())
            && self
                .holders(victim)
                .next()
                .is_some_and(|first| self.may_rewrite(&first) && !self.is_postponed(victim, &first))
    }

    /// Whether cleaning is the next step. It waits for a spare segment unless the disk has no space for one.
    pub(crate) fn cleans_next(&self) -> bool {
        (self.spare.is_some() || self.is_short()) && self.can_clean()
    }

    /// Whether at least a third of the written bytes is garbage.
    fn gains_space(&self) -> bool {
        let live = self.live_bytes();
        self.sealed_bytes + u64::from(self.at) >= live + live / 2
    }

    /// Whether the caller has written or released at least half as much as the last pass rewrote. Padding
    /// looks like garbage to `gains_space`, so without this rule the same records could move forever.
    fn may_begin_pass(&self) -> bool {
        let pass = &self.cleaner.pass;
        let appended = self.written - pass.written - pass.rewritten;
        let released = pass.live.saturating_sub(self.live_bytes());
        2 * (appended + released) >= pass.rewritten
    }

    /// A large group has time to compact until the log is twice its budget.
    fn may_rewrite(&self, rewrite: &Rewrite) -> bool {
        let overdue = self
            .cleaner
            .budget
            .is_some_and(|budget| self.size() / 2 >= budget);
        rewrite.bytes <= MAX_BATCH && (rewrite.entries == 0 || rewrite.bytes <= self.large() || overdue)
    }

    /// Rewrites some holders of the victim in one frame. It never needs space that the disk may not have.
    pub(crate) fn clean(&mut self) -> Result<(), DiskError> {
        let victim = self.victim().expect("asked before");
        let short = self.is_short();
        let step = self.next_step(victim, short);
        let bytes = step.iter().map(|rewrite| rewrite.bytes).sum();
        let has_space = if short {
            self.can_afford(victim) && self.fits(bytes)
        } else {
            self.fits(bytes) || self.make_spare_for(bytes)?
        };
        if !has_space {
            reached!("wal.clean.no_space");
            if short {
                self.cleaner.refused = Some(self.situation(victim));
            } else {
                let (active, bytes) = (self.active.number(), step[0].bytes);
                self.cleaner.postponed = Some(Postponed {
                    victim,
                    active,
                    bytes,
                });
            }
            return Ok(());
        }
        if victim >= self.cleaner.pass.horizon {
            self.cleaner.pass = Pass {
                horizon: self.active.number(),
                written: self.written,
                live: self.live_bytes(),
                rewritten: 0,
            };
        }
        let before = self.written;
        self.rewrite(&step)?;
        reached!("wal.clean.on_full_disk", short);
        self.note_own_frame(self.written - before);
        Ok(())
    }

    /// Takes note of a frame that upkeep wrote, as opposed to the caller.
    pub(crate) fn note_own_frame(&mut self, bytes: u64) {
        self.cleaner.pass.rewritten += bytes;
        if self.spare.is_none() {
            self.cleaner.spent += bytes;
        }
    }

    /// The holders to rewrite next; at least one.
    fn next_step(&self, victim: u64, short: bool) -> Vec<Rewrite> {
        let mut holders = self.holders(victim);
        let first = holders.next().expect("a group needs the victim");
        let (mut bytes, mut entries) = (first.bytes, first.entries);
        // The rest of the active segment is used up before the spare is begun.
        let fills_active = self.fits(bytes);
        let joins = |next: &Rewrite| {
            bytes += next.bytes;
            entries += next.entries;
            (short || self.may_rewrite(next))
                && bytes <= self.step_bytes()
                && entries <= STEP_ENTRIES
                && (!fills_active || self.fits(bytes))
        };
        std::iter::once(first).chain(holders.take_while(joins)).collect()
    }

    /// On a full disk, cleaning must free the whole victim, gain at least half a segment by that, and leave
    /// appends at least half of the space that was reserved when the shortage began.
    fn can_afford(&self, victim: u64) -> bool {
        let room = self.reserved().saturating_sub(self.cleaner.spent);
        let limit = room.min(u64::from(self.segment(victim).length)) / 2;
        let mut payload = self.frame_overhead();
        self.holders(victim).all(|rewrite| {
            payload += rewrite.bytes;
            frame::size(payload) + u64::from(FLOOR_FRAME) <= limit
        })
    }

    /// Makes sure that the spare holds a first frame with `bytes` of records, and then still has room for
    /// appends. Returns false if the disk is too full for that.
    fn make_spare_for(&mut self, bytes: u64) -> Result<bool, DiskError> {
        let frame = self.first_frame_size(bytes);
        let for_appends = (self.segment_bytes / 4).next_multiple_of(SECTOR as u32);
        let length = SECTOR as u64 + frame + u64::from(for_appends);
        u32::try_from(length).map_or(Ok(false), |length| self.lengthen_spare(length))
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::disk::MemDisk;

    use super::*;
    use crate::Options;

    #[test]
    fn a_group_that_exceeds_a_batch_is_not_rewritten_even_if_it_is_overdue() {
        let options = Options {
            segment_bytes: 4096,
            ..Options::new(1)
        };
        let mut wal = Wal::open(MemDisk::default().shared(), options, &mut |_| ()).unwrap();
        wal.set_budget(0);
        let may_rewrite = |bytes| {
            wal.may_rewrite(&Rewrite {
                group: GROUP_0,
                entries: 1,
                bytes,
            })
        };
        assert!(may_rewrite(1 << 30) && !may_rewrite((1 << 30) + 1));
    }
}
