//! Applies what came after a snapshot: requests in etcd's log, or commands in an archive.

mod etcd_rules;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate::{Disk, LogId, StateMachine};
use quorate_kv::{
    AlarmAction, AlarmKind, Applied, AuthChange, Command, Error, Expiry, Kv, Options, Requester, reserved,
};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;

use super::{Bump, invalid, unreadable};
pub(super) use etcd_rules::ClusterVersion;
use quorate_kv::convert;
use quorate_member::stored_hash;

/// A request in the log. Left out are those that change nothing in the store: reads, logins, and what members
/// tell each other about themselves.
#[derive(Clone, PartialEq, Message)]
struct Request {
    /// Of etcd's API before version 3.
    #[prost(bytes = "bytes", tag = "2")]
    old: Bytes,
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(message, optional, tag = "4")]
    put: Option<pb::PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<pb::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<pb::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<pb::AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<pb::AuthDisableRequest>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    user_grant_role: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    user_revoke_role: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    role_grant_permission: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    role_revoke_permission: Option<pb::AuthRoleRevokePermissionRequest>,
}

/// Who has sent a request.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// The only field that tells a request of the old API from others.
#[derive(Clone, PartialEq, Message)]
struct Old {
    #[prost(bytes = "bytes", tag = "2")]
    old: Bytes,
}

/// What the store says to a command.
type Answer = Result<Applied, Error>;

/// Applies commands to a store that no server runs on.
pub(super) struct Replay(pub Kv);

impl Replay {
    pub fn open(disk: Arc<dyn Disk>, options: &Options) -> io::Result<Replay> {
        Ok(Replay(Kv::open(disk, options.clone())?))
    }

    /// The latest revision.
    pub fn revision(&self) -> i64 {
        self.0.revision()
    }

    /// Applies a request from etcd's log. Returns a warning if etcd's own result is not certain.
    pub fn apply_request(&mut self, version: ClusterVersion, request: &Bytes) -> io::Result<Option<String>> {
        match command(request)? {
            Some((who, command)) => self.apply_as_etcd(version, who.as_ref(), command),
            None => Ok(None),
        }
    }

    /// Applies what etcd has accepted as the next entry. Returns what the store answers.
    pub fn apply_next(&mut self, command: &Command, who: Option<&Requester>) -> io::Result<Answer> {
        let before = self.0.applied();
        let at = LogId {
            term: before.term,
            index: before.index.next(),
        };
        let answer = self.0.apply_accepted(at, &command.encode_from(who));
        self.applied()?;
        Ok(answer)
    }

    /// Does the work that follows a batch of entries.
    pub fn applied(&mut self) -> io::Result<()> {
        self.0.batch_applied();
        self.0.take_events();
        while self.0.backlog() {
            work(&mut self.0)?;
        }
        Ok(())
    }

    /// Raises the revision. Call this after all commands are applied, since they name revisions from before
    /// it.
    pub fn bump(&mut self, bump: Bump) -> io::Result<()> {
        if bump == Bump::default() {
            return Ok(());
        }

        let before = self.0.applied();
        // Only a later entry makes the store write its state.
        self.0.skip(LogId {
            index: before.index.next(),
            ..before
        });
        self.0.raise_revision(bump.revisions, false);
        // Locks are released above every index that their holders have seen, which wakes their blocking queries.
        self.end_sessions()?;
        self.0.raise_revision(0, bump.mark_compacted);
        Ok(())
    }

    /// A raised revision hides from a ZooKeeper or Consul client that its data has gone back. If it kept its session,
    /// it would still believe in locks and data that are gone.
    fn end_sessions(&mut self) -> io::Result<()> {
        if !self.0.auth().has_reserved_keys() {
            return Ok(());
        }
        // The CORRUPT alarm refuses revocations.
        self.clear_alarms()?;
        let leases = self.0.leases().map_err(io::Error::other)?;
        for id in leases
            .iter()
            .map(|lease| lease.id)
            .filter(|id| reserved::is_lease(*id))
        {
            let expiry = Some(Expiry {
                term: self.0.applied().term,
                grant: None,
            });
            self.apply_next(&Command::LeaseRevoke { id, expiry }, None)?
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Alarms are about the disks of members that are not in the new cluster.
    fn clear_alarms(&mut self) -> io::Result<()> {
        for alarm in self.0.alarms() {
            let clear = Command::Alarm {
                action: AlarmAction::Deactivate,
                member: alarm.member,
                kind: Some(alarm.kind),
            };
            let _ = self.apply_next(&clear, None)?;
        }
        Ok(())
    }

    /// Clears the alarms, and writes everything. Returns the last entry, and a hash of the whole state.
    pub fn finish(mut self) -> io::Result<(LogId, u64)> {
        self.clear_alarms()?;
        self.flush()?;
        let hash = self.0.hash().map_err(io::Error::other)?;
        Ok((self.0.applied(), hash.into()))
    }

    /// Writes everything that was applied.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.0.durable() < self.0.applied().index {
            work(&mut self.0)?;
        }
        Ok(())
    }

    /// Does the work that a server would do beside its requests, if some is due.
    pub fn write_behind(&mut self) -> io::Result<()> {
        self.0.job(false).map_or(Ok(()), |job| job())?;
        match self.0.space_low() {
            // The store itself would go on in memory.
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }
}

fn work(kv: &mut Kv) -> io::Result<()> {
    match kv.job(true) {
        Some(job) => job(),
        None if kv.space_low() => Err(io::ErrorKind::StorageFull.into()),
        None => Ok(()),
    }
}

/// Checks that a request from etcd's log can be decoded.
pub(super) fn check_request(request: &Bytes) -> io::Result<()> {
    decode(request).map(drop)
}

/// `None` for a request of the v2 API.
fn decode(request: &Bytes) -> io::Result<Option<Request>> {
    let old = Old::decode(request.clone()).map_err(|_| unreadable("request"))?;
    if !old.old.is_empty() {
        return Ok(None);
    }
    let request = Request::decode(request.clone()).map_err(|_| unreadable("request"))?;
    Ok(Some(request))
}

/// What a request means for the store; `None` for nothing.
fn command(request: &Bytes) -> io::Result<Option<(Option<Requester>, Command)>> {
    let Some(request) = decode(request)? else {
        return Ok(None);
    };
    let who = request.header.filter(|header| !header.user.is_empty());
    let who = who.map(|header| Requester {
        user: header.user,
        revision: header.auth_revision,
    });
    let keys = [
        request.put.map(|put| Command::Put(convert::put(put))),
        request
            .delete_range
            .map(|delete| Command::DeleteRange(convert::delete_range(delete))),
        request.txn.map(|txn| Command::Txn(convert::txn(txn))),
        request.compaction.map(|compaction| Command::Compact {
            revision: compaction.revision,
            physical: false,
        }),
        request
            .lease_grant
            .map(|grant| Command::grant(grant.id, grant.ttl)),
        request.lease_revoke.map(|revoke| Command::LeaseRevoke {
            id: revoke.id,
            expiry: None,
        }),
        request.alarm.map(alarm).transpose()?,
    ];
    let users = [
        request.auth_enable.map(Change::Enable),
        request.auth_disable.map(Change::Disable),
        request.user_add.map(with_hash).transpose()?,
        request.user_delete.map(Change::UserDelete),
        request.user_change_password.map(with_new_hash).transpose()?,
        request.user_grant_role.map(Change::UserGrantRole),
        request.user_revoke_role.map(Change::UserRevokeRole),
        request.role_add.map(Change::RoleAdd),
        request.role_delete.map(Change::RoleDelete),
        request.role_grant_permission.map(Change::RoleGrantPermission),
        request.role_revoke_permission.map(Change::RoleRevokePermission),
    ];
    let users = users
        .into_iter()
        .flatten()
        .map(|change| Command::Auth(AuthChange(change)));
    let command = keys.into_iter().flatten().chain(users).next();
    Ok(command.map(|command| (who, command)))
}

fn alarm(request: pb::AlarmRequest) -> io::Result<Command> {
    use pb::alarm_request::AlarmAction as Wire;
    let action = match Wire::try_from(request.action) {
        Ok(Wire::Get) => AlarmAction::Get,
        Ok(Wire::Activate) => AlarmAction::Activate,
        Ok(Wire::Deactivate) => AlarmAction::Deactivate,
        Err(_) => return Err(unreadable("alarm")),
    };
    Ok(Command::Alarm {
        action,
        member: request.member_id,
        kind: AlarmKind::from_wire(request.alarm),
    })
}

/// The log of etcd 3.4 has the password itself, and not its hash.
fn with_hash(mut user: pb::AuthUserAddRequest) -> io::Result<Change> {
    hash(&mut user.password, &mut user.hashed_password)?;
    Ok(Change::UserAdd(user))
}

fn with_new_hash(mut user: pb::AuthUserChangePasswordRequest) -> io::Result<Change> {
    hash(&mut user.password, &mut user.hashed_password)?;
    Ok(Change::UserChangePassword(user))
}

fn hash(password: &mut String, hashed: &mut String) -> io::Result<()> {
    let password = std::mem::take(password);
    if password.is_empty() {
        // It is empty for a user without a password.
        *hashed = stored_hash(hashed).map_err(|_| unreadable("password hash"))?;
    } else {
        let made = bcrypt::hash(password, bcrypt::DEFAULT_COST);
        *hashed = made.map_err(|error| invalid(&format!("cannot hash a password: {error}")))?;
    }
    Ok(())
}
