//! Typed commands, replies and snapshots with serde. This module needs the `serde` feature.
//!
//! Implement [`TypedState`] for your state, pass [`open`] to the builder, and call
//! [`Handle::execute`](crate::Handle::execute) or, for exactly-once execution,
//! [`Handle::session`](crate::Handle::session). `docs/library/typed.md` has the rules for changing the types
//! between releases.
//!
//! ```
//! use quorate::typed::{self, TypedState};
//! use quorate::{Builder, LogId, NodeId};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Names(Vec<String>);
//!
//! impl TypedState for Names {
//!     type Command = String;
//!     type Reply = u64;
//!     fn apply(&mut self, _at: LogId, name: String) -> u64 {
//!         self.0.push(name);
//!         self.0.len() as u64
//!     }
//! }
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let builder = Builder::new(NodeId(1), 42, "data").member(NodeId(1), "127.0.0.1:7001");
//! let (node, running) = builder.start(typed::open::<Names>).await?;
//! let count = node.execute("Ada".into()).await?;
//! # Ok(())
//! # }
//! ```

mod client;
mod codec;
mod fingerprint;
mod state;
mod strict;

pub use client::{Error, TypedSession, decode_reply, encode_command};
pub use codec::{CodecError, hash};
pub use state::{Machine, Typed, TypedState, open};
