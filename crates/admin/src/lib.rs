//! The requests and responses of the admin API, which `quorate-console` serves to the command line and to the web
//! console. `docs/reference/admin-api.md` describes the calls. This crate has only types.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! A request rejects unknown fields, so that a misspelt `prefix` does not select all keys. A response ignores
//! them and has defaults for missing ones, so that members and clients of different versions work together.
//!
//! Keys and values are [`Blob`]s, member and lease IDs are [`Id`]s, and times are [`Millis`].

/// Declares requests, each with its name, its response and its [`Kind`].
macro_rules! requests {
    ($($(#[$doc:meta])* $name:literal $kind:ident: $request:ident -> $response:ty { $($fields:tt)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $request { $($fields)* }

        impl crate::Call for $request {
            const NAME: &'static str = $name;
            const KIND: crate::Kind = crate::Kind::$kind;
            type Response = $response;
        }
    )*};
}

/// Declares responses and their parts.
macro_rules! records {
    ($($(#[$doc:meta])* $name:ident { $($fields:tt)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name { $($fields)* }
    )*};
}

/// Declares enums without data, which are snake_case strings in JSON. Mark one variant `#[default]`.
macro_rules! choices {
    ($($(#[$doc:meta])* $name:ident { $($variants:tt)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum $name { $($variants)* }
    )*};
}

pub mod activity;
pub mod cluster;
pub mod doctor;
pub mod history;
pub mod keys;
pub mod keyspaces;
pub mod repair;
mod scalars;
pub mod services;
pub mod session;
pub mod upgrade;
pub mod wire;
pub mod witness;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use scalars::{Blob, Id, Millis};

/// A request of the admin API.
pub trait Call: Serialize + DeserializeOwned + Send + 'static {
    /// The path after [`wire::HTTP_PREFIX`].
    const NAME: &'static str;
    /// Whether the call may be repeated, and whether it reports progress.
    const KIND: Kind;
    /// What the call returns.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// How a call behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It changes nothing and responds quickly.
    Read,
    /// It changes something and responds quickly.
    Write,
    /// It changes nothing, and reports [progress](wire::Progress) until it responds.
    LongRead,
    /// It changes something, and reports progress until it responds.
    LongWrite,
}

impl Kind {
    /// Whether the call reports progress.
    pub fn is_long(self) -> bool {
        matches!(self, Kind::LongRead | Kind::LongWrite)
    }

    /// Whether the call changes anything.
    pub fn writes(self) -> bool {
        matches!(self, Kind::Write | Kind::LongWrite)
    }
}

records! {
    /// The response of a call that returns nothing.
    Done {}

    /// A member that did not contribute to a cluster-wide response.
    Missing {
        /// The member's name.
        pub member: String,
        /// Why it did not respond.
        pub error: String,
    }
}
