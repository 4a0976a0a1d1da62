//! TLS for checks. It trusts the system's CAs, and never presents the member's own certificate.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The configurations with and without verification. Each is built on first use.
#[derive(Debug, Default)]
pub(super) struct Connectors([OnceLock<Result<Arc<ClientConfig>, Error>>; 2]);

impl Connectors {
    pub async fn connect(
        &self,
        stream: TcpStream,
        name: &str,
        skip_verify: bool,
        is_http2: bool,
    ) -> io::Result<TlsStream<TcpStream>> {
        let config = self.0[usize::from(skip_verify)].get_or_init(|| configure(skip_verify));
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let mut config = config.clone().map_err(io::Error::other)?;
        if is_http2 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
        }
        TlsConnector::from(config).connect(name, stream).await
    }
}

#[allow(
    deprecated,
    reason = "the provider with post-quantum key exchange takes a minute to build"
)]
fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn configure(skip_verify: bool) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(default_provider());
    let verifier = Arc::new(if skip_verify {
        Verifier::default()
    } else {
        Verifier {
            listed: listed_certificates()?,
            system: Some(rustls_platform_verifier::Verifier::new(provider.clone())?),
        }
    });
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    // A resumed session would hide an expired certificate.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

fn listed_certificates() -> Result<Vec<CertificateDer<'static>>, Error> {
    let Some(file) = std::env::var_os("SSL_CERT_FILE") else {
        return Ok(Vec::new());
    };
    let listed = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    listed.map_err(|error| Error::General(format!("cannot read SSL_CERT_FILE: {error}")))
}

#[derive(Debug, Default)]
struct Verifier {
    /// `None` accepts any certificate.
    system: Option<rustls_platform_verifier::Verifier>,
    listed: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self
            .system
            .as_ref()
            .map(|system| system.verify_server_cert(own, chain, name, ocsp, now))
        {
            // OpenSSL marks a self-signed certificate as a CA, which webpki refuses once it has checked the dates.
            Some(Err(Error::InvalidCertificate(CertificateError::Other(_)))) if self.listed.contains(own) => {
                rustls::client::verify_server_name(&own.try_into()?, name)?;
            }
            Some(Err(error)) => return Err(error),
            Some(Ok(_)) | None => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.system
            .as_ref()
            .map_or(Ok(HandshakeSignatureValid::assertion()), |system| {
                system.verify_tls12_signature(message, own, signed)
            })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.system
            .as_ref()
            .map_or(Ok(HandshakeSignatureValid::assertion()), |system| {
                system.verify_tls13_signature(message, own, signed)
            })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
