use http_body_util::Full;
use hyper::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::*;

/// A bucket on loopback in which every object has `size` bytes.
async fn bucket(size: usize) -> AmazonS3 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let variables = [
        ("AWS_ACCESS_KEY_ID".into(), "dummy".into()),
        ("AWS_SECRET_ACCESS_KEY".into(), "dummy".into()),
        (
            "AWS_ENDPOINT".into(),
            format!("http://{}", listener.local_addr().unwrap()),
        ),
    ];
    let service = service_fn(move |_| async move {
        Response::builder()
            .header("etag", "1")
            .header("last-modified", "Thu, 24 Dec 2026 18:00:00 GMT")
            .body(Full::<Bytes>::from(vec![7; size]))
    });
    tokio::spawn(async move {
        let socket = TokioIo::new(listener.accept().await.unwrap().0);
        http1::Builder::new().serve_connection(socket, service).await
    });
    s3::open_without_retries("bucket", &variables).unwrap()
}

#[tokio::test]
async fn an_object_that_is_too_large_for_a_record_is_not_downloaded() {
    for (size, downloaded) in [(4096, 4096), (4097, 0)] {
        let read = read_object(&bucket(size).await, &"a".into()).await.unwrap();
        assert_eq!(read, Some((vec![7; downloaded].into(), "1".to_owned())));
    }
}

/// The names are invalid, so no new client can be made from the environment.
#[tokio::test]
async fn a_client_is_reused_only_for_its_own_bucket() {
    let clients = Clients {
        credentials: Credentials::default(),
        bucket: Some(("one bucket".to_owned(), bucket(0).await)).into(),
    };
    assert!(clients.bucket("one bucket").is_ok());
    assert!(clients.bucket("another bucket").is_err());
}
