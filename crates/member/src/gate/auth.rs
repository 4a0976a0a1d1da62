//! Who sends a request, and whether users may do what they ask for.
//!
//! | | |
//! | --- | --- |
//! | [`tokens`] | the tokens of users who have logged in |
//! | [`jwt`] | tokens that are signed instead of stored |
//! | [`passwords`] | hashes passwords, off the path of other requests |
//! | [`login_queue`] | the order in which logins are checked |
//! | [`checks`] | identifies and checks senders before a request goes on |
//! | [`leader`] | the leader's check of changes that are not checked when they are applied |
//!
//! The rules are in `quorate_kv::auth`. A write is checked once more when it is applied, and a read when it
//! runs, against the users and roles of that moment.

mod checks;
pub(crate) mod jwt;
pub(crate) mod leader;
mod login_queue;
mod passwords;
pub(crate) mod root_password;
pub(crate) mod tokens;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::auth::AuthChange;
use quorate_kv::{Auth, AuthError, Command, Requester};
use quorate_proto::quoratepb::auth_command::Change;
use tokio::sync::watch;

use crate::Credentials;
use jwt::Jwt;
use passwords::Passwords;
use tokens::Tokens;

pub(crate) use checks::WatchOwner;
pub use passwords::stored_hash;

/// From this feature level on, all members know users and roles.
pub(crate) const USERS_LEVEL: u32 = 3;

/// How users log in.
#[derive(Clone, Debug)]
pub struct AuthOptions {
    /// An unused token expires after this time.
    pub token_ttl: Duration,
    /// Signs tokens instead of storing them.
    pub jwt: Option<Arc<Jwt>>,
    /// The cost of a password's bcrypt hash, from 4 to 31. One more doubles the time.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate is its user.
    pub users_by_certificate: bool,
    /// If authentication is off at the start, the member enables it with this password for `root` before it serves.
    pub root_password: Option<root_password::RootPassword>,
}

impl Default for AuthOptions {
    /// etcd's defaults.
    fn default() -> AuthOptions {
        AuthOptions {
            token_ttl: Duration::from_secs(300),
            jwt: None,
            bcrypt_cost: 10,
            users_by_certificate: false,
            root_password: None,
        }
    }
}

/// The tokens of a logout.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Revoked {
    /// The token with this hash.
    Token(Bytes),
    /// Any token, because a snapshot may have skipped its logout.
    Unknown,
}

/// Users and roles as this member has last applied them, and its tokens.
#[derive(Debug)]
pub struct Authentication {
    state: watch::Sender<Arc<Auth>>,
    /// Whether authentication is on. Every request asks this first.
    enabled: AtomicBool,
    pub(crate) tokens: Tokens,
    /// The tokens whose watchers the hub has yet to end.
    revoked: Mutex<Vec<Revoked>>,
    pub jwt: Option<Arc<Jwt>>,
    pub(crate) passwords: Passwords,
    users_by_certificate: bool,
}

impl Authentication {
    /// As in etcd, the defaults replace values that make no sense.
    pub fn new(options: &AuthOptions) -> Authentication {
        let default = AuthOptions::default();
        let cost = Some(options.bcrypt_cost).filter(|cost| (4..=31).contains(cost));
        if cost.is_none() {
            let (given, used) = (options.bcrypt_cost, default.bcrypt_cost);
            tracing::warn!(
                given,
                used,
                "the bcrypt cost must be between 4 and 31: using the default"
            );
        }
        let ttl = Some(options.token_ttl).filter(|ttl| !ttl.is_zero());
        Authentication {
            state: watch::Sender::default(),
            enabled: AtomicBool::new(false),
            tokens: Tokens::new(ttl.unwrap_or(default.token_ttl)),
            revoked: Mutex::default(),
            jwt: options.jwt.clone(),
            passwords: Passwords::new(cost.unwrap_or(default.bcrypt_cost)),
            users_by_certificate: options.users_by_certificate,
        }
    }

    /// Publishes the users and roles after a batch of commands. They seldom change.
    pub fn publish(&self, auth: &Arc<Auth>) {
        self.state.send_if_modified(|state| {
            let changed = !Arc::ptr_eq(state, auth);
            if changed {
                *state = auth.clone();
                self.enabled.store(auth.is_enabled(), Relaxed);
            }
            changed
        });
    }

    /// Notes an applied command that concerned users and roles.
    pub fn applied(&self, auth: &Auth, command: &Command, index: u64) {
        match command {
            Command::Auth(change) if let Some(hash) = change.revoked_token() => {
                self.tokens.revoke(hash);
                // A watcher outlives the expiry of its token, so an unknown token may have some too.
                self.end_watchers(Revoked::Token(Bytes::copy_from_slice(hash)));
            }
            Command::Auth(AuthChange(Change::Login(login))) => self.tokens.add(auth, login, index),
            Command::Auth(AuthChange(Change::Disable(_))) => self.tokens.clear(),
            Command::Auth(AuthChange(Change::UserDelete(user))) => self.tokens.end(&user.name),
            Command::Auth(AuthChange(Change::UserChangePassword(user))) => self.tokens.end(&user.name),
            _ => {}
        }
    }

    /// Makes the hub end the watchers of revoked tokens, and wakes the [subscribers](Self::subscribe).
    pub(crate) fn end_watchers(&self, of: Revoked) {
        self.revoked
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(of);
        self.state.send_modify(|_| {});
    }

    /// The tokens that were revoked since the last call.
    pub(crate) fn take_revoked(&self) -> Vec<Revoked> {
        std::mem::take(&mut self.revoked.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Notes that a snapshot has replaced the store. Call this before its users and roles are published.
    pub fn replaced(&self, auth: &Auth) {
        // The skipped commands may have disabled authentication and enabled it again, which shows only in the revision.
        if auth.revision() != self.state().revision() {
            self.tokens.clear();
        }
        // A skipped logout leaves no trace at all.
        self.tokens.end_replicated();
        if auth.is_enabled() && self.jwt.is_none() {
            self.end_watchers(Revoked::Unknown);
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Relaxed)
    }

    /// The users and roles.
    pub fn state(&self) -> Arc<Auth> {
        self.state.borrow().clone()
    }

    /// Says when the users and roles change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Auth>> {
        self.state.subscribe()
    }

    /// The user who sent a request, among the users of `auth`. `None` if authentication is off, or if the
    /// request names no user. `signer` is the user of a signed token whose signature has been checked.
    pub fn requester(
        &self,
        credentials: &Credentials,
        signer: Option<Requester>,
        auth: &Auth,
    ) -> Result<Option<Requester>, AuthError> {
        if !auth.is_enabled() {
            return Ok(None);
        }
        let user = match (&credentials.token, &self.jwt) {
            // Without a checked signature, authentication was off when the request came.
            (Some(_), Some(_)) => return signer.map(Some).ok_or(AuthError::OldRevision),
            (Some(token), None) => Some(self.tokens.user(token, auth)?),
            (None, _) => self.certificate_user(credentials),
        };
        let revision = auth.revision();
        Ok(user.map(|user| Requester { user, revision }))
    }

    /// Identifies a caller for a record, without waiting. While authentication is off, this is the user of the client's
    /// certificate. It authorizes nothing: the token may be one that the request does not accept.
    pub(crate) fn known_user(&self, credentials: &Credentials) -> Option<String> {
        let Some(token) = credentials.token.as_ref().filter(|_| self.is_enabled()) else {
            return self.certificate_user(credentials);
        };
        let signer = self.jwt.as_ref().and_then(|jwt| jwt.user(token).ok());
        signer
            .map(|who| who.user)
            .or_else(|| self.tokens.user(token, &self.state()).ok())
    }

    pub(crate) fn is_valid_jwt(&self, token: &str) -> bool {
        self.jwt.as_ref().is_some_and(|jwt| jwt.user(token).is_ok())
    }

    /// The user in a token of the form `USER:PASSWORD`, if this member has verified the password before.
    pub(crate) fn verified_password_user<'a>(&self, credentials: &'a Credentials) -> Option<&'a str> {
        let (name, password) = credentials.token.as_deref()?.split_once(':')?;
        let auth = self.state();
        let hash = &auth.users().get(name)?.password;
        self.passwords.is_known(name, password, hash).then_some(name)
    }

    /// The user whom the client's certificate names.
    fn certificate_user(&self, credentials: &Credentials) -> Option<String> {
        let name = credentials.certificate_name.as_deref();
        name.filter(|_| self.users_by_certificate).map(str::to_owned)
    }
}

#[cfg(test)]
mod tests;
