//! The options for TLS, and the rustls configurations that follow from them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, ServerConfig, SupportedProtocolVersion};

use super::certificate::Contents;
use super::crypto::{self, FAST_GROUPS};
use super::files::{self, TlsError};
use super::flaws::Warnings;
use super::inspection::Loaded;
use super::system;
use super::trust::{Purpose, TrustStore};
use super::verify::{Accepted, AllowedNames, Clients, Servers};
use super::x509::Fields;

/// The files and rules for TLS connections. Every field is optional. A client needs a certificate only if the
/// server demands one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Two files in PEM: this side's certificate with its chain, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The same for outgoing connections, if they use another certificate.
    pub client_identity: Option<(PathBuf, PathBuf)>,
    /// The file of the authorities that sign the other side's certificates. If it is set, clients must show a
    /// certificate. A certificate that is itself in the file is trusted, too. See also
    /// [`SYSTEM_AUTHORITIES`](TlsOptions::SYSTEM_AUTHORITIES).
    pub authorities: Option<PathBuf>,
    /// The file of the revoked certificates: lists (CRLs) in PEM, or one in DER.
    pub revocation_list: Option<PathBuf>,
    /// If not empty, the other side's certificate must have one of these common names. Cannot be combined
    /// with [`allowed_hostnames`](TlsOptions::allowed_hostnames).
    pub allowed_common_names: Vec<String>,
    /// If not empty, the other side's certificate must be valid for one of these host names.
    pub allowed_hostnames: Vec<String>,
    /// Connects to servers with any certificate. The connection is then encrypted, but the server is not
    /// authenticated.
    pub any_server: bool,
    /// `"TLS1.2"` (the default) or `"TLS1.3"`.
    pub min_version: Option<String>,
    /// `"TLS1.2"` or `"TLS1.3"` (the default).
    pub max_version: Option<String>,
    /// The cipher suites for TLS 1.2, by their standard names. Empty: all that are safe.
    pub cipher_suites: Vec<String>,
}

/// When a file was written, and how long it is.
pub(super) type Stamp = Option<(SystemTime, u64)>;

/// What rustls needs for each side of a connection.
#[derive(Clone)]
pub(super) struct Configs {
    /// `None`: there is no certificate to serve with.
    pub server: Option<ServerConfigs>,
    pub client: Arc<ClientConfig>,
    /// When the first certificate of this side expires.
    pub expires: Option<SystemTime>,
    /// When the first CA expires that connections depend on.
    pub ca_expires: Option<SystemTime>,
    pub loaded: Arc<Loaded>,
    /// The common name of the certificate for outgoing connections, if that is a separate one.
    pub client_name: Option<String>,
}

/// Of the key exchange groups that both sides have, rustls picks the strongest. That is slow to compute and
/// costs most clients another round trip, so the slow groups are only for clients that offer no other.
#[derive(Clone)]
pub(super) struct ServerConfigs {
    fast_groups: Arc<ServerConfig>,
    all_groups: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub fn choose(self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        if FAST_GROUPS.iter().any(|group| offered.contains(&group.name())) {
            self.fast_groups
        } else {
            self.all_groups
        }
    }
}

impl TlsOptions {
    /// As [`authorities`](TlsOptions::authorities), this stands for the CAs that the operating system trusts.
    /// The environment variables `SSL_CERT_FILE` and `SSL_CERT_DIR` override where they are read from.
    pub const SYSTEM_AUTHORITIES: &str = "<system>";

    /// Options for mutual TLS, where both sides show a certificate. `cert` and `key` are the files of this
    /// side's certificate and key, `authorities` is the file of the authorities that sign all certificates.
    pub fn mutual(
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authorities: impl Into<PathBuf>,
    ) -> TlsOptions {
        TlsOptions {
            identity: Some((cert.into(), key.into())),
            authorities: Some(authorities.into()),
            ..TlsOptions::default()
        }
    }

    /// Whether outgoing connections have a certificate of their own, which may look like a client's.
    pub(super) fn has_separate_client_identity(&self) -> bool {
        self.client_identity.is_some() && self.client_identity != self.identity
    }

    /// Whether the options name the certificates to accept.
    pub(super) fn restricts_names(&self) -> bool {
        !self.allowed_common_names.is_empty() || !self.allowed_hostnames.is_empty()
    }

    /// Whether the holder of any certificate from one of the system's CAs may connect to this side.
    #[doc(hidden)]
    pub fn admits_the_public(&self) -> bool {
        self.trusts_system() && self.identity.is_some() && !self.restricts_names()
    }

    fn trusts_system(&self) -> bool {
        self.authorities.as_deref() == Some(Path::new(Self::SYSTEM_AUTHORITIES))
    }

    fn files(&self) -> impl Iterator<Item = &Path> {
        let pairs = self.identity.iter().chain(&self.client_identity);
        let pairs = pairs.flat_map(|(cert, key)| [cert, key]);
        let others = self.authorities.iter().chain(&self.revocation_list);
        pairs.chain(others).map(PathBuf::as_path)
    }

    /// The present state of all files.
    pub(super) fn stamps(&self) -> Vec<Stamp> {
        let stamp = |file: &Path| {
            let found = fs::metadata(file).ok()?;
            Some((found.modified().ok()?, found.len()))
        };
        let system = self.trusts_system().then(system::locations).unwrap_or_default();
        let system = system.iter().map(PathBuf::as_path);
        self.files().chain(system).map(stamp).collect()
    }

    /// Reads all files.
    pub(super) fn load(&self, warnings: &Arc<Warnings>) -> Result<Configs, TlsError> {
        let provider = self.provider()?;
        let identity = |pair: &Option<(PathBuf, PathBuf)>| {
            let load = |(cert, key): &(PathBuf, PathBuf)| files::identity(cert, key);
            pair.as_ref().map(load).transpose()
        };
        let own = identity(&self.identity)?;
        let outgoing = identity(&self.client_identity)?.or_else(|| own.clone());
        let trust = self.trust(warnings)?;
        let chains = own.iter().chain(&outgoing).flat_map(|own| &own.cert);
        for cert in chains.filter_map(|cert| Fields::parse(cert)) {
            warnings.check(&cert);
        }
        let client_file = self.client_identity.as_ref();
        let expires = [
            own.as_ref()
                .and_then(|own| check(own, self.identity.as_ref(), true)),
            outgoing
                .as_ref()
                .filter(|_| client_file.is_some())
                .and_then(|own| check(own, client_file, false)),
        ];
        let server = |own: CertifiedKey| {
            let fast = CryptoProvider {
                kx_groups: FAST_GROUPS.to_vec(),
                ..provider.clone()
            };
            Ok::<_, TlsError>(ServerConfigs {
                fast_groups: Arc::new(self.server(fast, own.clone(), trust.clone())?),
                all_groups: Arc::new(self.server(provider.clone(), own, trust.clone())?),
            })
        };
        let separate = outgoing.as_ref().filter(|_| self.has_separate_client_identity());
        let client_name = separate.and_then(|own| super::common_name(own.cert.first()?));
        let loaded = Loaded {
            serving: own.as_ref().map(|own| own.cert.clone()),
            outgoing: outgoing.as_ref().map(|own| own.cert.clone()),
            trust: trust.clone(),
            names: self.allowed_names()?,
        };
        Ok(Configs {
            ca_expires: loaded.ca_expires(),
            loaded: Arc::new(loaded),
            client_name: client_name.filter(|name| !name.is_empty()),
            server: own.map(server).transpose()?,
            client: Arc::new(self.client(provider, outgoing, trust)?),
            expires: expires.into_iter().flatten().min(),
        })
    }

    fn provider(&self) -> Result<CryptoProvider, TlsError> {
        let mut provider = crypto::provider();
        if self.cipher_suites.is_empty() {
            return Ok(provider);
        }
        let name = |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite());
        // The suites of TLS 1.3 cannot be chosen, as in etcd.
        let chosen = |suite: &rustls::SupportedCipherSuite| {
            suite.tls13().is_some() || self.cipher_suites.contains(&name(suite))
        };
        if let Some(unknown) = self.cipher_suites.iter().find(|suite| !suite.starts_with("TLS_")) {
            return Err(TlsError::Options(format!("unknown cipher suite {unknown:?}")));
        }
        provider.cipher_suites.retain(chosen);
        if provider.cipher_suites.iter().all(|suite| suite.tls13().is_some()) {
            let known: Vec<String> = ring::ALL_CIPHER_SUITES
                .iter()
                .filter(|suite| suite.tls13().is_none())
                .map(name)
                .collect();
            return Err(TlsError::Options(format!(
                "none of the cipher suites {} is both secure and supported; the supported suites are {}",
                self.cipher_suites.join(", "),
                known.join(", ")
            )));
        }
        Ok(provider)
    }

    fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
        let number = |given: &Option<String>, default| match given.as_deref() {
            None | Some("") => Ok(default),
            Some("TLS1.2") => Ok(2),
            Some("TLS1.3") => Ok(3),
            Some(other) => Err(TlsError::Options(format!(
                "unsupported TLS version {other:?}: use TLS1.2 or TLS1.3"
            ))),
        };
        let (min, max) = (number(&self.min_version, 2)?, number(&self.max_version, 3)?);
        if min > max {
            return Err(TlsError::Options(
                "the minimum TLS version is higher than the maximum".to_owned(),
            ));
        }
        let all = [(2, &rustls::version::TLS12), (3, &rustls::version::TLS13)];
        Ok(all
            .into_iter()
            .filter(|(n, _)| (min..=max).contains(n))
            .map(|(_, version)| version)
            .collect())
    }

    fn trust(&self, warnings: &Arc<Warnings>) -> Result<Option<Arc<TrustStore>>, TlsError> {
        let Some(file) = &self.authorities else {
            return Ok(None);
        };
        let certificates = if self.trusts_system() {
            system::certificates()
        } else {
            files::certificates(file)?
        };
        let lists = self.revocation_list.as_deref().map(files::revocation_lists);
        let trust = TrustStore::new(
            certificates,
            lists.transpose()?.unwrap_or_default(),
            warnings.clone(),
        );
        if trust.is_empty() && !self.trusts_system() {
            let first = trust.unusable(&[], UnixTime::now()).next();
            let cause = first.map(|(_, why)| format!(": {why}")).unwrap_or_default();
            return Err(TlsError::Content {
                file: file.clone(),
                why: format!("contains no usable CA certificate{cause}"),
            });
        }
        // A client may never make a TLS connection, but a server could admit nobody.
        if trust.is_empty() && self.identity.is_some() {
            let why = "no CA file is given and the system has no CA certificates: give a CA file, or set SSL_CERT_FILE";
            return Err(TlsError::Options(why.to_owned()));
        }
        // A system's bundle often has expired certificates that nobody uses.
        if !self.trusts_system() {
            self.warn_of_unusable(&trust, file);
            trust.warn_of_flaws();
        }
        Ok(Some(Arc::new(trust)))
    }

    /// An unusable CA is not an error: the file may also have its successor.
    fn warn_of_unusable(&self, trust: &TrustStore, file: &Path) {
        let purposes: &[Purpose] = match (&self.identity, &self.client_identity) {
            (Some(_), Some(_)) => &[Purpose::Client, Purpose::Server],
            (Some(_), None) => &[Purpose::Client],
            (None, _) => &[Purpose::Server],
        };
        for (cert, why) in trust.unusable(purposes, UnixTime::now()) {
            tracing::warn!(
                file = %file.display(),
                name = ?super::common_name(cert).unwrap_or_default(),
                "certificates issued by this CA will be refused: {why}"
            );
        }
    }

    fn server(
        &self,
        provider: CryptoProvider,
        own: CertifiedKey,
        trust: Option<Arc<TrustStore>>,
    ) -> Result<ServerConfig, TlsError> {
        let builder = ServerConfig::builder_with_provider(Arc::new(provider));
        let builder = builder
            .with_protocol_versions(&self.versions()?)
            .map_err(unusable)?;
        let builder = match trust {
            None => builder.with_no_client_auth(),
            Some(trust) => builder.with_client_cert_verifier(Arc::new(Clients {
                // The names of all the system's CAs would add many kilobytes to each handshake.
                hints: if self.trusts_system() {
                    Vec::new()
                } else {
                    trust.subjects()
                },
                trust,
                names: self.allowed_names()?,
            })),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // A resumed session would skip the check of the client's certificate, which may have expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    fn client(
        &self,
        provider: CryptoProvider,
        own: Option<CertifiedKey>,
        trust: Option<Arc<TrustStore>>,
    ) -> Result<ClientConfig, TlsError> {
        let builder = ClientConfig::builder_with_provider(Arc::new(provider));
        let builder = builder
            .with_protocol_versions(&self.versions()?)
            .map_err(unusable)?;
        let accepted = if self.any_server {
            Accepted::Any
        } else {
            Accepted::By(trust.unwrap_or_default())
        };
        let verifier = Arc::new(Servers {
            accepted,
            names: self.allowed_names()?,
        });
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }

    fn allowed_names(&self) -> Result<AllowedNames, TlsError> {
        if !self.allowed_common_names.is_empty() && !self.allowed_hostnames.is_empty() {
            let why = "allowed common names and allowed host names cannot be combined";
            return Err(TlsError::Options(why.to_owned()));
        }
        let mut names = AllowedNames {
            common: self.allowed_common_names.clone(),
            ..AllowedNames::default()
        };
        for name in &self.allowed_hostnames {
            let parent = name.strip_prefix("*.");
            let host = ServerName::try_from(parent.unwrap_or(name).to_owned());
            let host = host.map_err(|_| TlsError::Options(format!("{name:?} is not a valid host name")))?;
            match parent {
                Some(_) => names.wildcards.push(name.clone()),
                None => names.hosts.push(host),
            }
        }
        Ok(names)
    }
}

fn unusable(error: Error) -> TlsError {
    TlsError::Options(error.to_string())
}

/// Logs what is wrong with this side's certificate. Returns when it expires.
fn check(own: &CertifiedKey, file: Option<&(PathBuf, PathBuf)>, serves: bool) -> Option<SystemTime> {
    let contents = Contents::of(own.cert.first()?)?;
    let (file, now) = (
        file.map(|(cert, _)| cert.display().to_string()),
        SystemTime::now(),
    );
    if let Some(why) = contents.problem(now, serves) {
        tracing::error!(file, "other hosts will reject this certificate: {why}");
    } else if let Some(days) = contents.last_days(now) {
        tracing::warn!(file, "this certificate expires in {days} days: renew it");
    }
    Some(contents.not_after)
}
