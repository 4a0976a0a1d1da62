//! What a user's roles allow. Their ranges are matched against Consul's keys, without the reserved prefix.

use bytes::Bytes;

use super::{KEY_PREFIX, Op, SessionId, State, Verb, row_key};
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
            // Otherwise this user could attach a key that keeps the session's owner from destroying it.
            if let (Verb::Lock, Some(id)) = (op.verb, SessionId::parse(&op.session)) {
                self.check_held_keys(id)?;
            }
        }
        Ok(())
    }

    /// Whether the user may write all keys that a session holds. This reads one key for each permitted range.
    pub(super) fn check_held_keys(&self, id: SessionId) -> Result<(), Error> {
        let mut from = self.auth.is_enabled().then(Bytes::new);
        while let Some(start) = from {
            let held = self
                .reader
                .first_attached(id.lease(), row_key(KEY_PREFIX, &start))?;
            let Some(row) = held.filter(|row| row.starts_with(KEY_PREFIX)) else {
                break;
            };
            from = self
                .auth
                .allowed_until(self.who, Access::Write, &row.slice(KEY_PREFIX.len()..))?;
        }
        Ok(())
    }
}
