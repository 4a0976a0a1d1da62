//! Applies a request from etcd's log with the result that it had in etcd. The log holds rejected requests as
//! well as acknowledged ones, so replay has to repeat etcd's decision, even where this server would decide
//! differently.
//!
//! Some checks were added in patch releases, and a data directory records only the minor version. A request
//! that only such a check rejects may have been acknowledged. It is applied, and reported in a warning.

use std::io;

use quorate::{LogId, StateMachine};
use quorate_kv::auth::ROOT;
use quorate_kv::{
    Access, AlarmAction, Auth, AuthChange, AuthError, Command, DeleteRangeRequest, PutRequest, RequestOp,
    Requester, TxnRequest, reserved,
};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::AuthRoleGrantPermissionRequest;
use quorate_proto::quoratepb::auth_command::Change;

use super::Replay;
use crate::tree_check::TreeDamage;

/// The minor version of an etcd cluster, such as `(3, 5)`. `None` if the database does not record it yet;
/// that compares as older than any version.
pub(crate) type ClusterVersion = Option<(u32, u32)>;

/// Every release from this one on checks nested transactions, and the lease and `prev_kv` of a put in a
/// transaction.
const CHECKS_WHOLE_TRANSACTIONS: ClusterVersion = Some((3, 7));

/// With its default election timeout, etcd raises shorter TTLs to this many seconds when it applies a grant.
const MIN_TTL: i64 = 2;

impl Replay {
    /// Applies the command if etcd did. Returns a warning if that depends on etcd's patch release.
    pub(super) fn apply_as_etcd(
        &mut self,
        version: ClusterVersion,
        who: Option<&Requester>,
        mut command: Command,
    ) -> io::Result<Option<String>> {
        if self.0.auth().has_reserved_keys() && changes_reserved(&command) {
            // The store would refuse or skip what etcd has applied, and later revisions would differ.
            return Err(TreeDamage::ChangedInLog.into());
        }
        // While authentication is enabled, this user exists and passes every check.
        let root = Requester {
            user: ROOT.to_owned(),
            revision: self.0.auth().revision(),
        };
        let (mut who, mut warning) = (who, None);
        match &mut command {
            // If etcd authorizes these two at all, it does so before it writes them to the log.
            Command::Compact { .. } => who = Some(&root),
            Command::LeaseGrant { ttl, .. } => {
                *ttl = (*ttl).max(MIN_TTL);
                who = Some(&root);
            }
            Command::Txn(txn)
                if version < CHECKS_WHOLE_TRANSACTIONS
                    && self.0.check_txn(who, txn).is_err()
                    && check_top_level(self.0.auth(), who, txn).is_ok() =>
            {
                warning = Some(format!(
                    "a transaction of user {:?} was applied after revision {}. Older patch releases of \
                     this etcd version accept it; newer ones deny the permission",
                    who.map_or("", |who| &who.user),
                    self.revision(),
                ));
                who = Some(&root);
            }
            // Here member 0 means all members. In etcd it is an id like any other.
            Command::Alarm {
                action: AlarmAction::Deactivate,
                member: 0,
                ..
            } if self.0.alarms().iter().all(|alarm| alarm.member != 0) => return Ok(None),
            Command::Auth(AuthChange(Change::RoleGrantPermission(grant))) => {
                self.grant_permission(who, grant)?;
                return Ok(None);
            }
            _ => {}
        }
        // A request that is rejected changes nothing, as in etcd.
        let answer = self.apply_next(&command, who)?;
        Ok(warning.filter(|_| answer.is_ok()))
    }

    /// etcd replaces an existing permission only if it is the first one with that key. Otherwise the role has
    /// both, and later requests in the log may depend on either.
    fn grant_permission(
        &mut self,
        who: Option<&Requester>,
        grant: &AuthRoleGrantPermissionRequest,
    ) -> io::Result<()> {
        // Older releases store a permission with an invalid range, but it allows nothing.
        let Some(new) = grant.perm.as_ref().filter(|new| has_valid_range(new)) else {
            return Ok(());
        };
        if self.0.auth().check_root(who).is_err() {
            return Ok(());
        }
        let mut auth = self.0.read_view().contents().map_err(io::Error::other)?.auth;
        let Some(role) = auth.roles.iter_mut().find(|role| role.name == grant.name) else {
            return Ok(());
        };
        let permissions = &mut role.key_permission;
        match permissions.iter_mut().find(|old| old.key == new.key) {
            Some(old) if old.range_end == new.range_end => old.perm_type = new.perm_type,
            _ => {
                let at = permissions.partition_point(|old| old.key <= new.key);
                permissions.insert(at, new.clone());
            }
        }
        auth.revision += 1;
        let applied = self.0.applied();
        let index = applied.index.next();
        self.0.complete(LogId { index, ..applied }, auth);
        Ok(())
    }
}

/// Whether etcd may have changed a reserved key or lease for this command.
fn changes_reserved(command: &Command) -> bool {
    match command {
        Command::Put(put) => puts_reserved(put),
        Command::DeleteRange(delete) => deletes_reserved(delete),
        Command::Txn(txn) => writes_reserved(txn),
        Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, .. } => reserved::is_lease(*id),
        _ => false,
    }
}

fn puts_reserved(put: &PutRequest) -> bool {
    reserved::is_key(&put.key) || reserved::is_lease(put.lease)
}

fn deletes_reserved(DeleteRangeRequest { key, range_end, .. }: &DeleteRangeRequest) -> bool {
    reserved::is_key(key)
        || (key < reserved::PREFIX && (range_end > reserved::PREFIX || range_end[..] == [0]))
}

fn writes_reserved(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => puts_reserved(put),
        RequestOp::DeleteRange(delete) => deletes_reserved(delete),
        RequestOp::Txn(txn) => writes_reserved(txn),
        RequestOp::Range(_) | RequestOp::Refused(_) => false,
    })
}

fn has_valid_range(permission: &Permission) -> bool {
    let (key, end) = (&permission.key[..], &permission.range_end[..]);
    !key.is_empty() && (matches!(end, [] | [0]) || key < end)
}

/// The checks of a transaction that every release makes.
fn check_top_level(auth: &Auth, who: Option<&Requester>, txn: &TxnRequest) -> Result<(), AuthError> {
    for compare in &txn.compare {
        auth.check_keys(who, Access::Read, &compare.key, &compare.range_end)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => auth.check_keys(who, Access::Read, &range.key, &range.range_end)?,
            RequestOp::Put(put) => auth.check_keys(who, Access::Write, &put.key, &Default::default())?,
            RequestOp::DeleteRange(delete) => {
                auth.check_keys(who, Access::Write, &delete.key, &delete.range_end)?;
                if delete.prev_kv {
                    auth.check_keys(who, Access::Read, &delete.key, &delete.range_end)?;
                }
            }
            RequestOp::Txn(_) | RequestOp::Refused(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
