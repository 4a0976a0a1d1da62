//! A cluster for testing your own [`StateMachine`](quorate_base::StateMachine). It runs Quorate's real Raft
//! node and log in the calling thread, on a simulated clock, network and disks. A seed determines every delay
//! and fault. After each batch of entries, each restart and each snapshot install, a member's state is
//! compared with the state that other members had at the same index.
//!
//! [`TestCluster::run`] injects faults at random. [`TestCluster::start`] returns a [`Cluster`] that a test
//! drives step by step. The guide is `docs/library/testing.md`.
//!
//! | what | where |
//! | --- | --- |
//! | settings; the loop over seeds | `setup` |
//! | the faults of a random run; scripts; the steps of both | `random`, `script`, `steps` |
//! | simulated time, and the members | `world` |
//! | one member's node and links; its disk; its state machine | `process`, `storage`, `machine` |
//! | which thread gets each of the node's effects | `parts::effects` |
//! | comparing states and outputs | `history` |
//! | many groups, their moves and routing | `hosts` |
//! | results | `failure`, `report` |

mod failure;
mod history;
mod hosts;
mod machine;
#[doc(hidden)]
pub mod parts;
mod process;
mod random;
mod report;
mod script;
mod setup;
mod steps;
mod storage;
mod world;

pub use failure::{Failure, FailureKind};
pub use hosts::{TestHosts, TestRoute};
pub use parts::rng::Rng;
pub use report::Report;
pub use script::Cluster;
pub use setup::TestCluster;

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/library/testing.md")]
struct Guide;
