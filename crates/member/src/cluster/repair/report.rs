//! What a member says about its damage and repairs: its answer to the admin API, and its metrics.

use quorate::{MetricsText, Relation, RepairObstacle, RepairPhase};
use quorate_admin::Id;
use quorate_admin::repair::{Conflict, ConflictKind, MemberRepairs, RepairKind, RepairState};

use crate::{Cluster, Lifecycle, Root, now_millis};

const KINDS: [RepairKind; 3] = [RepairKind::Store, RepairKind::Log, RepairKind::Identity];

impl Cluster {
    /// This member's damage, repairs and scrubs. It does not wait for the store.
    pub fn repair_report(&self, _root: &Root) -> MemberRepairs {
        let (history, mut report) = (&self.repairs().history, MemberRepairs::default());
        (report.id, report.name) = (Id(self.id().0), self.name().to_owned());
        (report.state, report.detail) = self.repair_state();
        (report.repairs, report.recent) = (history.repairs(), history.recent(now_millis()));
        report.scrub = self.scrub_report();
        report.kept = self.state.disk_usage.get().kept;
        let history = self.node().repair_status().history;
        report.history_id = history.id.map(Id);
        for (id, relation) in history.conflicts {
            let conflict = Conflict {
                member: Id(id.0),
                name: self.member_name(id),
                kind: match relation {
                    Relation::Forked => ConflictKind::Forked,
                    _ => ConflictKind::Unrelated,
                },
            };
            report.conflicts.push(conflict);
        }
        report
    }

    /// Whether the repair of this member's store, or its rejoin, waits for disk space.
    pub fn repair_needs_space(&self, _root: &Root) -> bool {
        let repair = self.node().repair_status().current;
        repair.is_some_and(|repair| repair.obstacle == Some(RepairObstacle::NoSpace))
            || self.rejoin_shortage().is_some()
    }

    /// Whether this member serves nothing, because it is [suspended](quorate::HistoryStatus::is_suspended).
    pub fn is_suspended(&self) -> bool {
        self.node().repair_status().history.is_suspended
    }

    /// Whether this member has a new ID, and has not caught up yet.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.repairs().history.is_open(RepairKind::Identity) && self.lifecycle() != Lifecycle::Ready
    }

    fn rejoin_shortage(&self) -> Option<String> {
        self.state
            .disk_usage
            .get()
            .shortage
            .filter(|_| self.is_rejoining())
    }

    fn repair_state(&self) -> (RepairState, Option<String>) {
        let history = &self.repairs().history;
        let (state, detail) = if let Some(repair) = self.node().repair_status().current {
            self.describe_store_repair(&repair)
        } else if let Some(shortage) = self.rejoin_shortage() {
            let detail = format!("its disk is too full for the cluster's data: {shortage}");
            (RepairState::Waiting, detail)
        } else if history.is_open(RepairKind::Identity) {
            (RepairState::Verifying, "catching up under its new ID".into())
        } else if history.is_open(RepairKind::Store) {
            (RepairState::Rebuilding, "replaying its log".into())
        } else if history.is_open(RepairKind::Log) {
            (RepairState::Rebuilding, "replacing a segment of its log".into())
        } else if let Some(damage) = history.read(|saved| saved.damage.clone()) {
            (RepairState::Damaged, damage)
        } else if self.member.store_status.was_damaged() {
            (
                RepairState::Damaged,
                "a read hit a corrupt block of its store".into(),
            )
        } else {
            return (RepairState::Healthy, None);
        };
        (state, Some(detail))
    }

    fn describe_store_repair(&self, repair: &quorate::Repair) -> (RepairState, String) {
        let (state, detail) = match (repair.phase, repair.obstacle) {
            (_, Some(RepairObstacle::Disagreement)) => (
                RepairState::Blocked,
                "no majority of independent copies has the same store",
            ),
            (_, Some(RepairObstacle::NoSpace)) => {
                let shortage = self.state.disk_usage.get().shortage;
                let figures = shortage.map(|it| format!(": {it}")).unwrap_or_default();
                let detail = format!("its disk is too full for a new store{figures}");
                return (RepairState::Waiting, detail);
            }
            (_, Some(RepairObstacle::NoIntactMajority)) => (
                RepairState::Blocked,
                "no majority of the voters has an intact store",
            ),
            (_, Some(_)) => (
                RepairState::Waiting,
                "too few healthy voters respond to verify a copy",
            ),
            (RepairPhase::Fetching, _) => {
                let source = repair.source.map(|id| self.member_name(id)).unwrap_or_default();
                let detail = format!("received {} MiB from {source}", repair.bytes >> 20);
                return (RepairState::Rebuilding, detail);
            }
            (RepairPhase::Rebuilding, _) => (RepairState::Rebuilding, "writing the new store"),
            (RepairPhase::CatchingUp, _) => (RepairState::Verifying, "catching up with the log"),
            (RepairPhase::Failed, _) => (RepairState::Blocked, "it has reached --store-repair-limit"),
            _ => (RepairState::Waiting, "the other members are hashing their stores"),
        };
        (state, detail.to_owned())
    }

    /// Adds the series of damage, repairs and scrubs.
    pub(crate) fn render_repairs(&self, page: &mut MetricsText) {
        let history = &self.repairs().history;
        let label = |kind: RepairKind| format!("kind=\"{}\"", kind.as_str());
        let about = "Repairs that this member has begun, including those before a restart.";
        page.family("quorate_repairs_total", "counter", about);
        for kind in KINDS {
            page.sample("quorate_repairs_total", &label(kind), history.total(kind));
        }
        let about = "1 while this member repairs its store, its log or its identity.";
        page.family("quorate_repair_in_progress", "gauge", about);
        for kind in KINDS {
            let is_open = u8::from(history.is_open(kind));
            page.sample("quorate_repair_in_progress", &label(kind), is_open);
        }
        let about = "Repairs that this member has begun in the last 24 hours.";
        page.gauge("quorate_repairs_recent", about, history.recent(now_millis()));
        let about = "1 if this member's store has a corrupt block, and no repair is possible.";
        let is_damaged = self.repair_state().0 == RepairState::Damaged;
        page.gauge("quorate_store_damaged", about, u8::from(is_damaged));
        let kept = self.state.disk_usage.get().kept;
        let about = "Directories and files with displaced data that this member keeps until an operator deletes them.";
        page.gauge("quorate_kept_data", about, kept.len());
        let bytes: u64 = kept.iter().map(|kept| kept.bytes).sum();
        page.gauge(
            "quorate_kept_data_bytes",
            "Disk space that this kept data takes.",
            bytes,
        );
        let about = "Members that this member refuses because of their histories.";
        page.gauge(
            "quorate_history_conflicts",
            about,
            self.node().repair_status().history.conflicts.len(),
        );
        self.render_scrubs(page);
    }
}
