//! Explains TLS errors to operators and to users of clients.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use super::rejection::Rejection;

/// One sentence about an error of a TLS connection. `None` if it is not a TLS error.
pub fn explain(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(why) => format!("the remote certificate {}", predicate(why)),
        Error::NoCertificatesPresented => {
            "the remote side presented no certificate, but one is required".to_owned()
        }
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the remote side does not use TLS: one side is configured with http:// and the other with \
             https://"
                .to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            "the two sides have no key exchange group in common: enable X25519, P-256, P-384 or P-521 on \
             the remote side"
                .to_owned()
        }
        Error::PeerIncompatible(why) => {
            format!("the two sides have no TLS version or cipher suite in common ({why:?})")
        }
        other => other.to_string(),
    })
}

/// What is wrong with a certificate, as a sentence without its subject.
pub(super) fn predicate(why: &CertificateError) -> String {
    use CertificateError as E;
    match why {
        E::Expired | E::ExpiredContext { .. } => "has expired: renew it".to_owned(),
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks on both sides".to_owned()
        }
        E::Revoked => "is revoked".to_owned(),
        E::UnknownIssuer => "is signed by an unknown authority: check the CA files on both sides".to_owned(),
        E::NotValidForNameContext { expected, presented } if presented.is_empty() => format!(
            "has no subject alternative name, and the common name is ignored: \
             reissue it for {}",
            expected.to_str()
        ),
        E::NotValidForNameContext { expected, presented } => format!(
            "is valid for {}, not for {}",
            presented
                .iter()
                .map(|name| bare(name).escape_debug().to_string())
                .collect::<Vec<_>>()
                .join(", "),
            expected.to_str()
        ),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: servers need `serverAuth`, clients \
             `clientAuth`"
                .to_owned()
        }
        E::ApplicationVerificationFailure => "has none of the allowed names".to_owned(),
        E::BadSignature => "has an invalid signature, as when two CAs have the same name: check the \
             CA files on both sides"
            .to_owned(),
        E::BadEncoding => "is malformed, or not X.509 version 1 or 3: reissue it".to_owned(),
        E::UnhandledCriticalExtension => {
            "has an unsupported critical extension: reissue it without that extension".to_owned()
        }
        E::UnsupportedSignatureAlgorithmContext { .. }
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            Rejection::UnsupportedAlgorithm.to_string()
        }
        E::Other(other) => match other.0.downcast_ref::<Rejection>() {
            Some(rejection) => rejection.to_string(),
            None => format!("was rejected: {}", other.0),
        },
        other => format!("was rejected: {other}"),
    }
}

/// Cuts `localhost` out of `DnsName("localhost")`.
fn bare(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

fn of_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate, but none is configured",
        AlertDescription::UnknownCA => "it does not trust the CA that signed the local certificate",
        AlertDescription::CertificateExpired => "the local certificate has expired: renew it",
        AlertDescription::CertificateRevoked => "the local certificate is revoked",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError
        | AlertDescription::AccessDenied => "it rejected the local certificate; see its log for the reason",
        AlertDescription::ProtocolVersion => "it supports none of the offered TLS versions",
        _ => return format!("the remote side aborted the TLS handshake ({alert:?})"),
    };
    format!("the remote side refused the connection: {why}")
}
