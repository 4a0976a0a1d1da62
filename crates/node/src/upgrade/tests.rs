//! Finalization waits for every kind of member, in every state in which it might run the previous release.

use quorate_base::{LogId, Term};
use quorate_raft::{Body, Input, Message, Promote, Restored, SnapMeta, Timer};

use super::*;
use crate::handshake::{AUTOMATIC_LEVEL as OLD, FEATURE_LEVEL as NEW};

const ME: NodeId = NodeId(1);
const REMOVED: NodeId = NodeId(7);
const PERIOD: Nanos = 100;

/// Why a peer might run the previous release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    NeverMet,
    Older,
    OlderAndDown,
    Down,
    /// A message of the broken connection was still queued.
    DownAndHeard,
    /// The link is up again, and nothing has arrived on it.
    Reconnected,
    /// The same, after a message of the broken connection.
    HeardAndReconnected,
}

const DOUBTS: [Doubt; 7] = [
    Doubt::NeverMet,
    Doubt::Older,
    Doubt::OlderAndDown,
    Doubt::Down,
    Doubt::DownAndHeard,
    Doubt::Reconnected,
    Doubt::HeardAndReconnected,
];

/// A plain and a joint configuration, each with its other members. These are listed here so that the tests do not
/// depend on [`Membership::members`].
fn configurations(level: u32) -> [(Membership, Vec<NodeId>); 2] {
    let plain = Membership {
        learners: [(NodeId(4), Promote::Never), (NodeId(5), Promote::WhenCaughtUp)].into(),
        removed: [REMOVED].into(),
        level,
        ..Membership::of([1, 2, 3].map(NodeId))
    };
    let joint = Membership {
        outgoing: [1, 2, 6].map(NodeId).into(),
        ..plain.clone()
    };
    let peers = |last| (2..=last).map(NodeId).collect();
    [(plain, peers(5)), (joint, peers(6))]
}

fn follower(config: &Membership) -> Raft {
    let (last, config) = (LogId::ZERO, config.clone());
    Raft::new(Restored {
        id: ME,
        base: SnapMeta { last, config },
        ..Restored::default()
    })
}

fn leader(config: &Membership) -> Raft {
    let hear = |term, body| Input::Message {
        from: NodeId(2),
        message: Message { term, body },
    };
    let (mut raft, next, granted) = (follower(config), Term(1), true);
    raft.step(Input::Fired(Timer::Election));
    raft.step(hear(Term::ZERO, Body::PreVoteResponse { next, granted }));
    let vote = raft.take_effects().write.unwrap();
    raft.step(Input::Persisted(vote.id));
    raft.step(hear(next, Body::VoteResponse { granted }));
    assert_eq!(raft.role(), RoleKind::Leader);
    raft
}

/// All `peers` have supported the new level since time 0, but `doubted` is in doubt.
fn levels(config: &Membership, peers: &[NodeId], doubted: NodeId, doubt: Doubt) -> Levels {
    let mut levels = Levels::new(&NodeConfig::new(ME, 1, 1));
    levels.finalize_after = Some(PERIOD);
    for peer in peers.iter().copied().chain([REMOVED]) {
        levels.set_connected(peer, true);
        if (peer, doubt) != (doubted, Doubt::NeverMet) {
            levels.met(0, config, peer, NEW);
        }
    }
    if matches!(doubt, Doubt::Older | Doubt::OlderAndDown) {
        levels.met(0, config, doubted, NEW - 1);
    }
    if !matches!(doubt, Doubt::NeverMet | Doubt::Older) {
        levels.set_connected(doubted, false);
    }
    if matches!(doubt, Doubt::DownAndHeard | Doubt::HeardAndReconnected) {
        levels.heard_from(doubted);
    }
    if matches!(doubt, Doubt::Reconnected | Doubt::HeardAndReconnected) {
        levels.set_connected(doubted, true);
    }
    levels
}

fn for_each_doubt(check: impl Fn(&Membership, NodeId, Doubt, Levels)) {
    for (config, peers) in configurations(OLD) {
        for peer in &peers {
            for doubt in DOUBTS {
                check(&config, *peer, doubt, levels(&config, &peers, *peer, doubt));
            }
        }
    }
}

#[test]
fn a_request_waits_for_every_member() {
    for_each_doubt(|config, peer, doubt, mut levels| {
        let (leader, raise) = (leader(config), Change::RaiseLevel(NEW));
        // The same request may remove the member, which is still needed until that is committed.
        for changes in [vec![raise.clone()], vec![Change::Remove(peer), raise.clone()]] {
            assert_eq!(levels.locked_out_by(&leader, &changes), Some(peer), "{doubt:?}");
        }
        assert_eq!(levels.locked_out_by(&leader, &[Change::Remove(peer)]), None);

        let raise = [raise];
        let only_leader_knows = matches!(doubt, Doubt::Reconnected | Doubt::HeardAndReconnected);
        let obstacle = levels.locked_out_by(&follower(config), &raise);
        assert_eq!(obstacle, (!only_leader_knows).then_some(peer), "{doubt:?}");

        levels.set_connected(peer, true);
        levels.met(0, config, peer, NEW);
        assert_eq!(levels.locked_out_by(&leader, &raise), None, "{peer} {doubt:?}");
    });
}

#[test]
fn automatic_finalization_waits_for_every_member() {
    for_each_doubt(|config, peer, doubt, mut levels| {
        let (leader, now) = (leader(config), 10 * PERIOD);
        assert_eq!(levels.due(now, &leader), None, "{peer} {doubt:?}");

        levels.set_connected(peer, true);
        levels.met(now, config, peer, NEW);
        let begins_again = matches!(doubt, Doubt::NeverMet | Doubt::Older | Doubt::OlderAndDown);
        let due = |after| levels.due(now + after, &leader);
        assert_eq!(due(PERIOD - 1).is_none(), begins_again, "{peer} {doubt:?}");
        assert_eq!(due(PERIOD), Some(NEW), "{peer} {doubt:?}");
    });
}

#[test]
fn the_status_names_every_member_that_is_older_or_down() {
    for_each_doubt(|config, peer, doubt, levels| {
        let (none, named) = (BTreeSet::new(), BTreeSet::from([peer]));
        let expected = match doubt {
            Doubt::Older | Doubt::OlderAndDown => (named, none),
            Doubt::NeverMet | Doubt::Down | Doubt::DownAndHeard => (none, named),
            Doubt::Reconnected | Doubt::HeardAndReconnected => (none.clone(), none),
        };
        let status = levels.status(0, config, OLD);
        assert_eq!((status.older, status.unreachable), expected, "{doubt:?}");
    });
}

#[test]
fn a_removed_member_delays_nothing() {
    for (config, peers) in configurations(OLD) {
        for doubt in DOUBTS {
            let levels = levels(&config, &peers, REMOVED, doubt);
            assert_eq!(levels.due(PERIOD, &leader(&config)), Some(NEW), "{doubt:?}");
        }
    }
}

#[test]
fn an_automatic_level_is_the_lowest_of_all_members() {
    for (config, peers) in configurations(MEMBERSHIP_LEVEL) {
        let leader = leader(&config);
        for peer in &peers {
            let mut levels = levels(&config, &peers, *peer, Doubt::NeverMet);
            assert_eq!(levels.due(PERIOD, &leader), None, "{peer}");
            for theirs in MEMBERSHIP_LEVEL..=NEW {
                levels.met(0, &config, *peer, theirs);
                let expected = (theirs > MEMBERSHIP_LEVEL).then_some(theirs.min(OLD));
                assert_eq!(levels.due(PERIOD, &leader), expected, "{peer} at {theirs}");
            }
        }
    }
}
