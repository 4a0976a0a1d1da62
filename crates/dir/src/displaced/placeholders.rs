//! Keeps segments of the log beyond its truncation, without copying them.
//!
//! A held segment has an empty placeholder, `wal-N.kept` or `wal-N.spare`. When the log drops the segment, it is
//! renamed to that instead of being deleted.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::Disk;
use quorate_base::disk::{is_full, keep_outvoted};

use crate::names::{KEPT_SEGMENT, SALVAGED, SALVAGING, SET_ASIDE, SPARE_SEGMENT, is_segment};

/// The placeholders of a running member. The disk thread fills them while the flusher creates, renames and deletes
/// them. Each of these looks at the directory before it changes it, so the disk is reachable only through the lock.
#[derive(Debug)]
pub(super) struct Placeholders(Mutex<Arc<dyn Disk>>);

impl Placeholders {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Placeholders {
        Placeholders(Mutex::new(disk))
    }

    fn lock(&self) -> MutexGuard<'_, Arc<dyn Disk>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Holds all segments as spares, as far as the disk has space.
    pub(super) fn hold_log(&self) -> io::Result<()> {
        let disk = self.lock();
        hold(&**disk, SPARE_SEGMENT, |_| true)
    }

    /// Turns a spare segment or placeholder into a kept one.
    pub(super) fn keep(&self, spare: &str) -> io::Result<()> {
        let (disk, kept) = (self.lock(), spare.replace(SPARE_SEGMENT, KEPT_SEGMENT));
        match (len(&**disk, spare)?, len(&**disk, &kept)?) {
            (Some(_), None) => disk.rename(spare, &kept).and_then(|()| disk.sync_dir()),
            (Some(1..), Some(_)) => keep_outvoted(&**disk, spare, &kept),
            _ => Ok(()),
        }
    }

    /// Renames a segment to its placeholder if it has one. Deletes any other file.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let disk = self.lock();
        for suffix in [KEPT_SEGMENT, SPARE_SEGMENT] {
            let held = format!("{name}{suffix}");
            if is_segment(name) && len(&**disk, &held)? == Some(0) {
                return disk.rename(name, &held);
            }
        }
        disk.remove(name)
    }

    /// Completes a salvage, and removes the placeholders whose segments are gone, as after a rollback to an earlier release.
    pub(super) fn recover(&self) -> io::Result<()> {
        let disk = self.lock();
        let files = disk.list()?;
        finish_salvage(&**disk, &files)?;
        for file in &files {
            if let Some(segment) = file.strip_suffix(KEPT_SEGMENT).or(file.strip_suffix(SPARE_SEGMENT))
                && is_segment(segment)
                // A salvage gives it a prefix.
                && !files.iter().any(|it| it.ends_with(segment))
                && len(&**disk, file)? == Some(0)
            {
                disk.remove(file)?;
            }
        }
        Ok(())
    }
}

/// Durably creates a placeholder with this suffix for each segment that `is_held`. No other thread may use the log.
pub fn hold(disk: &dyn Disk, suffix: &str, is_held: impl Fn(&str) -> bool) -> io::Result<()> {
    let files = disk.list()?;
    let segments = files.iter().filter(|name| is_segment(name) && is_held(name));
    let placeholders = Vec::from_iter(segments.map(|segment| format!("{segment}{suffix}")));
    let mut filled = Vec::new();
    for name in &files {
        if name.strip_suffix(suffix).is_some_and(is_segment) && len(disk, name)? > Some(0) {
            filled.push(name);
        }
    }
    // A salvage or a rejoin begins a new log with the same numbers. The earlier log gets other names as a whole.
    if filled.iter().any(|name| placeholders.contains(name)) {
        filled
            .iter()
            .try_for_each(|name| keep_outvoted(disk, name, name))?;
    }
    for name in &placeholders {
        match disk.open(name, true) {
            // A spare gives way on a full disk.
            Err(error) if suffix == SPARE_SEGMENT && is_full(&error) => {}
            created => drop(created?),
        }
    }
    disk.sync_dir()
}

/// The last step of a salvage, if `files` show that it is due: renames the kept segments that were set aside to their
/// placeholders. The new log would otherwise fill those, and the next salvage would delete the segments.
pub fn finish_salvage(disk: &dyn Disk, files: &[String]) -> io::Result<()> {
    let has = |name| files.iter().any(|file| file == name);
    if !has(SALVAGED) || has(SALVAGING) {
        return Ok(());
    }
    // A repeated salvage needs the segments, so its marker must be durably gone first.
    disk.sync_dir()?;
    for name in files {
        if let Some(kept) = name
            .strip_prefix(SET_ASIDE)
            .map(|it| format!("{it}{KEPT_SEGMENT}"))
            && len(disk, &kept)? == Some(0)
        {
            disk.rename(name, &kept)?;
        }
    }
    disk.sync_dir()?;
    disk.remove(SALVAGED)?;
    disk.sync_dir()
}

/// The length of a file, if it exists.
pub(super) fn len(disk: &dyn Disk, name: &str) -> io::Result<Option<u64>> {
    match disk.open(name, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file?.len().map(Some),
    }
}
