//! Compares the state machine with a simple model, through flushes at any moment, restarts, physical
//! compaction and snapshots.

use crate::support;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::{Index, Job, LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::MemDisk;
use quorate_testkit::store::Model;
use support::strategy;

#[derive(Clone, Debug)]
enum Step {
    Command(Command),
    /// The expiry of a lease. It names the current grant, or one of the grants before.
    Expiry {
        id: i64,
        back: usize,
    },
    Read(RangeRequest),
    /// Take a job, which stays in flight.
    Job {
        urgent: bool,
    },
    /// The job in flight ends.
    Finish,
    /// The job in flight runs on a full disk, which then has space again.
    FinishFull {
        after: u64,
    },
    Reopen,
    Snapshot {
        chunk: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => strategy::command().prop_map(Step::Command),
        3 => (strategy::lease_id(), 0usize..3).prop_map(|(id, back)| Step::Expiry { id, back }),
        10 => strategy::range().prop_map(Step::Read),
        4 => any::<bool>().prop_map(|urgent| Step::Job { urgent }),
        4 => Just(Step::Finish),
        1 => (0u64..30).prop_map(|after| Step::FinishFull { after }),
        1 => Just(Step::Reopen),
        1 => (1usize..2000).prop_map(|chunk| Step::Snapshot { chunk }),
    ]
}

/// With the smallest flush size, every delete of several keys is a bulk delete, and compaction stops after each change.
fn flush_bytes() -> impl Strategy<Value = usize> {
    prop_oneof![Just(1), Just(3000)]
}

fn options(flush_bytes: usize) -> Options {
    Options {
        flush_bytes,
        cache_bytes: 1 << 20,
        compact_chunk: 3,
        recent_share: 1,
        recent_from: 0,
        ..Options::default()
    }
}

struct World {
    options: Options,
    disk: MemDisk,
    kv: Kv,
    job: Option<Job>,
    /// The entries so far.
    log: Vec<(LogId, Bytes)>,
    model: Model,
    /// All grants of each lease id.
    grants: BTreeMap<i64, Vec<Index>>,
    /// The model's events are compared up to this revision.
    told: i64,
    /// A second state machine that is never flushed or restored. Both must always agree.
    twin: Kv,
}

impl World {
    fn new(options: Options) -> World {
        let disk = MemDisk::default();
        let kv = Kv::open(Arc::new(disk.clone()), options.clone()).unwrap();
        let twin = Kv::open(Arc::new(MemDisk::default()), Options::default()).unwrap();
        World {
            options,
            disk,
            kv,
            job: None,
            log: Vec::new(),
            model: Model::default(),
            grants: BTreeMap::new(),
            told: 1,
            twin,
        }
    }

    fn command(&mut self, command: &Command) {
        let at = self.next();
        let bytes = command.encode();
        assert_eq!(Command::decode(&bytes).as_ref(), Ok(command));
        let answer = self.kv.apply(at, &bytes);
        assert_eq!(answer, self.model.apply(at, command), "{command:?}");
        assert_eq!(answer, self.twin.apply(at, &bytes));
        if let (Command::LeaseGrant { id, named: true, .. }, Ok(_)) = (command, &answer) {
            self.grants.entry(*id).or_default().push(at.index);
        }
        assert_eq!(self.kv.revision(), self.model.revision());
        assert_eq!(self.kv.compacted_revision(), self.model.compacted());
        self.log.push((at, bytes));
    }

    /// Apart from the model: an expiry ends the grant that it names, and no other.
    fn expiry(&mut self, id: i64, back: usize) {
        let before = self.kv.lease(id).unwrap();
        let grants = self.grants.get(&id).map_or(&[][..], Vec::as_slice);
        let grant = match back {
            0 => before.map_or(Index(0), |lease| lease.grant),
            back if back < grants.len() => grants[grants.len() - 1 - back],
            _ => Index(0),
        };
        let mut alarms = self.model.alarms().iter();
        let corrupt = alarms.any(|alarm| alarm.kind == AlarmKind::Corrupt);
        let term = self.next().term;
        self.command(&Command::LeaseRevoke {
            id,
            expiry: Some(Expiry {
                term,
                grant: Some(grant),
            }),
        });
        let after = before.filter(|lease| corrupt || lease.grant != grant);
        assert_eq!(self.kv.lease(id).unwrap(), after, "expiry of grant {grant}");
    }

    /// The place of the next entry in the log.
    fn next(&self) -> LogId {
        LogId::new(1 + self.log.len() as u64 / 20, self.log.len() as u64 + 1)
    }

    /// The events since the last step equal the model's.
    fn events(&mut self) {
        let revision = self.model.revision();
        let new: Vec<Event> = self.model.events(self.told + 1, revision).cloned().collect();
        self.told = revision;
        if let Some(batch) = self.twin.take_events() {
            assert_eq!(
                Vec::from_iter(batch.events.iter().map(|event| (**event).clone())),
                new
            );
            if let Some(taken) = self.kv.take_events()
                && !taken.gap
            {
                assert_eq!(taken, batch);
            }
        } else {
            assert!(new.is_empty());
        }
    }

    fn finish(&mut self) {
        if let Some(job) = self.job.take() {
            job().unwrap();
            crate::support::assert_intact(&self.kv);
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Command(command) => self.command(command),
            Step::Expiry { id, back } => self.expiry(*id, *back),
            Step::Read(range) => {
                assert_eq!(self.kv.range(range), self.model.range(range));
                assert_eq!(self.twin.range(range), self.model.range(range));
                let view = self
                    .kv
                    .read_view_for(range)
                    .unwrap_or_else(|| self.kv.read_view());
                assert_eq!(view.range(range), self.model.range(range));
            }
            Step::Job { urgent } => {
                let job = self.kv.job(*urgent);
                assert!(job.is_none() || self.job.is_none(), "one job at a time");
                self.job = job.or(self.job.take());
            }
            Step::Finish => self.finish(),
            Step::FinishFull { after } => {
                let durable = self.kv.durable();
                self.disk.full_after(Some(*after));
                self.finish();
                assert!(
                    !self.kv.space_low() || self.kv.durable() == durable,
                    "nothing durable without space"
                );
                self.compare_reads(4);
                self.disk.full_after(None);
            }
            Step::Reopen => self.reopen(),
            Step::Snapshot { chunk } => self.snapshot(*chunk),
        }
    }

    /// Restarts after a crash, and replays from the log what was not durable.
    fn reopen(&mut self) {
        self.job = None;
        let durable = self.kv.durable();
        self.kv = Kv::open(Arc::new(self.disk.after_random_crash(7)), self.options.clone()).unwrap();
        assert_eq!(self.kv.applied().index, self.kv.durable());
        assert!(self.kv.durable() >= durable);
        // From now on the disk is the one after the crash.
        self.disk = self.disk.after_random_crash(7);
        self.kv = Kv::open(Arc::new(self.disk.clone()), self.options.clone()).unwrap();
        for (at, bytes) in self.log.iter().skip(self.kv.durable().get() as usize) {
            let _ = self.kv.apply(*at, bytes);
        }
        self.kv.take_events();
    }

    /// Sends a snapshot to another node while this one goes on. The test then continues with the other node.
    fn snapshot(&mut self, chunk: usize) {
        self.kv.level(6 + chunk as u32 % 2);
        let mut reader = self.kv.snapshot_for_peer().unwrap();
        let (at, hash) = (self.kv.applied(), self.kv.hash().unwrap());
        self.command(&Command::Put(support::put("late", "")));
        self.finish();
        let mut stream = Vec::new();
        loop {
            let part = reader.read_chunk(chunk).unwrap();
            assert!(part.len() <= chunk);
            if part.is_empty() {
                break;
            }
            stream.extend_from_slice(&part);
        }
        let disk = MemDisk::default();
        let mut other = Kv::open(Arc::new(disk.clone()), self.options.clone()).unwrap();
        other.restore(at, &mut stream.as_slice()).unwrap();
        other.restore(at, &mut stream.as_slice()).unwrap();
        assert_eq!(other.hash().unwrap(), hash);
        assert_eq!(other.durable(), at.index);
        let (late, bytes) = self.log.last().unwrap();
        let _ = other.apply(*late, bytes);
        other.take_events();
        (self.kv, self.disk, self.job) = (other, disk, None);
    }

    fn compare_reads(&self, every: i64) {
        for revision in (-1..=self.model.revision() + 1).filter(|revision| revision % every == 0) {
            let at = RangeRequest {
                revision,
                ..support::all_keys()
            };
            assert_eq!(
                self.kv.range(&at),
                self.model.range(&at),
                "at revision {revision}"
            );
        }
    }

    fn compare_all(&mut self) {
        self.compare_reads(1);
        for revision in 0..=self.model.revision() + 1 {
            assert_eq!(
                self.kv.hash_kv(revision),
                self.twin.hash_kv(revision),
                "at revision {revision}"
            );
        }
        assert_eq!(self.kv.hash(), self.twin.hash());
        let leases: BTreeMap<i64, Lease> = self
            .kv
            .leases()
            .unwrap()
            .iter()
            .map(|lease| (lease.id, *lease))
            .collect();
        assert_eq!(&leases, self.model.leases());
        for id in leases.keys() {
            assert_eq!(self.kv.lease_keys(*id).unwrap(), self.model.lease_keys(*id));
        }
        assert_eq!(
            self.kv.alarms(),
            Vec::from_iter(self.model.alarms().iter().copied())
        );
        self.compare_history();
    }

    /// Compares all events of uncompacted revisions, read in parts of several sizes.
    fn compare_history(&self) {
        for (start, max) in [(0, usize::MAX), (1, 1), (self.model.revision() / 2, 300)] {
            let mut from = start;
            let mut found = Vec::new();
            while from <= self.model.revision() {
                let part = self.kv.history(from, max, true).unwrap();
                assert!(part.through >= from, "progress");
                found.extend(part.events.iter().map(|event| (**event).clone()));
                from = part.through + 1;
            }
            let first = start.max(self.model.compacted());
            let expected: Vec<Event> = self
                .model
                .events(first, self.model.revision())
                .map(|event| {
                    let mut event = event.clone();
                    if event.kv.mod_revision - 1 < self.model.compacted() {
                        event.prev_kv = None;
                    }
                    event
                })
                .collect();
            assert_eq!(found, expected);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or_full(120, 600), max_shrink_iters: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn kv_does_what_the_model_does(steps in proptest::collection::vec(step(), 1..100), flush_bytes in flush_bytes()) {
        let mut world = World::new(options(flush_bytes));
        for step in &steps {
            world.step(step);
            world.events();
        }
        world.compare_all();
        // Physical compaction runs to its end and changes no answer.
        world.finish();
        // After a full disk the store once returns no job, so that the driver does not spin.
        let mut idle = 0;
        while idle < 2 {
            match world.kv.job(true) {
                Some(job) => job().unwrap(),
                None => idle += 1,
            }
        }
        prop_assert_eq!(world.kv.durable(), Index(world.log.len() as u64));
        prop_assert!(world.kv.physically_compacted(world.kv.compacted_revision()));
        world.compare_all();
    }

    #[test]
    fn decoding_garbage_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
        let _ = Command::decode(&Bytes::from(bytes));
    }

    #[test]
    fn a_missing_or_extra_byte_is_an_error(command in strategy::command()) {
        let bytes = command.encode();
        for len in 0..bytes.len() {
            prop_assert!(Command::decode(&bytes.slice(..len)).is_err());
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        prop_assert!(Command::decode(&Bytes::from(longer)).is_err());
    }
}
