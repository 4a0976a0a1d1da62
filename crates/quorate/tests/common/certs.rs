//! An authority for tests, and certificates from it in files as `quorate cert` makes them.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::tls::TlsOptions;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};

use super::TempDir;

/// The serial number of every certificate with [`Defect::Revoked`].
const REVOKED: u64 = 13;

/// What is wrong with a certificate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Defect {
    Expired,
    NotYetValid,
    /// It is in the authority's [revocation list](Authority::revocation_list).
    Revoked,
    /// Its issuer has the authority's name, but another key.
    OtherIssuer,
    /// Its only extended key usage is `serverAuth`.
    OnlyForServers,
}

impl Defect {
    pub const ALL: [Defect; 5] = [
        Defect::Expired,
        Defect::NotYetValid,
        Defect::Revoked,
        Defect::OtherIssuer,
        Defect::OnlyForServers,
    ];
}

/// An authority, and the directory with its certificate `ca.crt` and all others.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Authority {
    pub fn new() -> Authority {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority");
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let dir = TempDir::new();
        fs::write(dir.path().join("ca.crt"), issuer.pem()).unwrap();
        Authority { issuer, dir }
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A certificate in `name.crt`, with its key in `name.key`. Without hosts it is a client's.
    pub fn issue(&self, name: &str, hosts: &[&str]) -> TlsOptions {
        self.issue_with(name, hosts, None)
    }

    /// The same with a defect. It replaces the files of an earlier certificate with this name.
    pub fn issue_with(&self, name: &str, hosts: &[&str], defect: Option<Defect>) -> TlsOptions {
        self.sign(name, hosts, !hosts.is_empty(), defect)
    }

    /// A certificate that names hosts, but lacks `serverAuth`.
    #[allow(dead_code, reason = "the server's tests include this file too")]
    pub fn issue_to_client_at(&self, name: &str, hosts: &[&str]) -> TlsOptions {
        self.sign(name, hosts, false, None)
    }

    fn sign(&self, name: &str, hosts: &[&str], serves: bool, defect: Option<Defect>) -> TlsOptions {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if serves {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let mut other = None;
        match defect {
            Some(Defect::Expired) => params.not_after = date_time_ymd(2001, 1, 1),
            Some(Defect::NotYetValid) => params.not_before = date_time_ymd(3001, 1, 1),
            Some(Defect::Revoked) => params.serial_number = Some(REVOKED.into()),
            Some(Defect::OtherIssuer) => other = Some(Authority::new()),
            Some(Defect::OnlyForServers) => {
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]
            }
            None => {}
        }
        let key = KeyPair::generate().unwrap();
        let cert = params
            .signed_by(&key, &other.as_ref().unwrap_or(self).issuer)
            .unwrap();
        let file = |end: &str| self.dir().join(format!("{name}.{end}"));
        fs::write(file("crt"), cert.pem()).unwrap();
        fs::write(file("key"), key.serialize_pem()).unwrap();
        TlsOptions::mutual(file("crt"), file("key"), self.dir().join("ca.crt"))
    }

    /// Writes a CRL, and returns its path.
    pub fn revocation_list(&self) -> PathBuf {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2001, 1, 1),
            next_update: date_time_ymd(3001, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: REVOKED.into(),
                revocation_time: date_time_ymd(2001, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let file = self.dir().join("revoked.crl");
        fs::write(&file, list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        file
    }
}
