//! The fields of an X.509 certificate (RFC 5280, section 4.1), left in their original encoding.
//!
//! Verification compares and copies these fields byte for byte. Decoding a whole certificate and encoding it
//! again would not preserve them, and would refuse certificates over fields that nobody looks at.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime, alg_id};
use x509_cert::der::asn1::{AnyRef, BitStringRef, UintRef};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{DateTime, Decode, Encode, Length, Reader, SliceReader, Tag, TagNumber, Tagged};
use x509_cert::ext::pkix::BasicConstraints;

/// The encoded object identifiers of the common name and of extensions.
pub(super) mod oid {
    pub const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    pub const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
    pub const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
    pub const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
    pub const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
    pub const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
    pub const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
    pub const CERTIFICATE_POLICIES: &[u8] = &[0x55, 0x1d, 32];
    pub const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
    pub const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
    pub const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
    pub const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
    pub const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
    pub const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
    pub const CERTIFICATE_TIMESTAMPS: &[u8] = &[0x2b, 6, 1, 4, 1, 0xd6, 0x79, 2, 4, 2];

    /// The extensions that webpki reads. It refuses a certificate that repeats one.
    pub const NAMES_AND_CONSTRAINTS: [&[u8]; 6] = [
        KEY_USAGE,
        SUBJECT_ALT_NAME,
        BASIC_CONSTRAINTS,
        NAME_CONSTRAINTS,
        CRL_DISTRIBUTION_POINTS,
        EXTENDED_KEY_USAGE,
    ];
}

/// RSA keys with fewer bits are refused.
const MIN_RSA_BITS: usize = 2048;

/// The encoded field `version` of a version 3 certificate.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];

const EXTENSIONS: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(3),
};

/// A certificate, split into its fields.
#[derive(Clone, Debug)]
pub(super) struct Fields<'a> {
    /// The part that the issuer has signed: `tbsCertificate`.
    pub signed: &'a [u8],
    pub is_version_1: bool,
    /// It is of version 2, or has fields that are not used, such as unique identifiers.
    pub has_other_fields: bool,
    /// From the serial number to the public key.
    pub required: [&'a [u8]; 6],
    pub extensions: Vec<Extension<'a>>,
    pub signature_algorithm: &'a [u8],
    pub signature: &'a [u8],
}

/// An extension of a certificate.
#[derive(Clone, Debug)]
pub(super) struct Extension<'a> {
    pub oid: &'a [u8],
    pub critical: bool,
    pub value: &'a [u8],
    encoded: &'a [u8],
}

/// The contents of a DER value, if it has this tag.
pub(super) fn contents(tag: Tag, der: &[u8]) -> Option<&[u8]> {
    let any = AnyRef::from_der(der).ok()?;
    (any.tag() == tag).then(|| any.value())
}

/// The elements of a DER sequence, each with its tag and length.
pub(super) fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(contents(Tag::Sequence, sequence)?).ok()?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes().ok()?);
    }
    Some(elements)
}

/// The encoded tags that [`values`] returns and [`first`] takes.
pub(super) mod tag {
    pub const BOOLEAN: u8 = 1;
    pub const INTEGER: u8 = 2;
    pub const BIT_STRING: u8 = 3;
    pub const OCTET_STRING: u8 = 4;
    pub const OID: u8 = 6;
    pub const UTF8_STRING: u8 = 0x0c;
    pub const NUMERIC_STRING: u8 = 0x12;
    pub const PRINTABLE_STRING: u8 = 0x13;
    pub const TELETEX_STRING: u8 = 0x14;
    pub const IA5_STRING: u8 = 0x16;
    pub const UTC_TIME: u8 = 0x17;
    pub const GENERALIZED_TIME: u8 = 0x18;
    pub const VISIBLE_STRING: u8 = 0x1a;
    pub const BMP_STRING: u8 = 0x1e;
    pub const SEQUENCE: u8 = 0x30;
    pub const SET: u8 = 0x31;
}

/// The tag and the contents of the first DER value in `bytes`, and what follows it. Unlike `der`, this takes any tag
/// that fits into one byte.
pub(super) fn split(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, bytes) = bytes.split_first().filter(|(tag, _)| *tag & 0x1f != 0x1f)?;
    let mut reader = SliceReader::new(bytes).ok()?;
    let length = Length::decode(&mut reader).ok()?;
    let contents = reader.read_slice(length).ok()?;
    Some((tag, contents, reader.read_slice(reader.remaining_len()).ok()?))
}

/// The tag and the contents of each DER value in `bytes`.
pub(super) fn values(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (tag, contents, rest) = split(bytes)?;
        values.push((tag, contents));
        bytes = rest;
    }
    Some(values)
}

/// The contents of the first DER values in `bytes`, if they have these tags. Each is optional. Like Go, this
/// ignores what follows.
pub(super) fn leading<const N: usize>(tags: [u8; N], mut bytes: &[u8]) -> Option<[Option<&[u8]>; N]> {
    let mut found = [None; N];
    for (tag, found) in tags.iter().zip(&mut found) {
        if bytes.first() == Some(tag) {
            let (_, contents, rest) = split(bytes)?;
            (*found, bytes) = (Some(contents), rest);
        }
    }
    Some(found)
}

/// The contents of the first DER value in `bytes`, if it has this tag.
pub(super) fn first(tag: u8, bytes: &[u8]) -> Option<&[u8]> {
    leading([tag], bytes)?[0]
}

/// The contents of each element of a sequence, all of which must have this tag.
pub(super) fn sequence_of(tag: u8, sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let values = values(first(tag::SEQUENCE, sequence)?)?.into_iter();
    values
        .map(|(found, value)| (found == tag).then_some(value))
        .collect()
}

/// The object identifier, the string type and the bytes of an attribute of a distinguished name.
pub(super) type Attribute<'a> = (&'a [u8], u8, &'a [u8]);

/// The attributes of a distinguished name, in their encoded order.
pub(super) fn attributes(name: &[u8]) -> Option<Vec<Attribute<'_>>> {
    let mut attributes = Vec::new();
    for set in sequence_of(tag::SET, name)? {
        for (outer, attribute) in values(set)? {
            let (tag::SEQUENCE, (tag::OID, oid, value)) = (outer, split(attribute)?) else {
                return None;
            };
            let (kind, bytes, _) = split(value)?;
            attributes.push((oid, kind, bytes));
        }
    }
    Some(attributes)
}

/// Decodes a string, if it has only one reading. ASCII has, even outside the alphabet of its type.
pub(super) fn text(kind: u8, bytes: &[u8]) -> Option<String> {
    let is_valid = match kind {
        tag::UTF8_STRING => return String::from_utf8(bytes.to_vec()).ok(),
        tag::BMP_STRING => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            let units = units.iter().map(|unit| u32::from(u16::from_be_bytes(*unit)));
            let is_character = |unit: &u32| !matches!(unit, 0xfdd0..=0xfdef | 0xfffe..);
            return units
                .map(|unit| char::from_u32(unit).filter(|_| is_character(&unit)))
                .collect();
        }
        // Read as Latin-1.
        tag::TELETEX_STRING => true,
        tag::IA5_STRING | tag::PRINTABLE_STRING | tag::NUMERIC_STRING | tag::VISIBLE_STRING => {
            bytes.is_ascii()
        }
        _ => false,
    };
    is_valid.then(|| bytes.iter().copied().map(char::from).collect())
}

/// Whether `text` has only ASCII letters, digits and these `others`.
pub(super) fn is_made_of(text: impl AsRef<[u8]>, others: &[u8]) -> bool {
    text.as_ref()
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || others.contains(byte))
}

/// Decodes a time, also with a time zone, without seconds, or with a fraction of a second.
fn time((kind, text): (u8, &[u8])) -> Option<UnixTime> {
    let pairs = |digits: &[u8]| {
        let pair = |pair: &[u8]| match *pair {
            [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
            _ => None,
        };
        digits.chunks(2).map(pair).collect::<Option<Vec<_>>>()
    };
    let count_digits = |text: &[u8]| text.iter().position(|byte| !byte.is_ascii_digit());
    let (digits, zone) = match text.split_at(count_digits(text)?) {
        (digits, [b'.', fraction @ ..]) if digits.len() == 14 => {
            (digits, &fraction[count_digits(fraction)?..])
        }
        split => split,
    };
    let offset = match (zone[0], &pairs(&zone[1..])?[..]) {
        (b'Z', []) => 0,
        (sign @ (b'+' | b'-'), &[hours @ ..=24, minutes @ ..60]) => {
            (i64::from(hours) * 3600 + i64::from(minutes) * 60) * if sign == b'+' { 1 } else { -1 }
        }
        _ => return None,
    };
    let mut pairs = pairs(digits)?;
    match (kind, pairs.len()) {
        (tag::UTC_TIME, 5 | 6) => pairs.insert(0, if pairs[0] < 50 { 20 } else { 19 }),
        (tag::GENERALIZED_TIME, 6 | 7) => {}
        _ => return None,
    }
    pairs.resize(7, 0);
    let [century, year, month, day, hour, minute, second] = pairs.try_into().ok()?;
    let year = u16::from(century) * 100 + u16::from(year);
    let in_year = |year| DateTime::new(year, month, day, hour, minute, second).ok();
    // `DateTime` begins in 1970, and Go programs that set no start date write the year 1. The calendar repeats
    // every 400 years.
    let seconds = match year {
        ..1970 => in_year(2000 + year % 400).map(|_| 0)?,
        _ => in_year(year)?
            .unix_duration()
            .as_secs()
            .saturating_add_signed(-offset),
    };
    Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}

/// A DER value with these contents.
pub(super) fn encode(tag: Tag, parts: &[&[u8]]) -> Option<Vec<u8>> {
    AnyRef::new(tag, &parts.concat()).ok()?.to_der().ok()
}

/// The size of an RSA public key in PKCS #1. `None` for anything else.
pub(super) fn rsa_bits(key: &[u8]) -> Option<usize> {
    let [modulus, _exponent] = elements(key)?[..] else {
        return None;
    };
    let modulus = UintRef::from_der(modulus).ok()?.as_bytes();
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

/// The size of the key in a `SubjectPublicKeyInfo`, if it is an RSA key that is too short.
pub(super) fn short_rsa_bits(public_key: &[u8]) -> Option<usize> {
    let [algorithm, key] = elements(public_key)?[..] else {
        return None;
    };
    if contents(Tag::Sequence, algorithm)? != alg_id::RSA_ENCRYPTION.as_ref() {
        return None;
    }
    rsa_bits(BitStringRef::from_der(key).ok()?.as_bytes()?).filter(|bits| *bits < MIN_RSA_BITS)
}

impl<'a> Extension<'a> {
    /// The dotted identifier, for messages.
    pub fn name(&self) -> String {
        let dotted = ObjectIdentifier::from_bytes(self.oid);
        dotted.map_or_else(|_| format!("{:02x?}", self.oid), |oid| oid.to_string())
    }

    fn parse(encoded: &'a [u8]) -> Option<Extension<'a>> {
        let (oid, critical, value) = match elements(encoded)?[..] {
            [oid, value] => (oid, false, value),
            [oid, critical, value] => (oid, bool::from_der(critical).ok()?, value),
            _ => return None,
        };
        Some(Extension {
            oid: contents(Tag::ObjectIdentifier, oid)?,
            critical,
            value: contents(Tag::OctetString, value)?,
            encoded,
        })
    }
}

impl<'a> Fields<'a> {
    /// `None` unless this has the structure of a certificate. `syntax` checks what the fields contain.
    pub fn parse(cert: &'a [u8]) -> Option<Fields<'a>> {
        let [signed, signature_algorithm, signature, ref trailing @ ..] = elements(cert)?[..] else {
            return None;
        };
        let all = elements(signed)?;
        let (version, rest) = match all[..] {
            [&[0xa0, 3, 2, 1, version @ 0..=2], ref rest @ ..] => (Some(version + 1), rest),
            ref rest => (None, rest),
        };
        let (required, optional) = rest.split_first_chunk::<6>()?;
        contents(Tag::Integer, required[0])?;
        let extensions = optional.iter().find_map(|field| contents(EXTENSIONS, field));
        let extensions = extensions.filter(|_| version == Some(3));
        let has_other_fields = matches!(version, Some(1 | 2))
            || optional.len() + trailing.len() > usize::from(extensions.is_some());
        let extensions = extensions.map_or(Some(Vec::new()), elements)?;
        Some(Fields {
            signed,
            is_version_1: version.is_none(),
            has_other_fields,
            required: *required,
            extensions: extensions
                .into_iter()
                .map(Extension::parse)
                .collect::<Option<_>>()?,
            signature_algorithm,
            signature,
        })
    }

    /// The serial number, without tag and length.
    pub fn serial(&self) -> &'a [u8] {
        contents(Tag::Integer, self.required[0]).expect("`parse` has checked the serial number")
    }

    /// The signature algorithm that the signed part names.
    pub fn signed_algorithm(&self) -> &'a [u8] {
        self.required[1]
    }

    pub fn issuer(&self) -> &'a [u8] {
        self.required[2]
    }

    pub fn subject(&self) -> &'a [u8] {
        self.required[4]
    }

    /// The `SubjectPublicKeyInfo`.
    pub fn public_key(&self) -> &'a [u8] {
        self.required[5]
    }

    /// The subject's common name. Of several, Go and so etcd take the last. If that cannot be decoded, there is none.
    pub fn common_name(&self) -> Option<String> {
        let mut attributes = attributes(self.subject())?.into_iter();
        let (_, kind, bytes) = attributes.rfind(|(id, ..)| *id == oid::COMMON_NAME)?;
        text(kind, bytes)
    }

    /// The tag and the text of the two times of the validity period.
    pub fn times(&self) -> Option<[(u8, &'a [u8]); 2]> {
        values(first(tag::SEQUENCE, self.required[3])?)?
            .first_chunk()
            .copied()
    }

    /// The first and the last second of validity.
    pub fn validity(&self) -> Option<(UnixTime, UnixTime)> {
        let [not_before, not_after] = self.times()?;
        Some((time(not_before)?, time(not_after)?))
    }

    /// One of these extensions that is repeated with another value.
    pub fn contradiction(&self, oids: &[&[u8]]) -> Option<&Extension<'a>> {
        oids.iter().find_map(|oid| {
            let mut copies = self.extensions.iter().filter(|extension| extension.oid == *oid);
            let value = copies.next()?.value;
            copies.find(|copy| copy.value != value)
        })
    }

    /// Whether the extended key usage lists this one. `None` if there is no such extension.
    pub fn has_usage(&self, usage: &[u8]) -> Option<bool> {
        let usages = elements(self.extension(oid::EXTENDED_KEY_USAGE)?).unwrap_or_default();
        Some(
            usages
                .iter()
                .any(|listed| contents(Tag::ObjectIdentifier, listed) == Some(usage)),
        )
    }

    /// The value of an extension, or of its first copy.
    pub fn extension(&self, oid: &[u8]) -> Option<&'a [u8]> {
        let found = self.extensions.iter().find(|extension| extension.oid == oid);
        found.map(|extension| extension.value)
    }

    /// Whether the basic constraints are repeated with another value.
    pub fn is_ambiguous_ca(&self) -> bool {
        self.contradiction(&[oid::BASIC_CONSTRAINTS]).is_some()
    }

    /// The basic constraints, if they say `CA:TRUE` and all their copies agree.
    pub fn ca_constraints(&self) -> Option<BasicConstraints> {
        let constraints = BasicConstraints::from_der(self.extension(oid::BASIC_CONSTRAINTS)?);
        constraints
            .ok()
            .filter(|constraints| constraints.ca && !self.is_ambiguous_ca())
    }

    /// Whether the key usage, if there is one, includes `keyCertSign`.
    pub fn may_sign_certificates(&self) -> bool {
        const KEY_CERT_SIGN: usize = 5;
        self.extension(oid::KEY_USAGE).is_none_or(|usage| {
            BitStringRef::from_der(usage).is_ok_and(|usage| usage.bits().nth(KEY_CERT_SIGN) == Some(true))
        })
    }

    /// Encodes the same fields as a version 3 certificate with only the extensions to `keep`, and with policies
    /// that are not critical. Equal copies of an extension that webpki reads become one. The signature is copied, so
    /// it still belongs to [`signed`](Fields::signed).
    pub fn as_version_3(&self, keep: impl Fn(&Extension<'_>) -> bool) -> Option<CertificateDer<'static>> {
        let copy = |extension: &Extension<'_>| match elements(extension.encoded)?[..] {
            [id, _critical, value] if extension.oid == oid::CERTIFICATE_POLICIES => {
                encode(Tag::Sequence, &[id, value])
            }
            _ => Some(extension.encoded.to_vec()),
        };
        let mut seen = BTreeSet::new();
        let kept = self.extensions.iter().filter(|it| {
            keep(it) && (!oid::NAMES_AND_CONSTRAINTS.contains(&it.oid) || seen.insert((it.oid, it.value)))
        });
        let kept = kept.map(copy).collect::<Option<Vec<_>>>()?.concat();
        let extensions = if kept.is_empty() {
            Vec::new()
        } else {
            encode(EXTENSIONS, &[&encode(Tag::Sequence, &[&kept])?])?
        };
        let signed = encode(Tag::Sequence, &[VERSION_3, &self.required.concat(), &extensions])?;
        encode(
            Tag::Sequence,
            &[&signed, self.signature_algorithm, self.signature],
        )
        .map(Into::into)
    }
}
