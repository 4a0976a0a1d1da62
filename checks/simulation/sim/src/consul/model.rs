//! Consul's keys, sessions and delays according to the committed log, for the operations that simulated clients send.
//! The checker applies each entry here once. Revisions and leases come from the model of the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{Index, LogId};
use quorate_kv::consul::{
    Behavior, Command, Delay, Entry, Failure, Op, Outcome, Proposal, Session, SessionId, TxnResult, Verb,
};
use quorate_kv::{Applied, Command as StoreCommand, Response, TxnResponse};

use crate::model::Model as Store;
use crate::params::MS;
use crate::zookeeper::use_revision;

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(super) entries: BTreeMap<Bytes, Entry>,
    sessions: BTreeMap<SessionId, Session>,
    delays: BTreeMap<Bytes, Delay>,
    /// The compacted revisions of the keyspaces, once they are separate.
    pub(super) horizons: Option<[i64; 2]>,
    /// The last revision at which a transaction or a restore changed each key.
    pub(super) changed: BTreeMap<Bytes, i64>,
    /// The ID and the outcome of the proposal at each index.
    pub(super) outcomes: BTreeMap<Index, (u64, Outcome)>,
}

impl Model {
    /// Applies a proposal. Returns what the state machine must answer.
    pub fn apply(&mut self, store: &mut Store, at: LogId, proposal: Proposal) -> Applied {
        let (mut outcome, mut lease_command) = (Outcome::Done, None);
        match proposal.command {
            Command::Txn { ops, elapsed_delay } => {
                outcome = Outcome::Txn(self.transaction(store, at, &ops, elapsed_delay));
            }
            Command::CreateSession(session) => {
                // The clients check the length of the lease (S24).
                lease_command = Some(StoreCommand::grant(session.id.lease(), session.lease_seconds()));
                self.sessions.insert(session.id, session);
                use_revision(store, at);
            }
            Command::DestroySession(id) if self.sessions.contains_key(&id) => {
                let (id, expiry) = (id.lease(), None);
                lease_command = Some(StoreCommand::LeaseRevoke { id, expiry });
                self.lease_revoked(store, at, id);
            }
            Command::DestroySession(_) => {}
            Command::EndDelays(ended) => {
                let before = self.delays.len();
                self.delays
                    .retain(|key, delay| !ended.contains(&(key.clone(), delay.revision)));
                if self.delays.len() < before {
                    use_revision(store, at);
                }
            }
        }
        self.outcomes.insert(at.index, (proposal.id, outcome));
        let revision = store.revision();
        let response = match lease_command {
            Some(command) => {
                store
                    .apply(at, &command)
                    .expect("a session has its own lease")
                    .response
            }
            None => Response::Txn(TxnResponse {
                revision,
                succeeded: true,
                responses: Vec::new(),
            }),
        };
        Applied { revision, response }
    }

    /// Ends the session that has this lease, if there is one.
    pub fn lease_revoked(&mut self, store: &mut Store, at: LogId, lease: i64) {
        let Some((id, session)) = self.sessions.extract_if(.., |id, _| id.lease() == lease).next() else {
            return;
        };
        let (revision, millis) = (use_revision(store, at), session.lock_delay.cast_unsigned() / MS);
        self.entries.retain(|key, entry| {
            if entry.session != Some(id) {
                return true;
            }
            if millis > 0 {
                self.delays.insert(key.clone(), Delay { revision, millis });
            }
            (entry.session, entry.modify_index) = (None, revision);
            session.behavior == Behavior::Release
        });
    }

    fn transaction(&mut self, store: &mut Store, at: LogId, ops: &[Op], elapsed_delay: i64) -> TxnResult {
        let (before, revision) = (self.entries.clone(), store.revision() + 1);
        let (mut results, mut failures) = (Vec::new(), Vec::new());
        for (position, op) in ops.iter().enumerate() {
            match self.execute(op, revision, elapsed_delay) {
                Ok(()) => results.extend(self.entries.get(&op.key).cloned()),
                Err(failure) => failures.push((position, failure)),
            }
        }
        if !failures.is_empty() {
            self.entries = before;
            return Err(failures);
        }
        if self.entries != before {
            let changed = ops
                .iter()
                .filter(|op| self.entries.get(&op.key) != before.get(&op.key));
            self.changed.extend(changed.map(|op| (op.key.clone(), revision)));
            use_revision(store, at);
        }
        results.iter_mut().for_each(|entry| entry.value = Bytes::new());
        Ok(results)
    }

    fn execute(&mut self, op: &Op, revision: i64, elapsed_delay: i64) -> Result<(), Failure> {
        let session = SessionId::parse(&op.session).expect("clients always name their session");
        let delay = self
            .delays
            .get(&op.key)
            .filter(|delay| delay.revision != elapsed_delay);
        let old = self.entries.get(&op.key).cloned().unwrap_or_else(|| Entry {
            key: op.key.clone(),
            create_index: revision,
            ..Entry::default()
        });
        let (exists, is_holder) = (old.modify_index != 0, old.session == Some(session));
        if let (Verb::Lock, Some(delay)) = (op.verb, delay) {
            return Err(Failure::Delayed(*delay));
        }
        let (lock_index, session) = match op.verb {
            Verb::Cas if old.modify_index != op.index.cast_signed() => {
                return Err(Failure::Index(old.modify_index));
            }
            Verb::Set | Verb::Cas => (0, old.session),
            Verb::Lock if !self.sessions.contains_key(&session) => return Err(Failure::UnknownSession),
            Verb::Lock if old.session.is_none() => (old.lock_index + 1, Some(session)),
            Verb::Lock if is_holder => (old.lock_index, old.session),
            Verb::Unlock if is_holder => (old.lock_index, None),
            Verb::CheckSession if is_holder => return Ok(()),
            Verb::CheckSession if !exists => return Err(Failure::NotFound),
            Verb::Lock | Verb::Unlock | Verb::CheckSession => return Err(Failure::Holder(old.session)),
            Verb::Delete => {
                self.entries.remove(&op.key);
                return Ok(());
            }
            other => panic!("no simulated client sends {other:?}"),
        };
        let mut new = Entry {
            value: op.value.clone(),
            flags: op.flags,
            lock_index,
            session,
            ..old.clone()
        };
        if new != old || !exists {
            new.modify_index = revision;
        }
        self.entries.insert(op.key.clone(), new);
        Ok(())
    }
}
