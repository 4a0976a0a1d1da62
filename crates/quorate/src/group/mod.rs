//! The parts of one Raft group. The [`driver`] is the task that orders its inputs. Callers use a [`handle`],
//! which puts their requests into the [`inbox`]. A [`mailbox`] takes answers to other threads.

pub(crate) mod driver;
pub(crate) mod events;
pub(crate) mod handle;
pub(crate) mod inbox;
pub(crate) mod log_reader;
pub(crate) mod log_scrub;
pub(crate) mod mailbox;
pub(crate) mod origin;
mod peer_port;
pub(crate) mod raft_state;
pub(crate) mod repair;
pub(crate) mod session;
pub(crate) mod subscription;
pub(crate) mod upgrade;
pub(crate) mod witness;
