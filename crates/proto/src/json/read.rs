//! Reads a message from JSON by its descriptor. It accepts what the JSON library of etcd's gateway accepts: a
//! number may be written as a string and with an exponent, base64 with either alphabet and with all of its
//! padding or none. Unknown fields and unknown names of enums are skipped.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};

/// Reads a message of this type.
pub(super) struct MessageReader(pub MessageDescriptor);

/// Reads the value of a field. `None` leaves the field unset.
struct FieldReader<'a> {
    field: &'a FieldDescriptor,
    /// An item of a list, not the list.
    is_item: bool,
}

/// A whole number, however it is written.
struct Whole(i128);

impl<'de> DeserializeSeed<'de> for MessageReader {
    type Value = DynamicMessage;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<DynamicMessage, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for MessageReader {
    type Value = DynamicMessage;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DynamicMessage, A::Error> {
        let MessageReader(descriptor) = self;
        let mut message = DynamicMessage::new(descriptor.clone());
        let (mut fields, mut oneofs) = (BTreeSet::new(), BTreeSet::new());
        while let Some(name) = map.next_key::<String>()? {
            let field = descriptor.get_field_by_json_name(&name);
            let Some(field) = field.or_else(|| descriptor.get_field_by_name(&name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            // The number identifies the field, which has two names.
            if !fields.insert(field.number()) {
                return Err(A::Error::custom(format_args!("duplicate field {name:?}")));
            }
            let reader = FieldReader {
                field: &field,
                is_item: false,
            };
            let Some(value) = map.next_value_seed(reader)? else {
                continue;
            };
            if let Some(oneof) = field.containing_oneof()
                && !oneofs.insert(oneof.name().to_owned())
            {
                let text = format_args!("{name:?}: {} is already set", oneof.name());
                return Err(A::Error::custom(text));
            }
            message.set_field(&field, value);
        }
        Ok(message)
    }
}

impl FieldReader<'_> {
    fn is_list(&self) -> bool {
        self.field.is_list() && !self.is_item
    }

    fn invalid<T, E: Error>(&self) -> Result<T, E> {
        Err(E::custom(format_args!(
            "invalid value for field {:?}",
            self.field.name()
        )))
    }

    fn integer<E: Error>(&self, Whole(n): Whole) -> Result<Option<Value>, E> {
        let value = match self.field.kind() {
            _ if self.is_list() => None,
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => i32::try_from(n).ok().map(Value::I32),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => i64::try_from(n).ok().map(Value::I64),
            Kind::Uint32 | Kind::Fixed32 => u32::try_from(n).ok().map(Value::U32),
            Kind::Uint64 | Kind::Fixed64 => u64::try_from(n).ok().map(Value::U64),
            Kind::Enum(_) => i32::try_from(n).ok().map(Value::EnumNumber),
            _ => None,
        };
        value.map_or_else(|| self.invalid(), |value| Ok(Some(value)))
    }
}

impl<'de> DeserializeSeed<'de> for FieldReader<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<Value>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldReader<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for field {:?}", self.field.name())
    }

    fn visit_unit<E: Error>(self) -> Result<Option<Value>, E> {
        if self.is_item { self.invalid() } else { Ok(None) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Option<Value>, A::Error> {
        if !self.is_list() {
            return self.invalid();
        }
        let (field, mut items) = (self.field, Vec::new());
        while let Some(item) = seq.next_element_seed(FieldReader { field, is_item: true })? {
            items.extend(item);
        }
        Ok(Some(Value::List(items)))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Option<Value>, A::Error> {
        match self.field.kind() {
            Kind::Message(inner) if !self.is_list() => MessageReader(inner)
                .visit_map(map)
                .map(|message| Some(Value::Message(message))),
            _ => self.invalid(),
        }
    }

    fn visit_bool<E: Error>(self, is: bool) -> Result<Option<Value>, E> {
        match self.field.kind() {
            Kind::Bool if !self.is_list() => Ok(Some(Value::Bool(is))),
            _ => self.invalid(),
        }
    }

    fn visit_i64<E: Error>(self, n: i64) -> Result<Option<Value>, E> {
        self.integer(Whole(n.into()))
    }

    fn visit_u64<E: Error>(self, n: u64) -> Result<Option<Value>, E> {
        self.integer(Whole(n.into()))
    }

    fn visit_f64<E: Error>(self, x: f64) -> Result<Option<Value>, E> {
        whole(x).map_or_else(|| self.invalid(), |n| self.integer(n))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<Value>, E> {
        let value = match self.field.kind() {
            _ if self.is_list() => None,
            Kind::String => Some(Value::String(text.to_owned())),
            Kind::Bytes => bytes(text).map(|bytes| Value::Bytes(bytes.into())),
            Kind::Enum(names) => {
                let named = names.get_value_by_name(text);
                return Ok(named.map(|value| Value::EnumNumber(value.number())));
            }
            _ => match number(text) {
                Some(n) => return self.integer(n),
                None => None,
            },
        };
        value.map_or_else(|| self.invalid(), |value| Ok(Some(value)))
    }
}

impl<'de> Deserialize<'de> for Whole {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Whole, D::Error> {
        struct Number;
        impl Visitor<'_> for Number {
            type Value = Whole;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer")
            }

            fn visit_i64<E>(self, n: i64) -> Result<Whole, E> {
                Ok(Whole(n.into()))
            }

            fn visit_u64<E>(self, n: u64) -> Result<Whole, E> {
                Ok(Whole(n.into()))
            }

            fn visit_f64<E: Error>(self, x: f64) -> Result<Whole, E> {
                whole(x).ok_or_else(|| E::custom("not an integer"))
            }
        }
        deserializer.deserialize_any(Number)
    }
}

/// The number, if it is whole and below 2^63. Larger ones are refused, since `serde_json` passes integers
/// that do not fit 64 bits as floats, which have lost their last digits.
fn whole(x: f64) -> Option<Whole> {
    (x.fract() == 0.0 && x.abs() < i64::MAX as f64).then_some(Whole(x as i128))
}

/// The number in a string. As in etcd, it ends before the first character that no number contains, and the
/// rest is ignored. But a blank at either end of the string is an error.
fn number(text: &str) -> Option<Whole> {
    let belongs = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.' | '_');
    let end = text.find(|c| !belongs(c)).unwrap_or(text.len());
    let is_trimmed = text.trim() == text;
    serde_json::from_str(&text[..end]).ok().filter(|_| is_trimmed)
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    let alphabet: &Alphabet = if text.contains(['-', '_']) {
        &URL_SAFE
    } else {
        &STANDARD
    };
    let padding = match text.len() % 4 {
        0 => DecodePaddingMode::RequireCanonical,
        _ => DecodePaddingMode::RequireNone,
    };
    let config = GeneralPurposeConfig::new()
        .with_decode_padding_mode(padding)
        .with_decode_allow_trailing_bits(true);
    // Go's decoder skips line breaks.
    let text = text.replace(['\r', '\n'], "");
    GeneralPurpose::new(alphabet, config).decode(text).ok()
}
