//! Reading certificates, keys and revocation lists. The files may have any line ends, a byte-order mark, text
//! around the blocks, and the chain in any order. Keys may be PKCS#1, PKCS#8 or SEC1.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{CertifiedKey, SigningKey, public_key_to_spki};
use thiserror::Error;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use super::x509::{self, Fields};
use super::{certificate, crypto};

/// Why TLS cannot be set up.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", .file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{}: {why}", .file.display())]
    Content {
        /// The file.
        file: PathBuf,
        /// What is wrong, and the remedy.
        why: String,
    },
    /// The key belongs to another certificate.
    #[error("the private key in {} does not match any certificate in {}: use the key that the certificate was \
         issued for", .key.display(), .cert.display())]
    OtherKey {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The options contradict each other, or name something unknown.
    #[error("{0}")]
    Options(String),
}

fn content(file: &Path, why: impl Into<String>) -> TlsError {
    TlsError::Content {
        file: file.to_owned(),
        why: why.into(),
    }
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(file).map_err(|source| TlsError::Read {
        file: file.to_owned(),
        source,
    })
}

/// The text of a PEM file as the parser wants it: no byte-order mark, no UTF-16, no indentation.
fn pem_text(bytes: &[u8]) -> Vec<u8> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    let lines = text.as_bytes().split(|byte| matches!(byte, b'\n' | b'\r'));
    lines.map(<[u8]>::trim_ascii).collect::<Vec<_>>().join(&b'\n')
}

/// All certificates in a file. There is at least one.
pub(super) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = pem_text(&read(file)?);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| content(file, format!("a certificate is malformed: {error}")))?;
    match found.is_empty() {
        true => Err(content(
            file,
            "contains no certificate (-----BEGIN CERTIFICATE-----)",
        )),
        false => Ok(found),
    }
}

/// The revocation lists in a file: any number in PEM, or one in DER, as users of etcd may have it.
pub(super) fn revocation_lists(file: &Path) -> Result<Vec<CertRevocationList<'static>>, TlsError> {
    let bytes = read(file)?;
    let text = pem_text(&bytes);
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| content(file, format!("a revocation list is malformed: {error}")))?;
    let found = match (found.is_empty(), bytes.first()) {
        (false, _) => found,
        // A sequence in DER.
        (true, Some(0x30)) => vec![bytes.into()],
        (true, _) => {
            return Err(content(
                file,
                "contains no revocation list (-----BEGIN X509 CRL-----)",
            ));
        }
    };
    let parse = |list: &CertificateRevocationListDer<'_>| {
        OwnedCertRevocationList::from_der(list).map(Into::into).map_err(|_| {
            let why = "a revocation list is malformed or unsupported: it must be a complete version 2 CRL with a \
                       CRL number (for `openssl ca -gencrl`, set `crlnumber` in the configuration)";
            content(file, why)
        })
    };
    found.iter().map(parse).collect()
}

/// The public key in a file, or that of the certificate in it. An RSA key may also be in PKCS#1.
pub fn public_key(file: &Path) -> Result<SubjectPublicKeyInfoDer<'static>, TlsError> {
    let text = pem_text(&read(file)?);
    // As in etcd, the content decides the format, whatever the label says.
    let text = ["RSA", "EC", "ECDSA"]
        .iter()
        .fold(String::from_utf8_lossy(&text).into_owned(), |text, kind| {
            text.replace(&format!(" {kind} PUBLIC KEY-----"), " PUBLIC KEY-----")
        });
    let key = match SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()) {
        Ok(key) if x509::rsa_bits(&key).is_some() => Some(public_key_to_spki(&alg_id::RSA_ENCRYPTION, key)),
        Ok(key) => Some(key),
        Err(_) => CertificateDer::from_pem_slice(text.as_bytes())
            .ok()
            .and_then(|cert| Some(Fields::parse(&cert)?.public_key().to_vec().into())),
    };
    let key = key.ok_or_else(|| content(file, "contains no public key (-----BEGIN PUBLIC KEY-----)"))?;
    match x509::short_rsa_bits(&key) {
        Some(bits) => Err(content(
            file,
            format!("a {bits}-bit RSA key is insecure: use at least 2048 bits"),
        )),
        None => Ok(key),
    }
}

/// The private key in a file.
pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = pem_text(&read(file)?);
    if text.windows(9).any(|word| word == b"ENCRYPTED") {
        return Err(content(
            file,
            "the key is encrypted: decrypt it with `openssl pkey -in OLD -out NEW`",
        ));
    }
    let key = PrivateKeyDer::pem_slice_iter(&text).next();
    let key = key.ok_or_else(|| content(file, "contains no private key (-----BEGIN PRIVATE KEY-----)"))?;
    let key = key.map_err(|error| content(file, format!("the key is malformed: {error}")))?;
    // As in etcd, the content decides the format, whatever the label says.
    Ok(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key))
}

/// The private key in a file, ready to sign.
pub fn signing_key(file: &Path) -> Result<Arc<dyn SigningKey>, TlsError> {
    crypto::signing_key(&private_key(file)?).ok_or_else(|| {
        let why = "the key is malformed or unsupported: use RSA with 2048, 3072 or 4096 bits, P-256, P-384, P-521 \
                   or Ed25519";
        content(file, why)
    })
}

/// When the certificate that belongs to the key expires.
pub fn certificate_expires(cert: &Path, key: &Path) -> Result<SystemTime, TlsError> {
    let contents = certificate::Contents::of(&identity(cert, key)?.cert[0]);
    let contents = contents.ok_or_else(|| content(cert, "the validity period is malformed"))?;
    Ok(contents.not_after)
}

/// The certificate that belongs to the key, with the chain above it in order.
pub(super) fn identity(cert: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let mut all = certificates(cert)?;
    let loaded = signing_key(key)?;
    let belongs = |one: &CertificateDer<'static>| {
        let pair = Fields::parse(one).zip(loaded.public_key());
        pair.is_some_and(|(one, key)| one.public_key() == key.as_ref())
    };
    let at = all.iter().position(belongs).ok_or_else(|| TlsError::OtherKey {
        cert: cert.to_owned(),
        key: key.to_owned(),
    })?;
    let mut chain = vec![all.remove(at)];
    while let Some(next) = certificate::issuer_among(chain.last().expect("the first is there"), &all) {
        chain.push(all.remove(next));
    }
    Ok(CertifiedKey::new(chain, loaded))
}
