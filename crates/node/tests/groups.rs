//! The catalog's rules, the presence of hosts, and the bytes of both. The simulator tests the rest of `groups`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_base::{GroupId, Index, LogId, NodeId, Term};
use quorate_node::PeerMessage;
use quorate_node::groups::{
    Beat, Catalog, CatalogError, Command, Content, Envelope, HOST, Label, MAX_REPLICAS, Presence, ReplicaSet,
};

const GROUP: GroupId = GroupId(7);

fn create(group: u64, hosts: impl IntoIterator<Item = u64>) -> Command {
    let (group, hosts) = (GroupId(group), hosts.into_iter().map(NodeId).collect());
    Command::Create { group, hosts }
}

fn relocate(from: u64, to: u64) -> Command {
    let (group, from, to) = (GROUP, NodeId(from), NodeId(to));
    Command::Move { group, from, to }
}

fn settle(version: u64) -> Command {
    let group = GROUP;
    Command::Settle { group, version }
}

fn catalog_after(commands: impl IntoIterator<Item = Command>) -> Catalog {
    let mut catalog = Catalog::default();
    for command in commands {
        assert_eq!(catalog.apply(&command), Ok(()), "{command:?}");
    }
    catalog
}

fn replica_on(catalog: &Catalog, host: u64) -> NodeId {
    let placement = catalog.placement(GROUP).unwrap();
    placement.replica_on(NodeId(host)).unwrap().id
}

fn spread(counts: &BTreeMap<impl Ord, usize>) -> usize {
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

#[test]
fn first_and_second_preferences_are_spread_evenly() {
    for hosts in 2..=5 {
        let catalog = catalog_after((1..=100).map(|group| create(group, 1..=hosts)));
        let (mut firsts, mut pairs) = (BTreeMap::new(), BTreeMap::new());
        for (_, placement) in catalog.groups() {
            let order: Vec<NodeId> = placement.hosts().collect();
            *firsts.entry(order[0]).or_default() += 1;
            *pairs.entry((order[0], order[1])).or_default() += 1;
        }
        assert_eq!(pairs.len() as u64, hosts * (hosts - 1), "{pairs:?}");
        assert!(spread(&firsts) <= 1 && spread(&pairs) <= 1, "{pairs:?}");
    }
}

#[test]
fn a_new_host_gets_its_share_of_first_preferences_as_replicas_move_to_it() {
    let mut catalog = catalog_after((1..=120).map(|group| create(group, 1..=3)));
    for group in 1..=90 {
        let (from, group, to) = (NodeId(1 + group / 3 % 3), GroupId(group), NodeId(4));
        catalog.apply(&Command::Move { group, from, to }).unwrap();
    }
    let mut firsts = BTreeMap::new();
    for (_, placement) in catalog.groups() {
        *firsts.entry(placement.hosts().next()).or_default() += 1;
    }
    assert!(firsts.len() == 4 && spread(&firsts) <= 2, "{firsts:?}");
}

#[test]
fn a_repeated_command_succeeds_and_changes_nothing() {
    let mut catalog = Catalog::default();
    for command in [
        create(7, [1, 2, 3]),
        relocate(1, 4),
        settle(5),
        // The group has moved since, and the hosts come in another order.
        create(7, [3, 1, 2]),
        Command::Drain(NodeId(2), true),
        Command::Drain(NodeId(2), false),
        Command::Remove(GROUP),
        Command::Tick,
    ] {
        assert_eq!(catalog.apply(&command), Ok(()), "{command:?}");
        let before = catalog.clone();
        assert_eq!(catalog.apply(&command), Ok(()), "{command:?}");
        assert_eq!(catalog, before, "{command:?}");
    }
}

#[test]
fn a_refused_command_names_its_reason_and_changes_nothing() {
    let before = catalog_after([
        create(7, [1, 2, 3]),
        relocate(3, 4),
        create(8, [1]),
        Command::Remove(GroupId(8)),
        Command::Drain(NodeId(5), true),
    ]);
    for (command, error) in [
        (create(0, [1]), CatalogError::Reserved(GroupId::ZERO)),
        (create(HOST.0, [1]), CatalogError::Reserved(HOST)),
        (create(9, []), CatalogError::Hosts),
        (create(9, [1, 1]), CatalogError::Hosts),
        (create(9, 10..=10 + MAX_REPLICAS as u64), CatalogError::Hosts),
        (create(7, [1, 2, 4]), CatalogError::Exists(GROUP)),
        (create(8, [1]), CatalogError::Removed(GroupId(8))),
        (create(9, [1, 5]), CatalogError::Drained(NodeId(5))),
        (Command::Remove(GroupId(9)), CatalogError::NotFound(GroupId(9))),
        (relocate(6, 7), CatalogError::NoReplica(NodeId(6))),
        (relocate(1, 1), CatalogError::HasReplica(NodeId(1))),
        (relocate(1, 2), CatalogError::HasReplica(NodeId(2))),
        // Its replica is still moving away.
        (relocate(1, 3), CatalogError::HasReplica(NodeId(3))),
        (relocate(1, 5), CatalogError::Drained(NodeId(5))),
    ] {
        let mut catalog = before.clone();
        assert_eq!(catalog.apply(&command), Err(error), "{command:?}");
        assert_eq!(catalog, before, "{command:?}");
    }
}

#[test]
fn a_replica_is_obsolete_only_after_the_latest_move_has_settled() {
    let mut catalog = catalog_after([create(7, [1, 2, 3])]);
    let old = replica_on(&catalog, 1);
    for command in [relocate(1, 4), relocate(4, 5), settle(5)] {
        catalog.apply(&command).unwrap();
        assert!(!catalog.is_obsolete(GROUP, old), "{command:?}");
    }
    catalog.apply(&settle(6)).unwrap();
    assert!(catalog.is_obsolete(GROUP, old) && catalog.is_obsolete(GROUP, NodeId(4)));
    assert!(!catalog.is_obsolete(GROUP, replica_on(&catalog, 5)));
    // A catalog that lags knows neither this replica nor that group.
    assert!(!catalog.is_obsolete(GROUP, NodeId(6)) && !catalog.is_obsolete(GroupId(8), old));
}

#[test]
fn a_group_returns_to_a_host_as_a_new_replica_that_joins() {
    let mut catalog = catalog_after([create(7, [1, 2, 3])]);
    let label = |catalog: &Catalog| catalog.placement(GROUP).unwrap().label_on(NodeId(1)).unwrap();
    let founder = label(&catalog);
    assert_eq!(founder.initial().unwrap().voters.len(), 3);
    for command in [relocate(1, 4), settle(5), relocate(4, 1)] {
        catalog.apply(&command).unwrap();
    }
    assert_eq!(
        (label(&catalog).id(), label(&catalog).initial()),
        (NodeId(5), None)
    );
    assert!(catalog.is_obsolete(GROUP, founder.id()));
}

const PEER: NodeId = NodeId(2);

/// A host with ten ticks per election timeout.
fn presence() -> Presence {
    Presence::new(1, 100, 1_000)
}

fn beat(is_healthy: bool, leaders: u64) -> Beat {
    let mut sender = presence();
    sender.link_up(PEER);
    sender.tick(is_healthy, leaders)[0].1
}

/// Version 0.4.0 sends no inquiries to a host whose beats lack the last flag.
#[test]
fn a_beat_ends_with_a_set_flag() {
    let envelope = Envelope::new(HOST, NodeId(1), PEER, Content::Beat(beat(false, 3)));
    assert!(
        envelope
            .encode()
            .to_vec()
            .ends_with(&[3, 0, 0, 0, 0, 0, 0, 0, 0, 1])
    );
}

#[test]
fn a_host_is_up_while_it_is_connected_healthy_and_heard() {
    let mut presence = presence();
    presence.link_up(PEER);
    assert!(
        !presence.view().is_up(PEER),
        "only one direction is known to work"
    );
    presence.heard(PEER, Some(beat(true, 3)));
    for _ in 0..10 {
        presence.tick(true, 0);
    }
    assert_eq!(presence.leaders_on(PEER), Some(3));
    presence.tick(true, 0);
    assert_eq!(presence.leaders_on(PEER), None, "it has been silent for too long");
    presence.heard(PEER, None);
    assert!(presence.view().is_up(PEER));
    presence.heard(PEER, Some(beat(false, 3)));
    assert!(!presence.view().is_up(PEER), "its disk is stalled");
    presence.heard(PEER, Some(beat(true, 3)));
    presence.link_down(PEER);
    assert!(!presence.view().is_up(PEER) && presence.tick(true, 0).is_empty());
}

/// The numbers are small, so that commands meet the same groups and hosts.
fn command() -> impl Strategy<Value = Command> {
    let (group, host) = (|| (0..4_u64).prop_map(GroupId), || (1..6_u64).prop_map(NodeId));
    prop_oneof![
        3 => (group(), vec(host(), 0..4)).prop_map(|(group, hosts)| Command::Create { group, hosts }),
        6 => (group(), host(), host()).prop_map(|(group, from, to)| Command::Move { group, from, to }),
        4 => (group(), 2..7_u64).prop_map(|(group, version)| Command::Settle { group, version }),
        1 => group().prop_map(Command::Remove),
        1 => (host(), any::<bool>()).prop_map(|(host, is_drained)| Command::Drain(host, is_drained)),
        1 => Just(Command::Tick),
    ]
}

fn catalog() -> impl Strategy<Value = Catalog> {
    vec(command(), 0..40).prop_map(|commands| {
        let mut catalog = Catalog::default();
        for command in &commands {
            let _ = catalog.apply(command);
        }
        catalog
    })
}

fn labels(catalog: &Catalog) -> impl Iterator<Item = Label> {
    let placements = catalog.groups().map(|(_, placement)| placement);
    placements.flat_map(|placement| (1..6).filter_map(|host| placement.label_on(NodeId(host))))
}

fn envelope() -> impl Strategy<Value = Envelope> {
    let (term, index) = (|| any::<u64>().prop_map(Term), || any::<u64>().prop_map(Index));
    // Long entries are not copied into the frame's head.
    let entries = vec(vec(any::<u8>(), 0..3_000).prop_map(Bytes::from), 0..3);
    let append = (term(), index(), entries).prop_map(|(term, index, entries)| PeerMessage::Append {
        term,
        prev: LogId { term, index },
        entries,
        commit: index,
    });
    let successor = proptest::option::of((1..u64::MAX).prop_map(NodeId));
    let content = prop_oneof![
        append.prop_map(Content::Message),
        (term(), index()).prop_map(|(term, last)| Content::Sleep { term, last }),
        Just(Content::Wake),
        Just(Content::Stopped),
        any::<(bool, u64)>().prop_map(|(is_healthy, leaders)| Content::Beat(beat(is_healthy, leaders))),
        (term(), successor).prop_map(|(term, to)| Content::Transfer { term, to }),
        term().prop_map(|term| Content::Pin { term }),
        (any::<u64>().prop_map(NodeId), any::<u64>(), index())
            .prop_map(|(member, nonce, index)| Content::Durable { member, nonce, index }),
        (index(), any::<(u64, bool)>()).prop_map(|(index, (hash, asks))| Content::StateHash {
            index,
            hash,
            asks
        }),
        Just(Content::Unknown),
    ];
    (any::<[u64; 3]>(), content).prop_map(|([group, from, to], content)| {
        Envelope::new(GroupId(group), NodeId(from), NodeId(to), content)
    })
}

/// Valid bytes of every kind. Random ones would rarely get past the version.
fn encoding() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        command().prop_map(|command| command.encode().to_vec()),
        catalog().prop_map(|catalog| catalog.encode()),
        catalog().prop_map(|catalog| labels(&catalog)
            .last()
            .map_or(vec![1], |label| label.encode().to_vec())),
        envelope().prop_map(|envelope| envelope.encode().to_vec()),
        vec(any::<u8>(), 1..100),
    ]
}

proptest! {
    #[test]
    fn commands_round_trip(command in command()) {
        prop_assert_eq!(Command::decode(command.encode()), Ok(command));
    }

    #[test]
    fn catalogs_and_labels_round_trip(catalog in catalog()) {
        for label in labels(&catalog) {
            prop_assert_eq!(Label::decode(label.encode()), Ok(label));
        }
        prop_assert_eq!(Catalog::decode(catalog.encode().into()), Ok(catalog));
    }

    #[test]
    fn envelopes_round_trip(envelope in envelope()) {
        prop_assert_eq!(Envelope::decode(envelope.encode().to_vec().into()), Ok(envelope));
    }

    #[test]
    fn an_obsolete_replica_stays_obsolete(commands in vec(command(), 0..60)) {
        let (mut catalog, mut obsolete) = (Catalog::default(), BTreeSet::new());
        for command in &commands {
            let _ = catalog.apply(command);
            let all = (0..4).flat_map(|group| (1..10).map(move |id| (GroupId(group), NodeId(id))));
            let now: BTreeSet<_> = all.filter(|(group, id)| catalog.is_obsolete(*group, *id)).collect();
            prop_assert!(now.is_superset(&obsolete), "{:?}", command);
            obsolete = now;
        }
    }

    #[test]
    fn damaged_bytes_never_cause_a_panic(
        mut bytes in encoding(),
        changes in vec(any::<(prop::sample::Index, u8)>(), 0..4),
        cut in any::<Option<prop::sample::Index>>(),
        commands in vec(command(), 0..10),
    ) {
        for (position, byte) in changes {
            *position.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(bytes.len(), |cut| cut.index(bytes.len())));
        let bytes = Bytes::from(bytes);
        let _ = (Command::decode(bytes.clone()), Envelope::decode(bytes.clone()));
        let _ = Label::decode(bytes.clone()).map(|label| label.initial());
        if let Ok(mut catalog) = Catalog::decode(bytes) {
            for command in &commands {
                let _ = catalog.apply(command);
            }
        }
    }
}

/// Version 0.1.2 must be able to read the catalog until a newer command is used.
#[test]
fn only_the_newer_commands_lead_to_the_second_format() {
    let (group, [a, b, c]) = (GROUP, [1, 2, 3].map(NodeId));
    let restore = |version| Command::Recover {
        group,
        version,
        source: a,
        is_restore: true,
        hosts: ReplicaSet::new([a]).with_learners([c]),
    };
    let mut catalog = Catalog::default();
    for (command, format) in [
        (create(GROUP.0, [1, 2]), 1),
        (
            Command::Move {
                group,
                from: a,
                to: c,
            },
            1,
        ),
        (Command::Cancel(group), 2),
        (
            Command::Renew {
                group,
                version: 5,
                replicas: vec![NodeId(1)],
            },
            2,
        ),
        (Command::Settle { group, version: 6 }, 1),
        (Command::Place(group, ReplicaSet::new([b])), 2),
        (Command::SkipIds, 2),
        (Command::Remove(group), 1),
        (restore(1 << 32), 2),
        (Command::Remove(group), 2),
    ] {
        assert_eq!(Command::decode(command.encode()).as_ref(), Ok(&command));
        catalog.apply(&command).unwrap();
        assert_eq!(catalog.encode()[0], format, "{command:?}");
        assert_eq!(Catalog::decode(catalog.encode().into()).as_ref(), Ok(&catalog));
    }
    // A late duplicate must not revive the group, and the removal must not apply to a later restore.
    assert_eq!(
        catalog.apply(&restore(1 << 32)),
        Err(CatalogError::Changed(group))
    );
    assert!(catalog.is_obsolete(group, NodeId((1 << 32) + 1)));
    assert!(!catalog.is_obsolete(group, NodeId(catalog.version(group) + 1)));
}
