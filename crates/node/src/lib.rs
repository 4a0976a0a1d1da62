//! One Raft node around the core, `quorate-raft`: a deterministic step function. An [`Event`] goes in,
//! [`Effects`] come out. The driver has the disk, the network, the clock and the state machine. There are two
//! drivers, the runtime in `quorate` and the simulator in `quorate-sim`, and both run this code.
//!
//! **This crate is internal.** Any release may change it, so programs use `quorate` instead. The types that `quorate`
//! re-exports are part of that crate's API, and only they are marked `#[non_exhaustive]`.
//!
//! | what | where |
//! | --- | --- |
//! | the boundary | [`event`], [`message`]; [`NodeConfig`], [`Status`] |
//! | why requests fail | `failure` |
//! | starting from the log's records | [`Boot`] |
//! | events to inputs, the core's effects to the parts | [`Node`]; `outbox` |
//! | entry bodies in memory, and read from the log, for followers | `tail`, `fill` |
//! | committed entries, to the state machine | `apply` |
//! | proposals, reads and membership changes up to their answers | `proposals`, `reads`, `changes` |
//! | forwarded requests that arrive twice | `seen` |
//! | reads by lease | `lease` |
//! | a preferred member that keeps losing leadership | `unstable_leaders` |
//! | confirmations that wait for few entries; a state machine that is stuck | `conflicts`; `stalled_machine` |
//! | what a configuration says about a member besides its id | [`about`] |
//! | snapshots, sent and received | `snapshot` |
//! | log writes and compaction; a disk that does not answer; a full disk | `writes`, `retention`; `hanging`, `full_disk` |
//! | timers and their randomness | `timers` |
//! | bytes: frames, greetings, entries, other records | `codec`, [`wire`], [`handshake`], [`entry`], [`stored`] |
//! | what the peers have shown of their data directories, and which are refused | [`known_peers`] |
//! | followers that have lost acknowledged entries | `rollback` |
//! | new IDs for members that have lost their data | [`rejoin`] |
//! | client sessions, for the state machines of both drivers | [`session`] |
//! | sampled hashes of the members' states | [`divergence`] |
//! | comparing the members' states, and rebuilding a damaged one | [`repair`] |
//! | which history the entries belong to; what may be deleted | [`history`], `history_tracker`; [`displaced`] |
//! | when to turn to a witness | [`witness`] |
//! | many groups on one host | [`groups`] |

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod about;
mod apply;
mod boot;
mod changes;
mod codec;
mod config;
mod conflicts;
pub mod displaced;
pub mod divergence;
pub mod entry;
pub mod event;
mod failure;
mod fill;
mod full_disk;
pub mod groups;
pub mod handshake;
mod hanging;
pub mod history;
mod history_tracker;
pub mod known_peers;
mod lease;
pub mod message;
mod node;
mod outbox;
mod proposals;
mod reads;
pub mod rejoin;
pub mod repair;
mod retention;
pub mod rollback;
pub mod salvage;
mod seen;
pub mod session;
mod snapshot;
mod stalled_machine;
mod status;
pub mod stored;
pub mod supervisor;
mod tail;
mod timers;
mod unstable_leaders;
mod upgrade;
pub mod wire;
pub mod witness;
mod writes;

pub use about::About;
pub use boot::{Boot, BootError, Survey, begun};
pub use codec::DecodeError;
pub use config::NodeConfig;
pub use conflicts::ConflictKey;
pub use event::{
    ChangeError, ChangeRefusal, Effects, Event, Failure, LogOp, MachineOp, Reason, SnapshotOp, Space,
    StageOp, ToApply,
};
pub use message::{PeerMessage, RequestId, SnapshotOutcome};
pub use node::Node;
pub use snapshot::staging;
pub use snapshot::staging::Staging;
pub use snapshot::transfer_in;
pub use status::Status;
pub use upgrade::{FINALIZE_AFTER, MEMBERSHIP_LEVEL, Upgrade};
