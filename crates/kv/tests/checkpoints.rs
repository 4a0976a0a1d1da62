//! Lease checkpoints: leaders come and go on one store, and their proposals reach the log late or not at all.

use crate::support;

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine, Term};
use quorate_kv::lease::{CheckpointCommand, LeaderLeases, Next, Renewal, StoredLeases};
use quorate_kv::*;
use quorate_testkit::Random;
use quorate_testkit::disk::MemDisk;

const SECOND: u64 = 1_000_000_000;
const TICK: u64 = SECOND / 10;
const ID: i64 = 7;

struct Cluster {
    disk: MemDisk,
    kv: Kv,
    leader: LeaderLeases,
    term: u64,
    now: u64,
}

fn open(disk: MemDisk) -> Kv {
    Kv::open(Arc::new(disk), Options::default()).unwrap()
}

impl Cluster {
    fn with_lease(id: i64, ttl: i64) -> Cluster {
        let disk = MemDisk::default();
        let mut cluster = Cluster {
            kv: open(disk.clone()),
            disk,
            leader: LeaderLeases::default(),
            term: 0,
            now: 0,
        };
        cluster.elect(true);
        cluster.apply(&Command::grant(id, ttl).encode());
        cluster
    }

    fn elect(&mut self, checkpoints: bool) {
        self.term += 1;
        let claim = self.leader.follow(Some(Term(self.term))).unwrap();
        let stored = StoredLeases::read(&self.kv).unwrap();
        self.leader.take_from(claim, stored, checkpoints, self.now);
    }

    fn apply(&mut self, command: &Bytes) {
        let at = LogId::new(self.term, self.kv.applied().index.get() + 1);
        let applied = self.kv.apply(at, command).unwrap();
        self.leader.applied(&self.kv, command, &applied, self.now);
    }

    /// Lets time pass, and returns the number of checkpoint entries.
    fn pass(&mut self, time: u64) -> usize {
        let mut entries = 0;
        for _ in 0..time / TICK {
            self.now += TICK;
            if let Some(command) = self.leader.checkpoints(self.now, 10) {
                self.apply(&command.encode());
                entries += 1;
            }
        }
        entries
    }

    fn begin_renewal(&mut self) -> Option<Renewal> {
        match self.leader.renew(ID, self.now) {
            Some(Next::Confirm(renewal)) => Some(renewal),
            _ => None,
        }
    }

    fn confirmed(&self, renewal: Renewal) -> Option<i64> {
        self.leader
            .confirmed(renewal, Term(self.term), self.now)
            .flatten()
    }

    fn left(&self) -> i64 {
        self.leader.time_to_live(ID, self.now).unwrap().0
    }

    /// A lease of 60 s with a checkpoint of 30 s.
    fn half_expired() -> Cluster {
        let mut cluster = Cluster::with_lease(ID, 60);
        assert_eq!(cluster.pass(30 * SECOND), 1);
        cluster
    }
}

#[test]
fn a_lease_expires_however_short_or_long_the_terms_are() {
    for term in [2, 7, 60, 299, 1000] {
        let mut cluster = Cluster::with_lease(ID, 3600);
        while cluster.left() > 0 {
            assert!(cluster.now < 6000 * SECOND, "terms of {term} s");
            cluster.elect(true);
            cluster.pass(term * SECOND);
        }
        assert!(cluster.now >= 3600 * SECOND, "terms of {term} s");
    }
}

#[test]
fn leases_that_are_renewed_in_time_and_sessions_cost_no_entries() {
    let mut cluster = Cluster::with_lease(ID, 30);
    for _ in 0..20 {
        assert_eq!(cluster.pass(10 * SECOND), 0);
        let renewal = cluster.begin_renewal().unwrap();
        assert_eq!(cluster.leader.reset(&[renewal]), None);
        assert_eq!(cluster.confirmed(renewal), Some(30));
    }
    let mut session = Cluster::with_lease(0xe0 << 56, 30);
    session.elect(true);
    assert_eq!(session.pass(29 * SECOND), 0);
}

#[test]
fn a_leader_without_the_setting_honors_and_resets_checkpoints() {
    let mut cluster = Cluster::half_expired();
    cluster.elect(false);
    assert_eq!((cluster.pass(10 * SECOND), cluster.left()), (0, 20));
    let renewal = cluster.begin_renewal().unwrap();
    assert_eq!(cluster.confirmed(renewal), None, "not before the reset");
    cluster.apply(&cluster.leader.reset(&[renewal]).unwrap().encode());
    assert_eq!(cluster.confirmed(renewal), Some(60));
    cluster.elect(true);
    assert_eq!(cluster.left(), 60);
}

#[test]
fn a_late_checkpoint_does_not_shorten_a_new_lease_with_the_same_id() {
    let mut cluster = Cluster::with_lease(ID, 60);
    cluster.now = 50 * SECOND;
    let late = cluster.leader.checkpoints(cluster.now, 10).unwrap();
    cluster.apply(&Command::LeaseRevoke { id: ID, expiry: None }.encode());
    cluster.apply(&Command::grant(ID, 60).encode());
    cluster.apply(&late.encode());
    cluster.elect(true);
    assert_eq!(cluster.left(), 60);
}

#[test]
fn no_order_of_proposals_ends_a_lease_before_its_ttl() {
    let (mut renewals, mut shortened) = (0, 0);
    for seed in 1..=40 {
        let mut random = Random(seed);
        let mut cluster = Cluster::with_lease(ID, 20);
        let mut promised = 20 * SECOND;
        let mut proposals: Vec<CheckpointCommand> = Vec::new();
        let mut waiting: Vec<(Renewal, u64)> = Vec::new();
        for _ in 0..400 {
            match random.below(16) {
                0 => {
                    cluster.elect(random.below(4) > 0);
                    shortened += usize::from(cluster.left() < 20);
                }
                1 | 2 => {
                    let renewal = cluster.begin_renewal();
                    proposals.extend(cluster.leader.reset(renewal.as_slice()));
                    waiting.extend(renewal.map(|renewal| (renewal, cluster.now)));
                }
                3..=8 if !proposals.is_empty() => {
                    let next = proposals.remove(random.below(proposals.len() as _) as usize);
                    cluster.apply(&next.encode());
                }
                _ => {
                    cluster.now += 7 * TICK;
                    proposals.extend(cluster.leader.checkpoints(cluster.now, 10));
                }
            }
            for (_, asked) in waiting.extract_if(.., |(renewal, _)| cluster.confirmed(*renewal).is_some()) {
                promised = promised.max(asked + 20 * SECOND);
                renewals += 1;
            }
            // Neither this leader nor one that took over now may break the promise.
            let mut next = LeaderLeases::default();
            let claim = next.follow(Some(Term(u64::MAX))).unwrap();
            next.take_from(claim, StoredLeases::read(&cluster.kv).unwrap(), true, cluster.now);
            for mut leader in [next, cluster.leader.clone()] {
                assert!(leader.expired(promised - 1, 1).is_empty(), "seed {seed}");
            }
        }
    }
    assert!(renewals > 100 && shortened > 100, "{renewals}, {shortened}");
}

#[test]
fn checkpoints_survive_a_restart_and_a_snapshot_but_not_a_restore() {
    let mut cluster = Cluster::half_expired();
    let hash = cluster.kv.hash().unwrap();
    support::jobs(&mut cluster.kv, true);
    let mut follower = open(MemDisk::default());
    let snapshot = support::snapshot(&cluster.kv);
    follower
        .restore(cluster.kv.applied(), &mut &snapshot[..])
        .unwrap();
    for kv in [follower, open(cluster.disk.after_random_crash(1))] {
        cluster.kv = kv;
        cluster.elect(true);
        assert_eq!((cluster.left(), cluster.kv.hash().unwrap()), (30, hash));
    }
    cluster.kv.complete(LogId::new(9, 100), Default::default());
    cluster.elect(true);
    assert_eq!(cluster.left(), 60);
}

#[test]
fn the_encoding_is_fixed_and_truncated_commands_are_errors() {
    let mut cluster = Cluster::with_lease(ID, 60);
    let save = cluster.leader.checkpoints(40 * SECOND, 10).unwrap();
    let reset = CheckpointCommand::Reset { ids: vec![ID, 8] };
    for (command, bytes) in [
        (save, &[1, 14, 1, 1, 7, 1, 0, 20][..]),
        (reset, &[1, 14, 0, 2, 7, 8]),
    ] {
        let encoded = command.encode();
        assert_eq!(encoded, bytes);
        assert_eq!(CheckpointCommand::decode(&encoded), Ok(command));
        for len in 0..encoded.len() {
            assert!(CheckpointCommand::decode(&encoded.slice(..len)).is_err());
        }
    }
}
