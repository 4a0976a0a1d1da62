//! Shuttle's threads, with the parts of std's interface that they lack.

use std::cell::{Cell, RefCell};
use std::io;
use std::num::NonZero;
use std::ops::Deref;

pub use shuttle::thread::{
    JoinHandle, Result, Scope, ScopedJoinHandle, Thread, ThreadId, current, panicking, scope, spawn,
    yield_now,
};

use crate::time::{Duration, Instant};

pub fn sleep(duration: Duration) {
    crate::block(None, Instant::now() + duration);
}

pub fn available_parallelism() -> io::Result<NonZero<usize>> {
    Ok(NonZero::new(3).unwrap())
}

#[derive(Default)]
pub struct Builder;

impl Builder {
    pub fn new() -> Builder {
        Builder
    }

    pub fn name(self, _: String) -> Builder {
        self
    }

    pub fn stack_size(self, _: usize) -> Builder {
        self
    }

    pub fn spawn<T: Send + 'static>(
        self,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        Ok(spawn(body))
    }

    pub fn spawn_scoped<'s, T: Send + 's>(
        self,
        scope: &'s Scope<'s, '_>,
        body: impl FnOnce() -> T + Send + 's,
    ) -> io::Result<ScopedJoinHandle<'s, T>> {
        Ok(scope.spawn(body))
    }
}

#[macro_export]
macro_rules! thread_local {
    ($($(#[$attribute:meta])* $visibility:vis static $name:ident: $type:ty = $value:expr);* $(;)?) => {$(
        $(#[$attribute])* $visibility static $name: $crate::thread::LocalKey<$type> = {
            $crate::shuttle::thread_local!(static KEY: $type = $value);
            $crate::thread::LocalKey(&KEY)
        };
    )*};
}

pub struct LocalKey<T: 'static>(pub &'static shuttle::thread::LocalKey<T>);

impl<T> Deref for LocalKey<T> {
    type Target = shuttle::thread::LocalKey<T>;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl<T: Copy> LocalKey<Cell<T>> {
    pub fn get(&self) -> T {
        self.0.with(Cell::get)
    }

    pub fn set(&self, value: T) {
        self.replace(value);
    }

    pub fn replace(&self, value: T) -> T {
        self.0.with(|cell| cell.replace(value))
    }
}

impl<T: Default> LocalKey<RefCell<T>> {
    pub fn with_borrow<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        self.0.with(|cell| read(&cell.borrow()))
    }

    pub fn set(&self, value: T) {
        self.0.with(|cell| cell.replace(value));
    }

    pub fn take(&self) -> T {
        self.0.with(RefCell::take)
    }
}
