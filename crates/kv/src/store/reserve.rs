//! Disk space that is taken in advance, so that a flush succeeds on a full disk. Without it nobody could
//! delete anything there, since a deletion is a write too. The log keeps what is not flushed, so a successful
//! flush makes room in the log as well.
//!
//! The reserve grows with the store, up to what the largest flush without a bulk delete may take, since a flush that
//! finds no room holds up all later ones. Free space in the store's file counts as reserve too. So less is kept
//! outside, and the log can use the difference. The disk counts as full when half of the wanted reserve is gone
//! and cannot be replaced.

use std::io;
use std::sync::Mutex;

use quorate_base::disk::is_full;
use quorate_base::{Disk, DiskFile};

use crate::store::lock::lock;
use crate::store::write_errors::RecordingDisk;

/// The reserve's file. Its space is preallocated where that is reliable, and otherwise full of [`filler`].
const FILE: &str = "store.reserve";
/// The reserve grows in steps of this many bytes.
const STEP: u64 = 1 << 20;
/// It grows by at most this many steps in one job, since the next flush waits for the job.
const MAX_STEPS: u64 = 20;
/// redb's pages take at most this many times the size of their rows. They are at least half full, and a long
/// value takes the next power of two.
pub(crate) const MAX_PAGE_RATIO: u64 = 2;

/// Reserved disk space.
#[derive(Debug)]
pub(crate) struct Reserve {
    disk: RecordingDisk,
    max: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    len: u64,
    /// The last attempt to grow found the disk full, or a flush has used a part of the reserve since.
    depleted: bool,
    /// The disk has refused a write, and the reserve has been below half of its wanted size ever since. The disk counts
    /// as full while this is set. `depleted` cannot serve for that: it stays set until the whole reserve is back.
    was_refused: bool,
}

impl State {
    fn record_refusal(&mut self) {
        (self.depleted, self.was_refused) = (true, true);
    }
}

impl Reserve {
    /// Opens what an earlier run left of the reserve. A flush writes up to `flush` bytes. The reserve never
    /// exceeds `slack`.
    pub(crate) fn open(disk: RecordingDisk, flush: u64, slack: u64) -> io::Result<Reserve> {
        let exists = disk.list()?.iter().any(|name| name == FILE);
        let len = if exists {
            replace_zeros(&*disk.open(FILE, false)?)?
        } else {
            0
        };
        Ok(Reserve {
            disk,
            max: slack.min(flush.saturating_mul(MAX_PAGE_RATIO)),
            state: Mutex::new(State {
                len,
                ..State::default()
            }),
        })
    }

    /// Frees about this many bytes for other files. `Ok(false)` if nothing is left.
    pub(crate) fn release(&self, bytes: u64) -> io::Result<bool> {
        let mut state = lock(&self.state);
        if state.len == 0 {
            return Ok(false);
        }
        state.record_refusal();
        let left = state.len.saturating_sub(bytes.next_multiple_of(STEP).max(STEP));
        self.cut(&mut state, left)?;
        Ok(true)
    }

    /// Whether the reserve has room for pages with this many bytes of rows.
    pub(crate) fn suffices(&self, bytes: u64) -> bool {
        bytes.saturating_mul(MAX_PAGE_RATIO).saturating_add(2 * STEP) <= lock(&self.state).len
    }

    /// Whether the reserve is smaller than wanted because the disk is full.
    pub(crate) fn is_depleted(&self) -> bool {
        lock(&self.state).depleted
    }

    /// Adapts the reserve to a store with `live` bytes of content that takes `taken` bytes of the disk. With
    /// `shrink_only` it does not grow, since the log may need the space first. `Ok(false)` if the disk is
    /// full.
    pub(crate) fn keep(&self, taken: u64, live: u64, shrink_only: bool) -> io::Result<bool> {
        // If a copy of the store fits into the reserve, a rewrite gives back more space than the reserve
        // takes.
        let free_in_file = match self.suffices(live) {
            true => 0,
            false => taken.saturating_sub(live.saturating_mul(MAX_PAGE_RATIO)),
        };
        // The next flush may take a quarter more than the file takes now.
        let wanted = self.max.min(taken + taken / 4).saturating_sub(free_in_file) / STEP * STEP;
        let mut state = lock(&self.state);
        if state.len > wanted {
            self.cut(&mut state, wanted)?;
        }
        if !shrink_only {
            self.fill(&mut state, wanted)?;
        }
        // Half of the reserve ends the full state. Only a new refusal starts it again, even if `wanted` grows.
        state.was_refused &= state.len < wanted / 2;
        Ok(!state.was_refused)
    }

    fn fill(&self, state: &mut State, wanted: u64) -> io::Result<()> {
        if state.len < wanted {
            let file = match self.disk.open(FILE, true) {
                Err(error) if is_full(&error) => {
                    state.record_refusal();
                    return Ok(());
                }
                file => file?,
            };
            let upto = wanted.min(state.len + MAX_STEPS * STEP);
            while state.len < upto {
                match extend(&*file, state.len) {
                    Ok(true) => file.sync()?,
                    Ok(false) => {}
                    Err(error) if is_full(&error) => {
                        state.record_refusal();
                        return file.set_len(state.len);
                    }
                    Err(error) => return Err(error),
                }
                state.len += STEP;
            }
            if file.reserves_blocks() {
                file.sync()?;
            }
        }
        state.depleted &= state.len < wanted;
        Ok(())
    }

    fn cut(&self, state: &mut State, len: u64) -> io::Result<()> {
        self.disk.open(FILE, false)?.set_len(len)?;
        state.len = len;
        Ok(())
    }
}

/// Adds a step at `offset`. Returns whether it had to be written.
fn extend(file: &dyn DiskFile, offset: u64) -> io::Result<bool> {
    if file.reserves_blocks() {
        match file.reserve(offset, STEP) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            reserved => return reserved.map(|()| false),
        }
    }
    file.write_at(offset, &filler(offset)).map(|()| true)
}

/// The step of the reserve that begins at `offset`. A file system that compresses or deduplicates would store
/// zeros in almost no space, so these are pseudo-random bytes (xorshift), different for each step.
fn filler(offset: u64) -> Vec<u8> {
    let mut state = (offset + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut bytes = Vec::with_capacity(STEP as usize);
    while bytes.len() < STEP as usize {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes
}

/// Overwrites zeros that may take no space, and cuts off what there is no space for. Returns the
/// length of the reserve.
fn replace_zeros(file: &dyn DiskFile) -> io::Result<u64> {
    let len = file.len()?;
    // A copy of the file may be sparse.
    if file.reserves_blocks() && file.allocated()? >= len {
        return Ok(len);
    }
    for offset in (0..len / STEP).map(|step| step * STEP) {
        let mut last = [0; 8];
        file.read_at(offset + STEP - 8, &mut last)?;
        if last != [0; 8] {
            continue;
        }
        match file.write_at(offset, &filler(offset)) {
            Ok(()) => file.sync()?,
            Err(error) if is_full(&error) => return file.set_len(offset).map(|()| offset),
            Err(error) => return Err(error),
        }
    }
    Ok(len)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::disk::MemDisk;

    use super::*;

    /// A reserve on a disk with room for three steps.
    fn on_a_small_disk() -> (MemDisk, Reserve) {
        let disk = MemDisk::default();
        disk.set_capacity(Some(3 * STEP as usize + 1000));
        let reserve = Reserve::open(RecordingDisk::new(disk.shared()), u64::MAX, u64::MAX).unwrap();
        (disk, reserve)
    }

    /// Whether the disk has space, for a store of this many steps. It wants a quarter more than that.
    fn has_space(reserve: &Reserve, steps: u64, shrink_only: bool) -> bool {
        reserve.keep(steps * STEP, steps * STEP, shrink_only).unwrap()
    }

    #[test]
    fn an_earlier_failure_to_grow_does_not_make_the_disk_full_when_the_store_grows() {
        for shrink_only in [true, false] {
            let (disk, reserve) = on_a_small_disk();
            assert!(has_space(&reserve, 4, false) && reserve.is_depleted());
            disk.set_capacity(None);
            assert!(has_space(&reserve, 48, shrink_only), "shrink_only: {shrink_only}");
        }
    }

    #[test]
    fn a_full_disk_stays_full_until_half_of_the_reserve_is_back() {
        let (disk, reserve) = on_a_small_disk();
        assert!(has_space(&reserve, 4, false));
        assert!(!has_space(&reserve, 48, false));
        disk.set_capacity(None);
        assert!(!has_space(&reserve, 48, true));
        assert!(!has_space(&reserve, 48, false), "23 of 60 steps");
        assert!(has_space(&reserve, 48, false));
    }

    #[test]
    fn the_disk_is_full_once_a_flush_has_used_half_of_the_reserve() {
        let (_, reserve) = on_a_small_disk();
        assert!(has_space(&reserve, 4, false));
        assert!(reserve.release(STEP).unwrap());
        assert!(!has_space(&reserve, 4, true));
    }
}
