//! Whom a certificate may speak for. Over TLS, a dialler shows a certificate that an authority of the members
//! has signed. Without a rule, the certificate of one member would be enough to vote as all of them.
//!
//! **The rule.** A certificate whose hosts are the address of exactly one member speaks for that member only.
//! A client's certificate, which names no host and is not good for servers, speaks for none.
//!
//! Everything else speaks for any member, since nobody can tell for whom it was made: one certificate for all
//! members, names with wildcards, names by which no member is listed (it has moved, or uses a proxy).
//!
//! A dialler that is not listed here passes, too. It may have been added a moment ago, and perhaps only it
//! can tell this node so. An id that no member has is of no use to a liar: nobody counts its votes.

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
    /// It was made for a client: it names no host, is not good for servers, and members here connect with
    /// certificates that are.
    pub is_clients: bool,
}

impl Certificate {
    /// Whether its holder may speak as the member `from`, or send an inquiry if `from` is 0. `members` are
    /// those that the listener knows.
    pub fn check(&self, from: NodeId, members: &BTreeMap<NodeId, About>) -> Result<(), Refusal> {
        let is_called = |member: &About| {
            let name = self.common_name.as_ref();
            name.is_some_and(|name| !name.is_empty() && *name == member.name)
        };
        let claimed = members.get(&from);
        if claimed.is_some_and(is_called) {
            return Ok(());
        }
        if self.is_clients {
            reached!("node.handshake.client_certificate");
            return Err(Refusal::ClientCertificate);
        }
        let Some(claimed) = claimed.filter(|member| !member.addresses.is_empty()) else {
            return Ok(());
        };
        if self
            .hosts
            .iter()
            .any(|name| is_at(claimed, |host| covers(name, host)))
        {
            return Ok(());
        }
        let particular = |name: &&String| !EVERYWHERE.iter().any(|local| covers(name, local));
        let named = |member: &About| {
            let mut names = self.hosts.iter().filter(particular);
            names.any(|name| is_at(member, |host| is_same(name, host)))
        };
        let mut others = members.iter().filter(|(_, member)| named(member));
        match (others.next(), others.next()) {
            (Some((owner, _)), None) => {
                reached!("node.handshake.other_certificate");
                Err(Refusal::OtherCertificate {
                    id: from,
                    owner: *owner,
                })
            }
            _ => Ok(()),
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

/// Whether one of the member's addresses has such a host.
fn is_at(member: &About, host: impl Fn(&str) -> bool) -> bool {
    member.addresses.iter().any(|address| host(host_of(address)))
}

/// The host of `host:port`, with or without a scheme before it.
fn host_of(address: &str) -> &str {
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
            is_clients: false,
        }
    }

    /// Whether the holder may speak as member 1 of three.
    fn passes(certificate: &Certificate, addresses: [&str; 3]) -> bool {
        let members = (1..).map(NodeId).zip(["n1", "n2", "n3"].iter().zip(addresses));
        let members = members.map(|(id, (name, address))| (id, at(name, &[address])));
        certificate.check(NodeId(1), &members.collect()).is_ok()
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
            ("new names, or a new address", "any", &["new.eu"], HOSTS),
            (
                "at the former address of another, by its name",
                "n1",
                &["n2.eu"],
                HOSTS,
            ),
            ("no host at all", "any", &[], HOSTS),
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
    fn a_dialler_that_is_not_listed_or_has_no_address_yet_passes() {
        let members = BTreeMap::from([(NodeId(1), at("", &[])), (NodeId(2), at("n2", &["n2:1"]))]);
        for from in [0, 1, 9] {
            assert_eq!(certificate("any", &["n2"]).check(NodeId(from), &members), Ok(()));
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
                of_client(name).check(NodeId(from), &members).is_ok(),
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
        let check = |host| certificate("", &["b.two", host]).check(id, &members);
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
