//! Decides which failures mean that a file is damaged, and records the first one for all users of that file.
//! They also share the cause of a failed reopen, which ends the file's use although it is not damage.
//!
//! A wrong checksum is only one symptom. If wrong pages were written under valid checksums, redb may panic, a row may
//! not decode, or one table may contradict another. A closed file or a failed write is not damage.

use std::any::Any;
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use crate::codec::DecodeError;
use crate::error::Damage;
use crate::store::checked::damage_error;

/// The first damage found in a file. Clones share it. The store reports it with its next job.
#[derive(Clone, Debug)]
pub(crate) struct FirstDamage(Arc<Record>);

#[derive(Debug)]
struct Record {
    file: String,
    damage: OnceLock<Damage>,
    failed_reopen: OnceLock<io::Error>,
}

impl FirstDamage {
    pub(crate) fn new(file: &str) -> FirstDamage {
        FirstDamage(Arc::new(Record {
            file: file.to_owned(),
            damage: OnceLock::new(),
            failed_reopen: OnceLock::new(),
        }))
    }

    pub(crate) fn get(&self) -> Option<&Damage> {
        self.0.damage.get()
    }

    /// Records damage in these bytes of the file. Returns the first damage, which is the likely cause of all others.
    #[cold]
    pub(crate) fn record_at(&self, bytes: Range<u64>, why: impl ToString) -> &Damage {
        let (file, why) = (self.0.file.clone(), why.to_string());
        self.0.damage.get_or_init(|| Damage { file, bytes, why })
    }

    /// The same for damage at an unknown place.
    pub(crate) fn record(&self, why: impl ToString) -> &Damage {
        self.record_at(0..0, why)
    }

    /// Records why the database is closed although the store is still in use.
    #[cold]
    pub(crate) fn record_failed_reopen(&self, error: &io::Error) {
        self.0.failed_reopen.get_or_init(|| copy_of(error));
    }

    /// The error for a read of the closed database. redb's own would be taken for a shutdown, and hide the cause.
    #[cold]
    pub(crate) fn why_closed(&self) -> io::Error {
        let cause = self.0.failed_reopen.get();
        cause.map_or_else(|| io::Error::other(redb::Error::DatabaseClosed), copy_of)
    }

    /// Runs code that has redb interpret the file. If that fails because of damage, the error is a [`Damage`].
    #[inline]
    pub(crate) fn guard<T>(&self, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(result) => result.map_err(|error| self.explain(error)),
            Err(panic) => Err(self.panicked(&*panic)),
        }
    }

    #[cold]
    fn panicked(&self, panic: &(dyn Any + Send)) -> io::Error {
        let text = panic_text(panic);
        damage_error(self.record(format_args!("the storage engine panicked: {text}")))
    }

    /// Replaces an error by the damage behind it. After damage, redb only reports that an earlier operation failed.
    #[cold]
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        use redb::Error::{
            Corrupted, DatabaseClosed, LockPoisoned, TableDoesNotExist, TableIsMultimap, TableTypeMismatch,
            TypeDefinitionChanged,
        };
        if let Some(inner) = error.get_ref() {
            if inner.is::<DecodeError>() {
                self.record(format_args!("cannot decode a row: {inner}"));
            } else if let Some(
                Corrupted(_)
                | LockPoisoned(_)
                | TableDoesNotExist(_)
                | TableIsMultimap(_)
                | TableTypeMismatch(_)
                | TypeDefinitionChanged(_),
            ) = inner.downcast_ref()
            {
                self.record(inner);
            } else if matches!(inner.downcast_ref(), Some(DatabaseClosed)) && self.get().is_none() {
                return self.why_closed();
            }
        }
        self.get().map_or(error, damage_error)
    }
}

fn copy_of(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// The message of a caught panic.
pub(super) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref().copied())
        .unwrap_or("no message")
}
