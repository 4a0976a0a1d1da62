//! The errors and warnings about ZooKeeper's files. Text from those files is printed with escapes.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Why a data directory of ZooKeeper cannot be imported.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum SourceError {
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{} contains no ZooKeeper snapshots or transaction logs; specify the dataDir from zoo.cfg",
        .0.display()
    )]
    NoData(PathBuf),
    #[error(
        "{} contains no transaction logs, so recent changes would be lost; pass the dataLogDir from zoo.cfg \
         with --data-log-dir. To import the snapshot alone, pass the dataDir there",
        .0.display()
    )]
    NoLogs(PathBuf),
    #[error(
        "{} contains transaction logs, but --data-log-dir names another directory; omit that flag unless \
         zoo.cfg sets dataLogDir, or move the stale logs away",
        .0.display()
    )]
    StrayLogs(PathBuf),
    #[error(
        "{} is not ZooKeeper's first transaction log, and there is no snapshot; specify the dataDir from \
         zoo.cfg, and pass its dataLogDir with --data-log-dir",
        .0.display()
    )]
    NoSnapshot(PathBuf),
    #[error(
        "{}: invalid snapshot at offset {offset}{}: {defect}. Import another server's directory, or move \
         this file away to use the previous snapshot and the logs after it",
        path.display(),
        if *compressed { " of the decompressed data" } else { "" }
    )]
    Snapshot {
        path: PathBuf,
        compressed: bool,
        offset: u64,
        defect: Defect,
    },
    #[error(
        "{}: invalid transaction log at offset {offset}: {defect}. Import another server's directory, or \
         truncate a copy of this file at that offset and remove the later logs, which loses all later changes",
        path.display()
    )]
    Log {
        path: PathBuf,
        offset: u64,
        defect: Defect,
    },
    #[error(
        "{}: at offset {offset}, zxid {found:#x} follows {previous:#x}, so a log or snapshot is missing or \
         belongs to another server. Copy all files of one server, or import another server's directory",
        path.display()
    )]
    Gap {
        path: PathBuf,
        offset: u64,
        previous: i64,
        found: i64,
    },
    #[error(
        "{}: the snapshot has changes up to zxid {needed:#x}, but the transaction logs end at {last:#x}. \
         Copy all logs of this server, or import another server's directory",
        path.display()
    )]
    LogsEndEarly { path: PathBuf, needed: i64, last: i64 },
    #[error(
        "the snapshot and the transaction logs disagree: {node:?} is deleted at zxid {zxid:#x}, but still has \
         children. Import another server's directory"
    )]
    DeletedWithChildren { node: String, zxid: i64 },
    #[error(
        "the ACL of {node:?} is in neither the snapshot nor the transaction logs. Import another server's \
         directory"
    )]
    MissingAcl { node: String },
    #[error(
        "{node:?} is not a valid path in ZooKeeper 3.9 or in Quorate; delete that node in ZooKeeper first"
    )]
    InvalidPath { node: String },
    #[error(
        "the files in {} changed while they were read; stop ZooKeeper, or wait for the copy to finish",
        .0.display()
    )]
    Changed(PathBuf),
}

impl SourceError {
    pub(super) fn io(path: &Path) -> impl FnOnce(io::Error) -> SourceError {
        move |source| SourceError::Io {
            path: path.to_owned(),
            source,
        }
    }
}

/// What is wrong at some offset of a file.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum Defect {
    #[error("the data ends prematurely")]
    Truncated,
    #[error("the file header is not ZooKeeper's")]
    Magic,
    #[error("format version {0} is not supported")]
    Version(i32),
    #[error("invalid length {0}")]
    Length(i32),
    #[error("the checksum does not match the data")]
    Checksum,
    #[error("a string is not valid UTF-8")]
    Utf8,
    #[error("invalid node path")]
    Path,
    #[error("a node does not follow its parent")]
    Parent,
    #[error("the root node has an owner")]
    EphemeralRoot,
    #[error("unexpected data after the end")]
    Trailing,
    #[error("the record has no end marker")]
    Marker,
    #[error("unknown transaction type {0}")]
    TransactionType(i32),
    #[error("zxid {0:#x} is out of range")]
    Zxid(i64),
    /// An error of the disk or of a decompressor.
    #[error(transparent)]
    Read(io::Error),
}

impl From<io::Error> for Defect {
    fn from(error: io::Error) -> Defect {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Defect::Truncated,
            _ => Defect::Read(error),
        }
    }
}

/// Something that was left out of an import, or that may not work after it.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Warning {
    #[error("{}: ignored, because ZooKeeper gives no file such a name", .0.display())]
    UnknownFile(PathBuf),
    #[error("{} contains no transaction logs; only the snapshot is imported", .0.display())]
    NoLogs(PathBuf),
    #[error(
        "{}: ignored the incomplete record at offset {offset}, which is normal after a crash",
        path.display()
    )]
    TornRecord { path: PathBuf, offset: u64 },
    #[error(
        "{}: the snapshot is incomplete, which is normal after a crash; its contents were rebuilt from \
         older files",
        .0.display()
    )]
    IncompleteSnapshot(PathBuf),
    #[error(
        "the tree differs from the digest that ZooKeeper logged at zxid {zxid:#x}. A log may be missing, or \
         this server may have diverged from the others; prefer another server's directory"
    )]
    DigestMismatch { zxid: i64 },
    #[error("dropped ephemeral nodes whose sessions no longer exist: {count}, such as {example:?}")]
    OrphanedEphemerals { count: u64, example: String },
    #[error("quotas are not supported; nodes dropped below /zookeeper/quota: {count}")]
    Quotas { count: u64 },
    #[error(
        "ACL entries with an unsupported scheme match no client; nodes with such entries: {count}, such as \
         {example:?}"
    )]
    UnsupportedScheme { count: u64, example: String },
    #[error(
        "requests are limited to 1 MiB unless you raise --max-request-bytes; nodes that are too large to be \
         written again: {count}, such as {example:?}"
    )]
    LargeNodes { count: u64, example: String },
    #[error(
        "sessions whose timeout is shortened to 40 s when they reconnect: {count}; to keep it, start the members \
         with --zookeeper-max-session-timeout={seconds}s"
    )]
    LongTimeouts { count: u64, seconds: u32 },
}
