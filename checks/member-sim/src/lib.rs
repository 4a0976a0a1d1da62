//! Runs shipped members, from their start-up to their replica, on a simulated clock, network and disk. One seed
//! determines a run.
//!
//! | Module | Job |
//! | --- | --- |
//! | `world` | Processes, disks and the network, behind the seams of `quorate-env` |
//! | [`server`] | Pairs of faults against a key-value cluster, and an operator who follows its advice |
//! | [`groups`] | Pairs of faults and operations against hosts with many groups |

pub mod groups;
mod marker;
pub mod server;
mod world;

pub use world::Run;
