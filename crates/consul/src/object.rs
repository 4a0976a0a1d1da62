//! Decodes JSON as Go does: the names of fields ignore case, `null` is like an absent field, and whatever follows the
//! first value is ignored. serde's derive cannot ignore case.

use serde::de::DeserializeOwned;

/// Declares a struct of optional fields that is decoded from a JSON object.
macro_rules! object {
    ($(#[$doc:meta])* $name:ident, allows_unknown: $lenient:literal, { $($json:literal => $field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Default)]
        struct $name {
            $($field: Option<$type>,)*
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<$name, D::Error> {
                input.deserialize_map($name::default())
            }
        }

        impl<'de> serde::de::Visitor<'de> for $name {
            type Value = $name;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(mut self, mut map: A) -> Result<$name, A::Error> {
                while let Some(name) = map.next_key::<String>()? {
                    $(if name.eq_ignore_ascii_case($json) {
                        self.$field = map.next_value()?;
                        continue;
                    })*
                    if !$lenient {
                        return Err(serde::de::Error::custom(format_args!("unknown field {name:?}")));
                    }
                    map.next_value::<serde::de::IgnoredAny>()?;
                }
                Ok(self)
            }
        }
    };
}

pub(crate) use object;

/// `None` if the value is `null`.
pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<Option<T>> {
    serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_slice(json))
}
