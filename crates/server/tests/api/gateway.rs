//! The JSON gateway and the other pages, over plain HTTP.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{One, http, http_with, post, receive_http, send_http};

/// The value of a series of `/metrics` without labels.
pub async fn metric(address: SocketAddr, name: &str) -> String {
    let value = metric_if_there(address, name).await;
    value.unwrap_or_else(|| panic!("there is no {name}"))
}

/// The same for a series that is not always there.
pub async fn metric_if_there(address: SocketAddr, name: &str) -> Option<String> {
    let (status, page) = http(address, "GET", "/metrics", "").await;
    assert_eq!(status, 200);
    let mut lines = page.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map(str::to_owned)
}

const HEADER: &str = r#""header":{"cluster_id":"77","member_id":"7","revision":"#;

fn header(revision: u64, term: &str) -> String {
    format!(r#"{HEADER}"{revision}","raft_term":"{term}"}}"#)
}

#[tokio::test]
async fn responses_equal_those_of_etcds_gateway() {
    let one = One::start().await;
    let term = metric(one.address, "quorate_term").await;
    let at = one.address;
    let put = post(at, "/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await;
    assert_eq!(put, (200, format!("{{{}}}", header(2, &term))));
    let pair = r#"{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"Yg=="}"#;
    let found = (
        200,
        format!(r#"{{{},"kvs":[{pair}],"count":"1"}}"#, header(2, &term)),
    );
    for path in ["/v3/kv/range", "/v3beta/kv/range"] {
        assert_eq!(
            post(at, path, r#"{"key":"YQ==","limit":"1"}"#).await,
            found,
            "{path}"
        );
    }
    assert_eq!(
        post(
            at,
            "/v3/kv/range",
            r#"{"key":"YQ==","rangeEnd":"Yg==","sortOrder":"DESCEND"}"#
        )
        .await,
        found
    );
    let txn = r#"{"compare":[{"target":"VALUE","key":"YQ==","value":"eA=="}],"success":[],
        "failure":[{"requestTxn":{"success":[{"request_put":{"key":"YQ==","value":"Yw=="}}]}}]}"#;
    let done = post(at, "/v3/kv/txn", txn).await;
    let inner = r#"{"response_txn":{"header":{},"succeeded":true,"responses":[{"response_put":{"header":{"revision":"3"}}}]}}"#;
    assert_eq!(
        done,
        (200, format!(r#"{{{},"responses":[{inner}]}}"#, header(3, &term)))
    );
    let granted = post(at, "/v3/lease/grant", r#"{"TTL":10,"ID":"7"}"#).await;
    assert_eq!(
        granted,
        (200, format!(r#"{{{},"ID":"7","TTL":"10"}}"#, header(3, &term)))
    );
    for path in ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] {
        let gone = post(at, path, r#"{"ID":99}"#).await;
        assert_eq!(
            gone,
            (200, format!(r#"{{{},"ID":"99","TTL":"-1"}}"#, header(3, &term))),
            "{path}"
        );
    }
    let listed = post(at, "/v3/cluster/member/list", "").await;
    let member =
        format!(r#"{{"ID":"7","name":"n7","peerURLs":["http://127.0.0.1:0"],"clientURLs":["http://{at}"]}}"#);
    let head = format!(r#""header":{{"cluster_id":"77","member_id":"7","raft_term":"{term}"}}"#);
    assert_eq!(listed, (200, format!(r#"{{{head},"members":[{member}]}}"#)));
    let auth = post(at, "/v3/auth/status", "{}").await;
    assert_eq!(
        auth,
        (200, format!(r#"{{{},"authRevision":"1"}}"#, header(3, &term)))
    );
}

#[tokio::test]
async fn errors_have_etcds_code_message_and_http_status() {
    let one = One::start().await;
    let at = one.address;
    for (path, body, status, said) in [
        (
            "/v3/kv/range",
            "",
            400,
            r#"{"code":3,"message":"etcdserver: key is not provided"}"#,
        ),
        (
            "/v3/kv/range",
            r#"{"key":null}"#,
            400,
            r#"{"code":3,"message":"etcdserver: key is not provided"}"#,
        ),
        (
            "/v3/kv/range",
            "{",
            400,
            r#"{"code":3,"message":"unexpected EOF"}"#,
        ),
        (
            "/v3/kv/range",
            r#"{"key":"YQ==","revision":9}"#,
            400,
            r#"{"code":11,"message":"etcdserver: mvcc: required revision is a future revision"}"#,
        ),
        (
            "/v3/kv/lease/revoke",
            r#"{"ID":99}"#,
            404,
            r#"{"code":5,"message":"etcdserver: requested lease not found"}"#,
        ),
        ("/v3/kv/bogus", "{}", 404, r#"{"code":5,"message":"Not Found"}"#),
        (
            "/v3/maintenance/transfer-leadership",
            "{}",
            400,
            r#"{"code":9,"message":"etcdserver: bad leader transferee"}"#,
        ),
        (
            "/v3/auth/enable",
            "{}",
            400,
            r#"{"code":9,"message":"etcdserver: root user does not exist"}"#,
        ),
    ] {
        assert_eq!(
            post(at, path, body).await,
            (status, said.to_owned()),
            "{path} {body}"
        );
    }
    for body in [
        r#"{"key":"***"}"#,
        r#"{"key":"YQ==","limit":1.5}"#,
        "[]",
        r#"{"key":"YQ==","key":"Yg=="}"#,
    ] {
        let (status, said) = post(at, "/v3/kv/range", body).await;
        assert_eq!(status, 400, "{body}");
        assert!(
            said.starts_with(r#"{"code":3,"message":"proto: "#),
            "{body}: {said}"
        );
    }
    let (status, said) = http(at, "GET", "/v3/kv/range", "").await;
    assert_eq!(
        (status, said.as_str()),
        (501, r#"{"code":12,"message":"Method Not Allowed"}"#)
    );
}

#[tokio::test]
async fn streams_are_lines_of_json() {
    let one = One::start().await;
    let at = one.address;
    post(at, "/v3/lease/grant", r#"{"TTL":10,"ID":7}"#).await;
    let term = metric(at, "quorate_term").await;
    let renewed = post(at, "/v3/lease/keepalive", r#"{"ID":7}{"ID":"99"}"#).await;
    let line = |rest: &str| format!("{{\"result\":{{{},{rest}}}}}\n", header(1, &term));
    assert_eq!(
        renewed,
        (200, line(r#""ID":"7","TTL":"10""#) + &line(r#""ID":"99""#))
    );
    let mut watch = send_http(at, "POST", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    read_until(&mut watch, r#""created":true}}"#).await;
    post(at, "/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await;
    let event = concat!(
        r#""events":[{"kv":{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"Yg=="}}]}}"#,
        "\n"
    );
    read_until(&mut watch, event).await;
    let (status, said) = post(at, "/v3/maintenance/snapshot", "{}").await;
    assert_eq!(status, 200);
    // One with the database, one with its checksum.
    let parts = said
        .lines()
        .filter(|line| line.starts_with(r#"{"result":{"blob":""#));
    assert_eq!(parts.count(), 2);
}

#[tokio::test]
async fn a_request_may_have_a_time_limit() {
    let one = One::start().await;
    let limited = async |limit: &str, path: &str, body: &str| {
        http_with(one.address, &format!("Grpc-Timeout: {limit}"), path, body).await
    };
    let (status, said) = limited("300m", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!(status, 200);
    let last = r#"{"error":{"code":4,"message":"context deadline exceeded"}}"#;
    assert!(
        said.contains(r#""created":true"#) && said.trim_end().ends_with(last),
        "{said}"
    );
    let range = r#"{"key":"YQ=="}"#;
    assert_eq!(limited("0S", "/v3/kv/range", range).await.0, 200, "no limit");
    let wrong = limited("5x", "/v3/kv/range", range).await;
    assert_eq!(
        wrong,
        (
            400,
            r#"{"code":3,"message":"invalid grpc-timeout: 5x"}"#.to_owned()
        )
    );
}

/// Reads until this text has come.
pub async fn read_until(stream: &mut TcpStream, wanted: &str) {
    let mut seen = Vec::new();
    let reading = async {
        while !String::from_utf8_lossy(&seen).contains(wanted) {
            assert!(
                stream.read_buf(&mut seen).await.expect("readable") > 0,
                "the stream ended"
            );
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(120), reading).await;
    in_time.unwrap_or_else(|_| panic!("{wanted} did not come"));
}

/// A socket that is closed with unread bytes in it takes the rest of a long response from the client.
#[tokio::test]
async fn a_request_is_read_whole_before_its_response() {
    let one = One::start().await;
    let at = one.address;
    for key in ["YQ==", "Yg==", "Yw==", "ZA=="] {
        let value = "AAAA".repeat(300_000);
        let put = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        assert_eq!(post(at, "/v3/kv/put", &put).await.0, 200);
    }
    for (method, path, expected) in [
        ("POST", "/v3/maintenance/snapshot", 200),
        ("PUT", "/v3/kv/range", 501),
        ("POST", "/v3", 307),
        ("OPTIONS", "/v3/kv/range", 200),
        ("POST", "/version", 405),
        ("POST", "/debug/vars", 405),
        ("POST", "/bogus", 404),
    ] {
        let mut stream = TcpStream::connect(at).await.expect("a connection");
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\ncontent-length: 2\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("sent");
        let early = tokio::time::timeout(Duration::from_millis(100), stream.readable()).await;
        assert!(
            early.is_err(),
            "{method} {path} is answered before its body is there"
        );
        stream.write_all(b"{}").await.expect("sent");
        assert_eq!(receive_http(stream).await.0, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn pages_have_etcds_content() {
    let one = One::start().await;
    let at = one.address;
    let version = r#"{"etcdserver":"3.6.6","etcdcluster":"3.6.0","storage":"3.6.0"}"#;
    for (method, path, status, said) in [
        ("GET", "/version", 200, version),
        ("GET", "/health", 200, r#"{"health":"true","reason":""}"#),
        (
            "GET",
            "/health?serializable=true",
            200,
            r#"{"health":"true","reason":""}"#,
        ),
        ("GET", "/livez", 200, "ok\n"),
        (
            "GET",
            "/readyz?verbose&exclude=non_learner",
            200,
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n",
        ),
        (
            "GET",
            "/readyz/linearizable_read?verbose",
            200,
            "[+]linearizable_read ok\nok\n",
        ),
        ("GET", "/readyz/nope", 404, "404 page not found\n"),
        ("GET", "/nope", 404, "404 page not found\n"),
        ("GET", "/", 404, "404 page not found\n"),
        ("POST", "/health", 405, "Method Not Allowed\n"),
        ("POST", "/debug/vars", 405, "Method Not Allowed\n"),
        ("OPTIONS", "/v3/kv/range", 200, ""),
    ] {
        assert_eq!(
            http(at, method, path, "").await,
            (status, said.to_owned()),
            "{method} {path}"
        );
    }
    let raised = post(
        at,
        "/v3/maintenance/alarm",
        r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"7"}"#,
    )
    .await;
    assert_eq!(raised.0, 200);
    let (status, said) = http(at, "GET", "/health", "").await;
    assert_eq!(
        (status, said.trim_end()),
        (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#)
    );
    assert_eq!(http(at, "GET", "/health?exclude=NOSPACE", "").await.0, 200);
    let encoded = "/health?exclude=CORRUPT&ex%63lude=NO%53PACE";
    assert_eq!(http(at, "GET", encoded, "").await.0, 200);
}
