//! Decides from a data directory's files whether its member has data.

use super::Data;

/// What a directory with a readable identity shows, before its log is opened.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Files {
    /// The member was added to a running cluster.
    pub joins: bool,
    /// Its log has been created.
    pub is_founded: bool,
    /// The log has a segment.
    pub has_log: bool,
    /// The log has a record, or cannot be read.
    pub is_written: bool,
    /// A peer has rejected the directory.
    pub is_refused: bool,
}

impl Files {
    /// Only an initial member that provably has never written an entry is empty, and may bootstrap a cluster. Any other
    /// tries to start, which reports a rejection and a log that is missing or unreadable.
    pub fn data(self) -> Data {
        let has_lost_log = self.is_founded && !self.has_log;
        if self.joins || self.is_written || self.is_refused || has_lost_log {
            Data::Intact
        } else {
            Data::Empty
        }
    }
}
