//! [`Shared`]: the member's [`Sessions`] behind one lock. Connection tasks, the state machine and the renewal task
//! all take it, each only for work in memory.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard};
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::NodeId;
use quorate_kv::zookeeper::{ChangeKind, Effect};
use quorate_member::TreeObserver;
use quorate_zookeeper_proto::{CloseReason, Config, ConnectionId, Required, Sessions, Summary};
use tokio::sync::Notify;

use crate::Member;
use crate::metrics::{Disconnect, Disconnects};
use crate::node_count::NodeCount;
use crate::totals::TotalsCache;
use crate::words::resources::Resources;

/// Clients reconnect several times a second, so each kind of warning is logged at most this often.
const WARN_AGAIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
    epoch: Instant,
    /// Notified for each new connection. Without connections, the renewal task sleeps.
    pub connected: Notify,
    /// When each warning was last logged.
    warned: Mutex<HashMap<Disconnect, Instant>>,
    pub disconnects: Disconnects,
    /// How many of those were of clients that had not authenticated.
    pub refused_anonymous: AtomicU64,
    pub totals: TotalsCache,
    pub nodes: NodeCount,
    pub resources: TotalsCache<Resources>,
    /// Held while the word `dump` is answered.
    pub dumping: tokio::sync::Mutex<()>,
    /// The last result of [`Replica::synced_peers`](quorate_member::Replica::synced_peers), and when it came.
    pub synced: tokio::sync::Mutex<Option<(Instant, BTreeSet<NodeId>)>>,
    pub member: Member,
    pub max_timeout_ms: u32,
    pub identity: Required,
}

#[derive(Debug)]
pub(crate) struct State {
    pub sessions: Sessions,
    pub tasks: HashMap<ConnectionId, Task>,
}

/// The task of a connection.
#[derive(Debug)]
pub(crate) struct Task {
    pub waker: Waker,
    pub address: Option<SocketAddr>,
    /// The results of its last batch of writes, if one of them has failed or deleted a node.
    pub results: Vec<Effect>,
}

impl State {
    /// Keeps the results of an entry for the job that proposed it, which reports failures and deletes.
    fn keep_results(&mut self, effects: &[Effect]) {
        let is_reported = |effect: &Effect| match effect {
            Effect::Written { result, .. } => result.is_err(),
            Effect::Changed(change) => change.kind == ChangeKind::Deleted,
            _ => false,
        };
        if let Some(Effect::Written { connection, .. }) = effects.last()
            && effects.iter().any(is_reported)
            && let Some(task) = self.tasks.get_mut(&ConnectionId(*connection))
        {
            let results = effects
                .iter()
                .filter(|effect| matches!(effect, Effect::Written { .. }));
            task.results = results.cloned().collect();
        }
    }

    /// Wakes the connections that have something to do, except one that will look anyway.
    pub fn wake(&mut self, except: Option<ConnectionId>) {
        for id in self.sessions.take_woken() {
            if let Some(task) = self.tasks.get(&id).filter(|_| Some(id) != except) {
                task.waker.wake_by_ref();
            }
        }
    }
}

impl Shared {
    pub fn new(config: Config, member: Member) -> Shared {
        let (max_timeout_ms, identity) = (config.max_timeout_ms, config.credentials.are_required);
        let state = State {
            sessions: Sessions::new(config),
            tasks: HashMap::new(),
        };
        Shared {
            state: Mutex::new(state),
            epoch: Instant::now(),
            connected: Notify::new(),
            warned: Mutex::default(),
            disconnects: Disconnects::default(),
            refused_anonymous: AtomicU64::default(),
            totals: TotalsCache::default(),
            nodes: NodeCount::default(),
            resources: TotalsCache::default(),
            dumping: Default::default(),
            synced: Default::default(),
            member,
            max_timeout_ms,
            identity,
        }
    }

    /// After a panic the order of replies is in doubt. The panic then spreads to the renewal task, which stops
    /// the member.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the sessions are consistent")
    }

    /// Forgets a connection, and returns its last summaries. This may run during a panic.
    pub fn remove(&self, id: ConnectionId) -> Vec<Summary> {
        let Ok(mut state) = self.state.lock() else {
            return Vec::new();
        };
        state.tasks.remove(&id);
        state.sessions.abort(id, CloseReason::Silent);
        let summaries = state.sessions.take_summaries(id);
        state.sessions.remove(id);
        summaries
    }

    /// The monotonic time in milliseconds.
    pub fn now(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }

    /// Counts and logs the end of a connection. It is a warning unless it is routine, or one of its kind was logged recently.
    pub fn disconnected(&self, kind: Disconnect, address: Option<SocketAddr>, reason: &dyn Display) {
        self.disconnects.count(kind);
        let mut warned = self
            .warned
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let client = address.map(tracing::field::display);
        if !kind.is_routine() && warned.get(&kind).is_none_or(|at| at.elapsed() >= WARN_AGAIN) {
            warned.insert(kind, Instant::now());
            tracing::warn!(client, %reason, "closed a ZooKeeper connection");
        } else {
            tracing::debug!(client, %reason, "closed a ZooKeeper connection");
        }
    }
}

impl TreeObserver for Shared {
    fn auth_enabled(&self, is_enabled: bool) {
        self.lock().sessions.set_auth_enabled(is_enabled);
    }

    fn applied(&self, effects: &[Effect]) {
        self.nodes.applied(effects);
        let mut state = self.lock();
        state.keep_results(effects);
        state.sessions.applied(effects, self.now());
    }

    fn batch_applied(&self) {
        let State { sessions, tasks } = &mut *self.lock();
        for id in sessions.take_woken() {
            if let Some(task) = tasks.get(&id) {
                quorate::wake_after_work(&task.waker);
            }
        }
    }

    fn has_clients(&self) -> bool {
        !self.lock().tasks.is_empty()
    }

    fn is_watched(&self, path: &Bytes) -> bool {
        self.lock().sessions.is_watched(path)
    }

    fn watches(&self) -> Vec<(Option<IpAddr>, u64)> {
        let state = self.lock();
        let address = |id| Some(state.tasks.get(&id)?.address?.ip());
        let counts = state.sessions.watch_counts();
        counts.map(|(id, count)| (address(id), count as u64)).collect()
    }

    fn store_replaced(&self) {
        self.nodes.store_replaced();
        self.lock().sessions.store_replaced();
    }
}
