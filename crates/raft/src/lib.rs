//! The Raft consensus algorithm, deterministic: no I/O, no clock, no threads, no randomness, no payload
//! bytes.
//!
//! A [`Raft`] takes [`Input`]s one at a time ([`Raft::step`]) and hands out [`Effects`]: what to persist,
//! send, apply and answer ([`Raft::take_effects`]). The driver owns clock, disk and network.
//! [`Raft::take_notes`] tells operators why something happened, such as a lost election.
//!
//! Section numbers such as §3.5 are those of Diego Ongaro's thesis "Consensus: Bridging Theory and Practice".
//! Figure 3.1 there is Figure 2 of the Raft paper, and Figure 3.7 is the paper's Figure 8. S-numbers are
//! those of the invariants in `docs/internals/verification.md`; [`invariants`] checks some of them.
//!
//! # Where the rules are
//! | rule | place |
//! | --- | --- |
//! | terms, the higher-term rule, role changes (§3.3) | [`raft`](crate::Raft) |
//! | one vote a term, log up to date, pre-vote, stickiness (§3.4, §3.6.1, §9.6, §4.2.3) | `election` |
//! | candidates (§3.4) | `role::candidate` |
//! | elections before the election timer runs out | `fast_election` |
//! | AppendEntries at the receiver: matching, conflicts, commit (§3.5) | `role::follower` |
//! | replication, commitment of own-term entries, check-quorum (§3.5, §3.6.2, §6.2) | `role::leader` |
//! | membership changes, learners, stepping down (§4) | [`config`], `role::membership` |
//! | leadership transfer and priority (§3.10) | `role::transfer` |
//! | what a peer has, pipelining (§10.2.1) | `progress` |
//! | persist before answering (§3.8) | `durability` |
//! | majorities, joint too (§4.3) | [`quorum`] |
//! | a witness for an even number of voters | [`witness`] |
//! | linearizable reads, by rounds and by lease (§6.4) | `read` |
//! | InstallSnapshot (§5.3) | `snapshot` |
//! | the log's terms and configurations (§3.5, §4.1) | [`log`] |
//!
//! # For checkers only
//! The feature `check` adds `Raft::rename`, `Raft::renumber`, `Raft::forget_repetitions` and
//! `Raft::forget_fast_election_steps`. They bring two cores that behave alike into one form, so that a model
//! checker looks at only one of them. The feature changes no rule and adds no field. Only this crate's tests
//! and the model checker turn it on.
//!
//! The glossary is in `docs/internals/raft.md`.

#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod config;
mod core;
mod durability;
pub mod effects;
mod election;
mod fast_election;
pub mod invariants;
pub mod log;
pub mod message;
mod note;
mod progress;
pub mod quorum;
mod raft;
mod read;
#[cfg(feature = "check")]
mod rename;
#[cfg(feature = "check")]
mod renumber;
mod role;
mod snapshot;
mod status;
pub mod witness;

pub use crate::config::{BadChange, Change, Membership, Promote};
pub use crate::core::{Limits, Restored};
pub use crate::effects::{
    Arm, ChangeEnd, ChangeRefused, Effects, HardState, Input, Outgoing, Placed, Range, Refused, SnapMeta,
    Timer, Write, WriteId,
};
pub use crate::log::Log;
pub use crate::message::{Body, EntryShape, Message, Priority, Round};
pub use crate::note::{Note, NoteKind, StepDown, VoteRefusal};
pub use crate::raft::Raft;
#[cfg(feature = "check")]
pub use crate::rename::Names;
#[cfg(feature = "check")]
pub use crate::renumber::Renumbered;
pub use crate::role::RoleKind;
pub use crate::status::PeerStatus;
