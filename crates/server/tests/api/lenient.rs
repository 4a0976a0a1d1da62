//! Requests that violate their protocol, but that earlier releases served.

use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use quorate_proto::etcdserverpb as pb;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Status};

use crate::memory::framed;
use crate::support::{One, channel, http, in_time};

/// Sends a request in pieces of this size, and returns the call's status.
async fn call(one: &One, path: &str, bytes: &[u8], size: usize) -> Code {
    let pieces: Vec<_> = bytes.chunks(size).map(Bytes::copy_from_slice).collect();
    let frames = pieces
        .into_iter()
        .map(|piece| Ok::<_, Status>(Frame::data(piece)));
    let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
    let request = http::Request::post(path).header("content-type", "application/grpc");
    let mut channel = channel(one.address).await;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let response = in_time(channel.call(request.body(body).unwrap())).await.unwrap();
    let (head, body) = response.into_parts();
    let body = in_time(body.collect()).await.unwrap();
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    status.expect("a status").code()
}

#[tokio::test]
async fn a_call_that_takes_one_message_ignores_the_next() {
    const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    let one = One::start().await;
    let grant = |id| framed(&pb::LeaseGrantRequest { ttl: 3600, id });
    for (id, size) in [(1, 1), (2, 7), (3, 100)] {
        let two = [grant(id), grant(9)].concat();
        assert_eq!(call(&one, GRANT, &two, size).await, Code::Ok, "{size}");
    }
    assert_eq!(call(&one, GRANT, &grant(4)[..6], 100).await, Code::Internal);
    let (_, leases) = http(one.address, "POST", "/v3/lease/leases", "{}").await;
    let leases: serde_json::Value = serde_json::from_str(&leases).unwrap();
    let leases = leases["leases"].as_array().unwrap().iter();
    let mut ids: Vec<_> = leases.map(|lease| lease["ID"].as_str().unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, ["1", "2", "3"]);

    let empty = framed(&pb::SnapshotRequest::default()).repeat(2);
    let snapshot = call(&one, "/etcdserverpb.Maintenance/Snapshot", &empty, 100);
    assert_eq!(snapshot.await, Code::Ok);
}
