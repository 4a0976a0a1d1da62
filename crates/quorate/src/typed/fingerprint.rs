//! Detects a value that decodes to a different one. The types need not implement `PartialEq`, and comparing their
//! encodings would show nothing: `Some(None)` and `None` have the same. So this hashes the calls that a value makes
//! to a serializer, in which they differ.
//!
//! The order of a sequence or map is ignored, because a decoded `HashSet` or `HashMap` has another.

use quorate_dir::mixed;
use serde::de::value::Error;
use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// A hash of a value in serde's data model. It is never stored or sent.
pub(super) fn of<V: Serialize + ?Sized>(value: &V) -> Result<u64, Error> {
    value.serialize(Hasher)
}

/// The types of the data model, without those that their name identifies.
enum Type {
    Bool = 1,
    Char,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Str,
    Bytes,
    None,
    Some,
    Unit,
    Seq,
    Tuple,
    Map,
}

impl Type {
    fn with(self, content: u64) -> u64 {
        mixed(self as u64, content)
    }
}

fn bytes(bytes: impl AsRef<[u8]>) -> u64 {
    let bytes = bytes.as_ref();
    (bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(bytes))
}

fn variant(name: &str, index: u32) -> u64 {
    mixed(bytes(name), index.into())
}

struct Hasher;

macro_rules! scalars {
    ($($method:ident($value:ident: $rust:ty) => $type:ident, $content:expr;)*) => {$(
        fn $method(self, $value: $rust) -> Result<u64, Error> {
            Ok(Type::$type.with($content))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    scalars! {
        serialize_bool(v: bool) => Bool, v.into();
        serialize_char(v: char) => Char, v.into();
        serialize_i8(v: i8) => I8, v as u64;
        serialize_i16(v: i16) => I16, v as u64;
        serialize_i32(v: i32) => I32, v as u64;
        serialize_i64(v: i64) => I64, v as u64;
        serialize_i128(v: i128) => I128, mixed(v as u64, (v >> 64) as u64);
        serialize_u8(v: u8) => U8, v.into();
        serialize_u16(v: u16) => U16, v.into();
        serialize_u32(v: u32) => U32, v.into();
        serialize_u64(v: u64) => U64, v;
        serialize_u128(v: u128) => U128, mixed(v as u64, (v >> 64) as u64);
        serialize_f32(v: f32) => F32, v.to_bits().into();
        serialize_f64(v: f64) => F64, v.to_bits();
        serialize_str(v: &str) => Str, bytes(v);
        serialize_bytes(v: &[u8]) => Bytes, bytes(v);
        serialize_unit_struct(name: &'static str) => Unit, bytes(name);
    }

    /// As in MessagePack, so that a value takes the form in which it is encoded.
    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(Type::None.with(0))
    }

    fn serialize_some<V: Serialize + ?Sized>(self, value: &V) -> Result<u64, Error> {
        Ok(Type::Some.with(of(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(Type::Unit.with(0))
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, _: &'static str) -> Result<u64, Error> {
        Ok(variant(name, index))
    }

    fn serialize_newtype_struct<V: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &V,
    ) -> Result<u64, Error> {
        Ok(mixed(bytes(name), of(value)?))
    }

    fn serialize_newtype_variant<V: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        value: &V,
    ) -> Result<u64, Error> {
        Ok(mixed(variant(name, index), of(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        Ok(Parts::new(Type::Seq as u64))
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        Ok(Parts::new(Type::Tuple as u64))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Error> {
        Ok(Parts::new(Type::Map as u64))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Parts, Error> {
        Ok(Parts::new(bytes(name)))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts, Error> {
        Ok(Parts::new(bytes(name)))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Parts, Error> {
        Ok(Parts::new(variant(name, index)))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Parts, Error> {
        Ok(Parts::new(variant(name, index)))
    }
}

/// A value that contains others. Each is hashed with its key, and the sum of these hashes ignores their order.
struct Parts {
    container: u64,
    /// The next part's position in a tuple, its field's name, or its key in a map. It is 0 in a sequence.
    key: u64,
    sum: u64,
}

impl Parts {
    fn new(container: u64) -> Parts {
        let (key, sum) = (0, 0);
        Parts { container, key, sum }
    }

    fn add<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(mixed(self.key, of(value)?));
        Ok(())
    }
}

/// Implements a trait of compound values. The expression computes the key of each part from the last one.
macro_rules! compounds {
    ($($trait:ident::$method:ident($($name:ident)?) => |$last:ident| $key:expr;)*) => {$(
        impl $trait for Parts {
            type Ok = u64;
            type Error = Error;

            fn $method<V: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &V) -> Result<(), Error> {
                let $last = self.key;
                self.key = $key;
                self.add(value)
            }

            fn end(self) -> Result<u64, Error> {
                Ok(mixed(self.container, self.sum))
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element() => |_last| 0;
    SerializeTuple::serialize_element() => |last| last + 1;
    SerializeTupleStruct::serialize_field() => |last| last + 1;
    SerializeTupleVariant::serialize_field() => |last| last + 1;
    SerializeStruct::serialize_field(name) => |_last| bytes(name);
    SerializeStructVariant::serialize_field(name) => |_last| bytes(name);
}

impl SerializeMap for Parts {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<V: Serialize + ?Sized>(&mut self, key: &V) -> Result<(), Error> {
        self.key = of(key)?;
        Ok(())
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Result<(), Error> {
        self.add(value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(mixed(self.container, self.sum))
    }
}
