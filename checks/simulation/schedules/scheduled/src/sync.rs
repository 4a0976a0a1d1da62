//! Locks and atomics whose operations are scheduling points. No lock is ever poisoned, since any panic ends the check.

use std::ops::{Deref, DerefMut};
pub use std::sync::{Arc, LockResult, PoisonError, TryLockError, TryLockResult, Weak};

pub use shuttle::sync::{RwLockReadGuard, RwLockWriteGuard, mpsc};

use crate::time::{Duration, Instant};
use crate::{WORLD, block, note_site, point};

/// Declares a wrapper that calls `$before` ahead of each method that takes `&self`.
macro_rules! wrapper {
    ($name:ident $(<$t:ident>)?, $inner:ty, $value:ty, $before:path) => {
        #[derive(Debug, Default)]
        pub struct $name $(<$t>)? ($inner);

        impl $(<$t>)? $name $(<$t>)? {
            pub fn new(value: $value) -> Self {
                Self(<$inner>::new(value))
            }
        }

        impl $(<$t>)? std::ops::Deref for $name $(<$t>)? {
            type Target = $inner;

            #[track_caller]
            fn deref(&self) -> &$inner {
                $before();
                &self.0
            }
        }

        impl $(<$t>)? std::ops::DerefMut for $name $(<$t>)? {
            fn deref_mut(&mut self) -> &mut $inner {
                &mut self.0
            }
        }
    };
}

wrapper!(Mutex<T>, shuttle::sync::Mutex<T>, T, note_site);
wrapper!(RwLock<T>, shuttle::sync::RwLock<T>, T, note_site);

/// Sequentially consistent, whatever ordering is requested.
pub mod atomic {
    pub use std::sync::atomic::Ordering;

    wrapper!(
        AtomicBool,
        shuttle::sync::atomic::AtomicBool,
        bool,
        crate::note_site
    );
    wrapper!(AtomicU32, shuttle::sync::atomic::AtomicU32, u32, crate::note_site);
    wrapper!(AtomicU64, shuttle::sync::atomic::AtomicU64, u64, crate::note_site);
    wrapper!(
        AtomicUsize,
        shuttle::sync::atomic::AtomicUsize,
        usize,
        crate::note_site
    );
}

/// It knows its mutex, which a [`Condvar`] must lock again.
pub struct MutexGuard<'a, T>(shuttle::sync::MutexGuard<'a, T>, &'a Mutex<T>);

impl<T> Mutex<T> {
    #[track_caller]
    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        Ok(MutexGuard(self.deref().lock().unwrap(), self))
    }

    #[track_caller]
    pub fn try_lock(&self) -> TryLockResult<MutexGuard<'_, T>> {
        let guard = self.deref().try_lock().map_err(|_| TryLockError::WouldBlock)?;
        Ok(MutexGuard(guard, self))
    }

    pub fn into_inner(self) -> LockResult<T> {
        self.0.into_inner()
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Unlike shuttle's, it has timeouts and spurious wake-ups.
#[derive(Debug, Default)]
pub struct Condvar {
    _has_address: u8,
}

pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

type Woken<'a, T> = LockResult<(MutexGuard<'a, T>, WaitTimeoutResult)>;

impl Condvar {
    pub fn new() -> Condvar {
        Condvar::default()
    }

    fn address(&self) -> Option<usize> {
        Some(std::ptr::from_ref(self).addr())
    }

    #[track_caller]
    fn wait_until<'a, T>(&self, guard: MutexGuard<'a, T>, deadline: Instant) -> MutexGuard<'a, T> {
        let mutex = guard.1;
        // Shuttle switches threads before it unlocks and not after, so these two are one step.
        drop(guard);
        block(self.address(), deadline);
        mutex.lock().unwrap()
    }

    #[track_caller]
    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> LockResult<MutexGuard<'a, T>> {
        Ok(self.wait_timeout(guard, Duration::MAX).unwrap().0)
    }

    #[track_caller]
    pub fn wait_while<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) -> LockResult<MutexGuard<'a, T>> {
        Ok(self
            .wait_timeout_while(guard, Duration::MAX, condition)
            .unwrap()
            .0)
    }

    #[track_caller]
    pub fn wait_timeout<'a, T>(&self, guard: MutexGuard<'a, T>, timeout: Duration) -> Woken<'a, T> {
        let deadline = Instant::now() + timeout;
        let guard = self.wait_until(guard, deadline);
        Ok((guard, WaitTimeoutResult(Instant::now() >= deadline)))
    }

    #[track_caller]
    pub fn wait_timeout_while<'a, T>(
        &self,
        mut guard: MutexGuard<'a, T>,
        timeout: Duration,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> Woken<'a, T> {
        let deadline = Instant::now() + timeout;
        while condition(&mut guard) {
            if Instant::now() >= deadline {
                return Ok((guard, WaitTimeoutResult(true)));
            }
            guard = self.wait_until(guard, deadline);
        }
        Ok((guard, WaitTimeoutResult(false)))
    }

    #[track_caller]
    pub fn notify_one(&self) {
        self.notify(1);
    }

    #[track_caller]
    pub fn notify_all(&self) {
        self.notify(usize::MAX);
    }

    #[track_caller]
    fn notify(&self, count: usize) {
        point();
        WORLD.with_borrow_mut(|world| {
            let waiters = world
                .waiters
                .extract_if(.., |waiter| waiter.condvar == self.address());
            waiters.take(count).for_each(drop);
        });
    }
}

#[derive(Debug)]
pub struct OnceLock<T> {
    value: std::sync::OnceLock<T>,
    /// Without it, a second initializer would block the one real thread.
    initializing: Mutex<()>,
}

impl<T> Default for OnceLock<T> {
    fn default() -> OnceLock<T> {
        OnceLock::new()
    }
}

impl<T> OnceLock<T> {
    pub fn new() -> OnceLock<T> {
        OnceLock {
            value: std::sync::OnceLock::new(),
            initializing: Mutex::default(),
        }
    }

    #[track_caller]
    pub fn get(&self) -> Option<&T> {
        point();
        self.value.get()
    }

    #[track_caller]
    pub fn set(&self, value: T) -> Result<(), T> {
        let _initializing = self.initializing.lock();
        self.value.set(value)
    }

    #[track_caller]
    pub fn get_or_init(&self, initialize: impl FnOnce() -> T) -> &T {
        let _initializing = self.initializing.lock();
        self.value.get_or_init(initialize)
    }

    pub fn into_inner(self) -> Option<T> {
        self.value.into_inner()
    }
}
