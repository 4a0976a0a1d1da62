//! Decodes the JSON gateway's requests. A request that is accepted must survive encoding. A streamed body must
//! yield the same requests however it is split into chunks.
//!
//! Input: a byte that selects the request type, the size of a chunk, and the text.
#![no_main]

#[allow(dead_code)]
#[path = "../../../../../crates/etcd/src/gateway/body.rs"]
mod body;
/// What `body` imports from its own crate.
mod errors {
    pub fn message_too_long(_limit: usize) -> tonic::Status {
        tonic::Status::resource_exhausted("too long")
    }
}

use std::convert::Infallible;
use std::fmt::Debug;

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use libfuzzer_sys::fuzz_target;
use prost::{Message, Name};
use prost_reflect::{Kind, MessageDescriptor};
use quorate_fuzz::{block_on, seed};
use quorate_proto::{etcdserverpb as pb, json};
use serde_json::{Value, json};
use tokio_stream::StreamExt;

/// Together these have every kind of field that a request can have. A transaction nests the key requests.
const REQUESTS: [RequestType; 5] = [
    RequestType::of::<pb::TxnRequest>(),
    RequestType::of::<pb::WatchRequest>(),
    RequestType::of::<pb::MemberUpdateRequest>(),
    RequestType::of::<pb::AuthRoleGrantPermissionRequest>(),
    RequestType::of::<pb::LeaseKeepAliveRequest>(),
];

struct RequestType {
    descriptor: fn() -> MessageDescriptor,
    check: fn(&[u8], usize),
}

impl RequestType {
    const fn of<M: Message + Name + Default + PartialEq + Debug + 'static>() -> RequestType {
        RequestType {
            descriptor: || prost_reflect::ReflectMessage::descriptor(&json::dynamic(&M::default())),
            check: check::<M>,
        }
    }
}

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    if let [kind, size, text @ ..] = input {
        (REQUESTS[usize::from(*kind) % REQUESTS.len()].check)(text, 1 + usize::from(*size));
    }
});

fn check<M: Message + Name + Default + PartialEq + Debug + 'static>(text: &[u8], size: usize) {
    let requests = stream::<M>(text, text.len().max(1));
    if let Some(first) = requests.first() {
        assert_eq!(
            json::decode::<M>(text).as_ref(),
            Ok(first),
            "a unary call reads the first value"
        );
    }
    let unary = json::decode::<M>(text).ok().filter(|_| requests.is_empty());
    for request in requests.iter().chain(&unary) {
        assert_eq!(json::decode::<M>(&json::encode(request)).as_ref(), Ok(request));
    }
    assert_eq!(stream::<M>(text, size), requests);
}

/// Returns the requests in a body up to its end or the first error. Whether an invalid value at the end is
/// reported or taken for incomplete depends on the chunks, so errors are not compared.
fn stream<M: Message + Name + Default + 'static>(text: &[u8], size: usize) -> Vec<M> {
    let frame = |chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk)));
    let frames: Vec<_> = text.chunks(size).map(frame).collect();
    let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
    block_on(async {
        body::messages(body, text.len())
            .map_while(Result::ok)
            .collect()
            .await
    })
}

fn write_seeds() {
    for (kind, request) in (0..).zip(REQUESTS) {
        for variant in 0..5 {
            let text = example(&(request.descriptor)(), variant, 3);
            seed(&[kind, 7], &[format!("{text}\n{{\"x\\\"}}\":[1e2,null]}}")]);
        }
    }
}

/// A message with all its fields, since the fuzzer cannot guess their names. `variant` selects in each oneof.
fn example(message: &MessageDescriptor, variant: usize, depth: usize) -> Value {
    let mut object = json!({});
    for field in message.fields() {
        if let Some(oneof) = field.containing_oneof()
            && oneof.fields().nth(variant % oneof.fields().len()).as_ref() != Some(&field)
        {
            continue;
        }
        let value = match field.kind() {
            Kind::Message(_) if depth == 1 => continue,
            Kind::Message(inner) => example(&inner, variant, depth - 1),
            Kind::Enum(names) => json!(names.values().last().expect("a value").name()),
            Kind::Bool => json!(true),
            Kind::Bytes | Kind::String => json!("a2V5MQ=="),
            _ if variant.is_multiple_of(2) => json!("12"),
            _ => json!(1.2e1),
        };
        object[field.name()] = if field.is_list() { json!([value]) } else { value };
    }
    object
}
