//! What the admin API needs from the server process, beyond the replica.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use quorate_backup::archive::Backup;
use quorate_base::NodeId;

/// The server process around a replica. Each method is called for every member report, and must be quick.
pub trait Environment: Send + Sync {
    /// When the process started.
    fn started(&self) -> SystemTime;

    /// The number of open client connections.
    fn connections(&self) -> usize;

    /// The heartbeat interval.
    fn heartbeat(&self) -> Duration;

    /// The election timeout.
    fn election_timeout(&self) -> Duration;

    /// The recent round-trip times to the other members.
    fn round_trips(&self) -> BTreeMap<NodeId, Duration>;

    /// The purpose and the expiry time of each certificate.
    fn certificates(&self) -> Vec<(&'static str, SystemTime)>;

    /// The continuous backup, if one is configured.
    fn backup(&self) -> Option<&Backup>;

    /// The settings that should be equal on all members, by flag name. They contain no secrets.
    fn settings(&self) -> Vec<(&'static str, String)>;
}
