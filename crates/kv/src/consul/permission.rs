//! What a user's roles allow. Their ranges are matched against Consul's keys, without the reserved prefix.

use bytes::Bytes;

use super::{KEY_PREFIX, Op, Session, SessionId, State, Verb, row_key};
use crate::auth::{Access, AuthError};
use crate::error::Error;
use crate::ranges::interval::prefix_end;

impl State<'_> {
    /// Unlike [`Auth::check_user`](crate::Auth::check_user), this also fails if the user has changed since the
    /// password was checked.
    pub(super) fn check_user(&self) -> Result<(), Error> {
        self.auth.check_user(self.who)?;
        if self.auth.is_enabled() && self.who.is_some_and(|who| who.revision < self.auth.revision()) {
            return Err(AuthError::OldRevision.into());
        }
        Ok(())
    }

    pub(super) fn check_key(&self, access: Access, key: &Bytes) -> Result<(), Error> {
        Ok(self.auth.check_keys(self.who, access, key, &Bytes::new())?)
    }

    pub(super) fn may_read(&self, key: &[u8]) -> bool {
        !self.auth.is_enabled() || self.check_key(Access::Read, &Bytes::copy_from_slice(key)).is_ok()
    }

    pub(super) fn check_ops(&self, ops: &[Op]) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        self.check_user()?;
        for op in ops {
            match op.verb {
                // Its result is filtered.
                Verb::GetTree => {}
                Verb::DeleteTree => {
                    // A permission for all keys begins at this key, since etcd has no empty one.
                    let start = op.key.clone().max(Bytes::from_static(&[0]));
                    self.auth
                        .check_keys(self.who, Access::Write, &start, &prefix_end(&op.key))?;
                }
                verb if verb.is_write() => self.check_key(Access::Write, &op.key)?,
                _ => self.check_key(Access::Read, &op.key)?,
            }
            if let (Verb::Lock, Some(id)) = (op.verb, SessionId::parse(&op.session)) {
                self.own_session(id)?;
            }
        }
        Ok(())
    }

    /// A session that the user may renew, destroy and lock with: the user may write all keys that it holds, or if it holds
    /// none, all that its creator may write. The creator always may, so nobody can take a session by adding a key to it.
    pub fn own_session(&self, id: SessionId) -> Result<Option<Session>, Error> {
        self.check_user()?;
        let Some((session, owner)) = self.session_and_owner(id)? else {
            return Ok(None);
        };
        if self.reader.horizons().are_separate() {
            self.check_session(id, &owner)?;
        } else if !owner.is_empty() && self.who.is_none_or(|who| who.user != owner) {
            // Version 0.1.2 allows only the creator, and its members may apply this entry too.
            self.auth.check_root(self.who)?;
        }
        Ok(Some(session))
    }

    /// Whether the user may renew a session whichever keys it holds.
    pub fn always_owns_session(&self, id: SessionId) -> Result<bool, Error> {
        let is_user = |name: &[u8]| self.who.is_some_and(|who| who.user.as_bytes() == name);
        Ok(self.auth.check_root(self.who).is_ok()
            || self
                .session_and_owner(id)?
                .is_some_and(|(_, creator)| is_user(&creator)))
    }

    fn check_session(&self, id: SessionId, creator: &[u8]) -> Result<(), Error> {
        let Some(who) = self
            .who
            .filter(|who| who.user.as_bytes() != creator && self.auth.check_root(self.who).is_err())
        else {
            return Ok(());
        };
        let held_from = |key: &[u8]| {
            let row = self.reader.first_attached(id.lease(), row_key(KEY_PREFIX, key))?;
            Ok::<_, Error>(
                row.filter(|row| row.starts_with(KEY_PREFIX))
                    .map(|row| row.slice(KEY_PREFIX.len()..)),
            )
        };
        let mut held = held_from(b"")?;
        if held.is_none()
            && !self
                .auth
                .may_act_for(&who.user, &String::from_utf8_lossy(creator))
        {
            return Err(AuthError::PermissionDenied.into());
        }
        while let Some(key) = held
            && let Some(end) = self.auth.allowed_until(self.who, Access::Write, &key)?
        {
            held = held_from(&end)?;
        }
        Ok(())
    }
}
