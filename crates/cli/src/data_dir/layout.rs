//! Where in a data directory the member's files are. Nothing here writes.
//!
//! `quorate serve` keeps them in the data directory itself. Under etcd's name they are in `member/quorate`,
//! because runbooks move, copy, replace and delete `member` and expect that to be all of the member's state.
//! Either program opens both layouts. A directory with the data of two members is refused: serving one of
//! them could silently ignore a restore.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate::rejoin::REPLACED;

use super::DataDirError;
use super::guard::is_guard;
use crate::flags::Program;

/// The directory that has all of a member's state under etcd's name.
pub const MEMBER: &str = "member";
/// The directory in [`MEMBER`] with the node's files.
pub const NODE: &str = "quorate";
/// Becomes [`MEMBER`] when the files of a flat directory have been moved into it.
pub const MOVING: &str = "quorate-moving";
/// In [`MEMBER`]. Becomes [`NODE`] when a restore by etcd's tools has been converted.
pub const CONVERTING: &str = "quorate.new";
/// In [`CONVERTING`] and [`NODE`]: etcd's files that were converted.
pub const CONVERTED: &str = "etcd";

/// The file that makes a directory a member's.
pub const IDENTITY: &str = "identity";
/// The file that a running server has locked.
pub const LOCK: &str = "LOCK";

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// No member's data. The directory need not exist, and may have other files.
    Empty,
    /// A member's files are in the directory itself.
    Flat,
    /// A member's files are in `member/quorate`.
    Nested,
    /// etcd's files are in `member`.
    Etcd,
    /// A change from `Flat` to `Nested` has begun.
    Moving,
    /// A change from `Etcd` to `Nested` lacks only its last renames.
    Converting,
}

impl Layout {
    /// Looks into `dir`. What cannot be read is an error, and never taken for absent.
    pub fn of(dir: &Path) -> Result<Layout, DataDirError> {
        let member = dir.join(MEMBER);
        let first_used = |names: &[&str]| -> Result<Option<PathBuf>, DataDirError> {
            for name in names {
                if is_used(&member.join(name))? {
                    return Ok(Some(member.join(name)));
                }
            }
            Ok(None)
        };
        // `mv` onto an existing `member` makes `member/member`, and `cp -r` merges the two.
        let alone = |layout, data: PathBuf, rivals: &[&str]| match first_used(rivals)? {
            None => Ok(layout),
            Some(other) => Err(DataDirError::TwoMembers { data, other }),
        };
        let any_member = [NODE, CONVERTING, "snap", "wal", MEMBER, IDENTITY];
        let (moving, nested) = (dir.join(MOVING), member.join(NODE));
        if exists(&moving)? {
            if has_node(dir)? && has_node(&moving.join(NODE))? {
                let (data, other) = (dir.join(IDENTITY), moving);
                return Err(DataDirError::TwoMembers { data, other });
            }
            alone(Layout::Moving, moving, &any_member)
        } else if has_node(dir)? {
            match first_used(&any_member)? {
                None => Ok(Layout::Flat),
                Some(_) => Err(DataDirError::FlatAndMember { dir: dir.to_owned() }),
            }
        } else if has_node(&nested)? || exists(&nested.join(REPLACED))? {
            alone(Layout::Nested, nested, &["snap", "wal", MEMBER, IDENTITY])
        } else if exists(&member.join("snap/db"))? {
            alone(Layout::Etcd, member.join("snap"), &[NODE, MEMBER, IDENTITY])
        } else if exists(&member.join(CONVERTING).join(CONVERTED).join("snap"))? {
            let data = member.join(CONVERTING);
            alone(Layout::Converting, data, &[NODE, "snap", MEMBER, IDENTITY])
        } else {
            Ok(Layout::Empty)
        }
    }

    /// The directory of the node's files. For a new member, `program` decides.
    pub fn node_dir(self, dir: &Path, program: Program) -> Result<PathBuf, DataDirError> {
        match (self, program) {
            (Layout::Moving | Layout::Converting, _) => Err(DataDirError::Interrupted(dir.to_owned())),
            // The directory was flat before it lost its identity.
            (Layout::Empty, Program::Etcd) if is_guard(&dir.join(MEMBER)) => Ok(dir.to_owned()),
            (Layout::Flat, _) | (Layout::Empty | Layout::Etcd, Program::Quorate) => Ok(dir.to_owned()),
            (Layout::Nested, _) | (Layout::Empty | Layout::Etcd, Program::Etcd) => {
                Ok(dir.join(MEMBER).join(NODE))
            }
        }
    }
}

/// Whether a node was started in `dir`, or a restore has begun there.
fn has_node(dir: &Path) -> Result<bool, DataDirError> {
    Ok(exists(&dir.join(IDENTITY))? || quorate::is_unfinished(dir))
}

/// Whether there is such an entry, even a dangling link.
pub fn exists(path: &Path) -> Result<bool, DataDirError> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if is_absent(&error) => Ok(false),
        Err(error) => Err(DataDirError::io("read", path)(error)),
    }
}

/// Whether there is something other than an empty directory.
fn is_used(path: &Path) -> Result<bool, DataDirError> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if is_absent(&error) => exists(path),
        Err(error) => Err(DataDirError::io("read", path)(error)),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    /// The layout of a directory with these entries, or `None` if it is refused. A slash ends a directory.
    fn layout(entries: &str) -> Option<Layout> {
        let dir = TempDir::new();
        for entry in entries.split_whitespace() {
            let path = dir.path().join(entry);
            if entry.ends_with('/') {
                fs::create_dir_all(path).unwrap();
            } else {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "").unwrap();
            }
        }
        Layout::of(dir.path()).ok()
    }

    #[test]
    fn the_data_of_one_member_is_found() {
        for (entries, expected) in [
            ("", Layout::Empty),
            ("config member/snap/ member.bak/quorate/identity", Layout::Empty),
            ("identity", Layout::Flat),
            ("identity member", Layout::Flat),
            ("identity member/wal/ member/notes", Layout::Flat),
            ("quorate-unfinished", Layout::Flat),
            ("member/quorate/identity member/snap/", Layout::Nested),
            ("member/quorate/quorate-unfinished", Layout::Nested),
            ("member/snap/db member/quorate.new/identity", Layout::Etcd),
            (
                "member/wal/0.wal member/quorate.new/etcd/snap/db",
                Layout::Converting,
            ),
            ("identity quorate-moving/", Layout::Moving),
            ("store quorate-moving/quorate/identity", Layout::Moving),
        ] {
            assert_eq!(layout(entries), Some(expected), "{entries}");
        }
    }

    #[test]
    fn the_data_of_two_members_is_refused() {
        for entries in [
            "identity member/snap/db",
            "identity member/quorate/identity",
            "identity member/identity",
            "identity quorate-moving/quorate/identity",
            "quorate-moving/quorate/identity member/snap/db",
            "member/quorate/identity member/snap/db",
            "member/quorate/identity member/wal/0.wal",
            "member/quorate/identity member/identity",
            "member/quorate/identity member/member/quorate/identity",
            "member/snap/db member/member/snap/db",
            "member/snap/db member/quorate/store",
        ] {
            assert_eq!(layout(entries), None, "{entries}");
        }
    }
}
