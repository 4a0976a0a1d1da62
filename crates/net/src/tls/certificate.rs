//! What a certificate says: its names, how long it is valid and what it is for.

use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};

use super::names;
use super::trust::Purpose;
use super::x509::{Fields, first, leading, oid, tag};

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
}

/// The common name of a certificate's subject.
pub fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    Fields::parse(cert)?.common_name()
}

/// A certificate's subject in DER. Every accepted certificate has one.
#[doc(hidden)]
pub fn encoded_subject<'a>(cert: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
    Some(Fields::parse(cert)?.subject())
}

impl Contents {
    /// Reads every certificate that `trust` accepts, since the names decide what its holder may do.
    pub fn of(cert: &CertificateDer<'_>) -> Option<Contents> {
        let cert = Fields::parse(cert)?;
        let listed = cert.extension(oid::SUBJECT_ALT_NAME).and_then(names::listed);
        let (not_before, not_after) = cert.validity()?;
        let time = |time: UnixTime| SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs());
        Some(Contents {
            common_name: cert.common_name(),
            hosts: listed.into_iter().flatten().filter_map(names::host).collect(),
            not_before: time(not_before),
            not_after: time(not_after),
            for_servers: Purpose::Server.is_allowed_by(&cert),
            for_clients: Purpose::Client.is_allowed_by(&cert),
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
    let issuer = Fields::parse(cert)?.issuer();
    others
        .iter()
        .position(|other| Fields::parse(other).is_some_and(|other| other.subject() == issuer))
}

/// Whether `cert` names `ca` as its issuer. The key identifiers, if both have one, tell two CAs of one name apart.
pub(super) fn is_issuer_of(ca: &CertificateDer<'_>, cert: &CertificateDer<'_>) -> bool {
    let Some((ca, cert)) = Fields::parse(ca).zip(Fields::parse(cert)) else {
        return false;
    };
    let own = ca
        .extension(oid::SUBJECT_KEY_ID)
        .and_then(|id| first(tag::OCTET_STRING, id));
    let named = cert.extension(oid::AUTHORITY_KEY_ID);
    let named = named.and_then(|fields| leading([0x80], first(tag::SEQUENCE, fields)?)?[0]);
    ca.subject() == cert.issuer() && own.zip(named).is_none_or(|(own, named)| own == named)
}
