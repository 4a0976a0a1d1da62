//! Tells corruption from other reasons why a node does not start.

use quorate_node::known_peers::KnownPeersError;
use quorate_wal::OpenError;

use crate::data_dir::identity::is_bad_sector;
use crate::error::StartError;

impl StartError {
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
