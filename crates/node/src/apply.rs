//! Hands committed entries to the state machine: in order, each once, without gaps, in batches of bounded
//! size. Entries that are no longer in memory are read from the log first.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::{Index, LogId};
use quorate_marks::reached;
use quorate_raft::{Log, SnapMeta};

use crate::entry::{Content, Entry};
use crate::event::{MachineOp, ToApply};
use crate::fill::matching_bodies;
use crate::message::RequestId;
use crate::outbox::Outbox;
use crate::proposals::Proposals;
use crate::tail::Tail;

/// Hands committed entries to the state machine.
#[derive(Debug)]
pub(crate) struct Applier {
    /// The state machine has applied entries up to here.
    applied: Index,
    /// The driver was given entries up to here.
    handed: Index,
    /// Entries up to here are committed, so the driver may get them.
    target: Index,
    /// The driver gets no entries after this one, until a repair has opened its view.
    pause: Index,
    /// The state machine is damaged, and gets nothing.
    is_stopped: bool,
    /// The last index and the bytes of each batch that the driver has not reported as applied.
    outstanding: VecDeque<(Index, usize)>,
    /// The read of the log that has not been answered yet.
    reading: Option<u64>,
    /// The snapshot that the state machine is restoring. Nothing is applied meanwhile.
    restoring: Option<LogId>,
    batch_bytes: usize,
}

impl Applier {
    /// A state machine at `applied`.
    pub(crate) fn new(applied: Index, batch_bytes: usize) -> Applier {
        Applier {
            applied,
            handed: applied,
            target: applied,
            pause: Index(u64::MAX),
            is_stopped: false,
            outstanding: VecDeque::new(),
            reading: None,
            restoring: None,
            batch_bytes,
        }
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// The last index that the driver was given.
    pub(crate) fn handed(&self) -> Index {
        self.handed
    }

    /// Entries up to here are committed, and durable in the log.
    pub(crate) fn target(&self) -> Index {
        self.target
    }

    pub(crate) fn pause_at(&mut self, index: Option<Index>) {
        self.pause = index.unwrap_or(Index(u64::MAX));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// The state machine is damaged, and will not finish its work.
    pub(crate) fn stop(&mut self) {
        (self.is_stopped, self.reading, self.restoring) = (true, None, None);
        self.outstanding.clear();
    }

    /// The log will drop the entries up to `index`, so the rebuilt state must include them.
    pub(crate) fn skip_to(&mut self, index: Index) {
        self.handed = self.handed.max(index);
    }

    /// The state machine was rebuilt up to `index`.
    pub(crate) fn resume(&mut self, index: Index) {
        assert!(
            (self.handed..=self.target).contains(&index),
            "a rebuilt state is committed, and not older than the damaged one"
        );
        (self.is_stopped, self.handed) = (false, index);
    }

    /// The last entry that may be handed out now.
    fn end(&self) -> Index {
        self.target.min(self.pause)
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Whether the state machine has entries that it has not reported as applied.
    pub(crate) fn is_applying(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Entries up to `last` may be applied.
    pub(crate) fn allow(&mut self, prev: Index, last: Index) {
        assert_eq!(
            prev, self.target,
            "entries are let through in order, without gaps"
        );
        self.target = last;
    }

    /// The snapshot `meta` will replace the state machine.
    pub(crate) fn restore(&mut self, meta: &SnapMeta) {
        assert!(
            meta.last.index > self.handed,
            "a snapshot is never older than what was applied"
        );
        assert!(self.restoring.is_none(), "one snapshot is taken over at a time");
        self.restoring = Some(meta.last);
        self.handed = meta.last.index;
        self.target = meta.last.index;
        self.reading = None;
    }

    /// The state machine has restored its snapshot.
    pub(crate) fn restored(&mut self, at: LogId) {
        assert_eq!(
            self.restoring.take(),
            Some(at),
            "only the snapshot asked for can be restored"
        );
        self.outstanding.clear();
        self.applied = at.index;
    }

    /// The state machine has applied up to `index`.
    pub(crate) fn on_applied(&mut self, index: Index) {
        assert!(
            index <= self.handed,
            "applied {index}, but only {} was handed out",
            self.handed
        );
        while self.outstanding.pop_front_if(|batch| batch.0 <= index).is_some() {}
        self.applied = self.applied.max(index);
    }

    /// Gives the driver all batches that it may have now.
    pub(crate) fn pump(&mut self, log: &Log, tail: &Tail, proposals: &mut Proposals, out: &mut Outbox) {
        while self.may_go_on(log) {
            let first = self.handed.next();
            let bodies = tail.run(first, self.end(), self.batch_bytes);
            if bodies.is_empty() {
                reached!("node.apply.not_in_memory");
                self.reading = Some(out.read_log(first, self.end(), self.batch_bytes));
                return;
            }
            self.hand_out(log, &bodies, proposals, out);
        }
    }

    fn may_go_on(&self, log: &Log) -> bool {
        let bytes: usize = self.outstanding.iter().map(|batch| batch.1).sum();
        self.handed < self.end()
            && !self.is_stopped
            && self.reading.is_none()
            && self.restoring.is_none()
            && !self.is_overtaken(log)
            && bytes < 2 * self.batch_bytes
    }

    /// Whether a snapshot has replaced the log and covers the next entries. The state machine restores the
    /// snapshot once its install is durable.
    fn is_overtaken(&self, log: &Log) -> bool {
        self.handed < log.base().last.index
    }

    /// The log answered read `id`. Returns false if it was not for the state machine.
    pub(crate) fn on_read(
        &mut self,
        log: &Log,
        id: u64,
        bodies: &Result<Vec<Bytes>, String>,
        proposals: &mut Proposals,
        out: &mut Outbox,
    ) -> bool {
        if self.reading != Some(id) {
            return false;
        }
        self.reading = None;
        if self.is_overtaken(log) {
            reached!("node.apply.read_overtaken_by_install");
            return true;
        }
        if self.handed >= self.end() {
            return true;
        }
        let why = match bodies {
            Ok(bodies) => {
                let bodies = matching_bodies(log, self.handed, self.end(), bodies.clone());
                if !bodies.is_empty() {
                    self.hand_out(log, &bodies, proposals, out);
                    return true;
                }
                "the log returned a different entry"
            }
            Err(why) => why.as_str(),
        };
        reached!("node.apply.unreadable");
        let index = self.handed.next();
        out.effects.fatal = Some(format!("cannot read committed entry {index} from the log: {why}"));
        true
    }

    fn hand_out(&mut self, log: &Log, bodies: &[Bytes], proposals: &mut Proposals, out: &mut Outbox) {
        let mut batch = Vec::with_capacity(bodies.len());
        for body in bodies {
            let index = self.handed.next();
            // Bodies were decoded before they came into the log, so only a memory or disk fault makes this
            // fail.
            let entry = match Entry::decode(body) {
                Ok(entry) if Some(entry.at) == log.id_at(index) => entry,
                other => {
                    reached!("node.apply.not_what_log_has");
                    out.effects.fatal = Some(format!(
                        "committed entry {index} does not match the entry in the log: {other:?}"
                    ));
                    return;
                }
            };
            batch.push(to_apply(entry, proposals, out));
            self.handed = index;
        }
        self.outstanding
            .push_back((self.handed, bodies.iter().map(Bytes::len).sum()));
        out.effects.machine.push(MachineOp::Apply(batch));
    }
}

fn to_apply(entry: Entry, proposals: &mut Proposals, out: &mut Outbox) -> ToApply {
    let at = entry.at;
    let (request, command, level): (Option<RequestId>, _, _) = match entry.content {
        Content::Command { request, command } => (Some(request), Some(command), None),
        Content::Config(config) => (None, None, Some(config.level)),
        Content::Noop => (None, None, None),
    };
    let token = proposals.committed(at, request, out);
    ToApply {
        at,
        command,
        token,
        level,
    }
}
