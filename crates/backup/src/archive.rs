//! Continuous backups in a directory or an object store. `quorate-archive` has the format and makes the
//! decisions; this module gives it I/O.
//!
//! `objects` is the store, and `transfer` moves snapshots.
//! `encrypted` applies the keys.
//! `keeper` runs the writer on the leader, `member` connects it to the node and `peers` to the other members'
//! logs. `key_record` remembers that the backup is encrypted, and `peer_keys` asks the other members.
//! `state` is what it shares with the rest of the server. `restore` and `status` read an archive.

mod encrypted;
mod keeper;
pub(crate) mod key_record;
mod member;
mod objects;
mod partial;
mod peer_keys;
mod peers;
mod restore;
mod state;
mod status;
mod transfer;

pub use keeper::{Backup, BackupOptions};
pub use objects::{Archive, ArchiveError, Place};
pub use quorate_archive::{Cause, Gap, Parent, Proof, Span, Timeline};
pub(crate) use restore::record_raised_revision;
pub use restore::{Fetched, Moment, MomentError, Observer, Recovery, fetch, next_saved_revision};
pub use status::{
    Health, Saved, cause_names, delete_timeline, describe_gap, describe_parent, readable_timelines, redact,
    redact_urls, status, timelines, timelines_of_cluster,
};
