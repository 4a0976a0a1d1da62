//! Sampled hashes are judged and recorded like the digests of an audit.

use quorate_base::{Index, NodeId};
use quorate_node::divergence::Standing::{self, Diverged, InDoubt, NoMajority, Plausible};
use quorate_node::divergence::StateHashes;
use quorate_node::repair::RepairMessage::Disputed;

use super::script::{Script, T, inspect};

/// The member has hash 7 after this entry. Members 2, 3, ... have one digit each, or `-` for silence.
fn sample(member: &mut Script, hashes: &mut StateHashes, index: u64, peers: &str) -> Standing {
    hashes.record(Index(index), 7);
    for (peer, code) in (2..).zip(peers.chars()) {
        if let Some(hash) = code.to_digit(10) {
            hashes.compare(NodeId(peer), Index(index), hash.into());
        }
    }
    let mut standing = Plausible;
    member.call(|node, now| standing = node.judge_samples(now, hashes));
    standing
}

#[test]
fn a_state_that_no_quorum_can_have_is_disputed() {
    for case @ (peers, source_of_3, expected) in [
        ("8-", None, Plausible),
        ("87", None, Plausible),
        ("89", None, NoMajority),
        ("88", None, Diverged),
        ("88", Some(2), Diverged),
        ("888-", None, Diverged),
        ("888-", Some(2), InDoubt),
        ("889-", None, InDoubt),
        ("8897", None, NoMajority),
    ] {
        let mut member = Script::new(peers.len() as u64 + 1);
        member.set_source(3, source_of_3);
        let standing = sample(&mut member, &mut StateHashes::default(), 2, peers);
        assert_eq!(standing, expected, "{case:?}");
        assert_eq!(member.provenance.is_disputed, expected != Plausible, "{case:?}");
    }
}

#[test]
fn a_doubt_lasts_ten_seconds_and_only_if_a_repair_is_possible() {
    let (mut member, mut hashes) = (Script::new(5), StateHashes::default());
    for (index, (seconds, peers, expected)) in (1..).zip([
        (0, "889-", InDoubt),
        (9, "777-", Plausible),
        (1, "889-", InDoubt),
        (9, "", InDoubt),
        (1, "", Diverged),
    ]) {
        member.pass(seconds * T);
        assert_eq!(
            sample(&mut member, &mut hashes, index, peers),
            expected,
            "{index}"
        );
    }
    let mut member = Script::with(5, None, |_| {});
    assert_eq!(
        sample(&mut member, &mut StateHashes::default(), 2, "889-"),
        Diverged
    );
}

#[test]
fn samples_from_before_a_dispute_do_not_end_it() {
    let (mut member, mut hashes) = (Script::new(3), StateHashes::default());
    member.receive(2, inspect(3, 5, 2));
    member.digest(Some(7));
    member.receive(3, Disputed(5));
    for (index, is_disputed) in [(1, true), (2, false)] {
        sample(&mut member, &mut hashes, index, "77");
        assert_eq!(member.provenance.is_disputed, is_disputed, "{index}");
    }
}
