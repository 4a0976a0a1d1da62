//! Coverage marks: a line [`reached!`]`("raft.vote.stale_log")` on a branch that is easy to think of and easy
//! to leave untested. Tests and the simulator count how often each mark is reached, and a report names those
//! that never are. No rule of Quorate depends on this crate.
//!
//! Without the feature `count` a mark expands to nothing: no code, no static, and its condition is not
//! evaluated. The server and the library are built that way, so "no globals" holds there literally. Only
//! tests, the simulator and the model checker enable the feature. It changes no decision of the code around a
//! mark, since a mark only reads and counts.
//!
//! Why not a crate like `cov-mark`, or a coverage tool? `cov-mark` wants a test for each mark. Random runs
//! reach most of ours. What we need from them is a report of the counts, and of the marks that were never
//! reached. A coverage tool counts lines, and most lines are not worth a look. It does not know which part of
//! a condition held (a vote refused: for which of three reasons?), and has no stable name for it.
//!
//! This crate is internal to Quorate, and may change in any release.

#[cfg(feature = "count")]
mod count;
#[cfg(feature = "count")]
mod record;
#[cfg(feature = "count")]
pub mod sources;

#[cfg(feature = "count")]
pub use count::{Site, hits, observe, take};

/// Counts each time that this line runs. With a condition, it counts only when the condition holds. Names are
/// literals, unique in the workspace, and begin with the crate's name: `reached!("wal.torn.cut")`,
/// `reached!("raft.vote.stale_log", last < own)`.
#[cfg(not(feature = "count"))]
#[macro_export]
macro_rules! reached {
    ($name:literal) => {{}};
    ($name:literal, $when:expr) => {{
        // This line is type-checked, so that it cannot rot, but never evaluated.
        if false {
            let _: bool = $when;
        }
    }};
}

/// Counts each time that this line runs. With a condition, it counts only when the condition holds. Names are
/// literals, unique in the workspace, and begin with the crate's name: `reached!("wal.torn.cut")`,
/// `reached!("raft.vote.stale_log", last < own)`.
#[cfg(feature = "count")]
#[macro_export]
macro_rules! reached {
    ($name:literal) => {{
        static SITE: $crate::Site = $crate::Site::new($name);
        SITE.hit();
    }};
    ($name:literal, $when:expr) => {{
        static SITE: $crate::Site = $crate::Site::new($name);
        if $when {
            SITE.hit();
        }
    }};
}
