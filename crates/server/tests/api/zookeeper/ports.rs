//! The listeners: off by default, TLS with `x509` identities, and clients that use the wrong scheme.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use quorate::tls::{Tls, TlsOptions};
use quorate_base::NodeId;
use quorate_server::{ServeError, ZooKeeperPort};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DistinguishedName, DnType, IsCa,
    KeyPair,
};
use tokio::io::AsyncWriteExt;

use super::client::*;
use super::start_with;
use crate::support::{One, Scratch, configure, http, in_time, members};

#[tokio::test]
async fn there_is_no_port_and_no_metric_by_default() {
    let one = One::start().await;
    assert_eq!(one.server.zookeeper_addresses(), []);
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    assert!(page.contains("quorate_client_connections") && !page.contains("zookeeper"));
}

#[tokio::test]
async fn a_port_in_use_or_without_a_certificate_stops_the_start() {
    let (scratch, taken) = (Scratch::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    for (tls, why) in [(false, "in use"), (true, "no TLS certificate")] {
        let mut config = configure(NodeId(7), 77, members(&[(7, 0)]), scratch.0.join("data"));
        config.zookeeper_ports = vec![ZooKeeperPort::new(taken.local_addr().unwrap(), tls)];
        let error = quorate_server::start(config).await.unwrap_err();
        assert!(
            matches!(error, ServeError::Listen { .. }) && error.to_string().contains(why),
            "{error}"
        );
        assert!(!scratch.0.join("data").exists());
    }
}

/// Certificates from one CA, for these common names in the organization `Acme, Inc`.
pub fn certificates<const N: usize>(dir: &Path, names: [&str; N]) -> [Tls; N] {
    certificates_with(dir, names, |_, _| ())
}

fn certificates_with<const N: usize>(
    dir: &Path,
    names: [&str; N],
    change: fn(&str, &mut CertificateParams),
) -> [Tls; N] {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let write = |name: String, pem: String| {
        std::fs::write(dir.join(&name), pem).unwrap();
        dir.join(name)
    };
    let authorities = write("ca.crt".into(), ca.pem());
    names.map(|name| {
        let (mut params, key) = (
            CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(),
            KeyPair::generate().unwrap(),
        );
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "Acme, Inc");
        params.distinguished_name.push(DnType::CommonName, name);
        change(name, &mut params);
        let certificate = write(format!("{name}.crt"), params.signed_by(&key, &ca).unwrap().pem());
        let identity = Some((certificate, write(format!("{name}.key"), key.serialize_pem())));
        let options = TlsOptions {
            client_identity: identity.clone(),
            identity,
            authorities: Some(authorities.clone()),
            ..TlsOptions::default()
        };
        Tls::new(options).unwrap()
    })
}

#[tokio::test]
async fn a_flawed_certificate_has_its_subject_as_identity() {
    let scratch = Scratch::new();
    let [server, ann] = certificates_with(&scratch.0, ["server", "ann"], |name, params| {
        if name == "ann" {
            params.serial_number = Some(vec![1; 30].into());
            params.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]); 2];
        }
    });
    let (one, _) = start_with(|config| {
        config.zookeeper_ports = vec![ZooKeeperPort::new(([127, 0, 0, 1], 0).into(), true)];
        config.client_tls = Some(Arc::new(server));
    })
    .await;
    let stream = dial(one.server.zookeeper_addresses()[0]).await;
    let stream = in_time(ann.connect("127.0.0.1", stream)).await.unwrap();
    let mut ann = Client::handshake(stream, Session::new(LONG_TIMEOUT_MS))
        .await
        .unwrap();
    for (owner, path, error) in [
        (r"CN=ann,O=Acme\, Inc", "/ann", 0),
        (r"CN=bob,O=Acme\, Inc", "/bob", NO_AUTH),
    ] {
        ann.ok(create_for(("x509", owner), path, "secret", PERSISTENT))
            .await;
        assert_eq!(ann.call(get_data(path, false)).await.error, error, "{path}");
    }
}

#[tokio::test]
async fn tls_clients_have_their_subject_as_identity_and_each_port_has_one_scheme() {
    let scratch = Scratch::new();
    let [server, ann, bob] = certificates(&scratch.0, ["server", "ann", "bob"]);
    let (one, _) = start_with(|config| {
        config
            .zookeeper_ports
            .push(ZooKeeperPort::new(([127, 0, 0, 1], 0).into(), true));
        config.client_tls = Some(Arc::new(server));
    })
    .await;
    let &[plain, secure] = one.server.zookeeper_addresses() else {
        panic!("two ports")
    };
    let connect = async |tls: &Tls| {
        let stream = in_time(tls.connect("127.0.0.1", dial(secure).await))
            .await
            .unwrap();
        Client::handshake(stream, Session::new(LONG_TIMEOUT_MS))
            .await
            .unwrap()
    };

    let mut anonymous = Client::connect(plain).await;
    anonymous
        .ok(create_for(
            ("x509", r"CN=ann,O=Acme\, Inc"),
            "/private",
            "secret",
            PERSISTENT,
        ))
        .await;
    let read = || get_data("/private", false);
    assert_eq!(connect(&ann).await.ok(read()).await.string(), "secret");
    assert_eq!(connect(&bob).await.call(read()).await.error, NO_AUTH);
    assert_eq!(anonymous.call(read()).await.error, NO_AUTH);

    let client_hello = b"\x16\x03\x01\x02\x00\x01".to_vec();
    for (address, first) in [
        (secure, Session::new(4000).handshake().frame()),
        (secure, b"ruok".to_vec()),
        (plain, client_hello),
    ] {
        let mut stream = dial(address).await;
        stream.write_all(&first).await.unwrap();
        assert_eq!(read_until_closed(stream).await, b"");
    }
    let ports = format!(
        "clientPort={}\nsecureClientPort={}\n",
        plain.port(),
        secure.port()
    );
    assert!(word(plain, "conf").await.starts_with(&ports));
}
