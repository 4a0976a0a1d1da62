//! Every combination of a member's TLS options, a peer's certificate and what that peer asks for, against a model of
//! "Peer identity" in `docs/reference/security.md`.

use quorate::tls::TlsOptions;
use quorate::{Builder, Member, NodeId};
use quorate_node::handshake::Answer;
use quorate_node::rejoin::{Denial, Question, Reply};

use super::{addresses, exchange, greet, host, listen};
use crate::certificate_forms::handshake;
use crate::common::certs::{Authority, Defect};
use crate::common::{Sum, TempDir, stop, within};

/// The hosts of the members `n1` to `n4`. Only the first one runs.
const HOSTS: [&str; 4] = ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"];

/// What a member sets besides its certificate and its CA.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setting {
    Nothing,
    RevocationList,
    AllowedCommonName(&'static str),
    AllowedHostname(&'static str),
    SeparateClientCertificate,
}

#[derive(Clone, Copy, Debug)]
struct Certificate {
    name: &'static str,
    /// Without any, it is a client certificate.
    hosts: &'static [&'static str],
    defect: Option<Defect>,
}

fn certificates() -> Vec<Certificate> {
    let valid = |name, hosts| Certificate {
        name,
        hosts,
        defect: None,
    };
    let mut all = vec![
        valid("n2", &[HOSTS[1]]),
        valid("peer", &[HOSTS[1]]),
        valid("peer", &[HOSTS[2], "localhost", "127.0.0.1"]),
        valid("peer", &[HOSTS[0]]),
        valid("n2", &[HOSTS[2]]),
        valid("peer2", &[HOSTS[1], HOSTS[2]]),
        valid("Peer", &["127.0.0.30"]),
        valid("wildcard", &["*.members.test"]),
        valid("peer", &[]),
        valid("n2", &[]),
        valid("dials", &[]),
        valid("application", &["application.test", "localhost", "127.0.0.1"]),
        // A common name is not a host name.
        valid(HOSTS[1], &[]),
    ];
    all.extend(Defect::ALL.map(|defect| Certificate {
        defect: Some(defect),
        ..valid("peer", &[HOSTS[1]])
    }));
    all
}

impl Certificate {
    /// Whether the TLS handshake succeeds, apart from the key usage and a server's host.
    fn is_trusted(&self, setting: Setting) -> bool {
        let is_valid = match self.defect {
            None | Some(Defect::OnlyForServers) => true,
            Some(Defect::Revoked) => setting != Setting::RevocationList,
            Some(Defect::Expired | Defect::NotYetValid | Defect::OtherIssuer) => false,
        };
        is_valid
            && match setting {
                Setting::AllowedCommonName(name) => self.name == name,
                Setting::AllowedHostname(host) => self.hosts.contains(&host),
                _ => true,
            }
    }

    fn may_connect(&self, setting: Setting) -> bool {
        self.is_trusted(setting) && self.defect != Some(Defect::OnlyForServers)
    }

    /// Whether it could be a member's, and the settings or its hosts say that it is.
    fn is_a_members(&self, setting: Setting) -> bool {
        let is_allowed = match setting {
            Setting::Nothing | Setting::RevocationList => false,
            Setting::AllowedCommonName(_) | Setting::AllowedHostname(_) => true,
            Setting::SeparateClientCertificate => self.name == "dials",
        };
        self.may_connect(setting) && (is_allowed || HOSTS.iter().any(|host| self.hosts.contains(host)))
    }

    /// Whether its holder is told who the members are, and may claim an ID that is not listed.
    fn may_inquire(&self, setting: Setting) -> bool {
        let is_named = self.name == "n2" && setting == Setting::SeparateClientCertificate;
        self.is_a_members(setting) || (self.may_connect(setting) && is_named)
    }

    fn may_act_as(&self, member: u64, setting: Setting) -> bool {
        let owners = Vec::from_iter((1..).zip(HOSTS).filter(|(_, host)| self.hosts.contains(host)));
        let is_anothers = matches!(owners[..], [(owner, _)] if owner != member);
        let is_named = self.name == format!("n{member}");
        (self.may_connect(setting) && is_named) || (self.is_a_members(setting) && !is_anothers)
    }
}

/// The reply to a process without data that claims this address. `None` if it is refused before that.
async fn ask(with: &TlsOptions, at: &str, question: Question, claimed: &str) -> Option<Reply> {
    let (head, body) = exchange(with, at, &question.greeting(vec![claimed.to_owned()]))
        .await
        .ok()?;
    Reply::body_len(&head).map(|_| Reply::decode(body.into()).unwrap())
}

async fn check_all_certificates(setting: Setting) {
    let (authority, at, dir) = (Authority::new(), addresses(4), TempDir::new());
    assert!(at.iter().map(|address| host(address)).eq(HOSTS));
    let mut options = authority.issue("n1", &[HOSTS[0]]);
    match setting {
        Setting::Nothing => {}
        Setting::RevocationList => options.revocation_list = Some(authority.revocation_list()),
        Setting::AllowedCommonName(name) => options.allowed_common_names = vec![name.into()],
        Setting::AllowedHostname(host) => options.allowed_hostnames = vec![host.into()],
        Setting::SeparateClientCertificate => {
            options.client_identity = authority.issue("dials", &[]).identity
        }
    }
    let members = (1..)
        .zip(&at)
        .map(|(id, address)| (NodeId(id), Member::new(format!("n{id}"), address.as_str())));
    let node = Builder::new(NodeId(1), 0x5eed, dir.path())
        .configure(|config| (config.name, config.members) = ("n1".into(), members.collect()))
        .listen(listen(&at[0]))
        .tls(options.clone());
    let node = within(node.start(Sum::open)).await.unwrap();

    for certificate in certificates() {
        let with = authority.issue_with(certificate.name, certificate.hosts, certificate.defect);
        let case = format!("{certificate:?} with {setting:?}");
        let may_inquire = certificate.may_inquire(setting);
        let answer = greet(&with, &at[0], 0).await;
        assert_eq!(
            answer.is_ok(),
            certificate.may_connect(setting),
            "{case}: {answer:?}"
        );
        assert_eq!(
            matches!(answer, Ok(Answer::Welcome(_))),
            may_inquire,
            "{case}: {answer:?}"
        );

        // The other direction: the member dials a peer, and finds this certificate there.
        for host in &HOSTS[1..3] {
            let listens = TlsOptions {
                authorities: None,
                ..with.clone()
            };
            let [error, _] = handshake(options.clone(), listens, host).await;
            let is_accepted = certificate.is_trusted(setting) && certificate.hosts.contains(host);
            assert_eq!(
                error.is_none(),
                is_accepted,
                "{case} listens at {host}: {error:?}"
            );
        }
        if answer.is_err() {
            continue;
        }

        let reply = ask(&with, &at[0], Question::Survey, &at[1]).await;
        assert_eq!(reply.is_some(), may_inquire, "{case}: {reply:?}");

        // It could pose as a leader that was added while this member was down.
        let answer = greet(&with, &at[0], 9).await;
        assert_eq!(
            matches!(answer, Ok(Answer::Accepted)),
            may_inquire,
            "{case} as an unlisted member: {answer:?}"
        );

        for (member, address) in (1..).zip(&at).skip(1) {
            let may_act = certificate.may_act_as(member, setting);
            let answer = greet(&with, &at[0], member).await;
            assert_eq!(
                matches!(answer, Ok(Answer::Accepted)),
                may_act,
                "{case} as member {member}: {answer:?}"
            );

            // A member that does not lead checks the certificate, and then says that it is busy.
            let expected = if may_act {
                Denial::Busy
            } else {
                Denial::Certificate
            };
            let reply = ask(&with, &at[0], Question::Admit(1), address).await;
            assert_eq!(
                reply,
                may_inquire.then_some(Reply::Denied(expected)),
                "{case} replaces member {member}"
            );
        }
    }
    let anonymous = TlsOptions {
        authorities: options.authorities,
        ..TlsOptions::default()
    };
    assert!(
        greet(&anonymous, &at[0], 0).await.is_err(),
        "no certificate with {setting:?}"
    );
    stop(node).await;
}

#[tokio::test]
async fn a_certificate_acts_only_as_the_members_that_the_model_allows() {
    for setting in [
        Setting::Nothing,
        Setting::RevocationList,
        Setting::AllowedCommonName("peer"),
        Setting::AllowedHostname(HOSTS[1]),
        Setting::SeparateClientCertificate,
    ] {
        check_all_certificates(setting).await;
    }
}
