//! The receiving side of snapshot transfers. A node receives one snapshot at a time, into a staging file
//! beside the log. When the file is complete, the core logs the install, and the state machine restores the
//! snapshot from the file. After a restart, the node checks what an earlier run had staged. It continues the
//! transfer if the sender still offers it.

use bytes::Bytes;
use quorate_base::{NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Raft, SnapMeta};

use super::REPAIR_TERM;
use crate::codec::{DecodeError, Put, Reader};
use crate::event::{MachineOp, StageOp, StreamId};
use crate::message::{PeerMessage, SnapshotOutcome};
use crate::outbox::Outbox;

/// The transfer that this node receives.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    current: Option<Transfer>,
    /// What an earlier run had staged. It is gone once a transfer begins.
    leftover: Option<Leftover>,
    /// The number of the last transfer that was staged here.
    last_stage: StreamId,
    /// The state machine is restoring a snapshot whose install an earlier run had logged, so it needs the
    /// staging file.
    restoring: bool,
}

#[derive(Debug)]
struct Transfer {
    id: Identity,
    /// This node's number for it.
    stage: StreamId,
    /// Bytes given to the staging file so far, and their checksum.
    received: u64,
    crc: u32,
    /// Bytes that are acknowledged. Unless the disk was full, they are durable in the staging file.
    staged: u64,
    /// A sync is under way. The next one covers all that is written meanwhile.
    syncing: bool,
    /// A piece has arrived, so the sender has had an answer.
    is_flowing: bool,
    /// See [`Pull::fitted`].
    fitted: Option<u64>,
    phase: Phase,
}

/// Identifies a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) from: NodeId,
    /// The sender's number for it, which no other run of the sender uses.
    pub(crate) stream: StreamId,
    /// The term in which the sender leads, with which the transfer ends, or [`REPAIR_TERM`].
    pub(crate) term: Term,
    pub(crate) meta: SnapMeta,
}

const ABOUT_VERSION: u8 = 1;

impl Identity {
    /// The bytes for the staging file.
    fn encode(&self) -> Bytes {
        let mut bytes = vec![ABOUT_VERSION];
        bytes.put_u64(self.from.0);
        bytes.put_u64(self.stream);
        bytes.put_u64(self.term.0);
        bytes.put_snap_meta(&self.meta);
        bytes.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Identity, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8()? {
            ABOUT_VERSION => {}
            other => return Err(DecodeError::Version(other)),
        }
        let id = Identity {
            from: NodeId(reader.u64()?),
            stream: reader.u64()?,
            term: reader.term()?,
            meta: reader.snap_meta()?,
        };
        reader.end()?;
        Ok(id)
    }

    fn is_pull(&self) -> bool {
        self.term == REPAIR_TERM
    }

    /// Whether the term of the transfer is over, or the log has caught up with the snapshot. The staged bytes
    /// are then useless.
    fn is_over(&self, raft: &Raft) -> bool {
        self.term < raft.term() || self.meta.last.index <= raft.commit()
    }
}

/// What an earlier run had staged of a transfer.
#[derive(Debug, Default)]
struct Leftover {
    /// Unknown until the header of the file has been read.
    id: Option<Identity>,
    /// Bytes that were read so far and are intact, and their checksum.
    len: u64,
    crc: u32,
    checked: bool,
    /// A leader asked to continue with this before the check was done.
    asked: Option<Identity>,
}

/// The state of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Pieces are arriving.
    Receiving,
    /// All pieces are here, and the staging file is being synced.
    Finishing,
    /// The snapshot of a repair is complete, and durable if it has fit.
    Pulled,
    /// The core has logged the install. The state machine needs the file until it has restored it.
    Installing,
}

/// The transfer of a repair.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    pub(crate) bytes: u64,
    pub(crate) is_complete: bool,
    /// The disk was full after this many bytes. The staging file is gone, and further pieces are only counted, since
    /// nothing else tells the size of a snapshot.
    pub(crate) fitted: Option<u64>,
}

/// A piece from the peer.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) stream: StreamId,
    pub(crate) term: Term,
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
    pub(crate) crc: u32,
    pub(crate) done: bool,
}

fn ack(to: NodeId, stream: StreamId, len: u64, outcome: SnapshotOutcome, out: &mut Outbox) {
    out.send(to, PeerMessage::SnapshotAck { stream, len, outcome });
}

impl Incoming {
    /// `restoring` if the state machine reads the staging file from the start on. Otherwise the node checks
    /// the file.
    pub(crate) fn new(restoring: bool) -> Incoming {
        Incoming {
            restoring,
            leftover: (!restoring).then(Leftover::default),
            ..Incoming::default()
        }
    }

    /// The driver has read more of what an earlier run had staged: which transfer it is, the intact bytes so
    /// far and their checksum, and whether that is all.
    pub(crate) fn checked(
        &mut self,
        raft: &Raft,
        (about, len, crc, end): (Option<Bytes>, u64, u32, bool),
        out: &mut Outbox,
    ) {
        let Some(leftover) = &mut self.leftover else {
            reached!("node.take_snapshot.check_overtaken");
            return; // Another transfer has begun.
        };
        (leftover.len, leftover.crc, leftover.checked) = (len, crc, end);
        // A description that cannot be read counts as none.
        leftover.id = about.and_then(|about| Identity::decode(about).ok());
        let of_use = leftover.id.as_ref().is_some_and(|id| !id.is_over(raft));
        let asked = leftover.asked.take();
        if !of_use {
            reached!("node.take_snapshot.remains_of_no_use", leftover.id.is_some());
            self.leftover = None;
            out.effects.stage.push(StageOp::Discard);
        } else if !end {
            out.effects.stage.push(StageOp::Check);
        }
        if let Some(asked) = asked {
            self.begin(raft, asked, out);
        }
    }

    /// A leader begins or continues a transfer. The core has seen the message already, so it knows whether
    /// the sender leads.
    pub(crate) fn begin(&mut self, raft: &Raft, id: Identity, out: &mut Outbox) {
        if !id.is_pull() && (raft.term() != id.term || raft.leader() != Some(id.from)) {
            reached!("node.take_snapshot.of_no_leader");
            return ack(id.from, id.stream, 0, SnapshotOutcome::Refused, out);
        }
        if let Some(current) = self.current.as_ref()
            && current.id == id
        {
            reached!("node.take_snapshot.begun_again");
            return ack(id.from, id.stream, current.staged, SnapshotOutcome::More, out);
        }
        if self.is_file_in_use() {
            reached!("node.take_snapshot.while_installing");
            return; // The sender will ask again.
        }
        if !id.is_pull() && id.meta.last.index <= raft.commit() {
            reached!("node.take_snapshot.has_it");
            return ack(id.from, id.stream, 0, SnapshotOutcome::Done, out);
        }
        if self.pull().is_some_and(|pull| pull.fitted.is_some()) {
            // The leader's attempts would not fit either, and could interrupt every count.
            return;
        }
        let (mut received, mut crc) = (0, 0);
        if let Some(leftover) = &mut self.leftover
            && !id.is_pull()
            && leftover.id.as_ref().is_none_or(|known| *known == id)
        {
            if !leftover.checked {
                reached!("node.take_snapshot.remains_unchecked");
                ack(id.from, id.stream, leftover.len, SnapshotOutcome::Checking, out);
                leftover.asked = Some(id);
                return;
            }
            (received, crc) = (leftover.len, leftover.crc);
        }
        reached!(
            "node.take_snapshot.other_than_remains",
            self.leftover.is_some() && received == 0
        );
        reached!("node.take_snapshot.resumed", received > 0);
        reached!("node.take_snapshot.replaces_another", self.current.is_some());
        self.last_stage += 1;
        let stage = self.last_stage;
        out.effects.stage.push(match (self.leftover.take(), received) {
            (Some(_), 1..) => StageOp::Resume { stream: stage },
            _ => StageOp::Begin {
                stream: stage,
                about: id.encode(),
            },
        });
        ack(id.from, id.stream, received, SnapshotOutcome::More, out);
        self.current = Some(Transfer {
            id,
            stage,
            received,
            crc,
            staged: received,
            syncing: false,
            is_flowing: false,
            fitted: None,
            phase: Phase::Receiving,
        });
    }

    /// A voter begins or continues the transfer of a repair. A transfer from the leader takes precedence.
    pub(crate) fn begin_pull(&mut self, raft: &Raft, id: Identity, is_expected: bool, out: &mut Outbox) {
        // A late message of an earlier round must not replace the present transfer.
        if !is_expected || self.restoring || self.current.as_ref().is_some_and(|current| current.id != id) {
            return ack(id.from, id.stream, 0, SnapshotOutcome::Refused, out);
        }
        self.begin(raft, id, out);
    }

    /// The link to `peer` is up. The sender has its own connection, so its transfer may have begun while answers
    /// could not be sent. It would ask again only after an election timeout.
    pub(crate) fn link_up(&self, peer: NodeId, out: &mut Outbox) {
        if let Some(current) = self
            .current
            .as_ref()
            .filter(|current| current.id.from == peer && !current.is_flowing)
        {
            current.ack(current.staged, SnapshotOutcome::More, out);
        }
    }

    /// Whether the staging file is used for a snapshot from the leader.
    pub(crate) fn receives_from_leader(&self) -> bool {
        self.restoring || self.current.as_ref().is_some_and(|current| !current.id.is_pull())
    }

    pub(crate) fn pull(&self) -> Option<Pull> {
        let current = self.current.as_ref().filter(|current| current.id.is_pull())?;
        Some(Pull {
            bytes: current.received,
            is_complete: current.phase == Phase::Pulled,
            fitted: current.fitted,
        })
    }

    /// The state machine is rebuilt from the staging file.
    pub(crate) fn use_pull(&mut self) {
        let current = self.current.as_mut().filter(|current| current.fitted.is_none());
        current.expect("it was staged").phase = Phase::Installing;
    }

    pub(crate) fn end_pull(&mut self, out: &mut Outbox) {
        if self.pull().is_some() {
            self.drop_staging(out);
        }
    }

    /// A peer sends a piece.
    pub(crate) fn chunk(&mut self, raft: &Raft, from: NodeId, piece: Piece, out: &mut Outbox) {
        let stream = piece.stream;
        let is_its = |id: &Identity| (id.from, id.stream, id.term) == (from, stream, piece.term);
        let current = self.current.as_mut().filter(|current| is_its(&current.id));
        let Some(current) = current.filter(|current| current.id.is_pull() || current.id.term == raft.term())
        else {
            reached!("node.take_snapshot.piece_of_no_transfer");
            return ack(from, stream, 0, SnapshotOutcome::Refused, out);
        };
        if current.phase != Phase::Receiving || piece.offset != current.received {
            reached!(
                "node.take_snapshot.piece_too_late",
                current.phase != Phase::Receiving
            );
            reached!(
                "node.take_snapshot.piece_missing",
                piece.offset > current.received
            );
            reached!(
                "node.take_snapshot.piece_repeated",
                piece.offset < current.received
            );
            // A piece before this one is missing, or this one is here already. The sender continues after
            // what is staged.
            return ack(from, stream, current.staged, SnapshotOutcome::More, out);
        }
        let crc = crc32c::crc32c_append(current.crc, &piece.bytes);
        if crc != piece.crc {
            reached!("node.take_snapshot.wrong_bytes");
            self.drop_staging(out);
            return ack(from, stream, 0, SnapshotOutcome::Refused, out);
        }
        (current.crc, current.is_flowing) = (crc, true);
        current.received += piece.bytes.len() as u64;
        if current.fitted.is_some() {
            return current.skip(piece.done, out);
        }
        if !piece.bytes.is_empty() {
            let (offset, bytes) = (piece.offset, piece.bytes);
            out.effects.stage.push(StageOp::Write {
                stream: current.stage,
                offset,
                crc,
                bytes,
            });
        }
        if piece.done {
            current.phase = Phase::Finishing;
            out.effects.stage.push(StageOp::Finish {
                stream: current.stage,
            });
        } else {
            current.sync(out);
        }
    }

    /// Whether the state machine needs the staging file.
    fn is_file_in_use(&self) -> bool {
        self.restoring
            || self
                .current
                .as_ref()
                .is_some_and(|current| current.phase == Phase::Installing)
    }

    /// Called after the core's effects were taken. Ends a transfer of an earlier term, since its leader will
    /// not finish it, and one that the log has caught up with.
    pub(crate) fn update(&mut self, raft: &Raft, out: &mut Outbox) {
        if let Some(id) = self.leftover.as_ref().and_then(|leftover| leftover.id.as_ref())
            && id.is_over(raft)
        {
            reached!("node.take_snapshot.remains_overtaken");
            self.leftover = None;
            out.effects.stage.push(StageOp::Discard);
        }
        // The core decides about a complete snapshot.
        let over = |current: &Transfer| match current.phase {
            _ if current.id.is_pull() => false,
            Phase::Receiving => current.id.is_over(raft),
            Phase::Finishing => current.id.term != raft.term(),
            Phase::Pulled | Phase::Installing => false,
        };
        if let Some(current) = self.current.as_ref().filter(|current| over(current)) {
            reached!(
                "node.take_snapshot.overtaken_by_commit",
                current.id.meta.last.index <= raft.commit()
            );
            reached!(
                "node.take_snapshot.overtaken_by_term",
                current.id.term != raft.term()
            );
            if current.id.meta.last.index <= raft.commit() {
                current.ack(current.staged, SnapshotOutcome::Done, out);
            }
            self.drop_staging(out);
        }
    }

    fn drop_staging(&mut self, out: &mut Outbox) {
        self.current = None;
        out.effects.stage.push(StageOp::Discard);
    }

    /// The staging file has grown or is complete. For a complete one, returns the sender, its term and what
    /// the snapshot covers, for the core.
    pub(crate) fn staged(
        &mut self,
        stage: StreamId,
        len: u64,
        finished: bool,
        out: &mut Outbox,
    ) -> Option<(NodeId, Term, SnapMeta)> {
        let current = self.current.as_mut().filter(|current| current.stage == stage)?;
        current.staged = current.staged.max(len);
        if finished && current.phase == Phase::Finishing {
            if current.id.is_pull() {
                current.phase = Phase::Pulled;
                return None;
            }
            let Identity { from, term, meta, .. } = current.id.clone();
            return Some((from, term, meta));
        }
        current.syncing = false;
        current.sync(out);
        current.ack(current.staged, SnapshotOutcome::More, out);
        None
    }

    /// There is no room for the staging file. A leader learns of it and may begin again. A repair ends its own transfer.
    pub(crate) fn stage_failed(&mut self, stage: StreamId, out: &mut Outbox) {
        let Some(current) = self.current.as_mut().filter(|current| current.stage == stage) else {
            reached!("node.take_snapshot.no_room_for_former");
            return;
        };
        assert_ne!(
            current.phase,
            Phase::Installing,
            "what is being installed was staged and synced"
        );
        reached!("node.take_snapshot.no_room");
        if current.id.is_pull() {
            current.fitted.get_or_insert(current.staged);
            out.effects.stage.push(StageOp::Discard);
            return current.skip(current.phase != Phase::Receiving, out);
        }
        current.ack(0, SnapshotOutcome::Refused, out);
        self.drop_staging(out);
    }

    /// The core has logged the install of the staged snapshot.
    pub(crate) fn installing(&mut self, meta: &SnapMeta) {
        let current = self.current.as_mut().filter(|current| current.id.meta == *meta);
        current.expect("only what was staged is installed").phase = Phase::Installing;
    }

    /// The core was told that the snapshot is complete. If it did not log the install, the snapshot is
    /// useless.
    pub(crate) fn settle(&mut self, raft: &Raft, out: &mut Outbox) {
        let Some(current) = self
            .current
            .as_ref()
            .filter(|current| current.phase == Phase::Finishing)
        else {
            return;
        };
        let had = current.id.meta.last.index <= raft.commit();
        reached!("node.take_snapshot.staged_but_had", had);
        reached!("node.take_snapshot.staged_but_refused", !had);
        let outcome = if had {
            SnapshotOutcome::Done
        } else {
            SnapshotOutcome::Refused
        };
        current.ack(current.staged, outcome, out);
        self.drop_staging(out);
    }

    /// The install is durable. The state machine now restores the staged snapshot.
    pub(crate) fn restore(&mut self, meta: &SnapMeta, out: &mut Outbox) {
        if let Some(current) = &self.current {
            current.ack(current.staged, SnapshotOutcome::Done, out);
        }
        out.effects.machine.push(MachineOp::Restore(meta.clone()));
        out.effects.machine.push(MachineOp::Level(meta.config.level));
    }

    /// The state machine has restored the snapshot.
    pub(crate) fn restored(&mut self) {
        self.current = None;
        self.restoring = false;
    }
}

impl Transfer {
    fn ack(&self, len: u64, outcome: SnapshotOutcome, out: &mut Outbox) {
        ack(self.id.from, self.id.stream, len, outcome, out);
    }

    /// Acknowledges the received pieces without staging them.
    fn skip(&mut self, is_complete: bool, out: &mut Outbox) {
        if is_complete {
            self.phase = Phase::Pulled;
        } else if self.staged < self.received {
            self.staged = self.received;
            self.ack(self.staged, SnapshotOutcome::More, out);
        }
    }

    /// Makes the written pieces durable. There is one sync at a time, so on a slow disk each covers more
    /// pieces.
    fn sync(&mut self, out: &mut Outbox) {
        if self.phase == Phase::Receiving && !self.syncing && self.staged < self.received {
            self.syncing = true;
            out.effects.stage.push(StageOp::Sync { stream: self.stage });
        }
    }
}
