//! The journal's hook in the state machine. It runs for every command, so it only compares the revision and the
//! user; the clock is read and a record is written once per batch. It also notes the causes of deletes, and
//! reports mass deletes.

use std::sync::Arc;

use bytes::Bytes;
use quorate_admin::cluster::EventKind;
use quorate_admin::history::Cause;
use quorate_kv::consul::Proposal;
use quorate_kv::keyspace::{self, Keyspace};
use quorate_kv::zookeeper::{self, ChangeKind, Effect};
use quorate_kv::{Applied, Command, Kv, Response, ResponseOp};

use super::Journal;
use super::block::{Record, Stamp};
use super::cause::{MASS_DELETE, author, cause_of, common_length, is_expiry};
use super::deletions::Note;
use crate::now_millis;
use crate::records::events::EventLog;

/// A log line has at most this much of a prefix or a user name.
const MAX_LOGGED_BYTES: usize = 200;

/// See the module.
pub(crate) struct Recorder {
    journal: Arc<Journal>,
    event_log: Arc<EventLog>,
    /// The last revision that the journal has.
    recorded: i64,
    /// The store's revision.
    revision: i64,
    /// The user of the revisions between these two.
    user: Vec<u8>,
    /// When the current batch began.
    stamp: Option<Stamp>,
}

impl Recorder {
    /// Call [`skip_to`](Recorder::skip_to) when the store is open.
    pub fn new(journal: Arc<Journal>, event_log: Arc<EventLog>) -> Recorder {
        Recorder {
            journal,
            event_log,
            recorded: 0,
            revision: 0,
            user: Vec::new(),
            stamp: None,
        }
    }

    /// Notes that the store has reached a revision without applying commands.
    pub fn skip_to(&mut self, revision: i64) {
        self.end_batch();
        let (time, late) = (now_millis(), Some(self.journal.current_at()));
        self.user.clear();
        (self.revision, self.stamp) = (revision, Some(Stamp { time, late }));
        self.end_batch();
    }

    /// Call this before each command. The time is taken first because a large delete can take seconds.
    #[inline]
    pub fn begin(&mut self) {
        if self.stamp.is_none() {
            self.stamp = Some(self.journal.stamp(now_millis()));
        }
    }

    /// Notes an applied command. If it returns true, call [`report_deletes`](Recorder::report_deletes).
    #[inline]
    pub fn applied(&mut self, command: &Bytes, applied: &Applied) -> bool {
        if applied.revision == self.revision {
            return false;
        }
        let is_revoke = matches!(applied.response, Response::LeaseRevoke { .. });
        let user = if is_revoke {
            author(command)
        } else {
            Command::user_of(command)
        };
        if user != self.user {
            self.record();
            user.clone_into(&mut self.user);
        }
        self.revision = applied.revision;
        match &applied.response {
            Response::DeleteRange(delete) => delete.deleted >= MASS_DELETE as i64,
            // These responses say nothing about what was deleted.
            Response::Txn(_) if zookeeper::Command::is_encoded_in(command) => true,
            Response::Txn(_) if Proposal::is_encoded_in(command) => true,
            Response::Txn(_) if keyspace::Command::is_encoded_in(command) => true,
            Response::Txn(txn) => deleted_by(&txn.responses) > 0,
            _ => is_revoke,
        }
    }

    /// Call this after each batch, before readers can see it.
    pub fn end_batch(&mut self) {
        self.record();
        self.stamp = None;
    }

    fn record(&mut self) {
        if let Some(stamp) = self.stamp.filter(|_| self.revision > self.recorded) {
            let (last, user) = (self.revision, &self.user[..]);
            self.journal
                .log()
                .push(self.recorded, Record { last, stamp, user });
            self.recorded = last;
        }
    }

    /// Notes why the command that was just applied has deleted keys. Logs its mass deletes, unless the member is
    /// replaying its log.
    pub fn report_deletes(&self, kv: &Kv, command: &Bytes) {
        let effects = kv.zookeeper_effects();
        match effects.last() {
            None if kv.just_deleted().next().is_none() => return,
            None | Some(Effect::Changed(_) | Effect::Ended { .. }) => self.note_cause(kv, command),
            // The requests of a ZooKeeper client are not worth decoding again.
            Some(_) => {}
        }
        if self.journal.current_at() == 0 {
            return;
        }
        match effects {
            [] => self.report_keys(kv, command),
            effects if effects.len() as u64 >= MASS_DELETE || kv.streamed_deletions().is_some() => {
                self.report_nodes(kv, effects)
            }
            _ => {}
        }
    }

    fn note_cause(&self, kv: &Kv, command: &Bytes) {
        let (cause, lease) = cause_of(kv, command);
        if cause != Cause::Request {
            self.journal.deletions().add(Note {
                revision: self.revision,
                cause,
                lease,
                client: None,
            });
        }
    }

    fn report_keys(&self, kv: &Kv, command: &Bytes) {
        let is_bookkeeping = |key: &[u8]| {
            Keyspace::of(key).is_some() && Keyspace::split(key).is_none() && kv.auth().has_reserved_keys()
        };
        // The lowest and the highest key of a range have the common prefix of all.
        let ranges = kv
            .just_deleted_ranges()
            .filter(|keys| !is_bookkeeping(keys.first));
        let keys = ranges.flat_map(|keys| [(keys.first, keys.count), (keys.last, 0)]);
        let Some((count, prefix)) = mass_delete(keys) else {
            return;
        };
        let (revision, user) = (self.revision, escaped(&self.user));
        let lease_expired = is_expiry(command);
        tracing::warn!(revision, count, %prefix, %user, lease_expired, "mass delete");
        let cause = if lease_expired {
            " by lease expiry".to_owned()
        } else if user.is_empty() {
            String::new()
        } else {
            format!(" by user {user}")
        };
        self.record_event(revision, &format!("{count} keys"), &prefix, &cause);
    }

    /// Counts nodes and not their rows. An entry may have many revisions, each of which is judged alone.
    fn report_nodes(&self, kv: &Kv, effects: &[Effect]) {
        let deleted = effects.iter().filter_map(|effect| match effect {
            Effect::Changed(change) if change.kind == ChangeKind::Deleted => Some(change),
            _ => None,
        });
        let session_ended = matches!(effects.last(), Some(Effect::Ended { .. }));
        for changes in Vec::from_iter(deleted).chunk_by(|a, b| a.zxid == b.zxid) {
            let streamed = kv.streamed_deletions().into_iter();
            let streamed = streamed.flat_map(|paths| [(paths.first, paths.count), (paths.last, 0)]);
            let listed = changes.iter().map(|change| (&change.path[..], 1));
            if let Some((count, prefix)) = mass_delete(streamed.chain(listed)) {
                let revision = changes[0].zxid;
                tracing::warn!(revision, count, %prefix, session_ended, "mass delete of ZooKeeper nodes");
                let cause = if session_ended { " with their session" } else { "" };
                self.record_event(revision, &format!("{count} ZooKeeper nodes"), &prefix, cause);
            }
        }
    }

    fn record_event(&self, revision: i64, what: &str, prefix: &str, cause: &str) {
        let message = format!("{what} with prefix \"{prefix}\" were deleted{cause} at revision {revision}");
        let key = Some(format!("delete/{revision}"));
        self.event_log.record(EventKind::MassDelete, key, message);
    }
}

/// The sum of these counts and the escaped common prefix of the names, if that is enough for a mass delete.
fn mass_delete<'a>(mut names: impl Iterator<Item = (&'a [u8], u64)>) -> Option<(u64, String)> {
    let (first, count) = names.next()?;
    let narrow = |(sum, prefix), (name, count)| (sum + count, common_length(&first[..prefix], name));
    let (count, length) = names.fold((count, first.len()), narrow);
    (count >= MASS_DELETE).then(|| (count, escaped(&first[..length])))
}

/// The number of keys that the operations of a transaction have deleted.
pub(crate) fn deleted_by(responses: &[ResponseOp]) -> i64 {
    let deleted = |response: &ResponseOp| match response {
        ResponseOp::DeleteRange(delete) => delete.deleted,
        ResponseOp::Txn(txn) => deleted_by(&txn.responses),
        ResponseOp::Range(_) | ResponseOp::Put(_) => 0,
    };
    responses.iter().map(deleted).sum()
}

fn escaped(text: &[u8]) -> String {
    match text.split_at_checked(MAX_LOGGED_BYTES) {
        Some((start, [_, ..])) => format!("{}...", start.escape_ascii()),
        _ => text.escape_ascii().to_string(),
    }
}
