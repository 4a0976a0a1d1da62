//! Applies a log entry of any kind. Every member does that with [`Kv::apply_entry`].
//!
//! The member on which a client waits needs more of the result than the others. It asks for that with
//! [`Returning`], which reaches the rules only as an [`Output`]. That has no write access to the store, and no check
//! consults it. For example, a put with `prev_kv` needs read permission also on the members that skip the read.

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};

use crate::codec::Kind;
use crate::command::Applied;
use crate::consul::{Outcome, catalog};
use crate::error::Error;
use crate::keyspace::{self, Restored};
use crate::rules::kv::Kv;
use crate::rules::list::Work;
use crate::rules::output::Output;
use crate::rules::streamed::StreamedResponse;
use crate::rules::unreadable::Unreadable;

/// What [`Kv::apply_entry`] returns. The store, its events and the error of a refused command do not depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returning {
    /// The response without any keys, and without the counts of ranges.
    NoKeys,
    /// The whole response, however large it is.
    AllKeys,
    /// The response with at most 2 MiB of keys and values or with a single key, and the command's [`Detail`].
    Detail,
}

/// The result of [`Kv::apply_entry`].
#[derive(Debug)]
pub struct EntryOutput {
    /// The response, or why the command was refused. [`Error::Storage`] is neither: this member's store has
    /// [failed](StateMachine::failure).
    pub result: Result<Applied, Error>,
    /// Only for [`Returning::Detail`], and only if `result` is not an error.
    pub detail: Option<Detail>,
}

/// What a command has to report beyond [`Applied`]. ZooKeeper's commands have [effects](Kv::zookeeper_effects) instead.
#[derive(Debug)]
pub enum Detail {
    /// The complete response to one of etcd's commands, if that in [`Applied`] is incomplete.
    Streamed(Box<StreamedResponse>),
    /// For a command on Consul's keys or sessions.
    Consul {
        /// What it did.
        outcome: Outcome,
        /// Whether it deleted a row.
        has_deleted: bool,
    },
    /// For a command on Consul's catalog.
    Catalog(Result<(), catalog::Rejection>),
    /// For a [restore](keyspace::Command::Restore): the result of each write.
    Restored(Vec<Restored>),
}

/// The ways in which tools that build a store for a new cluster may depart from the replicated rules.
#[derive(Clone, Copy)]
struct Rules {
    /// Whether an invalid transaction is refused.
    checks_txn: bool,
    /// The revision at which a batch of ZooKeeper writes stops.
    until: i64,
}

const REPLICATED: Rules = Rules {
    checks_txn: true,
    until: i64::MAX,
};

impl Kv {
    /// Applies the entry `at`, which must follow the last applied one.
    ///
    /// # Panics
    /// If the store cannot be read, unless it is [repairable](Kv::open_repairable).
    #[inline]
    pub fn apply_entry(&mut self, at: LogId, entry: &Bytes, returning: Returning) -> EntryOutput {
        let mut output = Output::new(match returning {
            Returning::NoKeys => None,
            Returning::AllKeys => Some(Work::UNLIMITED),
            Returning::Detail => Some(Work::WRITE),
        });
        let before = self.revision();
        let result = self.execute(at, entry, REPLICATED, &mut output);
        let detail = match (&result, returning) {
            (Ok(applied), Returning::Detail) => self.take_detail(entry, before, applied, output),
            _ => None,
        };
        EntryOutput { result, detail }
    }

    /// [`apply_entry`](Kv::apply_entry) with [`Returning::NoKeys`].
    pub fn apply_without_keys(&mut self, at: LogId, command: &Bytes) -> Result<Applied, Error> {
        self.apply_entry(at, command, Returning::NoKeys).result
    }

    /// Like [`apply`](StateMachine::apply), for a command that an etcd server has accepted. It does not check
    /// transactions. The copy of a live cluster makes one transaction of each revision, and etcd has
    /// revisions that both put and delete a key, which the check refuses.
    pub fn apply_accepted(&mut self, at: LogId, command: &Bytes) -> Result<Applied, Error> {
        let rules = Rules {
            checks_txn: false,
            ..REPLICATED
        };
        self.execute(at, command, rules, &mut Output::new(Some(Work::UNLIMITED)))
    }

    /// Like [`apply_without_keys`](Kv::apply_without_keys), but stops at `revision` if the entry makes several
    /// revisions, as a batch of ZooKeeper writes does. This is for the last entry of a point-in-time recovery.
    pub fn apply_until(&mut self, at: LogId, command: &Bytes, revision: i64) -> Result<Applied, Error> {
        let rules = Rules {
            until: revision,
            ..REPLICATED
        };
        self.execute(at, command, rules, &mut Output::new(None))
    }

    fn execute(
        &mut self,
        at: LogId,
        entry: &Bytes,
        rules: Rules,
        output: &mut Output,
    ) -> Result<Applied, Error> {
        // The entry counts as applied even if it is refused or malformed, since every member comes to that result.
        self.skip(at);
        self.store.log_bytes += entry.len();
        let result = match Kind::of(entry) {
            Kind::Etcd => self.apply_etcd(at, entry, rules.checks_txn, output),
            Kind::ZooKeeper => self.apply_zookeeper(at, entry, rules.until),
            Kind::Consul => self.apply_consul(at, entry),
            Kind::Checkpoint => self.apply_checkpoints(at, entry),
            Kind::Keyspace => self.apply_keyspace(entry),
            Kind::Catalog => self.apply_catalog(at, entry),
        };
        // Every failed read arrives here, whether it happened in a check or between two writes.
        let why = match result {
            Err(Error::Storage(why)) => why,
            Err(Error::Closed) => Unreadable::Closed.to_string(),
            result => return result,
        };
        self.fail(&why);
        Err(Error::Storage(why))
    }

    /// The detail of the entry that was just applied to the store at revision `before`.
    fn take_detail(
        &mut self,
        entry: &Bytes,
        before: i64,
        applied: &Applied,
        output: Output,
    ) -> Option<Detail> {
        match Kind::of(entry) {
            // The view must be taken now: the deferred reads must not see a later compaction.
            Kind::Etcd if !output.deferred.is_empty() => {
                let complete =
                    StreamedResponse::of_write(self.read_view(), &applied.response, output.deferred);
                Some(Detail::Streamed(Box::new(complete)))
            }
            Kind::Etcd | Kind::ZooKeeper | Kind::Checkpoint => None,
            Kind::Consul => Some(Detail::Consul {
                outcome: self.take_consul_outcome()?.1,
                // Without a new revision, these would be the deletions of an earlier command.
                has_deleted: applied.revision > before && self.just_deleted().next().is_some(),
            }),
            Kind::Catalog => Some(Detail::Catalog(self.take_catalog_rejection().map_or(Ok(()), Err))),
            Kind::Keyspace => {
                keyspace::Command::is_restore(entry).then(|| Detail::Restored(self.take_restored()))
            }
        }
    }
}
