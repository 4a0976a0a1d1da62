//! What goes through the log: a [`Command`], and its answer, a [`Response`]. [`crate::codec`] has the bytes,
//! `rules::apply` the rules.

use bytes::Bytes;
use quorate_base::{Index, Term};
use quorate_proto::quoratepb::{HistoryBegin, Login, auth_command};

use crate::types::{
    Alarm, AlarmAction, AlarmKind, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    TxnRequest, TxnResponse,
};

/// One replicated command. The proposer decides everything that needs a clock or a random number, such as
/// lease ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes one key.
    Put(PutRequest),
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest),
    /// A transaction.
    Txn(TxnRequest),
    /// Forgets the history before `revision`.
    Compact {
        /// Reads at older revisions fail from now on.
        revision: i64,
        /// The client waits until the space is freed, so physical compaction starts at once and not with the
        /// next flush. See [`Kv::physically_compacted`](crate::Kv::physically_compacted).
        physical: bool,
    },
    /// Creates a lease. The proposer chooses `id` > 0, and raises `ttl` to the minimum
    /// ([`lease::granted_ttl`](crate::lease::granted_ttl)).
    LeaseGrant {
        /// The id.
        id: i64,
        /// Time to live in seconds.
        ttl: i64,
        /// The lease remembers the index of this entry as its [`grant`](crate::Lease::grant), which no other
        /// grant of the same id shares. Members of the first release (4e30b4e) propose grants without it
        /// until they know the cluster's feature level. So does the copy of a live cluster.
        named: bool,
    },
    /// Ends a lease and deletes its keys in one revision.
    LeaseRevoke {
        /// The id.
        id: i64,
        /// `Some` for an expiry, which can be void.
        expiry: Option<Expiry>,
    },
    /// Lists, raises or clears alarms.
    Alarm {
        /// What to do.
        action: AlarmAction,
        /// The member concerned.
        member: u64,
        /// The kind. `None` means all kinds in a `Get`, and makes the other actions do nothing.
        kind: Option<AlarmKind>,
    },
    /// A change of users and roles, or a login.
    Auth(AuthChange),
}

/// The IDs of the two [encryption markers](Command::encryption_marker).
pub(crate) const ENCRYPTED: u64 = u64::MAX;
pub(crate) const UNENCRYPTED: u64 = u64::MAX - 1;

/// What a [`Command::Auth`] does. It stands in the log as protobuf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthChange(pub auth_command::Change);

impl AuthChange {
    /// Creates the entry that revokes the token with this hash.
    ///
    /// It is a login without a user. Tokens are not in the store, so neither this version nor an earlier one, which
    /// refuses that login, changes the store for it. It can therefore be proposed before an upgrade is finalized.
    pub fn logout(token_hash: Bytes) -> AuthChange {
        AuthChange(auth_command::Change::Login(Login {
            token_hash,
            ..Login::default()
        }))
    }

    /// The hash of the token, if this is a [logout](AuthChange::logout).
    pub fn revoked_token(&self) -> Option<&Bytes> {
        match &self.0 {
            auth_command::Change::Login(login) if is_logout(login) => Some(&login.token_hash),
            _ => None,
        }
    }

    /// Whether this is a login or a logout, which any user may try.
    pub fn is_login(&self) -> bool {
        matches!(self.0, auth_command::Change::Login(_))
    }

    /// What it does, to which user and which role, without secrets.
    pub fn describe(&self) -> (&'static str, &str, &str) {
        use auth_command::Change;
        match &self.0 {
            Change::Enable(_) => ("enabled authentication", "", ""),
            Change::Disable(_) => ("disabled authentication", "", ""),
            Change::UserAdd(user) => ("added a user", &user.name, ""),
            Change::UserDelete(user) => ("deleted a user", &user.name, ""),
            Change::UserChangePassword(user) => ("changed a user's password", &user.name, ""),
            Change::UserGrantRole(grant) => ("granted a role to a user", &grant.user, &grant.role),
            Change::UserRevokeRole(revoke) => ("revoked a role from a user", &revoke.name, &revoke.role),
            Change::RoleAdd(role) => ("added a role", "", &role.name),
            Change::RoleDelete(role) => ("deleted a role", "", &role.role),
            Change::RoleGrantPermission(grant) => ("granted a permission to a role", "", &grant.name),
            Change::RoleRevokePermission(revoke) => ("revoked a permission from a role", "", &revoke.role),
            Change::HistoryBegin(HistoryBegin { id: ENCRYPTED }) => {
                ("marked the backup as encrypted", "", "")
            }
            Change::HistoryBegin(HistoryBegin { id: UNENCRYPTED }) => {
                ("turned backup encryption off", "", "")
            }
            Change::HistoryBegin(_) => ("started a backup history", "", ""),
            Change::Login(login) if is_logout(login) => ("logged out", "", ""),
            Change::Login(login) => ("logged in", &login.user, ""),
        }
    }
}

/// No user has an empty name.
pub(crate) fn is_logout(login: &Login) -> bool {
    login.user.is_empty()
}

/// What a leader knew about a lease when it saw it expire. The revocation is void if that no longer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The leader's term. The revocation is void if the entry has another term, since another leader may have
    /// acknowledged a renewal meanwhile.
    pub term: Term,
    /// The [`grant`](crate::Lease::grant) of the lease. The revocation is void if the lease has another,
    /// since a client may have revoked it and granted the same id again before this entry. `None` ends
    /// whatever lease has the id. Only members of the first release propose that, as for
    /// [`named`](Command::LeaseGrant::named).
    pub grant: Option<Index>,
}

impl Command {
    /// Creates a grant to propose.
    pub fn grant(id: i64, ttl: i64) -> Command {
        let named = true;
        Command::LeaseGrant { id, ttl, named }
    }

    /// Creates the marker with which a backup identifies this cluster's history; see
    /// [`Kv::history_id`](crate::Kv::history_id). Only the first marker has an effect.
    ///
    /// Version 0.1.1 fixed its encoding as that of a [`Command::Auth`], so its response is [`Response::Auth`],
    /// but it changes neither users nor their revision.
    pub fn history_marker(id: u64) -> Command {
        let marker = auth_command::Change::HistoryBegin(HistoryBegin { id });
        Command::Auth(AuthChange(marker))
    }

    /// Creates the marker that sets [`Auth::is_backup_encrypted`](crate::auth::Auth::is_backup_encrypted). It needs
    /// feature level 7.
    ///
    /// It is a history marker with a reserved ID, so that earlier releases can still restore an archive that has one.
    pub fn encryption_marker(is_encrypted: bool) -> Command {
        Command::history_marker(if is_encrypted { ENCRYPTED } else { UNENCRYPTED })
    }
}

/// The answer to an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The store's revision after the command, for the response header.
    pub revision: i64,
    /// The answer to the command itself.
    pub response: Response,
}

/// The answer to a command. Each kind of [`Command`] has its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To a put.
    Put(PutResponse),
    /// To a delete.
    DeleteRange(DeleteRangeResponse),
    /// To a transaction.
    Txn(TxnResponse),
    /// To a compaction.
    Compact,
    /// To a grant.
    LeaseGrant {
        /// The id.
        id: i64,
        /// The granted TTL in seconds.
        ttl: i64,
    },
    /// To a revocation. It is `void`, and nothing happened, if it was an expiry seen in another term or of
    /// another grant.
    LeaseRevoke {
        /// Whether the revocation was void.
        void: bool,
    },
    /// The alarms concerned: those listed, raised or cleared.
    Alarm(Vec<Alarm>),
    /// To a change of users and roles, or to a login.
    Auth {
        /// The index of the entry, which is part of a login's token.
        index: Index,
    },
}
