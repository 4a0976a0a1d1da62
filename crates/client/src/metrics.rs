//! Reads the pages that need no login: a server's `/metrics` and `/livez`. The request uses HTTP/1.1 without TLS
//! and HTTP/2 with it, which is what etcd offers.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::task::JoinSet;

use crate::Dialer;
use crate::cluster::root_cause;

/// How long a server may take to send the page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a metric could not be read.
#[derive(Debug, thiserror::Error)]
pub enum MetricError {
    /// The page could not be fetched.
    #[error("{url}: {}", root_cause(error))]
    Unreachable {
        /// The URL of the page.
        url: String,
        /// The cause.
        error: io::Error,
    },
    /// The server responded, but not with this metric.
    #[error("{url} has no metric {name}")]
    Missing {
        /// The URL of the page.
        url: String,
        /// The name of the metric.
        name: String,
    },
}

/// The whole page.
pub async fn metrics_page(dialer: &Dialer, endpoint: &str) -> Result<String, MetricError> {
    Ok(page(dialer, endpoint, "/metrics", PAGE_TIMEOUT).await?.1)
}

/// Runs the server's liveness check. Returns the server's report if the check fails.
pub async fn liveness(
    dialer: &Dialer,
    endpoint: &str,
    timeout: Duration,
) -> Result<Option<String>, MetricError> {
    let (status, report) = page(dialer, endpoint, "/livez", timeout).await?;
    Ok((status != StatusCode::OK).then(|| format!("{status}: {}", report.trim())))
}

/// Whether the server is ready to serve clients, which needs a quorum but no user.
pub async fn is_ready(dialer: &Dialer, endpoint: &str, timeout: Duration) -> bool {
    matches!(
        page(dialer, endpoint, "/readyz", timeout).await,
        Ok((StatusCode::OK, _))
    )
}

async fn page(
    dialer: &Dialer,
    endpoint: &str,
    path: &str,
    timeout: Duration,
) -> Result<(StatusCode, String), MetricError> {
    let url = format!("{endpoint}{path}");
    let page = tokio::time::timeout(timeout, fetch(dialer, endpoint, path)).await;
    match page.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok((status, page)) => Ok((status, String::from_utf8_lossy(&page).into_owned())),
        Err(error) => Err(MetricError::Unreachable { url, error }),
    }
}

/// The value of a metric without labels.
pub async fn metric(dialer: &Dialer, endpoint: &str, name: &str) -> Result<f64, MetricError> {
    let value = metrics_page(dialer, endpoint)
        .await?
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    let (url, name) = (format!("{endpoint}/metrics"), name.to_owned());
    value.ok_or(MetricError::Missing { url, name })
}

async fn fetch(dialer: &Dialer, endpoint: &str, path: &str) -> io::Result<(StatusCode, Bytes)> {
    let (server, dialer) = dialer.to(endpoint).map_err(io::Error::other)?;
    let stream = TokioIo::new(dialer.dial(&server).await?);
    let request = request(&server, path).map_err(io::Error::other)?;
    // Dropping the set closes the connection, also after a timeout.
    let mut tasks = JoinSet::new();
    let exchange = async {
        let response = if is_tls(&server) {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tasks.spawn(connection);
            sender.send_request(request).await?
        } else {
            let (mut sender, connection) = http1::handshake(stream).await?;
            tasks.spawn(connection);
            sender.send_request(request).await?
        };
        let status = response.status();
        let body = response.into_body().collect().await;
        body.map(|body| (status, body.to_bytes()))
    };
    exchange.await.map_err(io::Error::other)
}

fn request(server: &Uri, path: &str) -> http::Result<Request<Empty<Bytes>>> {
    let host = server.authority().map_or("", |authority| authority.as_str());
    let request = if is_tls(server) {
        Request::get(format!("https://{host}{path}"))
    } else {
        Request::get(path).header(HOST, host)
    };
    request.body(Empty::new())
}

fn is_tls(server: &Uri) -> bool {
    server.scheme_str() == Some("https")
}

#[cfg(test)]
mod tests {
    use quorate_net::tls::TlsOptions;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Reads the metric `up` from a server that sends this response.
    async fn read_from(response: &str) -> Result<f64, MetricError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("a client");
            let mut lines = BufReader::new(&mut stream).lines();
            let mut next = async || lines.next_line().await.expect("a request").expect("a line");
            assert_eq!(next().await, "GET /metrics HTTP/1.1");
            while !next().await.is_empty() {}
            stream.write_all(response.as_bytes()).await.expect("sent");
        };
        let dialer = Dialer::new(TlsOptions::default());
        tokio::join!(metric(&dialer, &endpoint, "up"), serve).0
    }

    #[tokio::test]
    async fn a_value_may_span_chunks() {
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let value = read_from(&format!("{head}d\r\nuptime 7\nup 1\r\n2\r\n2\n\r\n0\r\n\r\n")).await;
        assert_eq!(value.expect("a value"), 12.0);
    }

    #[tokio::test]
    async fn a_missing_metric_and_a_truncated_page_are_different_errors() {
        let missing = read_from("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
        assert!(matches!(missing, Err(MetricError::Missing { .. })), "{missing:?}");
        let truncated = read_from("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nup 1").await;
        assert!(
            matches!(truncated, Err(MetricError::Unreachable { .. })),
            "{truncated:?}"
        );
    }
}
