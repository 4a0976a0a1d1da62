//! What a host tells the application about its groups: counts, and a stream of changes.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{GroupId, NodeId};
use tokio::sync::broadcast::{self, error::RecvError};

use crate::error::Fatal;

/// The events that a subscriber may fall behind by. The loss of a host causes about two for each group.
const MAX_EVENTS: usize = 1 << 15;

/// A change of a replica on this host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The replica runs, and [`Groups::get`](crate::Groups::get) returns it.
    Started(GroupId),
    /// The replica has learned that the given host leads its group, or knows no leader any more.
    Leader(GroupId, Option<NodeId>),
    /// The replica has stopped after an error. The other groups continue.
    Failed(GroupId, Arc<Fatal>),
    /// The replica and its files are gone, because the group was removed or has moved.
    Deleted(GroupId),
    /// The subscriber was too slow, and has missed this many events.
    Missed(u64),
    /// The replica's state machine has made no progress for two election timeouts.
    Blocked(GroupId),
}

/// A subscription to the [`GroupEvent`]s after its creation.
#[derive(Debug)]
pub struct GroupEvents(broadcast::Receiver<GroupEvent>);

impl GroupEvents {
    /// Waits for the next event. Returns `None` when the host has stopped. Cancel-safe.
    pub async fn recv(&mut self) -> Option<GroupEvent> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(GroupEvent::Missed(count)),
            Err(RecvError::Closed) => None,
        }
    }
}

/// The host's end of the subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Announcer(Mutex<Channel>);

#[derive(Debug, Default)]
enum Channel {
    /// Its buffer is large, so the first subscriber creates it.
    #[default]
    Unused,
    Open(broadcast::Sender<GroupEvent>),
    Closed,
}

impl Announcer {
    fn lock(&self) -> MutexGuard<'_, Channel> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn announce(&self, event: GroupEvent) {
        if let Channel::Open(sender) = &*self.lock() {
            // All subscribers may be gone.
            let _ = sender.send(event);
        }
    }

    pub(crate) fn subscribe(&self) -> GroupEvents {
        let mut channel = self.lock();
        GroupEvents(match &*channel {
            Channel::Unused => {
                let (sender, receiver) = broadcast::channel(MAX_EVENTS);
                *channel = Channel::Open(sender);
                receiver
            }
            Channel::Open(sender) => sender.subscribe(),
            Channel::Closed => broadcast::channel(1).1,
        })
    }

    pub(crate) fn close(&self) {
        *self.lock() = Channel::Closed;
    }
}

/// Counts of the replicas on one host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStats {
    /// The replicas that run.
    pub replicas: usize,
    /// Those that lead their group.
    pub leaders: usize,
    /// Those whose group is idle and has a leader.
    pub asleep: usize,
    /// Those that know no leader on a reachable host.
    pub leaderless: usize,
    /// The replicas that have stopped after an error.
    pub failed: usize,
    /// The part of the memory budget that unanswered requests hold.
    pub request_bytes: usize,
    /// The replicas whose state machine makes no progress.
    pub blocked: usize,
    /// The replicas whose damaged state is being rebuilt.
    pub repairing: usize,
}

/// What one replica adds to the [`Census`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    pub runs: bool,
    pub leads: bool,
    pub is_awake: bool,
    pub is_asleep: bool,
    pub is_leaderless: bool,
    pub is_blocked: bool,
    pub is_repairing: bool,
    pub lacks_quorum: bool,
    pub is_superseded: bool,
}

/// The sums of all replicas' [`Standing`].
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub replicas: AtomicUsize,
    pub leaders: AtomicUsize,
    pub awake: AtomicUsize,
    pub asleep: AtomicUsize,
    pub leaderless: AtomicUsize,
    pub blocked: AtomicUsize,
    pub repairing: AtomicUsize,
    /// Those that are awake and leaderless.
    pub electing: AtomicUsize,
}

impl Census {
    pub(crate) fn replace(&self, before: Standing, after: Standing) {
        let update = |count: &AtomicUsize, has: fn(Standing) -> bool| match (has(before), has(after)) {
            (false, true) => drop(count.fetch_add(1, Relaxed)),
            (true, false) => drop(count.fetch_sub(1, Relaxed)),
            _ => {}
        };
        update(&self.replicas, |standing| standing.runs);
        update(&self.leaders, |standing| standing.leads);
        update(&self.awake, |standing| standing.is_awake);
        update(&self.asleep, |standing| standing.is_asleep);
        update(&self.leaderless, |standing| standing.is_leaderless);
        update(&self.blocked, |standing| standing.is_blocked);
        update(&self.repairing, |standing| standing.is_repairing);
        update(&self.electing, |standing| {
            standing.is_awake && standing.is_leaderless
        });
    }

    pub(crate) fn stats(&self, failed: usize, request_bytes: usize) -> GroupStats {
        GroupStats {
            replicas: self.replicas.load(Relaxed),
            leaders: self.leaders.load(Relaxed),
            asleep: self.asleep.load(Relaxed),
            leaderless: self.leaderless.load(Relaxed),
            failed,
            request_bytes,
            blocked: self.blocked.load(Relaxed),
            repairing: self.repairing.load(Relaxed),
        }
    }
}
