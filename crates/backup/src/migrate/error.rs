//! Why a migration cannot begin or continue. Remedies that name commands or flags are left to the caller.

use std::io;
use std::path::PathBuf;

use quorate_client::MetricError;

use super::{CertificateProblem, DownloadError, SourceWrites};
use crate::SnapshotError;

/// A failed preflight check, or a failure during the migration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to a source member failed.
    #[error(transparent)]
    Request(#[from] quorate_client::Error),
    /// No source member responded. There is one error for each.
    #[error("the source cluster is unreachable:{}", lines(.0))]
    Unreachable(Vec<Error>),
    /// The snapshot could not be saved.
    #[error(transparent)]
    Download(DownloadError),
    /// The member at this endpoint has not yet applied the pause.
    #[error("{0} has not paused writes")]
    NotPaused(String),
    /// The member at this endpoint still has the pause that was lifted.
    #[error("{0} has not resumed writes")]
    StillPaused(String),
    /// The source is paused, and not by this migration.
    #[error("another migration has already switched over from the source cluster")]
    PausedByAnother,
    /// etcd itself has raised the CORRUPT alarm.
    #[error(
        "the source cluster has a CORRUPT alarm: its members hold different data, which must be repaired first"
    )]
    Corrupt,
    /// The source is not etcd.
    #[error("the source cluster runs Quorate, not etcd")]
    SourceIsQuorate,
    /// The data directory is from an earlier switchover that was rolled back.
    #[error("the data directory is from an earlier switchover, and the source cluster accepts writes again")]
    StaleDataDir,
    /// The endpoints belong to different clusters.
    #[error(
        "the source endpoints belong to more than one cluster: {} is in cluster {:x}, and {} is in {:x}",
        first.0, first.1, other.0, other.1
    )]
    MixedClusters {
        /// The first endpoint, and its cluster ID.
        first: (String, u64),
        /// Another endpoint, and its cluster ID.
        other: (String, u64),
    },
    /// A source member is too old.
    #[error("{endpoint} runs etcd {version}: upgrade it to 3.4 or later first")]
    UnsupportedVersion {
        /// The member's endpoint.
        endpoint: String,
        /// Its version.
        version: String,
    },
    /// A request that needs the root role was rejected.
    #[error("the migration requires a user with the root role: {0}")]
    NotRoot(Box<Error>),
    /// Clients that connect to the new member would reject the certificate of every source member.
    #[error(
        "cannot forward clients: no source member has a certificate that is valid for {}:{}",
        hosts.join(" and "),
        lines(members.iter().map(|(endpoint, problem)| format!("{endpoint}: {problem}")))
    )]
    NoValidCertificate {
        /// The hosts of the new member's client URLs.
        hosts: Vec<String>,
        /// Each source member's endpoint, and what is wrong there.
        members: Vec<(String, CertificateProblem)>,
    },
    /// The data directory cannot be created.
    #[error("cannot create the data directory {}: {}: {problem}", data_dir.display(), existing.display())]
    Storage {
        /// The data directory.
        data_dir: PathBuf,
        /// Its nearest existing ancestor.
        existing: PathBuf,
        /// What is wrong with that.
        problem: StorageProblem,
    },
    /// The source has compacted changes that the copy lacks.
    #[error("the source cluster has compacted changes that were not copied yet")]
    Compacted,
    /// Changes of users and roles cannot be replicated.
    #[error("users or roles have changed since the copy began")]
    AuthChanged,
    /// etcd 3.4 reports the revision of users and roles only as a metric, and that cannot be read.
    #[error("cannot check whether users or roles have changed: {0}")]
    AuthUnchecked(MetricError),
    /// The copy and the source have different contents.
    #[error(
        "the copy differs from the source cluster at revision {revision}: its hash is {copy:x}, but {endpoint} has {theirs:x}"
    )]
    HashMismatch {
        /// The revision that was compared.
        revision: i64,
        /// The hash of the copy.
        copy: u32,
        /// The source member that was asked.
        endpoint: String,
        /// Its hash.
        theirs: u32,
    },
    /// The copy and the paused source are at different revisions.
    #[error("the source cluster is at revision {theirs}, but the copy is at {copy}")]
    RevisionMismatch {
        /// The revision of the copy.
        copy: i64,
        /// The revision of the source.
        theirs: i64,
    },
    /// Reading or writing the copy failed.
    #[error("cannot update the copy: {0}")]
    Copy(io::Error),
    /// The data directory could not be created from the snapshot, or completed.
    #[error(transparent)]
    Restore(SnapshotError),
    /// The proxy for clients could not be started.
    #[error("cannot forward client connections: {0}")]
    Forward(io::Error),
    /// The peer listeners could not be configured.
    #[error("cannot listen for peers: {0}")]
    PeerListener(io::Error),
    /// A method of the [`Operator`](super::Operator) failed.
    #[error(transparent)]
    Operator(io::Error),
    /// The operator has aborted the migration.
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    /// Whether the source gave no definite response, so that another member or a later attempt may succeed.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Error::Request(error) => error.is_unreachable(),
            Error::Unreachable(_)
            | Error::Download(DownloadError::Truncated(_))
            | Error::AuthUnchecked(MetricError::Unreachable { .. })
            | Error::NotPaused(_)
            | Error::StillPaused(_) => true,
            _ => false,
        }
    }
}

fn lines(errors: impl IntoIterator<Item: std::fmt::Display>) -> String {
    errors
        .into_iter()
        .flat_map(|error| ["\n  ".to_owned(), error.to_string()])
        .collect()
}

/// Why a directory cannot hold the data directory.
#[derive(Debug, thiserror::Error)]
pub enum StorageProblem {
    /// It is another kind of file.
    #[error("not a directory")]
    NotADirectory,
    /// It is not writable.
    #[error(transparent)]
    Access(io::Error),
    /// Its file system is too full.
    #[error("not enough free space ({free} bytes available, {needed} required)")]
    NoSpace {
        /// Free bytes.
        free: u64,
        /// A lower bound of the bytes required.
        needed: u64,
    },
}

/// A migration that has ended without a switchover.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct Aborted {
    /// The cause.
    pub error: Error,
    /// The state in which the source was left.
    pub writes: SourceWrites,
}
