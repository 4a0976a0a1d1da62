//! The registry of the entries of a data directory and their roles, including those of the server. Code that moves,
//! deletes or recognizes files asks for a [`Role`], so a new file needs one line in `roles`. The simulated disk refuses
//! any name that is not listed there. On a real disk, such an entry belongs to the operator or to the application.

use quorate_base::disk::OUTVOTED;
use quorate_base::{GroupId, NodeId};
pub use quorate_node::supervisor::REPLACED;

/// The file that makes a directory a member's.
pub const IDENTITY: &str = "identity";
/// The record of the member's starts.
pub const BOOTS: &str = "boots";
/// The file that a running member has locked.
pub const LOCK: &str = "LOCK";
/// The record of the peers that the member has met.
pub const PEERS: &str = quorate_node::known_peers::FILE;
/// An empty file that marks the directory of a host with many groups.
pub const GROUPS: &str = "quorate-groups";
/// The server's state.
pub const STORE: &str = "store";
/// Without these files, the server's store opens empty and undamaged.
pub const STORE_FILES: [&str; 3] = [STORE, "store.damaged", "store.suspect"];
/// The server has this file until a new store holds the cluster's state.
pub const JOINING: &str = "joining";

/// With a number at the end: what [`REPLACED`] is renamed to if its data is kept and a later repair needs the name.
pub const KEPT: &str = "quorate-kept-";
/// The name that release 0.2.0 used in place of [`KEPT`].
pub const FORMER_CLUSTER: &str = "quorate-former-cluster";
/// After a segment's name: a recovery has kept that segment. The file is empty while the log still uses the segment.
pub const KEPT_SEGMENT: &str = ".kept";
/// The same for a segment that is deleted when disk space is needed.
pub const SPARE_SEGMENT: &str = ".spare";
/// The prefix of the files that a salvage has set aside. The next salvage deletes them.
pub const SET_ASIDE: &str = "unsalvaged-";
/// In [`REPLACED`]: why the ID was replaced. It exists from when all files are moved until they are deleted or kept.
pub const REJOIN_CAUSE: &str = "rejoin-cause";
/// In [`REPLACED`]: the data may have writes that the cluster lacks.
pub const REJOIN_KEEP: &str = "rejoin-keep";
/// In [`REPLACED`]: the cluster's history, which provably had all of this data. Without it, nothing is deleted.
pub const REJOIN_PROOF: &str = "rejoin-proof";
/// In [`REPLACED`], after a name that an interrupted rejoin has already used.
pub const LATER: &str = ".later";

/// The marker of a reservation.
pub const RESERVED: &str = ".quorate-restore-pending";
/// The prefix of the scratch directories in which a command keeps the input of a restore.
pub const SCRATCH: &str = ".quorate-restore-";
/// The marker of a restore.
pub const RESTORING: &str = "quorate-unfinished";
/// The marker of a recovery.
pub const RECOVERING: &str = "quorate-recovering";
/// The marker of a salvage.
pub const SALVAGING: &str = "quorate-salvaging";
/// Its name once the new cluster is complete. While it exists, the placeholders belong to the log that was set aside.
pub const SALVAGED: &str = "quorate-salvaged";
/// In [`REPLACED`]: the marker of a rejoin.
pub const REJOINING: &str = "rejoin-moving";

/// The directory that has all of a member's state under etcd's name. In the flat layout, a file that stops etcd.
pub const MEMBER: &str = "member";
/// In [`MEMBER`]: the directory with the node's files.
pub const NODE: &str = "quorate";
/// In [`MEMBER`]: an empty directory that stops etcd.
pub const ETCD_PROBE: &str = ".touch";
/// Becomes [`MEMBER`] when the files of a flat directory have been moved into it.
pub const NESTING: &str = "quorate-moving";
/// In [`MEMBER`]: becomes [`NODE`] when a restore by etcd's tools has been converted.
pub const CONVERTING: &str = "quorate.new";
/// In [`CONVERTING`] and [`NODE`]: etcd's files that were converted.
pub const CONVERTED: &str = "etcd";

/// What an entry of the directory is for. An entry can have several roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
            Some(former) => self == Role::Server && self.includes(former),
            None => roles(name).is_some_and(|roles| roles.contains(&self)),
        }
    }
}

/// Whether Quorate may create an entry of this name, in a data directory or in one of its subdirectories.
pub fn is_registered(name: &str) -> bool {
    let name = split_owner(name).map_or(name, |(_, name)| name);
    let name = name.trim_start_matches(SET_ASIDE).trim_end_matches(LATER);
    roles(name).is_some()
}

fn roles(name: &str) -> Option<&'static [Role]> {
    use Role::*;
    Some(match name {
        // The node.
        LOCK => &[Server, Early],
        GROUPS => &[Early],
        IDENTITY => &[Server, Bookkeeping, Evidence, Essential, Restored],
        "identity.new" | BOOTS | "boots.new" => &[Server, Bookkeeping, Early, Restored],
        PEERS | "whereabouts" | "quorate-history" | "refused.new" => &[Server, Bookkeeping, Evidence],
        "peers.new" | "whereabouts.new" | "quorate-history.new" => &[Server, Bookkeeping],
        "quorate-behind-nat" | "quorate-behind-nat.new" | "refused" | "repairs" | "repairs.new" => {
            &[Server, Bookkeeping]
        }
        "incoming-snapshot" | "recovered-from" | "recovered-from.new" => &[Server],
        "recovered-witness" | "recovered-witness.new" => &[Server],
        "quorate-disputed" => &[],

        // The markers of operations, and the layouts.
        RECOVERING | SALVAGING | "quorate-salvaging.new" | SALVAGED => &[Server],
        RESERVED | RESTORING | REJOINING => &[],
        MEMBER | NODE | ETCD_PROBE | NESTING | CONVERTING | CONVERTED | "snap" | "wal" => &[],

        // The log.
        _ if is_segment(name) => &[Server, Evidence, Essential, Restored],
        "wal-prepare" => &[Server, Restored],

        // The library's state machine.
        "checkpoint" => &[State, Evidence, Essential, RestoreLeftover],
        "checkpoint.new" => &[RestoreLeftover],
        "checkpoint.damaged" | "checkpoint.displaced" | "checkpoint.spare" => &[],

        // The server's state machine.
        STORE => &[Server, State, Evidence, Essential, Restored],
        "store.new" | "store.reserve" | "store.damaged" => &[Server, Restored],
        "store.origin" | "store.origin.new" => &[Server, Restored],
        "store.fetched" => &[Server, RestoreLeftover],
        "store.fetched.part" => &[RestoreLeftover],
        "store.corrupt" | "store.suspect" | JOINING => &[Server],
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
        REJOIN_CAUSE | "rejoin-cause.new" | REJOIN_KEEP | REJOIN_PROOF | "rejoin-proof.new" => &[],
        "quorate-outvoted.new" | "quorate-log.new" => &[],
        // A checkpoint, a sealed snapshot, or a replica's entries.
        _ if name.contains(OUTVOTED) => &[],

        _ => return None,
    })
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

/// Whether a file of this name belongs to a server's ID, and is moved aside when that is replaced.
pub fn is_member_state(name: &str) -> bool {
    Role::Server.includes(name) && !Role::OutlivesId.includes(name)
}
