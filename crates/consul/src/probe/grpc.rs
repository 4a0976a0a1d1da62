//! A gRPC check: one call of `grpc.health.v1.Health/Check` on a new connection.

use bytes::{BufMut, Bytes};
use hyper::header::{CONTENT_TYPE, TE, USER_AGENT};
use hyper::{HeaderMap, Request};
use percent_encoding::percent_decode_str;
use prost::Message;
use quorate_kv::consul::catalog::{Probe, Status};
use tokio::time::{Instant, timeout_at};
use url::{Position, Url};

use super::http::{MAX_READ_BYTES, Stream, secure};
use super::{Failure, NetworkProber};

/// A flag for compression, and the length of the message.
const PREFIX_BYTES: usize = 5;
const STATUSES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

/// Returns the status and the output.
pub(super) async fn check(
    prober: &NetworkProber,
    url: &Url,
    probe: &Probe,
    mut deadline: Instant,
) -> Result<(Status, String), Failure> {
    let stream = prober.connect(url, probe, &mut deadline).await?;
    stream.set_nodelay(true)?;
    let call = async { call(secure(prober, stream, url, probe).await?, url).await };
    timeout_at(deadline, call).await?
}

async fn call(stream: Box<dyn Stream>, url: &Url) -> Result<(Status, String), Failure> {
    let scheme = if url.scheme() == "grpcs" { "https" } else { "http" };
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    let request = Request::post(format!("{scheme}://{authority}/grpc.health.v1.Health/Check"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, "Consul Health Check")
        .body(())?;
    // The request and the response have one field each, like protobuf's wrappers for a string and a number.
    let service = percent_decode_str(url.path().trim_start_matches('/'))
        .decode_utf8_lossy()
        .into_owned();
    let mut message = vec![0];
    message.put_u32(service.encoded_len() as u32);
    service.encode_raw(&mut message);

    let mut builder = h2::client::Builder::new();
    builder
        .enable_push(false)
        .max_header_list_size(MAX_READ_BYTES as u32);
    let (sender, connection) = builder.handshake::<_, Bytes>(stream).await?;
    let response = async {
        let mut sender = sender.ready().await?;
        let (response, mut body) = sender.send_request(request, false)?;
        // A server may refuse the call before it has the body. The response reports any error.
        let _ = body.send_data(message.into(), true);
        let (head, mut body) = response.await?.into_parts();
        let mut message = Vec::new();
        while let Some(data) = body.data().await {
            message.extend_from_slice(&data?);
            if message.len() > MAX_READ_BYTES {
                return Ok((Status::Critical, "the response is too long".to_owned()));
            }
        }
        Ok(judge(&body.trailers().await?.unwrap_or(head.headers), &message))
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

fn judge(trailers: &HeaderMap, message: &[u8]) -> (Status, String) {
    let text = |name| {
        trailers
            .get(name)
            .map(|value| percent_encoding::percent_decode(value.as_bytes()).decode_utf8_lossy())
    };
    let status = message
        .get(PREFIX_BYTES..)
        .and_then(|message| u32::decode(message).ok());
    let failure = match (
        text("grpc-status").as_deref(),
        status.and_then(|status| STATUSES.get(status as usize)),
    ) {
        (Some("0"), Some(&"SERVING")) => return (Status::Passing, "success".to_owned()),
        (Some("0"), Some(status)) => format!("serving status: {status}"),
        (Some("0") | None, _) => "the response is not that of a gRPC health check".to_owned(),
        (Some(code), _) => format!("error {code}: {}", text("grpc-message").unwrap_or_default()),
    };
    (Status::Critical, failure)
}
