//! The `x509` identity of a client: its certificate's subject as Java's `X500Principal.getName()` prints it.
//!
//! ACLs compare this text exactly, so it must equal ZooKeeper's. Java follows RFC 2253, but escapes more than
//! that requires and has fewer keywords than other libraries.

use quorate_net::tls::encoded_subject;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::name::Name;

const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The subject of a certificate. `None` if it cannot be decoded; a flaw in another field does not matter.
pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Option<String> {
    format_name(&Name::from_der(encoded_subject(certificate)?).ok()?)
}

fn format_name(name: &Name) -> Option<String> {
    let parts: Vec<_> = name.iter_rdn().collect();
    let parts = parts.into_iter().rev().map(|part| {
        let attributes: Option<Vec<_>> = part.iter().map(format_attribute).collect();
        Some(attributes?.join("+"))
    });
    Some(parts.collect::<Option<Vec<_>>>()?.join(","))
}

fn format_attribute(attribute: &AttributeTypeAndValue) -> Option<String> {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS
        .iter()
        .find(|(known, _)| *known == oid)
        .map(|(_, keyword)| *keyword);
    if let Some((keyword, text)) = keyword.zip(decode_text(&attribute.value)) {
        return Some(format!("{keyword}={}", escape(&text)));
    }
    let hex: String = attribute
        .value
        .to_der()
        .ok()?
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    Some(format!("{}=#{hex}", keyword.unwrap_or(&oid)))
}

/// `None` for a value that is not valid text. Replacing its invalid bytes would give different subjects one identity.
fn decode_text(value: &Any) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        // Only a TeletexString may have more than ASCII, but existing ACLs may rely on Latin-1 in all three.
        Tag::PrintableString | Tag::Ia5String | Tag::TeletexString => {
            Some(bytes.iter().copied().map(char::from).collect())
        }
        Tag::BmpString => {
            let (units, rest) = bytes.as_chunks();
            let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok().filter(|_| rest.is_empty())
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let blank = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(blank).len()..text.trim_end_matches(blank).len();
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => escaped += "\\00",
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => escaped.extend(['\\', c]),
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_hex(hex: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        (0..hex.len()).step_by(2).map(byte).collect()
    }

    /// Each name in DER, and what `new X500Principal(der).getName()` returns for it.
    #[test]
    fn names_are_printed_as_by_java() {
        for (der, expected) in [
            (
                "3029310b3009060355040613024445310d300b060355040a0c0441636d65310b300906035504030c026d65",
                "CN=me,O=Acme,C=DE",
            ),
            (
                "3024310a300806035504080c0161310a300806035504070c0162310a300806035504090c0163",
                "STREET=c,L=b,ST=a",
            ),
            (
                "302831133011060a0992268993f22c64011916036f72673111300f060a0992268993f22c6401010c0175",
                "UID=u,DC=org",
            ),
            ("30163114300806035504030c01613008060355040b0c0162", "CN=a+OU=b"),
            (
                "30203112301006092a864886f70d0109011603614062310a30080603550405130131",
                "2.5.4.5=#130131,1.2.840.113549.1.9.1=#1603614062",
            ),
            (
                "301b3119301706035504030c1020612c3d2b3c3e233b225c2000622020",
                r#"CN=\ a\,\=\+\<\>\#\;\"\\ \00b\ \ "#,
            ),
            ("300d310b300906035504030c022020", r"CN=\ \ "),
            ("300f310d300b06035504030c045a6fc3ab", "CN=Zoë"),
            ("300d310b3009060355040312023132", "CN=#12023132"),
            ("3000", ""),
            // Java 17 garbles these two by decoding a BMPString and a TeletexString as UTF-8.
            ("3011310f300d06035504031e06005a006f00eb", "CN=Zoë"),
            ("300e310c300a060355040314035a6feb", "CN=Zoë"),
        ] {
            let name = Name::from_der(&from_hex(der)).expect(expected);
            assert_eq!(format_name(&name).as_deref(), Some(expected));
        }
    }

    #[test]
    fn an_ascii_string_type_is_read_as_latin_1() {
        for tag in ["13", "16"] {
            let der = from_hex(&format!("300e310c300a0603550403{tag}035a6feb"));
            let name = Name::from_der(&der).expect("a name");
            assert_eq!(format_name(&name).as_deref(), Some("CN=Zoë"));
        }
    }

    #[test]
    fn invalid_text_keeps_subjects_apart() {
        let name = Name::from_der(&from_hex("300c310a300806035504030c01ff")).expect("a name");
        assert_eq!(format_name(&name).as_deref(), Some("CN=#0c01ff"));
        assert_eq!(subject(&b"not a certificate"[..].into()), None);
    }
}
