//! The files of a data directory besides the log and the store: its owner, its starts, its lock, and refusals
//! by peers.

pub(crate) mod boots;
pub(crate) mod foreign;
pub(crate) mod identity;
pub(crate) mod kind;
pub(crate) mod lock;
pub(crate) mod refused;
