//! What only `doctor` needs to know about a member: damage, recent failures and resource limits. It is a question
//! of its own, because the console polls the member report twice a second and this one costs more.

use std::collections::BTreeSet;

use quorate_admin::activity::ClientMemory;
use quorate_admin::repair::MemberRepairs;
use quorate_member::audit::{AuditLog, AuditStatus};
use quorate_member::events::Record;
use quorate_member::{CheckSummary, Lifecycle, Root, now_millis};
use serde::{Deserialize, Serialize};

use crate::peers::Question;
use crate::{Console, Counts, Error, OpenFiles};

/// The period in which elections and crashes are counted.
pub(super) const EVENT_WINDOW_MS: u64 = 15 * 60_000;

/// Asks a member for its [`Vitals`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct VitalsQuestion {}

/// `None` means that the member could not tell. A field that a later version adds must be an `Option` too, so that
/// the silence of an older member does not read as zero.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vitals {
    /// Whether it has never caught up with the cluster.
    pub is_joining: bool,
    /// Whether a read has hit a corrupt block of the present store file.
    pub corrupt_block: Option<bool>,
    /// Whether a CORRUPT alarm has named the member, and no comparison has cleared it since.
    pub suspect: Option<bool>,
    /// Whether its store has differed in a comparison. The alarm comes later.
    pub disputed: Option<bool>,
    pub repairs: Option<MemberRepairs>,
    /// Whether the repair of its store, or its rejoin, waits for disk space.
    pub repair_needs_space: Option<bool>,
    /// Whether its disk is full, or it has not recovered from that yet.
    pub disk_full: Option<bool>,
    /// The part of its store that does not count toward the quota.
    pub quota_exempt_bytes: Option<u64>,
    /// The recent terms that began with an unplanned leader change.
    pub failovers: BTreeSet<u64>,
    /// The member's recent starts after a crash or a fatal error.
    pub crashes: u64,
    /// For how long it has known no leader.
    pub leaderless_ms: u64,
    /// For how long there have always been requests that wait for memory.
    pub memory_wait_ms: u64,
    pub memory_limit: Option<u64>,
    /// The estimated memory of all client connections.
    pub connection_bytes: Option<u64>,
    /// The client that holds the most memory, unless that is little.
    pub largest_client: Option<ClientMemory>,
    pub recent: Option<Counts>,
    pub files: Option<OpenFiles>,
    /// The backup timeline with the data that the cluster had before it started empty, if the member knows one.
    pub abandoned_timeline: Option<u64>,
    /// The state of the service checks, if the member runs them.
    pub services: Option<CheckSummary>,
    /// The state of its audit log, if it has one.
    pub audit: Option<AuditStatus>,
}

impl Question for VitalsQuestion {
    const NAME: &'static str = "vitals";
    type Answer = Vitals;

    async fn answer(self, console: &Console, root: &Root) -> Result<Vitals, Error> {
        let (handles, process) = (&console.handles, console.environment.clone());
        let (corrupt_block, suspect, files) = tokio::join!(
            handles.diagnostics.has_corrupt_block(root),
            handles.cluster.is_suspect(root),
            quorate_env::spawn_blocking(move || process.open_files()),
        );
        let now = now_millis();
        let mut events = handles.recent_events(root, now.saturating_sub(EVENT_WINDOW_MS), usize::MAX);
        // An event that a wrong clock has dated far ahead must not count until that date.
        events.retain(|record| record.event.time <= now + EVENT_WINDOW_MS);
        let sampled = handles.diagnostics.vitals(root);
        Ok(Vitals {
            is_joining: handles.lifecycle() == Lifecycle::Joining,
            corrupt_block,
            suspect: suspect.ok(),
            disputed: Some(handles.cluster.is_disputed(root)),
            repairs: Some(handles.cluster.repair_report(root)),
            repair_needs_space: Some(handles.cluster.repair_needs_space(root)),
            disk_full: Some(handles.is_disk_full()),
            quota_exempt_bytes: Some(handles.cluster.quota_exempt_bytes()),
            failovers: events.iter().filter_map(Record::failover_term).collect(),
            crashes: events.iter().filter(|it| it.is_start_after_crash()).count() as u64,
            leaderless_ms: sampled.leaderless.as_millis() as u64,
            memory_wait_ms: sampled.memory_wait.as_millis() as u64,
            memory_limit: Some(handles.budget().limit().bytes() as u64),
            connection_bytes: Some(handles.budget().connection_bytes() as u64),
            largest_client: handles.diagnostics.client_memory(root, 1).pop(),
            services: handles.diagnostics.check_summary(root),
            audit: handles.audit_log().map(AuditLog::status),
            recent: console.environment.recent_counts(),
            files: files.ok().flatten(),
            abandoned_timeline: console.environment.backup().and_then(|it| it.health().abandoned),
        })
    }
}
