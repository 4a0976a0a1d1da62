//! What a foreign web page can do through a browser, on every route of every port. Authentication is off, so only the
//! origin check protects the data.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{self, Answer, PortKind, User};
use super::pair::Pair;
use super::routes::{self, Protocol, Route};
use crate::support::{Kv, channel, get, in_time, ok, put};
use crate::zookeeper::client::dial;

const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0");
const FOREIGN: (&str, &str) = ("origin", "https://other.example");
const PLAIN_TEXT: (&str, &str) = ("content-type", "text/plain");
const REBOUND_HOST: (&str, &str) = ("host", "rebound.example");

fn is_console_file(route: &Route) -> bool {
    route.path.starts_with("/ui/")
}

fn reveals_no_data(route: &Route) -> bool {
    let is_probe = route.protocol == Protocol::Monitoring && route.path != "/metrics";
    is_probe || route.path == "/" || route.path.starts_with("/ui")
}

#[tokio::test]
async fn no_route_serves_a_foreign_page() {
    let pair = Pair::new();
    let server = pair.start_first().await;
    let mut kv = Kv::new(channel(server.addresses()[0]).await);
    let written = ok(kv.put(put("secret", "1"))).await.header.unwrap().revision;
    let rebound_origin = ("origin", "http://rebound.example");
    let pages = [
        (&[BROWSER, FOREIGN][..], is_console_file as fn(&Route) -> bool),
        (&[BROWSER, FOREIGN, PLAIN_TEXT], is_console_file),
        (&[BROWSER, ("origin", "null")], is_console_file),
        (&[BROWSER, REBOUND_HOST, rebound_origin], is_console_file),
        (&[BROWSER, REBOUND_HOST], reveals_no_data),
    ];
    for port in client::ports(&server).await {
        for route in routes::all() {
            for (headers, is_exempt) in pages {
                let (answer, text) = port.call_with(&route, User::Anonymous, headers).await;
                let is_exempt = is_exempt(&route) && !matches!(port.kind, PortKind::Consul);
                let (name, port) = (&route.name, port.kind);
                let is_refused = answer == Answer::ForeignPage;
                assert_eq!(
                    is_refused, !is_exempt,
                    "{name} on {port:?} with {headers:?}: {text:.150}"
                );
            }
        }
    }

    // ZooKeeper's port does not speak HTTP, whatever the body contains.
    let mut stream = dial(server.zookeeper_addresses()[0]).await;
    let request = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nenvi";
    stream.write_all(request).await.expect("sent");
    assert!(in_time(stream.read_u8()).await.is_err());

    assert_eq!(
        ok(kv.range(get("secret"))).await.header.unwrap().revision,
        written
    );
}

/// A browser sends the first three types to any server without asking it first.
#[tokio::test]
async fn a_grpc_call_needs_its_content_type() {
    let pair = Pair::new();
    let server = pair.start_first().await;
    let calls = routes::all()
        .into_iter()
        .filter(|route| route.protocol == Protocol::Grpc);
    let ports = client::ports(&server).await;
    for route in calls {
        for port in &ports {
            for kind in [
                "text/plain",
                "multipart/form-data",
                "application/x-www-form-urlencoded",
                "application/grpc-web",
            ] {
                let (answer, text) = port
                    .call_with(&route, User::Anonymous, &[("content-type", kind)])
                    .await;
                let (name, port) = (&route.name, port.kind);
                assert_eq!(
                    answer,
                    Answer::NoSuchRoute,
                    "{name} on {port:?} as {kind}: {text:.150}"
                );
            }
        }
    }
}
