//! Applies commands: the rules of sessions and delays, and the writes of a transaction.
//!
//! The [`Response`] of a command only tells the leader's lessor about grants and revocations. Clients are answered
//! from the [`Outcome`].

use std::ops::Bound;

use bytes::Bytes;
use quorate_base::{LogId, parts};

use super::limits::{MAX_WRITE_TXN_READ_BYTES, has_too_many_trees};
use super::session_end::SessionEnd;
use super::transaction::{Overlay, Transaction};
use super::{
    Command, DELAY_PREFIX, KEY_PREFIX, Op, Outcome, Proposal, SESSION_PREFIX, Session, SessionId, row_key,
};
use crate::auth::Requester;
use crate::codec::put_bytes;
use crate::command::{Applied, Response};
use crate::error::Error;
use crate::ranges::interval::prefix_end;
use crate::reserved::{Limit, applied};
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::list::ListError;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::bulk_delete::Scope;
use crate::store::row::{LeaseRow, Leases};
use crate::types::AlarmKind;

impl Kv {
    /// Takes the outcome of the last applied entry, with the ID of its proposal, if that was one of Consul's and
    /// returned no error.
    #[inline]
    pub fn take_consul_outcome(&mut self) -> Option<(u64, Outcome)> {
        self.consul_outcome.take()
    }

    pub(crate) fn apply_consul(&mut self, at: LogId, entry: &Bytes) -> Result<Applied, Error> {
        let Proposal { who, id, command } =
            Proposal::decode(entry).map_err(|error| Error::Malformed(error.to_string()))?;
        if self.has_alarm(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        if command.takes_space() && self.has_alarm(AlarmKind::NoSpace) {
            return Err(Error::NoSpace);
        }
        let (who, mut lease_response) = (who.as_ref(), None);
        let outcome = match &command {
            Command::Txn { ops, elapsed_delay } => {
                self.apply_consul_txn(who, ops, *elapsed_delay, entry.len())?
            }
            Command::CreateSession(session) => {
                self.consul(who).check_user()?;
                let (id, ttl) = (session.id.lease(), session.lease_seconds());
                let outcome = self.create_consul_session(who, session, LeaseRow::new(ttl, at.index))?;
                lease_response = (outcome == Outcome::Done).then_some(Response::LeaseGrant { id, ttl });
                outcome
            }
            Command::DestroySession(id) => {
                if self.consul(who).own_session(*id)?.is_some() {
                    self.end_consul_session(*id)?;
                    lease_response = Some(Response::LeaseRevoke { void: false });
                }
                Outcome::Done
            }
            Command::EndDelays(delays) => {
                self.end_delays(delays)?;
                Outcome::Done
            }
        };
        self.consul_outcome = Some((id, outcome));
        Ok(applied(self.meta.revision, lease_response))
    }

    fn apply_consul_txn(
        &mut self,
        who: Option<&Requester>,
        ops: &[Op],
        elapsed_delay: i64,
        held: usize,
    ) -> Result<Outcome, Error> {
        let state = self.consul(who);
        state.check_ops(ops)?;
        if has_too_many_trees(ops) {
            return Ok(Outcome::TooLarge);
        }
        let mut transaction = Transaction::begin(state, elapsed_delay);
        // Rows are not limited, since members differ in the tombstones that they still have.
        let mut limit = Limit {
            bytes: MAX_WRITE_TXN_READ_BYTES,
            ..Limit::NONE
        };
        let result = match transaction.execute_all(ops, &mut limit) {
            Ok(result) => result,
            Err(ListError::Store(error)) => return Err(error),
            Err(_) => return Ok(Outcome::TooLarge),
        };
        let overlay = transaction.overlay;
        if result.is_ok() && state.holds_too_much(&overlay)? {
            return Ok(Outcome::HoldsTooMuch);
        }
        // Until a key is written there is nothing to delete, and no reason to reserve the prefix.
        let has_effect = self.auth().has_reserved_keys() || overlay.entries.values().any(Option::is_some);
        if result.is_ok() && has_effect {
            if self.reserved_space_is_occupied()? {
                return Ok(Outcome::Occupied);
            }
            let mut writes = Writes::begin(self, held);
            writes.reserve()?;
            writes.commit_consul(overlay, held)?;
            writes.end();
        }
        Ok(Outcome::Txn(result))
    }

    fn create_consul_session(
        &mut self,
        who: Option<&Requester>,
        session: &Session,
        lease: LeaseRow,
    ) -> Result<Outcome, Unreadable> {
        let id = session.id.lease();
        if self.reserved_space_is_occupied()? {
            return Ok(Outcome::Occupied);
        }
        if self.store.layers().get::<Leases>(&id)?.is_some() {
            return Ok(Outcome::IdInUse);
        }
        self.store.active_mut().put::<Leases>(id, lease);
        let mut row = Vec::new();
        session.encode(&mut row);
        put_bytes(&mut row, who.map_or("", |who| &who.user).as_bytes());
        let mut writes = Writes::begin(self, 0);
        writes.reserve()?;
        writes.put_row(session.id.row_key(), row.into(), id)?;
        writes.end();
        Ok(Outcome::Done)
    }

    /// The Consul session that a reserved lease keeps alive.
    pub(crate) fn consul_session_of(&self, lease: i64) -> Result<Option<SessionId>, Unreadable> {
        let row = self
            .reader()
            .first_attached(lease, Bytes::from_static(SESSION_PREFIX))?;
        Ok(row.and_then(|row| SessionId::parse(row.strip_prefix(SESSION_PREFIX)?)))
    }

    /// Ends an existing session, releases or deletes its keys, and begins their delays, in one revision.
    pub(crate) fn end_consul_session(&mut self, id: SessionId) -> Result<(), Unreadable> {
        let session = must_read(self.consul(None).session(id))?
            .ok_or_else(|| Unreadable::missing("a Consul session"))?;
        let mut writes = Writes::begin(self, 0);
        writes.cascade(Box::new(SessionEnd(session)))?;
        writes.delete(id.row_key())?;
        writes.end();
        self.store.active_mut().delete::<Leases>(id.lease());
        Ok(())
    }

    fn end_delays(&mut self, delays: &[(Bytes, i64)]) -> Result<(), Unreadable> {
        let mut writes = Writes::begin(self, 0);
        for (key, revision) in delays {
            if must_read(writes.kv.consul(None).delay(key))?.is_some_and(|delay| delay.revision == *revision)
            {
                writes.delete(row_key(DELAY_PREFIX, key))?;
            }
        }
        writes.end();
        Ok(())
    }
}

impl Writes<'_> {
    /// Writes each changed key once. The values are slices of a buffer of `held` bytes.
    fn commit_consul(&mut self, overlay: Overlay, held: usize) -> Result<(), Unreadable> {
        for prefix in &overlay.deleted_trees {
            let start = row_key(KEY_PREFIX, prefix);
            let end = prefix_end(&start);
            let written = overlay.entries.keys().filter(|key| key.starts_with(prefix));
            self.delete_all(Scope::Range {
                bounds: (Bound::Included(start), Bound::Excluded(end)),
                except: written.map(|key| row_key(KEY_PREFIX, key)).collect(),
            })?;
        }
        for (key, entry) in overlay.entries {
            let row = row_key(KEY_PREFIX, &key);
            let latest = self.latest(&row)?;
            match entry {
                Some(entry) => {
                    let mut value = entry.encode();
                    if parts::wastes(value.len(), held) {
                        value = Bytes::copy_from_slice(&value);
                    }
                    // A key that was deleted and written again is a new one.
                    let is_new = entry.create_index == self.main;
                    self.put_version(row, latest, value, entry.lease(), is_new)?;
                }
                None if latest.is_some_and(|latest| !latest.is_tombstone()) => self.delete(row)?,
                None => {}
            }
        }
        Ok(())
    }
}
