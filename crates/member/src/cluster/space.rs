//! The NOSPACE alarm. A member raises it for the cluster when its store has reached the quota; [`full_disk`]
//! raises it when no majority has disk space. When there is room again, the member clears its alarm. In etcd it
//! stays until an operator clears it, which works here, too. The leader clears the alarms of removed members.

pub(crate) mod full_disk;
mod tombstones;
pub(crate) mod views;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command, Size};
use tokio::time::Instant;

use crate::Cluster;
use crate::Lifecycle;
use tombstones::Exemption;

/// The pause before another try to raise or to clear the alarm.
const RETRY: Duration = Duration::from_secs(1);
/// There must be room for this long before the alarm ends, so that it does not come and go.
const SETTLED: Duration = Duration::from_secs(10);
/// How often the size of a store with a quota is checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Within this many bytes of the quota, the size is also checked between flushes. It is more than the store
/// can grow between two flushes.
const MARGIN: u64 = 128 << 20;
/// Near its quota a store gives free space back, at most once in this time.
const SHRINK_EVERY: Duration = Duration::from_secs(60);
/// A member may start during a recovery, or have missed one. It has this long after catching up to finish the
/// compaction and the defragmentation, before its size raises the alarm.
const START_GRACE: Duration = Duration::from_secs(60);

/// When a store was last asked to give free space back.
#[derive(Clone, Copy, Debug)]
struct Shrunk {
    at: Instant,
    /// The bytes that its content took then.
    in_use: u64,
}

/// What this member's quota says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Room {
    /// No quota, or more than [`MARGIN`] below it.
    Plenty,
    Enough,
    /// No reason to raise the alarm, nor to end it.
    Little,
    None,
}

/// Raises and clears this member's alarm until the server ends.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut status = cluster.member.status.clone();
    // Not before this member has applied its log.
    while !cluster.lifecycle().is_serving() {
        cluster.serving().await;
        if status.borrow().stopping {
            return;
        }
    }
    // This member clears only an alarm that its quota or its disk has caused. An alarm of its own from before it had
    // caught up is one, too.
    let (mut own, mut was_ready) = (false, false);
    let mut lifecycle = cluster.gate.lifecycle.clone();
    let mut enough_since = None;
    let (mut shrunk, mut exemption) = (None, Exemption::default());
    let (mut is_starting, mut ready_at) = (true, None);
    loop {
        if status.borrow_and_update().stopping {
            return;
        }
        let is_ready = *lifecycle.borrow_and_update() == Lifecycle::Ready;
        let listed = alarms(&cluster).await;
        let may_have_alarms = listed != Some(Vec::new());
        let alarms = listed.unwrap_or_default();
        clear_alarms_of_removed(&cluster, &alarms).await;
        let is_raised = alarms.contains(&own_alarm(&cluster));
        ready_at = ready_at.or(is_ready.then(Instant::now));
        is_starting &= ready_at.is_none_or(|at| at.elapsed() < START_GRACE);
        let (room, is_shrinking) = room(&cluster, is_raised, is_starting, &mut shrunk, &mut exemption).await;
        is_starting &= ready_at.is_none() || is_shrinking && matches!(room, Room::Little | Room::None);
        let is_full = cluster.member.disk_full();
        let at_quota = matches!(room, Room::Little | Room::None);
        cluster.gate.disks.store_checked(is_full, at_quota);
        own |= is_full || is_raised && !was_ready;
        // The calls above wait while the store is repaired, and the disk may have been full only meanwhile.
        own |= cluster.gate.disks.has_been_full.load(Relaxed);
        was_ready |= is_ready;
        if at_quota || is_full {
            enough_since = None;
        }
        let mut pause = cluster.options.quota.map(|_| LOOK_EVERY);
        match room {
            Room::None if !is_raised && !is_starting => {
                tracing::error!(
                    "the store has reached --quota-backend-bytes: raising the NOSPACE alarm; writes are refused \
                     until space is freed"
                );
                own = true;
                // An attempt to give space back before this alarm does not rule out another one now.
                shrunk = shrunk.map(|shrunk: Shrunk| Shrunk {
                    in_use: u64::MAX,
                    ..shrunk
                });
                pause = propose(&cluster, AlarmAction::Activate, own_alarm(&cluster))
                    .await
                    .or(pause);
            }
            Room::Plenty | Room::Enough if own && is_raised && !is_full => {
                let since = *enough_since.get_or_insert_with(Instant::now);
                pause = match SETTLED.checked_sub(since.elapsed()) {
                    Some(left) if !left.is_zero() => Some(left),
                    _ => {
                        tracing::info!("space is available again: clearing the NOSPACE alarm");
                        propose(&cluster, AlarmAction::Deactivate, own_alarm(&cluster))
                            .await
                            .or(pause)
                    }
                };
            }
            _ => {}
        }
        // A check costs about as much as a write.
        let is_tight = room != Room::Plenty || is_full || may_have_alarms;
        quorate_env::select! {
            changed = status.changed() => if changed.is_err() { return },
            Ok(()) = lifecycle.changed() => {}
            () = cluster.member.store_status.work_done.notified(), if is_tight => {}
            () = cluster.member.store_status.space_changed.notified() => {}
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)) => {}
        }
    }
}

/// Raises or clears an alarm. Returns when to try again, if that failed.
async fn propose(cluster: &Cluster, action: AlarmAction, alarm: Alarm) -> Option<Duration> {
    let Alarm { member, kind } = alarm;
    let command = Command::Alarm {
        action,
        member,
        kind: Some(kind),
    };
    let error = cluster.gate.propose_own(&command).await.err()?;
    tracing::warn!(%error, ?action, ?kind, "cannot update the alarm: retrying");
    Some(RETRY)
}

/// Clears the alarms of removed members, if this one leads. They would refuse writes permanently.
async fn clear_alarms_of_removed(cluster: &Cluster, alarms: &[Alarm]) {
    if cluster.leader() != Some(cluster.member.config.id) {
        return;
    }
    let membership = cluster.member.membership();
    for alarm in alarms {
        if membership.removed.contains(&NodeId(alarm.member)) {
            tracing::info!(?alarm, "the member was removed: clearing its alarm");
            propose(cluster, AlarmAction::Deactivate, *alarm).await;
        }
    }
}

/// Checks how much room the quota leaves. If free space in the store's file takes up the quota, the store is told to
/// give it back to the disk. Also returns whether a compaction, or a defragmentation that it awaits, is under way.
async fn room(
    cluster: &Cluster,
    is_raised: bool,
    is_starting: bool,
    shrunk: &mut Option<Shrunk>,
    exemption: &mut Exemption,
) -> (Room, bool) {
    let Some(quota) = cluster.options.quota else {
        return (Room::Plenty, false);
    };
    let Some((Size { total, in_use }, is_compacted)) = exemption.counted_size(cluster, quota).await else {
        return (Room::Little, true);
    };
    // The store's file keeps free space for later writes. This close to the quota, that space costs the
    // cluster its writes, or soon will.
    let would_help = if is_raised || is_starting {
        // Before the compaction has ended, a part of what it frees would stay.
        is_compacted
            && total >= percent(quota, 98)
            && in_use < percent(quota, 90)
            && shrunk.is_none_or(|last| in_use < last.in_use)
    } else {
        total >= percent(quota, 90) && in_use < total / 2
    };
    let room = if would_help
        && !cluster.member.disk_full()
        && shrunk.is_none_or(|last| last.at.elapsed() >= SHRINK_EVERY)
    {
        tracing::info!("the store is near --quota-backend-bytes and has much unused space: defragmenting");
        if let Ok(shrinking) = cluster.node().local(|machine| machine.kv().defragment()).await {
            if is_starting {
                exemption.shrinking = Some(shrinking);
            }
            let at = Instant::now();
            *shrunk = Some(Shrunk { at, in_use });
        }
        Room::Little
    } else if total >= quota {
        Room::None
    } else if total + MARGIN < percent(quota, 98) {
        Room::Plenty
    } else if total < percent(quota, 98) {
        Room::Enough
    } else {
        Room::Little
    };
    (room, !is_compacted || exemption.shrinking.is_some())
}

fn percent(of: u64, percent: u64) -> u64 {
    of / 100 * percent
}

impl Cluster {
    /// The part of the store's size that does not count toward the quota. It is measured only near the quota.
    pub fn quota_exempt_bytes(&self) -> u64 {
        self.gate.disks.quota_exempt_bytes.load(Relaxed)
    }

    /// The size up to which a store of this size may grow: its quota, or all that its disk has room for.
    pub(crate) async fn largest_size(&self, size: u64) -> Option<u64> {
        if self.options.quota.is_some() {
            return self.options.quota;
        }
        let dir = self.member.config.data_dir.clone();
        let free = quorate_env::spawn_blocking(move || quorate_env::fs::free_space(&dir)).await;
        Some(size.saturating_add(free.ok()?.ok()?))
    }
}

async fn alarms(cluster: &Cluster) -> Option<Vec<Alarm>> {
    cluster.node().local(|machine| machine.kv().alarms()).await.ok()
}

fn own_alarm(cluster: &Cluster) -> Alarm {
    alarm_of(cluster.member.config.id)
}

fn alarm_of(member: NodeId) -> Alarm {
    Alarm {
        member: member.0,
        kind: AlarmKind::NoSpace,
    }
}
