//! Reasons to refuse a certificate for which rustls has no error of its own, each with its remedy.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use thiserror::Error;
use x509_cert::der::Tag;
use x509_cert::der::oid::ObjectIdentifier;

use super::x509::{self, Fields, oid};

/// Each message continues "the other side's certificate".
#[derive(Debug, Error)]
pub(super) enum Rejection {
    #[error(
        "was issued by a certificate that is not a CA: an issuer needs CA:TRUE, and keyCertSign if it has a key usage"
    )]
    IssuerNotCa,
    #[error(
        "was issued by a trusted CA whose certificate has expired or is not valid yet: renew it in the \
         local CA file"
    )]
    CaNotValidNow,
    #[error(
        "was issued by a CA whose extended key usage excludes this use: servers need `serverAuth`, clients `clientAuth`"
    )]
    CaPurpose,
    #[error(
        "has more intermediate CAs than are allowed: shorten the chain, or raise the `pathlen` of its CA"
    )]
    PathTooLong,
    #[error("has a name that the name constraints of its CA do not permit: reissue it with permitted names")]
    NameConstraint,
    #[error(
        "has a name that cannot be checked against the name constraints of its CA, such as `*.etcd`: reissue it with full host names"
    )]
    NameNotComparable,
    #[error(
        "or its chain lacks a certificate policy that a CA requires, or maps `anyPolicy`: reissue it with the policy of its CA"
    )]
    Policy,
    #[error(
        "or its chain has the unsupported critical extension {0}: reissue it without that, or with it marked non-critical"
    )]
    CriticalExtension(String),
    #[error("or its chain repeats the extension {0} with different values: reissue it with one of them")]
    Contradiction(String),
    #[error("or its chain has an invalid extension {0}: reissue it")]
    MalformedExtension(String),
    #[error("or its chain has a {0}-bit RSA key, which is insecure: use a key of at least 2048 bits")]
    ShortRsaKey(usize),
    #[error("or its chain is signed with {0}, which is insecure: reissue it with SHA-256 or stronger")]
    WeakHash(&'static str),
    #[error(
        "or its chain uses an unsupported key type or signature algorithm: use RSA, P-256, P-384 or P-521 with SHA-2, or Ed25519"
    )]
    UnsupportedAlgorithm,
    #[error("or its chain has a validity period that is malformed or begins before 1970: reissue it")]
    Validity,
    #[error(
        "cannot be checked for revocation: its CA must sign the local revocation list with SHA-2 and have \
         the key usage cRLSign"
    )]
    RevocationList,
    #[error("has a chain that is too complex to verify: send only the certificates that lead to the CA")]
    TooComplex,
}

impl From<Rejection> for CertificateError {
    fn from(rejection: Rejection) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(rejection)))
    }
}

/// Converts an error of webpki. `involved` has the presented certificates and their trusted issuers.
pub(super) fn classify(error: webpki::Error, involved: &[Fields<'_>]) -> CertificateError {
    use webpki::Error as E;
    let rejection = match error {
        E::CertExpired { .. } => return CertificateError::Expired,
        E::CertNotValidYet { .. } => return CertificateError::NotValidYet,
        E::CertRevoked | E::CertDistrusted => return CertificateError::Revoked,
        E::UnknownIssuer => return CertificateError::UnknownIssuer,
        #[allow(deprecated, reason = "`Search` returns it")]
        E::RequiredEkuNotFound | E::EmptyEkuExtension => return CertificateError::InvalidPurpose,
        E::CertNotValidForName(names) => {
            return CertificateError::NotValidForNameContext {
                expected: names.expected,
                presented: names.presented,
            };
        }
        E::InvalidSignatureForPublicKey => {
            let short = involved
                .iter()
                .find_map(|cert| x509::short_rsa_bits(cert.public_key()));
            return short.map_or(CertificateError::BadSignature, |bits| {
                Rejection::ShortRsaKey(bits).into()
            });
        }
        E::EndEntityUsedAsCa => Rejection::IssuerNotCa,
        E::PathLenConstraintViolated | E::MaximumPathDepthExceeded => Rejection::PathTooLong,
        E::NameConstraintViolation => Rejection::NameConstraint,
        E::MalformedDnsIdentifier | E::MalformedNameConstraint | E::InvalidNetworkMaskConstraint => {
            Rejection::NameNotComparable
        }
        E::UnsupportedCriticalExtension => match involved.iter().find_map(unsupported_extension) {
            Some(oid) => Rejection::CriticalExtension(oid),
            None => return CertificateError::UnhandledCriticalExtension,
        },
        E::ExtensionValueInvalid => match involved.iter().find_map(contradiction) {
            Some(rejection) => rejection,
            None => return CertificateError::BadEncoding,
        },
        E::UnsupportedSignatureAlgorithmContext(_) => {
            let weak = involved.iter().find_map(weak_hash);
            weak.map_or(Rejection::UnsupportedAlgorithm, Rejection::WeakHash)
        }
        E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => Rejection::UnsupportedAlgorithm,
        E::BadDerTime | E::InvalidCertValidity => Rejection::Validity,
        E::InvalidCrlSignatureForPublicKey
        | E::IssuerNotCrlSigner
        | E::UnsupportedCrlSignatureAlgorithmContext(_)
        | E::UnsupportedCrlSignatureAlgorithmForPublicKeyContext(_) => Rejection::RevocationList,
        E::MaximumNameConstraintComparisonsExceeded
        | E::MaximumPathBuildCallsExceeded
        | E::MaximumSignatureChecksExceeded => Rejection::TooComplex,
        _ => return CertificateError::BadEncoding,
    };
    rejection.into()
}

/// Refuses a certificate whose names or constraints depend on which copy of an extension is read.
pub(super) fn contradiction(cert: &Fields<'_>) -> Option<Rejection> {
    let extension = cert.contradiction(&oid::NAMES_AND_CONSTRAINTS)?;
    Some(Rejection::Contradiction(extension.name()))
}

/// The dotted identifier of a critical extension that is not implemented.
fn unsupported_extension(cert: &Fields<'_>) -> Option<String> {
    const SUPPORTED: [&[u8]; 7] = [
        oid::KEY_USAGE,
        oid::SUBJECT_ALT_NAME,
        oid::BASIC_CONSTRAINTS,
        oid::NAME_CONSTRAINTS,
        oid::CRL_DISTRIBUTION_POINTS,
        oid::CERTIFICATE_POLICIES,
        oid::EXTENDED_KEY_USAGE,
    ];
    let mut critical = cert.extensions.iter().filter(|extension| extension.critical);
    let found = critical.find(|extension| !SUPPORTED.contains(&extension.oid))?;
    Some(found.name())
}

/// The broken hash function with which a certificate is signed, if any.
fn weak_hash(cert: &Fields<'_>) -> Option<&'static str> {
    let algorithm = *x509::elements(cert.signature_algorithm)?.first()?;
    let algorithm = ObjectIdentifier::from_bytes(x509::contents(Tag::ObjectIdentifier, algorithm)?);
    match algorithm.ok()?.to_string().as_str() {
        "1.2.840.113549.1.1.4" => Some("MD5"),
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => Some("SHA-1"),
        _ => None,
    }
}
