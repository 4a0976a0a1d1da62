//! Certificates in the forms that etcd or only Quorate accepts, valid and with each defect.
//!
//! `checks/protocols/etcd/certificate_cases.py` generates the cases with OpenSSL, and `certificate_forms.py` beside it
//! checks them against a real etcd.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use quorate::tls::{Tls, TlsOptions, explain};
use serde::Deserialize;
use tokio::io::duplex;

use crate::common::TempDir;
use crate::common::certs::Authority;

#[derive(Deserialize)]
struct Fixture {
    cases: Vec<Case>,
    files: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    chain: Vec<String>,
    key: String,
    trusted: Vec<String>,
    crl: Option<String>,
    /// The name that the certificate must be valid for.
    host: Option<String>,
    /// A part of the error message. `None` if the certificate is accepted.
    refusal: Option<String>,
}

impl Fixture {
    fn load() -> Fixture {
        serde_json::from_str(include_str!("fixtures/certificate_forms.json")).unwrap()
    }

    fn case(&self, name: &str) -> &Case {
        self.cases.iter().find(|case| case.name == name).unwrap()
    }

    /// The options of the side that presents the certificate, and of the side that verifies it.
    fn options(&self, case: &Case, dir: &TempDir) -> (TlsOptions, TlsOptions) {
        let write = |names: &[String]| -> PathBuf {
            let file = dir.path().join(names.join("+"));
            let text: String = names.iter().map(|name| self.files[name].as_str()).collect();
            fs::write(&file, text).unwrap();
            file
        };
        let presents = TlsOptions {
            identity: Some((write(&case.chain), write(std::slice::from_ref(&case.key)))),
            any_server: true,
            ..TlsOptions::default()
        };
        let verifies = TlsOptions {
            authorities: Some(write(&case.trusted)),
            revocation_list: case.crl.clone().map(|crl| write(&[crl])),
            ..TlsOptions::default()
        };
        (presents, verifies)
    }
}

/// The error of the client and that of the server, as they are logged.
pub async fn handshake(client: TlsOptions, server: TlsOptions, host: &str) -> [Option<String>; 2] {
    let (client, server) = (Tls::new(client).unwrap(), Tls::new(server).unwrap());
    let (ours, theirs) = duplex(64 << 10);
    let connect = async {
        let mut stream = client.connect(host, ours).await?;
        // In TLS 1.3 the server's verdict comes after the client's handshake.
        tokio::io::AsyncReadExt::read_u8(&mut stream).await.map(drop)
    };
    let accept = async {
        let mut stream = server.accept(theirs).await?;
        tokio::io::AsyncWriteExt::write_u8(&mut stream, 1).await?;
        Ok(stream)
    };
    let (connected, accepted) = tokio::join!(connect, accept);
    [connected.err(), accepted.err()].map(|error| Some(explain(error.as_ref()?).unwrap_or_default()))
}

#[track_caller]
fn check(case: &Case, error: Option<String>, refusal: Option<&str>) {
    match (&error, refusal) {
        (None, None) => {}
        (Some(error), Some(part)) if error.contains(part) && !error.contains(['[', '{']) => {}
        _ => panic!("{}: got {error:?}, expected {refusal:?}", case.name),
    }
}

#[tokio::test]
async fn client_certificates_are_verified_as_in_etcd() {
    let (fixture, dir, authority) = (Fixture::load(), TempDir::new(), Authority::new());
    let identity = authority.issue("server", &["localhost"]).identity;
    for case in &fixture.cases {
        for version in ["TLS1.2", "TLS1.3"] {
            let (client, mut server) = fixture.options(case, &dir);
            server.identity.clone_from(&identity);
            server.allowed_hostnames.extend(case.host.clone());
            server.max_version = Some(version.to_owned());
            let [_, error] = handshake(client, server, "localhost").await;
            check(case, error, case.refusal.as_deref());
        }
    }
}

#[tokio::test]
async fn server_certificates_are_verified_as_in_etcd() {
    let (fixture, dir) = (Fixture::load(), TempDir::new());
    for case in &fixture.cases {
        let (server, client) = fixture.options(case, &dir);
        let [error, _] = handshake(client, server, case.host.as_deref().unwrap_or("leaf")).await;
        // Version 1 has no place for host names, and the common name is no substitute.
        let nameless = case.host.is_none().then_some("no subject alternative name");
        let refusal = case
            .refusal
            .as_deref()
            .map(|part| if part == "name" { " for " } else { part });
        check(case, error, refusal.or(nameless));
    }
}

#[tokio::test]
async fn an_allowed_wildcard_admits_only_that_wildcard() {
    let (fixture, dir, authority) = (Fixture::load(), TempDir::new(), Authority::new());
    for (name, refusal) in [
        ("short wildcard: valid", None),
        ("permitted name", Some("none of the allowed names")),
    ] {
        let case = fixture.case(name);
        let (client, mut server) = fixture.options(case, &dir);
        server.identity = authority.issue("server", &["localhost"]).identity;
        server.allowed_hostnames = vec!["*.members".to_owned()];
        let [_, error] = handshake(client, server, "localhost").await;
        check(case, error, refusal);
    }
}

/// The files of a case's client, for tests of what a member does with it.
pub fn client_of(name: &str, dir: &TempDir) -> (TlsOptions, PathBuf) {
    let fixture = Fixture::load();
    let (presents, verifies) = fixture.options(fixture.case(name), dir);
    (presents, verifies.authorities.unwrap())
}
