//! An HTTP check: one connection for each request, so that it also tests whether the service accepts new ones.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONNECTION, HOST, LOCATION, USER_AGENT};
use hyper::http::response::Parts;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use quorate_kv::consul::catalog::{MAX_OUTPUT_BYTES, Probe, Status};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use url::{Position, Url};

use super::{Failure, NetworkProber, host_of};

const MAX_REDIRECTS: usize = 10;
/// The limit on the headers of a response, and on how much of its body is read.
pub(super) const MAX_READ_BYTES: usize = 32 << 10;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) fn request(url: &Url, probe: &Probe) -> Result<Request<String>, Failure> {
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Failure::Invalid("the URL must begin with http:// or https://"));
    }
    let mut request = Request::builder()
        .method(&probe.method[..])
        .uri(&url[Position::BeforePath..Position::AfterQuery]);
    for header in &probe.headers {
        // Like Consul, this allows values outside ASCII, which `http` accepts only as bytes.
        request = request.header(&header.name, header.value.as_bytes());
    }
    let login = (!url.username().is_empty()).then(|| {
        let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        format!(
            "Basic {}",
            BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&pair)))
        )
    });
    // Services filter their logs by Consul's name.
    let defaults = [
        (HOST, &url[Position::BeforeHost..Position::AfterPort]),
        (USER_AGENT, "Consul Health Check"),
        (ACCEPT, "text/plain, text/*, */*"),
        (CONNECTION, "close"),
    ];
    for (name, value) in defaults
        .into_iter()
        .chain(login.as_deref().map(|login| (AUTHORIZATION, login)))
    {
        if request
            .headers_ref()
            .is_some_and(|headers| !headers.contains_key(&name))
        {
            request = request.header(name, value);
        }
    }
    Ok(request.body(probe.body.clone())?)
}

/// Returns the status and the output.
pub(super) async fn check(
    prober: &NetworkProber,
    url: &Url,
    probe: &Probe,
    mut deadline: Instant,
) -> Result<(Status, String), Failure> {
    let (mut url, mut probe) = (Cow::Borrowed(url), Cow::Borrowed(probe));
    for _ in 0..=MAX_REDIRECTS {
        let request = request(&url, &probe)?;
        let stream = prober.connect(&url, &probe, &mut deadline).await?;
        let stream = timeout_at(deadline, secure(prober, stream, &url, &probe)).await??;
        let (head, body) = exchange(stream, request, deadline).await?;
        let is_redirect = matches!(head.status.as_u16(), 301..=303 | 307 | 308) && !probe.disable_redirects;
        let Some(location) = head.headers.get(LOCATION).filter(|_| is_redirect) else {
            let status = match head.status {
                code if code.is_success() => Status::Passing,
                StatusCode::TOO_MANY_REQUESTS => Status::Warning,
                _ => Status::Critical,
            };
            return Ok((
                status,
                format!("{} Output: {}", head.status, String::from_utf8_lossy(&body)),
            ));
        };
        let (next, probe) = (
            url.join(&String::from_utf8_lossy(location.as_bytes()))?,
            probe.to_mut(),
        );
        if next.host() != url.host() || url.scheme() == "https" && next.scheme() == "http" {
            // They may contain credentials.
            probe.headers.clear();
            probe.server_name.clear();
        }
        if head.status.as_u16() <= 303 && probe.method != "HEAD" {
            (probe.method, probe.body) = ("GET".to_owned(), String::new());
        }
        url = Cow::Owned(next);
    }
    Ok((
        Status::Critical,
        format!("stopped after {MAX_REDIRECTS} redirects"),
    ))
}

pub(super) async fn secure(
    prober: &NetworkProber,
    stream: TcpStream,
    url: &Url,
    probe: &Probe,
) -> Result<Box<dyn Stream>, Failure> {
    if matches!(url.scheme(), "http" | "grpc") {
        return Ok(Box::new(stream));
    }
    stream.set_nodelay(true)?;
    let name = if probe.server_name.is_empty() {
        host_of(url)
    } else {
        &probe.server_name
    };
    Ok(Box::new(
        Box::pin(
            prober
                .tls
                .connect(stream, name, probe.skip_verify, probe.is_grpc()),
        )
        .await?,
    ))
}

/// Returns the head of the response and the beginning of its body. As in Consul, a broken body does not fail the check.
async fn exchange(
    stream: Box<dyn Stream>,
    request: Request<String>,
    deadline: Instant,
) -> Result<(Parts, Vec<u8>), Failure> {
    let handshake = http1::Builder::new()
        .max_buf_size(MAX_READ_BYTES)
        .title_case_headers(true)
        .handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    let response = async {
        let (head, mut body) = timeout_at(deadline, sender.send_request(request))
            .await??
            .into_parts();
        let mut start = Vec::new();
        while start.len() < MAX_READ_BYTES
            && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
        {
            start.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        start.truncate(MAX_OUTPUT_BYTES);
        Ok((head, start))
    };
    let transfer = async {
        // The response reports any error.
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        response = response => response,
        never = transfer => never,
    }
}
