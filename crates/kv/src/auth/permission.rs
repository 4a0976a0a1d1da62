//! What a user may do with a range of keys. `rules::permission` knows the ranges of each request.

use std::ops::Bound;

use bytes::Bytes;

use super::{Auth, AuthError, ROOT, User};
use crate::ranges::{RangeSet, interval};
use crate::reserved;

/// The user who sent a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The name.
    pub user: String,
    /// The [revision](Auth::revision) of users and roles at which the user was identified.
    pub revision: u64,
}

/// What a request does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It reads them, or compares something with them.
    Read,
    /// It puts or deletes them.
    Write,
}

impl User {
    /// Whether the user may do everything.
    pub fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

impl Auth {
    /// Whether the request comes from a user who may do everything. Anybody may while authentication is off.
    pub fn check_root(&self, who: Option<&Requester>) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        let who = who.ok_or(AuthError::UserEmpty)?;
        let user = self.users.get(&who.user).ok_or(AuthError::UserNotFound)?;
        user.is_root().then_some(()).ok_or(AuthError::PermissionDenied)
    }

    /// Whether the request comes from any user.
    pub fn check_user(&self, who: Option<&Requester>) -> Result<(), AuthError> {
        match self.enabled && who.is_none() {
            true => Err(AuthError::UserEmpty),
            false => Ok(()),
        }
    }

    /// Whether the user may do this with every key of a range, which is named as in a request.
    pub fn check_keys(
        &self,
        who: Option<&Requester>,
        access: Access,
        key: &Bytes,
        range_end: &Bytes,
    ) -> Result<(), AuthError> {
        match self.check_whole_range(who, access, key, range_end) {
            // Such a read leaves the reserved keys out.
            Err(AuthError::PermissionDenied)
                if access == Access::Read && self.reserved_keys && reserved::is_crossed(key, range_end) =>
            {
                reserved::without(key, range_end)
                    .try_for_each(|(key, end)| self.check_whole_range(who, access, &key, &end))
            }
            result => result,
        }
    }

    /// Whether a user may write something, and all that `other` may write, if that user exists.
    pub(crate) fn may_act_for(&self, user: &str, other: &str) -> bool {
        let Some(own) = self.users.get(user).map(|user| &user.granted.write) else {
            return false;
        };
        let is_covered = |other: &User| {
            !other.is_root()
                && other
                    .granted
                    .write
                    .iter()
                    .all(|(start, end)| own.covers(start, end.cloned()))
        };
        own.iter().next().is_some() && self.users.get(other).is_none_or(is_covered)
    }

    pub(crate) fn check_whole_range(
        &self,
        who: Option<&Requester>,
        access: Access,
        key: &Bytes,
        range_end: &Bytes,
    ) -> Result<(), AuthError> {
        let Some(granted) = self.granted(who, access)? else {
            return Ok(());
        };
        let covered = granted.covers(key, interval::exclusive_end(key, range_end));
        covered.then_some(()).ok_or(AuthError::PermissionDenied)
    }

    /// The ranges of keys with which the user may do this, in order. Each excludes its end; `None` is no end.
    pub fn allowed_ranges(
        &self,
        who: Option<&Requester>,
        access: Access,
    ) -> Result<Vec<(Bytes, Option<Bytes>)>, AuthError> {
        let Some(granted) = self.granted(who, access)? else {
            return Ok(vec![(Bytes::new(), None)]);
        };
        let ranges = granted.iter().map(|(start, end)| match end {
            Bound::Included(last) => (start.clone(), Some([last, &[0][..]].concat().into())),
            Bound::Excluded(end) => (start.clone(), Some(end.clone())),
            Bound::Unbounded => (start.clone(), None),
        });
        Ok(ranges.collect())
    }

    /// The first key after `key` with which the user may not do this; `None` if there is none. Fails if that
    /// is `key` itself.
    pub(crate) fn allowed_until(
        &self,
        who: Option<&Requester>,
        access: Access,
        key: &Bytes,
    ) -> Result<Option<Bytes>, AuthError> {
        let Some(granted) = self.granted(who, access)? else {
            return Ok(None);
        };
        match granted.end_around(key).ok_or(AuthError::PermissionDenied)? {
            Bound::Excluded(end) => Ok(Some(end)),
            Bound::Included(_) | Bound::Unbounded => Ok(None),
        }
    }

    /// The keys with which the user may do this; `None`: all.
    fn granted(
        &self,
        who: Option<&Requester>,
        access: Access,
    ) -> Result<Option<&RangeSet<Bytes>>, AuthError> {
        if !self.enabled {
            return Ok(None);
        }
        let who = who.ok_or(AuthError::UserEmpty)?;
        if who.revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        let user = self.users.get(&who.user).ok_or(AuthError::PermissionDenied)?;
        let granted = match access {
            Access::Read => &user.granted.read,
            Access::Write => &user.granted.write,
        };
        Ok((!user.is_root()).then_some(granted))
    }
}
