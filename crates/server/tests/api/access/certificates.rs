//! Every combination of the client TLS options, a client's certificate and a protocol, against a model of "Client
//! TLS" and "How users authenticate" in `docs/operations/security.md`.

#[path = "../../../../quorate/tests/common/certs.rs"]
mod certs;

use std::net::SocketAddr;
use std::sync::Arc;

use quorate::tls::{Tls, TlsOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Address, ConsulPort, Port, Serves, ZooKeeperPort};
use quorate_testkit::TempDir;
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tonic::transport::Channel;

use super::cluster::SUPER;
use super::wire::{Outcome, Request, Response};
use super::zookeeper::{authenticate, digest};
use crate::auth::{set_up, token};
use crate::consul::client::base64;
use crate::support::One;
use crate::zookeeper::client::{self, Client, LONG_TIMEOUT_MS, NO_AUTH, PERSISTENT, Session, dial};
use crate::zookeeper::eventually;
use certs::{Authority, Defect};

const ALLOWED_HOST: &str = "app.test";
/// ZooKeeper's `SessionClosedRequireAuth`.
const REQUIRES_AUTH: i32 = -124;

#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    /// `--trusted-ca-file`
    has_ca: bool,
    /// `--client-cert-auth`
    names_users: bool,
    /// `--client-crl-file`
    has_crl: bool,
    /// `--client-cert-allowed-hostname`
    restricts_hosts: bool,
}

#[derive(Clone, Copy, Debug)]
struct Certificate {
    name: &'static str,
    host: &'static str,
    defect: Option<Defect>,
}

impl Settings {
    fn admits(&self, certificate: Option<Certificate>) -> bool {
        let is_valid = |it: Certificate| {
            it.defect
                .is_none_or(|defect| defect == Defect::Revoked && !self.has_crl)
                && (!self.restricts_hosts || it.host == ALLOWED_HOST)
        };
        !self.has_ca || certificate.is_some_and(is_valid)
    }

    /// The common name, if the server has verified it.
    fn verified(&self, certificate: Option<Certificate>) -> Option<&'static str> {
        certificate.filter(|_| self.has_ca).map(|it| it.name)
    }
}

fn certificates() -> Vec<Option<Certificate>> {
    let certificate = |name, host, defect| Some(Certificate { name, host, defect });
    let mut all = vec![
        None,
        certificate("ann", "other.test", None),
        certificate(ALLOWED_HOST, "root", None),
    ];
    all.extend(["ann", "root", "ROOT", "root2"].map(|name| certificate(name, ALLOWED_HOST, None)));
    all.extend(Defect::ALL.map(|defect| certificate("root", ALLOWED_HOST, Some(defect))));
    all
}

/// Opens a plain port that forwards over TLS, so that the tests' clients need no TLS of their own.
async fn tunnel(tls: &Arc<Tls>, to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, tls) = (listener.local_addr().expect("bound"), tls.clone());
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            near.set_nodelay(true).expect("a socket");
            if let Ok(mut far) = tls.connect("127.0.0.1", dial(to).await).await {
                tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
            }
        }
    });
    address
}

/// A server on which `ann` may read the key `a` and the node `/ann`. The second port of each protocol has TLS.
async fn start(settings: Settings, authority: &Authority) -> One {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut tls = authority.issue("server", &["127.0.0.1"]);
    tls.authorities.take_if(|_| !settings.has_ca);
    tls.revocation_list = settings.has_crl.then(|| authority.revocation_list());
    tls.allowed_hostnames
        .extend(settings.restricts_hosts.then(|| ALLOWED_HOST.to_owned()));
    let one = One::start_with(|config| {
        crate::zookeeper::enable(config);
        config.zookeeper_ports.push(ZooKeeperPort::new(any, true));
        config.zookeeper.credentials.are_required = quorate_zookeeper::Required::Always;
        config.zookeeper.credentials.super_digest = Some(digest(SUPER));
        config.consul_ports = [false, true].map(|tls| ConsulPort::new(any, tls)).into();
        config.client_tls = Some(Arc::new(Tls::new(tls).expect("usable files")));
        config.ports.push(Port {
            address: Address::Tcp(any),
            tls: true,
            serves: Serves::Everything,
        });
        config.member.auth.bcrypt_cost = 4;
        config.member.auth.users_by_certificate = settings.names_users;
    })
    .await;
    let mut zookeeper = Client::connect(one.server.zookeeper_addresses()[0]).await;
    zookeeper.ok(authenticate(SUPER)).await;
    zookeeper
        .ok(client::create_for(("x509", "CN=ann"), "/ann", "", PERSISTENT))
        .await;
    set_up(&one.channel).await;
    one
}

async fn check_all_certificates(settings: Settings) {
    let authority = Authority::new();
    let one = start(settings, &authority).await;
    let anns_token = token(&one.channel, "ann").await;
    for certificate in certificates() {
        let case = format!("{certificate:?} with {settings:?}");
        let options = TlsOptions {
            identity: certificate
                .and_then(|it| authority.issue_with(it.name, &[it.host], it.defect).identity),
            authorities: Some(authority.dir().join("ca.crt")),
            ..TlsOptions::default()
        };
        let tls = Arc::new(Tls::new(options).expect("usable files"));
        let channel = async |to| {
            let endpoint = Channel::from_shared(format!("http://{}", tunnel(&tls, to).await));
            endpoint.expect("an address").connect_lazy()
        };
        let etcd = channel(one.server.addresses()[1]).await;
        let consul = channel(one.server.consul_addresses()[1]).await;
        let (is_admitted, verified) = (settings.admits(certificate), settings.verified(certificate));
        let named = verified.filter(|_| settings.names_users);

        for key in ["a", "z"].into_iter().take(if is_admitted { 2 } else { 1 }) {
            let body = json!({"key": base64(key), "serializable": true});
            let range = Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", body);
            let admin = Request::admin("keys/get", json!({"key": base64(key)}));
            let get = Request::consul("GET", &format!("kv/{key}?stale"), Value::Null);
            for (channel, request, token, user) in [
                (&etcd, range.encode(true), None, named),
                (&etcd, admin.encode(true), None, named),
                // A token takes precedence, even an invalid one.
                (&etcd, range.encode(true), Some(&anns_token[..]), Some("ann")),
                (&etcd, range.encode(true), Some("invalid.1"), None),
                (&etcd, range.encode(false), None, None),
                (&etcd, admin.encode(false), None, None),
                (&consul, get.encode(false), None, None),
                (
                    &consul,
                    get.encode(false),
                    Some("ann:ann's password"),
                    Some("ann"),
                ),
            ] {
                let expected = match (user, key) {
                    _ if !is_admitted => Outcome::Unavailable,
                    (Some("root"), _) | (Some("ann"), "a") => Outcome::Served,
                    _ => Outcome::Denied,
                };
                eventually(async || {
                    let Response { outcome, text, .. } = request.send(channel, token).await;
                    let is_busy = is_admitted && outcome == Outcome::Unavailable;
                    assert!(
                        is_busy || outcome == expected,
                        "{} of {key}, {token:?}, {case}: {text}",
                        request.path
                    );
                    !is_busy
                })
                .await;
            }
        }

        let address = tunnel(&tls, one.server.zookeeper_addresses()[1]).await;
        if !is_admitted {
            let session = Client::handshake(dial(address).await, Session::new(LONG_TIMEOUT_MS)).await;
            assert!(session.is_none(), "a ZooKeeper session for {case}");
            continue;
        }
        let mut zookeeper = Client::connect(address).await;
        // Anybody can claim such an identity, so it does not count.
        zookeeper.ok(authenticate("ann:anything")).await;
        let expected = match verified {
            Some("ann") => 0,
            Some(_) => NO_AUTH,
            None => REQUIRES_AUTH,
        };
        assert_eq!(
            zookeeper.call(client::get_data("/ann", false)).await.error,
            expected,
            "{case}"
        );
    }
}

#[tokio::test]
async fn a_certificate_admits_and_identifies_clients_as_the_model_says() {
    let verifying = Settings {
        has_ca: true,
        names_users: true,
        ..Settings::default()
    };
    for settings in [
        Settings {
            has_ca: false,
            ..verifying
        },
        Settings {
            names_users: false,
            ..verifying
        },
        verifying,
        Settings {
            has_crl: true,
            ..verifying
        },
        Settings {
            restricts_hosts: true,
            ..verifying
        },
    ] {
        check_all_certificates(settings).await;
    }
}
