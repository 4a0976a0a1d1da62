//! The encoding of typed commands, replies and states: one format byte, then one MessagePack value in which
//! fields and variants appear by name.
//!
//! Decoding rejects unknown fields, which serde would ignore. A member that ignored a field of a newer release
//! would execute a different command than the other members, or drop a part of a snapshot.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rmp_serde::decode::{Deserializer, Error as DecodeError, ReadSlice};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::fingerprint;
use super::strict::Fields;
use crate::checkpoint::Body;

const FORMAT: u8 = 1;

/// The deepest nesting of a command. Decoding is recursive, and a command that overflowed the stack would do so
/// on every member and at every restart.
const MAX_COMMAND_DEPTH: usize = 64;

/// Why a value could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The value's `Serialize` implementation failed.
    #[error("serialization failed: {0}")]
    Serialize(String),
    /// The bytes are not a value of this type. For example, they name an unknown variant.
    #[error("deserialization failed: {0}")]
    Deserialize(String),
    /// The bytes contain a field that this type does not have. The value is the field's name.
    #[error("unknown field `{0}`")]
    UnknownField(String),
    /// The bytes begin with an unknown format version.
    #[error("unknown format version {0}")]
    UnknownFormat(u8),
    /// The command has too many levels of nesting.
    #[error("more than {MAX_COMMAND_DEPTH} levels of nesting")]
    TooDeep,
    /// The value would not be the same after decoding.
    #[error("it would decode to a different value, as `Some(None)` and `Some(())` decode to `None`")]
    Changed,
}

pub(super) fn encode<V: Serialize + ?Sized>(value: &V) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes).map(|()| bytes)
}

pub(super) fn encode_into<V: Serialize + ?Sized>(
    value: &V,
    output: &mut impl Write,
) -> Result<(), CodecError> {
    output
        .write_all(&[FORMAT])
        .map_err(|error| CodecError::Serialize(error.to_string()))?;
    rmp_serde::encode::write_named(output, value).map_err(|error| CodecError::Serialize(error.to_string()))
}

/// Decodes the bytes from `offset` on. A large value is streamed. If that fails, it is decoded from memory, which a
/// `Deserialize` that borrows from its input needs, and which names an unknown field.
pub(super) fn decode_body<V: DeserializeOwned>(
    body: &Body,
    offset: u64,
) -> io::Result<Result<V, CodecError>> {
    if body.is_large() {
        let (mut reader, mut format) = (BufReader::with_capacity(1 << 20, body.reader(offset)), [0]);
        reader.read_exact(&mut format)?;
        if format == [FORMAT]
            && let Ok(value) = decode_value(Deserializer::new(reader))
        {
            return Ok(Ok(value));
        }
    }
    Ok(decode(&body.bytes(offset)?))
}

pub(super) fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, CodecError> {
    let input = match bytes {
        [FORMAT, rest @ ..] => Deserializer::from_read_ref(rest),
        [other, ..] => return Err(CodecError::UnknownFormat(*other)),
        [] => return Err(CodecError::Deserialize("the input is empty".into())),
    };
    decode_value(input)
}

fn decode_value<'de, V: DeserializeOwned>(
    mut input: Deserializer<impl ReadSlice<'de>>,
) -> Result<V, CodecError> {
    let fields = Fields::default();
    let value = V::deserialize(fields.strict(&mut input));
    if let Some(name) = fields.unknown.get() {
        return Err(CodecError::UnknownField(name.to_owned()));
    }
    let value = value.map_err(|error| CodecError::Deserialize(error.to_string()))?;
    // The deserializer does not reveal its position. At the end, it cannot read the first byte of another value.
    match bool::deserialize(&mut input) {
        Err(DecodeError::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(CodecError::Deserialize("trailing bytes after the value".into())),
    }
}

/// Encodes a value for storage, after checking that this program can read it back.
pub(super) fn encode_checked<V: Serialize + DeserializeOwned>(value: &V) -> Result<Vec<u8>, CodecError> {
    let bytes = encode(value)?;
    check_unchanged(fingerprint_of(value)?, &decode::<V>(&bytes)?)?;
    Ok(bytes)
}

pub(super) fn fingerprint_of<V: Serialize>(value: &V) -> Result<u64, CodecError> {
    fingerprint::of(value).map_err(|error| CodecError::Serialize(error.to_string()))
}

/// Compares a decoded value with the [fingerprint](fingerprint_of) of the one that was encoded.
pub(super) fn check_unchanged<V: Serialize>(original: u64, decoded: &V) -> Result<(), CodecError> {
    (fingerprint_of(decoded)? == original)
        .then_some(())
        .ok_or(CodecError::Changed)
}

/// Encodes a reply, unless its proposer would decode another value without noticing.
///
/// This runs on every member and at every restart, so the check must never end the process. It leaves a reply that
/// is too deep for the stack or cannot be decoded to its proposer.
pub(super) fn encode_reply<V: Serialize + DeserializeOwned>(value: &V) -> Result<Vec<u8>, CodecError> {
    let bytes = encode(value)?;
    match catch_unwind(AssertUnwindSafe(|| check_for_log(value, &bytes))) {
        Ok(Err(CodecError::Changed)) => Err(CodecError::Changed),
        _ => Ok(bytes),
    }
}

/// Like [`encode_checked`], and also limits the nesting.
pub(super) fn encode_for_log<V: Serialize + DeserializeOwned>(value: &V) -> Result<Vec<u8>, CodecError> {
    let bytes = encode(value)?;
    check_for_log(value, &bytes).map(|()| bytes)
}

fn check_for_log<V: Serialize + DeserializeOwned>(value: &V, bytes: &[u8]) -> Result<(), CodecError> {
    // This needs a pass of its own: typed decoding does not count enum variants towards the limit.
    let mut structure = Deserializer::from_read_ref(&bytes[1..]);
    structure.set_max_depth(MAX_COMMAND_DEPTH + 1);
    if let Err(DecodeError::DepthLimitExceeded) = IgnoredAny::deserialize(&mut structure) {
        return Err(CodecError::TooDeep);
    }
    check_unchanged(fingerprint_of(value)?, &decode::<V>(bytes)?)
}

/// A checksum of a value's encoding, for [`TypedState::state_hash`](super::TypedState::state_hash). It is the
/// same on all platforms and in all releases of Quorate. `None` if the value cannot be serialized.
///
/// Equal values must serialize in the same order, so the value must not contain a `HashMap` or `HashSet`.
pub fn hash<V: Serialize + ?Sized>(value: &V) -> Option<u64> {
    let mut output = BufWriter::new(Checksum::default());
    encode_into(value, &mut output).ok()?;
    let Checksum { len, crc } = output.into_inner().ok()?;
    Some(len << 32 | u64::from(crc))
}

#[derive(Default)]
struct Checksum {
    len: u64,
    crc: u32,
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.len, self.crc) = (
            self.len + bytes.len() as u64,
            crc32c::crc32c_append(self.crc, bytes),
        );
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Clear,
        Put { key: u32 },
        Batch(Vec<Old>),
    }

    /// Variants are reordered and added, and `Put` has a wider integer and a new field.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Touch,
        Batch(Vec<New>),
        Put {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            ttl: Option<u64>,
            key: u64,
        },
        Clear,
    }

    fn convert<V: DeserializeOwned>(value: &impl Serialize) -> Result<V, CodecError> {
        decode(&encode(value).unwrap())
    }

    /// Logs and checkpoints contain these bytes, and members of different releases compare the hash.
    #[test]
    fn format_1_and_its_hash_are_stable() {
        let bytes = b"\x01\x81\xa5Batch\x92\xa5Clear\x81\xa3Put\x81\xa3key\x07";
        let value = Old::Batch(vec![Old::Clear, Old::Put { key: 7 }]);
        assert_eq!(encode(&value).unwrap(), bytes);
        assert_eq!(hash(&value), Some(26 << 32 | u64::from(crc32c::crc32c(bytes))));
        assert_eq!(decode(bytes), Ok(value));
    }

    #[test]
    fn compatible_changes_work_in_both_directions() {
        let old = Old::Batch(vec![Old::Clear, Old::Put { key: 7 }]);
        let new = New::Batch(vec![New::Clear, New::Put { ttl: None, key: 7 }]);
        assert_eq!(hash(&old), hash(&new));
        assert_eq!(convert::<Old>(&new).as_ref(), Ok(&old));
        assert_eq!(convert::<New>(&old), Ok(new));
    }

    #[test]
    fn an_old_type_rejects_everything_that_it_cannot_represent() {
        let nested = New::Batch(vec![New::Put { ttl: Some(1), key: 7 }]);
        assert_eq!(
            convert::<Old>(&nested),
            Err(CodecError::UnknownField("ttl".into()))
        );
        let error = convert::<Old>(&New::Touch).unwrap_err();
        assert!(error.to_string().contains("unknown variant `Touch`"), "{error}");
        let (ttl, key) = (None, 1 << 32);
        convert::<Old>(&New::Put { ttl, key }).unwrap_err();
        convert::<(u8, u8)>(&(1, 2, 3)).unwrap_err();
    }

    #[test]
    fn a_renamed_field_is_read_through_its_alias() {
        #[derive(Debug, PartialEq, Deserialize)]
        enum Renamed {
            #[serde(alias = "Put")]
            Insert {
                #[serde(alias = "key")]
                id: u32,
            },
        }
        assert_eq!(convert(&Old::Put { key: 7 }), Ok(Renamed::Insert { id: 7 }));
    }

    #[test]
    fn map_keys_can_have_any_type() {
        let map = BTreeMap::from([((1_u8, vec![2_u8]), u128::MAX)]);
        assert_eq!(convert(&map), Ok(map));
    }

    #[test]
    fn unknown_fields_are_found_in_every_kind_of_container() {
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        struct Item {
            id: u8,
        }
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        struct Extended {
            id: u8,
            #[serde(skip_serializing_if = "Option::is_none")]
            extra: Option<u8>,
        }
        #[derive(Debug, Serialize, Deserialize)]
        struct Newtype<T>(T);
        #[derive(Debug, Serialize, Deserialize)]
        enum Place<T: Ord> {
            Key(BTreeMap<T, u8>),
            Value(BTreeMap<u8, T>),
            Tuple(u8, Option<T>),
            Struct { field: (Newtype<T>, u8) },
        }
        for extra in [None, Some(2)] {
            let item = || Extended { id: 1, extra };
            let field = (Newtype(item()), 0);
            for place in [
                Place::Key([(item(), 0)].into()),
                Place::Value([(0, item())].into()),
                Place::Tuple(0, Some(item())),
                Place::Struct { field },
            ] {
                let expected = extra.map(|_| CodecError::UnknownField("extra".into()));
                assert_eq!(convert::<Place<Item>>(&place).err(), expected);
            }
        }
    }

    #[test]
    fn standard_types_are_preserved() {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 80));
        let scalars = (true, 'é', -1_i8, i64::MIN, i128::MIN, 0.5_f32, 0.1_f64, ());
        let text = (String::from("text"), std::ffi::CString::from(c"bytes"));
        let value = (scalars, text, address, std::time::Duration::MAX, Ok::<(), u8>(()));
        encode_for_log(&value).unwrap();
        assert_eq!(convert(&value), Ok(value));
    }

    #[test]
    fn a_value_that_would_change_is_rejected() {
        #[derive(Serialize, Deserialize)]
        struct Newtype(Option<u8>);
        #[derive(Serialize, Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Small(u8),
            Large(u64),
        }
        #[derive(Serialize, Deserialize)]
        enum Place {
            Nested(Option<Option<u8>>),
            Unit(u8, Option<()>),
            Wrapped { value: Option<Newtype> },
            Elements(Vec<Option<()>>),
            Keys(BTreeMap<Option<()>, u8>),
            Values(BTreeMap<u8, Option<()>>),
            Untagged(Untagged),
            Unread(#[serde(deserialize_with = "zero")] u8),
        }
        fn zero<'de, D: serde::Deserializer<'de>>(input: D) -> Result<u8, D::Error> {
            u8::deserialize(input).map(|_| 0)
        }
        for changes in [false, true] {
            let unit = changes.then_some(());
            for place in [
                Place::Nested(Some((!changes).then_some(1))),
                Place::Unit(1, unit),
                Place::Wrapped {
                    value: unit.map(|()| Newtype(None)),
                },
                Place::Elements(vec![None, unit]),
                Place::Keys([(unit, 1)].into()),
                Place::Values([(1, unit)].into()),
                Place::Untagged(Untagged::Large(if changes { 1 } else { 1000 })),
                Place::Unread(changes.into()),
            ] {
                let expected = changes.then_some(CodecError::Changed);
                assert_eq!(encode_for_log(&place).err(), expected);
            }
        }
    }

    #[test]
    fn another_order_of_an_unordered_collection_is_no_change() {
        let set: std::collections::HashSet<u32> = (0..100).collect();
        let map: std::collections::HashMap<_, _> = set.iter().map(|n| (*n, n.to_string())).collect();
        encode_for_log(&(set, map)).unwrap();
    }

    #[test]
    fn the_framing_is_checked() {
        assert_eq!(decode::<u8>(&[1, 7]), Ok(7));
        assert_eq!(decode::<u8>(&[2, 7]), Err(CodecError::UnknownFormat(2)));
        for bytes in [&[][..], &[1], &[1, 7, 7], &[1, 7, 0xc3], &[1, 7, 0x91]] {
            assert!(matches!(decode::<u8>(bytes), Err(CodecError::Deserialize(_))));
        }
    }

    #[test]
    fn the_nesting_of_commands_is_limited() {
        #[derive(Serialize, Deserialize)]
        enum Chain {
            End,
            Link(Box<Chain>),
        }
        let chain = |depth| (0..depth).fold(Chain::End, |rest, _| Chain::Link(Box::new(rest)));
        encode_for_log(&chain(MAX_COMMAND_DEPTH)).unwrap();
        assert_eq!(
            encode_for_log(&chain(MAX_COMMAND_DEPTH + 1)),
            Err(CodecError::TooDeep)
        );
    }

    proptest! {
        #[test]
        fn a_damaged_command_never_causes_a_panic(at in 0..26_usize, byte: u8, len in 0..=26_usize) {
            let mut bytes = encode(&Old::Batch(vec![Old::Clear, Old::Put { key: 7 }])).unwrap();
            bytes[at] = byte;
            let _ = decode::<Old>(&bytes[..len]);
        }
    }
}
