//! Flaws: what etcd refuses in a certificate although its identity and its constraints are unambiguous. Such a
//! certificate is accepted, with one warning.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use thiserror::Error;

use super::x509::{Fields, oid};
use super::{names, policy, syntax};

/// The most certificates that get a warning, which bounds both the memory and the log.
const MAX_WARNINGS: usize = 100;
/// RFC 5280's limits for a common name and a serial number. The log shows no more of either.
const MAX_NAME_CHARS: usize = 64;
const MAX_SERIAL_BYTES: usize = 20;

/// Each message continues "it has".
#[derive(Debug, Error)]
pub(super) enum Flaw {
    #[error("a negative serial number")]
    NegativeSerial,
    #[error("an invalid {0}")]
    Field(&'static str),
    #[error("an invalid subject without a readable common name, so it names no user")]
    Nameless,
    #[error("the extension {0} more than once")]
    Repeated(String),
    #[error("an invalid extension {0}")]
    Extension(String),
    #[error("the critical extension {0}, which Go does not support in this form")]
    Critical(String),
    #[error("a name without a valid domain in a chain with name constraints")]
    NameWithoutDomain,
    #[error("a chain that repeats the subject, key and names of its trusted CA")]
    SameAsCa,
    #[error("a chain that maps `anyPolicy`")]
    MapsAnyPolicy,
    #[error("a malformed certificate in its chain, which is not needed")]
    Unused,
}

/// The certificates that have had their warning.
#[derive(Debug, Default)]
pub(super) struct Warnings(Mutex<BTreeSet<Vec<u8>>>);

impl Warnings {
    /// Warns if this certificate has a flaw, and returns whether it has.
    pub fn check(&self, cert: &Fields<'_>) -> bool {
        let flaw = syntax::flaw(cert).or_else(|| syntax::critical_flaw(cert));
        flaw.inspect(|flaw| self.warn(cert, flaw)).is_some()
    }

    /// Warns of the flaws of a verified path, from the leaf to the trusted certificate. `intermediates` are all that
    /// were presented. Anyone can add to those, so only the certificates in the path get a warning of their own.
    pub fn check_path(&self, path: &[Fields<'_>], intermediates: &[CertificateDer<'_>]) {
        // `any` would stop at the first flawed certificate.
        if path.iter().filter(|cert| self.check(cert)).count() > 0 {
            return;
        }
        let (root, below) = path.split_last().expect("a path has a leaf");
        let is_root = |cert: &Fields<'_>| {
            (cert.subject(), cert.public_key()) == (root.subject(), root.public_key())
                && cert.extension(oid::SUBJECT_ALT_NAME) == root.extension(oid::SUBJECT_ALT_NAME)
        };
        let is_malformed =
            |cert: &CertificateDer<'_>| Fields::parse(cert).is_none_or(|cert| syntax::flaw(&cert).is_some());
        let flaw = if below.iter().any(is_root) {
            Flaw::SameAsCa
        } else if !names::are_comparable(path) {
            Flaw::NameWithoutDomain
        } else if !policy::is_satisfied(below) {
            Flaw::MapsAnyPolicy
        } else if intermediates.iter().any(is_malformed) {
            Flaw::Unused
        } else {
            return;
        };
        self.warn(&path[0], &flaw);
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn warn(&self, cert: &Fields<'_>, flaw: &Flaw) {
        // Unlike the whole certificate, these fields cannot be varied without the issuer's key.
        let id = digest(&SHA256, &cert.required.concat());
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.len() == MAX_WARNINGS || !warned.insert(id.as_ref().to_vec()) {
            return;
        }
        let is_last = warned.len() == MAX_WARNINGS;
        drop(warned);
        let name = cert.common_name().unwrap_or_default();
        let serial = cert.serial().iter().take(MAX_SERIAL_BYTES);
        tracing::warn!(
            name = ?String::from_iter(name.chars().take(MAX_NAME_CHARS)),
            serial = String::from_iter(serial.map(|byte| format!("{byte:02x}"))),
            "etcd and other Go programs may reject this certificate, so reissue it: it has {flaw}"
        );
        if is_last {
            tracing::warn!("{MAX_WARNINGS} certificates have had such a warning; further ones get none");
        }
    }
}
