//! The JSON form of the messages, as etcd 3.6's gateway reads and writes it. The output has snake_case names,
//! no unset fields, 64-bit integers as strings, and bytes as base64. The input may also use camelCase names,
//! numbers or strings for integers, and names or numbers for enums. The server decides which path takes which
//! message.
//!
//! This decoder is as lenient as etcd's gateway. It ignores unknown fields, unknown enum names, and whatever
//! follows the first JSON value. It refuses a field given twice, a fraction for an integer, and a string for
//! a bool.

mod read;

use std::sync::LazyLock;

use prost::{Message, Name};
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use read::MessageReader;
use serde::de::{DeserializeSeed, IgnoredAny};

/// All message types, decoded once from the descriptors of the build.
pub(crate) static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(crate::DESCRIPTORS).expect("the descriptors that the build wrote are well-formed")
});

/// Why JSON text is not the expected message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The text ends in the middle of a value.
    #[error("unexpected EOF")]
    Truncated,
    /// The text is not JSON, or does not fit the message. The error says where and why.
    #[error("proto: {0}")]
    Invalid(String),
}

impl From<serde_json::Error> for DecodeError {
    fn from(e: serde_json::Error) -> Self {
        if e.is_eof() {
            DecodeError::Truncated
        } else {
            DecodeError::Invalid(e.to_string())
        }
    }
}

/// Decodes the first JSON value of `text`. Blank text is the empty message.
///
/// # Errors
/// [`DecodeError`] when the value is cut off, is not JSON, or does not fit the message.
pub fn decode<M: Message + Name + Default>(text: &[u8]) -> Result<M, DecodeError> {
    if text.iter().all(u8::is_ascii_whitespace) {
        return Ok(M::default());
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let dynamic = MessageReader(descriptor::<M>()).deserialize(&mut json)?;
    dynamic
        .transcode_to()
        .map_err(|e| DecodeError::Invalid(e.to_string()))
}

/// The message with names for its fields. The client commands write etcdctl's JSON from it.
pub fn dynamic<M: Message + Name>(message: &M) -> DynamicMessage {
    let mut dynamic = DynamicMessage::new(descriptor::<M>());
    dynamic
        .transcode_from(message)
        .expect("a message fits its own descriptor");
    dynamic
}

/// Encodes a message as compact JSON.
pub fn encode<M: Message + Name>(message: &M) -> Vec<u8> {
    let dynamic = dynamic(message);
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(true);
    let mut out = Vec::new();
    dynamic
        .serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options)
        .expect("a message is always writable as JSON");
    out
}

/// The length of the first whole JSON value in `text`, with leading blanks, or `None` if the value is still
/// incomplete. For request streams, where one value follows the other.
///
/// # Errors
/// [`DecodeError::Invalid`] when no continuation of `text` can be JSON.
pub fn first_value(text: &[u8]) -> Result<Option<usize>, DecodeError> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match values.next() {
        None => Ok(None),
        Some(Ok(IgnoredAny)) => Ok(Some(values.byte_offset())),
        Some(Err(e)) if e.is_eof() => Ok(None),
        Some(Err(_)) if ends_in_number(text) => Ok(None),
        Some(Err(e)) => Err(e.into()),
    }
}

/// Whether `text` is valid so far and ends where a number needs a digit. When `serde_json` skips a value, it
/// reports that as an invalid number and not as the end of the input.
fn ends_in_number(text: &[u8]) -> bool {
    matches!(text.last(), Some(b'-' | b'+' | b'.' | b'e' | b'E'))
        && first_value(&[text, b"0"].concat()).is_ok()
}

fn descriptor<M: Name>() -> prost_reflect::MessageDescriptor {
    POOL.get_message_by_name(&M::full_name())
        .expect("every generated message is in the descriptors")
}
