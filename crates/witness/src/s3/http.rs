//! The HTTP client for object stores. A request fails when it stops making progress, in either direction,
//! and not after a fixed time: a large transfer over a slow link may take hours.

use std::error::Error as StdError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HeaderValue};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::tls::Certificate;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::dns::RacingResolver;

/// A request body is handed to the connection in slices of this size, so that its progress is visible.
const SLICE_BYTES: usize = 64 << 10;
/// Socket buffers hide the progress of this many bytes.
const BUFFERED_BYTES: usize = 4 << 20;
/// Those bytes are given time to drain at this rate per second.
const MIN_UPLOAD_RATE: usize = 64 << 10;
/// A longer body is not an S3 error.
const MAX_REFUSAL_BYTES: usize = 64 << 10;
/// Stands for [`Connector::key_id`] until a request is sent. The signature does not cover the access key ID.
pub(super) const KEY_ID_PLACEHOLDER: &str = "<key-id>";

/// As an extension of a request, this receives the status and the body of a 4xx response. The errors of `object_store`
/// have them only as text, and report a 404 to a conditional write as a false condition.
#[derive(Clone, Default)]
pub(crate) struct Refusal(Arc<OnceLock<(StatusCode, Bytes)>>);

impl Refusal {
    pub fn status(&self) -> Option<StatusCode> {
        self.0.get().map(|(status, _)| *status)
    }

    /// Whether the body is an S3 error with this code.
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self.0.get(), Some((_, body))
            if String::from_utf8_lossy(body).contains(&format!("<Code>{code}</Code>")))
    }
}

#[derive(Debug, Error)]
enum Failure {
    #[error("no progress for {0:?}")]
    Stalled(Duration),
    /// An error with its causes. The causes say what is wrong, such as an unknown CA.
    #[error("{0}")]
    Request(String),
    #[error("{name}={value:?} is invalid")]
    Setting { name: String, value: String },
}

/// Builds clients.
#[derive(Debug, Default)]
pub(super) struct Connector {
    /// These replace the system's CAs.
    pub roots: Option<Vec<Certificate>>,
    /// An access key ID that is not ASCII.
    pub key_id: Option<String>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let service = self
            .service(options)
            .map_err(|error| object_store::Error::Generic {
                store: "S3",
                source: error.into(),
            })?;
        Ok(HttpClient::new(service))
    }
}

fn setting<T>(
    options: &ClientOptions,
    key: Key,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let Some(value) = options.get_config_value(&key) else {
        return Ok(None);
    };
    let name = format!("AWS_{}", key.as_ref().to_ascii_uppercase());
    parse(&value).map(Some).ok_or(Failure::Setting { name, value })
}

impl Connector {
    fn service(&self, options: &ClientOptions) -> Result<Service, Failure> {
        let duration = |key| setting(options, key, |text| humantime::parse_duration(text).ok());
        let is_on = |key| {
            let value = options.get_config_value(&key).unwrap_or_default();
            ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
        };
        let stall = duration(Key::Timeout)?.unwrap_or(Duration::from_secs(30));
        let connect = duration(Key::ConnectTimeout)?.unwrap_or(stall);
        let excludes = setting(options, Key::ProxyExcludes, reqwest::NoProxy::from_string)?;
        let proxy = setting(options, Key::ProxyUrl, parse_proxy)?;
        let proxy = proxy.map(|proxy| proxy.no_proxy(excludes));
        let proxy_ca = setting(options, Key::ProxyCaCertificate, |pem| {
            Certificate::from_pem(pem.as_bytes()).ok()
        })?;
        let agent = options.get_config_value(&Key::UserAgent);
        let agent = agent.unwrap_or_else(|| concat!("quorate/", env!("CARGO_PKG_VERSION")).to_owned());
        let resolver = RacingResolver::default();
        let builder = || {
            let builder = reqwest::Client::builder()
                .user_agent(&agent)
                .http1_only()
                .dns_resolver(resolver.clone())
                .https_only(!is_on(Key::AllowHttp))
                .connect_timeout(connect)
                .danger_accept_invalid_certs(is_on(Key::AllowInvalidCertificates));
            proxy.iter().cloned().fold(builder, reqwest::ClientBuilder::proxy)
        };
        let with_own_roots = || {
            let roots = self.roots.iter().flatten().chain(&proxy_ca).cloned();
            builder().tls_certs_only(roots).build()
        };
        let client = if self.roots.is_some() || is_on(Key::NoSystemCertificates) {
            with_own_roots()
        } else {
            // This fails on a system without CAs. Plain HTTP needs none, and HTTPS then reports an unknown CA.
            builder()
                .tls_certs_merge(proxy_ca.clone())
                .build()
                .or_else(|_| with_own_roots())
        };
        let client = client.map_err(|error| Failure::Request(with_causes(&error)))?;
        let key_id = self.key_id.clone();
        Ok(Service {
            client,
            resolver,
            stall,
            key_id,
        })
    }
}

/// The client accepts a proxy with any scheme, and then bypasses one that it does not support.
fn parse_proxy(text: &str) -> Option<reqwest::Proxy> {
    const SCHEMES: [&str; 6] = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];
    match reqwest::Url::parse(text) {
        // `HOST:PORT` means HTTP, but parses as a URL without a host.
        Ok(url) if url.has_host() && !SCHEMES.contains(&url.scheme()) => None,
        _ => reqwest::Proxy::all(text).ok(),
    }
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    resolver: RacingResolver,
    stall: Duration,
    key_id: Option<String>,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = request.into_parts();
        if let Some((key_id, header)) = self.key_id.as_ref().zip(parts.headers.get_mut(AUTHORIZATION)) {
            let text = String::from_utf8_lossy(header.as_bytes()).replacen(KEY_ID_PLACEHOLDER, key_id, 1);
            *header = HeaderValue::from_bytes(text.as_bytes()).expect("the ID was checked");
        }
        let refusal = parts.extensions.get::<Refusal>().cloned();
        let length = body.content_length();
        let (progress, mut sent) = watch::channel(0);
        let url = parts.uri.to_string();
        self.resolver.expect(&url);
        let mut request = self.client.request(parts.method, url);
        // MinIO drops the connection after it has refused a write, which would fail the next request.
        if refusal.is_some() && length > 0 {
            request = request.header(CONNECTION, "close");
        }
        if length > 0 {
            let slices = body.into_data_stream().map_ok(slices).try_flatten();
            let slices = slices.inspect_ok(move |slice| progress.send_modify(|sent| *sent += slice.len()));
            request = request
                .header(CONTENT_LENGTH, length)
                .body(reqwest::Body::wrap_stream(slices));
        }
        let mut response = std::pin::pin!(request.headers(parts.headers).send());
        let response = loop {
            let buffered = BUFFERED_BYTES.min(*sent.borrow_and_update());
            let patience = self.stall + Duration::from_secs((buffered / MIN_UPLOAD_RATE) as u64);
            tokio::select! {
                biased;
                response = &mut response => break response.map_err(http_error)?,
                Ok(()) = sent.changed() => {}
                () = tokio::time::sleep(patience) => return Err(stalled(patience)),
            }
        };
        let (parts, body) = hyper::Response::<reqwest::Body>::from(response).into_parts();
        let stall = self.stall;
        let frames = stream::try_unfold(body, move |mut body| async move {
            let frame = timeout(stall, body.frame()).await.map_err(|_| stalled(stall))?;
            let frame: Option<Frame<Bytes>> = frame.transpose().map_err(http_error)?;
            Ok::<_, HttpError>(frame.map(|frame| (frame, body)))
        });
        let mut body = HttpResponseBody::new(StreamBody::new(frames.fuse()));
        if let Some(refusal) = refusal.filter(|_| parts.status.is_client_error()) {
            let whole = Limited::new(body, MAX_REFUSAL_BYTES).collect().await;
            let bytes = whole.map(|it| it.to_bytes()).unwrap_or_default();
            refusal.0.get_or_init(|| (parts.status, bytes.clone()));
            body = bytes.into();
        }
        Ok(HttpResponse::from_parts(parts, body))
    }
}

fn slices(bytes: Bytes) -> impl stream::Stream<Item = Result<Bytes, HttpError>> {
    let starts = (0..bytes.len()).step_by(SLICE_BYTES);
    stream::iter(starts.map(move |start| Ok(bytes.slice(start..bytes.len().min(start + SLICE_BYTES)))))
}

fn stalled(time: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, Failure::Stalled(time))
}

/// The kind decides whether the request is retried.
fn http_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_builder() {
        HttpErrorKind::Unknown
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, Failure::Request(with_causes(&error.without_url())))
}

fn with_causes(error: &dyn StdError) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
