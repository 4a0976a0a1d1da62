use quorate_kv::consul::catalog::Kind;

use super::*;

/// A schedule with a clock, whose updates are never stored unless a test says so.
struct Leader {
    schedule: Schedule,
    now: Instant,
}

fn ttl() -> Definition {
    Definition {
        kind: Kind::Ttl.into(),
        interval_ms: 10_000,
        ..Definition::default()
    }
}

fn http(deregister_ms: u64) -> Definition {
    Definition {
        kind: Kind::Http.into(),
        deregister_ms,
        probe: Some(Probe::default()),
        ..ttl()
    }
}

fn up(_: &str) -> Option<Verdict> {
    Some(Verdict::Responded(Status::Passing, "ok".into()))
}

fn down(_: &str) -> Option<Verdict> {
    Some(Verdict::Unreachable("refused".into()))
}

impl Leader {
    fn new() -> Leader {
        let now = Instant::now();
        Leader {
            schedule: Schedule::new(8, now),
            now,
        }
    }

    fn store(&mut self, name: &str, definition: Definition, status: Status, epoch: i64) {
        self.store_instance(name, definition, status, epoch, Instance::default());
    }

    /// Stores an instance whose check has been critical since revision 10.
    fn store_at(&mut self, name: &str, removed_at: Option<u32>, endpoint: u64, created: i64) {
        let instance = Instance {
            removed_at,
            endpoint: Some(endpoint),
            created,
            bytes: 100,
        };
        self.store_instance(name, http(60_000), Status::Critical, 10, instance);
    }

    fn at_minute(minute: u32) -> Leader {
        let mut leader = Leader::new();
        (leader.schedule.removal.minute, leader.schedule.removal.max_bytes) = (Some(minute), 250);
        leader
    }

    /// The instances that it asks to delete.
    fn deletes(&mut self, seconds: u64, target: impl Fn(&str) -> Option<Verdict>) -> Vec<String> {
        let deletes = self
            .run(seconds, target)
            .into_iter()
            .filter(|update| update.deregister);
        Vec::from_iter(BTreeSet::from_iter(deletes.map(|update| update.check_id)))
    }

    fn store_instance(
        &mut self,
        name: &str,
        definition: Definition,
        status: Status,
        epoch: i64,
        instance: Instance,
    ) {
        let stored = Stored {
            deregister_ms: definition.deregister_ms,
            definition: definition.into(),
            status,
            has_output: true,
            instance: Some(instance),
            has_removed: instance.removed_at.is_some(),
            epoch,
        };
        self.schedule
            .set(name.to_owned().into(), vec![(name.into(), stored)], self.now);
    }

    fn run(&mut self, seconds: u64, target: impl Fn(&str) -> Option<Verdict>) -> Vec<Update> {
        let mut updates = Vec::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let mut jobs = self.schedule.poll(self.now);
            while let Some(job) = jobs.pop() {
                let verdict = target(&job.key.1);
                jobs.extend(self.schedule.finish(job, verdict, self.now));
            }
            updates.extend(std::iter::from_fn(|| self.schedule.take_update()));
        }
        updates
    }

    fn pass(&mut self) -> bool {
        let update = Update {
            row: "a".into(),
            check_id: "a".into(),
            status: Status::Passing.into(),
            ..Update::default()
        };
        self.schedule.renew(&update, self.now)
    }
}

#[test]
fn only_a_change_is_written_and_a_lost_write_is_repeated() {
    let mut leader = Leader::new();
    leader.store("a", http(0), Status::Passing, 1);
    assert_eq!(leader.run(100, up), []);
    assert_eq!(leader.run(100, |_| None), []);
    assert!(leader.run(12, down).len() >= 2);
    leader.store("a", http(0), Status::Critical, 2);
    assert_eq!(leader.run(100, down), []);
}

#[test]
fn a_heartbeat_after_the_expiry_must_be_written() {
    let mut leader = Leader::new();
    leader.store("a", ttl(), Status::Passing, 1);
    for _ in 0..3 {
        assert_eq!(leader.run(9, up), []);
        assert!(leader.pass());
    }
    assert_eq!(leader.run(10, up)[0].status(), Status::Critical);
    assert!(!leader.pass() && !leader.pass());
    leader.store("a", ttl(), Status::Passing, 2);
    assert_eq!(leader.run(9, up), []);
}

#[test]
fn heartbeats_that_waited_during_a_pause_still_count() {
    let mut leader = Leader::new();
    leader.store("a", ttl(), Status::Passing, 1);
    leader.now += Duration::from_secs(60);
    assert_eq!(leader.run(1, up), []);
    assert!(leader.pass());
}

#[test]
fn thresholds_delay_a_change_and_a_new_leader_does_not_undo_it() {
    let definition = Definition {
        successes_before_passing: 2,
        failures_before_warning: 2,
        failures_before_critical: 3,
        ..http(0)
    };
    let (warning, critical) = (Some(Status::Warning), Some(Status::Critical));
    for (stored, expected) in [
        (Status::Passing, [None, warning, critical]),
        (Status::Critical, [None; 3]),
    ] {
        let mut leader = Leader::new();
        leader.store("a", definition.clone(), stored, 1);
        assert_eq!(
            [(); 3].map(|()| leader.run(10, down).last().map(Update::status)),
            expected
        );
        leader.store("a", definition.clone(), Status::Critical, 2);
        assert_eq!(leader.run(10, up), []);
        assert_eq!(leader.run(10, up)[0].status(), Status::Passing);
    }
}

#[test]
fn registering_again_postpones_the_deregistration() {
    let mut leader = Leader::new();
    for epoch in [1, 2] {
        leader.store("a", http(60_000), Status::Critical, epoch);
        assert_eq!(leader.run(59, down), []);
    }
    assert!(leader.run(1, down)[0].deregister);
}

#[test]
fn a_cluster_that_reaches_nothing_deregisters_nothing() {
    let mut leader = Leader::new();
    leader.store("0", http(60_000), Status::Critical, 1);
    assert_eq!(leader.run(200, |_| Some(Verdict::Forbidden("no".into()))), []);
    (0..MIN_OUTAGE).for_each(|at| leader.store(&at.to_string(), http(60_000), Status::Critical, 2));
    assert_eq!(leader.run(200, down), []);
    let one_is_up = |name: &str| if name == "0" { up(name) } else { down(name) };
    assert!(!leader.run(59, one_is_up).iter().any(|update| update.deregister));
    assert!(leader.run(15, one_is_up).iter().any(|update| update.deregister));
}

#[test]
fn hanging_targets_take_only_their_own_slots() {
    let mut leader = Leader::new();
    leader.store("a", http(0), Status::Passing, 1);
    leader.run(10, up);
    (0..100).for_each(|at| leader.store(&at.to_string(), http(0), Status::Passing, 1));
    let jobs = leader.schedule.poll(leader.now + MAX_SPREAD);
    assert_eq!((jobs.len(), &jobs[0].key.1[..]), (3, "a"));
}

#[test]
fn the_result_of_a_replaced_check_is_dropped() {
    let mut leader = Leader::new();
    leader.store("a", http(0), Status::Passing, 1);
    leader.now += MAX_SPREAD;
    let job = leader.schedule.poll(leader.now).remove(0);
    leader.store("a", http(1), Status::Passing, 2);
    leader.schedule.finish(job, down("a"), leader.now);
    assert_eq!(leader.schedule.take_update(), None);
    leader.schedule.set_all(BTreeMap::new(), leader.now);
    assert_eq!(leader.schedule.next_due(), None);
}

#[test]
fn a_cluster_that_gets_no_heartbeat_deregisters_nothing() {
    let (mut leader, definition) = (
        Leader::new(),
        Definition {
            deregister_ms: 60_000,
            ..ttl()
        },
    );
    (0..MIN_OUTAGE).for_each(|at| leader.store(&at.to_string(), definition.clone(), Status::Critical, 1));
    assert_eq!(leader.run(200, up), []);
    leader.store("0", definition, Status::Passing, 2);
    assert!(leader.run(62, up).iter().any(|update| update.deregister));
}

#[test]
fn the_restart_of_a_member_extends_a_ttl_but_not_forever() {
    let mut leader = Leader::new();
    leader.store("a", ttl(), Status::Passing, 1);
    for _ in 0..3 {
        assert_eq!(leader.run(9, up), []);
        leader.schedule.extend_ttls(leader.now);
    }
    assert_eq!(leader.run(3, up)[0].status(), Status::Critical);
}

#[test]
fn only_an_unreachable_instance_is_kept_and_it_returns_with_any_response() {
    let failing = |_: &str| Some(Verdict::Responded(Status::Critical, "500".into()));
    let mut leader = Leader::at_minute(7);
    leader.store_at("a", None, 1, 1);
    assert_eq!(leader.deletes(61, failing), ["a"]);
    leader.run(10, down);
    let update = leader.run(1, down).remove(0);
    assert_eq!((update.status, update.deregister), (-7, false));

    leader.store_at("a", Some(7), 1, 1);
    assert_eq!(leader.run(200, down), []);
    assert_eq!(
        (leader.schedule.counts, leader.schedule.removal.count),
        ([0; 3], 1)
    );
    assert_eq!(leader.run(10, failing)[0].status, 0);
    assert_eq!(
        leader.run(10, up).last().map(Update::status),
        Some(Status::Passing)
    );
    leader.store("a", http(60_000), Status::Passing, 11);
    let changes = Vec::from_iter(leader.schedule.removal.news.changes.keys().copied());
    assert_eq!(changes, [Change::Removed, Change::Returned]);
}

#[test]
fn an_expired_ttl_does_not_delete_a_removed_instance() {
    let mut leader = Leader::at_minute(7);
    let store = |leader: &mut Leader, removed_at| {
        let stored = Stored {
            definition: ttl().into(),
            status: Status::Critical,
            has_output: true,
            instance: Some(Instance {
                removed_at,
                ..Instance::default()
            }),
            deregister_ms: 60_000,
            has_removed: false,
            epoch: 10,
        };
        leader
            .schedule
            .set("a".into(), vec![("a".into(), stored)], leader.now);
    };
    store(&mut leader, Some(7));
    assert_eq!(leader.deletes(200, down), [""; 0]);
    store(&mut leader, None);
    assert_eq!(leader.deletes(50, down), [""; 0]);
    assert_eq!(leader.deletes(20, down), ["a"]);
}

#[test]
fn removed_instances_are_limited_in_age_and_memory() {
    let mut leader = Leader::at_minute(2000);
    leader.store_at("day", Some(560), 1, 1);
    leader.store_at("older", Some(559), 2, 1);
    assert_eq!(leader.deletes(20, |_| None), [""; 0]);
    assert_eq!(leader.deletes(310, down), ["older"]);
    leader.store_at("new", Some(1999), 3, 1);
    leader.store_at("newer", Some(2000), 4, 1);
    assert_eq!(leader.deletes(2, down), ["day", "older"]);
}

#[test]
fn a_long_silence_is_probed_rarely() {
    let (mut leader, probes) = (Leader::at_minute(1000), std::cell::Cell::new(0));
    leader.store_at("a", Some(1), 1, 1);
    leader.run(900, |name| {
        probes.set(probes.get() + 1);
        down(name)
    });
    assert_eq!(probes.get(), 3);
}

#[test]
fn a_later_instance_at_the_same_address_replaces_a_removed_one() {
    for has_returned in [false, true] {
        let mut leader = Leader::at_minute(7);
        leader.store_at("a", Some(7), 1, 1);
        leader.store_at("sibling", None, 1, 2);
        leader.store_at("elsewhere", None, 2, 20);
        assert_eq!(leader.deletes(20, if has_returned { up } else { down }), [""; 0]);
        if has_returned {
            let instance = Instance {
                endpoint: Some(1),
                created: 1,
                ..Instance::default()
            };
            leader.store_instance("a", http(60_000), Status::Warning, 20, instance);
            leader.store_instance("a", http(60_000), Status::Passing, 21, instance);
        }
        leader.store_at("successor", None, 1, 22);
        assert_eq!(leader.deletes(2, down), ["a"]);
    }
}
