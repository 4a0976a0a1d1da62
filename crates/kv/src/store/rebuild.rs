//! Tells damage from other errors, and replaces a damaged file without reading it. The damaged file is kept as
//! `store.corrupt` until its replacement has been verified. An outvoted one then becomes `store.outvoted-N`.

use std::io;
use std::sync::Arc;

use quorate_base::{DamageKind, Disk};

use crate::options::Options;
use crate::store::checked::is_damage;
use crate::store::file::{EmptyFile, FILE, remove_if_there};
use crate::store::placeholder::MemoryDisk;
use crate::store::snapshot::Incoming;
use crate::store::write_errors::RecordingDisk;
use crate::store::{Store, damage_marker};

/// The damaged file, while it is kept.
const COPY: &str = "store.corrupt";

/// A failed read in the form that starts a repair.
pub(crate) fn corrupt(why: impl ToString) -> io::Error {
    quorate_base::Damage::new(DamageKind::Corrupt, why.to_string()).into()
}

/// Converts an error that means a damaged file to the form that starts a repair. Others stay as they are: a new
/// file does not help against a failed write, and must not replace that of a later release.
pub(crate) fn as_damage(error: io::Error) -> io::Error {
    let is_empty = error.get_ref().is_some_and(|inner| inner.is::<EmptyFile>());
    if is_empty || is_damage(&error) {
        corrupt(error)
    } else {
        error
    }
}

impl Store {
    /// An empty store in memory.
    pub(crate) fn placeholder() -> io::Result<Store> {
        let options = Options {
            slack_bytes: 0,
            ..Options::default()
        };
        Store::open(Arc::new(MemoryDisk::default()), options)
    }

    /// Closes this store, and opens a new one on `disk` from a snapshot. After an error this is a placeholder,
    /// and the call may be repeated.
    pub(crate) fn rebuild(
        &mut self,
        disk: Arc<dyn Disk>,
        options: Options,
        snapshot: Incoming<'_>,
    ) -> io::Result<()> {
        // The new file has no free space, so requests to rewrite the old one are done.
        self.requests.begin();
        self.requests.end(false);
        *self = Store::placeholder()?;
        let disk = RecordingDisk::new(disk);
        let has_pages = snapshot.generation.is_some();
        snapshot.install(&disk, &options, || {
            // If there is a copy, it is the original, and `store` comes from an earlier attempt.
            let files = disk.list()?;
            if files.iter().any(|name| name == FILE) && !files.iter().any(|name| name == COPY) {
                disk.rename(FILE, COPY)?;
                disk.sync_dir()?;
            }
            Ok(())
        })?;
        damage_marker::remove(&disk)?;
        *self = Store::open(disk.inner(), options)?;
        self.want_scrub(has_pages);
        disk.check()
    }

    /// Renames the file that [`rebuild`](Store::rebuild) has kept on `disk`, so that it is never deleted.
    pub(crate) fn keep_damaged_copy(disk: &dyn Disk) -> io::Result<()> {
        quorate_base::disk::keep_outvoted(disk, COPY, FILE)
    }

    /// Deletes the damaged file that [`rebuild`](Store::rebuild) has kept.
    pub(crate) fn remove_damaged_copy(&self) -> io::Result<()> {
        remove_if_there(&self.disk, COPY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kv;
    use crate::store::file::{File, begin};
    use crate::store::meta;

    #[test]
    fn an_undecodable_state_record_is_damage_unless_a_later_release_may_have_written_it() {
        for (format, is_damage) in [(2, true), (3, true), (4, false)] {
            let disk = Arc::new(MemoryDisk::default());
            let options = Options {
                slack_bytes: 0,
                ..Options::default()
            };
            drop(Kv::open(disk.clone(), options.clone()).unwrap());
            let file = File::open(&*disk, &options).unwrap();
            let txn = begin(&file.db).unwrap();
            let mut table = txn.open_table(meta::TABLE).unwrap();
            table.insert(meta::KEY, [format; 64].as_slice()).unwrap();
            drop(table);
            txn.commit().unwrap();
            drop(file);
            let error = Kv::open_verified(disk, options).unwrap_err();
            assert_eq!(quorate_base::Damage::of(&error).is_some(), is_damage, "{error}");
        }
    }
}
