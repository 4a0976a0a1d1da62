//! The network: ordered byte streams with random delays, and the names by which they are dialed.
//!
//! Addresses are unique within a *site*, so that two clusters can have the same flags. A route lets a site's address
//! lead to another site, as stale DNS does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Accepted, Connecting, Stream, Transport};
use quorate_test_cluster::parts::rng::Rng;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::process::Life;
use super::{Journal, lock};

/// A writer waits while this many bytes are unread.
const WINDOW: usize = 256 << 10;
/// The connections that a listener has not accepted yet.
const BACKLOG: usize = 128;
/// How long it takes to notice that the other end is unreachable.
const DEAD_AFTER: Duration = Duration::from_secs(3);

pub type Site = u8;

pub struct Network {
    rng: Mutex<Rng>,
    journal: Arc<Journal>,
    ports: Mutex<BTreeMap<(Site, String), Weak<Port>>>,
    routes: Mutex<BTreeMap<(Site, String), Site>>,
    /// The addresses on one side of a partition.
    apart: Mutex<BTreeSet<String>>,
    /// The addresses that reach both sides.
    bridges: Mutex<BTreeSet<String>>,
    /// When each partition began, and the pairs of addresses that it separated.
    cuts: Mutex<BTreeMap<Duration, Vec<[String; 2]>>>,
    /// The additional delay of the data for some addresses.
    latencies: Mutex<BTreeMap<String, Duration>>,
    /// No process reaches its own address, as behind some NAT gateways.
    pub lacks_hairpin: AtomicBool,
}

/// A process's [`Transport`].
pub struct Port {
    network: Arc<Network>,
    site: Site,
    address: String,
    life: Arc<Life>,
    is_isolated: AtomicBool,
    /// The connections that it has made or accepted, each with the address of the other end.
    pipes: Mutex<Vec<(String, Weak<Mutex<Pipe>>)>>,
    /// The addresses at its own site that it has ever had a connection with.
    met: Mutex<BTreeSet<String>>,
    arrivals: mpsc::Sender<Accepted>,
    backlog: tokio::sync::Mutex<mpsc::Receiver<Accepted>>,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Each part with the time at which it arrives.
    parts: VecDeque<(Instant, Bytes)>,
    unread: usize,
    /// When the connection ends, and with which error.
    end: Option<(Instant, Option<ErrorKind>)>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn end(&mut self, after: Duration, error: Option<ErrorKind>) {
        self.end.get_or_insert((Instant::now() + after, error));
        self.reader
            .take()
            .into_iter()
            .chain(self.writer.take())
            .for_each(Waker::wake);
    }
}

struct Connection {
    network: Arc<Network>,
    life: Arc<Life>,
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
    latency: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Network {
    pub(super) fn new(rng: Rng, journal: Arc<Journal>) -> Network {
        Network {
            rng: Mutex::new(rng),
            journal,
            ports: Mutex::default(),
            routes: Mutex::default(),
            apart: Mutex::default(),
            bridges: Mutex::default(),
            cuts: Mutex::default(),
            latencies: Mutex::default(),
            lacks_hairpin: AtomicBool::default(),
        }
    }

    /// Listens at `address` for as long as the process lives.
    pub fn listen(self: &Arc<Self>, site: Site, address: &str, life: Arc<Life>) -> Arc<Port> {
        let (arrivals, backlog) = mpsc::channel(BACKLOG);
        let port = Arc::new(Port {
            network: self.clone(),
            site,
            address: address.to_owned(),
            life,
            is_isolated: AtomicBool::new(false),
            pipes: Mutex::default(),
            met: Mutex::default(),
            arrivals,
            backlog: backlog.into(),
        });
        lock(&self.ports).insert((site, address.to_owned()), Arc::downgrade(&port));
        port
    }

    /// Makes new connections from `site` to `address` arrive at the site `to`.
    pub fn route(&self, site: Site, address: &str, to: Site) {
        lock(&self.routes).insert((site, address.to_owned()), to);
    }

    /// Drops all traffic between these addresses and the others. An empty set ends the partition.
    pub fn partition(&self, apart: BTreeSet<String>) {
        self.partition_except(apart, BTreeSet::new());
    }

    /// A partial partition, in which `bridges` still reach both sides.
    pub fn partition_except(&self, apart: BTreeSet<String>, bridges: BTreeSet<String>) {
        *lock(&self.apart) = apart;
        *lock(&self.bridges) = bridges;
        let addresses = Vec::from_iter(lock(&self.ports).keys().map(|(_, address)| address.clone()));
        let mut pairs = Vec::new();
        for one in &addresses {
            let cut = addresses.iter().filter(|other| self.separates(one, other));
            pairs.extend(cut.map(|other| [one.clone(), other.clone()]));
        }
        lock(&self.cuts).insert(self.journal.now(), pairs);
        for port in lock(&self.ports).values().filter_map(Weak::upgrade) {
            port.disconnect_from(DEAD_AFTER, |other| self.separates(&port.address, other));
        }
    }

    /// Delays what new connections send to `address`. Returns about how many bytes each then carries per second.
    #[cfg(test)]
    pub fn slow_down(&self, address: &str, latency: Duration) -> usize {
        lock(&self.latencies).insert(address.to_owned(), latency);
        WINDOW * 1000 / latency.as_millis() as usize
    }

    pub fn separated_at(&self, one: &str, other: &str, at: Duration) -> bool {
        let cuts = lock(&self.cuts);
        let last = cuts.range(..=at).next_back();
        last.is_some_and(|(_, pairs)| pairs.iter().any(|pair| *pair == [one, other]))
    }

    pub fn separates(&self, one: &str, other: &str) -> bool {
        let (apart, bridges) = (lock(&self.apart), lock(&self.bridges));
        apart.contains(one) != apart.contains(other) && !bridges.contains(one) && !bridges.contains(other)
    }

    fn find(&self, site: Site, address: &str) -> Option<Arc<Port>> {
        let site = lock(&self.routes)
            .get(&(site, address.to_owned()))
            .copied()
            .unwrap_or(site);
        lock(&self.ports).get(&(site, address.to_owned()))?.upgrade()
    }

    fn delay(&self) -> Duration {
        let rng = &mut *lock(&self.rng);
        Duration::from_millis(if rng.chance(20_000) {
            rng.log_within(2..80)
        } else {
            rng.within(0..3)
        })
    }
}

impl Port {
    /// Drops all traffic of this process, or ends that.
    pub fn isolate(&self, is_isolated: bool) {
        self.is_isolated.store(is_isolated, Relaxed);
        if is_isolated {
            self.disconnect(DEAD_AFTER);
        }
    }

    /// Its connections carry nothing more, and fail after this time.
    pub fn disconnect(&self, after: Duration) {
        self.disconnect_from(after, |_| true);
    }

    fn disconnect_from(&self, after: Duration, is_cut: impl Fn(&str) -> bool) {
        let pipes = Vec::from_iter(lock(&self.pipes).extract_if(.., |(other, _)| is_cut(other)));
        for pipe in pipes.iter().filter_map(|(_, pipe)| pipe.upgrade()) {
            lock(&pipe).end(after, Some(ErrorKind::ConnectionReset));
        }
    }

    fn connection(
        &self,
        other: &Port,
        incoming: &Arc<Mutex<Pipe>>,
        outgoing: &Arc<Mutex<Pipe>>,
    ) -> Box<dyn Stream> {
        lock(&self.met).extend((other.site == self.site).then(|| other.address.clone()));
        lock(&self.pipes)
            .extend([incoming, outgoing].map(|pipe| (other.address.clone(), Arc::downgrade(pipe))));
        Box::new(Connection {
            network: self.network.clone(),
            life: self.life.clone(),
            incoming: incoming.clone(),
            outgoing: outgoing.clone(),
            latency: lock(&self.network.latencies)
                .get(&other.address)
                .copied()
                .unwrap_or_default(),
            timer: Box::pin(sleep(Duration::ZERO)),
        })
    }

    pub fn has_met(&self, address: &str) -> bool {
        lock(&self.met).contains(address)
    }

    pub fn is_silent(&self) -> bool {
        self.is_isolated.load(Relaxed) || self.life.has_lost_power()
    }
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.address)
    }
}

impl Transport for Port {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            sleep(self.network.delay()).await;
            let target = self.network.find(self.site, address);
            let is_cut = self.is_silent()
                || self.network.separates(&self.address, address)
                || address == self.address && self.network.lacks_hairpin.load(Relaxed);
            if is_cut || target.as_ref().is_some_and(|target| target.is_silent()) {
                sleep(DEAD_AFTER).await;
                return Err(ErrorKind::TimedOut.into());
            }
            let target = target
                .filter(|target| target.life.is_alive())
                .ok_or(ErrorKind::ConnectionRefused)?;
            let (there, back) = (Arc::default(), Arc::default());
            let accepted = Accepted {
                stream: target.connection(self, &there, &back),
                from: self.address.clone(),
            };
            target
                .arrivals
                .try_send(accepted)
                .map_err(|_| ErrorKind::TimedOut)?;
            Ok(self.connection(&target, &back, &there))
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async {
            Ok(self
                .backlog
                .lock()
                .await
                .recv()
                .await
                .expect("the port has a sender"))
        })
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Connection { incoming, timer, .. } = self.get_mut();
        let pipe = &mut *lock(incoming);
        pipe.reader = Some(context.waker().clone());
        let Some(due) = pipe
            .parts
            .front()
            .map(|(at, _)| *at)
            .or(pipe.end.map(|(at, _)| at))
        else {
            return Poll::Pending;
        };
        if due > Instant::now() {
            timer.set(sleep_until(due));
            ready!(timer.as_mut().poll(context));
        }
        let Some((_, part)) = pipe.parts.front_mut() else {
            return Poll::Ready(
                pipe.end
                    .and_then(|(_, error)| error)
                    .map_or(Ok(()), |kind| Err(kind.into())),
            );
        };
        let read = part.split_to(part.len().min(buf.remaining()));
        buf.put_slice(&read);
        pipe.unread -= read.len();
        pipe.parts.pop_front_if(|(_, part)| part.is_empty());
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let pipe = &mut *lock(&self.outgoing);
        if pipe.end.is_some_and(|(at, _)| at <= Instant::now()) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if pipe.end.is_some() || !self.life.is_alive() || data.is_empty() {
            return Poll::Ready(Ok(data.len()));
        }
        if pipe.unread >= WINDOW {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.network.journal.note(data);
        pipe.parts.push_back((
            Instant::now() + self.latency + self.network.delay(),
            Bytes::copy_from_slice(data),
        ));
        pipe.unread += data.len();
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.outgoing).end(self.network.delay(), None);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A machine without power does not close its connections.
        let (after, error) = match self.life.has_lost_power() {
            true => (DEAD_AFTER, Some(ErrorKind::TimedOut)),
            false => (self.network.delay(), None),
        };
        lock(&self.outgoing).end(after, error);
        lock(&self.incoming).end(after, error);
    }
}
