//! The verdict on a run: the last requests at every node, equal states on all nodes, and a correct history.

use bytes::Bytes;
use quorate_base::{NodeId, StateMachine};
use quorate_kv::{Command, PutRequest, RangeRequest, RangeResponse};

use crate::clients::read_all;
use crate::failure::Failure;
use crate::history::{self, Action, Outcome};
use crate::params::SEC;
use crate::world::World;

impl World {
    /// Sends each of these nodes a write and a linearizable read, which must succeed.
    pub(crate) fn last_requests(&mut self, ids: &[NodeId]) -> Result<(), Failure> {
        for id in ids.iter().copied() {
            self.insist_on_write(id)?;
            let outcome = self.insist(id, read_all())?;
            if !matches!(outcome, Outcome::Read(Ok(_))) {
                return Err(refused(id, &outcome));
            }
        }
        Ok(())
    }

    /// A node that is behind may get its own write in a snapshot, and then cannot know its outcome. This must
    /// not happen again and again.
    fn insist_on_write(&mut self, id: NodeId) -> Result<(), Failure> {
        let mut outcome = Outcome::Unknown;
        for _ in 0..5 {
            let write = self.last_write(id);
            outcome = self.insist(id, write)?;
            if outcome != Outcome::Unknown {
                break;
            }
        }
        match outcome {
            Outcome::Written(Ok(_)) => Ok(()),
            _ => Err(refused(id, &outcome)),
        }
    }

    /// A write to `id` of a unique value.
    pub(crate) fn last_write(&self, id: NodeId) -> Action {
        let value = Bytes::from(format!("last of n{id}, {}", self.calls.len()));
        let put = PutRequest {
            key: "key00".into(),
            value,
            ..PutRequest::default()
        };
        Action::Write(Command::Put(put))
    }

    /// Sends a request to `id` and waits for the answer, which must come.
    fn insist(&mut self, id: NodeId, action: Action) -> Result<Outcome, Failure> {
        let call = self.calls.len();
        self.clients[0].become_patient();
        self.ask(0, id, action);
        self.until(30 * SEC, "answer to a last request", |world| {
            world.calls[call].returned != u64::MAX
        })?;
        Ok(self.calls[call].outcome.clone())
    }

    /// Waits until each of these nodes has applied all of C.
    pub(crate) fn await_convergence(&mut self, ids: &[NodeId]) -> Result<(), Failure> {
        self.until(60 * SEC, "convergence", |world| {
            let last = world.checker.commits().last();
            ids.iter().all(|id| {
                let host = world.hosts.get(id);
                let process = host.and_then(|host| host.process.as_ref());
                process.is_some_and(|process| process.kv.applied().index == last)
            })
        })
    }

    /// Waits until all leases have expired, since no client renews them.
    pub(crate) fn await_expiry(&mut self) -> Result<(), Failure> {
        let longest = 2 * self.params.max_ttl * SEC;
        self.until(longest + 10 * SEC, "end of all leases", |world| {
            world.checker.machines.model().leases().is_empty()
        })
    }

    /// Waits until every watcher has all events.
    pub(crate) fn await_watchers(&mut self) -> Result<(), Failure> {
        self.until(
            30 * SEC,
            "watchers that know everything",
            World::watchers_know_all,
        )
    }

    /// All nodes must have the model's state, and the history must be correct.
    pub(crate) fn judge(&mut self) -> Result<(), Failure> {
        self.check_never()?;
        self.scan(true)?;
        for id in self.members() {
            self.check_hash(id)?;
            self.judge_tree(id)?;
            self.judge_consul(id)?;
            let all = RangeRequest {
                key: "a".into(),
                range_end: "z".into(),
                ..RangeRequest::default()
            };
            let model = self.checker.machines.model();
            let last = model.revision();
            let process = self.hosts[&id].process.as_ref().expect("converged");
            let found = process.kv.range(&all);
            let right =
                |found: &RangeResponse| found.revision == last && found.kvs.iter().eq(model.read(&all, last));
            if !found.as_ref().is_ok_and(right) {
                return Err(Failure::Correctness(format!(
                    "S14: the store of n{id} is not the model's"
                )));
            }
        }
        history::check(&self.calls, self.checker.machines.model())?;
        let missing = self.coverage.missing(&self.wanted);
        if !missing.is_empty() {
            return Err(Failure::Liveness(format!(
                "planned, but never happened: {missing:?}"
            )));
        }
        Ok(())
    }
}

fn refused(id: NodeId, outcome: &Outcome) -> Failure {
    Failure::Liveness(format!("n{id} answers in a healthy cluster: {outcome:?}"))
}
