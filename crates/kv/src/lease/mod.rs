//! Leases on the leader. [`Lessor`] keeps their deadlines. [`LeaderLeases`] decides what the leader may
//! answer and propose. The existence of a lease, its TTL, its keys and its [`Checkpoint`] are replicated state, in
//! [`Kv`](crate::Kv).

mod checkpoint;
mod leader;
mod lessor;
mod schedule;

pub use crate::rules::check::{MAX_TTL, granted_ttl};
pub use checkpoint::{CHECKPOINT_LEVEL, Checkpoint, CheckpointCommand, StoredLeases};
pub use leader::{Claim, LeaderLeases, Look, Next, Renewal};
pub use lessor::{Expired, Lessor};
