//! Turns requests and answers from JSON into protobuf and back, for any method of the API by its name. So a
//! request is written once, and serves gRPC, the JSON gateway and the person who reads it.

use std::fmt::Write;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use bytes::Bytes;
use prost_reflect::prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor,
    SerializeOptions, Value as Field,
};
use serde_json::{Value, json};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS)
        .expect("the descriptors that the build wrote are well-formed")
});

/// The full name of a service, such as `etcdserverpb.KV`.
pub fn full_name(service: &str) -> String {
    let package = match service {
        "Lock" => "v3lockpb",
        "Election" => "v3electionpb",
        _ => "etcdserverpb",
    };
    format!("{package}.{service}")
}

/// The method that a name like `KV/Range` means.
fn method(name: &str) -> Result<MethodDescriptor> {
    let (service, method) = name.split_once('/').context("a method is SERVICE/METHOD")?;
    let service = POOL
        .get_service_by_name(&full_name(service))
        .with_context(|| format!("no service {service}"))?;
    let found = service.methods().find(|m| m.name() == method);
    found.with_context(|| format!("no method {name}"))
}

/// All methods of the API but the health check, which etcd's gRPC library answers.
#[cfg(test)]
pub fn methods() -> impl Iterator<Item = String> {
    let services = POOL
        .services()
        .filter(|service| service.parent_file().package_name() != "grpc.health.v1");
    services.flat_map(|service| {
        let name = service.name().to_owned();
        let methods: Vec<String> = service
            .methods()
            .map(|method| format!("{name}/{}", method.name()))
            .collect();
        methods
    })
}

/// A request of a method in protobuf's binary form.
pub fn encode(name: &str, request: &Value) -> Result<Bytes> {
    Ok(message(method(name)?.input(), request)?.encode_to_vec().into())
}

/// A request of a method as JSON, without unset fields.
pub fn decode_request(name: &str, request: Bytes) -> Result<Value> {
    to_json(method(name)?.input(), request)
}

/// An answer of a method as JSON, without unset fields.
pub fn decode(name: &str, answer: Bytes) -> Result<Value> {
    to_json(method(name)?.output(), answer)
}

fn to_json(descriptor: MessageDescriptor, message: Bytes) -> Result<Value> {
    let message = match DynamicMessage::decode(descriptor, message) {
        // etcd nests transactions deeper than this library reads.
        Err(error) if error.to_string().contains("recursion limit") => return Ok(json!("(too deep)")),
        message => message?,
    };
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(true);
    Ok(message.serialize_with_options(serde_json::value::Serializer, &options)?)
}

fn message(descriptor: MessageDescriptor, json: &Value) -> Result<DynamicMessage> {
    let options = DeserializeOptions::new();
    DynamicMessage::deserialize_with_options(descriptor, json, &options).with_context(|| format!("{json}"))
}

/// A request as a person reads it: set fields only, keys and values as text.
pub fn readable(name: &str, request: &Value) -> String {
    let message = method(name).and_then(|method| message(method.input(), request));
    let mut out = String::new();
    match message {
        Ok(message) => write_fields(&mut out, &message),
        // A request with a name in place of a number.
        Err(_) => write!(out, "{request}").expect("a string takes everything"),
    }
    out
}

fn write_fields(out: &mut String, message: &DynamicMessage) {
    for (i, (field, value)) in message.fields().enumerate() {
        out.push_str(if i == 0 { "" } else { ", " });
        out.push_str(field.name());
        out.push_str(": ");
        match (value, field.kind().as_enum()) {
            (Field::EnumNumber(n), Some(kind)) => match kind.get_value(*n) {
                Some(known) => out.push_str(known.name()),
                None => write!(out, "{n}").expect("a string takes everything"),
            },
            _ => write_value(out, value),
        }
    }
}

fn write_value(out: &mut String, value: &Field) {
    match value {
        Field::Bytes(bytes) => {
            write!(out, "\"{}\"", bytes.escape_ascii()).expect("a string takes everything");
        }
        Field::Message(message) => {
            out.push('{');
            write_fields(out, message);
            out.push('}');
        }
        Field::List(items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { ", " });
                write_value(out, item);
            }
            out.push(']');
        }
        Field::EnumNumber(n) => write!(out, "{n}").expect("a string takes everything"),
        Field::String(text) => write!(out, "{text:?}").expect("a string takes everything"),
        other => write!(out, "{other}").expect("a string takes everything"),
    }
}
