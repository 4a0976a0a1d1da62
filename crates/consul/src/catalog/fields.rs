//! [`Fields`]: a JSON object of a registration. Clients send every field that their version knows, so an unsupported
//! field is an error only if it has a value.

use quorate_member::units::parse_duration;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::error::{Error, bad_request};
use crate::object;
use crate::request::Request;

const MAX_BODY_BYTES: usize = 64 << 10;

/// The fields that have not been taken yet. Names ignore case and underscores.
#[derive(Default, serde::Deserialize)]
#[serde(transparent)]
pub(super) struct Fields(Map<String, Value>);

fn undecodable(error: impl std::fmt::Display) -> Error {
    bad_request(format!("Request decode failed: {error}"))
}

pub(super) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Array(items) => items.is_empty(),
        // An empty sidecar asks for the default one.
        Value::Object(fields) => fields.iter().all(|(name, value)| {
            value.is_null() || is_zero(value) && !name.to_ascii_lowercase().starts_with("sidecar")
        }),
    }
}

impl Fields {
    pub fn of(request: &Request) -> Result<Fields, Error> {
        Ok(object::decode(request.body.bytes(MAX_BODY_BYTES)?)
            .map_err(undecodable)?
            .unwrap_or_default())
    }

    pub fn is_empty(&self) -> bool {
        self.0.values().all(is_zero)
    }

    fn remove(&mut self, name: &str) -> Option<Value> {
        let is_named = |key: &&String| {
            let letters = key.bytes().filter(|byte| *byte != b'_');
            letters
                .map(|byte| byte.to_ascii_lowercase())
                .eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
        };
        let key = self.0.keys().find(is_named)?.clone();
        self.0.remove(&key).filter(|value| !value.is_null())
    }

    /// The default if the field is absent or `null`.
    pub fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, Error> {
        let value = self
            .remove(name)
            .map_or_else(|| Ok(T::default()), serde_json::from_value);
        value.map_err(|error| undecodable(format_args!("{name}: {error}")))
    }

    /// A text, or `otherwise` if it is empty.
    pub fn text_or(&mut self, name: &str, otherwise: &str) -> Result<String, Error> {
        let text: String = self.take(name)?;
        Ok(if text.is_empty() {
            otherwise.to_owned()
        } else {
            text
        })
    }

    /// A duration as text or in nanoseconds. A negative one counts as 0.
    pub fn millis(&mut self, name: &str) -> Result<u64, Error> {
        let nanos = match self.remove(name).filter(|value| !is_zero(value)) {
            None => 0,
            Some(Value::String(text)) => {
                parse_duration(&text).map_err(|error| undecodable(format_args!("{error} {text}")))?
            }
            Some(other) => other
                .as_f64()
                .ok_or_else(|| undecodable(format_args!("{name} is not a duration")))?
                as i64,
        };
        Ok(u64::try_from(nanos).unwrap_or(0).div_ceil(1_000_000))
    }

    /// The fields `Check` and `Checks`.
    pub fn checks(&mut self) -> Result<Vec<Fields>, Error> {
        let mut checks: Vec<Option<Fields>> = self.take("Checks")?;
        checks.insert(0, self.take("Check")?);
        Ok(checks
            .into_iter()
            .flatten()
            .filter(|check| !check.is_empty())
            .collect())
    }

    /// Fails if another field than the `derived` ones, which clients copy from responses, has a value.
    pub fn finish(mut self, derived: &[&str]) -> Result<(), Error> {
        derived.iter().for_each(|name| drop(self.remove(name)));
        match self.0.iter().find(|(_, value)| !is_zero(value)) {
            Some((name, _)) => Err(undecodable(format_args!(
                "json: unknown field {name:?}, or one that Quorate does not support"
            ))),
            None => Ok(()),
        }
    }
}
