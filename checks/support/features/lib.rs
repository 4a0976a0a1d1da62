//! This crate has no code. Its feature `as-tested` turns on the features that `cargo test --workspace` adds to the
//! server's dependencies, so that the tests reuse everything that `cargo demo` has built. No other build enables it.
//!
//! `the_tests_reuse_the_build_of_the_demo` in `crates/cli/tests/architecture.rs` names a feature that is missing.

// Cargo would otherwise warn that these dependencies are unused.
#[cfg(feature = "as-tested")]
use {nom as _, once_cell as _, quorate as _, quorate_proto as _, scopeguard as _};
