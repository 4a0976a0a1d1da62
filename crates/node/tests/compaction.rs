//! The log never gives up an entry that the state machine has not made durable (S12), whatever asks it to. A
//! checkpoint counts as giving up, since a start drops the entries before it if they are damaged.

use quorate_base::{Damage, DamageKind, Disk, Index, NodeId};
use quorate_node::repair::{Ledger, RepairLimit, RepairSetup};
use quorate_node::stored::checkpoint_mark;
use quorate_node::{Boot, Event, Node, NodeConfig, Space};
use quorate_testkit::disk::MemDisk;
use quorate_wal::{Options, Record, Repair, Wal};

use crate::common::Cluster;

/// The last entry. All are applied.
const LAST: u64 = 4;

/// A reason to drop entries.
#[derive(Clone, Copy, Debug)]
enum Pressure {
    Checkpoint,
    Request,
    Space(Space),
    Damage { through: u64, unreadable: Option<u64> },
}

impl Pressure {
    fn all() -> Vec<Pressure> {
        let mut all = vec![Pressure::Checkpoint, Pressure::Request];
        all.extend([Space::Low, Space::Out].map(Pressure::Space));
        for through in 1..=LAST + 1 {
            let unreadable = [None, Some(1), Some(through.min(LAST))];
            all.extend(unreadable.map(|unreadable| Pressure::Damage { through, unreadable }));
        }
        all
    }
}

/// Only a damaged log can create a [`Repair`].
fn repair(through: u64, unreadable: Option<u64>) -> Repair {
    let (disk, index, body) = (MemDisk::default(), Index(1), "entry".into());
    let options = Options {
        segment_bytes: 1 << 12,
        ..Options::new(1)
    };
    let mut wal = Wal::open(disk.shared(), options, &mut |_| {}).unwrap();
    wal.append(&[vec![Record::Entry { index, body }]]).unwrap();
    for (name, bytes) in disk.files() {
        let file = disk.open(&name, false).unwrap();
        file.write_at(0, &vec![0xff; bytes.len()]).unwrap();
    }
    assert_eq!(wal.read_or_repair(index, index, 100).unwrap(), None);
    let mut repair = wal.repair().unwrap();
    (repair.through, repair.unreadable) = (Index(through), unreadable.map(Index));
    repair
}

/// One member of three, whose state machine has applied more than it has made durable.
struct Member {
    cluster: Cluster,
    id: u64,
}

impl Member {
    fn new(leads: bool, durable: u64, settings: fn(&mut NodeConfig)) -> Member {
        let mut cluster = Cluster::new(3, settings);
        for id in 1..=3 {
            cluster.crash(id);
            cluster.host(id).repair = Some(RepairSetup::new(Ledger::default(), RepairLimit::new(3, 60), 0));
            cluster.start(id);
        }
        let leader = cluster.elect();
        let id = if leads { leader } else { cluster.follower() };
        for index in 1..=LAST {
            // The first entry is the leader's no-op.
            if index > 1 {
                cluster.write(leader, "x");
            }
            cluster.converge();
            assert_eq!(cluster.node(id).applied(), Index(index));
            if index == durable {
                cluster.host(id).saved = cluster.host(id).machine.clone();
            }
        }
        cluster.step(id, Event::MachineDurable(Index(durable)));
        cluster.settle();
        Member { cluster, id }
    }

    fn node(&mut self) -> &mut Node {
        self.cluster.host(self.id).node.as_mut().unwrap()
    }

    /// Returns whether the node asks for a flush of the state machine.
    fn press(&mut self, pressure: Pressure) -> bool {
        let (now, mut wants_flush) = (self.cluster.now, false);
        match pressure {
            Pressure::Checkpoint => self.node().record_checkpoint(now),
            Pressure::Request => self.node().compact_applied(),
            Pressure::Space(space) => self.node().step(now, Event::Space(space)),
            Pressure::Damage { through, unreadable } => {
                wants_flush = self.node().repair_log(now, &repair(through, unreadable));
            }
        }
        self.cluster.settle();
        wants_flush
    }

    /// The last entry that the log on disk has dropped, or may drop at a start.
    fn given_up(&mut self) -> u64 {
        let records = self.cluster.host(self.id).log.records();
        let marks = records.iter().filter_map(|record| match record {
            Record::Mark { index, body } => match checkpoint_mark(*index, body) {
                Some(Record::Mark { index, .. }) => Some(index.0),
                _ => Some(index.0),
            },
            _ => None,
        });
        marks.max().unwrap_or(0)
    }
}

fn keeps_nothing(config: &mut NodeConfig) {
    (config.keep_entries, config.keep_bytes) = (0, 0);
}

#[test]
fn entries_that_are_applied_but_not_durable_stay_in_the_log() {
    let keeps_default: fn(&mut NodeConfig) = |_| {};
    for (leads, settings) in [
        (true, keeps_default),
        (false, keeps_default),
        (false, keeps_nothing),
    ] {
        for durable in [0, 2, LAST - 1] {
            for pressure in Pressure::all() {
                let case = format!("{pressure:?} with {durable} durable entries, leader: {leads}");
                let mut member = Member::new(leads, durable, settings);
                member.press(pressure);
                let given_up = member.given_up();
                assert!(given_up <= durable, "entry {given_up} is given up: {case}");

                let Member { mut cluster, id } = member;
                cluster.crash(id);
                cluster.start(id);
                cluster.elect();
                cluster.converge();
                assert_eq!(cluster.host(id).restores, 0, "its own log is enough: {case}");
            }
        }
    }
}

#[test]
fn a_repair_asks_for_a_flush_and_drops_the_entries_after_it() {
    for through in 1..=LAST {
        let unreadable = None;
        let pressure = Pressure::Damage { through, unreadable };
        let mut member = Member::new(false, 2, |_| {});
        assert_eq!(member.press(pressure), through > 2, "through {through}");
        member.cluster.flush(member.id);
        assert!(!member.press(pressure));
        assert!(member.given_up() >= through, "through {through}");
    }
}

#[test]
fn a_checkpoint_names_the_last_durable_entry() {
    for durable in 0..=LAST {
        let mut member = Member::new(false, durable, |_| {});
        member.press(Pressure::Checkpoint);
        assert_eq!(member.given_up(), durable);
    }
}

#[test]
fn a_damaged_state_machine_covers_nothing() {
    for pressure in Pressure::all() {
        let mut member = Member::new(false, LAST - 1, |_| {});
        let (now, damage) = (
            member.cluster.now,
            Damage::new(DamageKind::Corrupt, "a block is corrupt"),
        );
        member.node().machine_damaged(now, damage);
        assert!(!member.press(pressure), "it cannot flush: {pressure:?}");
        assert_eq!(member.given_up(), 0, "{pressure:?}");
    }
}

#[test]
fn an_unreadable_entry_that_was_not_applied_ends_the_node() {
    let mut member = Member::new(true, LAST, |_| {});
    member.cluster.isolate(member.id);
    member.cluster.propose(member.id, "x");
    member.cluster.settle();
    let now = member.cluster.now;
    member.node().repair_log(now, &repair(LAST + 1, Some(LAST + 1)));
    let effects = member.node().take_effects();
    assert!(effects.fatal.is_some() && effects.log.is_empty(), "{effects:?}");
}

#[test]
fn retained_entries_stay_in_the_log_up_to_their_own_limit() {
    for (max_bytes, fits) in [(1 << 20, true), (500, false)] {
        let mut cluster = Cluster::new(1, |config| (config.keep_entries, config.keep_bytes) = (1, 100));
        cluster.elect();
        let retention = quorate_base::LogRetention::new(Index(3), max_bytes);
        let node = cluster.host(1).node.as_mut().unwrap();
        node.set_log_retention(Some(retention));
        (0..20).for_each(|_| cluster.write(1, vec![0; 100]));
        cluster.flush(1);
        cluster.settle();
        let base = cluster.node(1).raft().log().base().last.index;
        assert_eq!(base <= Index(3), fits, "the log starts after {base}");
    }
}

#[test]
fn a_checkpoint_is_written_only_if_it_is_new_fits_and_all_releases_can_read_it() {
    let writes = |member: &mut Member| {
        let now = member.cluster.now;
        member.node().record_checkpoint(now);
        member.node().take_effects().log.len()
    };
    assert_eq!(
        writes(&mut Member::new(false, 2, |config| config.features = 4)),
        0
    );
    let mut member = Member::new(false, 2, |config| config.features = 5);
    assert_eq!([writes(&mut member), writes(&mut member)], [1, 0]);

    // A full disk drops the durable entries at once, so this one becomes durable before it is reported as applied.
    let mut member = Member::new(false, LAST, |_| {});
    member.press(Pressure::Space(Space::Low));
    member
        .cluster
        .step(member.id, Event::MachineDurable(Index(LAST + 1)));
    member.cluster.write(member.id, "x");
    assert_eq!(writes(&mut member), 0);
}

#[test]
fn an_unreadable_entry_is_dropped_once_it_is_durable_even_if_a_reader_needs_it() {
    let mut member = Member::new(false, 2, |_| {});
    let retention = quorate_base::LogRetention::new(Index::ZERO, 1 << 20);
    member.node().set_log_retention(Some(retention));
    for (index, given_up) in [(3, 0), (1, 1), (2, 2), (1, 2), (LAST, 2)] {
        let (through, unreadable) = (LAST, Some(index));
        member.press(Pressure::Damage { through, unreadable });
        assert_eq!(member.given_up(), given_up, "entry {index}");
    }
}

#[test]
fn the_log_is_left_alone_before_the_first_step() {
    let Member { mut cluster, id } = Member::new(false, LAST, |_| {});
    let (host, mut boot) = (cluster.host(id), Boot::new());
    host.log
        .records()
        .into_iter()
        .for_each(|record| boot.record(record));
    let config = NodeConfig::new(NodeId(id), 1, 1);
    let (mut node, _) = boot
        .finish(config, None, host.saved.applied, Index(LAST))
        .unwrap();
    node.record_checkpoint(1);
    node.repair_log(1, &repair(LAST, Some(1)));
    node.step(1, Event::Wake);
    assert!(node.take_effects().log.is_empty());
}
