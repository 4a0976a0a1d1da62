//! Whether a user may do what a request asks for. Writes are checked when they are applied, reads when they
//! run: both against the users and roles of that moment.

use std::sync::Arc;

use bytes::Bytes;

use crate::auth::{Access, Auth, Requester};
use crate::command::Command;
use crate::error::Error;
use crate::rules::kv::{self, Kv};
use crate::rules::range::Reader;
use crate::rules::read_view::ReadView;
use crate::types::{Compare, DeleteRangeRequest, Lease, PutRequest, RequestOp, TxnRequest};

impl Kv {
    /// The users and roles.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.meta.auth
    }

    /// Whether a user may run a transaction. Every branch counts, also one that will not run.
    pub fn check_txn(&self, who: Option<&Requester>, txn: &TxnRequest) -> Result<(), Error> {
        match self.auth().is_enabled() {
            true => self.permissions(who).txn(txn),
            false => Ok(()),
        }
    }

    /// Whether a user may do this with all keys of a lease.
    pub fn check_lease_keys(&self, who: Option<&Requester>, access: Access, id: i64) -> Result<(), Error> {
        match self.auth().is_enabled() {
            true => self.permissions(who).lease(access, id),
            false => Ok(()),
        }
    }

    /// Whether a command in the log may be applied. Alarms are not checked here, since members raise their
    /// own: clients' requests for them are checked before they are proposed. Only members propose expiries.
    pub(crate) fn check_command(&self, who: Option<&Requester>, command: &Command) -> Result<(), Error> {
        if !self.auth().is_enabled() {
            return Ok(());
        }
        let permissions = Permissions {
            reader: self.replicated_reader(),
            ..self.permissions(who)
        };
        match command {
            Command::Put(put) => permissions.put(put),
            Command::DeleteRange(delete) => permissions.delete(delete),
            Command::Txn(txn) => permissions.txn(txn),
            Command::LeaseRevoke { id, expiry: None } => permissions.lease(Access::Write, *id),
            Command::Auth(change) if !change.is_login() => Ok(self.auth().check_root(who)?),
            Command::LeaseGrant { .. } => Ok(self.auth().check_user(who)?),
            Command::Compact { .. } => Ok(self.auth().check_root(who)?),
            Command::Auth(_) | Command::LeaseRevoke { .. } | Command::Alarm { .. } => Ok(()),
        }
    }

    fn permissions<'a>(&'a self, who: Option<&'a Requester>) -> Permissions<'a> {
        Permissions {
            auth: self.auth(),
            who,
            reader: self.reader(),
        }
    }
}

impl ReadView {
    /// All leases, by id, for a user who may read all their keys.
    pub fn leases_for(&self, who: Option<&Requester>) -> Result<Vec<Lease>, Error> {
        let (auth, reader) = (&self.meta.auth, self.reader());
        let leases = kv::leases(reader.layers)?;
        if auth.is_enabled() {
            auth.check_user(who)?;
            let permissions = Permissions { auth, who, reader };
            // Nobody is shown the reserved leases, so their keys need no permission.
            let is_shown = |id: &i64| !(auth.has_reserved_keys() && crate::reserved::is_lease(*id));
            let mut ids = leases.iter().map(|lease| lease.id).filter(is_shown);
            ids.try_for_each(|id| permissions.lease(Access::Read, id))?;
        }
        Ok(leases)
    }
}

/// The permissions of one user, and the keys of leases.
struct Permissions<'a> {
    auth: &'a Auth,
    who: Option<&'a Requester>,
    reader: Reader<'a>,
}

impl Permissions<'_> {
    fn keys(&self, access: Access, key: &Bytes, range_end: &Bytes) -> Result<(), Error> {
        let check = if self.reader.hides_reserved {
            Auth::check_keys
        } else {
            Auth::check_whole_range
        };
        Ok(check(self.auth, self.who, access, key, range_end)?)
    }

    fn key(&self, access: Access, key: &Bytes) -> Result<(), Error> {
        self.keys(access, key, &Bytes::new())
    }

    fn put(&self, put: &PutRequest) -> Result<(), Error> {
        self.key(Access::Write, &put.key)?;
        // Who could attach a key to the lease could delete the lease's other keys by letting it expire.
        if put.lease != 0 {
            self.lease(Access::Write, put.lease)?;
        }
        match put.prev_kv {
            true => self.key(Access::Read, &put.key),
            false => Ok(()),
        }
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Result<(), Error> {
        self.keys(Access::Write, &delete.key, &delete.range_end)?;
        match delete.prev_kv {
            true => self.keys(Access::Read, &delete.key, &delete.range_end),
            false => Ok(()),
        }
    }

    fn txn(&self, txn: &TxnRequest) -> Result<(), Error> {
        for Compare { key, range_end, .. } in &txn.compare {
            self.keys(Access::Read, key, range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Range(range) => self.keys(Access::Read, &range.key, &range.range_end)?,
                RequestOp::Put(put) => self.put(put)?,
                RequestOp::DeleteRange(delete) => self.delete(delete)?,
                RequestOp::Txn(txn) => self.txn(txn)?,
                // The check of the request refuses it.
                RequestOp::Refused(_) => {}
            }
        }
        Ok(())
    }

    /// Whether the user may do this with all keys of a lease. This reads one key for each range that the user
    /// may access, so a lease may have many keys.
    fn lease(&self, access: Access, id: i64) -> Result<(), Error> {
        if self.auth.check_root(self.who).is_ok() {
            return Ok(());
        }
        let mut from = Bytes::new();
        while let Some(key) = self.reader.first_attached(id, from)? {
            match self.auth.allowed_until(self.who, access, &key)? {
                Some(end) => from = end,
                None => break,
            }
        }
        Ok(())
    }
}
