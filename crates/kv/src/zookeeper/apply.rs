//! Applies commands: the rules of sessions. `transaction` has those of nodes.
//!
//! The [`Response`] of a command only tells the leader's lessor about grants and revocations. Clients are
//! answered from the [`Effect`]s.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::LogId;

use super::import::built_in_nodes;
use super::rows::{self, Session, lease_id, lease_seconds};
use super::transaction::Transaction;
use super::{Attach, Batch, Command, Effect, Refusal, Writer, path};
use crate::command::{Applied, Response};
use crate::error::Error;
use crate::reserved::applied;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::row::{LeaseRow, Leases};
use crate::types::AlarmKind;

/// Copies of the rows of the sessions that have written, by lease. Every batch needs its session, whose row is
/// rarely among the recent ones in memory. A change of the row removes its copy.
pub(crate) type Writers = BTreeMap<i64, Session>;

impl Kv {
    /// The effects of the last applied command on the tree. They last until the next entry is applied.
    #[inline]
    pub fn zookeeper_effects(&self) -> &[Effect] {
        &self.effects
    }

    /// Applies a command. Of a batch, only the requests up to the revision `until` are applied.
    pub(crate) fn apply_zookeeper(&mut self, at: LogId, entry: &Bytes, until: i64) -> Result<Applied, Error> {
        let command = Command::decode(entry).map_err(|error| Error::Malformed(error.to_string()))?;
        if self.has_alarm(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        let mut lease_response = None;
        match command {
            Command::Attach(attach) => lease_response = self.attach_session(at, &attach)?,
            Command::Fence(writer) => self.fence(writer)?,
            Command::AnonymousWrite(_) if self.auth().is_enabled() => {}
            Command::Write(batch) | Command::AnonymousWrite(batch) => {
                self.cache_writer(lease_id(batch.writer.session))?;
                self.apply_batch(&batch, entry.len(), until)?;
            }
            Command::Close(writer) if self.is_current(writer)? => {
                self.end_session(lease_id(writer.session))?;
                lease_response = Some(Response::LeaseRevoke { void: false });
            }
            Command::Close(_) => {}
            Command::Sweep { time, paths } => self.sweep(time, &paths)?,
        }
        Ok(applied(self.meta.revision, lease_response))
    }

    fn cache_writer(&mut self, lease: i64) -> Result<(), Unreadable> {
        if !self.writers.contains_key(&lease) {
            let session = must_read(self.tree().session(lease))?;
            self.writers.extend(session.map(|session| (lease, session)));
        }
        Ok(())
    }

    fn session(&self, id: i64) -> Result<Option<Session>, Unreadable> {
        let session = match self.writers.get(&lease_id(id)) {
            Some(cached) => Some(cached.clone()),
            None => must_read(self.tree().session(lease_id(id)))?,
        };
        // A lease ID is a hash of the session ID, so the row may belong to another session.
        Ok(session.filter(|session| session.id == id))
    }

    fn is_current(&self, writer: Writer) -> Result<bool, Unreadable> {
        let session = self.session(writer.session)?;
        Ok(session
            .is_some_and(|session| (session.connection, session.epoch) == (writer.connection, writer.epoch)))
    }

    fn refusal_of(&self, attach: &Attach) -> Result<Option<Refusal>, Unreadable> {
        Ok(if attach.last_zxid > self.meta.revision {
            Some(Refusal::FutureZxid)
        } else if !attach.is_new {
            let session = self.session(attach.session)?;
            let is_valid = session.is_some_and(|session| session.password_hash == attach.password_hash);
            (!is_valid).then_some(Refusal::Expired)
        } else if self.reserved_space_is_occupied()? {
            Some(Refusal::Occupied)
        } else {
            let lease = self.store.layers().get::<Leases>(&lease_id(attach.session))?;
            lease.map(|_| Refusal::IdInUse)
        })
    }

    /// The NOSPACE alarm does not refuse sessions, since a client needs one to delete nodes.
    fn attach_session(&mut self, at: LogId, attach: &Attach) -> Result<Option<Response>, Unreadable> {
        let Attach {
            session, connection, ..
        } = *attach;
        if let Some(reason) = self.refusal_of(attach)? {
            self.effects.push(Effect::Refused { connection, reason });
            return Ok(None);
        }
        // The new grant voids an expiry that the leader has proposed for the old one.
        let (id, ttl) = (lease_id(session), lease_seconds(attach.timeout_ms));
        self.store
            .active_mut()
            .put::<Leases>(id, LeaseRow::new(ttl, at.index));
        self.writers.remove(&id);
        let mut writes = Writes::begin(self, 0);
        writes.reserve()?;
        writes.create_built_in_nodes()?;
        let row = Session {
            id: session,
            connection,
            epoch: 0,
            password_hash: attach.password_hash,
        };
        writes.put_row(rows::session_key(id), row.encode(), id)?;
        writes.end();
        self.effects.push(Effect::Attached { session, connection });
        Ok(Some(Response::LeaseGrant { id, ttl }))
    }

    fn fence(&mut self, writer: Writer) -> Result<(), Unreadable> {
        let Writer {
            connection, epoch, ..
        } = writer;
        let session = self.session(writer.session)?;
        let Some(session) =
            session.filter(|session| session.connection == connection && session.epoch < epoch)
        else {
            return Ok(());
        };
        let lease = lease_id(session.id);
        self.writers.remove(&lease);
        let mut writes = Writes::begin(self, 0);
        writes.put_row(
            rows::session_key(lease),
            Session { epoch, ..session }.encode(),
            lease,
        )?;
        writes.end();
        self.effects.push(Effect::Fenced { connection, epoch });
        Ok(())
    }

    fn apply_batch(&mut self, batch: &Batch, held: usize, until: i64) -> Result<(), Unreadable> {
        if !self.is_current(batch.writer)? {
            return Ok(());
        }
        let has_space = !self.has_alarm(AlarmKind::NoSpace);
        for ops in &batch.requests {
            if self.meta.revision >= until {
                return Ok(());
            }
            let mut transaction = Transaction::begin(self);
            let result = transaction.execute_all(ops, batch, has_space)?;
            if result.is_ok() {
                transaction.commit(held)?.end();
            }
            self.effects.push(Effect::Written {
                connection: batch.writer.connection,
                zxid: self.meta.revision,
                result,
            });
        }
        Ok(())
    }

    /// Ends the session that has this lease, and deletes its ephemeral nodes, in one revision.
    pub(crate) fn end_session(&mut self, lease: i64) -> Result<(), Unreadable> {
        let session = must_read(self.tree().session(lease))?;
        self.writers.remove(&lease);
        let end = self.announce_end(lease)?;
        let mut writes = Writes::begin(self, 0);
        writes.cascade(Box::new(end))?;
        if session.is_some() {
            writes.delete(rows::session_key(lease))?;
        }
        writes.end();
        self.store.active_mut().delete::<Leases>(lease);
        let zxid = self.meta.revision;
        self.effects.extend(session.map(|session| Effect::Ended {
            session: session.id,
            zxid,
        }));
        Ok(())
    }

    fn sweep(&mut self, time: i64, paths: &[Bytes]) -> Result<(), Unreadable> {
        let mut transaction = Transaction::begin(self);
        for path in paths {
            if transaction.node(path)?.is_some_and(|node| node.has_expired(time)) {
                transaction.remove(path)?;
            }
        }
        transaction.commit(0)?.end();
        Ok(())
    }
}

impl Writes<'_> {
    /// Creates the nodes that every tree has, unless they exist. The keys must be reserved.
    pub(crate) fn create_built_in_nodes(&mut self) -> Result<(), Unreadable> {
        if must_read(self.kv.tree().node(path::ROOT))?.is_none() {
            for (path, node) in built_in_nodes() {
                self.put_row(rows::stat_key(path), node.encode(), 0)?;
                self.put_row(rows::data_key(path), Bytes::new(), 0)?;
            }
        }
        Ok(())
    }
}
