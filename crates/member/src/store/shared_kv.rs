//! [`SharedKv`]: the store, which clients' threads read beside the node's thread. They see it only between
//! two batches of commands, when watchers and headers know of the last one. They never wait for that: a
//! thread that waits serves nobody.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_base::StateMachine;
use quorate_kv::Kv;

/// See the module.
#[derive(Debug)]
pub(crate) struct SharedKv {
    /// `None` while a snapshot replaces the store, and after the node's end.
    kv: RwLock<Option<Kv>>,
    /// The index of the last applied entry that watchers and headers know of.
    published: AtomicU64,
}

/// The store, to read.
pub(crate) struct Reading<'a>(RwLockReadGuard<'a, Option<Kv>>);

/// The store, to change.
pub(crate) struct Changing<'a>(RwLockWriteGuard<'a, Option<Kv>>);

const PRESENT: &str = "only its owner takes the store";

impl SharedKv {
    pub fn new(kv: Kv) -> SharedKv {
        SharedKv {
            published: AtomicU64::new(kv.applied().index.0),
            kv: RwLock::new(Some(kv)),
        }
    }

    /// The store for a client's thread. `None` while commands are applied: then the read belongs on the
    /// node's thread, after them.
    pub fn try_read(&self) -> Option<Reading<'_>> {
        let kv = self.kv.try_read().ok()?;
        let applied = kv.as_ref()?.applied().index.0;
        (applied == self.published.load(Ordering::Acquire)).then_some(Reading(kv))
    }

    /// Notes that watchers and headers know of all applied entries.
    pub fn publish(&self) {
        self.published
            .store(self.read().applied().index.0, Ordering::Release);
    }

    /// Sends all reads to the node's thread until the next [`publish`](SharedKv::publish). The node refuses them
    /// during a repair.
    pub fn unpublish(&self) {
        self.published.store(u64::MAX, Ordering::Release);
    }

    /// The store for its owner.
    pub fn read(&self) -> Reading<'_> {
        Reading(self.kv.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The store for its owner.
    pub fn write(&self) -> Changing<'_> {
        Changing(self.kv.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes the store away from all readers.
    pub fn take(&self) -> Option<Kv> {
        self.write().0.take()
    }

    /// Gives it back.
    pub fn put(&self, kv: Kv) {
        *self.write().0 = Some(kv);
    }
}

impl Deref for Reading<'_> {
    type Target = Kv;

    fn deref(&self) -> &Kv {
        self.0.as_ref().expect(PRESENT)
    }
}

impl Deref for Changing<'_> {
    type Target = Kv;

    fn deref(&self) -> &Kv {
        self.0.as_ref().expect(PRESENT)
    }
}

impl DerefMut for Changing<'_> {
    fn deref_mut(&mut self) -> &mut Kv {
        self.0.as_mut().expect(PRESENT)
    }
}
