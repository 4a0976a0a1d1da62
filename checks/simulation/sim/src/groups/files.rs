//! One group's part of a host's directory. The names do not tell a replica from its successor, so a deletion that
//! leaves a file behind corrupts the successor.

use std::io;
use std::sync::Arc;

use quorate_base::{Disk, DiskFile, GroupId};

const PREFIX: &str = "group-";

#[derive(Debug)]
pub(super) struct GroupDisk {
    disk: Arc<dyn Disk>,
    prefix: String,
}

impl GroupDisk {
    pub fn of(disk: &Arc<dyn Disk>, group: GroupId) -> Arc<dyn Disk> {
        Arc::new(GroupDisk {
            disk: disk.clone(),
            prefix: format!("{PREFIX}{group}-"),
        })
    }

    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl Disk for GroupDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(&self.name(name), create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let names = self.disk.list()?;
        let own = names.iter().filter_map(|name| name.strip_prefix(&self.prefix));
        Ok(own.map(str::to_owned).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.name(from), &self.name(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(&self.name(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

/// The group that a file of the host belongs to.
pub(super) fn owner(name: &str) -> Option<GroupId> {
    let (group, _) = name.strip_prefix(PREFIX)?.split_once('-')?;
    group.parse().ok().map(GroupId)
}

/// Durably removes the files of some groups.
pub(super) fn remove(disk: &dyn Disk, is_deleted: impl Fn(GroupId) -> bool) -> io::Result<()> {
    for name in disk.list()? {
        if owner(&name).is_some_and(&is_deleted) {
            disk.remove(&name)?;
        }
    }
    disk.sync_dir()
}
