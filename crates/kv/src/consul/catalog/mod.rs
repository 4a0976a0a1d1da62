//! Consul's catalog: nodes, instances of services, and their checks. `docs/internals/catalog.md` has the formats.
//!
//! | Module | Job |
//! | --- | --- |
//! | `record` | A node or an instance, with its checks |
//! | `rows` | The keys of records, and the links and counters that are derived from them |
//! | `command`, `apply`, `draft` | The commands, their rules, and their writes |
//! | `host` | What belongs to a client's host: its maintenance and checks, and instances that change their address |
//! | `coverage` | Which of its instances a host's checks cover |
//! | `removal` | Unreachable instances, which are hidden until they respond |
//! | `query`, `resolve` | Reads, and the search for an instance or check by its ID |

mod apply;
mod command;
mod coverage;
mod draft;
mod host;
mod query;
mod record;
mod removal;
mod resolve;
mod rows;

pub use command::{Command, Deregister, Extension, Proposal, Register, Rejection, Report, Update};
pub use host::NODE_MAINTENANCE;
pub use query::{Instance, Listing, Query};
pub use record::{Check, Definition, Endpoint, Header, Host, Kind, Probe, Record, Service, Status};
pub use resolve::{Agent, Id, Resolved};
pub use rows::RECORD_PREFIX;

/// The feature level from which all members apply these commands.
pub const FEATURE_LEVEL: u32 = 5;
/// The level from which all members know the rules for hosts, the removal of unreachable instances, and gRPC checks.
pub const HOSTS_LEVEL: u32 = 6;
/// The level from which a host's checks cover its instances, and a deregistration can make an ID unique again.
pub const HOST_CHECKS_LEVEL: u32 = 7;
/// The longest output of a check. Its proposer truncates a longer one.
pub const MAX_OUTPUT_BYTES: usize = 1024;

/// Cuts a text to [`MAX_OUTPUT_BYTES`].
pub fn truncated(output: &str) -> String {
    output[..output.floor_char_boundary(MAX_OUTPUT_BYTES)].to_owned()
}
