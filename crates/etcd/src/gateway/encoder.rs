//! Encodes a streamed response as JSON, byte for byte as [`json::encode`] encodes the whole.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_kv::{KeyValue, Operation, Part};
use quorate_member::Encoder;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::json;

use crate::grpc::header_of;

pub(crate) struct JsonEncoder {
    header: ResponseHeader,
    /// The operations that have begun and not ended, and whether each has a key or a nested operation yet.
    open: Vec<(Operation, bool)>,
}

impl JsonEncoder {
    /// `header` is that of the response, except for its revision.
    pub fn new(header: ResponseHeader) -> JsonEncoder {
        let open = Vec::new();
        JsonEncoder { header, open }
    }

    /// Begins the next item of the current operation. An empty list is omitted, so its name comes only now.
    fn next_item(&mut self, out: &mut Vec<u8>) {
        let (operation, has_items) = self.open.last_mut().expect("an operation has begun");
        let text = match operation {
            _ if *has_items => ",",
            Operation::Range => r#","kvs":["#,
            Operation::Put => r#","prev_kv":"#,
            Operation::DeleteRange { .. } => r#","prev_kvs":["#,
            Operation::Txn { .. } => r#","responses":["#,
        };
        *has_items = true;
        out.extend_from_slice(text.as_bytes());
    }
}

pub(super) fn number(name: &str, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        write!(out, r#","{name}":"{value}""#).expect("a vector takes all bytes");
    }
}

fn base64(before: &str, bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(before.as_bytes());
    append_base64(bytes, out);
    out.push(b'"');
}

pub(super) fn append_base64(bytes: &[u8], out: &mut Vec<u8>) {
    let (start, length) = (out.len(), bytes.len().div_ceil(3) * 4);
    // The fields that follow must not make a vector with a large value grow again.
    out.reserve(length + 128);
    out.resize(start + length, 0);
    BASE64
        .encode_slice(bytes, &mut out[start..])
        .expect("there is room");
}

impl Encoder for JsonEncoder {
    const MEASURES: bool = false;

    fn measure(&mut self, _: &Part) {}

    fn length(&self) -> Option<usize> {
        None
    }

    fn begin(&mut self, operation: Operation, revision: i64, out: &mut Vec<u8>) {
        let is_outer = self.open.is_empty();
        if !is_outer {
            self.next_item(out);
            let variant = match operation {
                Operation::Range => r#"{"response_range":"#,
                Operation::Put => r#"{"response_put":"#,
                Operation::DeleteRange { .. } => r#"{"response_delete_range":"#,
                Operation::Txn { .. } => r#"{"response_txn":"#,
            };
            out.extend_from_slice(variant.as_bytes());
        }
        out.extend_from_slice(br#"{"header":"#);
        out.extend(json::encode(&header_of(
            self.header,
            operation,
            revision,
            is_outer,
        )));
        match operation {
            Operation::DeleteRange { deleted } => number("deleted", deleted, out),
            Operation::Txn { succeeded: true } => out.extend_from_slice(br#","succeeded":true"#),
            _ => {}
        }
        self.open.push((operation, false));
    }

    fn key(&mut self, kv: KeyValue, out: &mut Vec<u8>) {
        self.next_item(out);
        // No key is empty.
        base64(r#"{"key":""#, &kv.key, out);
        number("create_revision", kv.create_revision, out);
        number("mod_revision", kv.mod_revision, out);
        number("version", kv.version, out);
        if !kv.value.is_empty() {
            base64(r#","value":""#, &kv.value, out);
        }
        number("lease", kv.lease, out);
        out.push(b'}');
    }

    fn end(&mut self, more: bool, count: i64, out: &mut Vec<u8>) {
        let (operation, has_items) = self.open.pop().expect("an operation has begun");
        if has_items && operation != Operation::Put {
            out.push(b']');
        }
        if more {
            out.extend_from_slice(br#","more":true"#);
        }
        number("count", count, out);
        out.extend_from_slice(if self.open.is_empty() { b"}" } else { b"}}" });
    }
}
