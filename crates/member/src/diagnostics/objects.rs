//! An operator's calls for ZooKeeper's nodes and Consul's keys: reading and editing one, and ending a session.

use quorate_admin::Done;
use quorate_admin::keys::{GetRequest, Swapped};
use quorate_admin::keyspaces::{
    EndSessionRequest, GetObjectRequest, GotObject, PutObjectRequest, RestoreResult,
};
use quorate_kv::keyspace::{self, Keyspace, Object, Restore, Restored};
use quorate_kv::zookeeper::{Acl, Mode, permission};
use quorate_kv::{Command, Detail, Expiry, Response, reserved};

use super::browse::invalid;
use crate::diagnostics::Diagnostics;
use crate::gate::workers::Work;
use crate::store::output::Kept;
use crate::{Caller, Code, Error, now_millis};

pub(super) fn split(key: &[u8]) -> Result<(Keyspace, &[u8]), Error> {
    Keyspace::split(key)
        .ok_or_else(|| invalid("the name must begin with __quorate/zk/data or __quorate/consul/kv/"))
}

pub(crate) fn acl_text(acl: &Acl) -> String {
    use permission::{ADMIN, CREATE, DELETE, READ, WRITE};
    let entries = acl.entries().map(|entry| {
        let letters = [
            (CREATE, 'c'),
            (DELETE, 'd'),
            (READ, 'r'),
            (WRITE, 'w'),
            (ADMIN, 'a'),
        ];
        let granted = letters
            .into_iter()
            .filter_map(|(bit, letter)| (entry.permissions & bit != 0).then_some(letter));
        let [scheme, id] = [&entry.id.scheme, &entry.id.id].map(|text| String::from_utf8_lossy(text));
        format!("{scheme}:{id}:{}", String::from_iter(granted))
    });
    Vec::from_iter(entries).join(", ")
}

pub(crate) fn mode_text(mode: Mode) -> String {
    match mode {
        Mode::Persistent => "persistent".to_owned(),
        Mode::Ephemeral(session) => format!("ephemeral, owned by session {session:#x}"),
        Mode::Container => "container".to_owned(),
        Mode::Ttl(millis) => format!("TTL of {millis} ms"),
    }
}

fn details(object: &Object) -> Vec<(String, String)> {
    let details = match object {
        Object::Node(node, _) => {
            vec![
                ("Mode", mode_text(node.mode)),
                ("ACL", acl_text(&node.acl)),
                ("Children", node.num_children.to_string()),
                ("dataVersion", node.version.to_string()),
                ("cversion", node.stat().cversion.to_string()),
                ("aclVersion", node.aversion.to_string()),
                ("cZxid", format!("{:#x}", node.czxid)),
                ("mZxid", format!("{:#x}", node.mzxid)),
                ("pZxid", format!("{:#x}", node.pzxid)),
                ("ctime", node.ctime.to_string()),
                ("mtime", node.mtime.to_string()),
            ]
        }
        Object::Key(entry) => vec![
            ("Flags", entry.flags.to_string()),
            (
                "Session",
                entry.session.map_or("none".to_owned(), |id| id.to_string()),
            ),
            ("LockIndex", entry.lock_index.to_string()),
            ("CreateIndex", entry.create_index.to_string()),
            ("ModifyIndex", entry.modify_index.to_string()),
        ],
    };
    details
        .into_iter()
        .map(|(label, text)| (label.to_owned(), text))
        .collect()
}

impl Diagnostics {
    /// Reads a node or a Consul key.
    ///
    /// # Errors
    /// If the caller is not `root`, or the revision is not available.
    pub async fn get_object(&self, caller: &Caller, request: GetObjectRequest) -> Result<GotObject, Error> {
        Ok(self.read_object(caller, request).await?.0)
    }

    async fn read_object(
        &self,
        caller: &Caller,
        GetObjectRequest { key, revision }: GetObjectRequest,
    ) -> Result<(GotObject, Option<Object>), Error> {
        let permit = self.gate.admit_local(caller).await?;
        permit.check_root().await?;
        let (keyspace, name) = split(&key).map(|(keyspace, name)| (keyspace, name.to_vec()))?;
        let mut got = self.get_key(caller, GetRequest { key, revision }).await?;
        let at = revision.filter(|revision| *revision > 0).unwrap_or(got.revision);
        let object = permit
            .read_view(Work::FirstStep, move |view| view.object(keyspace, &name, at))
            .await?;
        if let Some((found, object)) = got.found.as_mut().zip(object.as_ref()) {
            (found.value, got.writable) = (object.value().clone().into(), true);
        }
        let details = object.as_ref().map(details).unwrap_or_default();
        Ok((GotObject { got, details }, object))
    }

    /// Replaces the value of a node or a Consul key, unless it has changed.
    ///
    /// # Errors
    /// If the caller is not `root`, and as for [`put`](crate::Etcd::put).
    pub async fn put_object(&self, caller: &Caller, request: PutObjectRequest) -> Result<Swapped, Error> {
        let read = || {
            self.read_object(
                caller,
                GetObjectRequest {
                    key: request.key.clone(),
                    revision: None,
                },
            )
        };
        let (GotObject { got, .. }, object) = read().await?;
        let (keyspace, name) = split(&request.key)?;
        if let Some(mut object) = object
            && got
                .found
                .is_some_and(|found| found.mod_revision == request.mod_revision)
        {
            object.set_value(request.value.0.clone());
            let writes = vec![(request.key.0.slice_ref(name), Some(object))];
            let restore = Restore {
                keyspace,
                unchanged_since: got.revision,
                is_atomic: true,
                time: now_millis() as i64,
                writes,
            };
            let RestoreResult {
                revision, conflicts, ..
            } = self.propose_restore(caller, restore).await?;
            if conflicts.is_empty() {
                return Ok(Swapped {
                    succeeded: true,
                    revision,
                    current: None,
                });
            }
        }
        let now = read().await?.0.got;
        Ok(Swapped {
            succeeded: false,
            revision: now.revision,
            current: now.found,
        })
    }

    pub(super) fn check_finalized(&self) -> Result<(), Error> {
        let message = "nodes and Consul keys can be changed only after 'quorate upgrade finalize'";
        self.gate
            .has_keyspace_level()
            .then_some(())
            .ok_or_else(|| Error::Refused {
                code: Code::FailedPrecondition,
                message: message.into(),
            })
    }

    pub(super) async fn propose_restore(
        &self,
        caller: &Caller,
        restore: Restore,
    ) -> Result<RestoreResult, Error> {
        let permit = self.gate.admit_root(caller).await?;
        self.check_finalized()?;
        if restore.writes.iter().any(|(_, object)| object.is_some()) {
            permit.check_space().await?;
        }
        self.gate.separate_keyspaces().await?;
        self.gate.pace_write().await;
        let (names, is_atomic) = (
            Vec::from_iter(restore.writes.iter().map(|(name, _)| name.clone())),
            restore.is_atomic,
        );
        let command = keyspace::Command::Restore(restore).encode(permit.requester().await?.as_ref());
        let (applied, detail) = permit.propose_detailed(command, |_, _| ()).await?;
        let Some(Kept::Small(Detail::Restored(results))) = detail else {
            return Err(Error::mismatched_response());
        };
        let is_void = is_atomic && results.contains(&Restored::Conflict);
        let mut total = RestoreResult {
            revision: applied.revision,
            ..RestoreResult::default()
        };
        for (name, result) in names.into_iter().zip(results) {
            match result {
                Restored::Conflict => total.conflicts.push(name.into()),
                Restored::Unchanged => total.already_restored += 1,
                _ if is_void => {}
                Restored::Created => total.created += 1,
                Restored::Updated => total.updated += 1,
                Restored::Deleted => total.deleted += 1,
            }
        }
        if total.deleted > 0 {
            self.records.journal.note_client(total.revision, caller.address);
        }
        Ok(total)
    }

    /// Ends a ZooKeeper or Consul session as if it had expired.
    ///
    /// # Errors
    /// If the caller is not `root`, or there is no such session.
    pub async fn end_session(&self, caller: &Caller, request: EndSessionRequest) -> Result<Done, Error> {
        let (permit, id) = (self.gate.admit_root(caller).await?, request.lease.0.cast_signed());
        let exists = permit.store().read_on_node(false, move |kv| {
            kv.lease(id)
                .map(|lease| lease.is_some() && reserved::is_lease(id) && kv.auth().has_reserved_keys())
        });
        if !exists.await?? {
            return Err(Error::Refused {
                code: Code::NotFound,
                message: "there is no such ZooKeeper or Consul session; for an etcd lease, use 'quorate lease revoke'".into(),
            });
        }
        let expiry = Some(Expiry {
            term: self.member.term(),
            grant: None,
        });
        match permit
            .propose(&Command::LeaseRevoke { id, expiry })
            .await?
            .response
        {
            Response::LeaseRevoke { void: true } => Err(Error::NO_LEADER),
            _ => {
                tracing::warn!(lease = %format_args!("{id:016x}"), "an operator has ended a session");
                Ok(Done {})
            }
        }
    }
}
