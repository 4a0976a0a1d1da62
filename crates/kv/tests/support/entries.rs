//! Random log entries of every kind. They use few names and sessions, so that they affect each other.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_base::Term;
use quorate_kv::consul::{self, SessionId, catalog};
use quorate_kv::keyspace::{self, Keyspace, Object, Restore};
use quorate_kv::lease::CheckpointCommand;
use quorate_kv::zookeeper::{self, Mode};
use quorate_kv::{Command, Expiry, Requester};

use super::{strategy, text};
use crate::consul_catalog::{registration, removal};

/// An entry, with the names of its kind and its command.
#[derive(Clone, Debug)]
pub struct Entry {
    pub name: String,
    pub bytes: Bytes,
}

fn named(kind: &str, command: &impl std::fmt::Debug, bytes: Bytes) -> Entry {
    let variant: String = format!("{command:?}")
        .chars()
        .take_while(|c| c.is_alphabetic())
        .collect();
    let name = format!("{kind} {variant}");
    Entry { name, bytes }
}

/// Entries for term 1.
pub fn entry() -> impl Strategy<Value = Entry> {
    let reset = strategy::lease_id().prop_map(|id| CheckpointCommand::Reset { ids: vec![id] });
    prop_oneof![
        6 => etcd(prop_oneof![12 => strategy::command(), 1 => session_expiry()]),
        5 => zookeeper().prop_map(|command| named("zookeeper", &command, command.encode())),
        4 => (who(), consul()).prop_map(|(who, command)| {
            let proposal = consul::Proposal { who, id: 1, command };
            named("consul", &proposal.command, proposal.encode())
        }),
        2 => (who(), catalog()).prop_map(|(who, command)| {
            let proposal = catalog::Proposal { id: 1, command: Some(command.clone()) };
            named("catalog", &command, proposal.to_entry(who.as_ref(), Default::default()))
        }),
        3 => (who(), keyspace())
            .prop_map(|(who, command)| named("keyspace", &command, command.encode(who.as_ref()))),
        1 => reset.prop_map(|command| named("checkpoint", &command, command.encode())),
    ]
}

pub fn etcd(command: impl Strategy<Value = Command>) -> impl Strategy<Value = Entry> {
    (who(), command).prop_map(|(who, command)| named("etcd", &command, command.encode_from(who.as_ref())))
}

fn who() -> impl Strategy<Value = Option<Requester>> {
    let user = select(&["root", "root", "ann"]).prop_map(|user| Requester {
        user: user.to_owned(),
        revision: u64::MAX,
    });
    prop::option::weighted(0.9, user)
}

fn session_expiry() -> impl Strategy<Value = Command> {
    let zookeeper = (1..3i64).prop_map(zookeeper::lease_id);
    prop_oneof![zookeeper, session_id().prop_map(SessionId::lease)].prop_map(|id| Command::LeaseRevoke {
        id,
        expiry: Some(Expiry {
            term: Term(1),
            grant: None,
        }),
    })
}

fn path() -> impl Strategy<Value = Bytes> {
    select(&["/a", "/b", "/a/b"]).prop_map(text)
}

fn zookeeper() -> impl Strategy<Value = zookeeper::Command> {
    use zookeeper::{Acl, Attach, Batch, Command, Op, Writer};
    let acl = || Acl::default().entries().collect();
    let mode = select(&[Mode::Persistent, Mode::Container, Mode::Ephemeral(0)]);
    let op = prop_oneof![
        4 => (path(), mode, prop::bool::weighted(0.2)).prop_map(move |(path, mode, sequential)| {
            Op::Create { path, data: Some(text("data")), acl: acl(), mode, sequential }
        }),
        2 => path().prop_map(|path| Op::Delete { path, version: -1 }),
        2 => path().prop_map(|path| Op::SetData { path, data: None, version: -1 }),
        1 => path().prop_map(move |path| Op::SetAcl { path, acl: acl(), version: -1 }),
        1 => path().prop_map(|path| Op::Check { path, version: 0 }),
    ];
    let writer = |epoch| {
        (1..3i64).prop_map(move |session| Writer {
            session,
            connection: 7,
            epoch,
        })
    };
    prop_oneof![
        4 => (1..3i64, any::<bool>()).prop_map(|(session, is_new)| {
            let password_hash = [9; 32];
            Command::Attach(Attach { session, is_new, connection: 7, password_hash, timeout_ms: 4500, last_zxid: 0 })
        }),
        10 => (writer(0), vec(vec(op, 1..3), 1..3)).prop_map(|(writer, requests)| {
            Command::Write(Batch { writer, time: 1000, identities: Vec::new(), requests })
        }),
        1 => writer(1).prop_map(Command::Fence),
        1 => writer(0).prop_map(Command::Close),
        1 => vec(path(), 1..3).prop_map(|paths| Command::Sweep { time: i64::MAX / 2, paths }),
    ]
}

fn session_id() -> impl Strategy<Value = SessionId> {
    select(&[SessionId(5 << 100), SessionId(7 << 100)])
}

fn consul() -> impl Strategy<Value = consul::Command> {
    use consul::{Behavior, Command, Op, Verb};
    let any_verb = select(&Verb::ALL).prop_map(|(verb, _)| verb);
    let verb = prop_oneof![Just(Verb::Set), Just(Verb::Lock), any_verb];
    let op = (verb, strategy::key(), session_id()).prop_map(|(verb, key, session)| Op {
        session: session.to_string().into(),
        ..Op::new(verb, key)
    });
    prop_oneof![
        8 => vec(op, 1..3).prop_map(|ops| Command::Txn { ops, elapsed_delay: 0 }),
        3 => (session_id(), select(&[Behavior::Release, Behavior::Delete]))
            .prop_map(|(id, behavior)| crate::consul::session(id, behavior)),
        1 => session_id().prop_map(Command::DestroySession),
        1 => vec((strategy::key(), strategy::revision()), 1..3).prop_map(Command::EndDelays),
    ]
}

fn catalog() -> impl Strategy<Value = catalog::Command> {
    use catalog::{Command, Report, Status, Update};
    let names = || prop::array::uniform5(select(&["a", "b"]));
    let report = (names(), 0..2u64, any::<bool>()).prop_map(|(names, term, deregister)| {
        let record = catalog::Record {
            node: names[0].into(),
            service: registration(names).service,
            ..catalog::Record::default()
        };
        let updates = vec![Update {
            row: record.row(),
            check_id: names[4].into(),
            status: Status::Passing.into(),
            deregister,
            ..Update::default()
        }];
        Command::Report(Report { term, updates })
    });
    prop_oneof![
        3 => names().prop_map(|names| Command::Register(registration(names))),
        1 => prop::array::uniform3(select(&["a", ""])).prop_map(|[node, id, check]| removal(node, id, check)),
        1 => report,
    ]
}

fn keyspace() -> impl Strategy<Value = keyspace::Command> {
    use keyspace::Command;
    let node = Just(Object::Node(zookeeper::Node::default(), Bytes::new()));
    let key = Just(Object::Key(consul::Entry::default()));
    let write = prop_oneof![
        (Just(Keyspace::ZooKeeper), (path(), prop::option::of(node))),
        (Just(Keyspace::Consul), (strategy::key(), prop::option::of(key))),
    ];
    let mark = (strategy::key(), 1..3i64, any::<bool>()).prop_map(|(prefix, revision, is_obsolete)| {
        Command::Mark(vec![consul::Mark {
            prefix,
            revision,
            is_obsolete,
        }])
    });
    prop_oneof![
        2 => Just(Command::Separate),
        1 => mark,
        1 => (select(&Keyspace::ALL), 1..9i64).prop_map(|(keyspace, revision)| Command::Compact(keyspace, revision)),
        4 => (write, 1..40i64, any::<bool>()).prop_map(|((keyspace, write), unchanged_since, is_atomic)| {
            Command::Restore(Restore { keyspace, unchanged_since, is_atomic, time: 0, writes: vec![write] })
        }),
    ]
}
