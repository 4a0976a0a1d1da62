//! An in-memory state for the tests, which can be given one of the usual bugs.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate::{Checkpointed, LogId, State};
use quorate_test_cluster::{Rng, TestCluster};

/// The command at which the bugs of `apply` show.
pub const TRIGGER: &[u8] = &[7];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Quirk {
    #[default]
    None,
    /// Correct: the snapshot lists the map in its own order.
    UnorderedSnapshot,
    /// Correct: as above, with a state hash.
    Hashed,
    UnorderedHash,
    ProcessCounter,
    Seconds,
    Random,
    MapOrder,
    MapOrderInOutput,
    CountsBatches,
    /// `total` is saved and not loaded.
    LoadForgets,
    /// `total` is neither saved nor loaded.
    SaveForgets,
    /// `load` adds to the present state.
    LoadMerges,
    Panics,
    ReportsFailure,
}

/// Counts each command of one byte.
#[derive(Default)]
pub struct Tally {
    pub quirk: Quirk,
    pub counts: HashMap<u8, u64>,
    pub total: u64,
    pub has_failed: bool,
}

impl Tally {
    pub fn sorted(&self) -> (BTreeMap<u8, u64>, u64) {
        (self.counts.clone().into_iter().collect(), self.total)
    }

    fn first_key(&self) -> u64 {
        self.counts.keys().next().map_or(0, |key| u64::from(*key))
    }
}

impl State for Tally {
    type Output = u64;

    fn apply(&mut self, _: LogId, command: &Bytes) -> u64 {
        static COUNTER: AtomicU64 = AtomicU64::new(1);
        *self.counts.entry(command[0]).or_default() += 1;
        self.total += match self.quirk {
            _ if command != TRIGGER => 1,
            Quirk::ProcessCounter => COUNTER.fetch_add(1, Ordering::Relaxed),
            Quirk::Seconds => SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs(),
            Quirk::Random => RandomState::new().hash_one(0) >> 16,
            Quirk::MapOrder => self.first_key(),
            Quirk::MapOrderInOutput => return self.first_key(),
            Quirk::Panics => panic!("seven is not supported"),
            Quirk::ReportsFailure => {
                self.has_failed = true;
                0
            }
            _ => 1,
        };
        self.total
    }

    fn batch_applied(&mut self) {
        if self.quirk == Quirk::CountsBatches {
            // The result depends on how many commands the batch had.
            self.total -= self.total % 2;
        }
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.has_failed.then(|| io::Error::other("the index is corrupt"))
    }

    fn state_hash(&self) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        match self.quirk {
            Quirk::Hashed => self.sorted().hash(&mut hasher),
            Quirk::UnorderedHash => self.counts.iter().for_each(|pair| pair.hash(&mut hasher)),
            _ => return None,
        }
        Some(hasher.finish())
    }

    fn save(&self) -> Vec<u8> {
        let mut counts: Vec<_> = self.counts.iter().collect();
        if !matches!(self.quirk, Quirk::UnorderedSnapshot | Quirk::Hashed) {
            counts.sort();
        }
        let total = if self.quirk == Quirk::SaveForgets {
            0
        } else {
            self.total
        };
        let mut saved = total.to_le_bytes().to_vec();
        for (key, count) in counts {
            saved.push(*key);
            saved.extend(count.to_le_bytes());
        }
        saved
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        let (total, counts) = saved.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        if !matches!(self.quirk, Quirk::LoadForgets | Quirk::SaveForgets) {
            self.total = u64::from_le_bytes(*total);
        }
        if self.quirk != Quirk::LoadMerges {
            self.counts.clear();
        }
        for [key, count @ ..] in counts.as_chunks::<9>().0 {
            *self.counts.entry(*key).or_default() += u64::from_le_bytes(*count);
        }
        Ok(())
    }
}

pub fn cluster(quirk: Quirk) -> TestCluster<Checkpointed<Tally>> {
    TestCluster::new(move |disk| {
        let initial = Tally {
            quirk,
            ..Tally::default()
        };
        Checkpointed::open(disk, initial)
    })
}

pub fn command(rng: &mut Rng) -> Vec<u8> {
    vec![rng.below(10) as u8]
}
