//! Where in a data directory the member's files are. This file only reads.
//!
//! `quorate serve` keeps them in the data directory itself. Under etcd's name they are in `member/quorate`,
//! because runbooks move, copy, replace and delete `member` and expect that to be all of the member's state.
//! Either program opens both layouts. A directory with the data of two members is refused: serving one of
//! them could silently ignore a restore.

pub mod default;
pub mod etcd;
pub mod guard;
pub mod new_member;

use std::path::{Path, PathBuf};

use quorate_env::fs;

use self::guard::is_guard;
use crate::DirError;
use crate::names::{CONVERTING, IDENTITY, MEMBER, NODE, REPLACED};
use crate::operation::{Operation, has_entry, is_absent};

/// The name under which the program runs. It decides some defaults, and what the program prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Program {
    /// `quorate serve`, with defaults of its own.
    #[default]
    Quorate,
    /// `etcd`, through a link of that name: etcd's data directory, quota, version line and log.
    Etcd,
}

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
    /// A nesting or a conversion has begun.
    Changing(Operation),
}

impl Layout {
    /// Looks into `dir`. What cannot be read is an error, and never taken for absent.
    pub fn of(dir: &Path) -> Result<Layout, DirError> {
        let member = dir.join(MEMBER);
        let first_used = |names: &[&str]| -> Result<Option<PathBuf>, DirError> {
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
            Some(other) => Err(DirError::TwoMembers { data, other }),
        };
        let any_member = [NODE, CONVERTING, "snap", "wal", MEMBER, IDENTITY];
        let marker_of = |operation: Operation| operation.marker_in(dir).map_err(DirError::io("read", dir));
        let nested = member.join(NODE);
        if let Some(moving) = marker_of(Operation::Nesting)? {
            if has_node(dir)? && has_node(&moving.join(NODE))? {
                let (data, other) = (dir.join(IDENTITY), moving);
                return Err(DirError::TwoMembers { data, other });
            }
            alone(Layout::Changing(Operation::Nesting), moving, &any_member)
        } else if has_node(dir)? {
            match first_used(&any_member)? {
                None => Ok(Layout::Flat),
                Some(_) => Err(DirError::FlatAndMember { dir: dir.to_owned() }),
            }
        } else if has_node(&nested)? || exists(&nested.join(REPLACED))? {
            alone(Layout::Nested, nested, &["snap", "wal", MEMBER, IDENTITY])
        } else if exists(&member.join("snap/db"))? {
            alone(Layout::Etcd, member.join("snap"), &[NODE, MEMBER, IDENTITY])
        } else if marker_of(Operation::Conversion)?.is_some() {
            let data = member.join(CONVERTING);
            alone(
                Layout::Changing(Operation::Conversion),
                data,
                &[NODE, "snap", MEMBER, IDENTITY],
            )
        } else {
            Ok(Layout::Empty)
        }
    }

    /// The directory of the node's files. For a new member, `program` decides.
    pub fn node_dir(self, dir: &Path, program: Program) -> Result<PathBuf, DirError> {
        match (self, program) {
            (Layout::Changing(_), _) => Err(DirError::Interrupted(dir.to_owned())),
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
fn has_node(dir: &Path) -> Result<bool, DirError> {
    Ok(exists(&dir.join(IDENTITY))? || Operation::Restore.is_unfinished(dir))
}

/// Whether there is such an entry, even a dangling link.
pub fn exists(path: &Path) -> Result<bool, DirError> {
    has_entry(path).map_err(DirError::io("read", path))
}

/// Whether there is something other than an empty directory.
fn is_used(path: &Path) -> Result<bool, DirError> {
    match fs::list(path) {
        Ok(entries) => Ok(!entries.is_empty()),
        Err(error) if is_absent(&error) => exists(path),
        Err(error) => Err(DirError::io("read", path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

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
                Layout::Changing(Operation::Conversion),
            ),
            ("identity quorate-moving/", Layout::Changing(Operation::Nesting)),
            (
                "store quorate-moving/quorate/identity",
                Layout::Changing(Operation::Nesting),
            ),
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
