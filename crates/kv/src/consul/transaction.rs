//! The rules for keys. Operations run against an overlay of the store, which is written only if all succeed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Entry, Failure, Op, SessionId, State, TxnResult, Verb};
use crate::reserved::Limit;
use crate::rules::list::ListError;

/// What a key counts against the limit of a transaction if `get-tree` passes over it.
const SKIPPED_BYTES: usize = 128;

/// The writes of a transaction.
#[derive(Default)]
pub(super) struct Overlay {
    /// `None` deletes a key. These take precedence over `deleted_trees`.
    pub entries: BTreeMap<Bytes, Option<Entry>>,
    /// The prefixes whose keys are deleted; none contains another. The keys are not listed, since there may be millions.
    pub deleted_trees: Vec<Bytes>,
}

pub(super) struct Transaction<'a> {
    state: State<'a>,
    elapsed_delay: i64,
    pub overlay: Overlay,
}

/// Why an operation ends early.
enum Stop {
    Failed(Failure),
    Read(ListError),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<ListError> for Stop {
    fn from(error: ListError) -> Stop {
        Stop::Read(error)
    }
}

fn require(holds: bool, otherwise: Failure) -> Result<(), Failure> {
    holds.then_some(()).ok_or(otherwise)
}

impl Overlay {
    fn is_in_deleted_tree(&self, key: &[u8]) -> bool {
        self.deleted_trees.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl<'a> Transaction<'a> {
    pub fn begin(state: State<'a>, elapsed_delay: i64) -> Transaction<'a> {
        Transaction {
            state,
            elapsed_delay,
            overlay: Overlay::default(),
        }
    }

    /// As in Consul, keys and delays are checked first. Then the operations after a failure still run, so that all
    /// failures are reported.
    pub fn execute_all(&mut self, ops: &[Op], limit: &mut Limit) -> Result<TxnResult, ListError> {
        let (mut results, mut failures) = (Vec::new(), Vec::new());
        for (at, op) in ops.iter().enumerate() {
            if op.key.is_empty() && op.verb != Verb::DeleteTree {
                failures.push((at, Failure::MissingKey));
            } else if op.verb == Verb::Lock {
                let delay = self
                    .state
                    .delay(&op.key)?
                    .filter(|delay| delay.revision != self.elapsed_delay);
                failures.extend(delay.map(|delay| (at, Failure::Delayed(delay))));
            }
        }
        if !failures.is_empty() {
            return Ok(Err(failures));
        }
        for (at, op) in ops.iter().enumerate() {
            match self.execute(op, limit, &mut results) {
                Ok(()) => {}
                Err(Stop::Failed(failure)) => failures.push((at, failure)),
                Err(Stop::Read(error)) => return Err(error),
            }
        }
        Ok(if failures.is_empty() {
            Ok(results)
        } else {
            Err(failures)
        })
    }

    fn execute(&mut self, op: &Op, limit: &mut Limit, results: &mut Vec<Entry>) -> Result<(), Stop> {
        let existing = match op.verb {
            Verb::GetTree | Verb::DeleteTree | Verb::Delete => None,
            _ => self.entry(&op.key)?,
        };
        let (index, lock_index, holder) = existing.as_ref().map_or((0, 0, None), |entry| {
            (entry.modify_index, entry.lock_index, entry.session)
        });
        let has_index = require(index.cast_unsigned() == op.index, Failure::Index(index));
        let is_holder = holder.is_some() && holder == SessionId::parse(&op.session);
        let result = match op.verb {
            Verb::Set => self.write(op, existing, 0, holder),
            Verb::Cas => {
                has_index?;
                self.write(op, existing, 0, holder)
            }
            Verb::Lock => {
                let session = self.locking_session(op)?;
                require(holder.is_none() || is_holder, Failure::Holder(holder))?;
                self.write(op, existing, lock_index + u64::from(!is_holder), Some(session))
            }
            Verb::Unlock => {
                require(!op.session.is_empty(), Failure::MissingSession)?;
                require(is_holder, Failure::Holder(holder))?;
                self.write(op, existing, lock_index, None)
            }
            Verb::Delete | Verb::DeleteCas => {
                existing.map_or(Ok(()), |_| has_index)?;
                self.overlay.entries.insert(op.key.clone(), None);
                return Ok(());
            }
            Verb::DeleteTree => {
                self.overlay.entries.retain(|key, _| !key.starts_with(&op.key));
                if !self.overlay.is_in_deleted_tree(&op.key) {
                    self.overlay
                        .deleted_trees
                        .retain(|prefix| !prefix.starts_with(&op.key));
                    self.overlay.deleted_trees.push(op.key.clone());
                }
                return Ok(());
            }
            Verb::Get | Verb::GetOrEmpty => {
                require(
                    existing.is_some() || op.verb == Verb::GetOrEmpty,
                    Failure::NotFound,
                )?;
                let entry = existing.unwrap_or_else(|| Entry {
                    key: op.key.clone(),
                    ..Entry::default()
                });
                limit.spend(1, entry.memory())?;
                results.push(entry);
                return Ok(());
            }
            Verb::GetTree => {
                results.extend(self.tree(&op.key, limit)?);
                return Ok(());
            }
            Verb::CheckIndex => {
                let entry = existing.ok_or(Failure::NotFound)?;
                has_index?;
                entry
            }
            Verb::CheckSession => {
                let entry = existing.ok_or(Failure::NotFound)?;
                require(
                    is_holder || (holder.is_none() && op.session.is_empty()),
                    Failure::Holder(holder),
                )?;
                entry
            }
            Verb::CheckNotExists => return Ok(require(existing.is_none(), Failure::Exists)?),
        };
        let value = Bytes::new();
        results.push(Entry { value, ..result });
        Ok(())
    }

    /// The session of a lock operation, which must exist.
    fn locking_session(&self, op: &Op) -> Result<SessionId, Stop> {
        require(!op.session.is_empty(), Failure::MissingSession)?;
        let id = SessionId::parse(&op.session).ok_or(Failure::MalformedSession)?;
        let session = self.state.session(id).map_err(ListError::from)?;
        require(session.is_some(), Failure::UnknownSession)?;
        Ok(id)
    }

    fn entry(&self, key: &Bytes) -> Result<Option<Entry>, ListError> {
        match self.overlay.entries.get(key) {
            Some(entry) => Ok(entry.clone()),
            None if self.overlay.is_in_deleted_tree(key) => Ok(None),
            None => Ok(self.state.entry(key)?),
        }
    }

    fn tree(&self, prefix: &[u8], limit: &mut Limit) -> Result<Vec<Entry>, ListError> {
        let overlay = &self.overlay;
        let is_unchanged =
            |key: &[u8]| !overlay.entries.contains_key(key) && !overlay.is_in_deleted_tree(key);
        let (_, mut entries) = self.state.tree(prefix, limit, SKIPPED_BYTES, is_unchanged)?;
        for entry in overlay.entries.values().flatten() {
            if entry.key.starts_with(prefix) && self.state.may_read(&entry.key) {
                limit.spend(0, entry.memory())?;
                entries.push(entry.clone());
            }
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(entries)
    }

    /// Writes the operation's value and flags. A write that changes nothing keeps the index, and wakes nobody.
    fn write(
        &mut self,
        op: &Op,
        existing: Option<Entry>,
        lock_index: u64,
        session: Option<SessionId>,
    ) -> Entry {
        let revision = self.state.reader.latest + 1;
        let entry = Entry {
            key: op.key.clone(),
            value: op.value.clone(),
            flags: op.flags,
            lock_index,
            session,
            create_index: existing
                .as_ref()
                .map_or(revision, |existing| existing.create_index),
            modify_index: revision,
        };
        if let Some(existing) = existing.filter(|existing| existing.has_same_contents(&entry)) {
            return existing;
        }
        self.overlay.entries.insert(op.key.clone(), Some(entry.clone()));
        entry
    }
}
