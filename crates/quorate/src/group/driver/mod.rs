//! The driver: one task that orders all events for the node and carries out the node's effects. It decides
//! nothing about Raft.
//!
//! The driver alternates between waiting and taking a [`turn`]. A turn steps the node through all [`inputs`] and
//! [`requests`], and then carries out the effects: messages go to the peers' queues, writes to the disk thread,
//! answers to the callers. So one write and one sync serve all inputs of a turn, and messages leave while the disk
//! works. Commands and reads go to the state [`machine`], which works on them between turns or on another thread.
//! A turn never waits for it.
//!
//! [`Driver`] only dispatches. Each activity that spans several turns has a type of its own, such as
//! [`RepairDriver`] and [`WitnessDriver`], and reaches the node and its surroundings through the [`Context`].

mod attachment;
mod context;
mod history;
mod inputs;
mod install;
mod machine;
mod members;
mod observer;
mod outgoing;
mod pace;
mod read_queue;
mod repair;
mod replies;
mod requests;
mod slice;
mod state_check;
mod status;
mod stop;
mod transfer;
mod turn;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::{NodeId, StateMachine};
use quorate_node::Node;
use quorate_node::event::{Event, MachineOp, Nanos};
use tokio::time::Instant;

use crate::config::Config;
use crate::error::Fatal;
use crate::group::handle::Shared;
use crate::host::disk_thread::DiskThread;
use crate::host::work::catch_task_panic;
pub(crate) use attachment::{Attachment, HostedReplica, Root};
use context::Context;
use install::Install;
pub(crate) use machine::{DirectoryGuard, Machine, Sharing};
use repair::RepairDriver;
use requests::HeldRequests;
pub(crate) use slice::Slice;
use state_check::StateCheck;
use stop::{Removal, Stop};
use witness::WitnessDriver;

/// After a pause of the process, the driver polls the network at most this many times.
const MAX_DRAIN_POLLS: usize = 64;

/// The network counts as drained when this many polls in a row find nothing.
const QUIET_POLLS: usize = 3;

/// The parts of a driver.
pub(crate) struct Parts<'a, S: StateMachine> {
    pub config: &'a Config,
    pub node: Node,
    pub machine: Machine<S>,
    pub attachment: Attachment,
    /// The members' addresses from other sources than the log.
    pub known_addresses: BTreeMap<NodeId, Vec<String>>,
    pub shared: Arc<Shared<S>>,
    pub began: Instant,
}

/// See the module.
pub(crate) struct Driver<S: StateMachine> {
    held: HeldRequests<S>,
    cx: Context<S>,
    state_check: StateCheck,
    repair: RepairDriver,
    install: Install,
    witness: WitnessDriver,
    removal: Option<Removal>,
    /// Last, so that the fields above send their answers before the mailboxes close.
    _closing: Closing<S>,
}

/// Answers all waiting callers when the driver ends, also by a panic.
struct Closing<S: StateMachine>(Arc<Shared<S>>);

impl<S: StateMachine> Drop for Closing<S> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<S: StateMachine> Driver<S> {
    pub(crate) fn new(parts: Parts<'_, S>) -> Box<Driver<S>> {
        let shared = parts.shared.clone();
        let mut driver = Box::new(Driver {
            held: HeldRequests(Vec::new()),
            cx: Context::new(parts),
            state_check: StateCheck::default(),
            repair: RepairDriver::default(),
            install: Install::default(),
            witness: WitnessDriver::default(),
            removal: None,
            _closing: Closing(shared),
        });
        let cx = &mut driver.cx;
        status::publish_level(cx);
        driver.repair.resume(cx);
        cx.shared.status.send_replace(status::current(cx));
        driver
    }

    /// Runs the node until it stops or fails. `first` is carried out before everything else.
    pub(crate) async fn run(mut self: Box<Self>, first: Vec<MachineOp>) -> Result<(), Fatal> {
        let access = self.cx.shared.log.clone();
        let result = catch_task_panic(self.run_turns(first)).await;
        self.repair.record_last_damage(&mut self.cx, result.is_err());
        result?;
        if let Some(_log) = self.into_log() {
            access.linger().await;
        }
        Ok(())
    }

    /// Closes everything but the log of group 0. Unboxed, the driver would enlarge the task of every replica.
    fn into_log(self: Box<Self>) -> Option<DiskThread> {
        match self.cx.attachment {
            Attachment::Root(root) => Some(root.into_log()),
            // Left in place, so that its farewells follow its callers' answers.
            Attachment::Hosted(_) => None,
        }
    }

    async fn run_turns(&mut self, first: Vec<MachineOp>) -> Result<(), Fatal> {
        self.cx.update_retention();
        for op in first {
            self.cx.machine.carry_out(op, &mut self.cx.replies);
        }
        // The first event starts the node's clock.
        self.cx.node.step(self.cx.now(), Event::Wake);
        loop {
            let now = self.turn()?;
            if let Err(fatal) = self.check_may_continue(now) {
                // The others must still get this member's last messages, such as its hash or its history.
                let was_leader = self.removal.as_ref().is_some_and(|removal| removal.was_leader);
                let linger = was_leader.then_some(self.cx.shared.election);
                self.cx.attachment.close_connections(linger).await;
                return Err(fatal);
            }
            if self.cx.stop == Stop::Done {
                return Ok(());
            }
            self.wait(now).await;
        }
    }

    /// Fails if the state has diverged beyond repair, the log is contradicted, or this member has been removed.
    fn check_may_continue(&mut self, now: Nanos) -> Result<(), Fatal> {
        let cx = &mut self.cx;
        self.state_check.judge(cx, now, &mut self.repair)?;
        self.repair.history.check()?;
        match &self.removal {
            Some(removal) if removal.is_complete(cx, now) => Err(Fatal::Removed),
            _ => Ok(()),
        }
    }

    /// Waits until there is something to do. The last turn began at `turned_at`.
    async fn wait(&mut self, turned_at: Nanos) {
        let cx = &mut self.cx;
        cx.attachment.send_commits(cx.machine.applies_inline()).await;
        if std::mem::take(&mut cx.again) {
            tokio::task::yield_now().await;
            let late = |deadline| cx.now() > deadline + cx.heartbeat;
            if cx.node.next_deadline().is_some_and(late) {
                self.drain_network().await;
            }
            return;
        }
        let deadlines = [
            cx.node.next_deadline(),
            cx.stop.deadline(),
            self.install.deadline(),
            self.removal.as_ref().map(|removal| removal.deadline),
            cx.machine.next_deadline(),
            cx.replies.next_deadline(),
            cx.attachment.next_deadline(),
        ];
        let Some(deadline) = deadlines.into_iter().flatten().min() else {
            return cx.shared.inbox.ready().await;
        };
        let inbound = attachment::wait(cx, turned_at, deadline).await;
        let is_late = cx.now() > deadline + cx.heartbeat;
        if let Some(inbound) = inbound {
            inputs::take_frames(cx, inbound);
        }
        if is_late {
            self.drain_network().await;
        }
    }

    /// Takes the peers' messages after a pause of the whole process, before any timer fires. Otherwise a
    /// follower would campaign against a leader that never stopped sending.
    async fn drain_network(&mut self) {
        let mut quiet = 0;
        for _ in 0..MAX_DRAIN_POLLS {
            self.cx.attachment.poll_sockets().await;
            let found = inputs::take_waiting_frames(&mut self.cx);
            quiet = if found { 0 } else { quiet + 1 };
            if quiet == QUIET_POLLS {
                return;
            }
        }
    }
}
