//! The global allocator and its tuning. Serving a request takes many small allocations, and mimalloc does them with
//! markedly less work than the system's allocator.
//!
//! This is the only module in the workspace with `unsafe` code: the `mimalloc` crate has no safe way to set an option
//! or to return memory.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_long};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` in `mimalloc.h`: for how many milliseconds freed memory is kept. `libmimalloc-sys` has no
/// constant for it.
const PURGE_DELAY: c_int = 15;

unsafe extern "C" {
    /// Sets an option, unless the operator has set it in the environment. It is not thread-safe.
    fn mi_option_set_default(option: c_int, value: c_long);
    /// With `force`, returns the free pages of all threads to the system.
    safe fn mi_collect(force: bool);
}

/// Keeps a server's resident memory close to what it uses. Call this before any thread is started.
pub fn tune() {
    // With mimalloc's default of 1000 ms, a burst of large responses exceeds a small memory limit.
    // SAFETY: The call only stores an integer in mimalloc's table of options, and no other thread reads that yet.
    unsafe { mi_option_set_default(PURGE_DELAY, 100) };

    // The feature `no_thp` only keeps mimalloc from asking for huge pages. A kernel that is set to `always` supplies
    // them anyway, unless the process opts out. mimalloc's option for that is read before `main`, too early for us.
    // If a sandbox refuses the call, the member only needs more memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Keeps the allocator's unused pages within a memory limit. Call this before any thread is started.
pub fn fit_to(limit: usize) {
    if limit < 512 << 20 {
        // With any delay, mimalloc reuses freed memory for pages that stay resident although they are nearly empty.
        // SAFETY: As in `tune`.
        unsafe { mi_option_set_default(PURGE_DELAY, 0) };
        return;
    }
    // A race between threads can clear mimalloc's timer, which only a forced purge restarts.
    let purge = || {
        // `mi_collect` does nothing on a thread that has never allocated.
        drop(std::hint::black_box(Box::new(0)));
        loop {
            std::thread::sleep(Duration::from_secs(1));
            mi_collect(true);
        }
    };
    // If no thread can be started, the server reports that next.
    let _ = std::thread::Builder::new()
        .name("quorate-purge".into())
        .spawn(purge);
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// Fails if a new mimalloc renumbers its options, since no other has this default.
    #[test]
    fn the_option_is_the_purge_delay() {
        if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
            assert_eq!(mi_option_get(PURGE_DELAY), 1000);
        }
    }
}
