//! A record in a key on a server with etcd's API.

use std::io;

use bytes::Bytes;
use quorate_client::{Call, Cluster, Fault};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use tonic::Code;

/// A key's version is its content. A revision would recur if the server were restored from a backup.
fn version_of(content: &[u8]) -> String {
    String::from_utf8_lossy(content).into_owned()
}

pub(crate) async fn read(server: &Cluster, key: Bytes) -> io::Result<Option<(Bytes, String)>> {
    let request = &RangeRequest {
        key,
        ..RangeRequest::default()
    };
    let send = |connection| async move { KvClient::new(connection).range(request.clone()).await };
    let response = server.call_at(&server.endpoints()[0], Call::Read, send).await;
    let found = response.map_err(io_error)?.into_inner().kvs.pop();
    Ok(found.map(|kv| (kv.value.clone(), version_of(&kv.value))))
}

pub(crate) async fn write(
    server: &Cluster,
    key: Bytes,
    expected: Option<String>,
    value: Bytes,
) -> io::Result<Option<String>> {
    let version = version_of(&value);
    let (target, expected) = match expected {
        Some(content) => (CompareTarget::Value, TargetUnion::Value(content.into())),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let request = &TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: key.clone(),
            target_union: Some(expected),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key,
                value,
                ..PutRequest::default()
            })),
        }],
        failure: Vec::new(),
    };
    let send = |connection| async move { KvClient::new(connection).txn(request.clone()).await };
    let response = server.call_at(&server.endpoints()[0], Call::Write, send).await;
    Ok(response
        .map_err(io_error)?
        .into_inner()
        .succeeded
        .then_some(version))
}

fn io_error(fault: Fault) -> io::Error {
    match &fault {
        Fault::Status(status) if status.code() == Code::PermissionDenied => {
            io::Error::new(io::ErrorKind::PermissionDenied, fault)
        }
        _ => io::Error::other(fault),
    }
}
