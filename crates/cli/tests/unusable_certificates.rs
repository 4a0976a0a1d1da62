//! Certificates that load, but that others reject now or soon. `doctor`, the metrics and `quorate cert` must say so.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::common::certs::Certs;
use crate::common::{Server, ends, free_port, fresh_dir, http_get, quorate, quorate_ok, says};

const DAY: u64 = 24 * 3600;

fn params(name: &str, days: i64) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    expire_in(&mut params, days);
    params
}

fn ca(name: &str, days: i64) -> CertificateParams {
    let mut params = params(name, days);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Half a day later, so that the whole days that are left do not depend on the test's speed.
fn expire_in(params: &mut CertificateParams, days: i64) {
    let (now, span) = (SystemTime::now(), Duration::from_secs(days.unsigned_abs() * DAY));
    let day = if days < 0 { now - span } else { now + span };
    params.not_after = (day + Duration::from_secs(DAY / 2)).into();
}

/// A member's chain and its CA file.
struct Files {
    root: CertificateParams,
    intermediate: CertificateParams,
    leaf: CertificateParams,
    trusts_root: bool,
    /// The CA file has this certificate for the root's key too.
    renewed_root: Option<CertificateParams>,
    /// The CA file has this one too, with another key.
    other: Option<CertificateParams>,
}

impl Files {
    fn valid() -> Files {
        Files {
            root: ca("root", 900),
            intermediate: ca("intermediate", 800),
            leaf: params("n1", 90),
            trusts_root: true,
            renewed_root: None,
            other: None,
        }
    }

    fn trust_only(&mut self, other: CertificateParams) {
        (self.trusts_root, self.other) = (false, Some(other));
    }

    /// A member that uses the files for its `client` or its `peer` port.
    fn server(self, dir: &Path, port: &str) -> Server {
        let key = || KeyPair::generate().unwrap();
        let (root_key, leaf_key) = (key(), key());
        let pem = |params: CertificateParams, key: &KeyPair| params.self_signed(key).unwrap().pem();
        let renewed = self.renewed_root.map(|params| pem(params, &root_key));
        let other = self.other.map(|params| pem(params, &key()));
        let root = CertifiedIssuer::self_signed(self.root, root_key).unwrap();
        let intermediate = CertifiedIssuer::signed_by(self.intermediate, key(), &root).unwrap();
        let leaf = self.leaf.signed_by(&leaf_key, &intermediate).unwrap();
        let trusted = [self.trusts_root.then(|| root.pem()), renewed, other];

        let mut server = Server::single(dir, &[]);
        server.explain("bad-certificate");
        let secure = format!("https://127.0.0.1:{}", free_port());
        let prefix = if port == "peer" {
            server.add_flag(&format!("--listen-peer-urls={secure}"));
            server.add_flag(&format!("--initial-cluster=n1={secure}"));
            "peer-"
        } else {
            server.add_flag(&format!("--listen-client-urls={},{secure}", server.url()));
            ""
        };
        for (flag, text) in [
            ("cert-file", leaf.pem() + &intermediate.pem()),
            ("key-file", leaf_key.serialize_pem()),
            ("trusted-ca-file", trusted.into_iter().flatten().collect()),
        ] {
            fs::write(dir.join(flag), text).unwrap();
            server.add_flag(&format!("--{prefix}{flag}={}", dir.join(flag).display()));
        }
        server
    }
}

/// The port, a change to valid files, the severity and a part of the only finding, and the days left to the CAs.
type Case = (&'static str, fn(&mut Files), &'static str, &'static str, u64);

async fn check(cases: &[Case]) {
    for (at, (port, change, severity, message, ca_days)) in cases.iter().enumerate() {
        let (dir, mut files) = (fresh_dir("unusable-certificates"), Files::valid());
        change(&mut files);
        let mut server = files.server(dir.path(), port);
        server.start_and_serve().await;
        let diagnosis = server.admin("doctor", &json!({}));
        let findings = diagnosis["findings"].as_array().unwrap().iter();
        let findings: Vec<&Value> = findings.filter(|it| it["check"] == "certificates").collect();
        assert_eq!(findings.len(), 1, "case {at}: {findings:?}");
        assert_eq!(findings[0]["severity"], *severity, "case {at}: {findings:?}");
        says(findings[0]["message"].as_str().unwrap(), &[message]);

        let metrics = http_get(server.client_port, "/metrics").unwrap();
        let series = format!("quorate_tls_ca_expires_seconds{{to=\"{port}\"}} ");
        let left = metrics.lines().find_map(|line| line.strip_prefix(&series));
        let days = left.map(|seconds| seconds.parse::<u64>().unwrap() / DAY);
        assert_eq!(days, Some(*ca_days), "case {at}");
    }
}

#[tokio::test]
async fn doctor_reports_a_certificate_that_the_other_side_would_reject() {
    let elsewhere: fn(&mut Files) = |it| {
        it.leaf.subject_alt_names = vec![rcgen::SanType::DnsName("elsewhere".try_into().unwrap())];
    };
    let only_server: fn(&mut Files) = |it| it.leaf.extended_key_usages = vec![ServerAuth];
    let only_client: fn(&mut Files) = |it| it.leaf.extended_key_usages = vec![ClientAuth];
    let ca_for_servers: fn(&mut Files) = |it| it.intermediate.extended_key_usages = vec![ServerAuth];
    let other_ca: fn(&mut Files) = |it| it.trust_only(ca("other", 700));
    check(&[
        ("peer", |_| {}, "ok", "first member certificate", 800),
        ("peer", only_server, "critical", "`clientAuth`", 800),
        ("peer", only_client, "critical", "`serverAuth`", 800),
        ("peer", ca_for_servers, "critical", "extended key usage", 800),
        ("peer", elsewhere, "critical", "not for 127.0.0.1", 800),
        ("peer", other_ca, "critical", "unknown authority", 700),
        ("client", only_client, "critical", "`serverAuth`", 800),
        ("client", only_server, "ok", "first member certificate", 800),
        ("client", other_ca, "ok", "first member certificate", 700),
    ])
    .await;
}

#[tokio::test]
async fn doctor_and_the_metrics_report_the_expiry_of_the_cas_that_matter() {
    let root: fn(&mut Files) = |it| it.root = ca("root", -2);
    let intermediate: fn(&mut Files) = |it| it.intermediate = ca("intermediate", 20);
    let renewed: fn(&mut Files) = |it| (it.root, it.renewed_root) = (ca("root", -2), Some(ca("root", 600)));
    let namesake: fn(&mut Files) = |it| (it.root, it.other) = (ca("root", 20), Some(ca("root", 600)));
    let unused: fn(&mut Files) = |it| it.other = Some(ca("old", -2));
    let of_clients: fn(&mut Files) = |it| it.trust_only(ca("clients", 3));
    check(&[
        ("peer", root, "critical", "A CA of n1's peer port has expired", 0),
        (
            "peer",
            intermediate,
            "warning",
            "A CA of n1's peer port expires",
            20,
        ),
        ("peer", namesake, "warning", "A CA of n1's peer port expires", 20),
        ("peer", renewed, "ok", "first member certificate", 600),
        ("peer", unused, "ok", "first member certificate", 800),
        ("client", of_clients, "critical", "A CA of n1's client port", 3),
    ])
    .await;
}

#[test]
fn no_certificate_is_issued_beyond_its_ca() {
    let dir = fresh_dir("cert-beyond-ca");
    let certs = Certs::create(dir.path());
    says(&certs.said, &["Valid for 365 days"]);
    let read = |name: &str| fs::read_to_string(certs.file(name)).unwrap();
    let expires = |name: &str| {
        let [cert, key] = ["crt", "key"].map(|end| certs.file(&format!("{name}.{end}")));
        quorate_net::tls::certificate_expires(cert.as_ref(), key.as_ref()).unwrap()
    };
    let age_ca = |days| {
        let key = KeyPair::from_pem(&read("ca.key")).unwrap();
        let cert = ca("aged", days).self_signed(&key).unwrap();
        fs::write(certs.file("ca.crt"), cert.pem()).unwrap();
    };
    let renew = ["cert", "renew", &certs.dir, "n1"];
    let add = |name| ["cert", "add", &certs.dir, name];

    age_ca(20);
    for (command, name) in [(renew, "n1"), (add("--client=ann"), "ann")] {
        let said = quorate_ok(&command);
        says(&said, &["Valid only until", "when the CA expires"]);
        assert!(!said.contains("365 days"), "{said}");
        assert_eq!(expires(name), expires("ca"));
    }

    age_ca(-2);
    let files = || ["n1.crt", "n1.key", "certificates.json"].map(read);
    let before = files();
    for command in [renew, add("--client=bob")] {
        ends(&quorate(&command, None), 1, &["the CA expired on"]);
    }
    assert_eq!(files(), before);
}
