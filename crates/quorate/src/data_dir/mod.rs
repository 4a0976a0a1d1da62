//! The files of a data directory besides the log and the store: its owner, its starts, its lock, and refusals
//! by peers. [`files`] is the registry of all names.

pub(crate) mod boots;
mod checksum;
pub mod files;
pub(crate) mod flush;
pub(crate) mod foreign;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod kind;
pub(crate) mod lock;
pub(crate) mod placeholders;
pub(crate) mod refused;
pub(crate) mod repairs;
pub(crate) mod replace;
pub(crate) mod watch;

pub(crate) use files::is_segment;
