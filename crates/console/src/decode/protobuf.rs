//! Writes a Kubernetes object's protobuf encoding as a tree.

use std::fmt::{self, Write};

use chrono::{DateTime, SecondsFormat};
use prost::encoding::{WireType, decode_key, decode_varint};

use super::{Bounded, escaped};
use Type::{Inline, Map, Message, Scalar, Time};

/// Deeper messages are shown as bytes.
const MAX_DEPTH: usize = 24;

type Schema = &'static [(u32, &'static str, Type)];

#[derive(Clone, Copy)]
enum Type {
    Scalar,
    Time,
    Map,
    Message(Schema),
    /// A message whose fields appear among those of its parent.
    Inline(Schema),
}

const ENVELOPE: Schema = &[
    (
        1,
        "typeMeta",
        Inline(&[(1, "apiVersion", Scalar), (2, "kind", Scalar)]),
    ),
    (2, "raw", Inline(&[(1, "metadata", Message(METADATA))])),
    (3, "contentEncoding", Scalar),
    (4, "contentType", Scalar),
];
const METADATA: Schema = &[
    (1, "name", Scalar),
    (2, "generateName", Scalar),
    (3, "namespace", Scalar),
    (4, "selfLink", Scalar),
    (5, "uid", Scalar),
    (6, "resourceVersion", Scalar),
    (7, "generation", Scalar),
    (8, "creationTimestamp", Time),
    (9, "deletionTimestamp", Time),
    (10, "deletionGracePeriodSeconds", Scalar),
    (11, "labels", Map),
    (12, "annotations", Map),
    (13, "ownerReferences", Message(OWNER)),
    (14, "finalizers", Scalar),
    (15, "clusterName", Scalar),
    (17, "managedFields", Message(MANAGED)),
];
const OWNER: Schema = &[
    (1, "kind", Scalar),
    (3, "name", Scalar),
    (4, "uid", Scalar),
    (5, "apiVersion", Scalar),
    (6, "controller", Scalar),
    (7, "blockOwnerDeletion", Scalar),
];
const MANAGED: Schema = &[
    (1, "manager", Scalar),
    (2, "operation", Scalar),
    (3, "apiVersion", Scalar),
    (4, "time", Time),
    (6, "fieldsType", Scalar),
    (7, "fieldsV1", Inline(&[(1, "fieldsV1", Scalar)])),
    (8, "subresource", Scalar),
];

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(i64),
    Bytes(&'a [u8]),
    /// An integer or a floating-point number.
    Fixed(&'a [u8]),
}

fn next_field<'a>(input: &mut &'a [u8]) -> Option<(u32, Value<'a>)> {
    let mut rest = *input;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let value = match wire_type {
        WireType::Varint => Value::Number(decode_varint(&mut rest).ok()?.cast_signed()),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            Value::Bytes(rest.split_off(..length)?)
        }
        WireType::SixtyFourBit => Value::Fixed(rest.split_off(..8)?),
        WireType::ThirtyTwoBit => Value::Fixed(rest.split_off(..4)?),
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    *input = rest;
    Some((number, value))
}

fn is_message(mut bytes: &[u8]) -> bool {
    while next_field(&mut bytes).is_some() {}
    bytes.is_empty()
}

/// Short texts are often valid messages too. A message that begins with field 1 begins with a line feed.
fn is_text(bytes: &[u8]) -> bool {
    !bytes.starts_with(b"\n")
        && str::from_utf8(bytes)
            .is_ok_and(|text| !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()))
}

fn time(mut bytes: &[u8]) -> Option<String> {
    let (1, Value::Number(seconds)) = next_field(&mut bytes)? else {
        return None;
    };
    Some(DateTime::from_timestamp(seconds, 0)?.to_rfc3339_opts(SecondsFormat::Secs, true))
}

fn pair(mut bytes: &[u8]) -> Option<(&[u8], Value<'_>)> {
    match (next_field(&mut bytes)?, next_field(&mut bytes)?, bytes) {
        ((1, Value::Bytes(key)), (2, value), []) => Some((key, value)),
        _ => None,
    }
}

pub(super) fn kubernetes(out: &mut Bounded, bytes: &[u8]) -> fmt::Result {
    if !is_message(bytes) {
        return out.write_str("(not a valid Kubernetes object)");
    }
    message(out, bytes, ENVELOPE, 0)
}

fn message(out: &mut Bounded, mut bytes: &[u8], schema: Schema, depth: usize) -> fmt::Result {
    let (indent, mut previous) = ("  ".repeat(depth), 0);
    while let Some((number, value)) = next_field(&mut bytes) {
        let is_repeated = std::mem::replace(&mut previous, number) == number;
        let known = schema.iter().find(|(known, ..)| *known == number);
        let name = known.map_or_else(|| number.to_string(), |(_, name, _)| (*name).to_owned());
        let inner = match value {
            // Kubernetes writes every field, also those that are not set.
            Value::Bytes([]) if known.is_some() => continue,
            Value::Bytes(inner)
                if depth < MAX_DEPTH && is_message(inner) && (known.is_some() || !is_text(inner)) =>
            {
                inner
            }
            _ => {
                line(out, &indent, name.as_bytes(), value)?;
                continue;
            }
        };
        match (
            known.map_or(Message(&[]), |(.., kind)| *kind),
            time(inner),
            pair(inner),
        ) {
            (Inline(schema), ..) => message(out, inner, schema, depth)?,
            (Message(schema), ..) => {
                writeln!(out, "{indent}{name}:")?;
                message(out, inner, schema, depth + 1)?;
            }
            (Time, Some(time), _) => writeln!(out, "{indent}{name}: {time}")?,
            (Map, _, Some((key, value))) => {
                if !is_repeated {
                    writeln!(out, "{indent}{name}:")?;
                }
                line(out, &format!("{indent}  "), key, value)?;
            }
            _ => line(out, &indent, name.as_bytes(), value)?,
        }
    }
    Ok(())
}

fn line(out: &mut Bounded, indent: &str, name: &[u8], value: Value<'_>) -> fmt::Result {
    out.write_str(indent)?;
    escaped(out, name, "")?;
    match value {
        Value::Number(number) => writeln!(out, ": {number}"),
        Value::Fixed(bytes) => writeln!(
            out,
            ": {:#x}",
            bytes.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte))
        ),
        Value::Bytes(bytes) => {
            out.write_str(": \"")?;
            escaped(out, bytes, "'")?;
            out.write_str("\"\n")
        }
    }
}
