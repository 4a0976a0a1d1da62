//! Refuses the certificates that Go's parser refuses.
//!
//! webpki parses a field only when it needs it, and never sees what `trust` leaves out of its copy. A certificate
//! with two meanings, such as one with an extension twice, must not get that far. These checks are no stricter
//! than Go's, which ignores many fields that RFC 5280 defines.

use std::collections::BTreeSet;

use rustls::pki_types::alg_id;

use super::names;
use super::rejection::Rejection;
use super::x509::{self, Extension, Fields, first, oid, sequence_of, tag, values};

/// Go refuses larger keys in a handshake, since they are expensive to use.
const MAX_RSA_BITS: usize = 8192;

/// Checks the fields of a certificate, and names the first that is malformed.
pub(super) fn check(cert: &Fields<'_>) -> Result<(), Rejection> {
    let is_name = |name| x509::attributes(name).is_some_and(|all| all.iter().all(|(oid, _)| is_oid(oid)));
    let algorithm = first(tag::SEQUENCE, cert.signature_algorithm).and_then(|id| first(tag::OID, id));
    let is_algorithm = algorithm.is_some_and(is_oid) && cert.signature_algorithm == cert.signed_algorithm();
    let mut seen = BTreeSet::new();
    let is_new = |extension: &Extension<'_>| is_oid(extension.oid) && seen.insert(extension.oid.to_vec());
    let fields = [
        ("serial number", natural(cert.serial()).is_some()),
        ("signature algorithm", is_algorithm),
        ("issuer", is_name(cert.issuer())),
        ("validity period", cert.validity().is_some()),
        ("subject", is_name(cert.subject())),
        ("public key", is_key(cert.public_key()) == Some(true)),
        ("list of extensions", cert.extensions.iter().all(is_new)),
    ];
    if let Some((field, _)) = fields.iter().find(|(_, is_valid)| !is_valid) {
        return Err(Rejection::Malformed(field));
    }
    match cert
        .extensions
        .iter()
        .find(|extension| is_valid(extension) != Some(true))
    {
        Some(extension) => Err(Rejection::MalformedExtension(extension.name())),
        None => Ok(()),
    }
}

/// Refuses a critical extension that Go does not enforce in full.
pub(super) fn check_critical(cert: &Fields<'_>) -> Result<(), Rejection> {
    let is_enforced = |extension: &Extension<'_>| match extension.oid {
        oid::SUBJECT_ALT_NAME => {
            names::alternative(extension.value).is_some_and(|all| all.iter().any(names::is_known))
        }
        oid::NAME_CONSTRAINTS => {
            names::constraints(extension.value).is_some_and(|all| all.iter().all(names::is_known))
        }
        oid::KEY_USAGE
        | oid::BASIC_CONSTRAINTS
        | oid::CRL_DISTRIBUTION_POINTS
        | oid::CERTIFICATE_POLICIES
        | oid::POLICY_MAPPINGS
        | oid::POLICY_CONSTRAINTS
        | oid::EXTENDED_KEY_USAGE
        | oid::INHIBIT_ANY_POLICY => true,
        _ => false,
    };
    match cert
        .extensions
        .iter()
        .find(|extension| extension.critical && !is_enforced(extension))
    {
        Some(extension) => Err(Rejection::CriticalExtension(extension.name())),
        None => Ok(()),
    }
}

/// The value of an integer that is not negative and has its shortest encoding. Large values saturate.
pub(super) fn natural(contents: &[u8]) -> Option<usize> {
    let append = |value: usize, byte: &u8| value.saturating_mul(256).saturating_add(usize::from(*byte));
    (is_integer(contents) && contents[0] < 0x80).then(|| contents.iter().fold(0, append))
}

fn is_integer(contents: &[u8]) -> bool {
    !matches!(contents, [] | [0, ..0x80, ..] | [0xff, 0x80..=0xff, ..])
}

/// Whether this is an object identifier whose arcs fit into 31 bits, which Go demands except for policies.
fn is_oid(contents: &[u8]) -> bool {
    let fits = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88);
    is_policy(contents) && contents.split_inclusive(|byte| *byte < 0x80).all(fits)
}

fn is_policy(contents: &[u8]) -> bool {
    let mut arcs = contents.split_inclusive(|byte| *byte < 0x80);
    matches!(contents, [.., ..0x80]) && arcs.all(|arc| arc[0] != 0x80)
}

/// The cryptography checks the value of a key when it uses it.
fn is_key(info: &[u8]) -> Option<bool> {
    let [(tag::SEQUENCE, algorithm), (tag::BIT_STRING, [_, key @ ..]), ..] =
        values(first(tag::SEQUENCE, info)?)?[..]
    else {
        return None;
    };
    let id = first(tag::OID, algorithm).filter(|id| is_oid(id))?;
    let is = |known: &[u8]| first(tag::OID, known) == Some(id);
    Some(if is(&alg_id::RSA_ENCRYPTION) {
        algorithm == &*alg_id::RSA_ENCRYPTION && x509::rsa_bits(key)? <= MAX_RSA_BITS
    } else if is(&alg_id::ECDSA_P256) {
        // On any curve, the point must be uncompressed.
        key.starts_with(&[4])
    } else {
        !is(&alg_id::ED25519) || (algorithm == &*alg_id::ED25519 && key.len() == 32)
    })
}

/// Whether the value of an extension is valid. `None` also means that it is not.
fn is_valid(
    &Extension {
        oid, critical, value, ..
    }: &Extension<'_>,
) -> Option<bool> {
    let fields = || values(first(tag::SEQUENCE, value)?);
    let entries = || sequence_of(tag::SEQUENCE, value);
    let is_count = |contents: &[u8]| is_integer(contents) && contents.len() <= 8;
    Some(match oid {
        oid::SUBJECT_KEY_ID => !critical && first(tag::OCTET_STRING, value).is_some(),
        oid::AUTHORITY_KEY_ID => !critical && fields().is_some(),
        oid::AUTHORITY_INFO_ACCESS => {
            !critical
                && entries()?
                    .iter()
                    .all(|entry| first(tag::OID, entry).is_some_and(is_oid))
        }
        oid::KEY_USAGE => match first(tag::BIT_STRING, value)? {
            [unused @ ..8, .., last] => last.trailing_zeros() >= u32::from(*unused),
            bits => bits == [0],
        },
        oid::EXTENDED_KEY_USAGE => sequence_of(tag::OID, value)?.into_iter().all(is_oid),
        oid::BASIC_CONSTRAINTS => fields()?.iter().all(|&(kind, contents)| match kind {
            tag::BOOLEAN => matches!(contents, [0 | 0xff]),
            tag::INTEGER => is_count(contents) && natural(contents).is_some(),
            _ => true,
        }),
        oid::SUBJECT_ALT_NAME => names::alternative(value).is_some(),
        oid::NAME_CONSTRAINTS => names::constraints(value).is_some(),
        oid::CRL_DISTRIBUTION_POINTS => entries()?.iter().all(|point| {
            // A point's name, if it has one, must be a full name.
            !point.starts_with(&[0xa0]) || first(0xa0, point).and_then(|name| first(0xa0, name)).is_some()
        }),
        oid::CERTIFICATE_POLICIES => {
            let mut seen = BTreeSet::new();
            let mut ids = entries()?.into_iter().map(|entry| first(tag::OID, entry));
            ids.all(|id| id.is_some_and(|id| is_policy(id) && seen.insert(id)))
        }
        oid::POLICY_MAPPINGS => entries()?
            .iter()
            .all(|entry| matches!(values(entry).as_deref(), Some([(tag::OID, _), (tag::OID, _), ..]))),
        oid::POLICY_CONSTRAINTS => fields()?
            .iter()
            .all(|(kind, count)| !matches!(kind, 0x80 | 0x81) || is_count(count)),
        oid::INHIBIT_ANY_POLICY => is_count(first(tag::INTEGER, value)?),
        _ => true,
    })
}
