//! The registry of the entries of a data directory and their roles, including those of the server. Code that moves,
//! deletes or recognizes files asks for a [`Role`], so a new file needs one line here. An entry without a role belongs
//! to the operator or to the application's state machine.

use quorate_base::disk::OUTVOTED;
use quorate_base::{GroupId, NodeId};
pub use quorate_node::supervisor::REPLACED;

/// With a number at the end: what [`REPLACED`] is renamed to if its data is kept and a later repair needs the name.
pub const KEPT: &str = "quorate-kept-";
/// The name that release 0.2.0 uses in place of [`KEPT`].
pub const FORMER_CLUSTER: &str = "quorate-former-cluster";
/// After a segment's name: a recovery has kept that segment. The file is empty while the log still uses the segment.
pub const KEPT_SEGMENT: &str = ".kept";
/// The same for a segment that gives way to a need for disk space.
pub const SPARE_SEGMENT: &str = ".spare";
/// The prefix of the files that a salvage has set aside. The next salvage deletes them.
pub const SET_ASIDE: &str = "unsalvaged-";
/// The marker of a salvage that must be run again.
pub const SALVAGING: &str = "quorate-salvaging";
/// Its name once the new cluster is complete. While it exists, the placeholders belong to the log that was set aside.
pub const SALVAGED: &str = "quorate-salvaged";
/// Without these files, the server's store opens empty and undamaged.
pub const STORE_FILES: [&str; 3] = ["store", "store.damaged", "store.suspect"];

/// What an entry of the directory is for. An entry can have several roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// A server writes this file, and may therefore move it or change its permissions.
    Server,
    /// It shows that a member has run here, even if the identity is lost.
    Evidence,
    /// A restart needs it, so a running node checks that it still exists.
    Essential,
    /// It holds the state machine, and can be rebuilt from a peer.
    State,
    /// A file of the node that holds no client's data.
    Bookkeeping,
    /// A record that continues when the member gets a new ID.
    OutlivesId,
    /// A first start may create it before the identity.
    Early,
    /// A restore writes it.
    Restored,
    /// An interrupted restore may have left it, although a restore does not always need the name.
    RestoreLeftover,
    /// Displaced data that only an operator deletes.
    Kept,
}

impl Role {
    /// Whether the entry `name` has this role.
    pub fn includes(self, name: &str) -> bool {
        match name.strip_prefix(SET_ASIDE) {
            // A file that is set aside keeps its owner, but is no longer in use.
            Some(former) => self == Role::Server && roles(former).contains(&self),
            None => roles(name).contains(&self),
        }
    }
}

fn roles(name: &str) -> &'static [Role] {
    use Role::*;
    match name {
        // The node.
        "LOCK" => &[Server, Early],
        "identity" => &[Server, Bookkeeping, Evidence, Essential, Restored],
        "identity.new" | "boots" | "boots.new" => &[Server, Bookkeeping, Early, Restored],
        "peers" | "whereabouts" | "quorate-history" | "refused.new" => &[Server, Bookkeeping, Evidence],
        "peers.new" | "whereabouts.new" | "quorate-history.new" => &[Server, Bookkeeping],
        "quorate-behind-nat" | "quorate-behind-nat.new" | "refused" | "repairs" | "repairs.new" => {
            &[Server, Bookkeeping]
        }
        "quorate-recovering" | "recovered-from" | "recovered-from.new" => &[Server],
        "recovered-witness" | "recovered-witness.new" => &[Server],
        SALVAGING | SALVAGED | "incoming-snapshot" => &[Server],

        // The log.
        _ if is_segment(name) => &[Server, Evidence, Essential, Restored],
        "wal-prepare" => &[Server, Restored],

        // The library's state machine.
        "checkpoint" => &[State, Evidence, Essential, RestoreLeftover],
        "checkpoint.new" => &[RestoreLeftover],

        // The server's state machine.
        "store" => &[Server, State, Evidence, Essential, Restored],
        "store.new" | "store.reserve" | "store.damaged" => &[Server, Restored],
        "store.origin" | "store.origin.new" => &[Server, Restored],
        "store.fetched" => &[Server, RestoreLeftover],
        "store.fetched.part" => &[RestoreLeftover],
        "store.corrupt" | "store.suspect" | "joining" => &[Server],
        "store.displaced" | "store.spare" | "store.incoming" => &[Server],

        // The server's records, and the certificates that it generates for itself, as etcd does.
        "events" | "repair-history" => &[Server, OutlivesId],
        "events.new" | "repair-history.new" | "journal" | "journal.old" => &[Server],
        "backup-encrypted" => &[Server, OutlivesId, Restored],
        "backup-encrypted.new" => &[Server, Restored],
        "backup-location" => &[Server, OutlivesId],
        "backup-location.new" => &[Server],
        "fixtures" => &[Early],

        // Displaced data.
        REPLACED => &[Evidence],
        FORMER_CLUSTER => &[Evidence, Kept],
        _ if is_numbered(name, KEPT) => &[Evidence, Kept],
        _ if name.starts_with(KEPT) => &[Evidence],
        _ if is_numbered(name, "store.outvoted-") => &[Server, Kept],
        _ if is_held_segment(name, KEPT_SEGMENT) => &[Server, Kept],
        _ if is_held_segment(name, SPARE_SEGMENT) => &[Server],

        _ => &[],
    }
}

/// Whether this is the name of a segment of the log, and not an operator's file with a similar name.
pub fn is_segment(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix("wal-")
        .is_some_and(|number| number.len() == 16 && number.bytes().all(is_digit))
}

/// Whether this is a segment's name with `suffix`, and perhaps a number that tells it from a later log's.
pub fn is_held_segment(name: &str, suffix: &str) -> bool {
    name.split_once(suffix).is_some_and(|(segment, rest)| {
        is_segment(segment) && (rest.is_empty() || is_numbered(rest, OUTVOTED))
    })
}

fn is_numbered(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix)
        .is_some_and(|number| number.parse::<u64>().is_ok())
}

/// A group, and the ID of its replica.
pub type Owner = (GroupId, NodeId);

/// How the names of a replica's files begin.
pub fn prefix((group, replica): Owner) -> String {
    format!("group-{}.{}-", group.0, replica.0)
}

/// The replica that a file belongs to, and its name there.
pub fn split_owner(name: &str) -> Option<(Owner, &str)> {
    let (group, replica) = name.strip_prefix("group-")?.split_once('-')?.0.split_once('.')?;
    let owner = (GroupId(group.parse().ok()?), NodeId(replica.parse().ok()?));
    Some((owner, name.strip_prefix(&prefix(owner))?))
}
