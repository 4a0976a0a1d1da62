//! Explains TLS errors to operators and to users of clients.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use super::rejection::Rejection;

/// One sentence about an error of a TLS connection. `None` if it is not a TLS error.
pub fn explain(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(why) => of_certificate(why),
        Error::NoCertificatesPresented => {
            "the other side showed no certificate, and one is required here".to_owned()
        }
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS: one of the two has http:// where the other has https://"
                .to_owned()
        }
        Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            "the two sides have no key exchange group in common: enable X25519, P-256, P-384 or P-521 there"
                .to_owned()
        }
        Error::PeerIncompatible(why) => {
            format!("the two sides have no TLS version or cipher suite in common ({why:?})")
        }
        other => other.to_string(),
    })
}

fn of_certificate(why: &CertificateError) -> String {
    use CertificateError as E;
    match why {
        E::Expired | E::ExpiredContext { .. } => "the other side's certificate has expired: renew it there".to_owned(),
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "the other side's certificate is not valid yet: compare the clocks".to_owned()
        }
        E::Revoked => "the other side's certificate is revoked".to_owned(),
        E::UnknownIssuer => {
            "the other side's certificate is signed by no authority that is trusted here: compare the CA files".to_owned()
        }
        E::NotValidForNameContext { expected, presented } if presented.is_empty() => format!(
            "the other side's certificate has no subject alternative name, and the common name does not count: reissue it for {}",
            expected.to_str()
        ),
        E::NotValidForNameContext { expected, presented } => format!(
            "the other side's certificate is for {}, and not for {}",
            presented.iter().map(|name| bare(name).escape_debug().to_string()).collect::<Vec<_>>().join(", "),
            expected.to_str()
        ),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "the other side's certificate is not meant for this: servers need `serverAuth`, and whoever connects `clientAuth`"
                .to_owned()
        }
        E::ApplicationVerificationFailure => "the other side's certificate has none of the names that are allowed here".to_owned(),
        E::BadSignature => {
            "the other side's certificate has an invalid signature, as when two CAs have the same name: compare the CA files"
                .to_owned()
        }
        E::BadEncoding => "the other side's certificate is malformed, or not X.509 version 1 or 3: reissue it".to_owned(),
        E::UnhandledCriticalExtension => {
            "the other side's certificate has an unsupported critical extension: reissue it without that".to_owned()
        }
        E::UnsupportedSignatureAlgorithmContext { .. } | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("the other side's certificate {}", Rejection::UnsupportedAlgorithm)
        }
        E::Other(other) => match other.0.downcast_ref::<Rejection>() {
            Some(rejection) => format!("the other side's certificate {rejection}"),
            None => format!("the other side's certificate is refused: {}", other.0),
        },
        other => format!("the other side's certificate is refused: {other}"),
    }
}

/// Cuts `localhost` out of `DnsName("localhost")`.
fn bare(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

fn of_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateRequired => "it demands a certificate, and none was given to this side",
        AlertDescription::UnknownCA => "it trusts no authority that has signed this side's certificate",
        AlertDescription::CertificateExpired => "this side's certificate has expired: renew it",
        AlertDescription::CertificateRevoked => "this side's certificate is revoked",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError
        | AlertDescription::AccessDenied => "it does not accept this side's certificate; its log says why",
        AlertDescription::ProtocolVersion => "it speaks other versions of TLS",
        _ => return format!("the other side ended the TLS handshake ({alert:?})"),
    };
    format!("the other side refused the connection: {why}")
}
