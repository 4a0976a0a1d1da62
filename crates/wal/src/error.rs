//! The errors, one type per operation, and their texts.

use std::io;

use quorate_base::disk::is_full;
use quorate_base::{GroupId, Index};
use thiserror::Error;

/// Why a member must not go on with a damaged log.
const LOST: &str = "acknowledged entries may be lost, so this member must not start with this log";

/// A place in the log that no longer holds what was durable there.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file} is corrupt at offset {offset}: {why}{}; {LOST}", .index.map(|i| format!(" (first affected index: {i})")).unwrap_or_default())]
pub struct Damage {
    /// The segment's file name.
    pub file: String,
    /// Byte offset in the file.
    pub offset: u64,
    /// The first index that may be lost, if known.
    pub index: Option<Index>,
    /// What is wrong.
    pub why: String,
}

impl Damage {
    pub(crate) fn at(segment: u64, offset: u32, why: &str) -> Damage {
        Damage {
            file: crate::segment::file_name(segment),
            offset: u64::from(offset),
            index: None,
            why: why.to_owned(),
        }
    }
}

/// A failed call of the disk.
#[derive(Debug, Error)]
#[error("cannot {what} {file}: {source}")]
pub struct DiskError {
    /// The failed operation, as a verb.
    pub what: &'static str,
    /// The file's name.
    pub file: String,
    /// The disk's error.
    pub source: io::Error,
}

impl DiskError {
    pub(crate) fn new(what: &'static str, file: &str) -> impl FnOnce(io::Error) -> DiskError {
        let file = file.to_owned();
        move |source| DiskError { what, file, source }
    }

    /// Whether the disk (or a quota) is full.
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

/// Why a log was not opened. Except for [`Disk`](OpenError::Disk), trying again cannot help.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("the log cannot be opened: {0}")]
    Disk(#[from] DiskError),
    /// The log does not hold what was made durable.
    #[error("the log cannot be opened: {0}")]
    Damaged(#[from] Damage),
    /// A segment between two others is missing.
    #[error("the log cannot be opened: segment {file} is missing; {LOST}")]
    MissingSegment {
        /// The missing file.
        file: String,
    },
    /// There is no log although [`Options::must_exist`](crate::Options::must_exist) was set.
    #[error("the log cannot be opened: no segment files were found; {LOST}")]
    Missing,
    /// A segment belongs to another log.
    #[error(
        "the log cannot be opened: {file} belongs to another log (identity {found:016x}, expected {expected:016x})"
    )]
    Foreign {
        /// The file.
        file: String,
        /// The identity in its header.
        found: u64,
        /// The identity in [`Options`](crate::Options).
        expected: u64,
    },
    /// A segment has a format that this program does not know.
    #[error(
        "the log cannot be opened: {file} has format version {found}, but this release supports version \
         {supported}"
    )]
    Version {
        /// The file.
        file: String,
        /// The version in its header.
        found: u32,
        /// The version that this program reads.
        supported: u32,
    },
    /// The log holds a record of a group that only a later release understands.
    #[error(
        "the log cannot be opened: {file} contains a record of group {:016x} (at offset {offset}) that this \
         release does not support: use the release that wrote it", .group.0
    )]
    Group {
        /// The file.
        file: String,
        /// Offset of the first such record in the file.
        offset: u64,
        /// The group.
        group: GroupId,
    },
}

impl OpenError {
    /// Whether the log has lost or changed data, as opposed to a failing call or a format of a later release.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::MissingSegment { .. } | Self::Missing | Self::Foreign { .. } => true,
            Self::Disk(_) | Self::Version { .. } | Self::Group { .. } => false,
        }
    }
}

/// Why an append or the upkeep failed. The log accepts nothing more afterwards.
#[derive(Debug, Error)]
pub enum WriteError {
    /// The disk failed. The data may or may not be durable.
    #[error("the log cannot be written: {0}")]
    Disk(#[from] DiskError),
    /// An earlier call failed.
    #[error("the log is closed for writing after an earlier failure: {0}")]
    Closed(String),
}

impl WriteError {
    /// Whether the disk (or a quota) is full.
    pub fn is_full(&self) -> bool {
        matches!(self, WriteError::Disk(error) if error.is_full())
    }
}

/// Why entries were not read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The disk failed.
    #[error("the log cannot be read: {0}")]
    Disk(#[from] DiskError),
    /// An entry's bytes are not those that were written.
    #[error("the log cannot be read: {0}")]
    Damaged(#[from] Damage),
    /// The entry was removed by compaction.
    #[error("entry {asked} is compacted; the log starts at {first}")]
    Compacted {
        /// The index asked for.
        asked: Index,
        /// The first index in the log, or the next one if the log is empty.
        first: Index,
    },
    /// The log ends before the entry, or the range is empty.
    #[error("entry {asked} is not in the log, which ends at {last}")]
    Absent {
        /// The index asked for.
        asked: Index,
        /// The last index in the log.
        last: Index,
    },
}
