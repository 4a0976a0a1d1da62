//! The catalog on the store: its derived rows, its indexes, and the fences on a leader's reports.

use proptest::prelude::*;
use quorate_base::{LogId, StateMachine};
use quorate_kv::consul::catalog::*;
use quorate_kv::keyspace::{self, Keyspace};
use quorate_kv::reserved::Limit;
use quorate_kv::{Access, Kv, Options, RangeRequest};
use quorate_testkit::disk::MemDisk;

const TERM: u64 = 2;
const NAMES: [&str; 3] = ["a", "ab", "A"];

fn open() -> Kv {
    Kv::open(MemDisk::default().shared(), Options::default()).unwrap()
}

fn next(kv: &Kv) -> LogId {
    LogId::new(TERM, kv.applied().index.next().get())
}

fn entry(command: Command) -> bytes::Bytes {
    entry_at(FEATURE_LEVEL, command)
}

/// An entry with the rules of a feature level.
fn entry_at(level: u32, command: Command) -> bytes::Bytes {
    entry_from(false, level, command)
}

fn entry_from(is_single_host: bool, level: u32, command: Command) -> bytes::Bytes {
    let (mut extension, command) = (Extension::default(), Some(command));
    (extension.knows_hosts, extension.may_move) = (level >= HOSTS_LEVEL, level >= HOSTS_LEVEL);
    extension.knows_host_checks = level >= HOST_CHECKS_LEVEL;
    extension.is_single_host = extension.knows_host_checks && is_single_host;
    Proposal { id: 1, command }.to_entry(None, extension)
}

fn run(kv: &mut Kv, command: Command) -> Option<Rejection> {
    kv.apply(next(kv), &entry(command)).unwrap();
    kv.take_catalog_rejection()
}

fn read(kv: &Kv, query: &Query) -> Listing {
    kv.consul(None).catalog(query, 0, &mut { Limit::NONE }).unwrap()
}

pub fn registration([node, id, name, tag, check]: [&str; 5]) -> Box<Register> {
    let definition = Definition {
        kind: Kind::Ttl.into(),
        interval_ms: 1,
        ..Definition::default()
    };
    Box::new(Register {
        node: node.into(),
        origin: tag.into(),
        host: Host {
            is_implicit: true,
            ..Host::default()
        },
        service: Some(Service {
            id: id.into(),
            name: name.into(),
            tags: vec![tag.into()],
            ..Service::default()
        }),
        checks: vec![Check {
            id: check.into(),
            service_id: id.into(),
            definition,
            ..Check::default()
        }],
        max_monitored_bytes: 1 << 20,
        ..Register::default()
    })
}

pub fn removal(node: &str, service_id: &str, check_id: &str) -> Command {
    Command::Deregister(Deregister {
        node: node.into(),
        service_id: service_id.into(),
        check_id: check_id.into(),
    })
}

fn report(term: u64, record: &Record, status: Status, deregister: bool) -> Command {
    let update = |check: &Check| Update {
        row: record.row(),
        check_id: check.id.clone(),
        epoch: check.epoch,
        status: status.into(),
        output: String::new(),
        deregister,
    };
    Command::Report(Report {
        term,
        updates: record.checks.iter().map(update).collect(),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn indexes_follow_results_and_nothing_is_left(steps in prop::collection::vec((0..12u8, [0..3usize, 0..3, 0..3, 0..3, 0..3]), 0..60), finalized_at in 0..60usize) {
        let kv = &mut open();
        kv.apply(next(kv), &keyspace::Command::Separate.encode(None)).unwrap();
        let queries = [Query::Service("a".into()), Query::Node("a".into()), Query::All, Query::Tags, Query::Nodes];
        for (step, (kind, picks)) in steps.into_iter().enumerate() {
            let entry = |command| entry_from(kind == 11, if step < finalized_at { FEATURE_LEVEL } else { HOST_CHECKS_LEVEL }, command);
            let names @ [node, id, ..] = picks.map(|at| NAMES[at]);
            let (before, mut register) = (queries.each_ref().map(|query| read(kv, query)), registration(names));
            let some = before[2].instances.get(picks[0]).cloned().unwrap_or_default();
            register.replace_checks = kind == 0;
            if kind == 1 || kind == 11 {
                (register.service, register.checks[0].service_id) = (None, String::new());
            }
            let entry = match kind {
                0..5 | 11 => entry(Command::Register(register)),
                5 => entry(removal(node, id, "")),
                6 => entry(removal(node, "", id)),
                7 => entry(removal(node, "", "")),
                8 | 9 => entry(report(TERM, &some, Status::ALL[picks[1]], kind == 9)),
                _ => keyspace::Command::Compact(Keyspace::Consul, kv.revision()).encode(None),
            };
            kv.apply(next(kv), &entry).unwrap();
            for (query, mut old) in queries.iter().zip(before) {
                let mut new = read(kv, query);
                let rise = new.index - std::mem::replace(&mut old.index, new.index);
                // Clients see no epochs or origins, and no checks in the list of nodes.
                for record in [&mut old, &mut new].into_iter().flat_map(|listing| listing.nodes.values_mut().chain(&mut listing.instances)) {
                    record.origin.clear();
                    record.checks.retain(|_| *query != Query::Nodes);
                    record.checks.iter_mut().for_each(|check| check.epoch = 0);
                }
                prop_assert!(rise >= i64::from(old != new), "{query:?}");
                prop_assert!(rise == 0 || old != new || new.instances.is_empty(), "{query:?}");
            }
            let all = read(kv, &Query::All);
            prop_assert_eq!(all.joined().count(), all.instances.len());
            prop_assert!(all.nodes.values().all(|node| !node.checks.is_empty() || all.instances.iter().any(|it| it.node == node.node)));
        }
        NAMES.iter().for_each(|node| drop(run(kv, removal(node, "", ""))));
        let rows = RangeRequest { key: "__quorate/consul/catalog/".into(), range_end: "__quorate/consul/catalog0".into(), ..RangeRequest::default() };
        prop_assert_eq!(kv.read_view().page(&rows, 1 << 20).unwrap().kvs, []);
    }
}

#[test]
fn a_report_is_void_after_an_election_a_heartbeat_or_a_registration() {
    let (kv, register) = (&mut open(), Command::Register(registration(["a"; 5])));
    run(kv, register.clone());
    let current = |kv: &Kv| read(kv, &Query::All).instances.remove(0);
    run(kv, report(TERM - 1, &current(kv), Status::Critical, true));
    for overtaking in [register, report(0, &current(kv), Status::Critical, false)] {
        let late = report(TERM, &current(kv), Status::Critical, true);
        run(kv, overtaking);
        run(kv, late);
    }
    run(kv, report(TERM, &current(kv), Status::Critical, true));
    assert_eq!(read(kv, &Query::All).instances, []);
}

#[test]
fn the_memory_limit_refuses_only_more_checks() {
    let kv = &mut open();
    let register = |name, max_monitored_bytes| {
        Command::Register(Box::new(Register {
            max_monitored_bytes,
            ..*registration([name; 5])
        }))
    };
    assert_eq!(run(kv, register("a", 2000)), None);
    assert_eq!(run(kv, register("a", 0)), None);
    let revision = kv.revision();
    assert_eq!(
        (run(kv, register("b", 2000)), kv.revision()),
        (Some(Rejection::NoMemory), revision)
    );
}

#[test]
fn damaged_entries_do_not_panic() {
    let (kv, valid) = (&mut open(), entry(Command::Register(registration(["a"; 5]))));
    let mut refused = 0;
    for bit in 16..8 * valid.len() {
        let mut damaged = valid.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        refused += usize::from(kv.apply(next(kv), &damaged.into()).is_err());
    }
    assert!(refused > 0 && read(kv, &Query::All).joined().count() > 0);
}

fn removal_of(record: &Record) -> Command {
    let Command::Report(mut report) = report(TERM, record, Status::Critical, false) else {
        unreachable!()
    };
    report.updates[0].remove_at(7);
    Command::Report(report)
}

#[test]
fn a_removed_instance_is_hidden_until_it_responds_or_registers() {
    let queries = [
        Query::Service("a".into()),
        Query::Node("a".into()),
        Query::All,
        Query::Tags,
    ];
    let register = Command::Register(registration(["a"; 5]));
    for end in 0..4 {
        let kv = &mut open();
        run(kv, register.clone());
        let record = read(kv, &Query::All).instances.remove(0);
        let response = report(TERM, &record, Status::Critical, false);
        let ends = [
            response.clone(),
            register.clone(),
            removal("a", "a", ""),
            removal("a", "", "a"),
        ];
        for (command, count) in [
            (removal_of(&record), 0),
            (ends[end].clone(), usize::from(end < 2)),
        ] {
            assert_eq!(run(kv, command), None);
            for listing in queries.iter().map(|query| read(kv, query)) {
                assert_eq!(listing.instances.len() + listing.tags.len(), count, "{end}");
                assert!(listing.index == kv.revision() || count == 0 && end >= 2, "{end}");
            }
        }
        run(kv, response);
        assert_eq!(read(kv, &Query::All).instances.len(), usize::from(end < 2));
    }
}

#[test]
fn an_instance_moves_only_once_all_members_know_the_rule() {
    for (level, id, is_removed, nodes) in [
        (FEATURE_LEVEL, "web-1", false, &["new", "old"][..]),
        (HOSTS_LEVEL, "web-1", false, &["new"]),
        (HOSTS_LEVEL, "web", false, &["new", "old"]),
        (HOSTS_LEVEL, "web", true, &["new"]),
    ] {
        let kv = &mut open();
        for node in ["old", "new"] {
            let command = Command::Register(registration([node, id, "web", "host", node]));
            kv.apply(next(kv), &entry_at(level, command)).unwrap();
            if is_removed && node == "old" {
                run(kv, removal_of(&read(kv, &Query::All).instances[0]));
            }
        }
        let all = read(kv, &Query::All);
        assert_eq!(Vec::from_iter(all.nodes.keys()), nodes, "{level} {id}");
        assert_eq!(all.instances.iter().map(|it| it.checks.len()).sum::<usize>(), 2);
    }
}

#[test]
fn a_check_covers_its_host_only_once_all_members_know_the_rule() {
    let kv = &mut open();
    let mut check = registration(["host", "", "", "host", "disk"]);
    (check.service, check.checks[0].status) = (None, Status::Passing.into());
    let web = |kv: &Kv| {
        let listing = read(kv, &Query::Service("web".into()));
        (
            listing.instances[0].check("disk").map(Check::status),
            listing.index,
        )
    };
    let expiry = |kv: &Kv, status| report(TERM, &read(kv, &Query::All).nodes["host"], status, false);
    run(
        kv,
        Command::Register(registration(["other", "web", "web", "host", "web"])),
    );
    let before = web(kv);
    kv.apply(next(kv), &entry_at(HOSTS_LEVEL, Command::Register(check.clone())))
        .unwrap();
    run(kv, expiry(kv, Status::Warning));
    assert_eq!(web(kv), before);

    kv.apply(next(kv), &entry_at(HOST_CHECKS_LEVEL, Command::Register(check)))
        .unwrap();
    assert_eq!(web(kv), (Some(Status::Warning), kv.revision()));
    run(kv, expiry(kv, Status::Critical));
    assert_eq!(web(kv), (Some(Status::Critical), kv.revision()));
    run(kv, removal("host", "", ""));
    assert_eq!(web(kv), (None, kv.revision()));
}

#[test]
fn an_id_is_unique_again_once_a_client_has_removed_the_older_instances() {
    let agent = Agent {
        node: "host".into(),
        origin: Some("host".into()),
    };
    for (level, removals, is_unique) in [
        (HOST_CHECKS_LEVEL, [("a", "db"), ("b", "")], true),
        (HOST_CHECKS_LEVEL, [("b", ""), ("a", "db")], true),
        (HOST_CHECKS_LEVEL, [("a", "db"), ("none", "db")], false),
        (HOST_CHECKS_LEVEL, [("a", "db"), ("c", "db")], false),
        (HOST_CHECKS_LEVEL, [("a", "db"), ("b", "expired")], false),
        (HOSTS_LEVEL, [("a", "db"), ("b", "db")], false),
    ] {
        let kv = &mut open();
        for node in ["a", "b", "c"] {
            run(
                kv,
                Command::Register(registration([node, "db", "db", "host", "up"])),
            );
        }
        for (node, id) in removals {
            let command = match id {
                "expired" => report(TERM, &read(kv, &Query::All).instances[0], Status::Critical, true),
                _ => removal(node, id, ""),
            };
            kv.apply(next(kv), &entry_at(level, command)).unwrap();
        }
        for id in [Id::Service("db".into()), Id::Check("up".into())] {
            let found = kv
                .consul(None)
                .resolve(&agent, &id, Access::Write, &mut { Limit::NONE });
            assert_eq!(
                found.unwrap() != Resolved::Ambiguous,
                is_unique,
                "{level} {removals:?} {id:?}"
            );
        }
    }
}

/// Version 0.2.0 accepts such a check, and writes no index for it.
#[test]
fn a_ttl_check_with_the_id_of_the_maintenance_covers_no_host() {
    let kv = &mut open();
    run(
        kv,
        Command::Register(registration(["other", "web", "web", "host", "web"])),
    );
    let before = read(kv, &Query::Service("web".into()));
    let mut register = registration(["host", "", "", "host", NODE_MAINTENANCE]);
    register.service = None;
    assert_eq!(run(kv, Command::Register(register)), None);
    assert_eq!(read(kv, &Query::Service("web".into())), before);
}
