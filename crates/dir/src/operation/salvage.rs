//! Moves the damaged files aside, so that an interrupted salvage can be repeated. A marker file keeps nodes from
//! starting meanwhile, and says whether a segment under its own name is still an old one or already a new one.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_base::{Disk, DiskFile};

use super::Operation;
use crate::StartError;
use crate::names::{SALVAGING, SET_ASIDE, is_segment};

/// The content of the marker: the cluster's ID in little-endian order, and one byte for each flag.
#[derive(Clone, Copy, Debug)]
pub struct Marker {
    /// The cluster that the operator has confirmed.
    pub cluster: u64,
    /// The state machine is damaged too, and is set aside with the log.
    pub replaces_machine: bool,
    /// All damaged files have the prefix.
    has_moved: bool,
}

impl Marker {
    /// The marker of a salvage that has yet to begin.
    pub fn new(cluster: u64, replaces_machine: bool) -> Marker {
        Marker {
            cluster,
            replaces_machine,
            has_moved: false,
        }
    }

    /// The marker of an interrupted salvage.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Marker>, StartError> {
        let failed = || StartError::io(format!("read {}", dir.join(SALVAGING).display()));
        let Some(content) = Operation::Salvage.read(disk).map_err(failed())? else {
            return Ok(None);
        };
        let bytes: [u8; 10] = *content
            .first_chunk()
            .ok_or_else(|| failed()(io::ErrorKind::UnexpectedEof.into()))?;
        let [cluster @ .., replaces_machine, has_moved] = bytes;
        Ok(Some(Marker {
            cluster: u64::from_le_bytes(cluster),
            replaces_machine: replaces_machine != 0,
            has_moved: has_moved != 0,
        }))
    }

    fn write(self, disk: &dyn Disk) -> io::Result<()> {
        let flags = [self.replaces_machine, self.has_moved].map(u8::from);
        Operation::Salvage.begin(disk, &[&self.cluster.to_le_bytes()[..], &flags].concat())
    }

    /// Leaves the directory without a log, and without a damaged state machine.
    pub fn set_aside(self, disk: &dyn Disk, machine_files: &[&str]) -> io::Result<Marker> {
        let names = disk.list()?;
        let is_damaged =
            |name: &str| is_segment(name) || self.replaces_machine && machine_files.contains(&name);
        if !names.iter().any(|name| name == SALVAGING) {
            let is_former = |name: &&String| {
                let name = name.strip_prefix(SET_ASIDE);
                name.is_some_and(|name| is_segment(name) || machine_files.contains(&name))
            };
            names
                .iter()
                .filter(is_former)
                .try_for_each(|name| disk.remove(name))?;
            disk.sync_dir()?;
            self.write(disk)?;
        }
        for name in names.iter().filter(|name| is_damaged(name)) {
            if self.has_moved {
                disk.remove(name)?;
            } else {
                disk.rename(name, &format!("{SET_ASIDE}{name}"))?;
            }
        }
        disk.sync_dir()?;
        let moved = Marker {
            has_moved: true,
            ..self
        };
        moved.write(disk).map(|()| moved)
    }
}

/// The damaged files under their own names, wherever a salvage has left them. They can only be read.
#[derive(Debug)]
pub struct SetAside {
    /// The directory.
    pub disk: Arc<dyn Disk>,
    /// The marker of the salvage, if it has begun.
    pub marker: Option<Marker>,
}

impl Disk for SetAside {
    fn open(&self, name: &str, _create: bool) -> io::Result<Arc<dyn DiskFile>> {
        match self
            .marker
            .map(|_| self.disk.open(&format!("{SET_ASIDE}{name}"), false))
        {
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => self.disk.open(name, false),
            Some(opened) => opened,
            None => self.disk.open(name, false),
        }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let own_name = |name: String| match (name.strip_prefix(SET_ASIDE), self.marker) {
            (Some(moved), Some(_)) => Some(moved.to_owned()),
            (None, Some(marker)) if marker.has_moved => None,
            _ => Some(name),
        };
        let mut names: Vec<String> = self.disk.list()?.into_iter().filter_map(own_name).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

#[cfg(test)]
mod tests {
    use crate::displaced::state::{StateDisk, put_back};
    use quorate_base::disk::replace_file;
    use quorate_testkit::disk::{Fault, MemDisk};

    use super::*;
    use crate::inspect::{Contents, inspect};
    use crate::names::SALVAGED;

    const SEGMENT: &str = "wal-0000000000000001";
    const KEPT: &str = "wal-0000000000000001.kept";

    /// The steps of a salvage that concern the names of the files.
    fn salvage(disk: &dyn Disk) -> io::Result<()> {
        put_back(disk).map_err(io::Error::other)?;
        let marker = Marker::read(disk, Path::new("")).map_err(io::Error::other)?;
        marker.unwrap_or(Marker::new(1, false)).set_aside(disk, &[])?;
        replace_file(disk, SEGMENT, "wal-prepare", b"new")?;
        Operation::Salvage.finish(disk)
    }

    #[test]
    fn a_kept_segment_survives_a_crash_at_any_step_and_the_next_salvage() {
        for nth in 0.. {
            let medium = MemDisk::of(&[(SEGMENT.into(), "old".into()), (KEPT.into(), Vec::new())].into());
            medium.fail_at(nth, Fault::Nothing(io::ErrorKind::Other));
            let is_done = salvage(&medium).is_ok();
            for seed in 0..16 {
                let medium = medium.after_random_crash(seed);
                // In between, the member may run and truncate its log.
                if seed % 2 == 1
                    && !matches!(inspect(&medium, Path::new(""), &[]), Ok(Contents::Interrupted(_)))
                {
                    let disk = StateDisk::new(medium.shared());
                    disk.recover();
                    disk.remove(SEGMENT).unwrap();
                }
                salvage(&medium).unwrap();
                assert_eq!(medium.files()[KEPT], b"old", "call {nth}, seed {seed}");
                assert!(!medium.files().contains_key(SALVAGED));
            }
            if is_done {
                assert!(nth > 10, "only {nth} calls");
                break;
            }
        }
    }
}
