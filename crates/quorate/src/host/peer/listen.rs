//! Connections that other members make: a greeting, an answer, then frames for the driver. Anything else that
//! connects to the peer port costs one short task for a few seconds.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::{GroupId, Index, NodeId};
use quorate_dir::kind::Kind;
use quorate_env::JoinSet;
use quorate_net::pending_connections::{PendingConnections, Place, host_of};
use quorate_net::{Accepted, Stream, Transport};
use quorate_node::event::Event;
use quorate_node::handshake::{Answer, Hello, OLDEST_RELEASE_LEVEL, Refusal, Stranger, Verdict};
use quorate_node::history::History;
use quorate_node::known_peers::durable_term;
use quorate_node::message::PeerMessage;
use quorate_node::rejoin::Question;
use quorate_raft::Body;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::admission::LocalNode;
use super::frame::{Arrived, FrameError, Pace, ReadBuffer};
use super::http::{self, PeerHttp};
use super::inquire::why_gone;
use super::known_peers::KnownPeersFile;
use super::links::{Links, Myself};
use super::requests::PeerRequests;
use super::{Lane, MAX_FRAME};
use crate::host::wakers::when_woken;
use crate::host::work::{Report, Reports};
use crate::metrics::Metrics;

/// The time limit of a greeting.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// The most connections whose greeting has not arrived yet.
const MAX_PENDING: usize = 64;
/// The same complaint about the same address is logged again after this time.
const COMPLAINT_EVERY: Duration = Duration::from_secs(600);
/// How long the connections from a removed member stay open.
const REMOVAL_GRACE: Duration = Duration::from_secs(3);
/// The most complaints remembered.
const MAX_COMPLAINTS: usize = 64;
/// A frame that has begun must make progress in every period of this length, at this many bytes a second.
/// Heartbeats alone bring a tenth of that, and Raft cannot work on a slower link.
pub(super) const PROGRESS: (Duration, usize) = (Duration::from_secs(5), 8 << 10);

/// Why a dialler of another [`Kind`] is refused.
const OTHER_KIND: &str = "one of the two members was started with `start_groups` and the other with `start`: start all \
     members the same way, after emptying the data directory of the wrong one";

/// Frames of one peer, for the driver.
pub(crate) struct Inbound {
    pub from: NodeId,
    pub messages: Vec<PeerMessage>,
}

/// What the tasks of all accepted connections share.
pub(crate) struct Listener {
    pub myself: Arc<Myself>,
    pub links: Links,
    pub known_peers: Arc<KnownPeersFile>,
    pub node: Box<dyn LocalNode>,
    pub transport: Arc<dyn Transport>,
    /// One permit for each request for an ID that may be in progress.
    pub admissions: Semaphore,
    pub frames: mpsc::Sender<Inbound>,
    pub requests: Arc<PeerRequests>,
    pub metrics: Arc<Metrics>,
    pub reports: Reports,
    pub pending_connections: Arc<PendingConnections>,
    /// The valid connection for each member and lane: the one accepted last.
    pub current: Mutex<BTreeMap<(NodeId, Lane), Current>>,
    pub complaints: Mutex<BTreeMap<(String, String), Instant>>,
}

/// How a greeting that was not refused has ended.
enum Greeted {
    /// A member's frames follow.
    Member(Hello, Lane),
    /// A process that looks for its place awaits a reply.
    Applicant(Hello, Question),
    /// The dialler has got the membership.
    Answered,
    /// An HTTP request, of which one byte has been read.
    Http(PeerHttp, Place),
}

/// A connection. `boot` says in which start of the dialler it was made.
pub(crate) struct Current {
    /// Connections are numbered as they are accepted. Their greetings may end in another order.
    number: u64,
    boot: u64,
    task: AbortHandle,
}

impl Listener {
    pub(crate) fn pending_connections() -> Arc<PendingConnections> {
        PendingConnections::new(MAX_PENDING)
    }

    /// Accepts for ever. Dropping the future ends all accepted connections.
    pub(crate) async fn listen(self: Arc<Self>, transport: Arc<dyn Transport>) {
        let mut connections = JoinSet::new();
        for number in 0..=u64::MAX {
            match transport.accept().await {
                Ok(Accepted { stream, from }) => {
                    let (listener, place) = (self.clone(), self.pending_connections.enter(&from));
                    let (own, handle) = tokio::sync::oneshot::channel();
                    let receive = async move {
                        let Ok(handle) = handle.await else { return };
                        listener.receive(stream, &from, place, number, handle).await;
                    };
                    let _ = own.send(connections.spawn(receive.in_current_span()));
                }
                // The process has run out of file descriptors, most likely. The pause lets others be closed.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    async fn receive(
        &self,
        mut stream: Box<dyn Stream>,
        address: &str,
        place: Place,
        number: u64,
        own: AbortHandle,
    ) {
        let admitted = timeout(TIMEOUT, self.greet(&mut stream, place)).await;
        let (hello, lane) = match admitted {
            Ok(Ok(Greeted::Member(hello, lane))) => (hello, lane),
            Ok(Ok(Greeted::Applicant(hello, question))) => {
                let reply = Box::pin(self.reply(question, &hello, &mut stream)).await.encode();
                // It asks again if this does not arrive.
                let _ = timeout(TIMEOUT, write_flushed(&mut stream, &reply)).await;
                return;
            }
            Ok(Ok(Greeted::Answered)) => return,
            Ok(Ok(Greeted::Http(serve, mut place))) => {
                let refusal = self
                    .check_inquirer(&*stream)
                    .err()
                    .map(|refusal| refusal.to_string());
                tokio::select! {
                    biased;
                    served = timeout(TIMEOUT, serve(http::rewound(stream), refusal)) => {
                        if let Err(error) = served.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                            self.complain(address, &error.to_string());
                        }
                    }
                    () = place.lost() => {}
                }
                return;
            }
            Ok(Err(why)) => return self.complain(address, &why),
            Err(_) => return self.complain(address, "the handshake timed out"),
        };
        let peer = hello.from;
        let current = Current {
            number,
            boot: hello.boot,
            task: own.clone(),
        };
        if !self.replace(peer, lane, current) {
            return;
        }
        // After `replace`: otherwise the end of an older connection would count as the peer's departure.
        self.links.arrived(&hello);
        quorate_env::select! {
            read = self.read_frames(&mut stream, peer) => {
                if let Err(why) = read {
                    self.complain(address, &why);
                }
            }
            // The peer then dials again and learns that it was removed, perhaps only from this node.
            () = when_woken(self.removed(peer)) => {}
            () = when_woken(self.links.reconnect_signal(peer)), if lane == Lane::Control => {}
        }
        let mut current = self.lock_current();
        if current
            .get(&(peer, lane))
            .is_some_and(|current| current.task.id() == own.id())
        {
            current.remove(&(peer, lane));
            if lane == Lane::Control {
                self.links.departed(peer);
            }
        }
    }

    /// Whether this node would tell the other side its membership.
    fn check_inquirer(&self, stream: &dyn Stream) -> Result<(), Refusal> {
        let inquiry = Hello::inquiry(self.myself.features, Vec::new());
        self.links
            .check_certificate(&inquiry, certificate_of(stream).as_ref(), &self.myself)?;
        self.links.welcome(&self.myself).map(drop)
    }

    /// Makes this the valid connection, unless the peer has made a newer one. Older ones of the same lane
    /// end, and so do all that were made in another start of the peer: that process is gone, or is a second
    /// one.
    fn replace(&self, peer: NodeId, lane: Lane, new: Current) -> bool {
        let mut current = self.lock_current();
        if current
            .get(&(peer, lane))
            .is_some_and(|other| other.number > new.number)
        {
            return false;
        }
        current.retain(|(id, other), older| {
            let stays = *id != peer || (*other != lane && older.boot == new.boot);
            if !stays {
                older.task.abort();
            }
            stays
        });
        current.insert((peer, lane), new);
        true
    }

    /// Resolves when the peer has been removed, and has had time to learn that from its leader.
    async fn removed(&self, peer: NodeId) {
        self.links.removed(peer).await;
        tokio::time::sleep(REMOVAL_GRACE).await;
    }

    /// Whether no other member is connected.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.lock_current().is_empty()
    }

    fn lock_current(&self) -> std::sync::MutexGuard<'_, BTreeMap<(NodeId, Lane), Current>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the greeting and answers it. An error is the reason of a refusal, which the dialler has as well.
    async fn greet(&self, stream: &mut Box<dyn Stream>, mut place: Place) -> Result<Greeted, String> {
        let gone = |error| why_gone(&error, "it closed the connection during the handshake");
        let crowded_out = || "too many connections are waiting for a handshake".to_owned();
        let first = tokio::select! {
            biased;
            read = stream.read_u8() => read.map_err(gone)?,
            () = place.lost() => return Err(crowded_out()),
        };
        if first == http::FIRST_BYTE
            && let Some(serve) = self.node.http()
        {
            return Ok(Greeted::Http(serve, place));
        }
        let (mut hello, history) = tokio::select! {
            biased;
            read = read_greeting(stream, vec![first]) => read.map_err(gone)?,
            () = place.lost() => return Err(crowded_out()),
        };
        drop(place);
        let kind = hello
            .as_mut()
            .ok()
            .and_then(|hello| Kind::unmark(&mut hello.features).filter(|_| !hello.is_inquiry()));
        let certificate = certificate_of(&**stream);
        let certified = match &hello {
            Ok(hello) => self.check_certificate(hello, certificate.as_ref()).await,
            Err(refusal) => Err(*refusal),
        };
        // What either side remembers of the other's ID means nothing if they belong to different histories.
        if let Ok(hello) = &hello
            && let Some(stranger) = self.compare_histories(hello, &history, certified.is_ok())
        {
            let _ = write_flushed(stream, &stranger.encode()).await;
            return Err(stranger.to_string());
        }
        // This comes next, so that a member learns of its removal when its address is no longer listed.
        let hello = hello.and_then(|hello| {
            if !hello.is_inquiry() {
                self.links.check(&hello, &self.myself)?;
            }
            Ok(hello)
        });
        if hello.is_ok() && kind.is_some_and(|kind| kind != self.myself.kind) {
            let (verdict, why) = (Verdict::Retry, OTHER_KIND.to_owned());
            let _ = write_answer(stream, &Answer::Refused { verdict, why }).await;
            return Err(OTHER_KIND.to_owned());
        }
        let hello = hello.and_then(|hello| certified.map(|()| hello));
        // Unlike other greetings, a question always has the highest level that its sender's release supports.
        let hello = hello.and_then(|hello| match Question::of(&hello) {
            Some(_) if hello.features < OLDEST_RELEASE_LEVEL => Err(Refusal::OldRelease),
            _ => Ok(hello),
        });
        if let Ok(hello) = &hello
            && let Some(question) = Question::of(hello)
        {
            return Ok(Greeted::Applicant(hello.clone(), question));
        }
        let answered = match &hello {
            Ok(hello) if hello.is_inquiry() => self.links.welcome(&self.myself).map(Answer::Welcome),
            Ok(hello) => self
                .admit(hello, stream)
                .await
                .map_err(gone)?
                .map(|()| Answer::Accepted),
            Err(refusal) => Err(*refusal),
        };
        let mut answer = answered.as_ref().map_or_else(Answer::from, Clone::clone);
        if let Answer::Refused { verdict, .. } = &mut answer
            && verdict.is_final()
            && !Stranger::may_end(&history, &self.links.history())
        {
            *verdict = Verdict::Retry;
        }
        let bytes = match &answered {
            Err(refusal) => answer.encode_refusal(refusal),
            Ok(_) => answer.encode(),
        };
        let written = write_flushed(stream, &bytes).await;
        match (hello, answered) {
            (_, Err(Refusal::WrongMember { ours, meant })) if !self.is_listed_elsewhere(meant, ours) => {
                tracing::debug!(meant = %format_args!("{:x}", meant.0), "a peer dialed a former member at this address");
                Ok(Greeted::Answered)
            }
            (_, Err(refusal)) => {
                if refusal.verdict() == Verdict::Final {
                    self.metrics.impostors_refused.add(1);
                }
                Err(match certificate {
                    Some(shown) if refusal.is_about_the_certificate() => {
                        format!("{refusal}. Certificate: {shown}")
                    }
                    _ => refusal.to_string(),
                })
            }
            (Ok(hello), Ok(Answer::Accepted)) => {
                written.map_err(gone)?;
                let lane = Lane::from_byte(hello.lane).expect("a greeting without a lane is not admitted");
                Ok(Greeted::Member(hello, lane))
            }
            _ => Ok(Greeted::Answered),
        }
    }

    /// Whether the configuration has both members, at different addresses. Otherwise `meant` is probably this
    /// member's former ID, which the others dial until they know of its removal. If not, the dialler logs the refusal.
    fn is_listed_elsewhere(&self, meant: NodeId, ours: NodeId) -> bool {
        let members = crate::Membership::of(&self.links.config()).members;
        let both = members.get(&meant).zip(members.get(&ours));
        both.is_some_and(|(meant, ours)| !meant.addresses.iter().any(|it| ours.addresses.contains(it)))
    }

    /// Whether this dialler, whose greeting and certificate have passed the checks, is accepted. If so, that is recorded.
    /// The outer error says that it has not waited for the answer.
    async fn admit(&self, hello: &Hello, stream: &mut Box<dyn Stream>) -> io::Result<Result<(), Refusal>> {
        if Lane::from_byte(hello.lane).is_none() {
            return Ok(Err(Refusal::Lane));
        }
        // While this member tries to reach a clone's original, another may succeed and stop the clone. A record of
        // the clone's start would then evict the original, although the clone has never taken part.
        let probes = async { tokio::try_join!(self.refuse_old_release(hello), self.refuse_clone(hello)) };
        let probed = tokio::select! {
            biased;
            probed = probes => probed.map(drop),
            read = stream.read_u8() => return read.and(Ok(Err(Refusal::NotAPeer))),
        };
        if probed.is_err() {
            return Ok(probed);
        }
        let (peer, features) = (hello.from, hello.features);
        let admitted = self.known_peers.admit(peer, hello).await;
        if admitted.is_ok() {
            (self.reports)(Report::Events(vec![Event::Met { peer, features }]));
            self.node.meet_peer(peer, false);
        } else if matches!(admitted, Err(Refusal::Wiped { .. }))
            && !self.lock_current().contains_key(&(peer, Lane::Control))
        {
            self.node.meet_peer(peer, true);
        }
        Ok(admitted)
    }

    /// Reads until the connection ends. An error is worth a complaint.
    async fn read_frames(&self, stream: &mut Box<dyn Stream>, from: NodeId) -> Result<(), String> {
        let mut buffer = ReadBuffer::new(MAX_FRAME);
        let metrics = self.metrics.peer(from);
        let pace = Pace {
            every: PROGRESS.0,
            slowest: PROGRESS.1,
            usual: self.requests.max_len(),
        };
        loop {
            match buffer.fill_in_time(stream, pace).await {
                // The dialler reports the end, and makes the next connection.
                Ok(0) | Err(FrameError::Io(_)) => return Ok(()),
                Ok(count) => metrics.received_bytes.add(count as u64),
                Err(error) => return Err(error.to_string()),
            }
            let (mut messages, mut envelopes) = (Vec::new(), Vec::new());
            while let Some(frame) = buffer.next().map_err(|error| error.to_string())? {
                match frame {
                    Arrived::Message(message) => messages.push(message),
                    Arrived::Request(request) => self.requests.arrived(from, request),
                    Arrived::Envelope(envelope) => envelopes.push(envelope),
                    Arrived::OfGroup(group) => self.skip(from, group),
                }
            }
            if !envelopes.is_empty() {
                (self.reports)(Report::Envelopes(from, envelopes));
            }
            if messages.iter().any(answers_a_leader) {
                self.links.answered(from);
            }
            if let Some(term) = messages.iter().filter_map(durable_term).max() {
                self.known_peers.note(from, term, Index::ZERO);
            }
            if !messages.is_empty() && self.frames.send(Inbound { from, messages }).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Counts a refused or closed connection, and logs why.
    fn complain(&self, address: &str, why: &str) {
        self.metrics.peer_refused.add(1);
        if self.is_news(address, why) {
            tracing::warn!(%address, %why, "rejected a connection on the peer port");
        }
    }

    /// Counts a skipped frame, and logs its group.
    fn skip(&self, from: NodeId, group: GroupId) {
        self.metrics.frames_skipped.add(1);
        let (peer, group) = (format!("{:x}", from.0), format!("{:016x}", group.0));
        if self.is_news(&peer, &group) {
            tracing::warn!(%peer, %group, "skipping frames for a Raft group that this process does not host");
        }
    }

    /// Whether this has not been logged for a while.
    fn is_news(&self, address: &str, why: &str) -> bool {
        let mut complaints = self.complaints.lock().unwrap_or_else(PoisonError::into_inner);
        complaints.retain(|_, said| said.elapsed() < COMPLAINT_EVERY);
        if complaints.len() >= MAX_COMPLAINTS {
            return false;
        }
        let key = (host_of(address), why.to_owned());
        match complaints.entry(key) {
            Entry::Vacant(new) => {
                new.insert(Instant::now());
                true
            }
            Entry::Occupied(_) => false,
        }
    }
}

/// Reads a greeting that begins with `bytes`, and the history in it. The inner error is a refusal.
pub(crate) async fn read_greeting(
    stream: &mut Box<dyn Stream>,
    mut bytes: Vec<u8>,
) -> io::Result<(Result<Hello, Refusal>, History)> {
    loop {
        let needs = match Hello::needs(&bytes) {
            Ok(needs) if needs == bytes.len() => {
                return Ok(match Hello::decode_with_history(bytes.into()) {
                    Ok((hello, history)) => (Ok(hello), history),
                    Err(refusal) => (Err(refusal), History::default()),
                });
            }
            Ok(needs) => needs,
            Err(refusal) => return Ok((Err(refusal), History::default())),
        };
        let have = bytes.len();
        bytes.resize(needs, 0);
        stream.read_exact(&mut bytes[have..]).await?;
    }
}

async fn write_answer(stream: &mut Box<dyn Stream>, answer: &Answer) -> io::Result<()> {
    write_flushed(stream, &answer.encode()).await
}

pub(crate) async fn write_flushed(stream: &mut Box<dyn Stream>, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// The certificate that the other side of an accepted connection has shown.
#[cfg(feature = "tls")]
pub(crate) fn certificate_of(stream: &dyn Stream) -> Option<quorate_node::handshake::Certificate> {
    quorate_net::tls::certificate_of(stream).map(|shown| quorate_node::handshake::Certificate {
        common_name: shown.common_name,
        hosts: shown.hosts,
        is_clients: shown.is_clients,
        is_allowed: shown.is_allowed,
        is_public: shown.is_public,
    })
}

/// Without TLS there are no certificates.
#[cfg(not(feature = "tls"))]
pub(crate) fn certificate_of(_: &dyn Stream) -> Option<quorate_node::handshake::Certificate> {
    None
}

/// Whether this message answers one that this node sent as the leader.
fn answers_a_leader(message: &PeerMessage) -> bool {
    let PeerMessage::Raft(message) = message else {
        return false;
    };
    matches!(
        message.body,
        Body::HeartbeatResponse { .. } | Body::Appended { .. } | Body::Conflict { .. }
    )
}
