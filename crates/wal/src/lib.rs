//! A durable, segmented, append-only log over the [`Disk`](quorate_base::Disk) trait. It knows records and
//! indexes, not Raft. Entry bodies, states and marks are opaque bytes. Terms, votes and snapshots are the
//! caller's business.
//!
//! [`Wal::append`] makes batches of [`Record`]s durable with one write and one sync. [`Wal::open`] reads them
//! back after a crash. It distinguishes a torn write from damage. A crash tears a write that was never
//! acknowledged, so `open` cuts it off. Damage hits what was once durable, so `open` returns an error and
//! drops nothing in silence. [`inspect()`] shows a log without opening it. `docs/internals/wal.md` describes the format
//! byte by byte.
//!
//! The modules: `format` (bytes of segments and frames), `record`, `frame` (writing), `scan` (classifies the
//! bytes at one offset), `recover` (replays the whole log), `entries` (what is in the log), `segment`
//! (files), `log`, `upkeep`, `read`, `inspect`.

mod entries;
mod error;
mod format;
mod frame;
mod inspect;
mod log;
mod read;
mod record;
mod recover;
mod scan;
mod segment;
mod upkeep;

pub use error::{Damage, DiskError, OpenError, ReadError, WriteError};
pub use inspect::{Item, Located, inspect, is_written};
pub use log::{Options, Space, Wal};
pub use record::Record;
