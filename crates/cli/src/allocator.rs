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

/// Starts a thread that returns freed memory early while the process is near its limit. It needs Linux's `/proc`.
///
/// mimalloc reuses freed memory before its delay ends, so sparsely used pages stay resident as a whole. A shorter delay
/// would cost CPU time at any size. Its timer can also be lost in a race between threads, until a purge is forced.
pub fn purge_near(limit: usize) {
    let Some(mut previous) = resident_bytes() else {
        return;
    };
    // At 1 GB/s, the process grows by a quarter of its limit in this time.
    let interval = Duration::from_nanos(limit as u64 / 4).min(Duration::from_secs(1));
    let purge = move || {
        loop {
            // The read fails while no file descriptor is free.
            let resident = resident_bytes().unwrap_or(limit);
            let is_near = resident > limit / 8 * 5;
            if is_near {
                mi_collect(true);
            }
            let is_urgent = is_near && resident != previous;
            previous = resident;
            std::thread::sleep(if is_urgent { interval / 16 } else { interval });
        }
    };
    if let Err(error) = std::thread::Builder::new()
        .name("quorate-purge".into())
        .spawn(purge)
    {
        tracing::warn!(%error, "cannot start the thread that returns freed memory");
    }
}

fn resident_bytes() -> Option<usize> {
    let sizes = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: usize = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size())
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
