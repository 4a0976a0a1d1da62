//! The life cycle of a member, without I/O.

mod remedy;

pub use remedy::Remedy;
