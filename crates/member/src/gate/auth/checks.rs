//! Identifies the sender of a request and checks it before the request goes on.

use quorate_kv::{AuthError, Requester};

use super::tokens;
use crate::gate::Gate;
use crate::gate::permit::Permit;
use crate::{Caller, Credentials, Error};

/// The user who owns a watcher, or why the user is not known.
pub(crate) type WatchOwner = Result<Option<Requester>, AuthError>;

impl Permit<'_> {
    /// The user who sent a request. `None` if authentication is off, or if the request names no user.
    pub async fn requester(&self) -> Result<Option<Requester>, Error> {
        self.gate.ready().await?;
        if !self.gate.auth.is_enabled() {
            return Ok(None);
        }
        self.gate.known_requester(self.caller).await
    }

    /// Like [`requester`](Permit::requester), for a token of the form `USER:PASSWORD`. Such a token does not
    /// expire, which suits clients that cannot log in. Like a login, its first use at this member needs a leader.
    pub async fn password_requester(&self) -> Result<Option<Requester>, Error> {
        self.gate.ready().await?;
        let Some(token) = self
            .caller
            .credentials
            .token
            .as_deref()
            .filter(|_| self.gate.auth.is_enabled())
        else {
            return Ok(None);
        };
        let (name, password) = token.split_once(':').ok_or(AuthError::Failed)?;
        let stored = || {
            let auth = self.gate.auth.state();
            let user = auth.users().get(name).filter(|user| !user.no_password);
            (user.map(|user| user.password.clone()), auth.revision())
        };
        let (passwords, (mut hash, mut revision)) = (&self.gate.auth.passwords, stored());
        if !hash
            .as_ref()
            .is_some_and(|hash| passwords.is_confirmed(name, password, hash))
        {
            // This member may have missed the addition of the user, or a change of the password.
            Box::pin(self.store().sync()).await?;
            (hash, revision) = stored();
            if !Box::pin(passwords.check(self.caller.address, name, password, hash.as_ref())).await? {
                return Err(AuthError::Failed.into());
            }
            passwords.confirm(name, hash.as_ref());
        }
        let user = name.to_owned();
        Ok(Some(Requester { user, revision }))
    }

    /// Refuses a request that does not come from a user who may do everything.
    pub async fn check_root(&self) -> Result<(), Error> {
        let who = self.requester().await?;
        Ok(self.gate.auth.state().check_root(who.as_ref())?)
    }

    /// Refuses a request that comes from no user.
    pub async fn check_user(&self) -> Result<(), Error> {
        let who = self.requester().await?;
        Ok(self.gate.auth.state().check_user(who.as_ref())?)
    }
}

impl Gate {
    async fn known_requester(&self, caller: &Caller) -> Result<Option<Requester>, Error> {
        let signer = self.await_token(&caller.credentials).await?;
        Ok(self
            .auth
            .requester(&caller.credentials, signer, &self.auth.state())?)
    }

    /// Like [`check_user`](Permit::check_user), against the users that this member has applied so far. Only for
    /// what it may also tell anybody: its own health.
    pub async fn check_user_without_waiting(&self, caller: &Caller) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        let who = self.known_requester(caller).await?;
        Ok(self.auth.state().check_user(who.as_ref())?)
    }

    /// The user for whom a watcher is created. While authentication is off, this is the user of the client's
    /// certificate: authentication may be switched on while the watcher lives.
    pub(crate) async fn watch_owner(&self, credentials: &Credentials) -> WatchOwner {
        let auth = self.auth.state();
        if !auth.is_enabled() {
            let revision = auth.revision();
            let user = self.auth.certificate_user(credentials);
            return Ok(user.map(|user| Requester { user, revision }));
        }
        // A token that this member cannot look up now is invalid here.
        let signer = self.await_token(credentials).await;
        let signer = signer.map_err(|_| AuthError::InvalidToken)?;
        self.auth.requester(credentials, signer, &self.auth.state())
    }

    /// Waits until this member knows the token, if another member may have just issued it. Checks the signature
    /// of a signed token here, once, and returns its user: that takes long, and the reads that need the user
    /// hold up the node.
    pub(crate) async fn await_token(&self, credentials: &Credentials) -> Result<Option<Requester>, Error> {
        let Some(token) = &credentials.token else {
            return Ok(None);
        };
        if credentials.has_local_token() {
            if !credentials.accepts_local_token {
                return Err(AuthError::InvalidToken.into());
            }
            let auth = self.auth.state();
            let (user, revision) = (self.auth.tokens.user(token, &auth)?, auth.revision());
            return Ok(Some(Requester { user, revision }));
        }
        if let Some(jwt) = &self.auth.jwt {
            return Ok(Some(jwt.user(token)?));
        }
        if tokens::split(token).is_some_and(|(_, index)| index > self.member.status.borrow().applied.0) {
            self.store.sync().await?;
        }
        Ok(None)
    }
}
