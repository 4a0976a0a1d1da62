//! Encodes a streamed response as one gRPC message, byte for byte as `prost` encodes the whole. Every nested
//! message is preceded by its length, so the parts are measured first.

use std::collections::VecDeque;

use prost::encoding::{WireType, bool, encode_key, encode_varint, encoded_len_varint, int64, message};
use quorate_kv::{KeyValue, Operation, Part, convert};
use quorate_member::Encoder;
use quorate_proto::etcdserverpb::ResponseHeader;

use super::unary::PREFIX;

/// The field `responses` of a `TxnResponse`.
const RESPONSES: u32 = 3;

pub(super) struct GrpcEncoder {
    header: ResponseHeader,
    /// The length of each operation's message, in the order in which they begin.
    lengths: VecDeque<usize>,
    /// The operations that have begun and not ended, each with its index in `lengths` while it is measured.
    open: Vec<(Operation, usize)>,
    total: Option<usize>,
}

impl GrpcEncoder {
    /// `header` is that of the response, except for its revision.
    pub fn new(header: ResponseHeader) -> GrpcEncoder {
        GrpcEncoder {
            header,
            lengths: VecDeque::new(),
            open: Vec::new(),
            total: None,
        }
    }

    /// Encodes the fields that precede the keys or nested operations.
    fn head(&self, operation: Operation, revision: i64, out: &mut Vec<u8>) {
        let header = header_of(self.header, operation, revision, self.open.is_empty());
        message::encode(1, &header, out);
        match operation {
            Operation::DeleteRange { deleted } if deleted != 0 => int64::encode(2, &deleted, out),
            Operation::Txn { succeeded: true } => bool::encode(2, &true, out),
            _ => {}
        }
    }

    fn current(&self) -> (Operation, usize) {
        *self.open.last().expect("an operation has begun")
    }
}

/// The header of an operation. As in etcd, a nested one has only the revision, and a nested transaction not even that.
pub(crate) fn header_of(
    outer: ResponseHeader,
    operation: Operation,
    revision: i64,
    is_outer: bool,
) -> ResponseHeader {
    match operation {
        _ if is_outer => ResponseHeader { revision, ..outer },
        Operation::Txn { .. } => ResponseHeader::default(),
        _ => ResponseHeader {
            revision,
            ..ResponseHeader::default()
        },
    }
}

/// Encodes the fields that follow the keys.
fn tail(more: bool, count: i64, out: &mut Vec<u8>) {
    if more {
        bool::encode(3, &more, out);
    }
    if count != 0 {
        int64::encode(4, &count, out);
    }
}

/// The length of a field with a number below 16 and `length` bytes of content.
fn field_length(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// The length of a key's message. Converting the key to measure it would share its buffers, which allocates.
fn key_length(kv: &KeyValue) -> usize {
    let bytes = [&kv.key, &kv.value].into_iter().filter(|bytes| !bytes.is_empty());
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
    let numbers = numbers.iter().filter(|number| **number != 0);
    bytes.map(|bytes| field_length(bytes.len())).sum::<usize>()
        + numbers.map(|number| int64::encoded_len(1, number)).sum::<usize>()
}

fn begin_field(number: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

impl Encoder for GrpcEncoder {
    const MEASURES: bool = true;

    fn measure(&mut self, part: &Part) {
        let mut fields = Vec::new();
        match *part {
            Part::Begin { operation, revision } => {
                self.head(operation, revision, &mut fields);
                self.open.push((operation, self.lengths.len()));
                self.lengths.push_back(fields.len());
            }
            Part::Keys(ref kvs) => {
                let (_, at) = self.current();
                self.lengths[at] += kvs.iter().map(|kv| field_length(key_length(kv))).sum::<usize>();
            }
            Part::End { more, count } => {
                tail(more, count, &mut fields);
                let (_, at) = self.current();
                self.lengths[at] += fields.len();
                self.open.pop();
                match self.open.last() {
                    Some(&(_, outer)) => self.lengths[outer] += field_length(field_length(self.lengths[at])),
                    None => self.total = Some(PREFIX + self.lengths[at]),
                }
            }
        }
    }

    fn length(&self) -> Option<usize> {
        self.total
    }

    fn begin(&mut self, operation: Operation, revision: i64, out: &mut Vec<u8>) {
        let length = self.lengths.pop_front().expect("the operation was measured");
        if self.open.is_empty() {
            // The caller refuses a message whose length has no prefix.
            out.extend(super::unary::prefix(length).unwrap_or_default());
        } else {
            let variant = match operation {
                Operation::Range => 1,
                Operation::Put => 2,
                Operation::DeleteRange { .. } => 3,
                Operation::Txn { .. } => 4,
            };
            begin_field(RESPONSES, field_length(length), out);
            begin_field(variant, length, out);
        }
        self.head(operation, revision, out);
        self.open.push((operation, 0));
    }

    fn key(&mut self, kv: KeyValue, out: &mut Vec<u8>) {
        let is_delete = matches!(self.current().0, Operation::DeleteRange { .. });
        out.reserve(field_length(key_length(&kv)));
        message::encode(if is_delete { 3 } else { 2 }, &convert::key_value(kv), out);
    }

    fn end(&mut self, more: bool, count: i64, out: &mut Vec<u8>) {
        tail(more, count, out);
        self.open.pop();
    }
}
