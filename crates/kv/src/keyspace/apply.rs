//! Applies the commands that compact and restore a keyspace.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::parts;

use super::horizons::Horizon;
use super::{Command, Keyspace, Object, Restore, Restored};
use crate::auth::AuthError;
use crate::command::Applied;
use crate::error::Error;
use crate::reserved::applied;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::row::Keys;
use crate::types::AlarmKind;
use crate::zookeeper::transaction::Transaction;

impl Kv {
    /// About how many bytes a keyspace's clients have written since this store was opened. Its history cannot have
    /// grown by more than that and what it held before.
    pub fn written_bytes(&self, keyspace: Keyspace) -> u64 {
        self.written[keyspace as usize]
    }

    /// Takes the results of the last [`Command::Restore`] that returned no error, in the order of its writes.
    pub fn take_restored(&mut self) -> Vec<Restored> {
        std::mem::take(&mut self.restored)
    }

    pub(crate) fn apply_keyspace(&mut self, entry: &Bytes) -> Result<Applied, Error> {
        let (who, command) = Command::decode(entry).map_err(|error| Error::Malformed(error.to_string()))?;
        if self.has_alarm(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        // These writes must not cause a compaction, which could take the history from under a running revert.
        let (horizons, mut written) = (self.horizons(), self.written);
        match command {
            Command::Separate if !self.reserved_space_is_occupied()? => {
                self.set_horizons(Keyspace::ALL.map(|keyspace| Some(horizons.horizon(keyspace))))?;
            }
            Command::Separate => return Err(AuthError::PermissionDenied.into()),
            _ if !horizons.are_separate() => return Err(AuthError::PermissionDenied.into()),
            Command::Mark(marks) => self.apply_marks(&marks)?,
            Command::Compact(_, revision) if revision > self.revision() => return Err(Error::FutureRevision),
            Command::Compact(keyspace, revision) => {
                let (mut own, old) = (horizons.own, horizons.horizon(keyspace));
                own[keyspace as usize] = Some(Horizon {
                    compacted: old.compacted.max(revision),
                    ..old
                });
                self.set_horizons(own)?;
            }
            Command::Restore(restore) => {
                self.auth().check_root(who.as_ref())?;
                written[restore.keyspace as usize] += 1;
                self.restored = self.restore_objects(restore, entry.len())?;
            }
        }
        self.written = written;
        Ok(applied(self.revision(), None))
    }

    /// Writes the horizons that differ, in one revision.
    pub(crate) fn set_horizons(&mut self, own: [Option<Horizon>; 2]) -> Result<(), Unreadable> {
        let before = self.meta.own;
        let mut writes = Writes::begin(self, 0);
        for keyspace in Keyspace::ALL {
            if let Some(horizon) =
                own[keyspace as usize].filter(|new| Some(*new) != before[keyspace as usize])
            {
                writes.reserve()?;
                writes.put_row(Horizon::key(keyspace), horizon.encode(), 0)?;
            }
        }
        writes.end();
        self.meta.own = own;
        Ok(())
    }

    fn restore_objects(&mut self, mut restore: Restore, held: usize) -> Result<Vec<Restored>, Error> {
        let (keyspace, since) = (restore.keyspace, restore.unchanged_since.max(1));
        self.reader().check_range(keyspace.prefix(), b"", since)?;
        if self.has_alarm(AlarmKind::NoSpace) && restore.writes.iter().any(|(_, object)| object.is_some()) {
            return Err(Error::NoSpace);
        }
        let names = BTreeSet::from_iter(restore.writes.iter().map(|(name, _)| name));
        if names.len() < restore.writes.len() || !names.iter().all(|name| keyspace.allows(name)) {
            return Err(Error::Malformed("a name is invalid or repeated".to_owned()));
        }
        let plans = restore
            .writes
            .iter_mut()
            .map(|(name, object)| self.plan(keyspace, since, name, object));
        let mut results = plans.collect::<Result<Vec<_>, _>>()?;
        let is_write = |result: &Restored| !matches!(result, Restored::Unchanged | Restored::Conflict);
        let is_void = |results: &[Restored]| restore.is_atomic && results.contains(&Restored::Conflict);
        if keyspace == Keyspace::ZooKeeper {
            let mut writes = Writes::begin(self, 0);
            writes.create_built_in_nodes()?;
            writes.end();
            let mut transaction = Transaction::begin(self);
            for ((path, object), result) in restore.writes.iter().zip(&mut results) {
                if is_write(result) && !transaction.restore(path, object.as_ref(), restore.time)? {
                    *result = Restored::Conflict;
                }
                if let (Restored::Conflict, Some(Object::Node(earlier, _))) = (result, object) {
                    transaction.raise_sequence(path, earlier.sequence)?;
                }
            }
            if !is_void(&results) {
                transaction.commit(held)?.end();
            }
        } else if !is_void(&results) {
            let mut writes = Writes::begin(self, held);
            for ((key, object), _) in restore
                .writes
                .iter()
                .zip(&results)
                .filter(|(_, result)| is_write(result))
            {
                match object {
                    Some(Object::Key(entry)) => writes.put_row(
                        keyspace.row(key),
                        parts::detach(entry.encode(), held),
                        entry.lease(),
                    )?,
                    _ => writes.delete(keyspace.row(key))?,
                }
            }
            writes.end();
        }
        Ok(results)
    }

    /// Decides about one write, and raises its counters to those of the object that it replaces.
    fn plan(
        &self,
        keyspace: Keyspace,
        since: i64,
        name: &Bytes,
        object: &mut Option<Object>,
    ) -> Result<Restored, Unreadable> {
        let reader = self.reader();
        let current = must_read(reader.object(keyspace, name, reader.latest))?;
        if Object::is_restored(current.as_ref(), object.as_ref()) {
            return Ok(Restored::Unchanged);
        }
        // A deletion after `since` is retained on every member. A new ACL changes only the stat row.
        let latest = reader.layers.get::<Keys>(&keyspace.row(name))?;
        let previewed = must_read(reader.object(keyspace, name, since))?;
        let has_changed = latest.is_some_and(|latest| latest.at.0 > since)
            || !Object::is_restored(current.as_ref(), previewed.as_ref());
        let owner = |object: &Option<Object>| match object.as_ref()? {
            Object::Node(node, _) => node.owner().map(|session| session as u128),
            Object::Key(entry) => entry.session.map(|session| session.0),
        };
        if has_changed || owner(&current) != owner(object) {
            return Ok(Restored::Conflict);
        }
        Ok(match (current, object) {
            (_, None) => Restored::Deleted,
            (None, _) => Restored::Created,
            (Some(current), Some(object)) => {
                object.raise(current.counters());
                Restored::Updated
            }
        })
    }
}
