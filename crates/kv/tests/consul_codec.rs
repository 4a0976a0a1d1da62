//! The log encoding of Consul's commands: generated proposals survive a round trip, and no corruption of one causes a
//! panic. The seed is fixed, so a failure repeats.

use std::time::Duration;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_kv::Requester;
use quorate_kv::consul::{Behavior, Command, Op, Proposal, Session, SessionId, Verb};

const CASES: u32 = 100;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..8).prop_map(Bytes::from)
}

fn text() -> impl Strategy<Value = String> {
    vec(any::<char>(), 0..4).prop_map(String::from_iter)
}

/// Numbers of every encoded length.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        any::<u64>(),
        (any::<u64>(), 0..64).prop_map(|(number, shift)| number >> shift)
    ]
}

prop_compose! {
    fn op()(
        verb in 0..Verb::ALL.len(), key in bytes(), value in bytes(), flags in number(), index in number(),
        session in bytes(),
    ) -> Op {
        Op { verb: Verb::ALL[verb].0, key, value, flags, index, session }
    }
}

prop_compose! {
    fn session()(
        id in any::<u128>(), name in text(), node in text(), has_node_check in any::<bool>(),
        behavior in prop_oneof![Just(Behavior::Release), Just(Behavior::Delete)],
        ttl in number().prop_map(Duration::from_nanos), ttl_text in text(), lock_delay in any::<i64>(),
    ) -> Session {
        Session { id: SessionId(id), name, node, has_node_check, behavior, ttl, ttl_text, lock_delay, index: 0 }
    }
}

fn proposal() -> impl Strategy<Value = Proposal> {
    let who = (text(), number()).prop_map(|(user, revision)| Requester { user, revision });
    let command = prop_oneof![
        (vec(op(), 0..4), any::<i64>()).prop_map(|(ops, elapsed_delay)| Command::Txn { ops, elapsed_delay }),
        session().prop_map(Command::CreateSession),
        any::<u128>().prop_map(|id| Command::DestroySession(SessionId(id))),
        vec((bytes(), any::<i64>()), 0..4).prop_map(Command::EndDelays),
    ];
    (proptest::option::of(who), any::<u64>(), command).prop_map(|(who, id, command)| Proposal {
        who,
        id,
        command,
    })
}

/// Passes an entry to the decoder and to the shortcuts that avoid it, which must agree on whatever it accepts.
fn decode(entry: impl Into<Bytes>) -> Option<Proposal> {
    let entry = entry.into();
    let (is_consul, conflict_key) = (
        Proposal::is_encoded_in(&entry),
        quorate_kv::Command::conflict_key(&entry),
    );
    let proposal = Proposal::decode(&entry).ok()?;
    let lease = match &proposal.command {
        Command::CreateSession(Session { id, .. }) | Command::DestroySession(id) => {
            Some(id.lease().cast_unsigned())
        }
        Command::Txn { .. } | Command::EndDelays(_) => None,
    };
    assert_eq!((is_consul, conflict_key), (true, lease), "{entry:?}");
    assert_eq!(Proposal::decode(&proposal.encode()).as_ref(), Ok(&proposal));
    Some(proposal)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: CASES,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn only_the_whole_entry_decodes(proposal in proposal()) {
        let entry = proposal.encode();
        for len in 0..entry.len() {
            prop_assert_eq!(decode(entry.slice(..len)), None);
        }
        prop_assert_eq!(decode([&entry[..], &[0]].concat()), None);
        prop_assert_eq!(decode(entry), Some(proposal));
    }

    #[test]
    fn corruption_does_not_cause_a_panic(proposal in proposal(), garbage in bytes()) {
        // The largest number, and one that does not fit in 64 bits.
        let (largest, overlong) = ([&[0xff; 9][..], &[1]].concat(), [0xff; 11]);
        let entry = proposal.encode();
        for (at, byte) in entry.iter().enumerate() {
            for replacement in [&[0][..], &[byte.wrapping_add(1)], &[byte ^ 0x80], &largest, &overlong, &garbage] {
                decode([&entry[..at], replacement, &entry[at + 1..]].concat());
            }
        }
    }
}
