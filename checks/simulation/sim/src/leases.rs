//! Leases on running nodes. The simulator drives the production lease leader ([`LeaderLeases`]) as the server
//! does. The lease leader follows the node's leadership, and takes the leases over after a linearizable read.
//! It proposes checkpoints and the revocation of expired leases, and answers renewals after a confirmation round. Other nodes forward
//! renewals to the leader. The clients' commands are in [`clients`](crate::clients), the checks in
//! [`checker`](crate::checker::leases).

use std::collections::BTreeMap;

use quorate_base::{NodeId, Term};
use quorate_kv::lease::{
    CHECKPOINT_LEVEL, CheckpointCommand, Claim, Expired, LeaderLeases, Look, Next, Renewal, StoredLeases,
};
use quorate_kv::{Applied, Response};
use quorate_node::Failure as Refusal;
use quorate_node::event::{Event, Token};
use quorate_raft::RoleKind;

use crate::consul;
use crate::coverage::Kind;
use crate::failure::{Failure, catch};
use crate::history::{Action, Outcome};
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::world::{Happening, World};
use crate::zookeeper::{self, Work};

/// Tokens of lease requests begin here, far above those of clients and the operator.
pub(crate) const FIRST_TOKEN: Token = 1 << 41;

/// How often a leader looks for expired leases, on its own clock.
const TICK: u64 = 500 * MS;

/// The timeout of the lease leader's own requests.
const PATIENCE: u64 = 5 * SEC;

/// A client's request: the node that got it, the run of that node, and the token.
pub(crate) type Origin = (NodeId, u64, Token);

/// A process's part in leases.
#[derive(Debug, Default)]
pub struct LeaseDriver {
    pub(crate) lease_leader: LeaderLeases,
    /// The term that the node led at the last check.
    seen: Option<Term>,
    /// The number of the next turn. Earlier turns are void.
    turn: u64,
    last_token: Token,
    reads: BTreeMap<Token, Read>,
    proposals: BTreeMap<Token, Proposal>,
    /// The renewals whose round begins in the next turn.
    after_reset: Vec<(Origin, i64, Renewal)>,
}

/// The purpose of a proposal.
#[derive(Clone, Copy, Debug)]
enum Proposal {
    Expiry(Expired),
    Checkpoints,
    /// The renewal waits for the reset of its lease's checkpoint.
    Reset(Origin, i64, Renewal),
}

/// The purpose of a read.
#[derive(Clone, Copy, Debug)]
enum Read {
    /// The node takes the leases over.
    TakeOver(Claim),
    /// The read shows whether an unknown lease was granted.
    Look(Origin, i64, Look),
    /// The read confirms leadership after a renewal.
    Confirm(Origin, Renewal),
}

impl LeaseDriver {
    /// Whether this read is a step of a renewal.
    pub(crate) fn is_for_renewal(&self, token: Token) -> bool {
        matches!(self.reads.get(&token), Some(Read::Look(..) | Read::Confirm(..)))
    }

    fn propose(&mut self, command: &CheckpointCommand, purpose: Proposal, local: u64) -> Event {
        let token = self.token();
        self.proposals.insert(token, purpose);
        Event::Propose {
            token,
            command: command.encode(),
            deadline: local + PATIENCE,
        }
    }

    fn token(&mut self) -> Token {
        self.last_token += 1;
        FIRST_TOKEN + self.last_token
    }
}

impl World {
    /// The term that a running node leads; `None` if it does not lead.
    fn leads(&self, id: NodeId) -> Option<Term> {
        let raft = self.hosts[&id].process.as_ref()?.node.raft();
        (raft.role() == RoleKind::Leader).then(|| raft.term())
    }

    /// The node has made a step. If the lease leader does not know its leadership, it gets a turn soon.
    pub(crate) fn watch_leadership(&mut self, id: NodeId) {
        let leads = self.leads(id);
        let Some(process) = self.process(id) else { return };
        let held = process.lease_driver.lease_leader.term();
        if process.lease_driver.seen == leads && (held.is_none() || held == leads) {
            return;
        }
        process.lease_driver.seen = leads;
        let delay = self.rng.within(0..20 * MS);
        self.lease_turn_after(id, delay);
    }

    fn lease_turn_after(&mut self, id: NodeId, delay: u64) {
        let run = self.hosts[&id].run;
        let lease_driver = &mut self.process(id).expect("it is running").lease_driver;
        lease_driver.turn += 1;
        let turn = lease_driver.turn;
        self.after(delay, Happening::LeaseTurn { id, run, turn });
    }

    /// Tells the lease leader who leads, and lets it propose to revoke expired leases.
    pub(crate) fn lease_turn(&mut self, id: NodeId, turn: u64) -> Result<(), Failure> {
        let leads = self.leads(id);
        let (local, clock) = (self.hosts[&id].local(self.now), self.hosts[&id].clock);
        let lease_driver = &mut self.process(id).expect("it is running").lease_driver;
        if lease_driver.turn != turn {
            return Ok(());
        }
        let after_reset = std::mem::take(&mut lease_driver.after_reset);
        let claim = lease_driver.lease_leader.follow(leads);
        let asked = lease_driver
            .reads
            .values()
            .any(|read| matches!(read, Read::TakeOver(_)));
        let mut events = Vec::new();
        if let Some(claim) = claim.filter(|_| !asked) {
            let token = lease_driver.token();
            lease_driver.reads.insert(token, Read::TakeOver(claim));
            events.push(read(token, local));
        }
        let reported = lease_driver.lease_leader.expired(local, 500);
        for (expired, command) in reported {
            let lease_driver = &mut self.process(id).expect("it is running").lease_driver;
            let token = lease_driver.token();
            lease_driver.proposals.insert(token, Proposal::Expiry(expired));
            self.checker
                .leases
                .proposed(&command, (id, clock.drift()), self.now);
            self.trace.mark(
                Topic::Client,
                self.now,
                Some(id),
                format_args!("sees lease {} expire", expired.id),
            );
            events.push(Event::Propose {
                token,
                command: command.encode(),
                deadline: local + PATIENCE,
            });
        }
        let process = self.process(id).expect("it is running");
        if process.node.committed_level() >= CHECKPOINT_LEVEL
            && let Some(command) = process.lease_driver.lease_leader.checkpoints(local, 500)
        {
            events.push(
                process
                    .lease_driver
                    .propose(&command, Proposal::Checkpoints, local),
            );
            self.checker.leases.checkpointed(&command, clock.drift());
        }
        if leads.is_some() {
            self.lease_turn_after(id, TICK);
        }
        for event in events {
            self.step_node(id, event)?;
        }
        for (origin, lease, renewal) in after_reset {
            self.begin_round(id, lease, Read::Confirm(origin, renewal))?;
        }
        Ok(())
    }

    /// Tells the lease leader about a command that the state machine has applied.
    pub(crate) fn tell_lease_leader(&mut self, id: NodeId, command: &bytes::Bytes, applied: &Applied) {
        if !matches!(
            applied.response,
            Response::LeaseGrant { .. } | Response::LeaseRevoke { .. }
        ) {
            return;
        }
        let local = self.hosts[&id].local(self.now);
        let process = self.process(id).expect("its machine is at work");
        process
            .lease_driver
            .lease_leader
            .applied(&process.kv, command, applied, local);
    }

    /// Handles the end of one of the lease leader's proposals.
    pub(crate) fn expiry_ended(&mut self, id: NodeId, token: Token, outcome: &Outcome) {
        let local = self.hosts[&id].local(self.now);
        let lease_driver = &mut self.process(id).expect("it has just answered").lease_driver;
        let proposal = lease_driver.proposals.remove(&token);
        match proposal.unwrap_or_else(|| panic!("n{id} answers the request {token} twice")) {
            Proposal::Expiry(expired) if *outcome == Outcome::NotDone => {
                lease_driver.lease_leader.not_done(expired, local);
            }
            Proposal::Expiry(_) | Proposal::Checkpoints => {}
            // Whatever became of the reset, the lease leader decides whether it may answer.
            Proposal::Reset(origin, lease, renewal) => {
                lease_driver.after_reset.push((origin, lease, renewal));
                self.lease_turn_after(id, 0);
            }
        }
    }

    /// A client's renewal reaches a node. The first node forwards it to the leader that it knows.
    pub(crate) fn renewal(&mut self, id: NodeId, origin: Origin, lease: i64) -> Result<(), Failure> {
        let raft = self.process(id).expect("it is running").node.raft();
        let (leader, member) = (raft.leader(), raft.id());
        match leader {
            Some(leader) if leader != member && id == origin.0 => {
                let leader = self.machine_of(leader);
                if self.reach(id, leader)
                    && let Some(run) = self.hosts.get(&leader).map(|host| host.run)
                {
                    let delay = self.rng.within(MS / 10..5 * MS);
                    let id = leader;
                    self.after(
                        delay,
                        Happening::Renewal {
                            id,
                            run,
                            origin,
                            lease,
                        },
                    );
                }
                Ok(())
            }
            Some(leader) if leader == member => self.renew_here(id, origin, lease),
            _ => {
                self.tell_renewed(id, origin, Outcome::NotDone);
                Ok(())
            }
        }
    }

    fn reach(&self, from: NodeId, to: NodeId) -> bool {
        let open = |pair| self.net.link(pair).is_some_and(|link| !link.cut);
        from == to || (open((from, to)) && open((to, from)))
    }

    /// Renews a lease on the leader.
    fn renew_here(&mut self, id: NodeId, origin: Origin, lease: i64) -> Result<(), Failure> {
        let local = self.hosts[&id].local(self.now);
        let lease_leader = &mut self.process(id).expect("it is running").lease_driver.lease_leader;
        let next = lease_leader.renew(lease, local);
        self.go_on(id, origin, lease, next)
    }

    /// Starts the read that the lease leader needs before it can answer a renewal. A node that is not the
    /// lease leader refuses the renewal.
    fn go_on(&mut self, id: NodeId, origin: Origin, lease: i64, next: Option<Next>) -> Result<(), Failure> {
        let local = self.hosts[&id].local(self.now);
        let lease_driver = &mut self.process(id).expect("it is running").lease_driver;
        if let Some(Next::Confirm(renewal)) = next
            && let Some(reset) = lease_driver.lease_leader.reset(&[renewal])
        {
            let event = lease_driver.propose(&reset, Proposal::Reset(origin, lease, renewal), local);
            self.coverage.hit(Kind::LeaseCheckpointReset);
            return self.step_node(id, event);
        }
        let purpose = match next {
            None => {
                self.tell_renewed(id, origin, Outcome::NotDone);
                return Ok(());
            }
            Some(Next::Confirm(renewal)) if self.skips_lease_confirmation => {
                self.confirmed(id, origin, renewal);
                return Ok(());
            }
            Some(Next::Look(look)) => Read::Look(origin, lease, look),
            Some(Next::Confirm(renewal)) => Read::Confirm(origin, renewal),
        };
        self.begin_round(id, lease, purpose)
    }

    fn begin_round(&mut self, id: NodeId, lease: i64, purpose: Read) -> Result<(), Failure> {
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let token = process.lease_driver.token();
        process.lease_driver.reads.insert(token, purpose);
        let keys = vec![lease.cast_unsigned()];
        self.step_node_by(id, |node, local| {
            node.confirm(local, token, keys, local + PATIENCE)
        })
    }

    /// The node believes that it has led since the renewal. The lease leader decides what it may answer.
    fn confirmed(&mut self, id: NodeId, origin: Origin, renewal: Renewal) {
        let local = self.hosts[&id].local(self.now);
        let answer = self.leads(id).and_then(|term| {
            let lease_leader = &self.hosts[&id].process.as_ref()?.lease_driver.lease_leader;
            let ttl = lease_leader.confirmed(renewal, term, local)?;
            Some(Outcome::Renewed { ttl, term })
        });
        if let Some(Outcome::Renewed { ttl: Some(left), .. }) = answer
            && let Some(pending) = self.pending.get(&origin)
            && let Action::Renew { lease } = self.calls[pending.call].action
        {
            let (asked, now) = (pending.asked, self.now);
            self.checker.leases.answered(lease, id, asked, now, left);
        }
        self.tell_renewed(id, origin, answer.unwrap_or(Outcome::NotDone));
    }

    /// Handles the end of a read for leases.
    pub(crate) fn lease_read(
        &mut self,
        id: NodeId,
        token: Token,
        result: Result<(), Refusal>,
    ) -> Result<(), Failure> {
        let local = self.hosts[&id].local(self.now);
        let process = self.process(id).expect("it has just answered");
        let read = process.lease_driver.reads.remove(&token);
        let read = read.unwrap_or_else(|| panic!("n{id} answers the read {token} twice"));
        match (read, result) {
            (Read::TakeOver(claim), Ok(())) => {
                let leases = catch(|| StoredLeases::read(&process.kv).map_err(|error| error.to_string()));
                let Some(leases) = self.settle(id, leases)? else {
                    return Ok(());
                };
                let lease_driver = &mut self.process(id).expect("settled").lease_driver;
                // Members may differ in this setting.
                let checkpoints = !id.0.is_multiple_of(3);
                lease_driver
                    .lease_leader
                    .take_from(claim, leases, checkpoints, local);
                self.trace.mark(
                    Topic::Client,
                    self.now,
                    Some(id),
                    format_args!("holds the leases in term {}", claim.term()),
                );
                self.watch_leadership(id);
            }
            // The next turn tries again.
            (Read::TakeOver(_), Err(_)) => {}
            (Read::Look(origin, lease, look), Ok(())) => {
                let next = process
                    .lease_driver
                    .lease_leader
                    .looked(look, local)
                    .map(Next::Confirm);
                self.go_on(id, origin, lease, next)?;
            }
            (Read::Confirm(origin, renewal), Ok(())) => self.confirmed(id, origin, renewal),
            (Read::Look(origin, ..) | Read::Confirm(origin, _), Err(_)) => {
                self.tell_renewed(id, origin, Outcome::NotDone);
            }
        }
        Ok(())
    }

    /// Sends the answer to a renewal back to the node that the client asked.
    fn tell_renewed(&mut self, id: NodeId, origin: Origin, outcome: Outcome) {
        if self.reach(id, origin.0) {
            let delay = if id == origin.0 {
                0
            } else {
                self.rng.within(MS / 10..5 * MS)
            };
            self.after(delay, Happening::Renewed { origin, outcome });
        }
    }

    /// The answer to a renewal arrives, or the client gives up.
    pub(crate) fn renewed(&mut self, origin: Origin, outcome: Outcome) -> Result<(), Failure> {
        if origin.2 >= consul::FIRST_TOKEN {
            self.respond_to_consul(origin.2, outcome);
            return Ok(());
        }
        if origin.2 >= zookeeper::FIRST_TOKEN {
            self.wake_zookeeper_task(origin.0, origin.1, Work::Renewed(origin.2, outcome));
            return Ok(());
        }
        let Some(pending) = self.pending.get(&origin) else {
            return Ok(());
        };
        let Action::Renew { lease } = self.calls[pending.call].action else {
            panic!("{origin:?} is not a renewal");
        };
        if let Outcome::Renewed { ttl, term } = outcome
            && let Some(leader) = self.checker.leader_of(term)
        {
            let clock = (leader, self.hosts[&leader].clock.drift());
            self.checker
                .renewed(lease, clock, (pending.asked, self.now), ttl)?;
        }
        if let Outcome::Renewed { ttl: Some(_), term } = outcome
            && self.checker.leases.promised(lease, pending.asked, Some(term))?
        {
            self.coverage.hit(Kind::LeaseRenewedAcrossLeaders);
        }
        self.answer(origin.0, origin.2, outcome);
        Ok(())
    }

    /// A client is about to learn that its lease was granted. This is also a promise.
    pub(crate) fn note_grant(&mut self, id: NodeId, token: Token, applied: &Applied) -> Result<(), Failure> {
        let Response::LeaseGrant { id: lease, .. } = applied.response else {
            return Ok(());
        };
        let run = self.hosts[&id].run;
        if let Some(pending) = self.pending.get(&(id, run, token)) {
            self.checker.leases.promised(lease, pending.asked, None)?;
        }
        Ok(())
    }
}

fn read(token: Token, local: u64) -> Event {
    Event::Read {
        token,
        forward: true,
        deadline: local + PATIENCE,
    }
}
