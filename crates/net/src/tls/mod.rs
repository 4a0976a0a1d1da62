//! TLS, for the connections between members and for other connections of a program.
//!
//! | what | where |
//! | --- | --- |
//! | reading certificates, keys and revocation lists from files | `files` |
//! | what a certificate says, and what is wrong with it | `certificate` |
//! | the options, and the rustls configurations made from them | `config`: [`TlsOptions`] |
//! | the CAs of the operating system | `system` |
//! | which certificates are accepted | `verify`; `trust` checks chains, with the fields that `x509` finds |
//! | what Go checks and webpki does not | `policy`; `flaws` warns of what `syntax` and `names` find |
//! | signature algorithms, keys and key exchange | `crypto` |
//! | the handshakes, with certificates that are renewed | `handshake`: [`Tls`]; `thread` runs them |
//! | whether others will accept this side's certificates | `inspection` |
//! | errors of a handshake in words for operators | `explain`: [`explain`]; `rejection` |
//! | connections between members | `transport`: [`TlsTransport`] |

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a simulation has another transport"
)]

mod certificate;
#[cfg(test)]
mod chains;
mod config;
mod crypto;
mod explain;
mod files;
mod flaws;
mod handshake;
mod inspection;
mod names;
mod policy;
mod rejection;
mod reload;
mod syntax;
mod system;
mod thread;
mod transport;
mod trust;
mod verify;
mod x509;

pub use certificate::{common_name, encoded_subject};
pub use config::TlsOptions;
pub use crypto::verification_algorithm;
pub use explain::explain;
pub use files::{TlsError, certificate_expires, private_key, public_key, signing_key};
pub use handshake::{Handshake, Tls, close};
pub use transport::{PeerCertificate, TlsTransport, certificate_of};
