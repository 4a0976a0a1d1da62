//! Linearizable reads (§6.4). The core gives each read an index, and the read waits here until the state
//! machine has applied it. Without a leader, reads that may be forwarded wait for one, and the others fail.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::Index;
use quorate_marks::reached;
use quorate_raft::{Input, Raft, Refused};

use crate::event::{Failure, Nanos, Reason, Token};
use crate::outbox::Outbox;

/// The reads under way.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The last number given to a read.
    last: u64,
    live: BTreeMap<u64, Pending>,
    due: BTreeSet<(Nanos, u64)>,
    /// Reads that wait for their index to be applied.
    waiting: BTreeSet<(Index, u64)>,
    /// Reads that wait for a leader.
    held: BTreeSet<u64>,
    /// The conflict keys of the reads that depend only on some commands.
    keys: BTreeMap<u64, Vec<u64>>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    token: Token,
    forward: bool,
    deadline: Nanos,
    index: Option<Index>,
}

impl Reads {
    /// Takes a new read. `leased` is the index at which this leader may serve it by its lease, without a
    /// confirmation round.
    pub(crate) fn read(
        &mut self,
        (token, forward, deadline): (Token, bool, Nanos),
        leased: Option<Index>,
        applied: Index,
        out: &mut Outbox,
    ) {
        self.last += 1;
        self.live.insert(
            self.last,
            Pending {
                token,
                forward,
                deadline,
                index: None,
            },
        );
        self.due.insert((deadline, self.last));
        match leased {
            // A read without `forward` asks whether this node leads. Only a round confirms that, not the
            // clock.
            Some(index) if forward => {
                reached!("node.read.by_lease");
                self.answered(self.last, Ok(index), applied, out);
            }
            _ => out.inputs.push(Input::Read {
                token: self.last,
                forward,
            }),
        }
    }

    /// The next read depends only on the commands with these conflict keys.
    pub(crate) fn restrict_next(&mut self, keys: Vec<u64>) {
        self.keys.insert(self.last + 1, keys);
    }

    /// The conflict keys of a read, if it is restricted.
    pub(crate) fn keys(&self, id: u64) -> Option<&[u64]> {
        self.keys.get(&id).map(Vec::as_slice)
    }

    /// The core answers a read. It may have passed its deadline meanwhile.
    pub(crate) fn answered(
        &mut self,
        id: u64,
        result: Result<Index, Refused>,
        applied: Index,
        out: &mut Outbox,
    ) {
        let Some(pending) = self.live.get_mut(&id) else {
            reached!("node.read.expired_already");
            return;
        };
        match result {
            Ok(index) if index <= applied => self.finish(id, Ok(()), out),
            Ok(index) => {
                reached!("node.read.waits_for_apply");
                pending.index = Some(index);
                self.waiting.insert((index, id));
            }
            Err(_) if pending.forward => {
                reached!("node.read.held_for_leader");
                self.held.insert(id);
            }
            Err(Refused::NotLeader(None)) => {
                reached!("node.read.nobody_leads");
                self.finish(id, Err(Failure::NotDone(Reason::NoLeader)), out);
            }
            Err(_) => {
                reached!("node.read.another_leads");
                self.finish(id, Err(Failure::NotDone(Reason::LeaderChanged)), out);
            }
        }
    }

    /// The state machine has applied up to `applied`.
    pub(crate) fn applied(&mut self, applied: Index, out: &mut Outbox) {
        while let Some((_, id)) = self.waiting.first().copied().filter(|first| first.0 <= applied) {
            self.finish(id, Ok(()), out);
        }
    }

    /// Called after the core's effects were taken. Held reads go to the core as soon as a leader is known.
    /// The core then refuses none of them.
    pub(crate) fn update(&mut self, raft: &Raft, out: &mut Outbox) {
        if raft.leader().is_some() {
            let ids = std::mem::take(&mut self.held);
            out.inputs
                .extend(ids.into_iter().map(|token| Input::Read { token, forward: true }));
        }
    }

    /// Fails the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Nanos, out: &mut Outbox) {
        while let Some((_, id)) = self.due.first().copied().filter(|first| first.0 <= now) {
            let why = if self.held.contains(&id) {
                Reason::NoLeader
            } else {
                Reason::Timeout
            };
            reached!("node.read.expired_without_leader", why == Reason::NoLeader);
            reached!("node.read.expired", why == Reason::Timeout);
            self.finish(id, Err(Failure::NotDone(why)), out);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        self.due.first().map(|first| first.0)
    }

    fn finish(&mut self, id: u64, result: Result<(), Failure>, out: &mut Outbox) {
        let pending = self.live.remove(&id).expect("a read is answered once");
        self.due.remove(&(pending.deadline, id));
        self.held.remove(&id);
        self.keys.remove(&id);
        if let Some(index) = pending.index {
            self.waiting.remove(&(index, id));
        }
        out.effects.reads.push((pending.token, result));
    }
}
