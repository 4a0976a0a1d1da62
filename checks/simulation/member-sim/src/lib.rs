//! Runs shipped members, from their start-up to their replica, on a simulated clock, network and disk. One seed
//! determines a run.
//!
//! | Module | Job |
//! | --- | --- |
//! | `world` | Processes, disks and the network, behind the seams of `quorate-env` |
//! | [`server`] | Pairs of faults against a key-value cluster, and an operator who follows its advice |
//! | [`groups`] | Pairs of faults and operations against hosts with many groups |
//! | [`campaign`] | Runs seeds, and judges them by the [`KnownFailures`] and the cap of each [`Excuse`] |

pub mod campaign;
mod excuse;
pub mod groups;
mod known;
mod marker;
pub mod server;
mod world;

pub use excuse::Excuse;
pub use known::{Entry, KnownFailures};
pub use world::Run;
