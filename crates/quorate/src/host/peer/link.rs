//! The queues to one peer, its addresses, and its dialers.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_base::NodeId;
use quorate_env::JoinSet;
use tokio::sync::{Notify, watch};

use super::dial::Dialer;
use super::links::Dialing;
use super::outbox::Outbox;
use super::{Jitter, Lane};

/// The address at which a peer is connected, if it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectedAddress(Arc<Mutex<Option<String>>>);

impl ConnectedAddress {
    pub(crate) fn set(&self, address: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = address;
    }

    pub(super) fn get(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Keeps two dialers from serving one lane.
pub(super) type LaneLock = tokio::sync::Mutex<()>;

/// The queues to one peer.
pub(super) struct Link {
    pub(super) lanes: [Arc<Outbox>; 2],
    /// Its addresses (`host:port`) according to the driver.
    pub(super) from_driver: Vec<String>,
    /// Its addresses according to itself. The configuration here may be older than its last move.
    pub(super) from_greeting: Vec<String>,
    /// Its addresses according to another member, whose log may be newer.
    pub(super) from_members: Vec<String>,
    /// All these addresses, in the order in which they are tried.
    pub(super) addresses: watch::Sender<Vec<String>>,
    pub(super) connected_at: ConnectedAddress,
    /// Whether it has answered since the last check, and for how many checks it has not.
    pub(super) answered: bool,
    pub(super) silent: u64,
    /// The bytes [taken](Outbox::taken) for the control connection up to its last answer.
    pub(super) taken: u64,
    /// Signalled when the control connections to and from it must be replaced.
    pub(super) reconnect: Arc<Notify>,
    /// Signalled when the peer has connected here, so that it is dialled at once.
    pub(super) hint: Arc<Notify>,
    /// Becomes true when the peer is no member any more, and its tasks end.
    pub(super) leaving: watch::Sender<bool>,
    pub(super) guest: bool,
    /// Whether it is connected here.
    pub(super) is_here: bool,
}

impl Link {
    /// A peer that is not dialled yet. The addresses of a guest are those in its greeting.
    pub(super) fn new(addresses: Vec<String>, guest: bool) -> Link {
        let (from_driver, from_greeting) = match guest {
            true => (Vec::new(), addresses.clone()),
            false => (addresses.clone(), Vec::new()),
        };
        Link {
            lanes: Default::default(),
            addresses: watch::channel(addresses).0,
            from_driver,
            from_greeting,
            from_members: Vec::new(),
            connected_at: ConnectedAddress::default(),
            answered: false,
            silent: 0,
            taken: 0,
            reconnect: Arc::default(),
            hint: Arc::default(),
            leaving: watch::channel(false).0,
            guest,
            is_here: guest,
        }
    }

    pub(super) fn publish_addresses(&self) {
        let addresses = distinct([&self.from_driver[..], &self.from_greeting, &self.from_members]);
        self.addresses.send_if_modified(|before| {
            let moved = *before != addresses;
            *before = addresses;
            moved
        });
    }

    pub(super) fn dial(
        &self,
        peer: NodeId,
        lane_locks: &[Arc<LaneLock>; 2],
        shared: &Arc<Dialing>,
        tasks: &mut JoinSet<()>,
    ) {
        for lane in [Lane::Control, Lane::Bulk] {
            let dialer = Dialer {
                peer,
                lane,
                lane_lock: lane_locks[lane as usize].clone(),
                addresses: self.addresses.subscribe(),
                last: None,
                connected_at: self.connected_at.clone(),
                reconnect: self.reconnect.clone(),
                leaving: self.leaving.subscribe(),
                outbox: self.lanes[lane as usize].clone(),
                hint: self.hint.clone(),
                metrics: shared.metrics.peer(peer),
                jitter: Jitter(shared.myself.boot ^ shared.myself.info.incarnation ^ peer.0 | 1),
                shared: shared.clone(),
            };
            let reports = shared.reports.clone();
            match lane {
                Lane::Control => shared.runtimes.spawn(tasks, dialer.run_control(), reports),
                Lane::Bulk => shared.runtimes.spawn(tasks, dialer.run_bulk(), reports),
            }
        }
    }
}

/// All addresses in these lists, each once, in this order.
pub(super) fn distinct<'a>(lists: impl IntoIterator<Item = &'a [String]>) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for address in lists.into_iter().flatten() {
        if !all.contains(address) {
            all.push(address.clone());
        }
    }
    all
}
