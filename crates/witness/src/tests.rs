use std::collections::VecDeque;

use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::*;

const NO_KEY: &str = "<Error><Code>NoSuchKey</Code></Error>";
const NO_BUCKET: &str = "<Error><Code>NoSuchBucket</Code></Error>";
const OLD: &str = "\"old\"";
const NEW: &str = "\"new\"";
const QUOTED: &str = "PUT \"old\"";
const BARE: &str = "PUT old";

/// The expected method and `If-Match`, the status of the response, and its body, which is also its ETag.
type Exchange = (&'static str, u16, &'static str);

/// A bucket on loopback that follows a script.
struct Scripted {
    bucket: Arc<Bucket>,
    script: Arc<Mutex<VecDeque<Exchange>>>,
}

impl Scripted {
    async fn new() -> Scripted {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let variables = [
            ("AWS_ACCESS_KEY_ID".into(), "dummy".into()),
            ("AWS_SECRET_ACCESS_KEY".into(), "dummy".into()),
            (
                "AWS_ENDPOINT".into(),
                format!("http://{}", listener.local_addr().unwrap()),
            ),
        ];
        let script = Arc::<Mutex<VecDeque<Exchange>>>::default();
        let remaining = script.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            // A panic poisons the lock, which fails the test.
            let mut remaining = remaining.lock().unwrap();
            let (expected, status, body) = remaining.pop_front().expect("no further request");
            let tag = request
                .headers()
                .get("if-match")
                .map_or("", |it| it.to_str().unwrap());
            assert_eq!(format!("{} {tag}", request.method()).trim(), expected);
            let closes = request.headers().contains_key("connection");
            assert_eq!(closes, request.method() == "PUT");
            async move {
                request.into_body().collect().await.unwrap();
                Response::builder()
                    .status(status)
                    .header("etag", body)
                    .header("last-modified", "Thu, 24 Dec 2026 18:00:00 GMT")
                    .body(Full::<Bytes>::from(body))
            }
        });
        tokio::spawn(async move {
            loop {
                let socket = TokioIo::new(listener.accept().await.unwrap().0);
                tokio::spawn(http1::Builder::new().serve_connection(socket, service.clone()));
            }
        });
        let bucket = Arc::new(Bucket::new(
            s3::open_without_retries("bucket", &variables).unwrap(),
        ));
        Scripted { bucket, script }
    }

    /// The size of the content.
    async fn read(&self, status: u16, body: &'static str) -> Result<Option<usize>, io::ErrorKind> {
        self.script.lock().unwrap().push_back(("GET", status, body));
        let found = self
            .bucket
            .read(&"a".into())
            .await
            .map_err(|error| error.kind())?;
        Ok(found.map(|(content, _)| content.len()))
    }

    /// Whether `OLD` is replaced, or `None` after an error.
    async fn replace(&self, script: &[Exchange]) -> Option<bool> {
        self.script.lock().unwrap().extend(script);
        let written = self.bucket.write(&"a".into(), Some(OLD.into()), "x".into()).await;
        assert!(self.script.lock().unwrap().is_empty(), "{script:?}");
        Some(
            written
                .ok()?
                .inspect(|version| assert_eq!(version, NEW))
                .is_some(),
        )
    }
}

#[tokio::test]
async fn an_object_that_is_too_large_for_a_record_is_not_downloaded() {
    for (size, downloaded) in [(4096, 4096), (4097, 0)] {
        let read = Scripted::new().await.read(200, "x".repeat(size).leak()).await;
        assert_eq!(read, Ok(Some(downloaded)));
    }
}

#[tokio::test]
async fn another_404_is_an_error_if_the_store_sends_no_such_key() {
    let s3 = Scripted::new().await;
    assert_eq!(s3.read(404, NO_KEY).await, Ok(None));
    assert_eq!(s3.read(403, "").await, Err(io::ErrorKind::PermissionDenied));
    assert_eq!(s3.replace(&[(QUOTED, 404, NO_KEY)]).await, Some(false));
    for body in ["", "404 page not found", NO_BUCKET] {
        assert_eq!(s3.read(404, body).await, Err(io::ErrorKind::Other));
        let put = (QUOTED, 404, body);
        assert_eq!(s3.replace(&[put, ("GET", 404, body)]).await, None);
        assert_eq!(s3.replace(&[put, ("GET", 200, OLD)]).await, None);
        assert_eq!(s3.replace(&[put, ("GET", 404, NO_KEY)]).await, Some(false));
    }
}

#[tokio::test]
async fn a_store_may_omit_no_such_key() {
    let s3 = Scripted::new().await;
    for body in ["", "<Error><Code>NotFound</Code></Error>"] {
        assert_eq!(s3.read(404, body).await, Ok(None));
        let put = (QUOTED, 404, body);
        assert_eq!(s3.replace(&[put, ("GET", 404, body)]).await, Some(false));
        assert_eq!(s3.replace(&[put, ("GET", 200, OLD)]).await, None);
    }
    assert_eq!(s3.read(404, NO_BUCKET).await, Err(io::ErrorKind::Other));
    // If those came from a proxy, the creation fails, so the record keeps its vote.
    s3.script.lock().unwrap().push_back(("PUT", 404, ""));
    assert!(s3.bucket.write(&"a".into(), None, "x".into()).await.is_err());
}

#[tokio::test]
async fn a_match_on_a_missing_key_says_nothing_about_quotes() {
    let (ceph, unused) = (Scripted::new().await, object::UNUSED_TAG);
    let put: Exchange = (format!("PUT {unused}").leak(), 200, OLD);
    ceph.script.lock().unwrap().push_back(put);
    ceph.bucket
        .write(&"a".into(), Some(unused.into()), "x".into())
        .await
        .unwrap();
    let script = [(QUOTED, 412, ""), ("GET", 200, OLD), (BARE, 200, NEW)];
    assert_eq!(ceph.replace(&script).await, Some(true));
}

#[tokio::test]
async fn an_etag_loses_its_quotes_only_where_the_current_one_was_refused() {
    let (s3, refused) = (Scripted::new().await, (QUOTED, 412, ""));
    assert_eq!(s3.replace(&[(QUOTED, 409, "")]).await, Some(false));
    assert_eq!(s3.replace(&[refused, ("GET", 200, NEW)]).await, Some(false));
    assert_eq!(s3.replace(&[(QUOTED, 200, NEW)]).await, Some(true));
    assert_eq!(s3.replace(&[refused]).await, Some(false));

    let (ceph, current) = (Scripted::new().await, ("GET", 200, OLD));
    assert_eq!(
        ceph.replace(&[refused, current, (BARE, 412, "")]).await,
        Some(false)
    );
    assert_eq!(
        ceph.replace(&[refused, current, (BARE, 200, NEW)]).await,
        Some(true)
    );
    assert_eq!(ceph.replace(&[(BARE, 412, "")]).await, Some(false));
}

#[tokio::test]
async fn only_a_throttled_write_is_repeated_and_only_while_it_can_succeed() {
    let (throttled, current) = ((QUOTED, 429, ""), ("GET", 200, OLD));
    let cases = [
        (vec![throttled, (QUOTED, 200, NEW)], Some(true)),
        (vec![throttled, throttled, ("GET", 200, NEW)], Some(false)),
        (vec![throttled, throttled, current, throttled], None),
        (vec![(QUOTED, 500, "")], None),
    ];
    futures_util::future::join_all(cases.map(|(script, expected)| async move {
        assert_eq!(Scripted::new().await.replace(&script).await, expected);
    }))
    .await;
}

/// The names are invalid, so no new client can be made from the environment.
#[tokio::test]
async fn a_client_is_reused_only_for_its_own_bucket() {
    let clients = Clients {
        credentials: Credentials::default(),
        own_keys: None,
        resolver: Default::default(),
        bucket: Some(("one bucket".to_owned(), Scripted::new().await.bucket)).into(),
    };
    assert!(clients.bucket("one bucket").is_ok());
    assert!(clients.bucket("another bucket").is_err());
}

#[tokio::test]
async fn the_scheme_the_host_and_the_port_of_a_server_must_be_listed() {
    let stores = Stores::new(Credentials {
        servers: vec!["https://LOCALHOST:1".into()],
        ..Credentials::default()
    });
    assert!(stores.clients.server("https://localhost:1".into()).is_ok());
    for other in [
        "http://localhost:1",
        "https://127.0.0.1:1",
        "https://localhost:10",
    ] {
        assert!(stores.clients.server(other.into()).is_err(), "{other}");
    }
}

#[tokio::test]
async fn a_login_goes_to_no_server_that_is_not_listed() {
    let login = Arc::new(Login::with_password("user".into(), "password".into()));
    for (login, is_used) in [(None, true), (Some(login), false)] {
        let stores = Stores::new(Credentials {
            login,
            ..Credentials::default()
        });
        assert_eq!(
            stores.clients.server("http://127.0.0.1:1".into()).is_ok(),
            is_used
        );
    }
}
