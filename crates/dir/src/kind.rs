//! Whether a data directory holds one group or many. In the second kind, group 0's log has the catalog's commands
//! in place of the application's, so neither may be opened as the other.

use std::io;
use std::path::Path;

use quorate_base::Disk;

use crate::StartError;
use crate::names::GROUPS;

/// From this feature level on, a host sets this bit in the level that its handshakes show. Earlier releases only ask
/// whether a peer's level is high enough.
const MARKED_FROM: u32 = 5;
const HOST_BIT: u32 = 0x80;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The directory of a node.
    OneGroup,
    /// The directory of a host.
    ManyGroups,
}

impl Kind {
    /// The feature level for this node's handshakes.
    pub fn mark(self, features: u32) -> u32 {
        if self == Kind::ManyGroups && features >= MARKED_FROM {
            features | HOST_BIT
        } else {
            features
        }
    }

    /// The inverse of [`mark`](Kind::mark). The kind of an earlier release is unknown.
    pub fn unmark(features: &mut u32) -> Option<Kind> {
        let kind = if *features & HOST_BIT == 0 {
            Kind::OneGroup
        } else {
            Kind::ManyGroups
        };
        *features &= !HOST_BIT;
        (*features >= MARKED_FROM).then_some(kind)
    }

    /// The kind of an existing directory.
    pub fn of(disk: &dyn Disk, dir: &Path) -> Result<Kind, StartError> {
        match disk.open(GROUPS, false) {
            Ok(_) => Ok(Kind::ManyGroups),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Kind::OneGroup),
            Err(error) => Err(StartError::io(format!("open {}", dir.join(GROUPS).display()))(
                error,
            )),
        }
    }

    /// Checks that the directory is of this kind, or makes it so if it `is_new`. The marker is created before `identity`.
    pub fn claim(self, disk: &dyn Disk, dir: &Path, is_new: bool) -> Result<(), StartError> {
        let failed = || StartError::io(format!("open {}", dir.join(GROUPS).display()));
        let is_marked = Kind::of(disk, dir)? == Kind::ManyGroups;
        let why = match (self, is_marked) {
            (Kind::OneGroup, false) | (Kind::ManyGroups, true) => return Ok(()),
            (Kind::ManyGroups, false) if is_new => {
                let created = disk.open(GROUPS, true).and_then(|file| file.sync());
                return created.and_then(|()| disk.sync_dir()).map_err(failed());
            }
            (Kind::ManyGroups, false) => "it belongs to a single group, and `start_groups` cannot open it",
            (Kind::OneGroup, true) => {
                "it belongs to a host with many groups, and only `start_groups` opens it"
            }
        };
        Err(StartError::Boot {
            dir: dir.to_owned(),
            why: why.to_owned(),
        })
    }
}
