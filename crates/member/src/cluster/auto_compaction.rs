//! Automatic compaction, as in etcd: removes the history that is older than some time, or more than some
//! number of revisions back. Every member samples the revision, so that a new leader can go on; only the
//! leader compacts. The journal has the times of the revisions from before a member's start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_kv::Command;

use crate::store::leader_job::{self, LeaderJob};
use crate::{Cluster, Error, Retention};

const HOUR: Duration = Duration::from_secs(3600);

/// What version 0.1.2 keeps in a store with ZooKeeper or Consul data if nothing is configured.
const DEFAULT_RETENTION: Duration = Duration::from_secs(600);

/// How often the history is cut, with [`Retention::Revisions`].
const REVISIONS_EVERY: Duration = Duration::from_secs(300);

/// How many times the revision is sampled between two compactions, with [`Retention::Time`].
const LOOKS: u32 = 10;

/// Decides what to compact. [`run`] passes it the revision at regular intervals. It reads no clock.
#[derive(Debug)]
struct Schedule {
    retention: Retention,
    /// The revisions sampled during the retained time, the oldest first.
    seen: VecDeque<i64>,
    /// How many samples were taken since the last compaction.
    since: u32,
    /// The revision up to which the history was last compacted.
    last: i64,
}

impl Schedule {
    fn new(retention: Retention) -> Schedule {
        Schedule {
            retention,
            seen: VecDeque::new(),
            since: LOOKS,
            last: 0,
        }
    }

    /// The time between two samples.
    fn interval(&self) -> Duration {
        match self.retention {
            Retention::Time(time) => (time.min(HOUR) / LOOKS).max(Duration::from_millis(1)),
            Retention::Revisions(_) => REVISIONS_EVERY,
        }
    }

    /// Takes a sample. Returns the revision up to which to compact, if a compaction is due. Until the samples span
    /// the retention, that is `expired_before_start`.
    fn look(&mut self, revision: i64, expired_before_start: Option<i64>) -> Option<i64> {
        let target = match self.retention {
            Retention::Revisions(kept) => revision - kept,
            Retention::Time(time) => {
                let kept = time.as_millis().div_ceil(self.interval().as_millis());
                self.seen.push_back(revision);
                self.since = self.since.saturating_add(1);
                if self.since < LOOKS {
                    return None;
                }
                while self.seen.len() as u128 > kept + 1 {
                    self.seen.pop_front();
                }
                if self.seen.len() as u128 > kept {
                    self.seen[0]
                } else {
                    expired_before_start?
                }
            }
        };
        (target > self.last).then_some(target)
    }

    fn compacted(&mut self, revision: i64) {
        (self.last, self.since) = (revision, 0);
    }
}

/// Compacts until the server ends.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let retention = match cluster.options.auto_compaction {
        Some(retention) => retention,
        None => {
            cluster.gate.reserved_keys_in_use().await;
            Retention::Time(DEFAULT_RETENTION)
        }
    };
    let compactor = Compactor {
        cluster: &cluster,
        schedule: Schedule::new(retention),
    };
    leader_job::run(&cluster.member, compactor).await;
}

struct Compactor<'a> {
    cluster: &'a Cluster,
    schedule: Schedule,
}

impl Compactor<'_> {
    /// Takes a sample, and returns the revision to compact if that is due.
    async fn sample(&mut self) -> Option<i64> {
        let revision = self.cluster.node().local(|machine| machine.kv().revision()).await;
        let journal = &self.cluster.records.journal;
        let expired = match self.schedule.retention {
            Retention::Time(time) => journal.expired_before_start(time, self.schedule.interval()),
            Retention::Revisions(_) => None,
        };
        self.schedule.look(revision.ok()?, expired)
    }
}

impl LeaderJob for Compactor<'_> {
    const ACTION: &'static str = "compact the history automatically";

    async fn pause(&mut self) {
        tokio::time::sleep(self.schedule.interval()).await;
    }

    async fn lead(&mut self, _: Term) -> Result<(), Error> {
        let Some(target) = self.sample().await else {
            return Ok(());
        };
        let (gate, is_forced) = (&self.cluster.gate, self.cluster.options.auto_compaction.is_none());
        if is_forced && !gate.shares_history() {
            return Ok(());
        }
        let command = Command::Compact {
            revision: target,
            physical: false,
        };
        let compaction = async {
            gate.adopt_keyspace_rules().await?;
            gate.propose_own(&command).await
        };
        match compaction.await {
            Ok(_) if is_forced => tracing::warn!(
                revision = target,
                "compacted etcd's history for the sake of ZooKeeper and Consul clients. This ends when the upgrade is \
                 finalized; set --auto-compaction-retention if you rely on it"
            ),
            Ok(_) => tracing::info!(revision = target, "compacted the history automatically"),
            // A client may have compacted further. After any other error, the next sample tries again.
            Err(Error::Store(quorate_kv::Error::Compacted | quorate_kv::Error::FutureRevision)) => {}
            // The history grows meanwhile, so every failure is reported.
            Err(error) => {
                tracing::warn!(revision = target, %error, "automatic compaction failed");
                return Ok(());
            }
        }
        self.schedule.compacted(target);
        Ok(())
    }

    /// A new leader needs the samples of the whole retention.
    async fn follow(&mut self) {
        self.sample().await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::consul::Verb;
    use quorate_kv::keyspace::Keyspace;

    use super::*;
    use crate::cluster::tests::*;

    #[test]
    fn the_history_of_the_last_hours_is_kept() {
        let mut schedule = Schedule::new(Retention::Time(2 * HOUR));
        assert_eq!(schedule.interval(), HOUR / 10);
        // A revision for each look: after 20 looks two hours have passed.
        let mut compacted = Vec::new();
        for revision in 1..=45 {
            if let Some(target) = schedule.look(revision, None) {
                schedule.compacted(target);
                compacted.push((revision, target));
            }
        }
        assert_eq!(compacted, [(21, 1), (31, 11), (41, 21)]);
    }

    #[test]
    fn less_than_an_hour_is_kept_as_exactly() {
        let mut schedule = Schedule::new(Retention::Time(Duration::from_secs(60)));
        assert_eq!(schedule.interval(), Duration::from_secs(6));
        let targets: Vec<_> = (1..=11)
            .filter_map(|revision| schedule.look(revision, None))
            .collect();
        assert_eq!(targets, [1]);
        // Nobody compacted, since this member does not lead. The next look is as good.
        assert_eq!(schedule.look(12, None), Some(2));
    }

    #[test]
    fn every_keyspace_is_compacted_although_the_member_never_runs_for_a_whole_retention() {
        simulate(async |machine| {
            let (mut members, retention) = (Members::new(machine, 1), 20 * SECOND);
            members.options.auto_compaction = Some(Retention::Time(retention));
            members.options.consul_retention = retention;
            let (mut members, mut written) = (members.ready().await, Vec::new());
            for _ in 0..8 {
                members.stop(1).await;
                members = members.ready().await;
                for verb in [Verb::Set, Verb::Delete].repeat(5) {
                    let revision = members.consul(verb, "key").await;
                    written.push((tokio::time::Instant::now(), revision));
                    tokio::time::sleep(SECOND).await;
                }
            }
            let kv = members[1].own_store().kv.read();
            for compacted in [kv.compacted_revision(), kv.horizons().of(Keyspace::Consul)] {
                for (at, revision) in &written {
                    let (age, is_compacted) = (at.elapsed(), *revision <= compacted);
                    assert!(
                        if is_compacted {
                            age >= retention
                        } else {
                            age < 3 * retention
                        },
                        "revision {revision} is {age:?} old, and {compacted} is compacted"
                    );
                }
            }
        });
    }

    #[test]
    fn so_many_revisions_are_kept() {
        let mut schedule = Schedule::new(Retention::Revisions(1000));
        assert_eq!(
            (schedule.look(900, None), schedule.look(1500, None)),
            (None, Some(500))
        );
        schedule.compacted(500);
        assert_eq!(
            (schedule.look(1500, None), schedule.look(1501, None)),
            (None, Some(501))
        );
    }

    #[test]
    fn without_a_retention_etcds_history_is_compacted_only_while_other_keyspaces_share_it() {
        let retention = Retention::Revisions(1);
        for (configured, level, compacts) in [
            (None, OLD_LEVEL, true),
            (None, u32::MAX, false),
            (Some(retention), u32::MAX, true),
        ] {
            simulate(async |machine| {
                let mut members = Members::new(machine, 1);
                members.options.auto_compaction = configured;
                members.start_at_level(1, level).await;
                let members = members.ready().await;
                members.consul(Verb::Set, "key").await;
                let (cluster, schedule) = (&*members[1], Schedule::new(retention));
                Compactor { cluster, schedule }
                    .lead(cluster.term())
                    .await
                    .unwrap();
                let compacted = cluster.own_store().kv.read().compacted_revision();
                assert_eq!(compacted > 0, compacts, "{configured:?} at level {level}");
            });
        }
    }
}
