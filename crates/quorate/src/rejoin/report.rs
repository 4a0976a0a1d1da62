//! Tells the operator why a member waits, and what to do.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_node::history::Relation;
use quorate_node::rejoin::{Obstacle, Outage, Reply};
use tokio::time::Instant;

use crate::config::Config;

/// An unchanged message is logged again after this time.
const REPEAT: Duration = Duration::from_secs(60);

pub(super) const SUPERSEDED: &str = "the other members run a new cluster, and this member's data belongs to \
    the former one: restart it with an empty data directory";

pub(super) const AWAITS_RECOVERY: &str =
    "waiting for the member from which the cluster is recovered, and not starting on this member's own data";

pub(super) const AWAITS_OTHERS: &str = "not recovering yet, since the other members may still be a working \
    cluster: restart them with the same request, even if their data is lost. If their machines are gone, stop \
    this member and recover its data directory offline";

pub(super) fn newer_log(name: &str) -> String {
    format!(
        "not recovering, since {name} has a newer log: request the recovery from that member instead. If the \
         request is left over from an earlier outage, remove it and restart the members"
    )
}

#[derive(Debug)]
pub(super) struct Reporter {
    /// See [`Rejoin::recovery_advice`](super::Rejoin::recovery_advice).
    pub advice: fn(&str, u64) -> String,
    last: Option<(String, Instant)>,
    /// When each address was last reported as unreachable, and why.
    unreachable: BTreeMap<(String, String), Instant>,
}

impl Default for Reporter {
    fn default() -> Reporter {
        Reporter {
            advice: |name, cluster| format!("recover cluster {cluster:x} from the data of member {name:?}"),
            last: None,
            unreachable: BTreeMap::new(),
        }
    }
}

impl Reporter {
    /// Logs a message, unless it has just been logged.
    pub fn log(&mut self, message: String) {
        let is_repeated = |(last, at): &(String, Instant)| *last == message && at.elapsed() < REPEAT;
        if !self.last.as_ref().is_some_and(is_repeated) {
            tracing::warn!("{message}");
            self.last = Some((message, Instant::now()));
        }
    }

    /// Logs why addresses gave no reply. The reason may be this member's own, such as a wrong CA.
    pub fn log_unreachable(&mut self, failures: Vec<(String, String)>) {
        self.unreachable.retain(|_, at| at.elapsed() < REPEAT);
        for failure in failures {
            self.unreachable
                .entry(failure)
                .or_insert_with_key(|(address, why)| {
                    tracing::warn!(%address, %why, "peer is not reachable");
                    Instant::now()
                });
        }
    }

    pub fn reset(&mut self) {
        self.last = None;
    }

    /// Why an applicant cannot start. `replies` include its own.
    pub fn explain(&self, obstacle: &Obstacle, replies: &[Reply], config: &Config) -> String {
        let name = |id: &NodeId| match config.members.get(id) {
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => format!("{:x}", id.0),
        };
        let why = match obstacle {
            Obstacle::Unconfirmed(missing) => {
                return format!(
                    "this member has no data, and a new cluster is bootstrapped only when every initial member \
                     has confirmed that it has none: waiting for {}",
                    missing.iter().map(name).collect::<Vec<_>>().join(", ")
                );
            }
            Obstacle::Denied(denial) => denial.to_string(),
            Obstacle::OtherHistory(relation) => format!(
                "{}, so it may be the only copy of acknowledged writes and is not replaced. Stop this \
                 process and compare {} with the cluster (`quorate diff`). Then either move it away and let this \
                 member rejoin, or stop all members and recover the cluster from it (`quorate recover`)",
                match relation {
                    Relation::Forked => "this member's data has committed entries that contradict the cluster's",
                    _ => "this member's data belongs to another cluster with the same ID",
                },
                config.data_dir.display()
            ),
            Obstacle::Removed => "this member was removed from the cluster: to bring it back, add it again".into(),
            Obstacle::NotReplaced => {
                "this member is listed as one that may have run before: remove it from the cluster and add it again. \
                 That is automatic only if rejoining is enabled and the leader's release supports it"
                    .into()
            }
            _ => match Outage::of(replies) {
                Some(outage) => return self.outage(&outage),
                None => "no leader is reachable".into(),
            },
        };
        format!("cannot join the cluster: {why}")
    }

    pub fn outage(&self, outage: &Outage) -> String {
        let Some((name, cluster)) = &outage.survivor else {
            return "no member with data is reachable: start the other members. If all data is lost, restore \
                    a backup"
                .into();
        };
        let advice = (self.advice)(name, *cluster);
        if outage.is_permanent {
            format!(
                "a majority of the members has lost its data, which is never repaired automatically. To \
                 continue from the newest log in reach, and lose any later writes, {advice}"
            )
        } else {
            format!(
                "the cluster has no quorum: start the other members. Only if a majority has lost its data \
                 permanently, {advice}. That loses any writes after the newest log in reach"
            )
        }
    }
}
