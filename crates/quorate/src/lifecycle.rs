//! Everything before and after a running node: its start and supervision, and the operations on a stopped member.

pub mod backup;
pub(crate) mod builder;
pub(crate) mod found;
pub(crate) mod join;
pub mod recover;
pub mod rejoin;
pub mod salvage;
pub(crate) mod start;
