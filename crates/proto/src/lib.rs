//! The etcd v3 API as Rust types. The messages and the client and server stubs are generated from our own
//! `.proto` files, which have the public API's names and numbers. `json` maps the messages to the gateway's
//! JSON. `quorate-server` and `quorate-kv` decide what the calls do.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! Without the feature `services`, which is on by default, there are only the messages.

#[cfg(feature = "services")]
pub mod json;
#[cfg(feature = "services")]
mod methods;

#[cfg(feature = "services")]
pub use methods::{Method, methods};

/// The generated code of one protobuf package.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident, $package:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, rustdoc::all)]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
        }
    };
}

package! {
    /// Keys, watches, leases, members, maintenance and auth.
    etcdserverpb, "etcdserverpb"
}
package! {
    /// Keys with their revisions, and events.
    mvccpb, "mvccpb"
}
package! {
    /// Users, roles and permissions.
    authpb, "authpb"
}
package! {
    /// Locks.
    v3lockpb, "v3lockpb"
}
package! {
    /// Elections.
    v3electionpb, "v3electionpb"
}
package! {
    /// What members store and send each other about users and roles.
    quoratepb, "quoratepb"
}

/// The gRPC health checking protocol.
pub mod health {
    #![allow(missing_docs, clippy::all, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// The encoded `FileDescriptorSet` of all files.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
