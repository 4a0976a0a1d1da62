//! One simulated cluster: its members, the network between them, and the queue of their future tasks. Time
//! jumps from one task to the next. All randomness comes from the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use quorate_base::{GroupId, Index, NodeId, StateMachine, Term};
use quorate_node::Event;
use quorate_node::event::Token;
use quorate_node::groups::Command;
use quorate_raft::{Membership, RoleKind};

use crate::failure::{Failure, FailureKind, Stop};
use crate::history::{History, Projection};
use crate::machine::Trap;
use crate::parts::disk::SimDisk;
use crate::parts::net::{NetParams, Network};
use crate::parts::rng::Rng;
use crate::parts::{MS, Nanos};
use crate::process::{Process, Task};
use crate::report::Report;
use crate::setup::{Open, TestCluster};

/// A request fails after this time.
const REQUEST_TIMEOUT: Nanos = 10_000 * MS;

/// The end of a request.
pub(crate) enum Reply<S: StateMachine> {
    Output(S::Output),
    Readable,
    /// The index of a membership change, if it is known to be committed.
    Changed(Option<Index>),
    Failed(quorate_node::Failure),
}

/// What the members share.
pub(crate) struct Context<S: StateMachine> {
    pub now: Nanos,
    pub rng: Rng,
    pub net: Network,
    pub running: BTreeSet<NodeId>,
    /// For one of many groups: its ID, the host of each replica that it has had, and its commands for the catalog.
    pub group: GroupId,
    pub hosts: BTreeMap<NodeId, NodeId>,
    pub commands: Vec<Command>,
    pub history: History,
    pub report: Report,
    pub replies: BTreeMap<Token, Reply<S>>,
    pub compare_states: Option<Rc<Projection<S>>>,
    pub compare_outputs: Option<Rc<Projection<S::Output>>>,
    /// The most disk operations that a job and a restore have taken.
    pub operations: BTreeMap<Trap, u64>,
    /// By time, and then in the order in which they were scheduled.
    tasks: BTreeMap<(Nanos, u64), (NodeId, Box<Task>)>,
    /// Numbers tasks and requests.
    counter: u64,
    last_leader: Option<(NodeId, Term)>,
}

impl<S: StateMachine> Context<S> {
    pub(crate) fn at(&mut self, at: Nanos, id: NodeId, task: Task) {
        self.counter += 1;
        self.tasks.insert((at, self.counter), (id, Box::new(task)));
    }

    pub(crate) fn after(&mut self, delay: Range<Nanos>, id: NodeId, task: Task) {
        let at = self.now + self.rng.within(delay);
        self.at(at, id, task);
    }

    pub(crate) fn note_leader(&mut self, id: NodeId, term: Term) {
        if self.last_leader.is_none_or(|last| last.1 < term) {
            let before = self.last_leader.replace((id, term));
            self.report.leader_changes += u64::from(before.is_some_and(|last| last.0 != id));
        }
    }
}

/// A member, which outlives its processes.
pub(crate) struct Member<S> {
    pub disk: SimDisk,
    pub open: Rc<Open<S>>,
    pub process: Option<Box<Process<S>>>,
    founding: Option<Membership>,
    /// The state machine's durable index at the last crash.
    promised: Option<Index>,
}

pub(crate) struct World<S: StateMachine> {
    pub members: BTreeMap<NodeId, Member<S>>,
    pub cx: Context<S>,
    /// The first failed check. Nothing runs after it.
    pub failed: Option<Failure>,
}

impl<S: StateMachine> World<S> {
    /// The founding members, not started yet.
    pub(crate) fn new(setup: &TestCluster<S>, seed: u64) -> World<S> {
        let mut rng = Rng::new(seed);
        let params = NetParams {
            stream: true,
            min_delay: MS / 10,
            max_delay: rng.log_within(MS..10 * MS),
            slow: 10_000,
            drop: 0,
            duplicate: 0,
            bytes: false,
            garble: 0,
        };
        let cx = Context {
            now: 0,
            net: Network::new(&[], params, rng.fork()),
            rng,
            running: BTreeSet::new(),
            group: GroupId::ZERO,
            hosts: BTreeMap::new(),
            commands: Vec::new(),
            history: History::default(),
            report: Report {
                seeds: 1,
                ..Report::default()
            },
            replies: BTreeMap::new(),
            compare_states: setup.compare_states.clone(),
            compare_outputs: setup.compare_outputs.clone(),
            operations: BTreeMap::new(),
            tasks: BTreeMap::new(),
            counter: 0,
            last_leader: None,
        };
        let mut world = World {
            members: BTreeMap::new(),
            cx,
            failed: None,
        };
        let founding = Membership::of((1..=setup.members as u64).map(NodeId));
        for _ in 0..setup.members {
            world.add(setup.open.clone(), Some(founding.clone()));
        }
        world
    }

    pub(crate) fn next_id(&self) -> NodeId {
        NodeId(self.members.len() as u64 + 1)
    }

    /// Adds a member with an empty disk, not started yet.
    pub(crate) fn add(&mut self, open: Rc<Open<S>>, founding: Option<Membership>) -> NodeId {
        let id = self.next_id();
        self.insert(id, open, founding);
        id
    }

    pub(crate) fn insert(&mut self, id: NodeId, open: Rc<Open<S>>, founding: Option<Membership>) {
        let member = Member {
            disk: SimDisk::new(self.cx.rng.fork()),
            open,
            process: None,
            founding,
            promised: None,
        };
        self.members.insert(id, member);
        self.cx.net.add(id);
    }

    pub(crate) fn member(&mut self, id: NodeId) -> Result<&mut Member<S>, Failure> {
        let missing = || Failure::new(FailureKind::Usage, &[id], format!("there is no member {id}"));
        self.members.get_mut(&id).ok_or_else(missing)
    }

    pub(crate) fn process(&self, id: NodeId) -> Option<&Process<S>> {
        self.members.get(&id)?.process.as_deref()
    }

    /// Like [`process`](World::process), for a step that needs the member to run.
    pub(crate) fn running(&mut self, id: NodeId) -> Result<&mut Process<S>, Failure> {
        let down = || Failure::new(FailureKind::Usage, &[id], format!("member {id} is not running"));
        self.member(id)?.process.as_deref_mut().ok_or_else(down)
    }

    /// Starts a member, unless it is running.
    pub(crate) fn start(&mut self, id: NodeId) -> Result<(), Failure> {
        let Some(member) = self
            .members
            .get_mut(&id)
            .filter(|member| member.process.is_none())
        else {
            return Ok(());
        };
        let (open, founding) = (&*member.open, member.founding.clone());
        match Process::boot(id, &member.disk, open, founding, member.promised, &mut self.cx) {
            Ok(process) => {
                member.process = Some(Box::new(process));
                self.cx.report.restarts += u64::from(member.promised.is_some());
                self.cx.running.insert(id);
                Ok(())
            }
            Err(stop) => self.stop(id, stop),
        }
    }

    /// Cuts the power of a member.
    pub(crate) fn crash(&mut self, id: NodeId) {
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        let (cx, report) = (&mut self.cx, member.disk.crash());
        cx.report.crashes += 1;
        cx.report.lossy_crashes += u64::from(report.lost + report.lost_names > 0);
        if let Some(process) = member.process.take() {
            member.promised = Some(process.machine.durable);
            // A real crash runs no destructor. Here it runs without a disk, which may make it panic.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(process)));
        }
        cx.running.remove(&id);
        cx.tasks.retain(|_, task| task.0 != id);
        self.disconnect(id);
    }

    /// Closes the connections of a member, and loses the messages in flight on them.
    pub(crate) fn disconnect(&mut self, id: NodeId) {
        let cx = &mut self.cx;
        for &peer in self.members.keys().filter(|peer| **peer != id) {
            for (from, to) in [(id, peer), (peer, id)] {
                if cx.net.reset((from, to)) && cx.running.contains(&from) {
                    cx.at(cx.now, from, Task::Step(Event::LinkDown(to)));
                }
            }
        }
    }

    pub(crate) fn stop(&mut self, id: NodeId, stop: Stop) -> Result<(), Failure> {
        match stop {
            Stop::PowerLoss => {
                self.cx.report.interrupted_writes += 1;
                self.crash(id);
                Ok(())
            }
            Stop::Failed(failure) => Err(self.failed.insert(failure).clone()),
        }
    }

    /// Separates `side` from the other members. This replaces an earlier partition.
    pub(crate) fn partition(&mut self, side: &[NodeId]) {
        self.cx.net.cut(|(a, b)| side.contains(&a) != side.contains(&b));
        self.cx.report.partitions += u64::from(self.cx.net.severed().next().is_some());
    }

    pub(crate) fn heal(&mut self) {
        self.cx.net.cut(|_| false);
    }

    /// Sends a request to a member. `event` gets its token and its deadline.
    pub(crate) fn request(&mut self, id: NodeId, event: impl FnOnce(Token, Nanos) -> Event) -> Token {
        let cx = &mut self.cx;
        cx.counter += 1;
        let token = cx.counter;
        cx.at(cx.now, id, Task::Step(event(token, cx.now + REQUEST_TIMEOUT)));
        token
    }

    /// The leader that a connected majority follows, once it has committed an entry of its term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let (id, term) = self.cx.last_leader?;
        let raft = self.process(id)?.node.raft();
        let follows = |voter: &&NodeId| {
            let is_linked = |pair| self.cx.net.link(pair).is_none_or(|link| link.up && !link.cut);
            let peer = self.process(**voter).map(|process| process.node.raft());
            peer.is_some_and(|peer| peer.term() == term && peer.leader() == Some(id))
                && is_linked((id, **voter))
                && is_linked((**voter, id))
        };
        let voters = &raft.config().voters;
        let leads = raft.role() == RoleKind::Leader
            && raft.log().id_at(raft.commit()).is_some_and(|at| at.term == term)
            && voters.iter().filter(follows).count() > voters.len() / 2;
        leads.then_some(id)
    }

    /// Runs until `done` or for `limit`, whichever comes first. Returns whether `done` holds.
    pub(crate) fn run_until(
        &mut self,
        limit: Nanos,
        done: impl Fn(&World<S>) -> bool,
    ) -> Result<bool, Failure> {
        let end = self.cx.now.saturating_add(limit);
        while !done(self) {
            let Some((id, task)) = self.next_task(end) else {
                self.cx.now = end;
                return Ok(false);
            };
            let process = self
                .members
                .get_mut(&id)
                .and_then(|member| member.process.as_mut());
            if let Some(Err(stop)) = process.map(|process| process.run(task, &mut self.cx)) {
                self.stop(id, stop)?;
            }
        }
        Ok(true)
    }

    pub(crate) fn run_for(&mut self, time: Nanos) -> Result<(), Failure> {
        self.run_until(time, |_| false).map(drop)
    }

    /// Advances the time to the next task or deadline, unless that is after `end`.
    fn next_task(&mut self, end: Nanos) -> Option<(NodeId, Task)> {
        let (mut next, mut wakes) = (end.saturating_add(1), None);
        for (id, member) in &self.members {
            if let Some(process) = &member.process
                && let Some(at) = process.wake_at
                && at < next
            {
                (next, wakes) = (at, Some(*id));
            }
        }
        let first = self.cx.tasks.first_entry();
        if let Some(first) = first.filter(|first| first.key().0 <= next.min(end)) {
            let ((at, _), (id, task)) = first.remove_entry();
            self.cx.now = at;
            return Some((id, *task));
        }
        let id = wakes?;
        self.cx.now = next;
        Some((id, Task::Step(Event::Wake)))
    }
}
