//! An operator who separates the keyspaces, compacts their histories and restores Consul's keys, through any member. The
//! other checks then show that no client notices a compaction, and that all members agree.

use crate::model::Model as Store;
use quorate_base::LogId;
use quorate_kv::consul::Entry;
use quorate_kv::keyspace::{Command, Keyspace, Object, Restore};
use quorate_kv::{Applied, AuthError, Error, Response, TxnResponse};

use super::Model;
use super::client::DATA;
use crate::rng::Rng;
use crate::zookeeper::use_revision;

pub(super) fn choose(rng: &mut Rng, revision: i64) -> Command {
    let earlier = (revision - rng.within(0..100) as i64).max(1);
    match rng.below(6) {
        0 => Command::Separate,
        1 | 2 => Command::Compact(rng.pick(&Keyspace::ALL), earlier),
        _ => {
            let entry = Entry {
                value: "restored".into(),
                ..Entry::default()
            };
            let writes = vec![(rng.pick(&DATA).into(), rng.coin().then_some(Object::Key(entry)))];
            Command::Restore(Restore {
                keyspace: Keyspace::Consul,
                unchanged_since: earlier,
                is_atomic: true,
                time: 0,
                writes,
            })
        }
    }
}

impl Model {
    pub fn apply_keyspace(
        &mut self,
        store: &mut Store,
        at: LogId,
        command: Command,
    ) -> Result<Applied, Error> {
        match (command, &mut self.horizons) {
            (Command::Separate, None) => {
                self.horizons = Some([store.compacted(); 2]);
                use_revision(store, at);
            }
            (_, None) => return Err(AuthError::PermissionDenied.into()),
            (Command::Compact(keyspace, revision), Some(horizons))
                if revision > horizons[keyspace as usize] =>
            {
                horizons[keyspace as usize] = revision;
                use_revision(store, at);
            }
            (Command::Restore(restore), Some([_, compacted])) if restore.unchanged_since < *compacted => {
                return Err(Error::Compacted);
            }
            (Command::Restore(restore), _) => self.restore(store, at, restore),
            _ => {}
        }
        let revision = store.revision();
        let response = Response::Txn(TxnResponse {
            revision,
            succeeded: true,
            responses: Vec::new(),
        });
        Ok(Applied { revision, response })
    }

    fn restore(&mut self, store: &mut Store, at: LogId, mut restore: Restore) {
        let (key, object) = restore.writes.pop().expect("it has one");
        let is_same = self.entries.get(&key).map(|entry| &entry.value) == object.as_ref().map(Object::value);
        if is_same || self.changed.get(&key) > Some(&restore.unchanged_since) {
            return;
        }
        let modify_index = use_revision(store, at);
        self.changed.insert(key.clone(), modify_index);
        let create_index = self
            .entries
            .remove(&key)
            .map_or(modify_index, |old| old.create_index);
        if let Some(Object::Key(entry)) = object {
            self.entries.insert(
                key.clone(),
                Entry {
                    key,
                    create_index,
                    modify_index,
                    ..entry
                },
            );
        }
    }
}
