//! The queues to the other members, and the tasks that serve them. Members join, move and leave while the
//! node runs, and the driver then calls [`Links::set_members`]. The tasks are in `dial`.
//!
//! There may also be *guests*: nodes of this cluster that connected here and that this node does not know
//! yet, since its log lags behind or it has just joined. It dials a guest at the address that the guest
//! names, as long as the guest stays connected.

mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::{Index, NodeId, Term};
use quorate_dir::kind::Kind;
use quorate_env::JoinSet;
use quorate_net::Transport;
use quorate_node::About;
use quorate_node::groups::Envelope;
use quorate_node::handshake::{Certificate, Hello, Local, NodeInfo, Refusal, Welcome};
use quorate_node::history::History;
use quorate_node::message::PeerMessage;
use quorate_node::rollback::Rollback;
use quorate_raft::Membership;
use tokio::sync::watch;
use tracing::Instrument;

use super::inquire::inquire;
use super::known_peers::KnownPeersFile;
use super::link::{LaneLock, Link, distinct};
use super::listen::PROGRESS;
use super::outbox::Item;
use super::own_addresses::OwnAddresses;
use super::requests::{PeerRequests, RequestQueue, RequestQueues};
use super::{Lane, Runtimes};
use crate::host::work::Reports;
use crate::metrics::Metrics;

/// The most guests dialled at the same time.
const MAX_GUESTS: usize = 64;

/// A leader checks once a second whether its peers answer, and reconnects to a peer after this many checks
/// without an answer.
const MAX_SILENT_CHECKS: u64 = 60;
/// It waits one more check for each time this many bytes were sent meanwhile. A long entry on a slow link
/// delays the heartbeats, and would never arrive if the connection ended before.
const SLOWEST: u64 = PROGRESS.1 as u64;

/// This node's part of every greeting.
#[derive(Clone, Debug)]
pub(crate) struct Myself {
    pub kind: Kind,
    pub id: NodeId,
    pub cluster: u64,
    /// The features that it claims to support.
    pub features: u32,
    /// Which start of its data directory this is.
    pub boot: u64,
    /// The rest of the greeting.
    pub info: NodeInfo,
}

impl Myself {
    /// The greeting for a connection to `to`.
    pub(crate) fn greet(&self, to: NodeId, lane: Lane) -> Hello {
        Hello {
            features: self.kind.mark(self.features),
            cluster: self.cluster,
            from: self.id,
            to,
            boot: self.boot,
            lane: lane as u8,
            info: self.info.clone(),
        }
    }
}

/// What every dialer of a node shares.
pub(crate) struct Dialing {
    pub links: Links,
    pub myself: Arc<Myself>,
    pub requests: Arc<PeerRequests>,
    pub metrics: Arc<Metrics>,
    pub reports: Reports,
    pub known_peers: Arc<KnownPeersFile>,
    pub transport: Arc<dyn Transport>,
    pub runtimes: Runtimes,
}

/// All queues, see the module. Clones share them.
#[derive(Clone)]
pub(crate) struct Links(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    me: NodeId,
    peers: BTreeMap<NodeId, Link>,
    /// The dialers of a peer hold these, one for each lane. A peer that left and comes back is dialled when
    /// the old dialers have ended.
    lane_locks: BTreeMap<NodeId, [Arc<LaneLock>; 2]>,
    config: Arc<Membership>,
    /// This node's history. It may lag by a second.
    history: Arc<History>,
    /// The members that a committed configuration has removed.
    removed: watch::Sender<BTreeSet<NodeId>>,
    /// The nodes that refused this one for good and are no members here.
    refused_by: BTreeSet<NodeId>,
    /// This node's addresses in its own configuration. Greetings name them before those in the log.
    own_addresses: Vec<String>,
    /// All addresses in this node's configuration, including those of members that its log does not have yet.
    configured_addresses: BTreeMap<NodeId, Vec<String>>,
    was_refused: bool,
    /// `None` before the network has started, and after it has ended.
    dialing: Option<Arc<Dialing>>,
    tasks: JoinSet<()>,
    /// The question for a peer's addresses, at most one at a time, and the number of all questions so far.
    asking: JoinSet<()>,
    questions: usize,
    /// Other tasks, which end with the connections.
    helpers: JoinSet<()>,
}

impl Links {
    /// The queues of the member `me`, which knows no others yet.
    pub(crate) fn new(me: NodeId) -> Links {
        let state = State {
            me,
            ..State::default()
        };
        Links(Arc::new(Mutex::new(state)))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code runs under this lock that could leave the state half changed.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the members and the `host:port` of their peer listeners; this node may be among them. Nodes that
    /// want to join get `config`. `removed` are the members that a *committed* configuration has removed.
    /// Connections to members that stay go on. A connection to a member that left ends when its queue is
    /// empty, or after a second. A peer that is neither listed nor removed stays as a guest while it is
    /// connected here: it may be the leader, whose election this node's log does not explain yet.
    pub(crate) fn set_members(
        &self,
        members: BTreeMap<NodeId, Vec<String>>,
        config: Membership,
        removed: BTreeSet<NodeId>,
    ) {
        let mut state = self.lock();
        while state.tasks.try_join_next().is_some() {}
        state.config = Arc::new(config);
        let me = state.me;
        state.peers.retain(|id, link| {
            link.guest = !members.contains_key(id);
            let stays = !link.guest || (link.is_here && !removed.contains(id));
            if !stays {
                link.leaving.send_replace(true);
            }
            stays
        });
        if let Some(dialing) = &state.dialing {
            dialing.known_peers.learn_members(&state.config);
        }
        let news = *state.removed.borrow() != removed;
        if news {
            if let Some(dialing) = &state.dialing {
                dialing.known_peers.forget(&removed);
            }
            state.removed.send_replace(removed);
        }
        let State {
            lane_locks, peers, ..
        } = &mut *state;
        lane_locks.retain(|id, lane_locks| {
            peers.contains_key(id) || lane_locks.iter().any(|lane_lock| lane_lock.try_lock().is_err())
        });
        for (id, addresses) in members.into_iter().filter(|(id, _)| *id != me) {
            match state.peers.get_mut(&id) {
                Some(link) => {
                    link.from_driver = addresses;
                    link.publish_addresses();
                }
                None => state.add(id, addresses, false),
            }
        }
    }

    /// Runs this task as long as there are connections.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.lock().helpers.spawn(work.in_current_span());
    }

    /// Sets this node's addresses in its own configuration.
    pub(crate) fn set_own_addresses(&self, addresses: Vec<String>) {
        self.lock().own_addresses = addresses;
    }

    /// See [`KnownPeersFile::record_addresses`]. `None` if the node has stopped.
    pub(crate) async fn record_addresses(
        &self,
        configured: Vec<String>,
        listed: Vec<String>,
    ) -> Option<io::Result<OwnAddresses>> {
        let (me, dialing) = {
            let state = self.lock();
            (state.me, state.dialing.clone()?)
        };
        Some(dialing.known_peers.record_addresses(me, configured, listed).await)
    }

    /// The greeting for a connection to `to`, with all addresses of this node.
    pub(crate) fn greeting(&self, myself: &Myself, to: NodeId, lane: Lane) -> Hello {
        let mut hello = myself.greet(to, lane);
        hello.info.addresses = distinct([&self.lock().own_addresses[..], &hello.info.addresses]);
        hello
    }

    /// Asks a connected member for the addresses of `peer`, and has `peer` dialled there. Two members that
    /// have moved at the same time know only each other's old addresses.
    pub(crate) fn ask_for_addresses(&self, peer: NodeId, dialing: &Arc<Dialing>) {
        let mut state = self.lock();
        while state.asking.try_join_next().is_some() {}
        let others = state.peers.iter().filter(|(id, _)| **id != peer);
        let others: Vec<String> = others.filter_map(|(_, link)| link.connected_at.get()).collect();
        if others.is_empty() || !state.asking.is_empty() {
            return;
        }
        state.questions += 1;
        let member = others[state.questions % others.len()].clone();
        let (links, dialing) = (self.clone(), dialing.clone());
        let ask = async move {
            let features = dialing.myself.features;
            let Ok(answer) = inquire(&*dialing.transport, &member, features, Vec::new()).await else {
                return;
            };
            let about = answer.config.about.get(&peer);
            if answer.cluster == dialing.myself.cluster
                && let Some(Ok(about)) = about.map(|about| About::decode(about))
            {
                links.learn_addresses(peer, about.addresses);
            }
        };
        state.asking.spawn(ask.in_current_span());
    }

    pub(super) fn note_temporary_refusal(&self) {
        self.lock().was_refused = true;
    }

    /// Whether a peer has ever told this process to connect again later.
    pub(crate) fn was_refused(&self) -> bool {
        self.lock().was_refused
    }

    /// A peer has answered this leader.
    pub(crate) fn answered(&self, peer: NodeId) {
        if let Some(link) = self.lock().peers.get_mut(&peer) {
            link.answered = true;
        }
    }

    /// Checks once a second whether the peers `owing` this leader an answer have given one. A broken
    /// connection can look alive: a proxy may take what is written and pass nothing on.
    pub(crate) fn check_answers(&self, owing: impl Iterator<Item = NodeId>) {
        let owing: BTreeSet<NodeId> = owing.collect();
        for (id, link) in &mut self.lock().peers {
            let answered = std::mem::take(&mut link.answered);
            let waits = owing.contains(id) && !answered && link.connected_at.get().is_some();
            let taken = link.lanes[Lane::Control as usize].taken();
            if !waits {
                (link.silent, link.taken) = (0, taken);
                continue;
            }
            link.silent += 1;
            if link.silent >= MAX_SILENT_CHECKS + (taken - link.taken) / SLOWEST {
                (link.silent, link.taken) = (0, taken);
                link.reconnect.notify_waiters();
            }
        }
    }

    /// Resolves when the control connections to and from this peer must be replaced.
    pub(crate) async fn reconnect_signal(&self, peer: NodeId) {
        let reconnect = self.lock().peers.get(&peer).map(|link| link.reconnect.clone());
        match reconnect {
            Some(reconnect) => reconnect.notified().await,
            None => std::future::pending().await,
        }
    }

    fn learn_addresses(&self, peer: NodeId, addresses: Vec<String>) {
        if let Some(link) = self.lock().peers.get_mut(&peer) {
            link.from_members = addresses;
            link.publish_addresses();
        }
    }

    /// Begins to dial. Members added later are dialled at once.
    pub(crate) fn begin(&self, dialing: Dialing) {
        let mut state = self.lock();
        dialing.known_peers.learn_members(&state.config);
        dialing.known_peers.forget(&state.removed.borrow());
        state.dialing = Some(Arc::new(dialing));
        let State {
            peers,
            lane_locks,
            dialing: Some(dialing),
            tasks,
            ..
        } = &mut *state
        else {
            unreachable!("it was set a moment ago")
        };
        for (id, link) in peers {
            link.dial(*id, lane_locks.entry(*id).or_default(), dialing, tasks);
        }
    }

    /// Ends each connection that this node has made when its queue is empty, or after a second.
    pub(crate) async fn drain(&self) {
        let mut tasks = {
            let mut state = self.lock();
            state.dialing = None;
            (state.asking, state.helpers) = (JoinSet::new(), JoinSet::new());
            for link in state.peers.values() {
                link.leaving.send_replace(true);
            }
            std::mem::take(&mut state.tasks)
        };
        while tasks.join_next().await.is_some() {}
    }

    /// Ends all connections that this node has made at once.
    pub(crate) fn end(&self) {
        let mut state = self.lock();
        state.dialing = None;
        state.tasks = JoinSet::new();
        (state.asking, state.helpers) = (JoinSet::new(), JoinSet::new());
    }

    /// Queues a message, or gives it back.
    #[expect(
        clippy::result_large_err,
        reason = "what does not fit is given back, and rarely"
    )]
    pub(crate) fn send(&self, to: NodeId, message: PeerMessage) -> Result<(), PeerMessage> {
        self.push(to, Item::Message(message)).map_err(|item| match item {
            Item::Message(message) => message,
            _ => unreachable!("a message went in"),
        })
    }

    /// Queues an envelope, or gives it back.
    #[expect(clippy::result_large_err, reason = "as for `send`")]
    pub(crate) fn send_envelope(&self, to: NodeId, envelope: Envelope) -> Result<(), Envelope> {
        self.push(to, Item::Envelope(envelope))
            .map_err(|item| match item {
                Item::Envelope(envelope) => envelope,
                _ => unreachable!("an envelope went in"),
            })
    }

    #[expect(clippy::result_large_err, reason = "as for `send`")]
    fn push(&self, to: NodeId, item: Item) -> Result<(), Item> {
        let lane = match item.message() {
            // On the same connection, so that the beginning arrives before the pieces.
            Some(PeerMessage::SnapshotBegin { .. } | PeerMessage::SnapshotChunk { .. }) => Lane::Bulk,
            _ => Lane::Control,
        };
        match self.lock().peers.get(&to) {
            Some(link) => link.lanes[lane as usize].push(item),
            None => Err(item),
        }
    }

    /// Wakes the writers for the commit indexes that [`Links::send`] has queued without waking them.
    pub(crate) fn send_commits(&self) {
        let state = self.lock();
        state
            .peers
            .values()
            .for_each(|link| link.lanes[Lane::Control as usize].wake());
    }

    /// Records that `term` is durable at a peer, and that it has acknowledged the *committed* entries up to
    /// `matched`. It is refused if it comes back with less.
    pub(crate) fn note(&self, peer: NodeId, term: Term, matched: Index) {
        let dialing = self.lock().dialing.clone();
        if let Some(dialing) = dialing {
            dialing.known_peers.note(peer, term, matched);
        }
    }

    /// Disconnects a peer that has lost acknowledged entries. It dials again, and is refused.
    pub(crate) fn refuse(&self, peer: NodeId, rollback: Rollback) {
        let dialing = self.lock().dialing.clone();
        // Protocol 1 leaves no record by which to refuse a peer.
        let Some(dialing) = dialing.filter(|it| it.known_peers.knows(peer)) else {
            return;
        };
        if dialing.known_peers.revoke(peer) {
            tracing::warn!(
                peer = %format_args!("{:x}", peer.0),
                acknowledged = %rollback.acknowledged,
                last = %rollback.last,
                "rejecting a member that has lost acknowledged entries"
            );
        }
        if let Some(link) = self.lock().peers.get(&peer) {
            link.reconnect.notify_waiters();
        }
    }

    /// See [`KnownPeersFile::nonce_of`].
    pub(crate) fn nonce_of(&self, peer: NodeId) -> Option<u64> {
        let dialing = self.lock().dialing.clone()?;
        dialing.known_peers.nonce_of(peer)
    }

    /// See [`Hello::check`].
    pub(crate) fn check(&self, hello: &Hello, myself: &Myself) -> Result<(), Refusal> {
        let state = self.lock();
        hello.check(&Local {
            cluster: myself.cluster,
            me: myself.id,
            level: state.config.level,
            leases: myself.info.leases,
            removed: &state.removed.borrow(),
        })
    }

    /// See [`Certificate::check`]. Without TLS there is no certificate, and nothing is proven.
    pub(crate) fn check_certificate(
        &self,
        hello: &Hello,
        certificate: Option<&Certificate>,
        myself: &Myself,
    ) -> Result<(), Refusal> {
        let Some(certificate) = certificate else {
            return Ok(());
        };
        let members = self.lock().described(hello.from, myself);
        let mut addresses = self.addresses_for(NodeId::ZERO, myself);
        if !members.contains_key(&hello.from) {
            let state = self.lock();
            let removed = state.removed.borrow();
            let configured = state
                .configured_addresses
                .iter()
                .filter(|(id, _)| !removed.contains(id));
            addresses.extend(configured.flat_map(|(_, addresses)| addresses.clone()));
        }
        certificate.check(hello.from, &members, &addresses)
    }

    /// Accepts an unknown dialler with a certificate for these addresses. An operator can thus name a member that this node has missed, when
    /// none of the members that it knows is left to ask.
    pub(crate) fn set_configured_addresses(&self, addresses: BTreeMap<NodeId, Vec<String>>) {
        self.lock().configured_addresses = addresses;
    }

    /// The known addresses of this member, or of all members if it is not listed here. Addresses that a
    /// dialler has only claimed in its own greeting are not among them.
    pub(crate) fn addresses_for(&self, dialler: NodeId, myself: &Myself) -> Vec<String> {
        let state = self.lock();
        // Until the log has a membership, only the links know the members.
        let linked = state.peers.iter().filter(|(_, link)| !link.guest);
        let mut members: BTreeMap<NodeId, Vec<String>> = linked
            .map(|(id, link)| (*id, distinct([&link.from_driver[..], &link.from_members])))
            .collect();
        for (id, about) in state.described(dialler, myself) {
            members.entry(id).or_default().extend(about.addresses);
        }
        let own = members.remove(&dialler);
        own.unwrap_or_else(|| members.into_values().flatten().collect())
    }

    /// Where this peer is expected to run, even if the log does not list it: this node may be joining, or lag behind.
    pub(crate) fn addresses_of(&self, peer: NodeId, myself: &Myself) -> Vec<String> {
        if !self.config().is_member(peer) {
            match self.lock().peers.get(&peer) {
                None => return Vec::new(),
                Some(link) if link.guest => return link.from_greeting.clone(),
                Some(_) => {}
            }
        }
        self.addresses_for(peer, myself)
    }

    /// Resolves when this member has been removed.
    pub(crate) async fn removed(&self, peer: NodeId) {
        let mut removed = self.lock().removed.subscribe();
        let gone = removed.wait_for(|removed| removed.contains(&peer)).await.is_ok();
        if !gone {
            // The sender is dropped when the node ends.
            std::future::pending().await
        }
    }

    pub(crate) fn set_history(&self, history: History) {
        self.lock().history = Arc::new(history);
    }

    /// The history for handshakes.
    pub(crate) fn history(&self) -> Arc<History> {
        self.lock().history.clone()
    }

    /// The configuration in force.
    pub(crate) fn config(&self) -> Membership {
        (*self.lock().config).clone()
    }

    /// Whether this member has accepted a connection from here that is still open.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        let state = self.lock();
        state
            .peers
            .get(&peer)
            .is_some_and(|link| link.connected_at.get().is_some())
    }

    /// The membership, for a node that wants to join.
    pub(crate) fn welcome(&self, myself: &Myself) -> Result<Welcome, Refusal> {
        let config = self.lock().config.clone();
        if config.voters.is_empty() {
            return Err(Refusal::NotJoined);
        }
        Ok(Welcome {
            cluster: myself.cluster,
            member: myself.id,
            config: (*config).clone(),
        })
    }

    /// A node was accepted here. It is dialled at once, as a guest if it is no member.
    pub(crate) fn arrived(&self, hello: &Hello) {
        let mut state = self.lock();
        if let Some(link) = state.peers.get_mut(&hello.from) {
            link.is_here = true;
            link.from_greeting.clone_from(&hello.info.addresses);
            link.publish_addresses();
            link.hint.notify_one();
            return;
        }
        let guests = state.peers.values().filter(|link| link.guest).count();
        if guests < MAX_GUESTS && !hello.info.addresses.is_empty() {
            state.add(hello.from, hello.info.addresses.clone(), true);
        }
    }

    /// The connection that a node had made here has ended. A guest leaves with it.
    pub(crate) fn departed(&self, peer: NodeId) {
        let mut state = self.lock();
        let Some(link) = state.peers.get_mut(&peer) else {
            return;
        };
        link.is_here = false;
        if link.guest {
            link.leaving.send_replace(true);
            state.peers.remove(&peer);
        }
    }

    /// A peer has refused this node for good. Returns whether this node must end.
    ///
    /// A peer that is no member here may be right: this node may have lost its data, and begun anew. But the
    /// peer may also be left over from an earlier cluster of the same name. So such peers count only if they
    /// are as many as the voters that are connected now, this node included, and as a majority of all voters:
    /// a member that is up before the others has only itself.
    pub(crate) fn must_end(&self, refused_by: NodeId) -> bool {
        let mut state = self.lock();
        let config = state.config.clone();
        if config.is_member(refused_by) {
            return true;
        }
        state.refused_by.insert(refused_by);
        let strangers = state.refused_by.iter().filter(|id| !config.is_member(**id));
        let lets_in =
            |(id, link): &(&NodeId, &Link)| config.is_voter(**id) && link.connected_at.get().is_some();
        let voters = usize::from(config.is_voter(state.me)) + state.peers.iter().filter(lets_in).count();
        let majority = config.voters.len() / 2 + 1;
        strangers.count() >= voters.max(majority)
    }
}

impl State {
    /// The members with their names and addresses, to check the certificate of `dialler`. The dialler gets
    /// every address that this node knows of it, except those that only a greeting has named. Each other
    /// member gets its addresses in the log, or those from other sources as long as the log has none.
    fn described(&self, dialler: NodeId, myself: &Myself) -> BTreeMap<NodeId, About> {
        let describe = |id: NodeId| {
            let about = self
                .config
                .about
                .get(&id)
                .and_then(|about| About::decode(about).ok());
            let mut about = about.unwrap_or_default();
            let link = self.peers.get(&id).filter(|link| !link.guest);
            let elsewhere = match link {
                None if id == self.me => [&self.own_addresses[..], &myself.info.addresses],
                None => [&[][..]; 2],
                Some(link) => [&link.from_driver[..], &link.from_members],
            };
            if id == dialler || about.addresses.is_empty() {
                about.addresses = distinct([&about.addresses[..], elsewhere[0], elsewhere[1]]);
            }
            (id, about)
        };
        let members = self.config.members().into_iter();
        members.map(describe).collect()
    }

    fn add(&mut self, id: NodeId, addresses: Vec<String>, guest: bool) {
        let link = Link::new(addresses, guest);
        if let Some(dialing) = &self.dialing {
            let lane_locks = self.lane_locks.entry(id).or_default();
            link.dial(id, lane_locks, dialing, &mut self.tasks);
        }
        self.peers.insert(id, link);
    }
}

impl RequestQueues for Links {
    fn queue(&self, to: NodeId) -> Option<Arc<dyn RequestQueue>> {
        let state = self.lock();
        let link = state.peers.get(&to)?;
        Some(link.lanes[Lane::Control as usize].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_peer_that_owes_an_answer_and_gives_none_is_reconnected() {
        let links = Links::new(NodeId(1));
        let members = [1, 2, 3].map(|id| (NodeId(id), vec![format!("n{id}:1")]));
        links.set_members(members.into(), Membership::default(), BTreeSet::new());
        let (deaf, well) = (NodeId(2), NodeId(3));
        for id in [deaf, well] {
            links.lock().peers[&id].connected_at.set(Some(format!("n{id}:1")));
        }
        let reconnect = |id| {
            let links = links.clone();
            async move { links.reconnect_signal(id).await }
        };
        let (mut of_deaf, mut of_well) = (Box::pin(reconnect(deaf)), Box::pin(reconnect(well)));
        let now = std::time::Duration::ZERO;
        for check in 1..=2 * MAX_SILENT_CHECKS {
            // Polled first: the signal reaches only those that wait.
            assert!(tokio::time::timeout(now, &mut of_well).await.is_err());
            let woken = tokio::time::timeout(now, &mut of_deaf).await.is_ok();
            assert_eq!(woken, check == MAX_SILENT_CHECKS + 1, "check {check}");
            if woken {
                of_deaf = Box::pin(reconnect(deaf));
            }
            links.answered(well);
            links.check_answers([deaf, well].into_iter());
        }
        // Nobody owes an answer to a follower.
        let mut of_well = Box::pin(reconnect(well));
        for _ in 0..2 * MAX_SILENT_CHECKS {
            assert!(tokio::time::timeout(now, &mut of_well).await.is_err());
            links.check_answers(std::iter::empty());
        }
    }

    #[tokio::test]
    async fn a_long_entry_on_a_slow_link_delays_the_reconnection() {
        let links = Links::new(NodeId(1));
        let peer = NodeId(2);
        links.set_members(
            [(peer, vec!["n2:1".to_owned()])].into(),
            Membership::default(),
            BTreeSet::new(),
        );
        let control = {
            let link = &links.lock().peers[&peer];
            link.connected_at.set(Some("n2:1".to_owned()));
            link.lanes[Lane::Control as usize].clone()
        };
        control.open();
        let command = vec![0; 30 * SLOWEST as usize].into();
        let (term, request) = (Term(1), quorate_node::message::RequestId::default());
        let long = PeerMessage::Forward {
            term,
            request,
            command,
        };
        links.send(peer, long).unwrap();
        assert_eq!(control.take().len(), 1, "it is being written");
        let mut reconnect = std::pin::pin!(links.reconnect_signal(peer));
        for check in 1..=MAX_SILENT_CHECKS + 30 {
            let woken = tokio::time::timeout(std::time::Duration::ZERO, &mut reconnect).await;
            assert!(woken.is_err(), "check {check}");
            links.check_answers([peer].into_iter());
        }
        tokio::time::timeout(std::time::Duration::ZERO, reconnect)
            .await
            .unwrap();
    }

    fn myself() -> Myself {
        Myself {
            kind: Kind::OneGroup,
            id: NodeId(1),
            cluster: 7,
            features: 2,
            boot: 1,
            info: NodeInfo {
                addresses: vec!["a:1".to_owned()],
                ..NodeInfo::default()
            },
        }
    }

    #[test]
    fn a_leader_that_the_log_does_not_list_stays_connected() {
        let links = Links::new(NodeId(1));
        let listed = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), Vec::new())).collect();
        let config = Membership::of([1, 2, 3].map(NodeId));
        let leader = NodeId(4);
        let hello = Hello {
            from: leader,
            ..myself().greet(NodeId(1), Lane::Control)
        };
        links.set_members(listed(&[1, 2, 3]), config.clone(), BTreeSet::new());
        links.arrived(&hello);
        // It leads, then nobody is known to lead, then it leads again.
        for ids in [&[1, 2, 3, 4][..], &[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3]] {
            links.set_members(listed(ids), config.clone(), BTreeSet::new());
            let addresses = links.lock().peers[&leader].addresses.borrow().clone();
            assert_eq!(addresses, ["a:1"], "{ids:?}");
        }
        links.departed(leader);
        assert!(
            links.queue(leader).is_none(),
            "a guest leaves with its connection"
        );
    }

    #[test]
    fn nodes_that_are_no_members_end_this_one_only_if_they_outweigh_its_voters() {
        let links = Links::new(NodeId(1));
        let members = [1, 2, 3].map(|id| (NodeId(id), Vec::new()));
        let config = Membership::of([1, 2, 3].map(NodeId));
        links.set_members(members.into(), config, BTreeSet::new());
        let connect = |id| {
            links.lock().peers[&NodeId(id)]
                .connected_at
                .set(Some("b:1".to_owned()))
        };
        assert!(!links.must_end(NodeId(8)), "one of three is too few");
        connect(2);
        assert!(!links.must_end(NodeId(8)), "the same one again");
        assert!(links.must_end(NodeId(9)));
        connect(3);
        assert!(!links.must_end(NodeId(9)));
        assert!(links.must_end(NodeId(2)), "a member");
    }

    /// An operator can so let in a member that has taken over the address of another one.
    #[test]
    fn a_certificate_may_name_the_configured_address_of_its_holder() {
        let links = Links::new(NodeId(1));
        let (two, three) = (NodeId(2), NodeId(3));
        let mut config = Membership::of([NodeId(1), two, three]);
        for (id, address) in [(two, "old:1"), (three, "taken:1")] {
            let addresses = vec![address.to_owned()];
            let about = About {
                addresses,
                ..About::default()
            };
            config.about.insert(id, about.encode());
        }
        let myself = myself();
        let certificate = Certificate {
            hosts: vec!["taken".to_owned()],
            ..Certificate::default()
        };
        let hello = myself.greet(two, Lane::Control);
        let hello = Hello { from: two, ..hello };
        for (further, passes) in [(None, false), (Some("taken:1"), true)] {
            let of_two = ["old:1"].into_iter().chain(further).map(str::to_owned).collect();
            let addresses = BTreeMap::from([(two, of_two), (three, vec!["taken:1".to_owned()])]);
            links.set_members(addresses, config.clone(), BTreeSet::new());
            let checked = links.check_certificate(&hello, Some(&certificate), &myself);
            assert_eq!(checked.is_ok(), passes, "{checked:?}");
        }
        assert_eq!(links.check_certificate(&hello, None, &myself), Ok(()));
    }

    #[test]
    fn a_listed_dialler_is_held_to_its_own_addresses_and_any_other_to_those_of_the_members() {
        let links = Links::new(NodeId(1));
        let listed = [2, 3].map(|id| (NodeId(id), vec![format!("n{id}:1")]));
        links.set_members(listed.into(), Membership::of([]), BTreeSet::new());
        links.lock().add(NodeId(9), vec!["guest:1".to_owned()], true);
        assert_eq!(links.addresses_for(NodeId(2), &myself()), ["n2:1"]);
        for unlisted in [0, 9] {
            assert_eq!(links.addresses_for(NodeId(unlisted), &myself()), ["n2:1", "n3:1"]);
        }
    }

    #[test]
    fn a_member_that_only_the_configuration_lists_may_use_its_certificate() {
        let links = Links::new(NodeId(1));
        let hello = Hello {
            from: NodeId(4),
            ..myself().greet(NodeId(1), Lane::Control)
        };
        let certificate = Certificate {
            hosts: vec!["n4".to_owned()],
            ..Certificate::default()
        };
        let check = || links.check_certificate(&hello, Some(&certificate), &myself());
        assert_eq!(check(), Err(Refusal::UnrelatedCertificate));
        links.set_configured_addresses([(NodeId(5), vec!["n4:1".to_owned()])].into());
        assert_eq!(check(), Ok(()));
        links.set_members(BTreeMap::new(), Membership::of([]), [NodeId(5)].into());
        assert_eq!(check(), Err(Refusal::UnrelatedCertificate));
    }

    #[test]
    fn a_greeting_names_each_address_once_and_the_configured_ones_first() {
        let links = Links::new(NodeId(1));
        let addresses =
            |texts: &[&str]| -> Vec<String> { texts.iter().map(|text| (*text).to_owned()).collect() };
        links.set_own_addresses(addresses(&["new:1"]));
        let myself = Myself {
            kind: Kind::OneGroup,
            id: NodeId(1),
            cluster: 7,
            features: 2,
            boot: 1,
            info: NodeInfo {
                addresses: addresses(&["old:1", "new:1"]),
                ..NodeInfo::default()
            },
        };
        let hello = links.greeting(&myself, NodeId(2), Lane::Control);
        assert_eq!(hello.info.addresses, ["new:1", "old:1"]);
    }
}
