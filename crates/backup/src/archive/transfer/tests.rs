//! Transfers to and from a scripted S3 server on loopback.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use quorate_archive::Store;
use quorate_witness::s3;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::super::objects::Objects;
use super::*;

type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// The requests so far, as method and query.
type Log = Arc<Mutex<Vec<(Method, String)>>>;

/// A client whose requests may stall for a second. `answer` returns `None` for the usual reply to an upload.
async fn archive<F>(answer: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static) -> (Archive, Log)
where
    F: Future<Output = Option<Reply>> + Send + 'static,
{
    archive_at("", answer).await
}

async fn archive_at<F>(
    path: &str,
    answer: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
) -> (Archive, Log)
where
    F: Future<Output = Option<Reply>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let log = Log::default();
    let requests = log.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let query = request.uri().query().unwrap_or_default().to_owned();
        requests.lock().unwrap().push((request.method().clone(), query));
        let usual = || reply(200, "<R><UploadId>7</UploadId><ETag>1</ETag></R>");
        let answer = answer(request);
        async move { Ok::<_, Infallible>(answer.await.unwrap_or_else(usual)) }
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service.clone()));
        }
    });
    let store = client(&endpoint, &[("AWS_TIMEOUT", "1s")]).unwrap();
    (Archive::in_bucket(store, path), log)
}

fn reply(status: u16, body: &'static str) -> Reply {
    let response = Response::builder().status(status).header("etag", "1");
    response.body(Full::from(body).boxed_unsync()).unwrap()
}

/// A snapshot of one small chunk. If it is not the last, the sender must be kept.
fn snapshot(is_last: bool) -> (mpsc::Sender<io::Result<Part>>, Receiver<io::Result<Part>>) {
    let (sender, source) = mpsc::channel(1);
    let part = Part {
        bytes: Bytes::from_static(b"database"),
        remaining: 0,
        is_last,
    };
    sender.try_send(Ok(part)).unwrap();
    (sender, source)
}

fn count(log: &Log, method: Method) -> usize {
    log.lock()
        .unwrap()
        .iter()
        .filter(|request| request.0 == method)
        .count()
}

#[tokio::test]
async fn objects_are_deleted_one_at_a_time_only_if_bulk_deletes_fail() {
    for (bulk, single, expected) in [
        (200, 204, (true, 2, 0)),
        (400, 204, (true, 1, 2)),
        (404, 404, (true, 1, 2)),
        (403, 403, (false, 2, 2)),
    ] {
        let (archive, log) = archive(move |request: Request<Incoming>| async move {
            let status = if request.method() == Method::POST {
                bulk
            } else {
                single
            };
            let deleted = "<DeleteResult><Deleted><Key>a</Key></Deleted></DeleteResult>";
            Some(reply(status, if status == 200 { deleted } else { "" }))
        })
        .await;
        let mut succeeds = true;
        for _ in 0..2 {
            succeeds &= Objects(&archive).delete(vec!["a".into()]).await.is_ok();
        }
        let found = (succeeds, count(&log, Method::POST), count(&log, Method::DELETE));
        assert_eq!(found, expected, "{bulk}");
    }
}

#[tokio::test]
async fn a_path_is_kept_as_given_unless_an_earlier_release_has_encoded_it() {
    let old = (
        200,
        "<R><CommonPrefixes><Prefix>z/00000000000000a1/</Prefix></CommonPrefixes></R>",
    );
    let (other, denied) = (
        (
            200,
            "<R><CommonPrefixes><Prefix>z/prod/</Prefix></CommonPrefixes></R>",
        ),
        (403, ""),
    );
    for (encoded, given, is_encoded) in [
        (other, other, false),
        (old, other, true),
        (old, old, false),
        (denied, other, false),
        (old, denied, true),
    ] {
        let answer = move |request: Request<Incoming>| async move {
            let (status, body) = if request.uri().to_string().contains("%25") {
                encoded
            } else {
                given
            };
            Some(reply(status, body))
        };
        let (archive, _) = archive_at("zürich//prod/", answer).await;
        let expected = if is_encoded {
            "z%C3%BCrich/prod/a"
        } else {
            "zürich/prod/a"
        };
        assert_eq!(archive.location("a").await.unwrap().as_ref(), expected);
    }
    let (failing, _) = archive_at("zürich", |_| async { Some(reply(400, "")) }).await;
    assert!(failing.location("a").await.is_err(), "it must not guess");
}

#[tokio::test]
async fn an_object_is_requested_under_its_name_as_given() {
    let answer = async |request: Request<Incoming>| {
        let is_right = request
            .uri()
            .path()
            .ends_with("/z%C3%BCrich/etcd~1%20%C3%A4%2541.db");
        Some(reply(if is_right { 200 } else { 400 }, "database"))
    };
    let (archive, _) = archive_at("zürich", answer).await;
    let (archive, mut content) = (archive.with_exact_path(), Vec::new());
    archive.download("etcd~1 ä%41.db", &mut content).await.unwrap();
    assert_eq!(content, b"database");
}

#[tokio::test]
async fn an_upload_is_aborted_when_a_part_is_refused() {
    let (archive, log) =
        archive(async |request: Request<Incoming>| (request.method() == Method::PUT).then(|| reply(400, "")))
            .await;
    let (pending, mut done) = mpsc::channel(1);
    archive
        .upload("snapshot", snapshot(true).1, pending)
        .await
        .unwrap_err();
    done.recv().await;
    assert!(count(&log, Method::DELETE) > 0, "{log:?}");
}

#[tokio::test]
async fn an_upload_is_aborted_when_its_writer_is_cancelled() {
    let started = Arc::new(tokio::sync::Notify::new());
    let notify = started.clone();
    let (archive, log) = archive(move |request: Request<Incoming>| {
        let notify = notify.clone();
        async move {
            if request.method() == Method::PUT {
                notify.notify_one();
                std::future::pending::<()>().await;
            }
            None
        }
    })
    .await;
    let (pending, mut done) = mpsc::channel(1);
    tokio::select! {
        result = archive.upload("snapshot", snapshot(true).1, pending) => panic!("{result:?}"),
        () = started.notified() => {}
    }
    done.recv().await;
    assert!(count(&log, Method::DELETE) > 0, "{log:?}");
}

#[tokio::test]
async fn a_truncated_snapshot_is_never_completed() {
    let (archive, log) = archive(async |_| None).await;
    let (pending, mut done) = mpsc::channel(1);
    let (_, source) = snapshot(false);
    archive.upload("snapshot", source, pending).await.unwrap_err();
    done.recv().await;
    let completes = |(method, query): &(Method, String)| method == Method::POST && query.contains("uploadId");
    assert!(!log.lock().unwrap().iter().any(completes) && count(&log, Method::DELETE) > 0);
}

#[tokio::test]
async fn an_upload_that_stalls_is_retried() {
    let attempts = Arc::new(Mutex::new(0));
    let (archive, log) = archive(move |request: Request<Incoming>| {
        let mut attempts = attempts.lock().unwrap();
        *attempts += usize::from(request.method() == Method::PUT);
        let stalls = request.method() == Method::PUT && *attempts == 1;
        async move {
            if stalls {
                std::future::pending::<()>().await;
            }
            None
        }
    })
    .await;
    let (pending, _done) = mpsc::channel(1);
    archive
        .upload("snapshot", snapshot(true).1, pending)
        .await
        .unwrap();
    assert!(count(&log, Method::PUT) >= 2 && count(&log, Method::DELETE) == 0);
}

#[tokio::test]
async fn a_download_outlasts_the_timeout_and_resumes_after_a_stall() {
    const LENGTH: u8 = 60;
    const STALL_AT: u8 = 40;
    let (archive, _) = archive(async |request: Request<Incoming>| {
        let range = request
            .headers()
            .get("range")
            .map(|range| range.to_str().unwrap());
        let first = range.map(|range| {
            range["bytes=".len()..]
                .split('-')
                .next()
                .unwrap()
                .parse()
                .unwrap()
        });
        let bytes = stream::iter(first.unwrap_or(0)..LENGTH).then(move |byte| async move {
            if first.is_none() && byte == STALL_AT {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            Ok(Frame::data(Bytes::from(vec![byte])))
        });
        let response = Response::builder()
            .status(if first.is_some() { 206 } else { 200 })
            .header("etag", "1")
            .header("last-modified", "Thu, 24 Dec 2026 18:00:00 GMT")
            .header("content-length", u16::from(LENGTH - first.unwrap_or(0)))
            .header(
                "content-range",
                format!("bytes {}-{}/{LENGTH}", first.unwrap_or(0), LENGTH - 1),
            );
        response.body(StreamBody::new(bytes).boxed_unsync()).ok()
    })
    .await;
    let mut file = Vec::new();
    archive.download("snapshot", &mut file).await.unwrap();
    assert_eq!(file, Vec::from_iter(0..LENGTH));
}

#[test]
fn parts_grow_with_the_snapshot() {
    for database in [0, 1 << 30, 50 << 30, 1 << 40] {
        let part = part_bytes(database) as u64;
        // The checksum may need a part of its own.
        assert!(
            part >= MIN_PART_BYTES && database.div_ceil(part) < MAX_PARTS,
            "{database}"
        );
    }
}

/// A client with dummy credentials. `variables` must not remove the loopback endpoint.
fn client(endpoint: &str, variables: &[(&str, &str)]) -> Result<s3::Bucket, s3::SettingError> {
    let usual = [
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AWS_ENDPOINT", endpoint),
    ];
    let all = usual
        .iter()
        .chain(variables)
        .map(|(name, value)| (name.to_string(), value.to_string()));
    s3::open("bucket", &all.collect::<Vec<_>>())
}
