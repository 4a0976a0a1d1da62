//! [`Sketch`]: the heaviest names of an unbounded set, in bounded memory.
//!
//! It is the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005) with two changes. Half of the entries are
//! evicted at a time, which makes an update take amortized constant time. And the load of an evicted name goes to
//! its parent instead of its successor, so a name is never credited with the load of an unrelated one.

use std::ops::AddAssign;

use quorate_admin::activity::{Load, Traffic};
use quorate_env::HashMap;

/// The most names in a sketch.
const CAPACITY: usize = 512;
/// In the ranking, this many bytes count as one request.
const BYTES_PER_REQUEST: f64 = 10_000.0;
/// So do this many scanned keys.
const SCANNED_PER_REQUEST: f64 = 50.0;

/// An amount of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Tally {
    pub reads: f64,
    pub writes: f64,
    pub read_bytes: f64,
    pub written_bytes: f64,
    pub failures: f64,
    pub scanned_keys: f64,
}

impl Tally {
    /// The amount in one second.
    pub fn of(row: &Traffic) -> Tally {
        Tally {
            reads: row.load.reads,
            writes: row.load.writes,
            read_bytes: row.load.read_bytes,
            written_bytes: row.load.written_bytes,
            failures: row.failures,
            scanned_keys: row.scanned_keys,
        }
    }

    pub fn over(self, seconds: f64, name: &[u8]) -> Traffic {
        Traffic {
            load: Load {
                name: name.to_vec().into(),
                reads: self.reads / seconds,
                writes: self.writes / seconds,
                read_bytes: self.read_bytes / seconds,
                written_bytes: self.written_bytes / seconds,
            },
            failures: self.failures / seconds,
            scanned_keys: self.scanned_keys / seconds,
        }
    }

    fn score(&self) -> f64 {
        let requests = self.reads + self.writes + self.failures;
        let bytes = self.read_bytes + self.written_bytes;
        requests + bytes / BYTES_PER_REQUEST + self.scanned_keys / SCANNED_PER_REQUEST
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.read_bytes += other.read_bytes;
        self.written_bytes += other.written_bytes;
        self.failures += other.failures;
        self.scanned_keys += other.scanned_keys;
    }
}

/// The rates of the `limit` heaviest names, heaviest first.
pub fn busiest(tallies: HashMap<&[u8], Tally>, limit: usize, seconds: f64) -> Vec<Traffic> {
    let mut rows: Vec<_> = tallies.into_iter().collect();
    rows.sort_unstable_by(|a, b| b.1.score().total_cmp(&a.1.score()).then(a.0.cmp(b.0)));
    let rows = rows.into_iter().take(limit);
    rows.map(|(name, tally)| tally.over(seconds, name)).collect()
}

/// The shorter name that takes over the load of an evicted one, if there is any.
pub(crate) type Parent = fn(&[u8]) -> Option<&[u8]>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sketch {
    entries: HashMap<Box<[u8]>, Entry>,
    /// The highest rank that was evicted. No absent name has had a higher score.
    floor: f64,
}

#[derive(Clone, Debug)]
struct Entry {
    /// The load since the name was last inserted.
    tally: Tally,
    /// The most score that it may have had before that.
    error: f64,
}

impl Entry {
    fn rank(&self) -> f64 {
        self.tally.score() + self.error
    }
}

impl Sketch {
    pub fn add(&mut self, name: &[u8], tally: Tally, parent: Parent) {
        self.insert(name, tally);
        // Parents may fill the sketch again, but names get shorter each time.
        while self.entries.len() > CAPACITY {
            let mut entries: Vec<_> = self.entries.drain().collect();
            entries.select_nth_unstable_by(CAPACITY / 2, |a, b| b.1.rank().total_cmp(&a.1.rank()));
            let evicted = entries.split_off(CAPACITY / 2);
            self.floor = self.floor.max(evicted[0].1.rank());
            self.entries.extend(entries);
            for (name, entry) in evicted {
                if let Some(parent) = parent(&name) {
                    self.insert(parent, entry.tally);
                }
            }
        }
    }

    fn insert(&mut self, name: &[u8], tally: Tally) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.tally += tally;
        } else {
            let error = self.floor;
            self.entries.insert(name.into(), Entry { tally, error });
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Tally)> {
        self.entries.iter().map(|(name, entry)| (&name[..], entry.tally))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::activity::prefix;

    const WRITE: Tally = Tally {
        reads: 0.0,
        writes: 1.0,
        read_bytes: 0.0,
        written_bytes: 0.0,
        failures: 0.0,
        scanned_keys: 0.0,
    };

    fn top(sketch: &Sketch) -> Vec<Load> {
        let rows = busiest(sketch.iter().collect(), usize::MAX, 1.0);
        rows.into_iter().map(|row| row.load).collect()
    }

    #[test]
    fn a_heavy_name_that_comes_late_is_found_among_many_and_is_not_overstated() {
        let mut sketch = Sketch::default();
        for n in 0..60_000 {
            sketch.add(format!("rare{n}").as_bytes(), WRITE, |_| None);
            if n >= 30_000 && n % 100 == 0 {
                sketch.add(b"heavy", WRITE, |_| None);
            }
            assert!(sketch.entries.len() <= CAPACITY);
        }
        let rows = top(&sketch);
        assert_eq!(&rows[0].name[..], b"heavy");
        assert!((290.0..=300.0).contains(&rows[0].writes), "{:?}", rows[0]);
        assert_eq!(rows[1].writes, 1.0);
    }

    #[test]
    fn load_that_is_spread_over_many_prefixes_shows_at_their_parent_and_none_is_lost() {
        let mut sketch = Sketch::default();
        for n in 0..10_000 {
            sketch.add(format!("/users/u{n}/").as_bytes(), WRITE, prefix::parent);
            sketch.add(format!("/t{n}/own/").as_bytes(), WRITE, prefix::parent);
            assert!(sketch.entries.len() <= CAPACITY);
        }
        let rows = top(&sketch);
        let users = rows.iter().find(|row| &row.name[..] == b"/users/").unwrap();
        assert!(users.writes > 9400.0, "{users:?}");
        assert_eq!(rows.iter().map(|row| row.writes).sum::<f64>(), 20_000.0);
    }

    #[test]
    fn one_large_read_outranks_a_few_small_writes() {
        let mut sketch = Sketch::default();
        (0..50).for_each(|_| sketch.add(b"small", WRITE, |_| None));
        let list = Tally {
            reads: 1.0,
            read_bytes: 1e8,
            ..Tally::default()
        };
        sketch.add(b"large", list, |_| None);
        assert_eq!(&top(&sketch)[0].name[..], b"large");
    }
}
