//! What a certificate says: its names, how long it is valid and what it is for.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};
use x509_cert::{Certificate, Version};

use super::x509::{self, Fields};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SERVERS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const DAY: Duration = Duration::from_secs(24 * 3600);

/// What this crate looks at in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contents {
    /// The subject's common name.
    pub common_name: Option<String>,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// It is good for servers, and for whoever connects to them.
    pub for_servers: bool,
    pub for_clients: bool,
    /// It has `serverAuth`, or is of version 3 and has no extended key usage. Version 1 and
    /// `anyExtendedKeyUsage` are good for servers too, but are commonly issued to clients.
    pub is_made_for_servers: bool,
}

fn parse(cert: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::from_der(cert).ok()
}

/// The host name or IP address in a subject alternative name, if it is one.
fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let bytes = bytes.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// The common name of a certificate's subject.
pub fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    let attributes = x509::attributes(Fields::parse(cert)?.subject())?;
    // Of several common names Go, and so etcd, takes the last. `x509_cert` would sort those of one set.
    let (_, name) = attributes
        .into_iter()
        .rfind(|(oid, _)| *oid == COMMON_NAME.as_bytes())?;
    Some(name)
}

impl Contents {
    /// `None` for a certificate of a form that only the TLS library understands.
    pub fn of(cert: &CertificateDer<'_>) -> Option<Contents> {
        let common_name = common_name(cert);
        let cert = parse(cert)?.tbs_certificate;
        let names = cert.get::<SubjectAltName>().ok().flatten();
        let names = names.map_or_else(Vec::new, |(_, names)| names.0);
        let purposes = cert.get::<ExtendedKeyUsage>().ok().flatten();
        let serves = |purpose| {
            let named = |(_, purposes): &(bool, ExtendedKeyUsage)| {
                purposes.0.iter().any(|oid| [purpose, ANY_PURPOSE].contains(oid))
            };
            purposes.as_ref().is_none_or(named)
        };
        let is_made_for_servers = match &purposes {
            Some((_, purposes)) => purposes.0.contains(&SERVERS),
            None => cert.version == Version::V3,
        };
        Some(Contents {
            common_name,
            hosts: names.iter().filter_map(host).collect(),
            not_before: cert.validity.not_before.to_system_time(),
            not_after: cert.validity.not_after.to_system_time(),
            for_servers: serves(SERVERS),
            for_clients: serves(CLIENTS),
            is_made_for_servers,
        })
    }

    /// Why others refuse this certificate. It is checked as a server's if it `serves`, else as
    /// a client's.
    pub fn problem(&self, now: SystemTime, serves: bool) -> Option<String> {
        if let Ok(since) = now.duration_since(self.not_after) {
            return Some(format!("it expired {} days ago: renew it", days(since)));
        }
        if let Ok(until) = self.not_before.duration_since(now) {
            return Some(format!(
                "it is not valid for another {} hours: check this machine's clock",
                until.as_secs().div_ceil(3600)
            ));
        }
        if serves && self.hosts.is_empty() {
            return Some(
                "it has no host in its subject alternative names, and clients ignore the common name: \
                 reissue it with host names"
                    .to_owned(),
            );
        }
        if serves && !self.for_servers {
            return Some(
                "it is not valid for server authentication: reissue it with the extended key usage \
                 `serverAuth`"
                    .to_owned(),
            );
        }
        if !serves && !self.for_clients {
            return Some(
                "it is not valid for client authentication: reissue it with the extended key usage \
                 `clientAuth`"
                    .to_owned(),
            );
        }
        None
    }

    /// The days until it expires, if it should be renewed now.
    pub fn last_days(&self, now: SystemTime) -> Option<u64> {
        let left = self.not_after.duration_since(now).ok()?;
        (left < 30 * DAY).then(|| days(left))
    }
}

fn days(span: Duration) -> u64 {
    span.as_secs().div_ceil(DAY.as_secs())
}

/// The index of the certificate that issued `cert`. `others` must not contain `cert`, which may be
/// self-signed.
pub(super) fn issuer_among(cert: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Option<usize> {
    let issuer = parse(cert)?.tbs_certificate.issuer;
    others
        .iter()
        .position(|other| parse(other).is_some_and(|other| other.tbs_certificate.subject == issuer))
}
