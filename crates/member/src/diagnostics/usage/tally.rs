//! Sums the usage of keys by folder, in bounded memory. Keys arrive in order, so only the folders around the
//! current key are open. A folder's sum is exact when it closes, and it is kept only while it is among the largest.
//! Keys without a folder are summed by [group](super::groups) instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_admin::Blob;
use quorate_admin::keys::{Usage, UsageRow};
use quorate_kv::KeyUsage;

use super::groups::{self, Groups};
use crate::diagnostics::browse::levels::folder_len;

/// The most bytes of names in a report, unless a single name is longer.
const MAX_NAME_BYTES: usize = 2 << 20;

/// The order of a report: by size, descending, then by name, and a folder before the key with its name. A folder
/// therefore precedes its contents, and no row is kept without its parent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    bytes: Reverse<u64>,
    name: Vec<u8>,
    is_key: bool,
}

/// A folder that contains the current key, or that key itself.
struct Open {
    /// The length of its name, which is a prefix of the current key.
    len: usize,
    is_key: bool,
    usage: KeyUsage,
}

pub(super) struct Tally {
    prefix: Blob,
    depth: usize,
    total: KeyUsage,
    key: Vec<u8>,
    /// One for each level, outermost first.
    open: Vec<Open>,
    groups: Groups,
    largest: Largest,
}

/// The first rows in the order of [`Rank`].
struct Largest {
    limit: usize,
    /// Each row with its level.
    rows: BTreeMap<Rank, (usize, KeyUsage)>,
    name_bytes: usize,
    /// The first row that was left out. All later ones are left out too, even if their names would fit.
    cutoff: Option<Rank>,
}

impl Largest {
    fn offer(&mut self, name: &[u8], level: usize, is_key: bool, usage: KeyUsage) {
        let bytes = Reverse(usage.live_bytes + usage.history_bytes);
        if let Some(cutoff) = &self.cutoff
            && (bytes, name, is_key) > (cutoff.bytes, &cutoff.name[..], cutoff.is_key)
        {
            return;
        }
        self.name_bytes += name.len();
        let name = name.to_vec();
        self.rows.insert(Rank { bytes, name, is_key }, (level, usage));
        while self.rows.len() > self.limit || (self.name_bytes > MAX_NAME_BYTES && self.rows.len() > 1) {
            let (last, _) = self.rows.pop_last().expect("there are too many rows");
            self.name_bytes -= last.name.len();
            self.cutoff = Some(last);
        }
    }
}

fn row(prefix: Blob, level: usize, is_key: bool, usage: KeyUsage) -> UsageRow {
    UsageRow {
        prefix,
        level: level as u32,
        is_key,
        keys: usage.keys,
        live_bytes: usage.live_bytes,
        history_bytes: usage.history_bytes,
    }
}

impl Tally {
    pub fn new(prefix: Blob, depth: usize, limit: usize) -> Tally {
        Tally {
            prefix,
            depth,
            total: KeyUsage::default(),
            key: Vec::new(),
            open: Vec::new(),
            groups: Groups::default(),
            largest: Largest {
                limit,
                rows: BTreeMap::new(),
                name_bytes: 0,
                cutoff: None,
            },
        }
    }

    /// The number of versions and deletions so far.
    pub fn changes(&self) -> u64 {
        self.total.changes
    }

    /// Adds some usage of a key under the prefix. The key must not precede the one before.
    pub fn add(&mut self, key: &[u8], usage: KeyUsage) {
        let contains_key =
            |open: &&Open| key.starts_with(&self.key[..open.len]) && (!open.is_key || key.len() == open.len);
        let still_open = self.open.iter().take_while(contains_key).count();
        self.close_below(still_open);
        self.close_groups_before(key);
        self.total += usage;
        if let Some(name) = groups::name_of(key, self.prefix.len()) {
            return self.groups.add(name, key, usage);
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        while self.open.len() < self.depth && !self.open.last().is_some_and(|open| open.is_key) {
            let parent = self.open.last().map_or(self.prefix.len(), |open| open.len);
            let folder = folder_len(key, parent);
            self.open.push(Open {
                len: folder.unwrap_or(key.len()),
                is_key: folder.is_none(),
                usage: KeyUsage::default(),
            });
        }
        for open in &mut self.open {
            open.usage += usage;
        }
    }

    fn close_below(&mut self, level: usize) {
        for (level, open) in (level + 1..).zip(self.open.drain(level..)) {
            self.largest
                .offer(&self.key[..open.len], level, open.is_key, open.usage);
        }
    }

    fn close_groups_before(&mut self, key: &[u8]) {
        for group in self.groups.close_before(key) {
            let name = group.only_key.as_ref().unwrap_or(&group.name);
            self.largest.offer(name, 1, group.only_key.is_some(), group.usage);
        }
    }

    /// The report, without its revisions.
    pub fn finish(mut self) -> Usage {
        self.close_below(0);
        self.close_groups_before(&[]);
        let rows = self.largest.rows.into_iter();
        let rows = rows.map(|(rank, (level, usage))| row(rank.name.into(), level, rank.is_key, usage));
        Usage {
            total: row(self.prefix, 0, false, self.total),
            rows: rows.collect(),
            truncated: self.largest.cutoff.is_some(),
            ..Usage::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::Random;

    use super::*;

    fn live(bytes: u64) -> KeyUsage {
        KeyUsage {
            keys: 1,
            live_bytes: bytes,
            ..KeyUsage::default()
        }
    }

    #[test]
    fn the_largest_rows_are_kept_with_exact_sums() {
        let mut random = Random(1);
        for _ in 0..300 {
            let mut keys = BTreeMap::new();
            for _ in 0..60 {
                let key: Vec<u8> = (0..=random.below(6)).map(|_| random.pick(b"//ab")).collect();
                keys.insert(key, 1 + random.below(3));
            }
            let prefix = random.pick(&["", "/", "a", "a/"]);
            keys.retain(|key, _| key.starts_with(prefix.as_bytes()));
            let (depth, limit) = (1 + random.below(4) as usize, 1 + random.below(40) as usize);

            let mut tally = Tally::new(prefix.into(), depth, limit);
            let mut model = BTreeMap::<_, KeyUsage>::new();
            // Each key arrives in two parts.
            for (key, bytes) in keys.iter().flat_map(|key| [key, key]) {
                tally.add(key, live(*bytes));
                let mut parent = prefix.len();
                for level in 1..=depth {
                    let folder = folder_len(key, parent);
                    parent = folder.unwrap_or(key.len());
                    let name = key[..parent].to_vec();
                    *model.entry((name, folder.is_none(), level)).or_default() += live(*bytes);
                    if folder.is_none() {
                        break;
                    }
                }
            }
            let expected = model.into_iter();
            let expected =
                expected.map(|((name, is_key, level), usage)| row(name.into(), level, is_key, usage));
            let mut expected: Vec<UsageRow> = expected.collect();
            expected.sort_by_key(|row| Reverse(row.live_bytes));

            let report = tally.finish();
            assert_eq!(report.truncated, expected.len() > limit);
            expected.truncate(limit);
            assert_eq!(report.rows, expected);
            assert_eq!(report.total.live_bytes, 2 * keys.values().sum::<u64>());
        }
    }

    #[test]
    fn keys_without_a_folder_are_grouped_although_the_groups_interleave() {
        let keys = [
            "/1",
            "/jobs/a1",
            "/jobs/a2",
            "17",
            "job-a1",
            "job-bx1",
            "job-bx2",
            "job-c1",
            "only1",
            "user:ann:a",
            "user:ann:b",
            "user:b/c",
            "user:cy",
        ];
        let report = |prefix: &'static str| {
            let mut tally = Tally::new(prefix.into(), 1, 100);
            for key in keys.iter().filter(|key| key.starts_with(prefix)) {
                // Each key arrives in two parts.
                tally.add(key.as_bytes(), live(1));
                tally.add(key.as_bytes(), KeyUsage::default());
            }
            let shown = |row: &UsageRow| {
                let suffix = if row.is_key { "" } else { "*" };
                format!("{}{suffix}={}", row.prefix.escape_ascii(), row.keys)
            };
            Vec::from_iter(tally.finish().rows.iter().map(shown)).join(" ")
        };
        assert_eq!(
            report(""),
            "user:*=3 /jobs/*=2 job-*=2 job-bx*=2 /1=1 17=1 only1=1 user:b/*=1"
        );
        assert_eq!(report("user:"), "user:ann:*=2 user:b/*=1 user:cy=1");
        assert_eq!(report("job-bx"), "job-bx1=1 job-bx2=1");
        assert_eq!(report("/jobs/"), "/jobs/a1=1 /jobs/a2=1");
    }

    #[test]
    fn long_names_end_the_report_early() {
        let mut tally = Tally::new(Blob::default(), 1, 100);
        for (name, bytes) in [(b'a', 30), (b'b', 50), (b'c', 40)] {
            tally.add(&vec![name; MAX_NAME_BYTES / 2 - 10], live(bytes));
        }
        tally.add(b"d", live(20));
        tally.add(b"e", live(35));
        let report = tally.finish();
        let kept: Vec<u8> = report.rows.iter().map(|row| row.prefix[0]).collect();
        assert_eq!((&kept[..], report.truncated), (&b"bce"[..], true));
    }
}
