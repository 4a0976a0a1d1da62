//! Decides which certificates of the other side are accepted: trusted ones with an allowed name, whose holder
//! has the private key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::EndEntityCert;

use super::certificate::{Contents, common_name};
use super::crypto::ALGORITHMS;
use super::rejection::{self, Rejection};
use super::trust::{Normalized, Purpose, TrustStore};
use super::x509::{self, Fields};

/// A certificate must have one of these names. If there are none, any certificate passes.
#[derive(Clone, Debug, Default)]
pub(super) struct AllowedNames {
    pub common: Vec<String>,
    pub hosts: Vec<ServerName<'static>>,
    /// Names like `*.example.org`. As in etcd, only a certificate with that very wildcard has one.
    pub wildcards: Vec<String>,
}

impl AllowedNames {
    pub fn allow(&self, cert: &CertificateDer<'_>) -> Result<(), Error> {
        if self.common.is_empty() && self.hosts.is_empty() && self.wildcards.is_empty() {
            return Ok(());
        }
        let is_allowed = |name: &String| self.wildcards.iter().any(|one| one.eq_ignore_ascii_case(name));
        let is_listed = common_name(cert).is_some_and(|name| self.common.contains(&name))
            || Contents::of(cert).is_some_and(|contents| contents.hosts.iter().any(is_allowed));
        if is_listed || self.hosts.iter().any(|host| verify_name(cert, host).is_ok()) {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }
}

/// Checks that a certificate is valid for a host.
pub(super) fn verify_name(cert: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), CertificateError> {
    let leaf = Normalized::leaf(cert)?;
    let verified =
        EndEntityCert::try_from(&leaf.der).and_then(|leaf| leaf.verify_is_valid_for_subject_name(host));
    let Err(error) = verified else { return Ok(()) };
    // webpki ignores a wildcard with only one label after it, since `*.com` has no place on the public web.
    if let ServerName::DnsName(host) = host
        && let Some((_, parent)) = host.as_ref().trim_end_matches('.').split_once('.')
        && let Some(Contents { hosts, .. }) = Contents::of(cert)
        && let mut parents = hosts.iter().filter_map(|name| name.strip_prefix("*."))
        && parents.any(|name| name.eq_ignore_ascii_case(parent))
    {
        return Ok(());
    }
    Err(rejection::classify(error, &[]))
}

/// The signature of rustls's functions that check a handshake signature.
type VerifySignature = fn(
    &[u8],
    &CertificateDer<'_>,
    &DigitallySignedStruct,
    &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error>;

/// Checks that the other side has the private key of its certificate.
fn verify_signature(
    verify: VerifySignature,
    message: &[u8],
    cert: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let fields = Fields::parse(cert).ok_or(CertificateError::BadEncoding)?;
    if let Some(bits) = x509::short_rsa_bits(fields.public_key()) {
        return Err(CertificateError::from(Rejection::ShortRsaKey(bits)).into());
    }
    // rustls needs only the public key, but parses the whole certificate by webpki's rules.
    let key_only = fields
        .as_version_3(|_| false)
        .ok_or(CertificateError::BadEncoding)?;
    verify(message, &key_only, signed, &ALGORITHMS)
}

/// The methods of both verifiers that check signatures.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(verify_tls12_signature, message, cert, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(verify_tls13_signature, message, cert, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

/// Accepts clients whose certificate is trusted and has an allowed name.
#[derive(Debug)]
pub(super) struct Clients {
    pub trust: Arc<TrustStore>,
    /// The issuers that a client is told about, so that it can choose among its certificates.
    pub hints: Vec<DistinguishedName>,
    pub names: AllowedNames,
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(cert, chain, Purpose::Client, now)?;
        self.names.allow(cert)?;
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}

/// The servers that this side may connect to.
#[derive(Debug)]
pub(super) enum Accepted {
    /// Any. The connection is encrypted, and the server is not authenticated.
    Any,
    /// Those whose certificate is trusted and valid for the host.
    By(Arc<TrustStore>),
}

/// Accepts servers whose certificate passes `accepted` and has an allowed name.
#[derive(Debug)]
pub(super) struct Servers {
    pub accepted: Accepted,
    pub names: AllowedNames,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Accepted::By(trust) = &self.accepted {
            trust.verify(cert, chain, Purpose::Server, now)?;
            verify_name(cert, name)?;
        }
        self.names.allow(cert)?;
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}
