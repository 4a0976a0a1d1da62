//! Requests about users and roles, and logins. Changes go through the log, with passwords replaced by their
//! hashes. `quorate_kv::auth` has the rules.

use std::mem::take;

use bytes::Bytes;
use quorate_kv::auth::{Auth, AuthChange, ROOT};
use quorate_kv::{AuthError, Command, Requester, Response};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::AuthUserChangePasswordRequest;
use quorate_proto::quoratepb::Login;
use quorate_proto::quoratepb::auth_command::Change;
use tracing::field::display;

use crate::gate::audit::Protocol;
use crate::gate::auth::{Revoked, USERS_LEVEL, stored_hash, tokens};
use crate::gate::permit::{Permit, Rows};
use crate::{Caller, Cluster, Code, Error, LoginError, Reply};

/// The state of authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthStatus {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The revision of users and roles.
    pub revision: u64,
}

/// From this feature level on, all members revoke the token of a logout.
const LOGOUT_LEVEL: u32 = 8;

impl Cluster {
    /// Changes users, roles or whether authentication is enabled, and logs who did it. Returns the store's
    /// revision. Passwords in the change are in plain text. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`]. Changes that only members make, such as logins, are denied.
    pub async fn change_auth(&self, caller: &Caller, mut change: AuthChange) -> Result<i64, Error> {
        let (what, user, role) = change.describe();
        let (user, role) = (user.to_owned(), role.to_owned());
        let (access, key, range_end) = permission_of(&change.0);
        let audit = self.audit(Protocol::Etcd.logged(method_of(&change.0)), caller, |line| {
            line.text("target_user", &user);
            line.text("role", &role);
            if !key.is_empty() {
                line.range("permission", &key, &range_end);
                line.text("access", access);
            }
        });
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            self.hash_password(permit, &mut change.0).await?;
            self.member.check_level(USERS_LEVEL)?;
            // The change may end the caller's own token.
            let by = permit.requester().await?.map(|who| who.user);
            let applied = permit.propose(&Command::Auth(change)).await?;
            let named = |name: String| Some(name).filter(|name| !name.is_empty());
            let (user, role, from) = (named(user), named(role), caller.address.map(display));
            let shown = |key: &Bytes| named(key.escape_ascii().to_string());
            let (key, range_end) = (shown(&key), shown(&range_end));
            let permission = key.is_some().then_some(access);
            tracing::info!(user, role, permission, key, range_end, by, from, "{what}");
            Ok(applied.revision)
        };
        audit
            .around_with(request, |line, revision| line.revision = Some(*revision))
            .await
    }

    pub(super) async fn reset_root_password(&self, hashed_password: String) -> Result<(), Error> {
        self.sync().await?;
        let auth = self.gate.auth.state();
        if auth.users().get(ROOT).ok_or(AuthError::UserNotFound)?.no_password {
            return Err(Error::Refused {
                code: Code::FailedPrecondition,
                message: "root has no password: issue a client certificate with the common name root instead"
                    .to_owned(),
            });
        }
        let change = Change::UserChangePassword(AuthUserChangePasswordRequest {
            name: ROOT.to_owned(),
            hashed_password,
            ..AuthUserChangePasswordRequest::default()
        });
        let audit = self.audit(
            Protocol::Local.logged("UserChangePassword"),
            &Caller::default(),
            |line| line.text("target_user", ROOT),
        );
        let applied = audit.end(self.gate.propose_own(&Command::Auth(AuthChange(change))).await);
        let outcome = match &applied {
            Ok(_) => "was",
            Err(Error::OutcomeUnknown(_)) => "may have been",
            Err(_) => return applied.map(drop),
        };
        let message = format!("the root password {outcome} reset on the host of {}", self.name());
        tracing::warn!("{message}");
        self.record_shared_event(message).await;
        applied.map(drop)
    }

    /// Replaces the password in a change by its hash. Hashing is expensive, so the role is checked first.
    async fn hash_password(&self, permit: Permit<'_>, change: &mut Change) -> Result<(), Error> {
        match change {
            Change::UserAdd(user) => {
                permit.check_root().await?;
                let password = take(&mut user.password);
                user.hashed_password = if user.options.is_some_and(|options| options.no_password) {
                    String::new()
                } else {
                    self.gate.auth.passwords.hash(password).await?
                };
            }
            Change::UserChangePassword(user) => {
                permit.check_root().await?;
                let password = take(&mut user.password);
                user.hashed_password = if password.is_empty() {
                    self.given_hash(&user.name, &user.hashed_password)?
                } else {
                    self.gate.auth.passwords.hash(password).await?
                };
            }
            // A login entry would give the caller a token without the password.
            Change::Login(_) | Change::HistoryBegin(_) => return Err(AuthError::PermissionDenied.into()),
            _ => {}
        }
        Ok(())
    }

    /// The hash that a client has made itself. As in etcd, an invalid hash is ignored for a user without a
    /// password.
    fn given_hash(&self, user: &str, encoded: &str) -> Result<String, Error> {
        stored_hash(encoded).or_else(|error| match self.gate.auth.state().users().get(user) {
            None => Err(AuthError::UserNotFound.into()),
            Some(user) if user.no_password => Ok(String::new()),
            Some(_) => Err(error.into()),
        })
    }

    /// Checks a user's password, and returns a token for [`Credentials`](crate::Credentials).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn login(&self, caller: &Caller, name: String, password: &str) -> Result<Reply<String>, Error> {
        let audit = self.audit(Protocol::Etcd.logged("Authenticate"), caller, |line| {
            line.login = Some(name.clone())
        });
        let request = async move {
            self.admit(caller).await?;
            self.sync().await?;
            self.issue_token(caller, name, password, true).await
        };
        audit.around(request).await
    }

    /// Like [`login`](Cluster::login), but also on a learner and without a leader, so that an operator can look at a
    /// cluster that is down. Without a leader, the password is checked against this member's copy of the users. The
    /// token is then valid only here, and only [for diagnostics](crate::Credentials::accepts_local_token).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn login_operator(
        &self,
        caller: &Caller,
        name: String,
        password: &str,
    ) -> Result<String, Error> {
        let permit = self.gate.admit_local(caller).await?;
        let replicate = permit.store().sync_if_led().await?;
        Ok(self.issue_token(caller, name, password, replicate).await?.value)
    }

    /// Revokes a token on all members. Knowing the token is the permission to do so. Text that is no token needs no
    /// revocation, so it succeeds too.
    ///
    /// # Errors
    /// If the token is a JWT, or if the revocation cannot be replicated. In that case it still holds on this member.
    pub async fn logout(&self, caller: &Caller, token: &str) -> Result<(), Error> {
        self.gate.admit_local(caller).await?;
        let auth = &self.gate.auth;
        if auth.is_valid_jwt(token) {
            return Err(Error::Refused {
                code: Code::FailedPrecondition,
                message: "a JWT cannot be revoked: it stays valid until it expires".to_owned(),
            });
        }
        let Some((secret, index)) = tokens::split(token) else {
            return Ok(());
        };
        let hash = tokens::hash(secret);
        if auth.tokens.revoke(&hash) {
            auth.end_watchers(Revoked::Token(hash.clone()));
            if index == tokens::LOCAL_INDEX {
                return Ok(());
            }
        } else {
            // This member has restarted, or the token has expired here while a copy of it is in use elsewhere.
            if !auth.tokens.pace_unknown_logout().await {
                return Err(Error::NotExecuted(quorate::Reason::Busy));
            }
        }
        self.member.check_level(USERS_LEVEL)?;
        let logout = Command::Auth(AuthChange::logout(hash));
        self.gate.propose_own(&logout).await?;
        self.check_logout_is_known().await
    }

    /// Version 0.4.0 takes a logout for a failed login, and keeps the token.
    async fn check_logout_is_known(&self) -> Result<(), Error> {
        if self.has_level(LOGOUT_LEVEL) {
            return Ok(());
        }
        let state = self.node().raft_state().await;
        let upgrade = state.map_err(|error| Error::NotExecuted(error.0))?.upgrade;
        let members = upgrade.older.union(&upgrade.unreachable);
        let names = Vec::from_iter(members.map(|id| self.member_name(*id))).join(", ");
        if names.is_empty() {
            return Ok(());
        }
        Err(Error::Refused {
            code: Code::FailedPrecondition,
            message: format!(
                "the token may stay valid on {names}, which may run an older version: to end it there, change the password"
            ),
        })
    }

    async fn issue_token(
        &self,
        caller: &Caller,
        name: String,
        password: &str,
        replicate: bool,
    ) -> Result<Reply<String>, Error> {
        loop {
            let auth = self.gate.auth.state();
            if !auth.is_enabled() {
                return Err(AuthError::NotEnabled.into());
            }
            let user = auth.users().get(&name).filter(|user| !user.no_password);
            let hash = user.map(|user| &user.password);
            if !self
                .gate
                .auth
                .passwords
                .check(caller.address, &name, password, hash)
                .await?
            {
                return Err(AuthError::Failed.into());
            }
            if let Some(jwt) = self.gate.auth.jwt.as_ref().filter(|_| replicate) {
                let who = Requester {
                    user: name,
                    revision: auth.revision(),
                };
                return Ok(Reply {
                    value: jwt.issue(&who).ok_or(LoginError::VerifyOnlyKey)?,
                    revision: self.revision(),
                });
            }
            let secret = tokens::new_secret();
            let login = Login {
                user: name.clone(),
                token_hash: tokens::hash(&secret),
                revision: auth.revision(),
            };
            if !replicate {
                self.gate.auth.tokens.add(&auth, &login, tokens::LOCAL_INDEX);
                return Ok(Reply {
                    revision: self.revision(),
                    value: tokens::join(&secret, tokens::LOCAL_INDEX),
                });
            }
            let login = Command::Auth(AuthChange(Change::Login(login)));
            let applied = match self.gate.propose_own(&login).await {
                // Users or roles have changed since the password was checked.
                Err(Error::Store(quorate_kv::Error::Auth(AuthError::OldRevision))) => continue,
                other => other?,
            };
            let Response::Auth { index } = applied.response else {
                return Err(Error::mismatched_response());
            };
            return Ok(Reply {
                revision: applied.revision,
                value: tokens::join(&secret, index.0),
            });
        }
    }

    /// Whether authentication is enabled. As in etcd 3.7 anybody may ask, so that clients learn whether they
    /// must log in.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn auth_status(&self, caller: &Caller) -> Result<Reply<AuthStatus>, Error> {
        let status = |auth: &Auth, _: Option<&Requester>| {
            let (enabled, revision) = (auth.is_enabled(), auth.revision());
            Ok(AuthStatus { enabled, revision })
        };
        let audit = self.audit(Protocol::Etcd.read("AuthStatus"), caller, |_| ());
        audit.around(self.read_auth(caller, status)).await
    }

    /// The names of all users. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn list_users(&self, caller: &Caller) -> Result<Reply<Vec<String>>, Error> {
        let list = |auth: &Auth, who: Option<&Requester>| {
            auth.check_root(who)?;
            Ok(auth.users().keys().cloned().collect())
        };
        let audit = self.audit(Protocol::Etcd.read("UserList"), caller, |_| ());
        audit.around(self.read_auth(caller, list)).await
    }

    /// The names of all roles. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn list_roles(&self, caller: &Caller) -> Result<Reply<Vec<String>>, Error> {
        let list = |auth: &Auth, who: Option<&Requester>| {
            auth.check_root(who)?;
            Ok(auth.roles().cloned().collect())
        };
        let audit = self.audit(Protocol::Etcd.read("RoleList"), caller, |_| ());
        audit.around(self.read_auth(caller, list)).await
    }

    /// The roles of a user. Needs the `root` role, except for the caller's own user.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn user_roles(&self, caller: &Caller, name: String) -> Result<Reply<Vec<String>>, Error> {
        let audit = self.audit(Protocol::Etcd.read("UserGet"), caller, |line| {
            line.text("target_user", &name)
        });
        let roles = move |auth: &Auth, who: Option<&Requester>| {
            if who.map_or("", |who| &who.user) != name {
                auth.check_root(who)?;
            }
            let user = auth.users().get(&name).ok_or(AuthError::UserNotFound)?;
            Ok(user.roles.iter().cloned().collect())
        };
        audit.around(self.read_auth(caller, roles)).await
    }

    /// The permissions of a role. Needs the `root` role, except for the caller's own roles.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn role_permissions(
        &self,
        caller: &Caller,
        role: String,
    ) -> Result<Reply<Vec<Permission>>, Error> {
        let audit = self.audit(Protocol::Etcd.read("RoleGet"), caller, |line| {
            line.text("role", &role)
        });
        let permissions = move |auth: &Auth, who: Option<&Requester>| {
            let user = who.and_then(|who| auth.users().get(&who.user));
            if !user.is_some_and(|user| user.roles.contains(&role)) {
                auth.check_root(who)?;
            }
            auth.role(&role)
        };
        audit.around(self.read_auth(caller, permissions)).await
    }

    /// A linearizable read of users and roles.
    async fn read_auth<R: Send + 'static>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&Auth, Option<&Requester>) -> Result<R, AuthError> + Send + 'static,
    ) -> Result<Reply<R>, Error> {
        let permit = self.gate.admit(caller).await?;
        let found = permit.read(false, Rows::InMemory, move |kv, who| {
            let (revision, value) = (kv.revision(), read(kv.auth(), who)?);
            Ok(Reply { revision, value })
        });
        found.await
    }
}

/// The method of etcd's API that makes a change.
fn method_of(change: &Change) -> &'static str {
    match change {
        Change::Enable(_) => "AuthEnable",
        Change::Disable(_) => "AuthDisable",
        Change::UserAdd(_) => "UserAdd",
        Change::UserDelete(_) => "UserDelete",
        Change::UserChangePassword(_) => "UserChangePassword",
        Change::UserGrantRole(_) => "UserGrantRole",
        Change::UserRevokeRole(_) => "UserRevokeRole",
        Change::RoleAdd(_) => "RoleAdd",
        Change::RoleDelete(_) => "RoleDelete",
        Change::RoleGrantPermission(_) => "RoleGrantPermission",
        Change::RoleRevokePermission(_) => "RoleRevokePermission",
        Change::Login(_) => "Authenticate",
        Change::HistoryBegin(_) => "HistoryBegin",
    }
}

/// The access that a change sets, with the range of keys. The key is empty if the change concerns no permission.
fn permission_of(change: &Change) -> (&'static str, Bytes, Bytes) {
    match change {
        Change::RoleGrantPermission(grant) => {
            let granted = grant.perm.clone().unwrap_or_default();
            let access = match Type::try_from(granted.perm_type) {
                Ok(Type::Read) => "read",
                Ok(Type::Write) => "write",
                Ok(Type::Readwrite) => "readwrite",
                Err(_) => "invalid",
            };
            (access, granted.key, granted.range_end)
        }
        Change::RoleRevokePermission(revoke) => ("none", revoke.key.clone(), revoke.range_end.clone()),
        _ => Default::default(),
    }
}
