//! Model checking of `quorate-raft`. It steps the shipped core, not a copy or a specification, through every
//! order of events within bounds. It checks the invariants S1 to S14 in every state and over every step.
//!
//! A state of the model ([`state`]) is a whole cluster. Each node ([`node`]) has the core, the driver's disk
//! with its unfinished writes, the state machine and the timers. The network is a set of messages that never
//! shrinks by delivery ([`cluster`]). A record keeps what was committed and who led ([`ghost`]). The bounds
//! say how much may still happen ([`state::Bounds`]). All of this is in the fingerprint.
//!
//! The model has no bytes (those are tested in `quorate-wal`), no time and no liveness. Timers fire in any
//! order, so it cannot judge lease reads. The simulator covers all of these.

pub mod action;
mod cause;
pub mod cluster;
pub mod ghost;
pub mod hunt;
pub mod kind;
pub mod node;
pub mod parcel;
pub mod report;
pub mod script;
pub mod search;
pub mod shorten;
pub mod situation;
pub mod state;
mod step;
mod symmetry;
mod tables;
pub mod view;
pub mod walk;
pub mod witness;
