//! The data directory of a member: which files it has, what they mean together, and how they change without loss.
//!
//! | Question | Module |
//! | --- | --- |
//! | Which entries can it have? | [`names`] |
//! | Where in a server's directory are the node's files, and may a new member begin there? | [`layout`], [`server`], [`foreign`] |
//! | What do the node's files amount to? | [`inspect`]; [`assess`] adds what the supervisor needs |
//! | What happens after a crash during a change? | [`operation`] |
//! | When is data deleted? | [`displaced`] |
//! | What is in one file? | [`identity`], [`kind`], [`lock`], [`log`], [`history`], [`refused`], [`dispute`], [`repairs`], [`places`], [`former_witness`], [`seal`] |
//!
//! Files are reached only through `quorate_env` and [`Disk`](quorate_base::Disk), so the simulator runs all of this.
//!
//! This crate is internal to Quorate, and may change in any release. `quorate` exports the parts that programs use.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod assess;
mod disk;
pub mod displaced;
pub mod dispute;
mod error;
pub mod flush;
pub mod foreign;
pub mod former_witness;
pub mod history;
pub mod identity;
pub mod inspect;
pub mod kind;
pub mod layout;
pub mod lock;
pub mod log;
pub mod machine_failure;
mod migrate;
pub mod names;
pub mod operation;
pub mod places;
mod random;
pub mod refused;
pub mod repairs;
pub mod seal;
pub mod server;

pub use disk::DirDisk;
pub use error::StartError;
pub use random::{mixed, random};
pub use server::DirError;
