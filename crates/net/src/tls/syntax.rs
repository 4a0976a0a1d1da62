//! Finds what Go's parser refuses in a certificate. Most of that is only a [`Flaw`]; `trust` decides what is refused.
//!
//! These checks are no stricter than Go's, which ignores many fields that RFC 5280 defines.

use std::collections::BTreeSet;

use rustls::pki_types::alg_id;

use super::flaws::Flaw;
use super::names;
use super::x509::{self, Extension, Fields, first, leading, oid, sequence_of, tag};

/// Go refuses larger keys in a handshake, since they are expensive to use.
const MAX_RSA_BITS: usize = 8192;

/// An elliptic curve key on P-224, which Go parses. Nothing here can use it.
const ECDSA_P224: &[u8] = &[
    6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 6, 5, 0x2b, 0x81, 4, 0, 33,
];

/// The first field of a certificate that is malformed.
pub(super) fn flaw(cert: &Fields<'_>) -> Option<Flaw> {
    let is_name = |name| x509::attributes(name).is_some_and(|all| all.into_iter().all(is_attribute));
    let is_subject = is_name(cert.subject());
    if !is_subject && cert.common_name().is_none() {
        return Some(Flaw::Nameless);
    }
    if matches!(cert.serial(), [0x80..=0xff, ..]) {
        return Some(Flaw::NegativeSerial);
    }
    let is_signed = first(tag::SEQUENCE, cert.signature_algorithm).is_some_and(is_algorithm)
        && cert.signature_algorithm == cert.signed_algorithm()
        && first(tag::BIT_STRING, cert.signature).is_some_and(is_bit_string);
    let is_period = cert.validity().is_some() && cert.times().into_iter().flatten().all(is_time);
    let fields = [
        ("serial number", is_integer(cert.serial())),
        ("signature field", is_signed),
        ("subject", is_subject),
        ("issuer", is_name(cert.issuer())),
        ("validity period", is_period),
        ("public key", is_key(cert.public_key()) == Some(true)),
        (
            "extension identifier",
            cert.extensions.iter().all(|extension| is_oid(extension.oid)),
        ),
    ];
    if let Some((field, _)) = fields.iter().find(|(_, is_valid)| !is_valid) {
        return Some(Flaw::Field(field));
    }
    let mut seen = BTreeSet::new();
    cert.extensions.iter().find_map(|extension| {
        if !seen.insert(extension.oid) {
            return Some(Flaw::Repeated(extension.name()));
        }
        (!is_well_formed(extension)).then(|| Flaw::Extension(extension.name()))
    })
}

/// A critical extension that Go does not enforce in full, and webpki either enforces or safely ignores.
pub(super) fn critical_flaw(cert: &Fields<'_>) -> Option<Flaw> {
    let is_flaw = |extension: &&Extension<'_>| match extension.oid {
        oid::SUBJECT_ALT_NAME => {
            !names::alternative(extension.value).is_some_and(|all| all.iter().any(names::is_known))
        }
        oid::NAME_CONSTRAINTS => {
            !names::constraints(extension.value).is_some_and(|all| all.iter().all(names::is_known))
        }
        other => other == oid::CERTIFICATE_TIMESTAMPS,
    };
    let mut critical = cert.extensions.iter().filter(|extension| extension.critical);
    critical
        .find(is_flaw)
        .map(|extension| Flaw::Critical(extension.name()))
}

/// Whether Go parses this extension.
pub(super) fn is_well_formed(extension: &Extension<'_>) -> bool {
    is_valid(extension) == Some(true)
}

fn is_attribute((id, kind, bytes): x509::Attribute<'_>) -> bool {
    is_oid(id)
        && match kind {
            tag::PRINTABLE_STRING => x509::is_made_of(bytes, b" &'()*+,-./:=?"),
            tag::NUMERIC_STRING => bytes.iter().all(|byte| matches!(byte, b' ' | b'0'..=b'9')),
            tag::VISIBLE_STRING => false,
            _ => x509::text(kind, bytes).is_some(),
        }
}

/// Go accepts no fraction, no zone of zero hours, and no `GeneralizedTime` without seconds.
fn is_time((kind, text): (u8, &[u8])) -> bool {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    !matches!(&text[digits..], [b'.', ..] | [_, b'0', b'0', b'0', b'0'])
        && (kind != tag::GENERALIZED_TIME || digits == 14)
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

fn is_bit_string(contents: &[u8]) -> bool {
    match contents {
        [unused @ ..8, .., last] => last.trailing_zeros() >= u32::from(*unused),
        _ => contents == [0],
    }
}

fn is_algorithm(contents: &[u8]) -> bool {
    matches!(x509::split(contents), Some((tag::OID, id, parameters))
        if is_oid(id) && (parameters.is_empty() || x509::split(parameters).is_some()))
}

fn is_key(info: &[u8]) -> Option<bool> {
    let [algorithm, bits] = leading([tag::SEQUENCE, tag::BIT_STRING], first(tag::SEQUENCE, info)?)?;
    let algorithm = algorithm.filter(|algorithm| is_algorithm(algorithm))?;
    let key = &bits.filter(|bits| is_bit_string(bits))?[1..];
    let is = |known: &[u8]| first(tag::OID, known) == first(tag::OID, algorithm);
    Some(if is(&alg_id::RSA_ENCRYPTION) {
        let [modulus, exponent] = leading([tag::INTEGER; 2], first(tag::SEQUENCE, key)?)?;
        algorithm.starts_with(&alg_id::RSA_ENCRYPTION)
            && natural(modulus?)? > 0
            && (1..usize::MAX).contains(&natural(exponent?)?)
            && modulus?.strip_prefix(&[0]).or(modulus)?.len() <= MAX_RSA_BITS / 8
    } else if is(&alg_id::ECDSA_P256) {
        let is_on = |curve: &[u8]| algorithm.starts_with(curve);
        // The point must be uncompressed.
        key.starts_with(&[4])
            && (is_on(ECDSA_P224)
                || (is_on(&alg_id::ECDSA_P256) && p256::PublicKey::from_sec1_bytes(key).is_ok())
                || (is_on(&alg_id::ECDSA_P384) && p384::PublicKey::from_sec1_bytes(key).is_ok())
                || (is_on(&alg_id::ECDSA_P521) && p521::PublicKey::from_sec1_bytes(key).is_ok()))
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
    let fields = || first(tag::SEQUENCE, value);
    let each = |is_valid: fn(&[u8]) -> Option<bool>| {
        Some(
            sequence_of(tag::SEQUENCE, value)?
                .into_iter()
                .all(|entry| is_valid(entry) == Some(true)),
        )
    };
    let is_count = |contents: &[u8]| is_integer(contents) && contents.len() <= 8;
    Some(match oid {
        oid::SUBJECT_KEY_ID => !critical && first(tag::OCTET_STRING, value).is_some(),
        oid::AUTHORITY_KEY_ID => !critical && leading([0x80], fields()?).is_some(),
        oid::AUTHORITY_INFO_ACCESS => {
            !critical && each(|entry| leading([tag::OID, names::URI], entry)?[0].map(is_oid))?
        }
        oid::KEY_USAGE => is_bit_string(first(tag::BIT_STRING, value)?),
        oid::EXTENDED_KEY_USAGE => sequence_of(tag::OID, value)?.into_iter().all(is_oid),
        oid::BASIC_CONSTRAINTS => {
            let [is_ca, length] = leading([tag::BOOLEAN, tag::INTEGER], fields()?)?;
            matches!(is_ca, None | Some([0 | 0xff]))
                && length.is_none_or(|length| is_count(length) && natural(length).is_some())
        }
        oid::SUBJECT_ALT_NAME => names::alternative(value).is_some(),
        oid::NAME_CONSTRAINTS => names::constraints(value).is_some(),
        // A point's name, if it has one, must be a full name.
        oid::CRL_DISTRIBUTION_POINTS => each(|point| match leading([0xa0], point)? {
            [Some(name)] => Some(leading([names::URI], first(0xa0, name)?).is_some()),
            [None] => Some(true),
        })?,
        oid::CERTIFICATE_POLICIES => {
            let mut seen = BTreeSet::new();
            let mut ids = sequence_of(tag::SEQUENCE, value)?
                .into_iter()
                .map(|entry| first(tag::OID, entry));
            ids.all(|id| id.is_some_and(|id| is_policy(id) && seen.insert(id)))
        }
        oid::POLICY_MAPPINGS => each(|mapping| Some(leading([tag::OID; 2], mapping)?[1].is_some()))?,
        oid::POLICY_CONSTRAINTS => leading([0x80, 0x81], fields()?)?
            .into_iter()
            .flatten()
            .all(is_count),
        oid::INHIBIT_ANY_POLICY => is_count(first(tag::INTEGER, value)?),
        _ => true,
    })
}
