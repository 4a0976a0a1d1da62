//! How calls travel. Browsers and scripts send JSON over HTTP. The command line sends the same JSON inside one
//! gRPC method, so that it shares connections, logins and failover with its other commands.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A call is a `POST` to this path followed by its [name](crate::Call::NAME).
pub const HTTP_PREFIX: &str = "/admin/v1/";

/// The gRPC method. It takes a [`GrpcRequest`] and streams [`GrpcFrame`]s. Errors are gRPC statuses.
pub const GRPC_METHOD: &str = "/quorate.admin.v1.Admin/Call";

/// A part of a response. A long call over HTTP sends one frame per line; the last has the result or the error.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame<T> {
    /// The call is still running. A long call sends this about twice a second.
    Progress(Progress),
    /// The call has succeeded.
    Result(T),
    /// The call has failed.
    Error(Failure),
}

records! {
    /// How far a long call is.
    Progress {
        /// The current step, such as `scanning keys`. Empty if the call only waits.
        pub step: String,
        /// The units of this step that are done.
        pub done: u64,
        /// All units of this step, if that is known.
        pub total: Option<u64>,
    }

    /// Why a call failed.
    Failure {
        /// The gRPC status code.
        pub code: u8,
        /// The reason. Errors that etcd also has keep its text.
        pub message: String,
    }
}

/// The request of [`GRPC_METHOD`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct GrpcRequest {
    /// The call's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The request as JSON.
    #[prost(bytes = "bytes", tag = "2")]
    pub json: Bytes,
}

/// A message in the response of [`GRPC_METHOD`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct GrpcFrame {
    /// Whether `json` is the response. Otherwise it is a [`Progress`].
    #[prost(bool, tag = "1")]
    pub is_result: bool,
    /// The content.
    #[prost(bytes = "bytes", tag = "2")]
    pub json: Bytes,
}
