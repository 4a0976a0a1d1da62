//! The task of one connection. It moves bytes between the socket and the member's sessions, and runs the
//! connection's jobs.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate::when_woken;
use quorate_kv::zookeeper::Id;
use quorate_member::budget::{Holds, Link, Reservation, Transfer, UNACCOUNTED_BYTES};
use quorate_member::{Error, now_millis};
use quorate_zookeeper_proto::{CloseReason, ConnectionId, Entropy};
use ring::rand::{SystemRandom, generate};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::input::{Input, InputError};
use crate::metrics::Disconnect;
use crate::shared::Task;
use crate::{ByteStream, Frontend, Peer, audit, jobs, words};

/// How long a client may take to send its first bytes.
const FIRST_BYTES: Duration = Duration::from_secs(10);

/// How long a client may take to receive the last response.
const LINGER: Duration = Duration::from_secs(2);

/// For how many milliseconds the requests of a client that has disconnected are still executed.
const DRAIN_MS: u64 = 10_000;

/// A handshake has about 45 bytes.
const MAX_HANDSHAKE_BYTES: u32 = 1024;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error(transparent)]
    Closed(CloseReason),
    #[error(transparent)]
    Input(#[from] InputError),
    #[error(transparent)]
    Replica(#[from] Error),
    #[error("the client does not speak ZooKeeper's protocol")]
    Protocol,
    #[error("the client stopped in the middle of a request or response")]
    Stalled,
    #[error("the server is shutting down")]
    Stopping,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        End::Input(error.into())
    }
}

impl End {
    fn kind(&self) -> Disconnect {
        use CloseReason::*;
        match self {
            End::Closed(SessionClosed) | End::Input(InputError::Disconnected(_)) => Disconnect::Client,
            End::Closed(SessionMoved) => Disconnect::Moved,
            End::Stopping => Disconnect::Shutdown,
            End::Closed(SessionExpired) => Disconnect::Expired,
            End::Closed(Silent) => Disconnect::Silent,
            End::Closed(AuthFailed | Sasl(_) | CloseReason::Unauthenticated) => Disconnect::Authentication,
            End::Closed(FutureZxid) => Disconnect::FutureZxid,
            End::Closed(Occupied) => Disconnect::Occupied,
            End::Closed(Malformed | UnknownOperation(_))
            | End::Input(InputError::Length(..))
            | End::Protocol => Disconnect::Protocol,
            End::Closed(TooManyWatches | SlowWatcher) | End::Input(InputError::Memory(_)) | End::Stalled => {
                Disconnect::Memory
            }
            End::Closed(_) | End::Replica(_) => Disconnect::Unavailable,
        }
    }
}

pub(crate) async fn serve(
    frontend: Frontend,
    mut stream: Box<dyn ByteStream>,
    peer: Peer,
    mut stop: watch::Receiver<bool>,
) {
    let link = frontend
        .handle
        .budget()
        .connect(peer.address.map(|address| address.ip()));
    let result = tokio::select! {
        biased;
        result = converse(&frontend, &mut *stream, &peer, &link) => result,
        () = when_woken(frontend.handle.budget().stalled(&link)) => Err(End::Stalled),
        _ = when_woken(stop.wait_for(|stop| *stop)) => Err(End::Stopping),
    };
    if let Err(end) = result {
        if matches!(end, End::Closed(CloseReason::Unauthenticated)) {
            frontend.shared.refused_anonymous.fetch_add(1, Relaxed);
        }
        frontend.shared.disconnected(end.kind(), peer.address, &end);
        if !end.kind().is_routine() {
            let address = peer.address.map(|address| address.ip());
            frontend.handle.record_tree_disconnect(address, &end);
        }
    }
}

async fn converse(
    frontend: &Frontend,
    stream: &mut dyn ByteStream,
    peer: &Peer,
    link: &Arc<Link>,
) -> Result<(), End> {
    let mut first = [0; 4];
    timeout(FIRST_BYTES, stream.read_exact(&mut first))
        .await
        .map_err(|_| End::Closed(CloseReason::Silent))??;
    if first.iter().all(u8::is_ascii_lowercase) {
        let word = str::from_utf8(&first).expect("it is ASCII");
        audit::word(&frontend.handle, peer.address.map(|address| address.ip()), word);
        let response = words::answer(frontend, peer, word).await;
        let budget = frontend.handle.budget();
        let _memory =
            (response.capacity() > UNACCOUNTED_BYTES).then(|| budget.charge_response(response.capacity()));
        finish(stream, response.as_bytes()).await;
        return Ok(());
    }
    if u32::from_be_bytes(first) > MAX_HANDSHAKE_BYTES {
        return Err(End::Protocol);
    }
    frontend.handle.admit_session().await?;
    let mut connection = Connection::open(frontend, peer, link, &first).await?;
    let (reason, rest) = poll_fn(|cx| connection.poll(cx, stream)).await?;
    let mut unsent = connection
        .sending
        .take()
        .map_or_else(Vec::new, |sending| sending.bytes[sending.written..].to_vec());
    unsent.extend(rest);
    if !unsent.is_empty() {
        finish(stream, &unsent).await;
    }
    Err(End::Closed(reason))
}

/// Sends the last bytes and waits for the client to close. Closing with unread input would reset the connection,
/// and the client could lose the response.
async fn finish(stream: &mut dyn ByteStream, last: &[u8]) {
    let finish = async {
        stream.write_all(last).await?;
        stream.shutdown().await?;
        let mut discarded = vec![0; 512];
        while stream.read(&mut discarded).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection ends in any case.
    let _ = timeout(LINGER, finish).await;
}

/// A connection that the member's sessions know, until this is dropped.
struct Connection<'a> {
    frontend: &'a Frontend,
    link: &'a Arc<Link>,
    id: ConnectionId,
    input: Input,
    job: Option<BoxFuture<'static, jobs::Done>>,
    sending: Option<Sending>,
    /// For output that a job has queued.
    output_memory: Option<Reservation>,
    /// When the client's input has ended, or its socket has failed. Its queued requests may include `closeSession`.
    gone_since: Option<u64>,
    input_end: Option<io::Error>,
    address: Option<IpAddr>,
    is_attached: bool,
}

/// Output on its way to the socket.
struct Sending {
    bytes: Vec<u8>,
    written: usize,
    _memory: Option<Reservation>,
    /// Set while the socket is full.
    transfer: Option<Transfer>,
}

impl<'a> Connection<'a> {
    async fn open(
        frontend: &'a Frontend,
        peer: &Peer,
        link: &'a Arc<Link>,
        first: &[u8],
    ) -> Result<Connection<'a>, Error> {
        let ip = peer
            .address
            .map(|address| Id::new("ip", address.ip().to_canonical().to_string()));
        let subject = peer
            .subject
            .as_deref()
            .map(|subject| Id::new("x509", subject.to_owned()));
        let (entropy, waker) = (entropy()?, poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        let mut state = frontend.shared.lock();
        let id = state.sessions.open(
            entropy,
            ip.into_iter().chain(subject).collect(),
            frontend.shared.now(),
        );
        state.tasks.insert(
            id,
            Task {
                waker,
                address: peer.address,
                results: Vec::new(),
            },
        );
        frontend.shared.connected.notify_one();
        Ok(Connection {
            frontend,
            link,
            id,
            input: Input::new(frontend.handle.clone(), link.clone(), first),
            job: None,
            sending: None,
            output_memory: None,
            gone_since: None,
            input_end: None,
            is_attached: false,
            address: peer.address.map(|address| address.ip()),
        })
    }

    /// Completes when the sessions have closed the connection, with their reason and their last output. The socket
    /// and the jobs draw on tokio's budget, so a busy connection yields.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut dyn ByteStream,
    ) -> Poll<Result<(CloseReason, Vec<u8>), End>> {
        let (shared, id) = (&self.frontend.shared, self.id);
        loop {
            if let Some(Poll::Ready(done)) = self.job.as_mut().map(|job| job.as_mut().poll(cx)) {
                self.job = None;
                self.output_memory = done?.or(self.output_memory.take());
            }
            let sent = self.poll_send(cx, stream);
            if let Poll::Ready(Err(_)) = sent {
                // Requests may still wait in the socket, and reading them ends with an error too.
                self.sending = None;
                self.gone_since.get_or_insert(shared.now());
            }
            let is_blocked = sent.is_pending();
            let frames: Vec<_> =
                std::iter::from_fn(|| self.input.next_frame().transpose()).collect::<Result<_, _>>()?;

            let mut state = shared.lock();
            let now = shared.now();
            state
                .sessions
                .set_feature_level(self.frontend.handle.feature_level());
            frames
                .into_iter()
                .for_each(|frame| state.sessions.receive(id, frame, now));
            // A client that does not read gets no more responses built.
            let may_start = !is_blocked && self.job.is_none();
            let job = may_start
                .then(|| state.sessions.next_job(id, now, now_millis() as i64))
                .flatten();
            let progress = state.sessions.progress(id).expect("the connection is open");
            let takes_output = !is_blocked || progress.closed.is_some();
            let output = if takes_output {
                state.sessions.take_output(id, now)
            } else {
                Vec::new()
            };
            if progress.closed.is_none()
                && !output.is_empty()
                && !std::mem::replace(&mut self.is_attached, true)
                && let Some(info) = state.sessions.connection_info(id)
            {
                self.frontend
                    .handle
                    .record_session_client(info.session, self.address);
            }
            let summaries = state.sessions.take_summaries(id);
            state.wake(Some(id));
            drop(state);
            audit::requests(&self.frontend.handle, self.address, summaries);

            if let Some(reason) = progress.closed {
                return Poll::Ready(Ok((reason, output)));
            }
            if !progress.has_output {
                // A job on another thread queues its output before it ends, so that may have been sent already.
                self.output_memory = None;
            }
            let has_work = job.is_some() || !output.is_empty();
            if let Some(job) = job {
                self.job = Some(Box::pin(jobs::run(self.frontend.clone(), id, job)));
            }
            if !output.is_empty() {
                self.begin_sending(output);
            }
            if self.gone_since.is_some_and(|since| now > since + DRAIN_MS) {
                return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()));
            }
            let is_drained = progress.request_bytes == 0 && self.sending.is_none();
            if let Some(error) = self.input_end.take_if(|_| is_drained) {
                return Poll::Ready(Err(error.into()));
            }
            let read = match self.input_end {
                Some(_) => Poll::Pending,
                None => self.input.poll_read(cx, stream, progress.request_bytes),
            };
            match read {
                // An abandoned handshake would take the session from its client's next connection.
                Poll::Ready(Err(InputError::Disconnected(error))) if self.is_attached => {
                    self.input_end = Some(error);
                    self.gone_since.get_or_insert(now);
                }
                Poll::Ready(result) => result?,
                Poll::Pending if has_work => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn begin_sending(&mut self, bytes: Vec<u8>) {
        let budget = self.frontend.handle.budget();
        let memory = (bytes.capacity() > UNACCOUNTED_BYTES).then(|| budget.charge_response(bytes.capacity()));
        self.output_memory = None;
        self.sending = Some(Sending {
            bytes,
            written: 0,
            _memory: memory.map(|memory| self.link.attribute(memory)),
            transfer: None,
        });
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, stream: &mut dyn ByteStream) -> Poll<io::Result<()>> {
        let Some(sending) = &mut self.sending else {
            return Poll::Ready(Ok(()));
        };
        let sent = sending.poll(cx, stream)?;
        if sent.is_ready() {
            self.sending = None;
        } else {
            sending
                .transfer
                .get_or_insert_with(|| self.link.begin(Holds::Response));
        }
        sent.map(Ok)
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let summaries = self.frontend.shared.remove(self.id);
        audit::requests(&self.frontend.handle, self.address, summaries);
    }
}

impl Sending {
    fn poll(&mut self, cx: &mut Context<'_>, stream: &mut dyn ByteStream) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            match ready!(Pin::new(&mut *stream).poll_write(cx, &self.bytes[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => (self.written, self.transfer) = (self.written + written, None),
            }
        }
        Pin::new(stream).poll_flush(cx)
    }
}

fn entropy() -> Result<Entropy, Error> {
    fn random<const N: usize>() -> Result<[u8; N], Error> {
        let random = generate::<[u8; N]>(&SystemRandom::new());
        Ok(random
            .map_err(|_| Error::Internal("the system's random number generator failed".into()))?
            .expose())
    }
    Ok(Entropy {
        connection: u64::from_le_bytes(random()?),
        session: u64::from_le_bytes(random()?),
        password: random()?,
        nonce: random()?,
    })
}
