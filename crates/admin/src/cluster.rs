//! The state of the members, their Raft logs, their backups and what has happened to them. These calls need
//! `root`, and all but the transfer work without a leader.

use std::collections::BTreeMap;

use crate::{Done, Id, Millis, Missing};

requests! {
    /// Reports on the member that responds.
    "member" Read: MemberRequest -> MemberReport {}

    /// Reports on all members. It waits at most a second for each.
    "cluster" Read: ClusterRequest -> Cluster {}

    /// Lists the recent events of all members, newest first.
    "events" Read: EventsRequest -> Events {
        /// Only events at or after this time.
        pub since: Option<Millis>,
        /// The most events; 100 by default, at most 1,000.
        pub limit: Option<u32>,
    }

    /// Transfers leadership to a member. Any member accepts the call.
    "leader/transfer" Write: TransferRequest -> Done {
        /// The new leader.
        pub to: Id,
    }

    /// Lists the timelines in the responding member's backup location.
    "backups" LongRead: BackupsRequest -> Backups {}
}

choices! {
    /// A member's role in Raft.
    Role {
        /// It replicates the leader's log, or waits for a leader.
        #[default]
        Follower,
        /// It asks whether it could win an election, without raising its term.
        PreCandidate,
        /// It asks for votes.
        Candidate,
        /// It leads.
        Leader,
    }

    /// How the leader replicates to a follower.
    Replication {
        /// It looks for the last entry that the two logs share.
        #[default]
        Probe,
        /// It streams entries.
        Replicate,
        /// It sends a snapshot.
        Snapshot,
    }

    /// Whether a member is running, and how that is known.
    Contact {
        /// It has sent its report.
        Reported,
        /// The responder cannot reach it or it is too busy to report, but another member is connected to it.
        // Version 0.4.0 reports a member that is too busy to take the question under this name.
        #[serde(alias = "older_version")]
        Indirect,
        /// It is down, hung or unreachable.
        #[default]
        None,
    }

    /// The subject of an event.
    EventKind {
        /// A member became leader or stepped down.
        Election,
        /// A member was added, promoted or removed.
        Membership,
        /// An alarm was raised or cleared.
        Alarm,
        /// A snapshot was sent or installed.
        Snapshot,
        /// History was compacted.
        Compaction,
        /// One command deleted many keys.
        MassDelete,
        /// A member started or shut down.
        Process,
        /// A kind that a later version has added.
        #[default]
        #[serde(other)]
        Other,
    }
}

records! {
    /// All members, as one of them sees them.
    Cluster {
        /// The cluster's ID.
        pub id: Id,
        /// The member that collected the reports.
        pub responder: Id,
        /// The member that leads in the highest term reported.
        pub leader: Option<Id>,
        /// Whether a leader is in contact with a majority.
        pub has_quorum: bool,
        /// The cluster's health in one sentence.
        pub summary: String,
        /// The members, by name.
        pub members: Vec<Member>,
    }

    /// A member of the cluster.
    Member {
        /// Its ID.
        pub id: Id,
        /// Its name.
        pub name: String,
        /// Whether it is a learner.
        pub learner: bool,
        /// Its client URLs.
        pub client_urls: Vec<String>,
        /// Its peer URLs.
        pub peer_urls: Vec<String>,
        /// Whether it is running. A running member may still have no report.
        pub contact: Contact,
        /// Its clock is at least this far ahead of the responder's; negative if it is behind.
        pub clock_offset_ms: Option<i64>,
        /// Its report, if it responded.
        pub report: Option<MemberReport>,
        /// Otherwise, why not.
        pub error: Option<String>,
    }

    /// What a member says about itself.
    MemberReport {
        /// Its ID.
        pub id: Id,
        /// Its name.
        pub name: String,
        /// Quorate's version.
        pub version: String,
        /// Its clock.
        pub time: Millis,
        /// When its process started.
        pub started: Millis,
        /// Its Raft state.
        pub raft: Raft,
        /// Its store.
        pub store: Store,
        /// Its counters.
        pub counters: Counters,
        /// Its `--heartbeat-interval`.
        pub heartbeat_ms: u64,
        /// Its `--election-timeout`.
        pub election_timeout_ms: u64,
        /// The 99th percentile of its log syncs in the last five minutes, rounded up to a power of two.
        pub sync_p99_ms: Option<f64>,
        /// How often a log write took more than half an election timeout in the last five minutes.
        pub disk_stalls: u64,
        /// For how long it has had committed entries without applying any.
        pub apply_stalled_ms: u64,
        /// The median round-trip times to the other members in the last minute.
        pub round_trips_ms: BTreeMap<Id, f64>,
        /// Its certificates.
        pub certificates: Vec<Certificate>,
        /// Its part in the continuous backup, if one is configured.
        pub backup: Option<BackupState>,
        /// Settings that should be equal on all members, by flag name.
        pub settings: BTreeMap<String, String>,
    }

    /// The state of one Raft node.
    Raft {
        /// Its role.
        pub role: Role,
        /// Its current term.
        pub term: u64,
        /// Whom it voted for in this term.
        pub voted_for: Option<Id>,
        /// The leader that it knows.
        pub leader: Option<Id>,
        /// The first entry in its log. Earlier ones were compacted or came as a snapshot.
        pub first_index: u64,
        /// The last entry in its log.
        pub last_index: u64,
        /// The last entry that it knows to be committed.
        pub commit: u64,
        /// The last entry that it has applied.
        pub applied: u64,
        /// The terms of the end of its log, oldest first; at most 32 runs.
        pub terms: Vec<TermRun>,
        /// The index of the configuration entry in force.
        pub config_index: u64,
        /// The voters; C_new during joint consensus.
        pub voters: Vec<Id>,
        /// C_old during joint consensus, and otherwise empty.
        pub outgoing_voters: Vec<Id>,
        /// The learners.
        pub learners: Vec<Id>,
        /// The members that it is connected to.
        pub connected: Vec<Id>,
        /// Whether it is installing a snapshot.
        pub restoring: bool,
        /// On a leader, what it knows of each other member.
        pub followers: Vec<Follower>,
    }

    /// Consecutive log entries of one term. The run ends where the next begins, or at `last_index`.
    TermRun {
        /// The first entry.
        pub first_index: u64,
        /// The term.
        pub term: u64,
    }

    /// The leader's view of another member.
    Follower {
        /// Its ID.
        pub id: Id,
        /// The last entry known to be replicated there.
        pub match_index: u64,
        /// The next entry to send.
        pub next_index: u64,
        /// How the leader replicates to it.
        pub state: Replication,
        /// During a snapshot transfer, the bytes that it has acknowledged.
        pub snapshot_bytes: Option<u64>,
    }

    /// The state of one member's store.
    Store {
        /// The current revision.
        pub revision: i64,
        /// History before this revision has been compacted.
        pub compacted_revision: i64,
        /// The number of keys. A large store is counted only from time to time; `None` until its first count.
        pub keys: Option<u64>,
        /// The size of the file.
        pub size_bytes: u64,
        /// The part of it that is in use.
        pub used_bytes: u64,
        /// The quota, if there is one.
        pub quota_bytes: Option<u64>,
        /// The free space of the file system, if known.
        pub disk_free_bytes: Option<u64>,
        /// The active alarms of the cluster, such as `NOSPACE`.
        pub alarms: Vec<String>,
        /// Whether the member compacts history automatically when it leads.
        pub auto_compaction: bool,
        /// Whether the store was busy. The sizes and the compacted revision are then the last known, or zero.
        pub stale: bool,
    }

    /// Totals since the process started. Differences between two reports give rates and mean latencies.
    Counters {
        /// Reads served to this member's clients.
        pub reads: u64,
        /// The time that they took.
        pub read_seconds: f64,
        /// Writes served to this member's clients.
        pub writes: u64,
        /// The time that they took.
        pub write_seconds: f64,
        /// The number of watchers now.
        pub watchers: u64,
        /// The number of client connections now.
        pub connections: u64,
    }

    /// A certificate that a member uses.
    Certificate {
        /// What it is for, such as `client port`.
        pub purpose: String,
        /// When it expires.
        pub expires: Millis,
        /// When the first CA expires that the port depends on: an issuer of this certificate, or the last trusted one.
        pub ca_expires: Option<Millis>,
        /// Why the other side of a connection would reject it now, and the remedy.
        pub problem: Option<String>,
    }

    /// A member's part in the continuous backup.
    BackupState {
        /// Whether this member writes the archive now.
        pub writing: bool,
        /// Since when.
        pub writing_since: Option<Millis>,
        /// The number of revision ranges that cannot be restored. Only the writer knows it.
        pub gaps: u64,
        /// The last revision known to be archived.
        pub archived_revision: Option<i64>,
        /// The time up to which the archive is complete.
        pub complete_until: Option<Millis>,
        /// Why the backup is failing, if it is.
        pub error: Option<String>,
    }

    /// Recent events.
    Events {
        /// The events, newest first. One that all members record appears once.
        pub events: Vec<ListedEvent>,
        /// Members whose events are not included.
        pub missing: Vec<Missing>,
    }

    /// An event with its topic, which members derive and do not store.
    ListedEvent {
        /// The event.
        #[serde(flatten)]
        pub event: Event,
        /// What its kind cannot say: `repair`, `recovery` or `catalog`.
        pub topic: Option<String>,
    }

    /// Something that happened to the cluster.
    Event {
        /// When, by the member's clock.
        pub time: Millis,
        /// The member that recorded it.
        pub member: String,
        /// Its subject.
        pub kind: EventKind,
        /// The member's term at the time.
        pub term: u64,
        /// What happened and why, in one sentence.
        pub message: String,
    }

    /// The content of a backup location.
    Backups {
        /// The location, without credentials. `None` if no backup is configured.
        pub location: Option<String>,
        /// The timelines, the most recently active last.
        pub timelines: Vec<Timeline>,
    }

    /// One history in an archive.
    Timeline {
        /// Its ID, as `--backup` takes it.
        pub id: String,
        /// Why it began.
        pub origin: String,
        /// The number of snapshots.
        pub snapshots: u64,
        /// The size of its files.
        pub bytes: u64,
        /// What can be restored, oldest first.
        pub ranges: Vec<Restorable>,
        /// What cannot.
        pub gaps: Vec<Gap>,
        /// The paths of objects that are corrupt or missing.
        pub damaged: Vec<String>,
    }

    /// Every revision and time in this range can be restored.
    Restorable {
        /// The first revision.
        pub from_revision: i64,
        /// The last revision.
        pub to_revision: i64,
        /// The earliest time.
        pub from_time: Millis,
        /// The latest time.
        pub to_time: Millis,
    }

    /// Changes that are missing from a timeline.
    Gap {
        /// The last time before the gap that can be restored.
        pub from_time: Option<Millis>,
        /// The first time after it. `None` if the gap is at the end.
        pub to_time: Option<Millis>,
        /// What is missing, in one sentence.
        pub description: String,
    }
}
