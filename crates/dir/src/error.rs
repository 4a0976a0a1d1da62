//! Why a node does not start, and which of the supervisor's causes that is.

use std::io;
use std::path::PathBuf;

use quorate_base::disk::is_full;
use quorate_base::{Damage, NodeId};
use quorate_env::fs;
use quorate_node::known_peers::KnownPeersError;
use quorate_node::supervisor::{Advice, Cause, Fault, Wording};
use quorate_wal::OpenError;
use thiserror::Error;

use crate::identity::is_bad_sector;

/// Why a node did not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A value of the configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// A call of the operating system failed.
    #[error("cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// Another process, or another node of this process, uses the data directory.
    #[error("the data directory {} is in use by {holder}; only one process may use it", .dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// Who holds it, for example `process 4711`.
        holder: String,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "the data directory {} belongs to cluster {found:x} (member {name:?}), but this node was started for cluster \
         {expected:x}: check the initial cluster and its token, or use another data directory", .dir.display()
    )]
    WrongCluster {
        /// The directory.
        dir: PathBuf,
        /// The member's name there.
        name: String,
        /// The cluster it belongs to.
        found: u64,
        /// The cluster asked for.
        expected: u64,
    },
    /// The data directory belongs to another member of the same cluster.
    #[error(
        "the data directory {} belongs to member {:x} ({found_name:?}) of this cluster, but this node was started as \
         member {:x} ({expected_name:?}): start it under its own name and peer addresses, or use another data directory",
        .dir.display(), .found.0, .expected.0
    )]
    WrongMember {
        /// The directory.
        dir: PathBuf,
        /// The member it belongs to.
        found: NodeId,
        /// That member's name.
        found_name: String,
        /// The member asked for.
        expected: NodeId,
        /// The name asked for.
        expected_name: String,
    },
    /// The data directory was founded with another token.
    #[error(
        "the data directory {} belongs to member {name:?} of a cluster with the token {found:?}, but this node was started with the token \
         {expected:?}: check the token, or use another data directory", .dir.display()
    )]
    WrongToken {
        /// The directory.
        dir: PathBuf,
        /// The member's name there.
        name: String,
        /// The token recorded.
        found: String,
        /// The token given.
        expected: String,
    },
    /// A member of the cluster refused the data directory for good when it was last started.
    #[error(
        "this data directory was rejected by the cluster at its last start: {why} (Only if the other \
         member's record was wrong, remove the file {})", .file.display()
    )]
    Refused {
        /// The file that records the refusal.
        file: PathBuf,
        /// The reason.
        why: String,
    },
    /// This node's records of its peers cannot be used.
    #[error("in the data directory {}: {source}", .dir.display())]
    Roster {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and what to do.
        source: quorate_node::known_peers::KnownPeersError,
    },
    /// The `identity` file exists, but it or the `boots` file beside it cannot be read.
    #[error("{} is corrupt or was written by another program: {why}", .file.display())]
    Identity {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// The log could not be opened.
    #[error("{}", fault_of_log(.0).explain())]
    Log(#[from] quorate_wal::OpenError),
    /// The log and the state machine do not fit together, the log's content is not understood, or the
    /// directory is not complete (see `quorate::is_unfinished`).
    #[error("the log in {} cannot be used: {why}", .dir.display())]
    Boot {
        /// The directory.
        dir: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// The state machine could not be opened.
    #[error("the state machine cannot be opened: {0}")]
    Machine(#[source] io::Error),
}

impl StartError {
    /// For `map_err`: the error of the system call that was to do `what`.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> StartError {
        let what = what.into();
        move |source| StartError::Io { what, source }
    }

    /// Whether the log or the `identity` file has lost or changed data. The member may then have forgotten a vote or
    /// an acknowledgement, and must not continue under its ID. Damage in data that is no longer needed is no error.
    pub fn is_corruption(&self) -> bool {
        match self {
            StartError::Log(error) => error.is_corruption(),
            StartError::Identity { .. } => true,
            _ => false,
        }
    }

    /// Whether the disk could not deliver the log or the file `peers`: a bad sector, or a checksum error of a file
    /// system such as btrfs or ZFS. The data is then as lost as if it were corrupt.
    pub fn is_unreadable(&self) -> bool {
        let error = match self {
            StartError::Roster {
                source: KnownPeersError::Io(source),
                ..
            } => source,
            // A failed write has lost nothing that was acknowledged.
            StartError::Log(OpenError::Disk(error)) if error.what == "read" => &error.source,
            _ => return false,
        };
        is_bad_sector(error)
    }

    /// The cause of this error and its remedies, for a node that no `Rejoin` supervises.
    pub fn advice(&self) -> Advice {
        Wording::default().advise_on(&self.fault())
    }

    /// The cause of this error, for the supervisor.
    #[doc(hidden)]
    pub fn fault(&self) -> Fault {
        let cause = match self {
            _ if self.is_unreadable() => Cause::Damaged,
            StartError::Log(error) => return fault_of_log(error),
            StartError::Identity { file, .. } if fs::is_forbidden(file) => Cause::Failed,
            StartError::Roster {
                source: KnownPeersError::Damaged(_),
                ..
            } => Cause::Damaged,
            _ if self.is_corruption() => Cause::Damaged,
            StartError::Refused { .. } => Cause::Rejected,
            // The inspection of the directory finds its other reasons.
            StartError::Boot { .. } => Cause::Mismatched,
            StartError::WrongCluster { .. }
            | StartError::WrongMember { .. }
            | StartError::WrongToken { .. } => Cause::WrongDirectory,
            StartError::Machine(source) if Damage::of(source).is_some() => Cause::DamagedState,
            StartError::Io { source, .. }
            | StartError::Machine(source)
            | StartError::Roster {
                source: KnownPeersError::Io(source),
                ..
            } if is_full(source) => Cause::Storage,
            _ => Cause::Failed,
        };
        Fault::new(cause, self)
    }
}

fn fault_of_log(error: &OpenError) -> Fault {
    let cause = match error {
        OpenError::Disk(error) if error.is_full() => Cause::Storage,
        _ if error.is_corruption() => Cause::Damaged,
        _ => Cause::Failed,
    };
    Fault::new(cause, error)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_an_error_of_the_medium_in_a_read_makes_a_file_unreadable() {
        let is_unreadable = |what, errno: Errno| {
            let (file, source) = (String::new(), errno.into());
            StartError::Log(quorate_wal::DiskError { what, file, source }.into()).is_unreadable()
        };
        assert!(is_unreadable("read", Errno::IO));
        assert!(!is_unreadable("write", Errno::IO) && !is_unreadable("read", Errno::ACCESS));
    }
}
