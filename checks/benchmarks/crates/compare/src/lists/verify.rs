//! Incremental decoders for a range response. They check that it has every expected key, in order and with
//! its whole value, and hold only the part of it that has not been decoded yet.

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf, BytesMut};
use prost::Message;
use prost::encoding::decode_varint;
use quorate_proto::etcdserverpb::RangeResponse;
use serde::Deserialize;

use crate::dataset::Dataset;

/// The keys that a list must return, and how many it has returned.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    dataset: Dataset,
    keys: u64,
    seen: u64,
}

impl Expected {
    /// The first `keys` keys of the data set.
    pub fn new(dataset: Dataset, keys: u64) -> Expected {
        Expected {
            dataset,
            keys,
            seen: 0,
        }
    }

    fn next(&mut self, key: &[u8], value_size: usize) -> Result<()> {
        let expected = self.dataset.key(self.seen);
        ensure!(
            key == expected.as_bytes(),
            "expected key {expected}, got {}",
            key.escape_ascii()
        );
        ensure!(
            value_size == self.dataset.value_size,
            "the value of {expected} has {value_size} bytes"
        );
        self.seen += 1;
        Ok(())
    }

    fn finish(self, count: i64, more: bool) -> Result<()> {
        ensure!(self.seen == self.keys, "got {} of {} keys", self.seen, self.keys);
        ensure!(
            u64::try_from(count) == Ok(self.keys),
            "the count is {count}, not {}",
            self.keys
        );
        ensure!(!more, "the response says that there are more keys");
        Ok(())
    }
}

/// Checks the body of a gRPC response.
pub struct GrpcList {
    expected: Expected,
    buffer: BytesMut,
    /// Bytes of the message that are not decoded yet; `None` before its length prefix.
    remaining: Option<usize>,
    /// The fields so far, without the keys.
    response: RangeResponse,
}

impl GrpcList {
    /// A decoder at the start of a body.
    pub fn new(expected: Expected) -> GrpcList {
        GrpcList {
            expected,
            buffer: BytesMut::new(),
            remaining: None,
            response: RangeResponse::default(),
        }
    }

    /// Decodes the next part of the body.
    pub fn feed(&mut self, data: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(data);
        if self.remaining.is_none() && self.buffer.len() >= 5 {
            ensure!(self.buffer.get_u8() == 0, "the message is compressed");
            self.remaining = Some(self.buffer.get_u32() as usize);
        }
        let Some(remaining) = &mut self.remaining else {
            return Ok(());
        };
        // Each field of a protobuf message is a valid message itself.
        while let Some(length) = field_length(&self.buffer)? {
            *remaining = remaining
                .checked_sub(length)
                .context("data after the end of the message")?;
            self.response.merge(self.buffer.split_to(length).freeze())?;
            for kv in self.response.kvs.drain(..) {
                self.expected.next(&kv.key, kv.value.len())?;
            }
        }
        Ok(())
    }

    /// Checks that the list was complete.
    pub fn finish(self) -> Result<()> {
        let is_whole = self.remaining == Some(0) && self.buffer.is_empty();
        ensure!(
            is_whole,
            "the message is truncated after {} keys",
            self.expected.seen
        );
        self.expected.finish(self.response.count, self.response.more)
    }
}

/// The length of the first field, if all of it is in `buffer`. A range response has only varints and
/// length-delimited fields, and both begin with two varints.
fn field_length(buffer: &[u8]) -> Result<Option<usize>> {
    if buffer.iter().filter(|byte| **byte < 0x80).nth(1).is_none() {
        return Ok(None);
    }
    let mut rest = buffer;
    let (tag, number) = (decode_varint(&mut rest)?, decode_varint(&mut rest)?);
    let payload = match tag & 7 {
        0 => 0,
        2 => usize::try_from(number)?,
        other => bail!("unexpected wire type {other}"),
    };
    Ok((payload <= rest.len()).then(|| buffer.len() - rest.len() + payload))
}

/// Checks the body of a response of the JSON gateway.
pub struct JsonList {
    expected: Expected,
    buffer: BytesMut,
    /// The document without the elements of `kvs`.
    outline: Vec<u8>,
    in_kvs: bool,
}

#[derive(Deserialize)]
struct JsonKeyValue<'a> {
    key: &'a str,
    value: &'a str,
}

#[derive(Deserialize)]
struct JsonOutline {
    count: String,
    #[serde(default)]
    more: bool,
}

impl JsonList {
    /// A decoder at the start of a body.
    pub fn new(expected: Expected) -> JsonList {
        JsonList {
            expected,
            buffer: BytesMut::new(),
            outline: Vec::new(),
            in_kvs: false,
        }
    }

    /// Decodes the next part of the body.
    pub fn feed(&mut self, data: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(data);
        while let Some(&byte) = self.buffer.first() {
            // `kvs` is the only array, and no string of the response contains a bracket.
            if !self.in_kvs || byte == b']' {
                self.in_kvs = byte == b'[';
                self.outline.push(self.buffer.get_u8());
                continue;
            }
            let separator = usize::from(self.expected.seen > 0);
            ensure!(
                separator == 0 || byte == b',',
                "no comma after {} keys",
                self.expected.seen
            );
            let mut elements =
                serde_json::Deserializer::from_slice(&self.buffer[separator..]).into_iter::<JsonKeyValue>();
            let kv = match elements.next() {
                Some(Ok(kv)) => kv,
                Some(Err(error)) if !error.is_eof() => return Err(error.into()),
                _ => break,
            };
            let value_size = kv.value.trim_end_matches('=').len() * 3 / 4;
            self.expected.next(&BASE64_STANDARD.decode(kv.key)?, value_size)?;
            let length = separator + elements.byte_offset();
            self.buffer.advance(length);
        }
        Ok(())
    }

    /// Checks that the list was complete.
    pub fn finish(self) -> Result<()> {
        let outline: JsonOutline = serde_json::from_slice(&self.outline)
            .with_context(|| format!("the document is incomplete after {} keys", self.expected.seen))?;
        self.expected.finish(outline.count.parse()?, outline.more)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    fn response() -> RangeResponse {
        let kv = |number| KeyValue {
            key: Dataset::DEFAULT.key(number).into(),
            value: Dataset::DEFAULT.value().into(),
            ..KeyValue::default()
        };
        RangeResponse {
            header: Some(Default::default()),
            kvs: (0..3).map(kv).collect(),
            count: 3,
            more: false,
        }
    }

    fn grpc_body(response: &RangeResponse) -> Vec<u8> {
        let message = response.encode_to_vec();
        [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()
    }

    fn json_body(response: &RangeResponse) -> Vec<u8> {
        let kv = |kv: &KeyValue| {
            let [key, value] = [&kv.key, &kv.value].map(|bytes| BASE64_STANDARD.encode(bytes));
            serde_json::json!({"key": key, "value": value, "version": "1"})
        };
        let kvs: Vec<_> = response.kvs.iter().map(kv).collect();
        let count = response.count.to_string();
        let document = serde_json::json!({"header": {}, "kvs": kvs, "count": count, "more": response.more});
        document.to_string().into_bytes()
    }

    fn check_grpc(body: &[u8], chunk: usize) -> Result<()> {
        let mut list = GrpcList::new(Expected::new(Dataset::DEFAULT, 3));
        body.chunks(chunk).try_for_each(|data| list.feed(data))?;
        list.finish()
    }

    fn check_json(body: &[u8], chunk: usize) -> Result<()> {
        let mut list = JsonList::new(Expected::new(Dataset::DEFAULT, 3));
        body.chunks(chunk).try_for_each(|data| list.feed(data))?;
        list.finish()
    }

    #[test]
    fn a_complete_list_passes_in_chunks_of_any_size() {
        for chunk in [1, 2, 7, 300, 10_000] {
            check_grpc(&grpc_body(&response()), chunk).expect("complete");
            check_json(&json_body(&response()), chunk).expect("complete");
        }
    }

    #[test]
    fn every_truncation_fails() {
        let (grpc, json) = (grpc_body(&response()), json_body(&response()));
        assert!((0..grpc.len()).all(|end| check_grpc(&grpc[..end], 100).is_err()));
        assert!((0..json.len()).all(|end| check_json(&json[..end], 100).is_err()));
    }

    #[test]
    fn wrong_contents_fail() {
        let faults: [fn(&mut RangeResponse); 5] = [
            |response| response.kvs.truncate(2),
            |response| response.kvs.swap(0, 1),
            |response| response.kvs[1].value.truncate(255),
            |response| response.count = 4,
            |response| response.more = true,
        ];
        for fault in faults {
            let mut response = response();
            fault(&mut response);
            assert!(check_grpc(&grpc_body(&response), 100).is_err());
            assert!(check_json(&json_body(&response), 100).is_err());
        }
    }
}
