//! Compacts the history of ZooKeeper's and Consul's keyspaces, whose clients never do. Each keeps its history for a set
//! time, or for less if that would take too much of the quota. Every member samples; only the leader compacts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_kv::keyspace::{Command, Keyspace};
use quorate_kv::{AlarmKind, Kv};
use tokio::time::Instant;

use crate::store::leader_job::{self, LeaderJob};
use crate::store::{batches, blocking_read};
use crate::{Cluster, Error};

/// A keyspace's history takes about this fraction of the quota at most, or [`MAX_BYTES`].
const QUOTA_SHARE: u64 = 16;
const MAX_BYTES: u64 = 1 << 30;
/// How often the keyspaces are sampled while they are written, and otherwise.
const BUSY_POLL: Duration = Duration::from_millis(50);
const IDLE_POLL: Duration = Duration::from_secs(1);
/// The size of the marks in one command.
const COMMAND_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    revision: i64,
    /// See [`Kv::written_bytes`].
    written: u64,
}

/// The revisions at which one keyspace may be compacted later. It reads no clock.
#[derive(Debug, Default)]
struct Schedule {
    /// Oldest first.
    samples: VecDeque<Sample>,
    last: Option<Sample>,
}

impl Schedule {
    /// Takes a sample, and returns the revision at which to compact, if that is due.
    fn due(&mut self, now: Sample, compacted: i64, retention: Duration, max_bytes: u64) -> Option<i64> {
        let is_after =
            |then: &Sample, time, bytes| now.at - then.at >= time || now.written - then.written >= bytes;
        if self
            .last
            .is_none_or(|last| now.written > last.written && is_after(&last, retention / 10, max_bytes / 4))
        {
            self.samples.push_back(*self.last.insert(now));
        }
        self.samples.retain(|sample| sample.revision > compacted);
        let due = self
            .samples
            .iter()
            .rposition(|sample| is_after(sample, retention, max_bytes))?;
        self.samples.drain(..due);
        Some(self.samples[0].revision)
    }
}

/// History gives way as the store approaches its quota.
fn max_bytes(kv: &Kv, quota: Option<u64>) -> u64 {
    if kv.alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
        return 0;
    }
    let share = |quota: u64| (quota / QUOTA_SHARE).min(quota.saturating_sub(kv.size().in_use) / 4);
    quota.map_or(MAX_BYTES, share).min(MAX_BYTES)
}

/// Runs until the server ends.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    cluster.gate.reserved_keys_in_use().await;
    let compactor = Compactor {
        cluster: &cluster,
        schedules: Default::default(),
        shared: -1,
        pause: None,
    };
    leader_job::run(&cluster.member, compactor).await;
}

struct Compactor<'a> {
    cluster: &'a Cluster,
    schedules: [Schedule; 2],
    /// The last compacted revision that the keyspaces shared. Horizons that version 0.1.2 has restored may be older
    /// when they take effect again, although that history is gone.
    shared: i64,
    /// `None` before the first step.
    pause: Option<Duration>,
}

impl Compactor<'_> {
    /// Takes a sample, and returns the compactions that are due.
    async fn sample(&mut self) -> Vec<(Keyspace, i64)> {
        let options = &self.cluster.options;
        let (quota, retentions) = (
            options.quota,
            [options.zookeeper_retention, options.consul_retention],
        );
        let state = self.cluster.node().local(move |machine| {
            let kv = machine.kv();
            let written = Keyspace::ALL.map(|keyspace| kv.written_bytes(keyspace));
            (kv.revision(), kv.horizons(), written, max_bytes(&kv, quota))
        });
        let Ok((revision, horizons, written, max_bytes)) = state.await else {
            self.pause = Some(IDLE_POLL);
            return Vec::new();
        };
        if !horizons.are_separate() {
            self.shared = horizons.of(Keyspace::Consul);
        }
        self.pause = Some(if max_bytes == 0 { IDLE_POLL } else { BUSY_POLL });
        let due = |(at, keyspace): (usize, Keyspace)| {
            let now = Sample {
                at: Instant::now(),
                revision,
                written: written[at],
            };
            let compacted = horizons.of(keyspace);
            let journal = &self.cluster.records.journal;
            let expired = journal.expired_before_start(retentions[at], retentions[at] / 10);
            let due = self.schedules[at].due(now, compacted, retentions[at], max_bytes);
            let due = due.max(expired.filter(|expired| *expired > compacted));
            Some((
                keyspace,
                due.max((self.shared > compacted).then_some(self.shared))?,
            ))
        };
        Keyspace::ALL.into_iter().enumerate().filter_map(due).collect()
    }
}

impl LeaderJob for Compactor<'_> {
    const ACTION: &'static str = "compact the history of ZooKeeper's or Consul's data";

    async fn pause(&mut self) {
        if let Some(pause) = self.pause {
            tokio::time::sleep(pause).await;
            // A retention also passes without writes.
            let written = self.cluster.member.store_status.keyspace_written.notified();
            let _ = tokio::time::timeout(IDLE_POLL, written).await;
        }
    }

    async fn lead(&mut self, term: Term) -> Result<(), Error> {
        for (keyspace, revision) in self.sample().await {
            if self.cluster.member.leading_term() == Some(term)
                && self.cluster.gate.has_keyspace_level()
                && let Err(error) = compact(self.cluster, keyspace, revision).await
            {
                // The history grows meanwhile, so every failure is reported, and the other keyspace is still compacted.
                tracing::warn!(keyspace = keyspace.name(), revision, %error, "automatic compaction failed");
                self.pause = Some(IDLE_POLL);
            }
        }
        Ok(())
    }

    /// A new leader needs the samples of the whole retention.
    async fn follow(&mut self) {
        self.sample().await;
    }
}

async fn compact(cluster: &Cluster, keyspace: Keyspace, revision: i64) -> Result<(), Error> {
    cluster.gate.separate_keyspaces().await?;
    let store = cluster.own_store();
    if keyspace == Keyspace::Consul {
        let view = store.read(false, Kv::read_view).await?;
        let marks = blocking_read(move || view.deletion_marks(revision)).await?;
        let max_bytes = COMMAND_BYTES.min(cluster.max_request_bytes() / 4);
        for marks in batches(marks, max_bytes, |mark| mark.prefix.len() + 16) {
            store.propose(Command::Mark(marks).encode(None)).await?;
        }
    }
    store
        .propose(Command::Compact(keyspace, revision).encode(None))
        .await?;
    tracing::debug!(
        keyspace = keyspace.name(),
        revision,
        "compacted the history automatically"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_kv::AlarmAction;
    use quorate_kv::consul::{Query, Verb};
    use quorate_kv::reserved::Limit;
    use quorate_testkit::disk::MemDisk;

    use super::*;
    use crate::cluster::tests::*;

    #[test]
    fn history_ends_by_age_or_by_size_and_a_quiet_keyspace_is_left_alone() {
        let (start, mut schedule, mut compacted) = (Instant::now(), Schedule::default(), -1);
        let mut due = |seconds, revision, written| {
            let now = Sample {
                at: start + Duration::from_secs(seconds),
                revision,
                written,
            };
            schedule
                .due(now, compacted, Duration::from_secs(100), 1000)
                .inspect(|due| compacted = *due)
        };
        assert_eq!([due(0, 5, 0), due(20, 6, 10), due(99, 7, 10)], [None; 3]);
        assert_eq!(
            [due(100, 8, 10), due(120, 9, 10), due(900, 10, 10)],
            [Some(5), Some(6), None]
        );
        assert_eq!(
            [due(901, 11, 300), due(901, 12, 600), due(901, 13, 1400)],
            [None, None, Some(11)]
        );
    }

    #[test]
    fn steady_writes_are_compacted_in_quarters_of_the_size_limit() {
        let (at, mut schedule, mut compactions) = (Instant::now(), Schedule::default(), Vec::new());
        for (revision, written) in (0..=150).zip(0..) {
            let compacted = compactions.last().map_or(-1, |(_, to)| *to);
            let due = schedule.due(
                Sample {
                    at,
                    revision,
                    written,
                },
                compacted,
                SECOND,
                100,
            );
            compactions.extend(due.map(|to| (revision, to)));
        }
        assert_eq!(compactions, [(100, 0), (125, 25), (150, 50)]);
    }

    #[test]
    fn only_the_nospace_alarm_leaves_no_space_for_history() {
        let mut kv = empty_store(&MemDisk::default());
        apply(&mut kv, arm(1));
        assert_eq!(
            [None, Some(1 << 30)].map(|quota| max_bytes(&kv, quota)),
            [1 << 30, 64 << 20]
        );
        let (action, member, kind) = (AlarmAction::Activate, 1, Some(AlarmKind::NoSpace));
        apply(&mut kv, quorate_kv::Command::Alarm { action, member, kind });
        assert_eq!(max_bytes(&kv, None), 0);
    }

    fn compactor(cluster: &Cluster) -> Compactor<'_> {
        Compactor {
            cluster,
            schedules: Default::default(),
            shared: -1,
            pause: None,
        }
    }

    #[test]
    fn a_keyspace_is_compacted_only_by_the_current_leader_of_a_finalized_cluster() {
        for (level, terms_ago, compacts) in [(u32::MAX, 0, true), (u32::MAX, 1, false), (OLD_LEVEL, 0, false)]
        {
            simulate(async |machine| {
                let mut members = Members::new(machine, 1);
                members.start_at_level(1, level).await;
                let members = members.ready().await;
                let revision = members.consul(Verb::Set, "key").await;
                let member = members.detached(1, |options| options.consul_retention = Duration::ZERO);
                let mut compactor = compactor(&member);
                for _ in 0..2 {
                    compactor.lead(Term(member.term().0 - terms_ago)).await.unwrap();
                }
                let horizons = member.own_store().kv.read().horizons();
                assert_eq!(
                    Keyspace::ALL.map(|it| horizons.of(it) >= revision),
                    [false, compacts]
                );
            });
        }
    }

    #[test]
    fn a_compaction_keeps_the_index_of_a_list_with_a_deleted_key() {
        simulate(async |machine| {
            let members = Members::new(machine, 1).ready().await;
            members.consul(Verb::Set, "app/kept").await;
            members.consul(Verb::Set, "app/deleted").await;
            let deleted = members.consul(Verb::Delete, "app/deleted").await;
            let last = members.consul(Verb::Set, "other").await;
            let kv = || members[1].own_store().kv.read();
            members[1].gate.separate_keyspaces().await.unwrap();
            let before = kv().revision();
            compact(&members[1], Keyspace::ZooKeeper, last).await.unwrap();
            assert_eq!(kv().revision(), before + 1, "ZooKeeper needs no marks");
            compact(&members[1], Keyspace::Consul, last).await.unwrap();
            members[1].node().checkpoint().await.unwrap();
            let list = kv()
                .consul(None)
                .query(&Query::Tree("app/".into()), &mut { Limit::NONE });
            assert_eq!(list.unwrap().index, deleted);
        });
    }

    #[test]
    fn restored_horizons_catch_up_with_the_history_that_was_compacted_while_it_was_shared() {
        simulate(async |machine| {
            let members = Members::new(machine, 1).ready().await;
            let set_level = |level| members[1].own_store().kv.write().set_feature_level(level);
            let mut compactor = compactor(&members[1]);
            members[1].gate.separate_keyspaces().await.unwrap();
            set_level(OLD_LEVEL);
            let revision = members.propose(put("key", 1)).await;
            members.propose(compact_to(revision)).await;
            assert_eq!(compactor.sample().await, []);
            set_level(quorate_kv::keyspace::FEATURE_LEVEL);
            assert_eq!(compactor.sample().await, Keyspace::ALL.map(|it| (it, revision)));
        });
    }

    #[test]
    fn a_full_store_is_sampled_rarely_because_each_sample_causes_a_compaction() {
        simulate(async |machine| {
            let members = Members::new(machine, 1).ready().await;
            for (quota, pause) in [(None, BUSY_POLL), (Some(1), IDLE_POLL)] {
                let member = members.detached(1, |options| options.quota = quota);
                let mut compactor = compactor(&member);
                compactor.sample().await;
                assert_eq!(compactor.pause, Some(pause));
            }
        });
    }
}
