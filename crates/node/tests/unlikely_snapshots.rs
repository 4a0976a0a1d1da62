//! Like `unlikely.rs`, for snapshots, reads of the log and compaction: views that cannot be opened or read,
//! answers about other transfers, and reads that fail or come too late. Each test checks the result and that
//! the intended branch was reached.

use crate::common;

use bytes::Bytes;
use common::snapshots::{one_behind, small};
use common::{Cluster, acks, append, empty_chunk, noop_after, peer, reached, staged, three};
use quorate_base::{Index, LogId, NodeId, Term};
use quorate_node::{
    Effects, Event, NodeConfig, PeerMessage, SnapshotOp, SnapshotOutcome, StageOp, Staging, entry,
};
use quorate_raft::{Body, Membership, Message, SnapMeta};
use quorate_testkit::disk::MemDisk;

/// A leader that wants to open a view for a follower that is too far behind. Returns the leader, the follower
/// and the number of the transfer.
fn about_to_send() -> (Cluster, u64, u64, u64) {
    let (mut cluster, slow, leader) = one_behind(small);
    cluster.host(leader).open_stalled = true;
    cluster.heal();
    cluster.run_until("a view is to be opened", |cluster| {
        cluster.hosts[&NodeId(leader)].waits_for_view()
    });
    // The first transfer's number is half the run's number and one. The run's number is a million times the
    // member's.
    let stream = leader * 500_000 + 1;
    (cluster, leader, slow, stream)
}

fn closes(cluster: &mut Cluster, leader: u64, stream: u64, mark: &str) {
    let ops = cluster.take_effects(leader).snapshots;
    let closed = |op: &SnapshotOp| matches!(op, SnapshotOp::Close { stream: closed } if *closed == stream);
    assert!(
        ops.iter().any(closed),
        "given up, to be tried again later: {ops:?}"
    );
    reached(mark);
}

#[test]
fn a_transfer_ends_if_its_view_cannot_be_opened_or_read() {
    let (mut cluster, leader, _, stream) = about_to_send();
    cluster.step(leader, Event::SnapshotOpened { stream, at: None });
    closes(&mut cluster, leader, stream, "node.send_snapshot.no_view");

    let (mut cluster, leader, _, stream) = about_to_send();
    let at = Some(LogId::new(1, 1));
    cluster.step(leader, Event::SnapshotOpened { stream, at });
    closes(&mut cluster, leader, stream, "node.send_snapshot.view_before_log");

    let (mut cluster, leader, _, stream) = about_to_send();
    let at = Some(cluster.node(leader).raft().log().base().last);
    cluster.step(leader, Event::SnapshotOpened { stream, at });
    cluster.step(leader, Event::SnapshotChunk { stream, chunk: None });
    closes(&mut cluster, leader, stream, "node.send_snapshot.view_unreadable");
}

#[test]
fn an_answer_about_more_than_was_read_ends_the_transfer() {
    let (mut cluster, leader, slow, stream) = about_to_send();
    let at = Some(cluster.node(leader).raft().log().base().last);
    cluster.step(leader, Event::SnapshotOpened { stream, at });
    let (len, outcome) = (1 << 40, SnapshotOutcome::More);
    cluster.step(
        leader,
        peer(slow, PeerMessage::SnapshotAck { stream, len, outcome }),
    );
    closes(&mut cluster, leader, stream, "node.send_snapshot.of_another_view");
}

#[test]
fn a_sync_for_a_transfer_that_ended_is_not_answered() {
    let mut staging = Staging::new(MemDisk::default().shared());
    assert!(staging.carry_out(StageOp::Sync { stream: 3 }).unwrap().is_none());
    reached("node.staging.of_former_stream");
}

/// The leader's number for the transfers that the tests below make up.
const STREAM: u64 = 5;

/// Announces a snapshot up to `index` to a follower. Returns the leader's term.
fn announce(cluster: &mut Cluster, leader: u64, follower: u64, index: u64) -> Term {
    let term = cluster.node(leader).raft().term();
    let meta = SnapMeta {
        last: LogId {
            term,
            index: Index(index),
        },
        config: cluster.node(leader).raft().config().clone(),
    };
    let stream = STREAM;
    cluster.step(
        follower,
        peer(leader, PeerMessage::SnapshotBegin { stream, term, meta }),
    );
    term
}

/// Sends a follower a whole snapshot without bytes, up to `index`. Returns the follower's number for the
/// transfer, and the description in its staging file.
fn send_empty(cluster: &mut Cluster, leader: u64, follower: u64, index: u64) -> (u64, Bytes) {
    let term = announce(cluster, leader, follower, index);
    cluster.step(follower, peer(leader, empty_chunk(STREAM, term)));
    let begun = cluster
        .take_effects(follower)
        .stage
        .into_iter()
        .find_map(|op| match op {
            StageOp::Begin { stream, about } => Some((stream, about)),
            _ => None,
        });
    begun.expect("it is staged")
}

#[test]
fn a_snapshot_is_dropped_if_its_entries_arrived_while_it_was_staged() {
    let (mut cluster, leader, follower) = three();
    let end = cluster.node(leader).raft().last();
    let (stream, _) = send_empty(&mut cluster, leader, follower, end.index.0 + 1);
    let append = append(end.term, end, vec![noop_after(end)], end.index.next());
    cluster.step(follower, peer(leader, append));
    cluster.step(follower, staged(stream));
    reached("node.take_snapshot.staged_but_had");
    let effects = cluster.take_effects(follower);
    assert!(effects.stage.iter().any(|op| matches!(op, StageOp::Discard)));
    assert_eq!(acks(effects), [SnapshotOutcome::Done]);
}

#[test]
fn a_transfer_ends_if_its_entries_are_committed_before_its_last_chunk() {
    let (mut cluster, leader, follower) = three();
    let end = cluster.node(leader).raft().last();
    announce(&mut cluster, leader, follower, end.index.0 + 1);
    assert_eq!(acks(cluster.take_effects(follower)), [SnapshotOutcome::More]);
    let append = append(end.term, end, vec![noop_after(end)], end.index.next());
    cluster.step(follower, peer(leader, append));
    let effects = cluster.take_effects(follower);
    assert!(effects.stage.iter().any(|op| matches!(op, StageOp::Discard)));
    assert_eq!(acks(effects), [SnapshotOutcome::Done]);
    reached("node.take_snapshot.overtaken_by_commit");
}

#[test]
fn a_last_chunk_that_arrives_twice_is_staged_once() {
    let (mut cluster, leader, follower) = three();
    send_empty(&mut cluster, leader, follower, 1000);
    let term = cluster.node(leader).raft().term();
    cluster.step(follower, peer(leader, empty_chunk(STREAM, term)));
    let effects = cluster.take_effects(follower);
    assert!(effects.stage.is_empty(), "{:?}", effects.stage);
    assert_eq!(acks(effects), [SnapshotOutcome::More]);
    reached("node.take_snapshot.piece_too_late");
}

#[test]
fn a_staged_snapshot_of_a_former_leader_is_removed() {
    let (mut cluster, leader, follower) = three();
    let (_, about) = send_empty(&mut cluster, leader, follower, 1000);

    let mut later = Cluster::new(3, |_| {});
    let leader = later.elect();
    later.step(leader, Event::Transfer(None));
    later.settle();
    let leader = later.elect();
    later.converge();
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    later.crash(follower);
    later.start(follower);
    later.host(follower).staging_stalled = true;
    later.converge();
    assert!(later.node(follower).raft().term() > Term(1));
    let (about, len, crc, end) = (Some(about), 0, 0, true);
    later.step(follower, Event::StageChecked { about, len, crc, end });
    reached("node.take_snapshot.remains_of_no_use");
    let stage = later.take_effects(follower).stage;
    assert!(stage.iter().any(|op| matches!(op, StageOp::Discard)), "{stage:?}");
}

#[test]
fn late_news_of_earlier_transfers_does_not_remove_one_that_has_begun() {
    let (mut cluster, leader, follower) = three();
    let (_, about) = send_empty(&mut cluster, leader, follower, 1000);
    cluster.crash(follower);
    cluster.start(follower);
    cluster.host(follower).staging_stalled = true;
    cluster.converge();
    let read = |about, end| {
        let (len, crc) = (0, 0);
        Event::StageChecked { about, len, crc, end }
    };
    cluster.step(follower, read(Some(about), false));
    let (stream, _) = send_empty(&mut cluster, leader, follower, 2000);
    let former = stream - 1;
    // What an earlier run left turns out to be unreadable, and an earlier transfer had no room.
    for late in [read(None, true), Event::StageFailed { stream: former }] {
        cluster.step(follower, late);
        let stage = cluster.take_effects(follower).stage;
        assert!(stage.is_empty(), "{stage:?}");
    }
    reached("node.take_snapshot.check_overtaken");
    reached("node.take_snapshot.no_room_for_former");
}

/// The follower reads entries to apply them, and meanwhile gets a snapshot that covers them.
#[test]
fn a_read_for_applying_that_ends_after_an_install_is_ignored() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.elect();
    cluster.write(leader, "to be applied again");
    cluster.converge();
    let follower = cluster.follower();
    cluster.crash(follower);
    cluster.start(follower);
    cluster.host(follower).reads_stalled = true;
    cluster.run_until("it follows", |cluster| {
        cluster.node(follower).raft().leader() == Some(NodeId(leader))
    });
    cluster.settle();
    let (stream, _) = send_empty(&mut cluster, leader, follower, 1000);
    cluster.step(follower, staged(stream));
    let failed = || Err("nobody needs it".to_owned());
    for id in 1..=8 {
        cluster.step(follower, Event::LogRead { id, bodies: failed() });
    }
    reached("node.apply.read_overtaken_by_install");
    assert_eq!(cluster.take_effects(follower).fatal, None);
}

#[test]
fn the_log_keeps_no_more_bytes_than_configured() {
    let few: fn(&mut NodeConfig) = |config| (config.keep_entries, config.keep_bytes) = (1000, 500);
    let mut cluster = Cluster::new(1, few);
    cluster.settle();
    for i in 0..40 {
        cluster.write(1, format!("command {i:040}"));
    }
    cluster.flush(1);
    cluster.settle();
    let log = cluster.node(1).raft().log();
    let (base, last) = (log.base().last.index, log.last_index());
    assert!(base > Index::ZERO && log.bytes_between(base, last) <= 500);
    reached("node.compact.keeps_by_bytes");
}

#[test]
fn a_node_ends_when_the_cluster_needs_a_later_release() {
    let (mut cluster, leader, follower) = three();
    let prev = cluster.node(leader).raft().last();
    let mut config: Membership = cluster.node(leader).raft().config().clone();
    config.level = 99;
    let at = LogId {
        term: prev.term,
        index: prev.index.next(),
    };
    let content = entry::Content::Config(config);
    let entries = vec![entry::Entry { at, content }.encode()];
    let append = append(prev.term, prev, entries, prev.index);
    cluster.step(follower, peer(leader, append));
    let fatal = cluster.take_effects(follower).fatal;
    assert!(fatal.is_some_and(|why| why.contains("upgrade")));
    reached("node.level.beyond_this_release");
}

/// A new leader goes back to an entry that its follower has committed long ago, and reads the entries in
/// pieces. What the follower acknowledges meanwhile is not sent.
#[test]
fn entries_acknowledged_during_their_read_are_not_sent() {
    let mut cluster = Cluster::new(3, |config| (config.cache_bytes, config.frame_bytes) = (300, 100));
    let leader = cluster.elect();
    for i in 0..20 {
        cluster.write(leader, format!("command {i:040}"));
    }
    cluster.converge();
    let (old, next) = (leader, cluster.follower());
    let answers = |message: &PeerMessage| match message {
        PeerMessage::Raft(message) => {
            matches!(
                message.body,
                Body::Appended { .. } | Body::HeartbeatResponse { .. }
            )
        }
        _ => false,
    };
    cluster.filter = Box::new(move |from, _, message| from != NodeId(old) || !answers(message));
    cluster.step(leader, Event::Transfer(Some(NodeId(next))));
    let leader = cluster.elect();
    assert_eq!(leader, next);
    cluster.settle();
    cluster.host(leader).reads_stalled = true;
    let (log, term) = (
        cluster.node(leader).raft().log(),
        cluster.node(leader).raft().term(),
    );
    let (prev, last) = (log.id_at(Index(5)).expect("in the log"), log.last_index());
    let acknowledge = |cluster: &mut Cluster, upto| {
        let body = Body::Appended { upto };
        cluster.step(leader, peer(old, PeerMessage::Raft(Message { term, body })));
    };
    let (to, message) = (NodeId(old), append(term, prev, Vec::new(), Index::ZERO));
    cluster.step(leader, Event::Dropped { to, message });
    cluster.step(leader, Event::LinkUp(to));
    let appends = |effects: Effects| {
        let appends = |(_, message): &(NodeId, PeerMessage)| matches!(message, PeerMessage::Append { .. });
        effects.send.iter().filter(|sent| appends(sent)).count()
    };
    assert_eq!(appends(cluster.take_effects(leader)), 0, "it has to be read");
    // Reads of the log are numbered. This is the only one under way.
    let read = |cluster: &mut Cluster, index| {
        (1..100).any(|id| {
            let bodies = cluster.host(leader).log.read(Index(index), Index(index), 1);
            cluster.step(leader, Event::LogRead { id, bodies });
            appends(cluster.take_effects(leader)) > 0
        })
    };
    assert!(read(&mut cluster, 6), "the first piece goes");
    // From now on the core sends without waiting.
    acknowledge(&mut cluster, Index(10));
    read(&mut cluster, 7);
    acknowledge(&mut cluster, Index(15));
    read(&mut cluster, 11);
    reached("node.fill.partly_acknowledged");
    acknowledge(&mut cluster, last);
    read(&mut cluster, 16);
    reached("node.fill.acknowledged_already");
}

/// The new leader knows at once that all members support more, but may not change the configuration yet.
#[test]
fn a_level_that_cannot_be_raised_yet_is_raised_later() {
    let mut cluster = Cluster::new(3, |config| config.features = 1);
    cluster.elect();
    cluster.converge();
    cluster.settings = |config| config.features = 2;
    for id in 1..=3 {
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.start(id);
        for peer in (1..=3).filter(|peer| *peer != id).map(NodeId) {
            let features = 2;
            cluster.step(id, Event::Met { peer, features });
        }
    }
    let leader = cluster.elect();
    cluster.run_until("the level is raised", |cluster| {
        cluster.node(leader).raft().config().level == 2
    });
    reached("node.level.raise_refused");
}
