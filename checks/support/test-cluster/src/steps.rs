//! Steps that run a cluster until something has happened. Scripts and random runs are both built from them.

use std::rc::Rc;

use quorate_base::{Index, NodeId, StateMachine};
use quorate_node::Event;
use quorate_node::event::Token;
use quorate_raft::{Change, Promote};

use crate::failure::{Failure, FailureKind};
use crate::parts::{MS, Nanos};
use crate::process::{Process, Task};
use crate::setup::Open;
use crate::world::{Reply, World};

/// A step that takes longer has stalled.
pub(crate) const LIMIT: Nanos = 60_000 * MS;
/// A log that is not compacted this long after a checkpoint is held back by the state machine.
const COMPACTION_LIMIT: Nanos = 10_000 * MS;
/// How often a membership change is tried. A change of leader can make it fail.
const ATTEMPTS: usize = 10;

pub(crate) fn stalled(what: &str) -> Failure {
    Failure::new(FailureKind::Stalled, &[], format!("timed out waiting for {what}"))
}

impl<S: StateMachine> World<S> {
    pub(crate) fn wait(&mut self, what: &str, done: impl Fn(&World<S>) -> bool) -> Result<(), Failure> {
        if self.run_until(LIMIT, done)? {
            return Ok(());
        }
        Err(stalled(what))
    }

    pub(crate) fn wait_for_reply(&mut self, token: Token) -> Result<Reply<S>, Failure> {
        self.run_until(LIMIT, |world| world.cx.replies.contains_key(&token))?;
        self.cx.replies.remove(&token).ok_or_else(|| stalled("a reply"))
    }

    pub(crate) fn wait_for_leader(&mut self) -> Result<NodeId, Failure> {
        self.run_until(LIMIT, |world| world.leader().is_some())?;
        self.leader()
            .ok_or_else(|| stalled("a leader: a majority must be running and connected"))
    }

    /// Whether all of these members are running and meet the condition.
    fn all(&self, ids: &[NodeId], condition: impl Fn(&Process<S>) -> bool) -> bool {
        ids.iter().all(|id| self.process(*id).is_some_and(&condition))
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Ends all faults.
    pub(crate) fn recover(&mut self) -> Result<(), Failure> {
        self.heal();
        for id in self.ids() {
            self.member(id)?.disk.disarm();
            self.start(id)?;
        }
        Ok(())
    }

    /// Ends all faults, and runs until every member has applied the leader's whole log.
    pub(crate) fn settle(&mut self) -> Result<(), Failure> {
        self.recover()?;
        let ids = self.ids();
        self.wait("all members to catch up", |world| {
            let Some(leader) = world.leader().and_then(|id| world.process(id)) else {
                return false;
            };
            let raft = leader.node.raft();
            let config = raft.config();
            config.learners.is_empty()
                && !config.is_joint()
                && world.all(&ids, |process| process.machine.applied == raft.last())
        })
    }

    /// Makes the jobs of a member urgent until everything that it has applied is durable.
    pub(crate) fn request_checkpoint(&mut self, id: NodeId) -> Result<(), Failure> {
        let machine = &mut self.running(id)?.machine;
        machine.flush_to = Some(machine.applied.index);
        self.cx.at(self.cx.now, id, Task::Machine);
        Ok(())
    }

    pub(crate) fn checkpoint(&mut self, ids: &[NodeId]) -> Result<(), Failure> {
        ids.iter().try_for_each(|id| self.request_checkpoint(*id))?;
        self.wait("urgent jobs to make the state durable", |world| {
            world.all(ids, |process| process.machine.flush_to.is_none())
        })
    }

    /// Asks the leader for a membership change. Returns its index, if it is known to be committed.
    fn change(&mut self, leader: NodeId, change: Change) -> Result<Option<Index>, Failure> {
        let token = self.request(leader, |token, deadline| Event::Reconfigure {
            token,
            changes: vec![change],
            force: false,
            deadline,
        });
        match self.wait_for_reply(token)? {
            Reply::Changed(index) => Ok(index),
            _ => Ok(None),
        }
    }

    /// Adds a member, and waits until it is a voter that has caught up.
    pub(crate) fn join(&mut self, open: Rc<Open<S>>) -> Result<NodeId, Failure> {
        self.settle()?;
        let id = self.add(open, None);
        for _ in 0..ATTEMPTS {
            let leader = self.wait_for_leader()?;
            let change = Change::AddLearner {
                id,
                promote: Promote::WhenCaughtUp,
                about: Box::default(),
            };
            self.change(leader, change)?;
            let leader = self.wait_for_leader()?;
            if self.running(leader)?.node.raft().config().is_member(id) {
                self.cx.report.joins += 1;
                self.settle()?;
                return Ok(id);
            }
        }
        Err(stalled("a member to be added"))
    }

    /// Commits an entry without a command. Changing a member's description has no other effect here.
    fn commit_empty_entry(&mut self) -> Result<Index, Failure> {
        for _ in 0..ATTEMPTS {
            let id = self.wait_for_leader()?;
            let about = self.cx.rng.word().to_le_bytes().into();
            if let Some(index) = self.change(id, Change::Describe { id, about })? {
                return Ok(index);
            }
        }
        Err(stalled("an entry to be committed"))
    }

    /// Has the other running members drop an entry that `isolated` lacks, so that only a snapshot can bring
    /// it up to date. Returns that entry, or `None` if the state machines keep their logs from being
    /// compacted.
    pub(crate) fn leave_behind(&mut self, isolated: NodeId) -> Result<Option<Index>, Failure> {
        // A slow message could otherwise outlast the partition and deliver the entry.
        self.disconnect(isolated);
        let index = self.commit_empty_entry()?;
        let running = self.cx.running.iter().copied();
        let others: Vec<NodeId> = running.filter(|id| *id != isolated).collect();
        self.wait("the majority to catch up", |world| {
            world.all(&others, |process| process.machine.applied.index >= index)
        })?;
        self.checkpoint(&others)?;
        let compacted = self.all(&others, |process| process.machine.durable >= index)
            && self.run_until(COMPACTION_LIMIT, |world| {
                world.all(&others, |process| process.node.raft().log().first() > index)
            })?;
        Ok(compacted.then_some(index))
    }

    pub(crate) fn has_applied(&self, id: NodeId, index: Index) -> bool {
        self.all(&[id], |process| process.machine.applied.index >= index)
    }
}
