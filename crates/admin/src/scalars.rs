//! Values that JSON cannot hold directly: arbitrary bytes and 64-bit IDs.

use std::fmt;
use std::ops::Deref;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Milliseconds since 1970, UTC.
pub type Millis = u64;

/// A key, prefix or value. It is base64 in JSON, as in etcd's gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Blob(pub Bytes);

impl Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl<T: Into<Bytes>> From<T> for Blob {
    fn from(bytes: T) -> Blob {
        Blob(bytes.into())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        let decoded = STANDARD.decode(String::deserialize(deserializer)?);
        decoded
            .map(Blob::from)
            .map_err(|error| D::Error::custom(format!("expected base64: {error}")))
    }
}

/// The ID of a member, cluster, lease or timeline. It is a hexadecimal string in JSON, because JavaScript
/// would round a 64-bit number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u64);

impl Id {
    /// The ID of a lease. `None` for 0, which means no lease.
    pub fn of_lease(lease: i64) -> Option<Id> {
        (lease != 0).then_some(Id(lease.cast_unsigned()))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Id, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16)
            .map(Id)
            .map_err(|error| D::Error::custom(format!("expected a hexadecimal ID: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_and_any_id_survive_json() {
        let value = (Blob::from(vec![0, 0xff, b'"']), Id(u64::MAX));
        let json = serde_json::to_string(&value).unwrap();
        assert_eq!(json, r#"["AP8i","ffffffffffffffff"]"#);
        assert_eq!(serde_json::from_str::<(Blob, Id)>(&json).unwrap(), value);
        assert!(serde_json::from_str::<Blob>(r#""/plain text""#).is_err());
        assert!(serde_json::from_str::<Id>("7").is_err());
    }
}
