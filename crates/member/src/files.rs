//! The names of a member's files in its data directory.

/// The files that a server may write into the node's directory, besides the segments of the log.
const NODE_FILES: [&str; 38] = [
    "LOCK",
    "identity",
    "identity.new",
    "boots",
    "boots.new",
    "events",
    "events.new",
    "incoming-snapshot",
    "joining",
    "journal",
    "journal.old",
    "peers",
    "peers.new",
    "quorate-history",
    "quorate-history.new",
    "quorate-recovering",
    "recovered-from",
    "recovered-from.new",
    "refused",
    "refused.new",
    "repair-history",
    "repair-history.new",
    "repairs",
    "repairs.new",
    "store",
    "store.corrupt",
    "store.damaged",
    "store.displaced",
    "store.fetched",
    "store.new",
    "store.origin",
    "store.origin.new",
    "store.reserve",
    "store.spare",
    "store.suspect",
    "wal-prepare",
    "whereabouts",
    "whereabouts.new",
];

/// Whether a file of this name is the node's, and not an operator's with a similar name.
pub fn is_node_file(name: &str) -> bool {
    let name = name.strip_prefix(quorate::salvage::SET_ASIDE).unwrap_or(name);
    NODE_FILES.contains(&name) || is_segment(name) || name == "quorate-salvaging" || is_outvoted(name)
}

/// Whether this is the name of a store that a majority has outvoted.
fn is_outvoted(name: &str) -> bool {
    name.strip_prefix("store.outvoted-")
        .is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Whether a file of this name belongs to the member's ID, and is moved aside when that is replaced. The records
/// of events and repairs continue.
pub fn is_member_state(name: &str) -> bool {
    is_node_file(name) && !matches!(name, "events" | "repair-history")
}

/// Whether this is the name of a segment of the log.
pub fn is_segment(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix("wal-")
        .is_some_and(|number| number.len() == 16 && number.bytes().all(is_digit))
}
