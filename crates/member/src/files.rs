//! The names of a member's files in its data directory, according to the library's registry.

use quorate::files::Role;
pub use quorate::files::is_segment;

/// Whether a file of this name is the node's, and not an operator's with a similar name.
pub fn is_node_file(name: &str) -> bool {
    Role::Server.includes(name)
}

/// Whether a file of this name belongs to the member's ID, and is moved aside when that is replaced. The records
/// of events and repairs continue.
pub fn is_member_state(name: &str) -> bool {
    is_node_file(name) && !Role::OutlivesId.includes(name)
}
