//! etcd's TLS flags, for clients and for the other members, and the certificates that a server makes for
//! itself.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate::DirDisk;
use quorate::tls::TlsOptions;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::cert::{self, DAY};
use crate::flags::Values;
use crate::urls::Url;

/// Whose connections the flags are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Clients: `--cert-file` and so on.
    Client,
    /// Other members: `--peer-cert-file` and so on.
    Peer,
}

impl Side {
    fn flag(self, client: &'static str, peer: &'static str) -> &'static str {
        match self {
            Side::Client => client,
            Side::Peer => peer,
        }
    }

    /// What the flags say; `None` without any. `needed_by` is a flag with a listen URL that needs TLS.
    pub fn options(
        self,
        values: &Values,
        data_dir: &Path,
        needed_by: Option<&str>,
    ) -> Result<Option<TlsOptions>, String> {
        let file =
            |flag: &str| Some(PathBuf::from(values.get(flag))).filter(|file| !file.as_os_str().is_empty());
        let pair = |cert: &str, key: &str| match (file(cert), file(key)) {
            (None, None) => Ok(None),
            (Some(cert), Some(key)) => Ok(Some((cert, key))),
            _ => Err(format!("--{cert} and --{key} must be used together")),
        };
        let (cert, key) = (
            self.flag("cert-file", "peer-cert-file"),
            self.flag("key-file", "peer-key-file"),
        );
        let auto = self.flag("auto-tls", "peer-auto-tls");
        let ca = self.flag("trusted-ca-file", "peer-trusted-ca-file");
        let mut identity = pair(cert, key)?;
        // As in etcd, files that are given come before a certificate that the server makes for itself.
        let makes_its_own = values.is_true(auto) && identity.is_none();
        if makes_its_own && needed_by.is_some() {
            let dir = data_dir.join("fixtures").join(self.flag("client", "peer"));
            let hosts = hosts(values.get(self.flag("listen-client-urls", "listen-peer-urls")));
            let years = values.number("self-signed-cert-validity");
            let made = self_signed(data_dir, &dir, hosts, years);
            identity = Some(made.map_err(|error| format!("--{auto}: {}: {error}", dir.display()))?);
        }
        if let (Some(urls), None) = (needed_by, &identity) {
            let scheme = if urls == "listen-zookeeper-urls" {
                "a tls://"
            } else {
                "an https://"
            };
            return Err(format!(
                "--{urls} has {scheme} URL, which requires --{cert} and --{key} (or --{auto})"
            ));
        }
        let auth = self.flag("client-cert-auth", "peer-client-cert-auth");
        // As in etcd, the system's CAs stand in for a missing file. Members always verify each other, unless
        // they make their own certificates.
        let verifies = match self {
            Side::Client => values.is_true(auth),
            Side::Peer => !makes_its_own,
        };
        let system = (verifies && identity.is_some()).then(|| TlsOptions::SYSTEM_AUTHORITIES.into());
        let authorities = file(ca).or(system);
        if values.is_true(auth) && authorities.is_none() {
            return Err(format!(
                "--{auth} requires --{ca}, the CA certificates to verify against"
            ));
        }
        let list = |flag: &str| -> Vec<String> {
            let items = values.get(flag).split(',').map(str::trim);
            items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
        };
        let text = |flag: &str| Some(values.get(flag).to_owned()).filter(|text| !text.is_empty());
        let mut options = TlsOptions {
            identity,
            authorities,
            revocation_list: file(self.flag("client-crl-file", "peer-crl-file")),
            allowed_hostnames: list(self.flag("client-cert-allowed-hostname", "peer-cert-allowed-hostname")),
            min_version: text("tls-min-version"),
            max_version: text("tls-max-version"),
            cipher_suites: list("cipher-suites"),
            ..TlsOptions::default()
        };
        if self == Side::Peer {
            let own = pair("peer-client-cert-file", "peer-client-key-file")?;
            options.client_identity = own.or_else(|| options.identity.clone());
            options.allowed_common_names = list("peer-cert-allowed-cn");
            if makes_its_own {
                // As in etcd. No authority has signed what members make for themselves.
                (options.any_server, options.authorities) = (true, None);
            }
        }
        // Peers are held to the members' addresses, but nothing would tie a client to the cluster.
        if self == Side::Client && needed_by.is_some() && options.admits_the_public() {
            return Err(format!(
                "--{auth} requires --{ca}, since anyone can get a certificate from the system's CAs. To \
                 trust those, name the clients in --client-cert-allowed-hostname, or give the system's bundle as --{ca}"
            ));
        }
        let given = options.identity.is_some() || options.authorities.is_some() || options.any_server;
        Ok(given.then_some(options))
    }
}

/// The hosts of URLs to listen on.
fn hosts(urls: &str) -> Vec<String> {
    let urls = urls.split(',').filter_map(|url| Url::parse(url).ok());
    urls.filter(|url| !url.is_unspecified())
        .map(|url| url.host)
        .collect()
}

/// Makes a certificate for this machine in `dir`, or uses the one from an earlier start. Returns the paths of
/// the certificate and its key.
fn self_signed(
    data_dir: &Path,
    dir: &Path,
    hosts: Vec<String>,
    years: u64,
) -> io::Result<(PathBuf, PathBuf)> {
    let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    let age = fs::metadata(&cert).and_then(|found| found.modified());
    let age = age.and_then(|made| made.elapsed().map_err(io::Error::other));
    let days = u32::try_from(years.clamp(1, 100) * 365).expect("a hundred years are not so many days");
    // The last month does not count, since this server may run for that long.
    if key.exists() && age.is_ok_and(|age| age + 30 * DAY < days * DAY) {
        return Ok((cert, key));
    }
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    names.extend(hosts);
    names.extend(rustix::system::uname().nodename().to_str().map(str::to_owned));
    let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, "quorate");
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    cert::set_validity(&mut params, days);
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let made = params.self_signed(&pair).map_err(io::Error::other)?;
    // The data directory is made as the server makes it: for its owner only, and durably.
    DirDisk::open(data_dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    cert::write(&key, &pair.serialize_pem(), 0o600)?;
    cert::write(&cert, &made.pem(), 0o644)?;
    Ok((cert, key))
}
