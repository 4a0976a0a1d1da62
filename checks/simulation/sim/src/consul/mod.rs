//! Consul's clients in the simulated `World`. They propose commands and renew their sessions' leases directly, so the
//! HTTP front end, reads and the leader's timers for lock-delays are not simulated. Every outcome must be that of
//! `model` (S15), and no two of the clients in `client` may believe that they hold one lock (S24).

mod client;
mod model;
mod operator;

use quorate_base::{Index, NodeId};
use quorate_kv::consul::{Items, Proposal, Query};
use quorate_kv::reserved::Limit;
use quorate_node::event::{self, Token};

use crate::checker::Violation;
use crate::failure::Failure;
use crate::history::Outcome;
use crate::params::{MS, SEC};
use crate::trace::Nanos;
use crate::world::{Happening, World};
use crate::zookeeper::Counts;

use client::{Client, Request};
pub(crate) use model::Model;

/// The tokens of this workload begin here, above all others. A token is also the ID of its proposal.
pub(crate) const FIRST_TOKEN: Token = 1 << 43;

const CLIENTS: usize = 4;

/// How long a client waits for a response.
const TIMEOUT: Nanos = 2 * SEC;

/// The clients. It has none unless the parameters ask for them.
#[derive(Default)]
pub(crate) struct Workload {
    clients: Vec<Client>,
    requests: u64,
    pub counts: Counts,
}

/// A future event of this workload.
pub(crate) enum Event {
    /// A client sends its next request.
    Turn(usize),
    OperatorTurn,
    /// A response reaches its client, or the client gives up.
    Response(Token, Outcome),
}

impl World {
    fn keyspace_operator_turn(&mut self) {
        self.after(SEC / 2, Happening::Consul(Event::OperatorTurn));
        let running = self.running();
        if running.is_empty() {
            return;
        }
        let id = self.rng.pick(&running);
        self.consul.requests += 1;
        let event = event::Event::Propose {
            token: FIRST_TOKEN + self.consul.requests,
            command: operator::choose(&mut self.rng, self.checker.machines.model().revision()).encode(None),
            deadline: self.hosts[&id].local(self.now) + TIMEOUT,
        };
        // As a server does, the operator waits until the upgrade is finalized.
        let process = self.process(id).expect("it is running");
        if process.node.committed_level() < quorate_kv::keyspace::FEATURE_LEVEL {
            return;
        }
        let run = self.hosts[&id].run;
        self.after(0, Happening::Completion { id, run, event });
    }

    pub(crate) fn start_consul(&mut self) {
        if !self.params.consul {
            return;
        }
        self.at(SEC, Happening::Consul(Event::OperatorTurn));
        for number in 0..CLIENTS {
            self.consul.clients.push(Client::new(self.rng.fork()));
            self.at(SEC, Happening::Consul(Event::Turn(number)));
        }
    }

    pub(crate) fn consul_event(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            // The sessions of silent clients expire, which the end of a run waits for.
            Event::Turn(_) | Event::OperatorTurn if self.healing => {}
            Event::OperatorTurn => self.keyspace_operator_turn(),
            Event::Turn(number) => self.consul_turn(number),
            Event::Response(token, outcome) => {
                let Workload { clients, counts, .. } = &mut self.consul;
                if let Some(number) = clients.iter().position(|client| client.waits_for(token)) {
                    let pause = clients[number].receive(&outcome, counts);
                    self.after(pause, Happening::Consul(Event::Turn(number)));
                    self.check_consul_locks(number)?;
                }
            }
        }
        Ok(())
    }

    fn consul_turn(&mut self, number: usize) {
        let running = self.running();
        if running.is_empty() {
            return self.after(100 * MS, Happening::Consul(Event::Turn(number)));
        }
        let id = self.rng.pick(&running);
        let (run, deadline) = (self.hosts[&id].run, self.hosts[&id].local(self.now) + TIMEOUT);
        self.consul.requests += 1;
        let token = FIRST_TOKEN + self.consul.requests;
        let arrival = match self.consul.clients[number].send(token, self.now) {
            Request::Propose(command) => {
                let proposal = Proposal {
                    who: None,
                    id: token,
                    command,
                };
                let event = event::Event::Propose {
                    token,
                    command: proposal.encode(),
                    deadline,
                };
                Happening::Completion { id, run, event }
            }
            Request::Renew(session) => Happening::Renewal {
                id,
                run,
                origin: (id, run, token),
                lease: session.lease(),
            },
        };
        self.after(0, arrival);
        self.after(
            TIMEOUT,
            Happening::Consul(Event::Response(token, Outcome::Unknown)),
        );
    }

    /// Sends a member's response to its client. Some take long.
    pub(crate) fn respond_to_consul(&mut self, token: Token, outcome: Outcome) {
        let longest = self.rng.pick(&[MS, MS, 20 * MS, SEC]);
        let delay = self.rng.within(0..longest);
        self.after(delay, Happening::Consul(Event::Response(token, outcome)));
    }

    /// A node has applied a command, and the checker has seen it.
    pub(crate) fn consul_applied(&mut self, id: NodeId, at: Index) -> Result<(), Violation> {
        let found = self.process(id).expect("it applies").kv.take_consul_outcome();
        let expected = self.checker.machines.consul.outcomes.get(&at);
        if found.as_ref() != expected {
            return Violation::because(
                "S15",
                format!("{id} has {found:?} at {at}, right is {expected:?}"),
            );
        }
        if let Some((token, outcome)) = found
            && let Some(client) = self
                .consul
                .clients
                .iter_mut()
                .find(|client| client.waits_for(token))
        {
            client.applied(outcome);
        }
        Ok(())
    }

    /// A client's beliefs grow only when it gets a response, so that is when they are checked (S24).
    fn check_consul_locks(&self, number: usize) -> Result<(), Violation> {
        let locks = |client: &Client| client.locks(|since| self.longest_elapsed(since));
        let own = locks(&self.consul.clients[number]);
        for (other, client) in self.consul.clients.iter().enumerate() {
            if let Some(key) = locks(client)
                .intersection(&own)
                .next()
                .filter(|_| other != number)
            {
                let what =
                    format!("the Consul clients {other} and {number} both believe that they hold {key:?}");
                return Violation::because("S24", what);
            }
        }
        Ok(())
    }

    /// The most time that any member's clock can have counted since a moment.
    fn longest_elapsed(&self, since: Nanos) -> Nanos {
        let elapsed = self.now - since;
        let error = (elapsed * self.params.clock_error).div_ceil(1_000_000);
        elapsed + error + self.checker.leases.all_leaps(since)
    }

    /// A member that has applied everything has the model's keys, and no sessions.
    pub(crate) fn judge_consul(&self, id: NodeId) -> Result<(), Violation> {
        if !self.params.consul {
            return Ok(());
        }
        let state = self.hosts[&id]
            .process
            .as_ref()
            .expect("converged")
            .kv
            .consul(None);
        let entries = self.checker.machines.consul.entries.values().cloned().collect();
        for (query, expected) in [
            (Query::Tree("".into()), Items::Entries(entries)),
            (Query::Sessions, Items::Sessions(Vec::new())),
        ] {
            let found = state.query(&query, &mut { Limit::NONE }).map(|found| found.items);
            if found.as_ref().ok() != Some(&expected) {
                return Violation::because("S14", format!("{id} has {found:?}, right is {expected:?}"));
            }
        }
        Ok(())
    }
}
