//! The global allocator and its tuning. Serving a request takes many small allocations, and mimalloc does them with
//! markedly less work than the system's allocator.
//!
//! This is the only module in the workspace with `unsafe` code: the `mimalloc` crate has no safe way to change an
//! option's default.

#![allow(unsafe_code)]

use std::time::Duration;

use mimalloc::sys::{
    mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_set_default,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Keeps a server's resident memory close to what it uses. Call this before any thread is started.
pub fn tune() {
    // mimalloc keeps freed memory for `purge_delay * arena_purge_mult` milliseconds. With its default of four
    // seconds, a burst of large responses exceeds a small memory limit.
    for (option, value) in [
        (mi_option_purge_delay, 100),
        (mi_option_arena_purge_mult, 1),
        (mi_option_allow_thp, 0),
    ] {
        // SAFETY: The call only stores an integer in mimalloc's table of options, and no other thread reads that yet.
        unsafe { mi_option_set_default(option, value) };
    }

    // `allow_thp` only keeps mimalloc from asking for huge pages. A kernel set to `always` supplies them anyway, unless
    // the process opts out. The feature `no_thp` would opt out in every command, including those that `lock` starts.
    // If a sandbox refuses the call, the member only needs more memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Keeps the allocator's unused pages within a memory limit. Call this before any thread is started.
pub fn fit_to(limit: usize) {
    if limit < 512 << 20 {
        // With any delay, mimalloc reuses freed memory for pages that stay resident although they are nearly empty.
        // SAFETY: As in `tune`.
        unsafe { mi_option_set_default(mi_option_purge_delay, 0) };
        return;
    }
    // A race between threads can clear mimalloc's timer, which only a forced purge restarts.
    let purge = || {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            mimalloc::collect(true);
        }
    };
    // If no thread can be started, the server reports that next.
    let _ = std::thread::Builder::new()
        .name("quorate-purge".into())
        .spawn(purge);
}

#[cfg(test)]
mod tests {
    use mimalloc::sys::mi_option_get;

    use super::*;

    #[test]
    fn freed_memory_is_kept_for_100_ms() {
        // `tune` needs a process without other threads, so the test runs itself in one.
        if std::env::var_os("QUORATE_TEST_ALONE").is_none() {
            let alone = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["--test-threads=1", "freed_memory_is_kept_for_100_ms"])
                .env_clear()
                .env("QUORATE_TEST_ALONE", "1")
                .output();
            let report = String::from_utf8(alone.unwrap().stdout).unwrap();
            return assert!(report.contains(" 1 passed"), "{report}");
        }
        tune();
        // SAFETY: No other thread changes the options.
        let delay =
            unsafe { mi_option_get(mi_option_purge_delay) * mi_option_get(mi_option_arena_purge_mult) };
        assert_eq!(delay, 100);
    }
}
