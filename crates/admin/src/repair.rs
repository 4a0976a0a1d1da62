//! The repairs of the members, and the scrubs that look for damage. These calls need `root`.

use crate::{Id, Millis, Missing};

requests! {
    /// Reports the repairs and scrubs of all members. It needs no leader.
    "repairs" Read: RepairsRequest -> Repairs {}

    /// Verifies the log and the store of every member, and then compares the members' keys. Damage is repaired.
    "scrub" LongWrite: ScrubRequest -> Scrubbed {}
}

choices! {
    /// What a repair replaces.
    RepairKind {
        /// The store, from another member.
        Store,
        /// A damaged part of the log.
        Log,
        /// The member's ID, with all its data.
        Identity,
        /// A kind that a later version has added.
        #[default]
        #[serde(other)]
        Other,
    }

    /// Whether a member is damaged, and how far its repair has come.
    RepairState {
        /// No damage is known.
        Healthy,
        /// Its store has a corrupt block, and no repair is possible. It serves what it can read.
        Damaged,
        /// It waits for a majority to agree on a hash.
        Waiting,
        /// No majority agrees on a hash, so nothing is repaired.
        Blocked,
        /// It receives or writes the replacement.
        Rebuilding,
        /// It catches up, and keeps the damaged data until then.
        Verifying,
        /// A state that a later version has added.
        #[default]
        #[serde(other)]
        Other,
    }

    /// How another member's history conflicts with the reporting member's.
    ConflictKind {
        /// They share a history, but their committed entries contradict each other.
        Forked,
        /// It belongs to another cluster with the same cluster ID.
        Unrelated,
        /// A kind that a later version has added.
        #[default]
        #[serde(other)]
        Other,
    }
}

impl RepairKind {
    /// What a member is doing during such a repair, and what it has done afterwards.
    pub fn phrases(self) -> (&'static str, &'static str) {
        match self {
            RepairKind::Store => ("repairing its store", "repaired its store"),
            RepairKind::Log => ("repairing its log", "repaired its log"),
            RepairKind::Identity => ("rejoining with a new ID", "rejoined with a new ID"),
            RepairKind::Other => ("repairing its data", "repaired its data"),
        }
    }

    /// What a member has to do for such a repair.
    pub fn task(self) -> &'static str {
        match self {
            RepairKind::Store => "repair its store",
            RepairKind::Log => "repair its log",
            RepairKind::Identity => "rejoin with a new ID",
            RepairKind::Other => "repair its data",
        }
    }

    /// The kind as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            RepairKind::Store => "store",
            RepairKind::Log => "log",
            RepairKind::Identity => "identity",
            RepairKind::Other => "other",
        }
    }
}

records! {
    /// The repairs of all members.
    Repairs {
        /// The members that responded.
        pub members: Vec<MemberRepairs>,
        /// The others.
        pub missing: Vec<Missing>,
    }

    /// The repairs of one member.
    MemberRepairs {
        /// Its ID.
        pub id: Id,
        /// Its name.
        pub name: String,
        /// Its state.
        pub state: RepairState,
        /// What it is doing or waiting for. `None` if it is healthy.
        pub detail: Option<String>,
        /// Its latest repairs, oldest first; at most 50.
        pub repairs: Vec<Repair>,
        /// How many repairs it has begun in the last 24 hours.
        pub recent: u64,
        /// Its scrubbing.
        pub scrub: Scrub,
        /// The displaced data in its data directory, which only an operator deletes.
        pub kept: Vec<KeptData>,
        /// The random ID of its cluster's history. `None` until the upgrade is finalized.
        pub history_id: Option<Id>,
        /// The members that it refuses because of their histories.
        pub conflicts: Vec<Conflict>,
    }

    /// Data that a repair has displaced, and that may have writes which the cluster lacks.
    KeptData {
        /// The absolute path of the directory or file on the member's host.
        pub path: String,
        /// The disk space that it takes.
        pub bytes: u64,
    }

    /// A member with a conflicting history.
    Conflict {
        /// Its ID.
        pub member: Id,
        /// Its name.
        pub name: String,
        /// How it conflicts.
        pub kind: ConflictKind,
    }

    /// One repair.
    Repair {
        /// What it replaces.
        pub kind: RepairKind,
        /// What was wrong.
        pub cause: String,
        /// When it began, by the member's clock.
        pub started: Millis,
        /// When it ended. `None` while it is in progress.
        pub finished: Option<Millis>,
    }

    /// The scrubbing of one member.
    Scrub {
        /// Whether a scrub is in progress.
        pub running: bool,
        /// The bytes that it has verified.
        pub done_bytes: u64,
        /// The size of the log and the store, of which it skips the unused parts.
        pub total_bytes: u64,
        /// When the last scrub ended.
        pub last_completed: Option<Millis>,
        /// Its `--scrub-interval`. `None` if background scrubbing is off.
        pub interval_ms: Option<u64>,
        /// Whether no scrub has ended for twice that interval.
        pub overdue: bool,
        /// What the last scrub has found, if it could not be repaired.
        pub damage: Vec<String>,
    }

    /// The result of a scrub of all members.
    Scrubbed {
        /// The members that were scrubbed.
        pub members: Vec<MemberScrubbed>,
        /// The others.
        pub missing: Vec<Missing>,
        /// The comparison of their keys.
        pub comparison: Comparison,
    }

    /// The result of one member's scrub.
    MemberScrubbed {
        /// Its ID.
        pub id: Id,
        /// Its name.
        pub name: String,
        /// The bytes that were verified.
        pub bytes: u64,
        /// What was found. A scrub of the store ends at its first corrupt block.
        pub damage: Vec<String>,
        /// Whether that damage was repaired before the call ended.
        pub repaired: bool,
    }

    /// A comparison of the members' keys by their hashes.
    Comparison {
        /// The revision that was hashed.
        pub revision: i64,
        /// The members that were compared.
        pub compared: Vec<String>,
        /// Those that differ from the majority; all, if they differ and there is no majority.
        pub different: Vec<String>,
        /// The members that were not compared.
        pub missing: Vec<Missing>,
    }
}
