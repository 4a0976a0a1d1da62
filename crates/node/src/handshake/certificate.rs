//! Which member a certificate may act as. The members' CA often signs the certificates of clients and of other
//! services too, so its signature alone proves nothing.
//!
//! **The rule.** A certificate must be valid for a member's peer address, have a member's name, or be allowed by the
//! listener's settings. If its hosts are the address of exactly one member, it acts only as that member.
//!
//! The rule also covers a dialler that is not listed here, since a member follows an unknown leader.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;

use quorate_base::NodeId;
use quorate_marks::reached;

use super::Refusal;
use crate::about::About;

/// Most tools put these into every certificate, for commands on the member's own machine.
const EVERYWHERE: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// The log shows this many hosts of a certificate.
const MAX_SHOWN: usize = 8;

/// What a dialler's certificate says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The common name of its subject.
    pub common_name: Option<String>,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    /// It was made for a client: it names no host or is not valid for servers, and members here connect with
    /// the certificates that they serve with.
    pub is_clients: bool,
    /// The listener's settings identify it as a member's, whatever its hosts.
    pub is_allowed: bool,
    /// Anyone can get a certificate from its CA, so its common name proves nothing.
    pub is_public: bool,
}

impl Certificate {
    /// Whether its holder may speak as the member `from`, or send an inquiry if `from` is 0. `members` are
    /// those that the listener knows, and `configured` are further addresses at which it expects members.
    pub fn check(
        &self,
        from: NodeId,
        members: &BTreeMap<NodeId, About>,
        configured: &[String],
    ) -> Result<(), Refusal> {
        let name = self.common_name.as_ref();
        let name = name.filter(|name| !name.is_empty() && !self.is_public);
        let is_called = |member: &About| name == Some(&member.name);
        let claimed = members.get(&from);
        if claimed.is_some_and(is_called) {
            return Ok(());
        }
        if self.is_clients {
            reached!("node.handshake.client_certificate");
            return Err(Refusal::ClientCertificate);
        }
        if let Some(claimed) = claimed.filter(|member| !member.addresses.is_empty())
            && !self.is_valid_for(&claimed.addresses)
            && let Some(owner) = self.owner(members)
        {
            reached!("node.handshake.other_certificate");
            return Err(Refusal::OtherCertificate { id: from, owner });
        }
        let is_of =
            |member: &About| self.is_valid_for(&member.addresses) || (claimed.is_none() && is_called(member));
        if self.is_allowed || self.is_valid_for(configured) || members.values().any(is_of) {
            return Ok(());
        }
        reached!("node.handshake.unrelated_certificate");
        Err(Refusal::UnrelatedCertificate)
    }

    /// Whether it is valid for the host of one of these peer addresses.
    pub fn is_valid_for(&self, addresses: &[String]) -> bool {
        let mut hosts = addresses.iter().map(|address| host_of(address));
        hosts.any(|host| self.hosts.iter().any(|name| covers(name, host)))
    }

    /// The member whose address it names, if there is exactly one.
    fn owner(&self, members: &BTreeMap<NodeId, About>) -> Option<NodeId> {
        let particular = |name: &&String| !EVERYWHERE.iter().any(|local| covers(name, local));
        let is_named = |address: &String| {
            let mut names = self.hosts.iter().filter(particular);
            names.any(|name| is_same(name, host_of(address)))
        };
        let mut named = members
            .iter()
            .filter(|(_, member)| member.addresses.iter().any(is_named));
        match (named.next(), named.next()) {
            (Some((owner, _)), None) => Some(*owner),
            _ => None,
        }
    }
}

/// For the log. The text comes from outside.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.common_name.as_deref().unwrap_or_default())?;
        match &self.hosts[..] {
            [] => Ok(()),
            hosts => write!(f, " for {:?}", &hosts[..hosts.len().min(MAX_SHOWN)]),
        }
    }
}

/// The host of `host:port`, with or without a scheme before it. A Unix domain socket counts as `localhost`.
fn host_of(address: &str) -> &str {
    if address.starts_with("unix://") || address.starts_with("unixs://") {
        return "localhost";
    }
    let address = address.rsplit_once("//").map_or(address, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Whether these are the same host. An IP address can be written in several ways.
fn is_same(name: &str, host: &str) -> bool {
    match (name.parse::<IpAddr>(), host.parse::<IpAddr>()) {
        (Ok(name), Ok(host)) => name == host,
        _ => name
            .trim_end_matches('.')
            .eq_ignore_ascii_case(host.trim_end_matches('.')),
    }
}

/// Whether a certificate for `name` is valid for this host. `*` stands for one label.
fn covers(name: &str, host: &str) -> bool {
    let below = name.strip_prefix("*.").zip(host.split_once('.'));
    is_same(name, host) || below.is_some_and(|(name, (_, domain))| is_same(name, domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(name: &str, addresses: &[&str]) -> About {
        About {
            name: name.to_owned(),
            addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
            ..About::default()
        }
    }

    fn certificate(common_name: &str, hosts: &[&str]) -> Certificate {
        Certificate {
            common_name: Some(common_name.to_owned()),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            ..Certificate::default()
        }
    }

    /// Whether the holder may speak as member 1 of three.
    fn passes(certificate: &Certificate, addresses: [&str; 3]) -> bool {
        let members = (1..).map(NodeId).zip(["n1", "n2", "n3"].iter().zip(addresses));
        let members = members.map(|(id, (name, address))| (id, at(name, &[address])));
        certificate.check(NodeId(1), &members.collect(), &[]).is_ok()
    }

    const HOSTS: [&str; 3] = ["https://n1.eu:2380", "https://n2.eu:2380", "https://n3.us:2380"];
    const IPS: [&str; 3] = ["10.0.0.1:1", "10.0.0.2:1", "[fd00::3]:1"];

    #[test]
    fn the_certificate_of_one_member_does_not_speak_for_another() {
        for (hosts, members) in [
            (&["N2.eu", "localhost", "127.0.0.1", "::1"][..], HOSTS),
            (&["n2.eu.", "elsewhere.eu"], HOSTS),
            (&["10.0.0.2"], IPS),
            (&["fd00:0::3"], IPS),
        ] {
            assert!(!passes(&certificate("any", hosts), members), "{hosts:?}");
        }
    }

    #[test]
    fn certificates_that_could_be_the_members_own_pass() {
        for (why, name, hosts, members) in [
            ("its own", "any", &["n1.eu"][..], HOSTS),
            ("one for all members", "n2", &["n1.eu", "n2.eu", "n3.us"], HOSTS),
            (
                "one for all, after this member has moved",
                "any",
                &["old.eu", "n2.eu", "n3.us"],
                HOSTS,
            ),
            ("a wildcard", "any", &["*.eu"], HOSTS),
            ("a wildcard, and a member elsewhere", "any", &["*.us"], HOSTS),
            ("a new address, by its name", "n1", &["new.eu"], HOSTS),
            (
                "a socket",
                "any",
                &["localhost"],
                ["unixs:///run/n1", "b:1", "c:1"],
            ),
            (
                "at the former address of another, by its name",
                "n1",
                &["n2.eu"],
                HOSTS,
            ),
            (
                "one machine",
                "n2",
                &["127.0.0.1"],
                ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"],
            ),
            (
                "moved away from where others still are",
                "any",
                &["new", "localhost"],
                ["old:1", "localhost:2", "x:3"],
            ),
        ] {
            assert!(passes(&certificate(name, hosts), members), "{why}");
        }
    }

    #[test]
    fn a_certificate_for_no_members_address_needs_the_settings_or_a_private_name() {
        let members = BTreeMap::from([(NodeId(1), at("n1", &["n1.eu:1"]))]);
        for hosts in [&[][..], &["app.eu", "localhost", "127.0.0.1"], &["*.us"]] {
            for from in [0, 1, 9].map(NodeId) {
                let check = |shown: Certificate| shown.check(from, &members, &[]);
                let (other, named) = (certificate("app", hosts), certificate("n1", hosts));
                assert_eq!(check(other.clone()), Err(Refusal::UnrelatedCertificate));
                assert_eq!(
                    check(Certificate {
                        is_allowed: true,
                        ..other
                    }),
                    Ok(())
                );
                assert_eq!(check(named.clone()), Ok(()));
                let public = Certificate {
                    is_public: true,
                    ..named
                };
                assert_eq!(check(public), Err(Refusal::UnrelatedCertificate));
            }
        }
        let moved = certificate("any", &["new.eu"]);
        assert_eq!(moved.check(NodeId(1), &members, &["new.eu:1".to_owned()]), Ok(()));
    }

    #[test]
    fn a_dialler_that_is_not_listed_or_has_no_address_yet_passes_with_a_members_certificate() {
        let members = BTreeMap::from([(NodeId(1), at("", &[])), (NodeId(2), at("n2", &["n2:1"]))]);
        for from in [0, 1, 9] {
            assert_eq!(
                certificate("any", &["n2"]).check(NodeId(from), &members, &[]),
                Ok(())
            );
        }
    }

    #[test]
    fn the_certificate_of_a_client_speaks_for_nobody_unless_it_has_the_members_name() {
        let of_client = |name| Certificate {
            is_clients: true,
            ..certificate(name, &[])
        };
        let members = BTreeMap::from([(NodeId(1), at("n1", &["n1:1"]))]);
        for (name, from, passes) in [
            ("backup", 1, false),
            ("backup", 9, false),
            ("backup", 0, false),
            ("n1", 1, true),
        ] {
            assert_eq!(
                of_client(name).check(NodeId(from), &members, &[]).is_ok(),
                passes,
                "{name} as {from}"
            );
        }
    }

    #[test]
    fn the_log_shows_a_certificate_as_data() {
        let shown = certificate("a\nb", &["n1"; 20]).to_string();
        assert!(
            shown.starts_with(r#""a\nb" for ["n1", "#) && shown.len() < 100,
            "{shown}"
        );
    }

    #[test]
    fn any_address_of_a_member_identifies_it_and_an_empty_name_does_not() {
        let (id, owner) = (NodeId(1), NodeId(2));
        let members = BTreeMap::from([
            (id, at("", &["a.one:1", "b.one:1", "127.0.0.3:1"])),
            (owner, at("n2", &["a.two:1", "b.two:1"])),
        ]);
        let check = |host| certificate("", &["b.two", host]).check(id, &members, &[]);
        for host in ["a.one", "b.one", "*.one", "127.0.0.3"] {
            assert_eq!(check(host), Ok(()), "{host}");
        }
        for host in ["c.one", "*.two", "*.a.one", "127.0.0.4"] {
            assert_eq!(
                check(host),
                Err(Refusal::OtherCertificate { id, owner }),
                "{host}"
            );
        }
    }
}
