//! A delete of many keys takes bounded memory, and has the same effect as on a member that deletes each key singly.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_base::machine::Overflow;
use quorate_base::{LogId, StateMachine};
use quorate_kv::keyspace::Keyspace;
use quorate_kv::watch::{Hub, HubOptions, StreamId, WatchRequest};
use quorate_kv::*;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::{Fault, MemDisk};

use crate::support::entries::entry;
use crate::support::{all_keys, apply, jobs, put, snapshot, text};
use crate::watch::spans::take;

const KEYS: usize = 6000;
const FLUSH_BYTES: usize = 32 << 10;

fn options(flush_bytes: usize) -> Options {
    Options {
        flush_bytes,
        recent_share: 1,
        recent_from: 0,
        // The deletes of all keys then write out the recent rows, and those of a lease add to them.
        recent_bytes: 24 << 10,
        ..Options::default()
    }
}

/// A member whose deletes are large, and one for which none is.
struct Pair {
    disk: MemDisk,
    small: Kv,
    large: Kv,
    log: Vec<Bytes>,
    /// The watchers of the small member and of the large one.
    hubs: [(Hub, Vec<StreamId>); 2],
}

impl Pair {
    fn new(flush_bytes: usize) -> Pair {
        let disk = MemDisk::default();
        Pair {
            small: Kv::open(disk.shared(), options(flush_bytes)).unwrap(),
            large: Kv::open(MemDisk::default().shared(), options(1 << 30)).unwrap(),
            disk,
            log: Vec::new(),
            hubs: [(); 2].map(|()| {
                (
                    Hub::new(HubOptions::default(), 1, 0).with_pool(1 << 30),
                    Vec::new(),
                )
            }),
        }
    }

    /// The small member has neither a cache nor a reserve.
    fn tight(flush_bytes: usize, backlog_bytes: usize) -> Pair {
        let tight = Options {
            cache_bytes: 0,
            slack_bytes: 0,
            backlog_bytes,
            ..options(flush_bytes)
        };
        let disk = MemDisk::default();
        Pair {
            small: Kv::open(disk.shared(), tight).unwrap(),
            disk,
            ..Pair::new(flush_bytes)
        }
    }

    fn fill_disk(&mut self) {
        jobs(&mut self.small, true);
        self.disk.full_after(Some(0));
        self.run(&Command::Put(put("unflushed", "")));
        jobs(&mut self.small, true);
        assert!(self.small.space_low());
    }

    fn free_disk(&mut self) {
        self.compare();
        self.disk.full_after(None);
        jobs(&mut self.small, true);
        assert_eq!(self.small.durable(), self.large.applied().index);
        assert_eq!(self.small.overflow_level(), Overflow::None);
        crate::support::assert_intact(&self.small);
        self.compare();
    }

    /// Puts a key, and grants its lease if necessary.
    fn put_leased(&mut self, key: Bytes, lease: usize) {
        let lease = lease as i64;
        self.apply(Command::grant(lease, 60).encode());
        self.run(&Command::Put(PutRequest {
            lease,
            ..put(key, "")
        }));
    }

    /// Has keys on disk, in `recent` and in memory, with three leases, and with tombstones between them.
    fn filled() -> Pair {
        let mut pair = Pair::new(FLUSH_BYTES);
        (1..3).for_each(|id| pair.run(&Command::grant(id, 60)));
        for n in (0..KEYS).map(|n| n * 1237 % KEYS) {
            pair.run(&Command::Put(PutRequest {
                lease: n as i64 % 3,
                ..put(key(n), format!("{n}"))
            }));
            let ops = vec![consul_op(consul::Verb::Set, key(n))];
            pair.apply(consul_txn(ops));
            if n % 7 == 0 {
                pair.run(&Command::DeleteRange(deletion(key(n), Bytes::new())));
            }
            jobs(&mut pair.small, false);
        }
        pair
    }

    fn run(&mut self, command: &Command) {
        assert!(self.apply(command.encode()), "{command:?}");
    }

    fn apply(&mut self, entry: Bytes) -> bool {
        let at = LogId::new(1, self.log.len() as u64 + 1);
        let [small_hub, large_hub] = &mut self.hubs;
        let [small, large] =
            [(&mut self.small, small_hub), (&mut self.large, large_hub)].map(|(kv, (hub, streams))| {
                let result = kv.apply(at, &entry);
                let deleted = (
                    kv.just_deleted().next().is_some(),
                    kv.just_deleted_ranges().map(|keys| keys.count).sum::<u64>(),
                    kv.just_deleted_ranges().map(|keys| keys.first.to_vec()).min(),
                    kv.just_deleted_ranges().map(|keys| keys.last.to_vec()).max(),
                );
                let batch = kv.take_events().inspect(|batch| hub.publish(batch));
                let is_new = batch.is_some_and(|batch| batch.gap || !batch.events.is_empty());
                let mut watched = Vec::new();
                for stream in streams.iter() {
                    for response in std::iter::from_fn(|| take(kv, hub, *stream, 1 << 16)).flatten() {
                        watched.extend(response.events.iter().cloned());
                    }
                }
                assert_eq!(hub.watchers(), (streams.len(), 0), "all are up to date");
                (
                    result,
                    kv.take_consul_outcome(),
                    is_new.then_some(deleted),
                    watched,
                )
            });
        assert!(small == large, "the results of entry {at} differ");
        self.log.push(entry);
        small.0.is_ok()
    }

    /// Compares everything that can be read, also about the revision before the last.
    fn compare(&self) {
        let last = self.large.revision();
        let [small, large] = [&self.small, &self.large].map(|kv| {
            let ranges = [last - 1, last].map(|revision| {
                let page = RangeRequest {
                    key: key(KEYS / 3),
                    limit: 10,
                    revision,
                    ..all_keys()
                };
                let all = RangeRequest {
                    revision,
                    ..all_keys()
                };
                let count = RangeRequest {
                    count_only: true,
                    ..all.clone()
                };
                [page, all, count].map(|request| kv.range(&request))
            });
            let events = kv.history(last - 1, usize::MAX, true).unwrap().events;
            let singly = (0..KEYS)
                .step_by(97)
                .map(|n| kv.read_view().change_between(&key(n), last - 1, last));
            let leased = [1, 2].map(|id| kv.lease_keys(id));
            (ranges, events, Vec::from_iter(singly), leased, kv.hash())
        });
        assert!(small == large, "the states differ at revision {last}");
    }

    /// Restarts the small member from this disk.
    fn restart(&mut self, disk: MemDisk) {
        self.small = Kv::open(disk.shared(), options(FLUSH_BYTES)).unwrap();
        self.disk = disk;
        for (index, entry) in (1..).zip(&self.log).skip(self.small.durable().get() as usize) {
            self.small.apply_without_output(LogId::new(1, index), entry);
        }
        self.small.take_events();
    }

    fn memory(&self) -> usize {
        // The third part is that of the recent rows.
        let view = self.small.read_view();
        let mut tables = Vec::from_iter(view.pinned_memory());
        tables.pop();
        tables.iter().map(|(_, bytes)| bytes).sum()
    }
}

fn key(n: usize) -> Bytes {
    format!("k/{n:05}").into()
}

fn deletion(key: Bytes, range_end: Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key,
        range_end,
        prev_kv: true,
    }
}

fn consul_op(verb: consul::Verb, key: Bytes) -> consul::Op {
    consul::Op {
        verb,
        key,
        value: text("value"),
        flags: 0,
        index: 0,
        session: Bytes::new(),
    }
}

fn consul_txn(ops: Vec<consul::Op>) -> Bytes {
    let elapsed_delay = 0;
    let command = consul::Command::Txn { ops, elapsed_delay };
    let (who, id) = (None, 1);
    consul::Proposal { who, id, command }.encode()
}

/// One large delete of each kind.
fn deletes() -> Vec<Bytes> {
    // These overlap, and have puts and reads between them.
    let nested = (1..=20).flat_map(|part| {
        [
            RequestOp::DeleteRange(deletion(key(KEYS / 2 - part * 140), key(KEYS / 2 + part * 140))),
            RequestOp::Put(put(format!("new/{part}"), "")),
            RequestOp::Range(RangeRequest {
                count_only: true,
                ..all_keys()
            }),
        ]
    });
    vec![
        Command::DeleteRange(deletion(text("\0"), text("\0"))).encode(),
        Command::LeaseRevoke { id: 1, expiry: None }.encode(),
        consul_txn(vec![
            consul_op(consul::Verb::DeleteTree, text("k/")),
            consul_op(consul::Verb::Set, key(KEYS / 2)),
        ]),
        Command::Txn(TxnRequest {
            success: nested.collect(),
            ..TxnRequest::default()
        })
        .encode(),
    ]
}

#[test]
fn a_large_delete_takes_little_memory_and_has_the_same_effect() {
    for delete in deletes() {
        let mut pair = Pair::filled();
        assert!(pair.apply(delete));
        // The rows of the smallest of these deletes would take 600 KiB.
        assert!(pair.memory() < 10 * FLUSH_BYTES, "{} bytes", pair.memory());
        assert_eq!(
            Keyspace::ALL.map(|keyspace| pair.small.written_bytes(keyspace)),
            Keyspace::ALL.map(|keyspace| pair.large.written_bytes(keyspace))
        );
        pair.compare();
        let mut copy = Kv::open(MemDisk::default().shared(), Options::default()).unwrap();
        copy.restore(pair.small.applied(), &mut &snapshot(&pair.small)[..])
            .unwrap();
        assert_eq!(copy.hash(), pair.large.hash());

        // While it is being flushed, some keys return, and another delete follows.
        let flush = pair.small.job(false).expect("a bulk delete is flushed at once");
        for n in (0..KEYS).step_by(11) {
            pair.run(&Command::Put(put(key(n), "again")));
        }
        pair.run(&Command::DeleteRange(deletion(key(100), key(KEYS - 100))));
        pair.compare();
        flush().unwrap();
        jobs(&mut pair.small, true);
        pair.compare();
    }
}

#[test]
fn a_crash_leaves_all_of_a_large_delete_or_nothing() {
    let mut pair = Pair::filled();
    jobs(&mut pair.small, true);
    let count = |kv: &Kv| kv.range(&all_keys()).unwrap().count;
    let (before, keys) = (pair.disk.copy(), count(&pair.small));
    pair.run(&Command::DeleteRange(deletion(text("\0"), text("\0"))));
    for calls in 0.. {
        pair.restart(before.copy());
        pair.disk.fail_at(calls, Fault::Crash);
        let is_flushed = pair.small.job(true).unwrap()().is_ok();
        let crashed = pair.disk.after_random_crash(calls);
        let found = Kv::open(crashed.copy().shared(), options(FLUSH_BYTES)).unwrap();
        let has_delete = found.applied() == pair.large.applied();
        assert_eq!(count(&found), if has_delete { 0 } else { keys });
        if is_flushed {
            assert!(has_delete && calls > 2);
            pair.restart(crashed);
            return pair.compare();
        }
    }
}

#[test]
fn a_large_delete_is_compacted_in_steps() {
    compact_in_steps(false);
}

#[test]
fn the_compaction_of_a_large_delete_survives_a_restart() {
    compact_in_steps(true);
}

fn compact_in_steps(restarts: bool) {
    let mut pair = Pair::filled();
    let (revision, physical) = (pair.large.revision(), true);
    pair.run(&Command::Compact { revision, physical });
    jobs(&mut pair.small, true);
    pair.small.defragment();
    pair.run(&Command::DeleteRange(deletion(text("\0"), text("\0"))));
    // The first compaction keeps the deletions, and the second one begins before it has ended.
    for steps in [3, 5] {
        let (revision, physical) = (pair.large.revision(), true);
        pair.run(&Command::Compact { revision, physical });
        pair.run(&Command::Put(put("last", "")));
        for _ in 0..steps {
            pair.small.job(true).unwrap()().unwrap();
            crate::support::assert_intact(&pair.small);
        }
        assert!(!pair.small.physically_compacted(revision));
        pair.compare();
    }
    if restarts {
        pair.restart(pair.disk.after_random_crash(1));
        pair.compare();
    }
    for kv in [&mut pair.small, &mut pair.large] {
        jobs(kv, true);
        let mut budget = usize::MAX;
        let (start, end) = (text("k/"), text("k0"));
        let rows = kv
            .read_view()
            .walk_keys(&start, Some(&end), &mut budget, |_| unreachable!());
        assert_eq!((rows, budget), (Ok(None), usize::MAX), "no tombstone is left");
    }
    assert!(snapshot(&pair.small) == snapshot(&pair.large));
}

#[test]
fn reads_do_not_pass_the_deleted_keys_again_and_again() {
    let mut pair = Pair::filled();
    let revision = pair.large.revision();
    pair.run(&Command::Compact {
        revision,
        physical: true,
    });
    jobs(&mut pair.small, true);
    let uncached = Options {
        cache_bytes: 0,
        ..options(FLUSH_BYTES)
    };
    pair.small = Kv::open(pair.disk.shared(), uncached).unwrap();
    let reads = |pair: &Pair| {
        let (kv, count_only) = (&pair.small, true);
        let count = || {
            drop(kv.range(&RangeRequest {
                revision,
                count_only,
                ..all_keys()
            }))
        };
        let work: [&dyn Fn(); 3] = [&count, &|| drop(kv.hash_kv(revision)), &|| drop(kv.lease_keys(1))];
        work.map(|work| {
            let before = pair.disk.looks();
            work();
            pair.disk.looks() - before
        })
    };
    let [count, hash, lease] = reads(&pair);
    pair.run(&Command::LeaseRevoke { id: 1, expiry: None });
    // The first keys are deleted singly, and their earlier versions are read.
    let after = reads(&pair);
    assert!(
        after[0] <= count + 200 && after[1] <= hash + 200 && after[2] < lease / 2,
        "{after:?} after {count}, {hash}, {lease}"
    );
}

/// Deletes groups of keys, one per command and without a flush. Returns how many of each were deleted singly.
fn deleted_singly(options: Options, groups: usize, keys: usize, key_bytes: usize) -> Vec<usize> {
    let mut kv = Kv::open(MemDisk::default().shared(), options).unwrap();
    let key = |n: usize| Bytes::from(format!("{n:0key_bytes$}"));
    for n in 0..groups * keys {
        apply(&mut kv, &Command::Put(put(key(n), ""))).unwrap();
    }
    let delete = |group| {
        let range = deletion(key(group * keys), key((group + 1) * keys));
        apply(&mut kv, &Command::DeleteRange(range)).unwrap();
        assert_eq!(
            kv.just_deleted_ranges().map(|keys| keys.count).sum::<u64>(),
            keys as u64
        );
        kv.just_deleted().count()
    };
    (0..groups).map(delete).collect()
}

#[test]
fn keys_are_deleted_singly_until_the_command_or_the_backlog_is_too_large() {
    for (flush_bytes, backlog_bytes, key_bytes, expected) in [
        (1 << 20, usize::MAX, 3, 100..=100),
        (1 << 20, 1000, 3, 1..=64),
        // A deleted key is in two rows, so ten of these fill a flush.
        (20_000, usize::MAX, 1000, 1..=10),
    ] {
        let options = Options {
            backlog_bytes,
            ..options(flush_bytes)
        };
        let singly = deleted_singly(options, 2, 100, key_bytes);
        assert!(
            singly.iter().all(|keys| expected.contains(keys)),
            "{singly:?}, not {expected:?}"
        );
    }
}

#[test]
fn any_number_of_deletes_in_one_flush_are_bulk_deletes() {
    assert_eq!(deleted_singly(options(1), 300, 3, 3), [1; 300]);
}

#[test]
fn the_end_of_a_large_consul_session_takes_little_memory() {
    use consul::Behavior::{Delete, Release};
    let mut pair = Pair::new(FLUSH_BYTES);
    let proposal = |command| {
        consul::Proposal {
            who: None,
            id: 1,
            command,
        }
        .encode()
    };
    let rows = |kv: &Kv, revision| {
        let (key, range_end) = (text("__quorate/consul/"), text("__quorate/consul0"));
        kv.range(&RangeRequest {
            key,
            range_end,
            revision,
            ..all_keys()
        })
        .unwrap()
    };
    // Later sessions find delays that exist, that have ended, and none. The last one creates delays among many that have ended.
    let mut elapsed_delay = 0;
    for (round, behavior, count, step) in [
        (1, Release, 200, 2),
        (2, Delete, 400, 2),
        (3, Release, 600, 1),
        (4, Release, 200, 2),
    ] {
        let id = consul::SessionId(round << 100);
        assert!(pair.apply(proposal(crate::consul::session(id, behavior))));
        let keys = Vec::from_iter((0..count).map(|n| format!("lock/{n}")));
        let ops = keys.iter().map(|key| crate::consul::lock(key, id)).collect();
        assert!(pair.apply(proposal(consul::Command::Txn { ops, elapsed_delay })));
        let before = pair.memory();
        assert!(pair.apply(proposal(consul::Command::DestroySession(id))));
        assert!(pair.memory() - before < FLUSH_BYTES);
        elapsed_delay = pair.large.revision();
        pair.compare();
        for revision in [elapsed_delay - 1, elapsed_delay] {
            assert!(rows(&pair.small, revision) == rows(&pair.large, revision));
        }

        let (mut delays, mut from) = (Vec::new(), Vec::new());
        while let page @ [.., (last, _)] = &pair.small.consul(None).delays_from(&from, 1000).unwrap()[..] {
            assert!(page.len() < 20);
            delays.extend(page.iter().map(|(key, delay)| (key.clone(), delay.revision)));
            from = [last, &[0][..]].concat();
        }
        assert_eq!(delays.len(), keys.len());
        assert!(pair.apply(proposal(consul::Command::EndDelays(
            delays.into_iter().step_by(step).collect()
        ))));
        assert!(rows(&pair.small, 0) == rows(&pair.large, 0));
    }
    let [sampled, exact] = [&pair.small, &pair.large].map(|kv| kv.written_bytes(Keyspace::Consul));
    assert!(sampled.abs_diff(exact) < exact / 100, "{sampled} for {exact}");
    jobs(&mut pair.small, true);
    crate::support::assert_intact(&pair.small);
    pair.compare();
}

fn revoke(lease: usize) -> Command {
    Command::LeaseRevoke {
        id: lease as i64,
        expiry: None,
    }
}

#[test]
fn the_memory_of_a_delete_on_a_full_disk_does_not_depend_on_its_keys() {
    // The keys of a delete differ at their beginning, or only at their end.
    for (deletes, keys, width) in [(150, 1, 5), (40, 5, 5), (40, 5, 2000), (6, 70, 5)] {
        let mut pair = Pair::tight(1 << 20, 1);
        for n in 0..deletes * keys {
            let name = format!("k/{:05}/{n:0width$}", n / keys);
            pair.put_leased(format!("{name:x<4000}").into(), n / keys + 1);
        }
        pair.fill_disk();
        for n in 0..deletes {
            let before = pair.memory();
            pair.run(&match n % 3 {
                0 => revoke(n + 1),
                1 => Command::DeleteRange(deletion(key(n), key(n + 1))),
                _ => Command::DeleteRange(deletion(key(n - 2), key(n + 1))),
            });
            let bytes = pair.memory() - before;
            assert!(bytes < 700, "delete {n} of {keys} keys takes {bytes} bytes");
        }
        pair.free_disk();
    }
}

/// Applies entries on a full disk until the store overflows. Returns their number and the memory that they take.
fn apply_until_overflow(mut pair: Pair, mut entries: impl Iterator<Item = Bytes>) -> (usize, usize) {
    pair.fill_disk();
    let mut levels = vec![pair.small.overflow_level()];
    while levels.last() != Some(&Overflow::StopApplying) {
        assert!(pair.apply(entries.next().expect("something bounds the deletes")));
        jobs(&mut pair.small, true);
        levels.push(pair.small.overflow_level());
    }
    let result = (levels.len() - 1, pair.memory());
    levels.dedup();
    assert_eq!(
        levels[..3],
        [Overflow::None, Overflow::Flush, Overflow::RefuseCommands]
    );
    pair.free_disk();
    result
}

#[test]
fn small_deletes_on_a_full_disk_are_compact_and_bounded() {
    let mut pair = Pair::tight(FLUSH_BYTES, FLUSH_BYTES);
    (0..2000).for_each(|n| pair.put_leased(key(n), n / 10 + 1));
    let delete = |n: usize| Command::DeleteRange(deletion(key(n * 10), key(n * 10 + 10))).encode();
    let (deletes, bytes) = apply_until_overflow(pair, (0..200).map(delete));
    // Deleted singly, 27 groups would take as much.
    assert!(
        deletes > 120 && bytes < 3 * FLUSH_BYTES + 2000,
        "{deletes} take {bytes} bytes"
    );
}

#[test]
fn a_store_overflows_before_it_runs_out_of_bulk_deletes() {
    let mut pair = Pair::tight(1, 1 << 30);
    let proposal = |command| {
        consul::Proposal {
            who: None,
            id: 1,
            command,
        }
        .encode()
    };
    let sessions = (1..=128).map(|n| consul::SessionId(n << 100));
    for id in sessions.clone() {
        assert!(pair.apply(proposal(crate::consul::session(id, consul::Behavior::Delete))));
        assert!(pair.apply(consul_txn(vec![crate::consul::lock(&id.to_string(), id)])));
    }
    apply_until_overflow(
        pair,
        sessions.map(|id| proposal(consul::Command::DestroySession(id))),
    );
}

#[test]
fn a_full_disk_stops_the_flush_of_a_bulk_delete_until_there_is_space() {
    flush_as_space_returns([Command::DeleteRange(deletion(text("\0"), text("\0")))]);
}

#[test]
fn a_full_disk_stops_the_flush_of_many_small_changes_until_there_is_space() {
    let change = |n| match format!("{n:0500}") {
        key if n % 3 == 0 => Command::Put(PutRequest {
            lease: 1,
            ..put(key, "")
        }),
        key => Command::DeleteRange(deletion(key.into(), text(""))),
    };
    flush_as_space_returns([Command::grant(1, 60)].into_iter().chain((0..1500).map(change)));
}

fn flush_as_space_returns(commands: impl IntoIterator<Item = Command>) {
    // Without a cache, the reads show how far a flush gets.
    let mut pair = Pair::tight(FLUSH_BYTES, 2 * FLUSH_BYTES);
    (0..1500).for_each(|n| pair.run(&Command::Put(put(format!("{n:0500}"), ""))));
    jobs(&mut pair.small, true);
    let (durable, hash) = (pair.small.durable(), pair.small.hash());
    commands.into_iter().for_each(|command| pair.run(&command));

    let (mut capacity, mut reads) = (pair.small.size().total as usize, Vec::new());
    while pair.small.durable() == durable {
        assert!(reads.len() < 40, "the flush does not end");
        pair.disk.set_capacity(Some(capacity));
        let before = pair.disk.looks();
        jobs(&mut pair.small, true);
        reads.push(pair.disk.looks() - before);
        assert!(pair.small.space_low() || pair.small.durable() > durable);
        crate::support::assert_intact(&pair.small);
        assert_eq!(pair.small.hash(), pair.large.hash());
        let crashed = pair.disk.after_random_crash(capacity as u64);
        crashed.set_capacity(None);
        let found = Kv::open(crashed.shared(), options(FLUSH_BYTES)).unwrap().hash();
        assert!(found == hash || found == pair.large.hash());
        capacity += 400 << 10;
    }
    assert!(reads[0] < reads.iter().max().unwrap() / 3, "{reads:?}");
    pair.restart(pair.disk.after_random_crash(1));
    pair.compare();
}

#[test]
fn the_index_of_a_bulk_delete_does_not_grow_with_its_keys() {
    let mut pair = Pair::new(8000);
    for n in 0..1000 {
        apply(&mut pair.small, &Command::Put(put(format!("{n:0500}"), ""))).unwrap();
    }
    let before = pair.memory();
    apply(
        &mut pair.small,
        &Command::DeleteRange(deletion(text("\0"), text("\0"))),
    )
    .unwrap();
    assert!(
        pair.memory() - before < 12_000,
        "{before} bytes, then {}",
        pair.memory()
    );
}

#[test]
fn a_bulk_delete_passes_over_tombstones_rewritten_keys_and_other_leases() {
    use consul::Verb::{Delete, DeleteTree, Set};
    let (mut pair, session) = (Pair::new(1), consul::SessionId(7 << 100));
    let lock = |key| crate::consul::lock(key, session);
    let (who, command) = (None, crate::consul::session(session, consul::Behavior::Delete));
    let mut entries = vec![
        consul::Proposal { who, id: 1, command }.encode(),
        consul_txn(
            ["k1", "k2", "k3", "k4", "k5", "k6", "k7", "other"]
                .map(lock)
                .into(),
        ),
        consul_txn(vec![consul_op(Delete, text("k3"))]),
        consul_txn(vec![
            consul_op(DeleteTree, text("k")),
            lock("k4"),
            consul_op(Set, text("k6")),
        ]),
    ];
    entries.extend([1, 2].map(|id| Command::grant(id, 60).encode()));
    entries.extend((0..12).map(|n| {
        Command::Put(PutRequest {
            lease: n as i64 % 3,
            ..put(key(n), "")
        })
        .encode()
    }));
    entries.push(Command::LeaseRevoke { id: 1, expiry: None }.encode());
    for entry in entries {
        assert!(pair.apply(entry));
        assert_eq!(
            pair.small.lease_keys(session.lease()),
            pair.large.lease_keys(session.lease())
        );
        pair.compare();
    }
}

#[test]
fn a_delete_includes_the_unused_reserved_prefix_and_nothing_of_a_reversed_range() {
    let mut pair = Pair::new(1);
    // The second flush leaves a recent row.
    for _ in 0..2 {
        for key in ["__quorate/a", "b"] {
            pair.run(&Command::Put(put(key, "")));
        }
        jobs(&mut pair.small, true);
    }
    for (key, end, left) in [("z", "A", 2), ("A", "z", 0)] {
        pair.run(&Command::DeleteRange(deletion(text(key), text(end))));
        assert_eq!(pair.small.range(&all_keys()).unwrap().count, left);
    }
}

/// Keys in order: short ones, and long ones that differ before or after the part that the bounds of a run keep.
fn varied_key(n: usize) -> Bytes {
    match n / 20 {
        0 => key(n),
        1 => format!("k/{n:05}{:070}", 0).into(),
        group @ 2..5 => format!("k/{group}{n:070}").into(),
        _ => [&[0xff; 70][..], &key(n)].concat().into(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_full(48, 1000), failure_persistence: None, ..ProptestConfig::default() })]

    /// These deletes share records, and have puts, compactions and a flush between them.
    #[test]
    fn many_overlapping_deletes_have_the_same_effect(steps in vec((0..12, 0..200usize, 1..12usize), 30..70)) {
        let (mut pair, mut job) = (Pair::new(1), None);
        let leased_put = |pair: &mut Pair, n: usize, lease: usize| pair.put_leased(key(n), lease % 20);
        (0..200).for_each(|n| leased_put(&mut pair, n, n));
        let (mut revokes, flush_at) = (false, steps[0].1 % 40);
        for (at, (kind, n, length)) in steps.into_iter().enumerate() {
            if at == flush_at {
                job = pair.small.job(true);
            }
            revokes ^= kind == 0;
            let command = match kind {
                0..6 if revokes => Command::LeaseRevoke { id: n as i64 % 20, expiry: None },
                0..6 => Command::DeleteRange(deletion(key(n), key(n + length * (1 + at / 15)))),
                6 => Command::Compact { revision: pair.large.revision() - 1, physical: true },
                _ => {
                    (0..4).for_each(|k| leased_put(&mut pair, (n + 47 * k) % 200, length + k));
                    continue;
                }
            };
            pair.apply(command.encode());
            if at % 5 == 0 {
                pair.compare();
            }
        }
        job.map_or(Ok(()), |job| job()).unwrap();
        pair.compare();
        jobs(&mut pair.small, true);
        crate::support::assert_intact(&pair.small);
        pair.compare();
    }

    #[test]
    fn deletes_on_a_full_disk_have_the_same_effect(steps in vec((0..12, 0..120usize, 1..12usize), 20..50)) {
        let mut pair = Pair::tight(FLUSH_BYTES, 1);
        for (hub, streams) in &mut pair.hubs {
            for (start, end) in [(0, 120), (25, 30), (50, 70)] {
                let (stream, key, range_end) = (hub.open(), varied_key(start), varied_key(end));
                hub.create(stream, WatchRequest { key, range_end, prev_kv: true, ..WatchRequest::default() });
                streams.push(stream);
            }
        }
        let set = |n: usize| consul_op(consul::Verb::Set, format!("{:070}", n % 40).into());
        // Later puts also create keys between these.
        (0..120).filter(|n| n % 7 != 0).for_each(|n| pair.put_leased(varied_key(n), n % 13));
        assert!(pair.apply(consul_txn((0..40).map(set).collect())));
        pair.fill_disk();
        let first = pair.large.revision();
        for (kind, n, length) in steps {
            let range = |n| deletion(varied_key(n), if n > 110 { text("\0") } else { varied_key(n + length) });
            let entry = match kind {
                0..3 => Command::DeleteRange(range(n)).encode(),
                3..5 => revoke(n % 13).encode(),
                5 => Command::DeleteRange(deletion(varied_key(n), Bytes::new())).encode(),
                6 => {
                    let success = [n + 3, n].map(|n| RequestOp::DeleteRange(range(n))).into();
                    Command::Txn(TxnRequest { success, ..TxnRequest::default() }).encode()
                }
                7 => consul_txn(vec![consul_op(consul::Verb::DeleteTree, set(n).key.slice(..69)), set(n)]),
                _ => {
                    // One of these keeps its lease.
                    pair.put_leased(varied_key(n), n % 13);
                    pair.put_leased(varied_key((n + 47) % 120), length);
                    continue;
                }
            };
            pair.apply(entry);
        }
        let [small, large] = [&pair.small, &pair.large].map(|kv| {
            let reads = (first..=kv.revision()).map(|revision| kv.range(&RangeRequest { revision, ..all_keys() }));
            let leased = (1..13).map(|id| kv.lease_keys(id));
            (Vec::from_iter(reads), Vec::from_iter(leased))
        });
        prop_assert!(small == large);
        pair.free_disk();
    }

    /// With this flush size, every delete of several keys is a large one.
    #[test]
    fn entries_of_every_kind_have_the_same_effect(entries in vec((entry(), 0..16), 0..150)) {
        let (mut pair, mut job) = (Pair::new(1), None);
        for (entry, next) in entries {
            pair.apply(entry.bytes);
            match next {
                0 if job.is_none() => job = pair.small.job(true),
                1 => {
                    job.take().map_or(Ok(()), |job| job()).unwrap();
                    crate::support::assert_intact(&pair.small);
                }
                _ => {}
            }
            prop_assert_eq!(pair.small.hash(), pair.large.hash());
        }
    }
}
