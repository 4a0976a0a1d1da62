//! A member's renewal task. It ticks the sessions, and renews their leases through the world's
//! [lease leaders](crate::leases). A round fails if one of its leases gets no answer.

use std::collections::BTreeMap;

use quorate_kv::zookeeper::lease_id;
use quorate_node::event::Token;
use quorate_zookeeper_proto::{ConnectionId, Renewal, TICK_MS};

use super::Work;
use super::expiry::Promise;
use super::jobs::{MAX_TIMEOUT, Running};
use super::member::Driver;
use crate::failure::Failure;
use crate::history::Outcome;
use crate::params::MS;
use crate::trace::Nanos;
use crate::world::Happening;

/// Renewals that began together.
pub(super) struct Round {
    renewal: Renewal,
    /// One for each lease.
    tokens: Vec<Token>,
    answers: BTreeMap<Token, Option<i64>>,
    /// The connections that it covers, and when each had last read a frame.
    heard: Vec<(u64, Nanos)>,
}

impl Driver<'_> {
    pub fn tick(&mut self) -> Result<(), Failure> {
        self.member.is_ticking = !self.member.tasks.is_empty();
        if self.member.is_ticking {
            let host = &self.world.hosts[&self.id];
            let next = host.global(host.local(self.world.now) + TICK_MS * MS);
            self.after(next.saturating_sub(self.world.now), Work::Tick);
        }
        let renewal = self.member.sessions.tick(self.now);
        self.wake();
        for connection in Vec::from_iter(self.member.tasks.keys().copied()) {
            if self.task(connection).is_established && self.is_open(connection) {
                self.promise(connection, Promise::Connected, self.world.now)?;
            }
        }
        if let Some(renewal) = renewal {
            self.begin_round(renewal);
        }
        Ok(())
    }

    fn is_open(&mut self, connection: u64) -> bool {
        let progress = self.member.sessions.progress(ConnectionId(connection));
        progress.is_some_and(|progress| progress.closed.is_none())
    }

    fn begin_round(&mut self, renewal: Renewal) {
        let (id, run, mut tokens) = (self.id, self.run, Vec::new());
        for lease in renewal.leases().iter().copied() {
            let token = self.token();
            tokens.push(token);
            self.world.after(
                0,
                Happening::Renewal {
                    id,
                    run,
                    origin: (id, run, token),
                    lease,
                },
            );
        }
        // The server sends a round again when the leader changes. Short timeouts stand in for that.
        let timeout = match self.world.healing {
            true => MAX_TIMEOUT,
            false => self.load.rng.log_within(300 * MS..MAX_TIMEOUT),
        };
        self.after(timeout, Work::Renewed(tokens[0], Outcome::Unknown));
        let attachments = &self.world.checker.machines.zookeeper.attachments;
        let is_covered = |connection: &u64| {
            let attachment = attachments.get(connection);
            attachment.is_some_and(|attachment| renewal.leases().contains(&lease_id(attachment.session)))
        };
        let covered = self
            .member
            .tasks
            .iter()
            .filter(|(connection, _)| is_covered(connection));
        let heard = covered
            .map(|(connection, task)| (*connection, task.heard))
            .collect();
        self.member.rounds.push(Round {
            renewal,
            tokens,
            answers: BTreeMap::new(),
            heard,
        });
    }

    pub fn renewed(&mut self, token: Token, outcome: &Outcome) -> Result<(), Failure> {
        let rounds = &mut self.member.rounds;
        let Some(at) = rounds.iter().position(|round| round.tokens.contains(&token)) else {
            return Ok(());
        };
        let Outcome::Renewed { ttl, .. } = *outcome else {
            self.load.count("renewal rounds failed");
            self.member.sessions.renewed(rounds.remove(at).renewal, None);
            return Ok(());
        };
        rounds[at].answers.insert(token, ttl);
        if rounds[at].answers.len() < rounds[at].tokens.len() {
            return Ok(());
        }
        let Round {
            renewal,
            answers,
            heard,
            ..
        } = rounds.remove(at);
        let answers = Vec::from_iter(answers.into_values());
        self.load.count("renewal rounds");
        self.member.sessions.renewed(renewal, Some(&answers));
        // An idle task has taken all output that it was allowed to send.
        for connection in self.wake() {
            if self.is_open(connection) && !matches!(self.task(connection).job, Some(Running::Long { .. })) {
                self.load.count("output held for a renewal");
            }
        }
        if answers.iter().all(Option::is_some) {
            for (connection, heard) in heard {
                self.promise(connection, Promise::Renewed, heard)?;
            }
        }
        Ok(())
    }
}
