//! The sending side of snapshot transfers. There may be one to each follower at once. Each has its own view
//! of the state machine, and all share one [`Budget`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_base::{Backoff, Index, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Input, Log, Raft, RoleKind, SnapMeta};

use super::REPAIR_TERM;
use super::budget::Budget;
use crate::config::NodeConfig;
use crate::event::{Nanos, SnapshotOp, StreamId};
use crate::message::{PeerMessage, SnapshotOutcome};
use crate::outbox::Outbox;

/// A transfer fails after this many attempts in a row without progress.
const TRIES: u32 = 8;
/// The same while the link is down, since the follower's machine may be restarting. View and log are kept for
/// that long.
const TRIES_DOWN: u32 = 60;
/// A follower that receives a snapshot this many times slower than the log grows could not keep up with the
/// log either.
const TOO_SLOW: u64 = 4;
/// The longest pause after failed transfers, as a multiple of the first one.
const LONGEST_PAUSE: Nanos = 64;

/// The transfers to followers.
#[derive(Debug)]
pub(crate) struct Outgoing {
    streams: BTreeMap<StreamId, Stream>,
    last: StreamId,
    /// The pause before the next transfer, for each follower to which one failed.
    backoffs: BTreeMap<NodeId, Failures>,
    /// The followers whose last transfer was [replaced by a probe](Outgoing::abort_all).
    probed: BTreeSet<NodeId>,
    budget: Budget,
    /// The stream that sent the last piece. The streams after it come first.
    last_sender: StreamId,
    chunk_bytes: usize,
    window: usize,
    timeout: Nanos,
    pub(crate) hold_bytes: u64,
    /// Other groups wait to send their snapshots, and views are opened in turn.
    pub(crate) takes_turns: bool,
}

/// The failed transfers to a follower.
#[derive(Debug)]
struct Failures {
    backoff: Backoff<Nanos>,
    /// When the pause after the last one ends.
    until: Nanos,
    /// The most bytes that a failed transfer got staged.
    reached: u64,
}

/// One transfer.
#[derive(Debug)]
struct Stream {
    to: NodeId,
    term: Term,
    /// After failed transfers, the view is not opened before this time.
    backoff_until: Option<Nanos>,
    /// What the snapshot covers. Known once the view is open.
    meta: Option<SnapMeta>,
    /// The link is down, as far as this node knows.
    down: bool,
    /// The follower has answered the last `SnapshotBegin`.
    begun: bool,
    /// Bytes that the follower has staged durably.
    acked: u64,
    /// Bytes of these that a restarted follower has read again.
    checked: u64,
    /// Bytes read from the view so far, and their checksum.
    read: u64,
    crc: u32,
    reading: bool,
    /// The last piece has been read.
    complete: bool,
    /// Pieces that were read and are not acknowledged. The first `sent` of them were sent.
    pieces: VecDeque<Piece>,
    sent: usize,
    /// The pieces from `acked` on were sent again and are not answered yet.
    resent: bool,
    /// When the follower's answer or the view is overdue.
    deadline: Nanos,
    tries: u32,
}

#[derive(Debug)]
struct Piece {
    offset: u64,
    bytes: Bytes,
    crc: u32,
    done: bool,
}

impl Outgoing {
    pub(crate) fn new(config: &NodeConfig) -> Outgoing {
        Outgoing {
            streams: BTreeMap::new(),
            // A follower may still hold a part of an earlier run's transfer, so numbers must not repeat after
            // a restart.
            last: config.nonce >> 1,
            backoffs: BTreeMap::new(),
            probed: BTreeSet::new(),
            budget: Budget::new(config.snapshot_rate),
            last_sender: 0,
            chunk_bytes: config.chunk_bytes,
            window: config.chunk_window.max(1),
            timeout: config.election,
            hold_bytes: config.hold_bytes,
            takes_turns: false,
        }
    }

    /// The core wants a snapshot sent. It replaces a running transfer to the same peer.
    pub(crate) fn start(&mut self, now: Nanos, to: NodeId, term: Term, out: &mut Outbox) {
        self.close_all(|stream| stream.to == to, out);
        self.last += 1;
        let backoff_until = self
            .backoffs
            .get(&to)
            .map(|failures| failures.until)
            .filter(|until| *until > now);
        reached!("node.send_snapshot.after_a_rest", backoff_until.is_some());
        let stream = Stream::new(to, term, backoff_until, now + self.timeout);
        if backoff_until.is_none() {
            out.effects.snapshots.push(SnapshotOp::Open { stream: self.last });
        }
        self.streams.insert(self.last, stream);
    }

    /// A number for a view that a repair opens.
    pub(crate) fn next_stream(&mut self) -> StreamId {
        self.last += 1;
        self.last
    }

    /// Sends such a view. The core knows nothing of this transfer, and the log keeps nothing for it.
    pub(crate) fn serve(&mut self, now: Nanos, id: StreamId, to: NodeId, meta: SnapMeta, out: &mut Outbox) {
        let mut stream = Stream::new(to, REPAIR_TERM, None, now + self.timeout);
        stream.meta = Some(meta);
        stream.begin(now + self.timeout, id, out);
        self.streams.insert(id, stream);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    pub(crate) fn progress(&self, to: NodeId) -> Option<(Index, u64)> {
        let mut streams = self.streams.values().filter(|stream| stream.to == to);
        streams.find_map(|stream| Some((stream.holds()?, stream.acked)))
    }

    pub(crate) fn is_sending(&self, id: StreamId) -> bool {
        self.streams.contains_key(&id)
    }

    /// The state machine is damaged, so all transfers that have a view or wait for one end.
    ///
    /// The follower may have more entries than it has acknowledged, and the only intact state. So before each failure,
    /// the core probes it at the log's `base`, as it does after a snapshot. Only the response counts as a match.
    pub(crate) fn abort_all(&mut self, now: Nanos, base: LogId, out: &mut Outbox) {
        let open = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.backoff_until.is_none());
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            let to = self.streams[&id].to;
            if self.streams[&id].is_for_repair() || self.probed.remove(&to) {
                self.fail(now, id, out);
            } else {
                self.probed.insert(to);
                out.inputs.push(Input::SnapshotSent { to, last: Some(base) });
                self.close(id, out);
            }
        }
    }

    /// The state machine works again, so transfers need not wait any longer.
    pub(crate) fn end_pauses(&mut self, now: Nanos) {
        self.backoffs.clear();
        for stream in self.streams.values_mut() {
            stream.backoff_until = stream.backoff_until.map(|_| now);
        }
    }

    fn close_all(&mut self, which: impl Fn(&Stream) -> bool, out: &mut Outbox) {
        let picked = self.streams.iter().filter(|(_, stream)| which(stream));
        let ids: Vec<_> = picked.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.close(id, out));
    }

    pub(crate) fn close(&mut self, id: StreamId, out: &mut Outbox) {
        let closed = self.streams.remove(&id);
        if closed.is_some_and(|stream| stream.backoff_until.is_none()) {
            out.effects.snapshots.push(SnapshotOp::Close { stream: id });
        }
    }

    /// Ends a transfer whose snapshot the follower has installed, and tells the core.
    fn succeed(&mut self, id: StreamId, out: &mut Outbox) {
        if let Some(stream) = self.streams.get(&id).filter(|stream| !stream.is_for_repair()) {
            let last = stream.meta.as_ref().map(|meta| meta.last);
            self.backoffs.remove(&stream.to);
            out.inputs.push(Input::SnapshotSent { to: stream.to, last });
        }
        self.close(id, out);
    }

    /// Ends a failed transfer and tells the core. The next one to this follower waits twice as long as the
    /// last time, unless this one got further than all before.
    fn fail(&mut self, now: Nanos, id: StreamId, out: &mut Outbox) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        if stream.is_for_repair() {
            return self.close(id, out);
        }
        let failures = self.backoffs.entry(stream.to).or_insert(Failures {
            backoff: Backoff::new(self.timeout, self.timeout * LONGEST_PAUSE),
            until: 0,
            reached: 0,
        });
        if stream.acked > failures.reached {
            failures.reached = stream.acked;
            failures.backoff.reset();
        }
        let pause = failures.backoff.advance();
        reached!("node.send_snapshot.fails");
        reached!("node.send_snapshot.fails_again", pause > self.timeout);
        failures.until = now + pause;
        out.inputs.push(Input::SnapshotSent {
            to: stream.to,
            last: None,
        });
        self.close(id, out);
    }

    /// Called after the core's effects were taken. Ends transfers of an earlier term, since only the current
    /// leader may send, and those to removed members.
    pub(crate) fn update(&mut self, raft: &Raft, out: &mut Outbox) {
        let leads = raft.role() == RoleKind::Leader;
        let is_member = |id| raft.peers().any(|(peer, _)| peer == id);
        let over = |stream: &Stream| {
            !stream.is_for_repair() && (!leads || stream.term != raft.term() || !is_member(stream.to))
        };
        reached!("node.send_snapshot.over", self.streams.values().any(over));
        self.close_all(over, out);
        if !leads {
            self.backoffs.clear();
        }
    }

    /// The driver has opened a view, or could not.
    pub(crate) fn opened(
        &mut self,
        now: Nanos,
        log: &Log,
        id: StreamId,
        at: Option<LogId>,
        out: &mut Outbox,
    ) {
        let Some(stream) = self.streams.get_mut(&id) else {
            reached!("node.send_snapshot.closed_before_opened");
            // `Close` came before there was a view to close.
            return out.effects.snapshots.push(SnapshotOp::Close { stream: id });
        };
        // The follower needs the entries after the snapshot, so the log must still have them.
        let Some(last) = at.filter(|at| log.contains(*at)) else {
            reached!("node.send_snapshot.no_view", at.is_none());
            reached!("node.send_snapshot.view_before_log", at.is_some());
            return self.fail(now, id, out);
        };
        let config = log.config_at(last.index).clone();
        if config.voters.is_empty() {
            reached!("node.send_snapshot.of_nobody");
            // A node that installed this would be a member of no cluster.
            return self.fail(now, id, out);
        }
        stream.meta = Some(SnapMeta { last, config });
        stream.begin(now + self.timeout, id, out);
    }

    /// The driver has read a piece of a view. It is empty at the end, and `None` if reading failed.
    pub(crate) fn chunk(&mut self, now: Nanos, id: StreamId, chunk: Option<Bytes>, out: &mut Outbox) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        let Some(bytes) = chunk else {
            reached!("node.send_snapshot.view_unreadable");
            return self.fail(now, id, out);
        };
        stream.reading = false;
        stream.complete = bytes.is_empty();
        stream.crc = crc32c::crc32c_append(stream.crc, &bytes);
        let piece = Piece {
            offset: stream.read,
            crc: stream.crc,
            done: bytes.is_empty(),
            bytes,
        };
        stream.read += piece.bytes.len() as u64;
        stream.pieces.push_back(piece);
        self.pump(now, id, out);
    }

    /// The follower answers how much it has staged.
    pub(crate) fn acked(
        &mut self,
        now: Nanos,
        from: NodeId,
        id: StreamId,
        len: u64,
        outcome: SnapshotOutcome,
        out: &mut Outbox,
    ) {
        if id == crate::full_disk::ROOM_AGAIN
            && self.backoffs.get(&from).is_some_and(|pause| pause.until > now)
        {
            return self.link_up(now, from, out);
        }
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.to == from) else {
            reached!("node.send_snapshot.answer_to_nothing");
            return;
        };
        stream.down = false;
        reached!("node.send_snapshot.refused", outcome == SnapshotOutcome::Refused);
        reached!(
            "node.send_snapshot.checking",
            outcome == SnapshotOutcome::Checking
        );
        match outcome {
            SnapshotOutcome::Done => return self.succeed(id, out),
            SnapshotOutcome::Refused => return self.fail(now, id, out),
            // The leader asks again until the follower has read everything.
            SnapshotOutcome::Checking => return stream.checking(len),
            SnapshotOutcome::More => {}
        }
        let asked = !std::mem::replace(&mut stream.begun, true);
        if len > stream.read || (asked && len < stream.acked) {
            reached!("node.send_snapshot.receiver_lost_it", len <= stream.read);
            reached!("node.send_snapshot.of_another_view", len > stream.read);
            // The follower lost what it had staged. A view cannot be read again, so a new transfer must open
            // a new one.
            return self.fail(now, id, out);
        }
        stream.deadline = now + self.timeout;
        // An answer alone is no progress, or a follower that stages nothing more would keep the log from
        // being compacted for ever. A follower that has everything may take its time to install it.
        if len > stream.acked || (stream.complete && len == stream.read) {
            stream.tries = 0;
        }
        reached!("node.send_snapshot.resumed", asked && len > 0);
        if len > stream.acked {
            stream.advance(len);
        } else if len == stream.acked && !asked && !stream.resent {
            reached!("node.send_snapshot.piece_lost");
            // The same answer came twice, so the next piece was lost. Each later piece that arrives causes
            // this answer once more, so `resent` prevents further repetitions.
            stream.resent = true;
            stream.sent = 0;
        }
        if asked {
            stream.sent = 0;
        }
        self.pump(now, id, out);
    }

    /// Reads the next piece if the window allows it, and sends what may be sent.
    fn pump(&mut self, now: Nanos, id: StreamId, out: &mut Outbox) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.begun) else {
            return;
        };
        if stream.pieces.len() < self.window && !stream.complete && !stream.reading {
            stream.reading = true;
            out.effects.snapshots.push(SnapshotOp::Read {
                stream: id,
                max: self.chunk_bytes,
            });
        }
        self.send(now, out);
    }

    /// Sends the pieces that are ready, the streams in turn, within the budget.
    fn send(&mut self, now: Nanos, out: &mut Outbox) {
        while self.budget.next() <= now {
            let ready = |(id, stream): (&StreamId, &Stream)| stream.unsent().map(|_| *id);
            let after = self.streams.range(self.last_sender + 1..).find_map(ready);
            let Some(id) = after.or_else(|| self.streams.iter().find_map(ready)) else {
                return;
            };
            self.last_sender = id;
            let stream = self.streams.get_mut(&id).expect("just found");
            stream.deadline = now + self.timeout;
            let bytes = stream.send_next(id, out);
            self.budget.spend(now, bytes);
        }
    }

    /// The link to `peer` is up again. The leader asks the follower how much it has staged. Whatever made
    /// transfers fail may be gone, so the pause after them ends.
    pub(crate) fn link_up(&mut self, now: Nanos, peer: NodeId, out: &mut Outbox) {
        self.backoffs.remove(&peer);
        for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.to == peer) {
            reached!("node.send_snapshot.link_up_again", stream.down);
            (stream.down, stream.tries) = (false, 0);
            let deadline = now + self.timeout;
            match stream.backoff_until {
                Some(_) => stream.open(deadline, *id, out),
                None => stream.begin(deadline, *id, out),
            }
        }
    }

    pub(crate) fn link_down(&mut self, peer: NodeId) {
        for stream in self.streams.values_mut().filter(|stream| stream.to == peer) {
            (stream.down, stream.begun) = (true, false);
        }
    }

    /// Repeats requests without an answer, and finally gives up. Sends what the budget had delayed.
    pub(crate) fn expire(&mut self, now: Nanos, out: &mut Outbox) {
        let due = |stream: &Stream| stream.next_deadline().is_some_and(|deadline| deadline <= now);
        let due = self.streams.iter().filter(|(_, stream)| due(stream));
        let due: Vec<_> = due.map(|(id, _)| *id).collect();
        for id in due {
            let stream = self.streams.get_mut(&id).expect("just seen");
            let deadline = now + self.timeout;
            if stream.backoff_until.is_some() {
                stream.open(deadline, id, out);
                continue;
            }
            let tries = match (stream.down, self.takes_turns) {
                (true, true) => 0,
                (true, false) => TRIES_DOWN,
                (false, _) => TRIES,
            };
            let is_queued = self.takes_turns && stream.meta.is_none() && !stream.down;
            stream.tries += u32::from(!is_queued);
            reached!("node.send_snapshot.silence", stream.tries <= tries);
            reached!("node.send_snapshot.silent_too_long", stream.tries > tries);
            match stream.tries > tries {
                true => self.fail(now, id, out),
                false => stream.begin(deadline, id, out),
            }
        }
        self.send(now, out);
    }

    /// When [`expire`](Outgoing::expire) has something to do.
    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let held_back = self.streams.values().any(|stream| stream.unsent().is_some());
        let held_back = held_back.then(|| self.budget.next());
        self.streams
            .values()
            .filter_map(Stream::next_deadline)
            .chain(held_back)
            .min()
    }

    /// The lowest index after which the log must keep its entries for running transfers. The state machine is
    /// durable up to `covered`. A transfer fails if the log would have to keep too much for it. Its
    /// view also keeps old state of the state machine from being freed.
    pub(crate) fn hold_log(
        &mut self,
        now: Nanos,
        log: &Log,
        covered: Index,
        out: &mut Outbox,
    ) -> Option<Index> {
        let shares = self.streams.len() as u64;
        let too_slow = |stream: &Stream| {
            // The view may be newer than what the state machine has made durable.
            let held = log.bytes_between(stream.holds()?.min(covered), covered);
            let pace = stream.acked.saturating_mul(shares * TOO_SLOW);
            (held > self.hold_bytes.saturating_add(pace)).then_some(())
        };
        let slow = self
            .streams
            .iter()
            .filter(|(_, stream)| too_slow(stream).is_some());
        let slow: Vec<_> = slow.map(|(id, _)| *id).collect();
        reached!("node.send_snapshot.too_slow", !slow.is_empty());
        slow.into_iter().for_each(|id| self.fail(now, id, out));
        self.streams.values().filter_map(Stream::holds).min()
    }
}

impl Stream {
    fn new(to: NodeId, term: Term, backoff_until: Option<Nanos>, deadline: Nanos) -> Stream {
        Stream {
            to,
            term,
            backoff_until,
            meta: None,
            down: false,
            begun: false,
            acked: 0,
            checked: 0,
            read: 0,
            crc: 0,
            reading: false,
            complete: false,
            pieces: VecDeque::new(),
            sent: 0,
            resent: false,
            deadline,
            tries: 0,
        }
    }

    fn is_for_repair(&self) -> bool {
        self.term == REPAIR_TERM
    }

    /// The pause after failed transfers is over.
    fn open(&mut self, deadline: Nanos, id: StreamId, out: &mut Outbox) {
        (self.backoff_until, self.deadline) = (None, deadline);
        out.effects.snapshots.push(SnapshotOp::Open { stream: id });
    }

    /// Begins or continues the transfer. The follower answers how much it has staged.
    fn begin(&mut self, deadline: Nanos, id: StreamId, out: &mut Outbox) {
        self.deadline = deadline;
        let Some(meta) = self.meta.clone() else { return };
        self.begun = false;
        out.send(
            self.to,
            PeerMessage::SnapshotBegin {
                stream: id,
                term: self.term,
                meta,
            },
        );
    }

    /// A restarted follower has read this much of what it had staged.
    fn checking(&mut self, len: u64) {
        if len > self.checked {
            (self.checked, self.tries) = (len, 0);
        }
    }

    /// The follower has staged `len` bytes, more than before.
    fn advance(&mut self, len: u64) {
        self.acked = len;
        self.resent = false;
        let arrived = |piece: &mut Piece| !piece.done && piece.offset + piece.bytes.len() as u64 <= len;
        while self.pieces.pop_front_if(arrived).is_some() {
            self.sent = self.sent.saturating_sub(1);
        }
    }

    /// The follower will need the entries after this one.
    fn holds(&self) -> Option<Index> {
        Some(self.meta.as_ref().filter(|_| !self.is_for_repair())?.last.index)
    }

    /// The next piece to send, if it may be sent.
    fn unsent(&self) -> Option<&Piece> {
        self.pieces.get(self.sent).filter(|_| self.begun)
    }

    /// Sends the next piece. Returns its length.
    fn send_next(&mut self, id: StreamId, out: &mut Outbox) -> usize {
        let Piece {
            offset,
            ref bytes,
            crc,
            done,
        } = *self.unsent().expect("only asked if there is one");
        let (len, bytes) = (bytes.len(), bytes.clone());
        out.send(
            self.to,
            PeerMessage::SnapshotChunk {
                stream: id,
                term: self.term,
                offset,
                bytes,
                crc,
                done,
            },
        );
        self.sent += 1;
        len
    }

    /// When the pause ends, or when the view or an answer is overdue. No answer is expected while the next
    /// piece is being read or waits for the budget.
    fn next_deadline(&self) -> Option<Nanos> {
        let waits = self.meta.is_none() || !self.begun || self.sent > 0;
        self.backoff_until.or(waits.then_some(self.deadline))
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryShape, Membership};

    use super::*;

    const TO: NodeId = NodeId(2);

    /// A log that starts with `config` and ends at entry 3.
    fn log(config: Membership) -> Log {
        let shape = EntryShape {
            term: Term(1),
            size: 20,
            config: None,
        };
        let last = LogId::ZERO;
        Log::new(SnapMeta { last, config }, &[shape.clone(), shape.clone(), shape])
    }

    #[test]
    fn a_configuration_without_voters_is_never_sent() {
        let at = Some(LogId::new(1, 2));
        for (config, sound) in [
            (Membership::of([NodeId(1), TO]), true),
            (Membership::default(), false),
        ] {
            let mut outgoing = Outgoing::new(&NodeConfig::new(NodeId(1), 8, 8));
            let mut out = Outbox::default();
            outgoing.start(0, TO, Term(1), &mut out);
            let [SnapshotOp::Open { stream }] = out.effects.snapshots[..] else {
                panic!("a view is opened: {:?}", out.effects.snapshots)
            };
            outgoing.opened(0, &log(config), stream, at, &mut out);
            assert_eq!(outgoing.streams.len(), usize::from(sound));
            assert_eq!(out.effects.send.len(), usize::from(sound));
            let failed = matches!(out.inputs[..], [Input::SnapshotSent { to: TO, last: None }]);
            assert_eq!(failed, !sound, "the core hears of it: {:?}", out.inputs);
        }
    }

    #[test]
    fn a_transfer_that_takes_turns_waits_for_its_view_but_not_for_its_link() {
        let (config, to) = (NodeConfig::new(NodeId(1), 1, 1), NodeId(2));
        let (mut outgoing, mut out) = (Outgoing::new(&config), Outbox::default());
        outgoing.takes_turns = true;
        outgoing.start(0, to, Term(1), &mut out);
        (1..100).for_each(|timeouts| outgoing.expire(timeouts * config.election, &mut out));
        assert_eq!(out.inputs, []);
        outgoing.link_down(to);
        outgoing.expire(100 * config.election, &mut out);
        assert_eq!(out.inputs, [Input::SnapshotSent { to, last: None }]);
    }
}
