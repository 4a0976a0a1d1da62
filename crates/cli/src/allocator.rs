//! The global allocator and its tuning. Serving a request takes many small allocations, and mimalloc does them with
//! markedly less work than the system's allocator.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay`: for how many milliseconds freed memory is kept.
const PURGE_DELAY: c_int = 15;

/// Returns freed memory after 100 ms, unless `MIMALLOC_PURGE_DELAY` is set. With mimalloc's default of a second, a
/// burst of large responses exceeds a small memory limit. `main` calls this before it starts a thread.
#[expect(unsafe_code, reason = "the `mimalloc` crate does not expose options")]
pub fn tune() {
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    // SAFETY: the function checks the option's range and stores one integer, which no other thread can read yet.
    unsafe { mi_option_set_default(PURGE_DELAY, 100) }
}
