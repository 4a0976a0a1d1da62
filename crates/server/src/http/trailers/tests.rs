use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Mutex;

use axum::body::Body;
use axum::http::{Request, Response};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::LenientTrailers;

/// A body that would be changed if it were taken for a request, for the chunks of one, or for a trailer.
const DECOY: &str = "\n0\r\na: 1\n\nPUT / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n0\r\na: 1\n\r\n\r\n";
const CHUNKED: &str = "PUT / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
const NEXT: &str = "PUT / HTTP/1.1\r\ncontent-length: 4\r\n\r\nnext";

/// Sends the input in pieces of this size. Returns each request that hyper received whole, as its body followed by
/// the values of its trailer. The client never closes, so this also requires the server to end the connection.
async fn received(input: &str, piece: usize) -> Vec<String> {
    let (client, server) = duplex(piece);
    let requests = Mutex::new(Vec::new());
    let service = service_fn(async |request: Request<Incoming>| {
        let Ok(body) = request.into_body().collect().await else {
            return Ok(Response::builder().status(400).body(Body::empty()).unwrap());
        };
        let values = body.trailers().into_iter().flat_map(|fields| fields.values());
        let values: String = values.map(|value| value.to_str().unwrap()).collect();
        // The connection must outlast a response that is not ready at once.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let body = String::from_utf8(body.to_bytes().into()).unwrap();
        requests.lock().unwrap().push(body + &values);
        Ok::<_, Infallible>(Response::new(Body::empty()))
    });
    let serving = async {
        let (io, mut last_request) = LenientTrailers::new(server);
        let mut connection = pin!(http1::Builder::new().serve_connection(TokioIo::new(io), service));
        tokio::select! {
            ended = &mut connection => return ended,
            () = poll_fn(|cx| last_request.poll_begun(cx)) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    let (mut reader, mut writer) = tokio::io::split(client);
    let mut responses = String::new();
    let exchange = async {
        tokio::join!(
            serving,
            writer.write_all(input.as_bytes()),
            reader.read_to_string(&mut responses),
        )
    };
    // The clock is paused, so this expires only if nothing can make progress.
    let ended = tokio::time::timeout(std::time::Duration::from_hours(1), exchange).await;
    assert!(ended.is_ok(), "the connection stays open: {input:?}");
    let requests = requests.into_inner().unwrap();
    assert_eq!(
        responses.matches("HTTP/1.1 200").count(),
        requests.len(),
        "{input:?}"
    );
    requests
}

async fn expect(input: &str, expected: &[&str]) {
    for piece in [1, 2, 3, 7, 64, 1 << 16] {
        assert_eq!(
            received(input, piece).await,
            expected,
            "{input:?} in pieces of {piece}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_with_a_bare_line_feed_is_served_with_its_trailer_and_is_the_last() {
    for (trailer, values) in [
        ("\n", ""),
        ("\n\r\n\r\n", ""),
        ("a: 1\n\n", "1"),
        ("a: 1\n\r\n", "1"),
        ("a: 1\n\r\n\r\n", "1"),
        ("a: 1\r\n\n", "1"),
        ("a: 1\na: 2\r\na: 3\r\n\r\n", "123"),
        ("a: 1\na: 2\n\r\na: 3\r\n\r\n", "12"),
    ] {
        let input = format!("{CHUNKED}1\r\nx\r\n0\r\n{trailer}{NEXT}");
        expect(&input, &[&format!("x{values}")]).await;
    }
}

/// The bare line feed is found only if each earlier request was followed to its exact end.
#[tokio::test(start_paused = true)]
async fn every_framing_that_hyper_accepts_is_followed_and_no_body_changes() {
    let length = DECOY.len();
    let chunks = format!("{length:x}\r\n{DECOY}\r\n0\r\n\r\n");
    let two_chunks =
        format!("00{length:X} \t;a=1\r\n{DECOY}\r\n{length:x};5\r\n{DECOY}\r\n00;f\r\na: \r\nb:\r\n\r\n");
    let twice = DECOY.repeat(2);
    for (fields, sent, body) in [
        (String::new(), "", ""),
        ("content-length: 0\r\n".into(), "", ""),
        (format!("content-length: {length}\r\n"), DECOY, DECOY),
        (
            format!("c: 1\r\nCONTENT-Length:\t 00{length} \r\nt: 2\r\n"),
            DECOY,
            DECOY,
        ),
        (format!("content-length:{length}\r\n").repeat(2), DECOY, DECOY),
        (
            "content-length-2: 9\r\nx-content-length: 9\r\ncontent: 9\r\n".into(),
            "",
            "",
        ),
        (
            "transfer-encodings: chunked\r\na: transfer-encoding: chunked\r\n".into(),
            "",
            "",
        ),
        ("transfer-encoding: chunked\r\n".into(), &chunks, DECOY),
        ("Transfer-ENCODING:gzip, Chunked\r\n".into(), &two_chunks, &twice),
    ] {
        for (before, line_end) in [("", "\r\n"), ("\r\n\n", "\r\n"), ("", "\n")] {
            let head = format!("PUT / HTTP/1.1\r\n{fields}\r\n").replace("\r\n", line_end);
            let request = format!("{before}{head}{sent}");
            let input =
                format!("{NEXT}{request}{CHUNKED}0\r\n\r\n{request}{CHUNKED}0\r\na: 1\n\r\n\r\n{NEXT}");
            expect(&input, &["next", body, "", body, "1"]).await;
        }
    }
    // hyper ends the connection after a request with both fields.
    let (length, encoding) = ("content-length: 9\r\n", "transfer-encoding: chunked\r\n");
    for fields in [[length, encoding].concat(), [encoding, length].concat()] {
        let chunks = chunks.strip_suffix("\r\n").unwrap();
        let input = format!("PUT / HTTP/1.1\r\n{fields}\r\n{chunks}a: 1\n\n");
        expect(&input, &[&format!("{DECOY}1")]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_bare_line_feed_elsewhere_in_a_chunked_body_is_refused() {
    for chunks in [
        "1\nx\r\n0\r\n\n",
        "1;a\nx\r\n0\r\n\n",
        "1\r\nx\n0\r\n\n",
        "1\r\nx\r\n0\n\n",
        "1\r\nx\r\n\r\n\n",
        "fffffffffffffffff\r\n0\r\n\n",
    ] {
        expect(&format!("{CHUNKED}{chunks}{NEXT}"), &[]).await;
    }
}

const BAD: &str = "0\r\na: 1\n\r\n";

#[tokio::test]
async fn input_after_a_corrected_trailer_is_discarded() {
    let input = format!("{CHUNKED}{BAD}{}", NEXT.repeat(100));
    let (mut io, mut last_request) = LenientTrailers::new(input.as_bytes());
    let mut read = String::new();
    tokio::select! {
        ended = io.read_to_string(&mut read) => assert_eq!(ended.unwrap(), read.len()),
        () = poll_fn(|cx| last_request.poll_begun(cx)).then(|()| pending()) => {}
    }
    assert_eq!(read, format!("{CHUNKED}0\r\na: 1\r\n\r\n"));
}

#[tokio::test]
async fn nothing_changes_once_another_protocol_has_the_socket() {
    let input = format!("{CHUNKED}{BAD}{}", DECOY.repeat(100));
    let (mut io, last_request) = LenientTrailers::new(input.as_bytes());
    drop(last_request);
    let mut read = String::new();
    io.read_to_string(&mut read).await.unwrap();
    assert_eq!(read, input);
}
