//! The traits through which a member calls the crates above it, and which its [`Options`](crate::Options) carry.

use std::fmt::Debug;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::{Disk, Index, LogRetention};
use quorate_kv::consul::catalog::{Probe, Status};
use tokio::runtime::Handle as Runtime;

/// Follows the state machine on behalf of a backup. The methods run on the node's thread and must be quick.
pub trait Archiver: Debug + Send + Sync {
    /// The store was opened at this index and revision.
    fn opened(&self, disk: &dyn Disk, applied: Index, revision: i64);

    /// The store has applied an entry or installed a snapshot.
    fn applied(&self, index: Index, revision: i64);

    /// Reports the last [encryption marker](quorate_kv::Command::encryption_marker), before the entry or snapshot
    /// that has it counts as applied.
    fn marked(&self, _is_encrypted: bool) {}

    /// The entries that the log must keep because they are not archived yet.
    fn log_retention(&self) -> LogRetention;

    /// The archive's position, for members that ask with
    /// [`Unchecked::archive_position_at`](crate::Unchecked::archive_position_at). Empty if it is unknown.
    fn encoded_position(&self) -> Bytes;

    /// The ID of the key that encrypts the archive, for members that ask with
    /// [`Unchecked::archive_key_at`](crate::Unchecked::archive_key_at). Empty if there is none.
    fn key_id(&self) -> String {
        String::new()
    }

    /// The archive's location without credentials, for members that ask with
    /// [`Unchecked::archive_location_at`](crate::Unchecked::archive_location_at).
    fn location(&self) -> String {
        String::new()
    }
}

/// Makes the connections of HTTP and TCP checks.
pub trait Prober: Debug + Send + Sync {
    /// Probes a target, within the probe's timeout.
    fn probe<'a>(&'a self, probe: &'a Probe) -> BoxFuture<'a, Verdict>;

    /// How many probes may run at a time.
    fn concurrency(&self) -> usize;

    /// The runtime for probes and their timers.
    fn runtime(&self) -> Runtime;
}

/// The result of a probe, with its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The target has responded.
    Responded(Status, String),
    /// It has not, which may be this member's fault.
    Unreachable(String),
    /// The operator has not allowed this member to connect to it.
    Forbidden(String),
}
