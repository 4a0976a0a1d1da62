//! Counts gRPC calls as etcd does, by method and status: the series `grpc_server_…` of its dashboards.

mod messages;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use http_body::Frame;
use quorate::{Histogram, MetricsText};
use quorate_proto::Method;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::{Code, Status};

use crate::grpc::unary;
pub(crate) use messages::Messages;

/// The default bounds of Prometheus' client libraries, in seconds.
const LATENCY_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The codes in the order of their numbers, as Prometheus' library for Go names them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The counts of one method.
#[derive(Debug)]
pub(crate) struct Counts {
    started: AtomicU64,
    /// Ended calls, by code.
    handled: [AtomicU64; 17],
    /// Messages of streams.
    received: AtomicU64,
    sent: AtomicU64,
    /// How long calls took. `None` unless the metrics are `extensive`.
    handling: Option<Histogram>,
}

impl Counts {
    fn new(extensive: bool) -> Counts {
        Counts {
            started: AtomicU64::new(0),
            handled: Default::default(),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            handling: extensive.then(|| Histogram::with_bounds(&LATENCY_BOUNDS)),
        }
    }
}

/// How many calls have begun, by the version of the API that clients name with each, such as `3.6`. etcd's
/// own clients do that, and operators find outdated clients by these counts.
#[derive(Debug, Default)]
struct ClientVersions {
    /// Of version 3, by the minor one. Clients cannot make more series than these.
    minors: [AtomicU64; 32],
    /// Without a version, or with another one.
    unknown: AtomicU64,
}

impl ClientVersions {
    fn count(&self, headers: &HeaderMap) {
        let named = headers.get("client-api-version");
        let minor = named.and_then(|version| version.to_str().ok()?.strip_prefix("3.")?.parse().ok());
        let counter = minor.and_then(|minor: usize| self.minors.get(minor));
        counter.unwrap_or(&self.unknown).fetch_add(1, Relaxed);
    }

    fn render(&self, page: &mut MetricsText, name: &str, kind: &str) {
        let mut sample = |version: &str, count| {
            let labels = format!("client_api_version=\"{version}\",type=\"{kind}\"");
            page.sample(name, &labels, count);
        };
        sample("unknown", self.unknown.load(Relaxed));
        for (minor, count) in self.minors.iter().enumerate() {
            let count = count.load(Relaxed);
            if count > 0 {
                sample(&format!("3.{minor}"), count);
            }
        }
    }
}

/// The counts of all methods.
#[derive(Debug)]
pub(crate) struct Calls {
    /// By path.
    methods: BTreeMap<String, (Method, Arc<Counts>)>,
    /// Those of the calls that make up most traffic, in the order of [`unary::CALLS`].
    frequent: Vec<Arc<Counts>>,
    /// Of unary calls, and of streams.
    unary_clients: ClientVersions,
    stream_clients: ClientVersions,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
}

/// A call that has begun. It counts as canceled unless [`end`](Call::end) says how it ended.
#[derive(Debug)]
pub(crate) struct Call<C: Deref<Target = Counts>>(Option<(C, Option<Instant>)>);

impl<C: Deref<Target = Counts>> Call<C> {
    fn begin(counts: Option<C>) -> Call<C> {
        Call(counts.map(|counts| {
            counts.started.fetch_add(1, Relaxed);
            let begun = counts.handling.as_ref().map(|_| Instant::now());
            (counts, begun)
        }))
    }

    pub fn end(mut self, code: Code) {
        self.count(code);
    }

    fn count(&mut self, code: Code) {
        if let Some((counts, begun)) = self.0.take() {
            counts.handled[code as usize].fetch_add(1, Relaxed);
            if let (Some(handling), Some(begun)) = (&counts.handling, begun) {
                handling.observe(begun.elapsed());
            }
        }
    }
}

impl<C: Deref<Target = Counts>> Drop for Call<C> {
    fn drop(&mut self) {
        self.count(Code::Cancelled);
    }
}

impl Calls {
    /// With `extensive`, the time that calls take is measured, too.
    pub fn new(extensive: bool) -> Calls {
        let methods = quorate_proto::methods();
        let counted = methods.map(|method| {
            let path = format!("/{}/{}", method.service, method.name);
            (path, (method, Arc::new(Counts::new(extensive))))
        });
        let methods: BTreeMap<String, (Method, Arc<Counts>)> = counted.collect();
        let frequent = unary::CALLS.map(|path| methods[path].1.clone());
        Calls {
            methods,
            frequent: frequent.to_vec(),
            unary_clients: ClientVersions::default(),
            stream_clients: ClientVersions::default(),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
        }
    }

    /// One of the calls that make up most traffic begins.
    pub fn begin_unary(&self, call: unary::Call, headers: &HeaderMap) -> Call<&Counts> {
        self.unary_clients.count(headers);
        Call::begin(Some(&*self.frequent[call as usize]))
    }

    /// Any other call begins. Those of unknown methods do not count.
    pub fn begin(&self, path: &str, headers: &HeaderMap) -> Call<Arc<Counts>> {
        let method = self.methods.get(path);
        match method {
            Some((method, _)) if method.kind == "unary" => self.unary_clients.count(headers),
            Some(_) => self.stream_clients.count(headers),
            None => {}
        }
        Call::begin(method.map(|(_, counts)| counts.clone()))
    }

    /// Whether a call has several requests or responses.
    pub fn is_stream(&self, path: &str) -> bool {
        let method = self.methods.get(path);
        method.is_some_and(|(method, _)| method.kind != "unary")
    }

    /// Counts the bytes and messages of a request.
    pub fn request(self: &Arc<Calls>, call: &Call<Arc<Counts>>, body: Body) -> Body {
        Body::new(CountedBody {
            body,
            call: None,
            calls: self.clone(),
            byte_counter: |calls| &calls.received_bytes,
            method: call.0.as_ref().map(|(counts, _)| counts.clone()),
            messages: Messages::default(),
            message_counter: |counts| &counts.received,
        })
    }

    /// Counts the end of a call, and the bytes and messages of its response.
    pub fn response(self: &Arc<Calls>, call: Call<Arc<Counts>>, response: Response<Body>) -> Response<Body> {
        match Status::from_header_map(response.headers()) {
            Some(status) => {
                call.end(status.code());
                response
            }
            None => response.map(|body| {
                let method = call.0.as_ref().map(|(counts, _)| counts.clone());
                Body::new(CountedBody {
                    body,
                    call: Some(call),
                    calls: self.clone(),
                    byte_counter: |calls| &calls.sent_bytes,
                    method,
                    messages: Messages::default(),
                    message_counter: |counts| &counts.sent,
                })
            }),
        }
    }

    /// The ended calls of all methods, by the name of their code.
    pub fn by_code(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CODES.into_iter().enumerate().map(|(at, code)| {
            let counts = self
                .methods
                .values()
                .map(|(_, counts)| counts.handled[at].load(Relaxed));
            (code, counts.sum())
        })
    }

    /// Adds the series.
    pub fn render(&self, page: &mut MetricsText) {
        let labels = |method: &Method| {
            let Method { service, name, kind } = method;
            format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
        };
        page.family("grpc_server_started_total", "counter", "Calls that have begun.");
        for (method, counts) in self.methods.values() {
            page.sample(
                "grpc_server_started_total",
                &labels(method),
                counts.started.load(Relaxed),
            );
        }
        page.family(
            "grpc_server_handled_total",
            "counter",
            "Calls that have ended, by code.",
        );
        for (method, counts) in self.methods.values() {
            for (code, count) in CODES.iter().zip(&counts.handled) {
                let labels = format!("grpc_code=\"{code}\",{}", labels(method));
                page.sample("grpc_server_handled_total", &labels, count.load(Relaxed));
            }
        }
        self.render_messages(page, labels);
        let name = "grpc_server_handling_seconds";
        if self.frequent.iter().any(|counts| counts.handling.is_some()) {
            page.family(name, "histogram", "How long calls took, streams included.");
        }
        for (method, counts) in self.methods.values() {
            if let Some(handling) = &counts.handling {
                page.histogram_samples(name, &labels(method), handling);
            }
        }
        let name = "etcd_server_client_requests_total";
        page.family(
            name,
            "counter",
            "Calls that have begun, by their kind and their client's version.",
        );
        self.stream_clients.render(page, name, "stream");
        self.unary_clients.render(page, name, "unary");
        for (name, help, bytes) in [
            (
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes of gRPC messages from clients.",
                &self.received_bytes,
            ),
            (
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes of gRPC messages to clients.",
                &self.sent_bytes,
            ),
        ] {
            page.counter(name, help, bytes.load(Relaxed));
        }
    }

    /// Adds the counts of messages. A unary call receives one, and sends one if it succeeds.
    fn render_messages(&self, page: &mut MetricsText, labels: impl Fn(&Method) -> String) {
        let received = |counts: &Counts| (counts.started.load(Relaxed), counts.received.load(Relaxed));
        let sent = |counts: &Counts| {
            let succeeded = &counts.handled[Code::Ok as usize];
            (succeeded.load(Relaxed), counts.sent.load(Relaxed))
        };
        for (name, about, count) in [
            (
                "grpc_server_msg_received_total",
                "Messages of calls from clients.",
                &received as &dyn Fn(&Counts) -> (u64, u64),
            ),
            (
                "grpc_server_msg_sent_total",
                "Messages of calls to clients.",
                &sent,
            ),
        ] {
            page.family(name, "counter", about);
            for (method, counts) in self.methods.values() {
                let (of_unary, of_stream) = count(counts);
                let messages = if method.kind == "unary" {
                    of_unary
                } else {
                    of_stream
                };
                page.sample(name, &labels(method), messages);
            }
        }
    }
}

/// The counter to which a body's bytes are added.
type ByteCounter = fn(&Calls) -> &AtomicU64;
/// The counter to which a body's messages are added.
type MessageCounter = fn(&Counts) -> &AtomicU64;

/// A body whose bytes are counted. The body of a response ends with the call's status.
struct CountedBody {
    body: Body,
    call: Option<Call<Arc<Counts>>>,
    calls: Arc<Calls>,
    byte_counter: ByteCounter,
    /// `None` if the method is unknown.
    method: Option<Arc<Counts>>,
    messages: Messages,
    message_counter: MessageCounter,
}

impl http_body::Body for CountedBody {
    type Data = bytes::Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                (self.byte_counter)(&self.calls).fetch_add(data.len() as u64, Relaxed);
                let messages = self.messages.count(data);
                if let Some(method) = &self.method {
                    (self.message_counter)(method).fetch_add(messages, Relaxed);
                }
            }
            let status = frame
                .trailers_ref()
                .and_then(|trailers: &HeaderMap| Status::from_header_map(trailers));
            if let Some(status) = status
                && let Some(call) = self.call.take()
            {
                call.end(status.code());
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
