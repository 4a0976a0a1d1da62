//! A deserializer that rejects unknown fields at any depth, as if every type had `deny_unknown_fields`.
//!
//! A derived `Deserialize` skips the value of an unknown field with `deserialize_ignored_any`. [`Strict`] fails
//! that call and forwards all others, wrapping whatever it passes on so that nested values are checked too. The
//! `serde_ignored` crate works similarly, but fails on maps whose keys are tuples, structs or sequences.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// What the wrappers of one deserialization have seen.
#[derive(Default)]
pub(super) struct Fields<'de> {
    /// The last string. When a field's value is skipped, this is the field's name.
    last: Cell<&'de str>,
    /// The field that was rejected.
    pub unknown: Cell<Option<&'de str>>,
}

impl<'de> Fields<'de> {
    pub(super) fn strict<T>(&self, inner: T) -> Strict<'_, 'de, T> {
        Strict { inner, fields: self }
    }
}

/// Wraps a deserializer, a visitor, a seed or one of the access traits.
pub(super) struct Strict<'a, 'de, T> {
    inner: T,
    fields: &'a Fields<'de>,
}

/// Forwards methods whose last argument is a visitor.
macro_rules! forward_with_visitor {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($name,)* self.fields.strict(visitor))
        }
    )*};
}

/// Forwards a visitor's methods for values that contain no others.
macro_rules! forward_scalars {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        fn $method<E: Error>(self $(, $name: $type)?) -> Result<Self::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

/// Forwards a visitor's methods for values that contain others.
macro_rules! forward_containers {
    ($($method:ident($access:ident))*) => {$(
        fn $method<A: $access<'de>>(self, access: A) -> Result<Self::Value, A::Error> {
            self.inner.$method(self.fields.strict(access))
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Strict<'_, 'de, T> {
    type Error = T::Error;

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, T::Error> {
        self.fields.unknown.set(Some(self.fields.last.get()));
        Err(Error::custom("unknown field"))
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }

    forward_with_visitor! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map() deserialize_identifier()
        deserialize_tuple(len: usize)
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

impl<'de, T: Visitor<'de>> Visitor<'de> for Strict<'_, 'de, T> {
    type Value = T::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<T::Value, E> {
        self.fields.last.set(text);
        self.inner.visit_borrowed_str(text)
    }

    forward_scalars! {
        visit_bool(v: bool) visit_char(v: char) visit_f32(v: f32) visit_f64(v: f64) visit_none() visit_unit()
        visit_i8(v: i8) visit_i16(v: i16) visit_i32(v: i32) visit_i64(v: i64) visit_i128(v: i128)
        visit_u8(v: u8) visit_u16(v: u16) visit_u32(v: u32) visit_u64(v: u64) visit_u128(v: u128)
        visit_str(v: &str) visit_string(v: String)
        visit_bytes(v: &[u8]) visit_borrowed_bytes(v: &'de [u8]) visit_byte_buf(v: Vec<u8>)
    }

    forward_containers! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, 'de, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T::Value, D::Error> {
        self.inner.deserialize(self.fields.strict(deserializer))
    }
}

impl<'de, T: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, 'de, T> {
    type Error = T::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.inner.next_element_seed(self.fields.strict(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, T: MapAccess<'de>> MapAccess<'de> for Strict<'_, 'de, T> {
    type Error = T::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.inner.next_key_seed(self.fields.strict(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.next_value_seed(self.fields.strict(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, T: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, 'de, T> {
    type Error = T::Error;
    type Variant = Strict<'a, 'de, T::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), T::Error> {
        let (name, variant) = self.inner.variant_seed(self.fields.strict(seed))?;
        Ok((name, self.fields.strict(variant)))
    }
}

impl<'de, T: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, 'de, T> {
    type Error = T::Error;

    fn unit_variant(self) -> Result<(), T::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, T::Error> {
        self.inner.newtype_variant_seed(self.fields.strict(seed))
    }

    forward_with_visitor! {
        tuple_variant(len: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
