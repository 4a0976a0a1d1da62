//! What `quorate-diagnostics` needs of the layers. A front end cannot use any of it: only [`Handles`](crate::Handles)
//! leads to the gate, and no front end has those. This module may change in any release.

pub use crate::gate::Gate;
pub use crate::gate::permit::{Permit, Rows};
pub use crate::gate::results::Kept;
pub use crate::gate::workers::{Work, Workers};
pub use crate::keyspaces::consul::checks::refresh_outputs;
pub use crate::keyspaces::consul::reads::read_as;
pub use crate::records::Records;
pub use crate::records::activity::failures::merge as merge_failures;
pub use crate::records::activity::prefix::of_flat_name as prefix_of_flat_name;
pub use crate::records::activity::sketch::{Tally, busiest};
pub use crate::records::activity::{Client, Kind, MAX_MEMBER_ROWS, lock};
pub use crate::records::journal::cause::common_length;
pub use crate::store::blocking_read;
pub use crate::store::leases::time_to_live;
pub use crate::store::member::MemberState;
