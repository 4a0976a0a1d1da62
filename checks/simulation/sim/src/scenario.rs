//! Clusters whose faults a test chooses, for exact expectations. There are no random faults and no clients of
//! their own, but the machines, links, disks and checks are those of every run.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::{Index, NodeId, Term};
use quorate_kv::{Command, PutRequest};
use quorate_node::event::{ChangeError, Event};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_raft::{Change, Membership, Priority, Promote, RoleKind};

use crate::clients::read_all;
use crate::coverage::Kind;
use crate::failure::Failure;
use crate::finish::Report;
use crate::history::{Action, Outcome};
use crate::net::Pair;
use crate::operator::about;
use crate::params::{MS, NetParams, Params, SEC};
use crate::plan::{Fault, Strike, When};
use crate::trace::{Nanos, View};
use crate::world::World;

/// A cluster that a test controls.
pub struct Scenario {
    pub(crate) world: World,
}

impl Scenario {
    /// A healthy cluster of `nodes` nodes: links of about a millisecond that lose nothing, quick disks, and
    /// an election timeout of a second.
    pub fn new(nodes: u64, seed: u64) -> Scenario {
        Scenario::of(Params {
            nodes,
            heartbeat: 100 * MS,
            election: SEC,
            drift: vec![0; nodes as usize],
            net: NetParams {
                stream: true,
                min_delay: 200 * crate::params::US,
                max_delay: 2 * MS,
                slow: 0,
                drop: 0,
                duplicate: 0,
                bytes: true,
                garble: 0,
            },
            min_disk: MS / 2,
            max_disk: 2 * MS,
            clients: 1,
            watch_clients: 0,
            clock_error: 20_000,
            churn: None,
            leases: false,
            priorities: false,
            features: FEATURE_LEVEL,
            plan: Vec::new(),
            operations: 0,
            ..Params::draw(seed)
        })
    }

    /// A cluster with these parameters, but without clients of its own.
    pub fn of(params: Params) -> Scenario {
        let view = match std::env::var_os("QUORATE_TRACE") {
            Some(_) => View::Lines,
            None => View::Hash,
        };
        let mut world = World::new(params, view);
        world.silent = true;
        Scenario { world }
    }

    /// Like [`new`](Scenario::new), with changed parameters.
    pub fn with(nodes: u64, seed: u64, change: impl FnOnce(&mut Params)) -> Scenario {
        let mut params = Scenario::new(nodes, seed).world.params.clone();
        change(&mut params);
        Scenario::of(params)
    }

    /// Sets a node's priority, before its process starts.
    pub fn prefer(&mut self, id: NodeId, priority: Priority) {
        self.world.host(id).priority = priority;
    }

    /// Asks a leader to transfer leadership.
    pub fn transfer(&mut self, from: NodeId, to: NodeId) -> Result<(), Failure> {
        self.world.step_node(from, Event::Transfer(Some(to)))
    }

    /// The last committed configuration.
    pub fn config(&self) -> &Membership {
        self.world.checker.commits().config()
    }

    /// A new member for [`change`](Scenario::change). Its machine is created when the change is done.
    pub fn newcomer(&mut self, promote: Promote) -> (NodeId, Change) {
        let id = self.world.operator.new_member();
        let about = about(id);
        (id, Change::AddLearner { id, promote, about })
    }

    /// Requests a membership change from `at`, and waits for its result.
    pub fn change(
        &mut self,
        at: NodeId,
        changes: Vec<Change>,
        force: bool,
    ) -> Result<Result<Index, ChangeError>, Failure> {
        self.ask_change(at, changes, force);
        self.until(60 * SEC, "end of a change", |scenario| {
            scenario.changed().is_some()
        })?;
        Ok(self.changed().expect("just seen"))
    }

    /// Requests a membership change from `at`.
    pub fn ask_change(&mut self, at: NodeId, changes: Vec<Change>, force: bool) {
        self.world.reconfigure(at, changes, force);
    }

    /// The result of the last requested change.
    pub fn changed(&self) -> Option<Result<Index, ChangeError>> {
        self.world.operator.last
    }

    /// Whether a node's process runs.
    pub fn is_running(&self, id: NodeId) -> bool {
        let host = self.world.hosts.get(&id);
        host.is_some_and(|host| host.process.is_some())
    }

    /// Replaces a member's machine by one with an empty disk.
    pub fn wipe(&mut self, id: NodeId) {
        self.world.wipe(id);
    }

    /// Brings the member's own machine back.
    pub fn unwipe(&mut self) -> Result<(), Failure> {
        self.world.remove_impostor()
    }

    /// From now on, listeners accept every peer, whatever they know of it.
    pub fn skip_identity_checks(&mut self) {
        self.world.skips_identity_checks = true;
    }

    /// From now on, leaders renew leases without a confirmation round.
    pub fn skip_lease_confirmation(&mut self) {
        self.world.skips_lease_confirmation = true;
    }

    /// Cuts a node's power, flips bits of its log, and starts it again.
    pub fn rot(&mut self, id: NodeId, flips: u64) {
        let plan = &mut self.world.params.plan;
        plan.push(Strike {
            at: self.world.now,
            when: When::Now,
            fault: Fault::BitRot { flips },
        });
        let number = plan.len() - 1;
        self.world.rot(number, id, flips);
    }

    /// The count of a kind.
    pub fn met(&self, kind: Kind) -> u64 {
        self.world.coverage.count(kind)
    }

    /// The election timeout T.
    pub fn election(&self) -> Nanos {
        self.world.params.election
    }

    /// The virtual time.
    pub fn now(&self) -> Nanos {
        self.world.now
    }

    /// Lets `time` pass.
    pub fn run(&mut self, time: Nanos) -> Result<(), Failure> {
        let end = self.world.now + time;
        while self.world.step(end)? {}
        Ok(())
    }

    /// Lets time pass until `done` is true, at most `time`.
    pub fn until(
        &mut self,
        time: Nanos,
        what: &str,
        done: impl Fn(&Scenario) -> bool,
    ) -> Result<(), Failure> {
        let end = self.world.now + time;
        while !done(self) {
            if !self.world.step(end)? {
                return Err(Failure::Liveness(format!("no {what} within {time} ns")));
            }
        }
        Ok(())
    }

    /// Waits for a leader that all running members follow, and returns it.
    pub fn elect(&mut self) -> Result<NodeId, Failure> {
        self.until(20 * self.election(), "leader", |scenario| scenario.world.is_led())?;
        Ok(self.leader().expect("just elected"))
    }

    /// Waits for a leader other than `old`, and returns it.
    pub fn await_successor(&mut self, old: NodeId, time: Nanos) -> Result<NodeId, Failure> {
        self.until(time, "successor", |scenario| {
            scenario.leader().is_some_and(|id| id != old)
        })?;
        Ok(self.leader().expect("just seen"))
    }

    /// Waits until a learner is a voter.
    pub fn await_promotion(&mut self, id: NodeId, time: Nanos) -> Result<(), Failure> {
        self.until(time, "promotion", |scenario| {
            scenario.config().voters.contains(&id)
        })
    }

    /// The running leader of the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        self.world.leader()
    }

    /// Whether a node leads.
    pub fn leads(&self, id: NodeId) -> bool {
        let process = self.world.hosts[&id].process.as_ref();
        process.is_some_and(|process| process.node.raft().role() == RoleKind::Leader)
    }

    /// A running node's term.
    pub fn term(&self, id: NodeId) -> Term {
        let process = self.world.hosts[&id].process.as_ref();
        process.expect("it is running").node.raft().term()
    }

    /// The highest term of a running node.
    pub fn highest_term(&self) -> Term {
        let running = self.world.running();
        running
            .into_iter()
            .map(|id| self.term(id))
            .max()
            .unwrap_or_default()
    }

    /// All nodes there are.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.world.hosts.keys().copied().collect()
    }

    /// All nodes except `id`.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|other| *other != id).collect()
    }

    /// The links between `id` and all other nodes, in both directions.
    pub fn links_of(&self, id: NodeId) -> BTreeSet<Pair> {
        let others = self.others(id).into_iter();
        others.flat_map(|other| [(id, other), (other, id)]).collect()
    }

    /// Cuts these links and mends all others. The connections stay open until a node gives them up.
    pub fn cut(&mut self, severed: &BTreeSet<Pair>) {
        self.world.net.cut(|pair| severed.contains(&pair));
    }

    /// Mends all links.
    pub fn mend(&mut self) {
        self.world.net.cut(|_| false);
    }

    /// Stalls this node's disk until [`free_disk`](Scenario::free_disk).
    pub fn stall_disk(&mut self, id: NodeId) {
        self.world.stall_disk(id, 3600 * SEC);
    }

    /// Ends the stall of the node's disk. Its last operations are done late.
    pub fn free_disk(&mut self, id: NodeId) {
        self.world.free_disk(id);
    }

    /// This node's state machine does no work for a while, as during a long command.
    pub fn stall_machine(&mut self, id: NodeId, lasts: Nanos) {
        self.world.stall_machine(id, lasts);
    }

    /// Cuts a node's power for a while.
    pub fn crash(&mut self, id: NodeId, down: Nanos) {
        self.world.end(id, true, down);
    }

    /// Kills a node's process for a while. Its machine reports that no process listens.
    pub fn kill(&mut self, id: NodeId, down: Nanos) {
        self.world.end(id, false, down);
    }

    /// Pauses a node's process for a while. Messages wait for it.
    pub fn pause(&mut self, id: NodeId, lasts: Nanos) {
        self.world.pause(id, lasts);
    }

    /// Waits until a leader's next heartbeat is at least half an interval away.
    pub fn await_pause_in_heartbeats(&mut self, leader: NodeId) -> Result<(), Failure> {
        self.until(self.election(), "pause in the heartbeats", |scenario| {
            let (world, host) = (&scenario.world, &scenario.world.hosts[&leader]);
            let next = host.process.as_ref().and_then(|it| it.node.next_deadline());
            next.is_some_and(|next| host.global(next) >= world.now + world.params.heartbeat / 2)
        })
    }

    /// Tells a node that the process of another is gone. This may be false.
    pub fn hint(&mut self, id: NodeId, gone: NodeId) -> Result<(), Failure> {
        self.world.step_node(id, Event::Gone(gone))
    }

    /// Sends a write to `id`. Returns the number of the call.
    pub fn write(&mut self, id: NodeId) -> usize {
        let call = self.world.calls.len();
        let put = PutRequest {
            key: Bytes::from(format!("key{call:02}")),
            value: Bytes::from(format!("v{call}")),
            ..PutRequest::default()
        };
        self.world.ask(0, id, Action::Write(Command::Put(put)));
        call
    }

    /// Sends a linearizable read of all keys to `id`. Returns the number of the call.
    pub fn read(&mut self, id: NodeId) -> usize {
        let call = self.world.calls.len();
        self.world.ask(0, id, read_all());
        call
    }

    /// Asks `id` for a lease of `ttl` seconds. Returns the number of the call.
    pub fn grant(&mut self, id: NodeId, lease: i64, ttl: i64) -> usize {
        let call = self.world.calls.len();
        let grant = Command::grant(lease, ttl);
        self.world.ask(0, id, Action::Write(grant));
        call
    }

    /// Asks `id` to revoke a lease. Returns the number of the call.
    pub fn revoke(&mut self, id: NodeId, lease: i64) -> usize {
        let call = self.world.calls.len();
        let revoke = Command::LeaseRevoke {
            id: lease,
            expiry: None,
        };
        self.world.ask(0, id, Action::Write(revoke));
        call
    }

    /// Asks `id` to renew a lease, with a long timeout. Returns the number of the call.
    pub fn renew(&mut self, id: NodeId, lease: i64) -> usize {
        let call = self.world.calls.len();
        self.world.clients[0].become_patient();
        self.world.ask(0, id, Action::Renew { lease });
        call
    }

    /// The outcome of a call; `None` while it is open.
    pub fn outcome(&self, call: usize) -> Option<&Outcome> {
        let call = &self.world.calls[call];
        (call.returned != u64::MAX).then_some(&call.outcome)
    }

    /// Whether a call has succeeded.
    pub fn is_done(&self, call: usize) -> bool {
        matches!(
            self.outcome(call),
            Some(Outcome::Written(Ok(_)) | Outcome::Read(Ok(_)))
        )
    }

    /// Sends a write to `id`, which must succeed within `time`.
    pub fn must_write(&mut self, id: NodeId, time: Nanos) -> Result<(), Failure> {
        let call = self.write(id);
        self.until(time, "answer to a write", |scenario| scenario.is_done(call))
    }

    /// Heals everything and checks what every run must reach, including the history.
    pub fn finish(mut self) -> Result<Report, Failure> {
        self.world.conclude()?;
        Ok(self.world.report())
    }
}
