//! Data that newer data has replaced. It may be the only copy of acknowledged writes, so it is first set aside, and is
//! deleted only with a verdict of [`quorate_node::displaced`].
//!
//! | What is replaced | By | Kept as | Deleted in |
//! | --- | --- | --- | --- |
//! | All files of an ID | A rejoin | `quorate-replaced/`, `quorate-kept-N/` | [`directory::discard`], [`directory::set_aside`] |
//! | A state | A snapshot or a repair | `NAME.spare`, `NAME.outvoted-N` | [`state::StateDisk::settle`], or when the disk is full |
//! | Segments of the log | The same, or a recovery | `wal-N.spare`, `wal-N.kept` ([`placeholders`]) | The same |
//! | Damaged files | A [salvage](crate::operation::salvage) | `unsalvaged-NAME` | The next salvage |
//!
//! Only an operator deletes what has `kept` or `outvoted` in its name.

pub mod directory;
pub mod placeholders;
pub mod state;
