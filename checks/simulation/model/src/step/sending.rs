//! Sends messages and snapshots. A range becomes an Append with its payloads, at once or after they were read
//! from the log. A snapshot has the current state machine. The durable image must justify everything that is
//! sent (S6, S8).
//!
//! The rules for payloads repeat those of the real driver. A range is filled only from the log to which it
//! refers. A waiting range is checked against its epoch. If the log has changed since, it is reported as not
//! sent, and never skipped.

use quorate_base::{LogId, NodeId};
use quorate_raft::{Body, Input, Message, Outgoing, Range, RoleKind, SnapMeta};
use quorate_testkit::raft::{Entry, acknowledged, fill, vote};

use super::Step;
use crate::node::{Cold, Event};
use crate::parcel::{Parcel, What};

impl Step<'_> {
    /// The entries of a current range, with their payloads.
    pub(super) fn fill(&self, range: Range) -> Vec<Entry> {
        fill(self.node.raft.log(), &self.node.bodies, range)
    }

    pub(super) fn send(&mut self, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Message { to, message } => self.post(to, What::Message(message, Vec::new())),
            Outgoing::Append {
                to,
                term,
                range,
                commit,
            } => {
                let job = Cold {
                    to,
                    term,
                    range,
                    commit,
                };
                self.send_append(job);
            }
            Outgoing::Snapshot { to, term } => {
                let (log, machine) = (self.node.raft.log(), self.node.machine);
                // The snapshot has the current state machine. While that is being replaced, it is behind the
                // log's base, and there is nothing to send.
                let Some(last) = log.id_at(machine.applied) else {
                    let what = What::SnapshotDone { term, last: None };
                    let (from, to) = (to, self.node.id());
                    return self.events.push(Event::Sent(Parcel { from, to, what }, None));
                };
                let config = log.config_at(last.index).clone();
                let body = Body::InstallSnapshot { last };
                self.post(to, What::Message(Message { term, body }, Vec::new()));
                let meta = SnapMeta { last, config };
                self.post(to, What::Snapshot { term, meta, machine });
            }
        }
    }

    /// Sends an Append, or lets it wait for its payloads. Later Appends to the same peer then wait too. If
    /// this one does not follow the waiting ones, the core has gone back, and it replaces them all.
    fn send_append(&mut self, job: Cold) {
        let to = job.to;
        let waits = self.node.cold.iter().rev().find(|cold| cold.to == to);
        let follows = |last: &Cold| last.term == job.term && last.range.last == job.range.prev;
        match waits {
            None if !self.cold || job.range.is_empty() => return self.send_filled(job),
            Some(last) if !follows(last) => self.node.cold.retain(|cold| cold.to != to),
            _ => {}
        }
        self.node.cold.push(job);
    }

    fn send_filled(&mut self, job: Cold) {
        let filled = self.fill(job.range);
        let payloads = filled.iter().map(|entry| entry.payload).collect();
        let body = Body::Append {
            prev: job.range.prev,
            entries: filled.into_iter().map(|entry| entry.shape).collect(),
            commit: job.commit,
        };
        let message = Message { term: job.term, body };
        self.post(job.to, What::Message(message, payloads));
    }

    /// The payloads of the oldest Append that waits for `to` have been read.
    pub(super) fn fill_oldest(&mut self, to: NodeId) -> Option<()> {
        let at = self.node.cold.iter().position(|cold| cold.to == to)?;
        let job = self.node.cold[at].clone();
        let raft = &self.node.raft;
        if raft.role() != RoleKind::Leader || raft.term() != job.term {
            self.node.cold.retain(|cold| cold.to != to);
        } else if !raft.log().holds(&job.range) {
            self.node.cold.retain(|cold| cold.to != to);
            let first = job.range.first();
            self.step(Input::NotSent { to, first });
        } else {
            self.node.cold.remove(at);
            self.send_filled(job);
        }
        Some(())
    }

    /// Sends a parcel, after checking that the durable image justifies it (S6, S8).
    pub(super) fn post(&mut self, to: NodeId, what: What) {
        let (from, image) = (self.node.id(), &self.node.image);
        let mut held = None;
        if let What::Message(message, _) = &what {
            image.check_sent(from, message);
            let Message { term, body } = message;
            if let Some(candidate) = vote(from, to, body) {
                assert!(
                    image.hard.term == *term && image.hard.vote == Some(candidate),
                    "n{from} votes for n{candidate} in term {term} before that is durable (S6)"
                );
            }
            held = acknowledged(body).and_then(|index| {
                Some(LogId {
                    term: image.term_at(index)?,
                    index,
                })
            });
        }
        self.events.push(Event::Sent(Parcel { from, to, what }, held));
    }
}
