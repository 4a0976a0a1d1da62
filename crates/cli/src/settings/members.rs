//! Who the members are: `--initial-cluster` and the flags that it must agree with.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use quorate_base::NodeId;
use quorate_member::{Member, ids};

use super::addresses::{advertised, texts, urls, without_brackets};
use super::{Result, SettingsError, wrong};
use crate::discovery::{self, Resolver};
use crate::flags::Values;
use crate::urls::Url;

/// The members' peer URLs, by name.
type ByName = BTreeMap<String, Vec<Url>>;

/// The members as the flags name them, and which of them this one is.
#[derive(Debug, Default)]
pub(super) struct Founders {
    /// This member's id.
    pub id: NodeId,
    /// All members, this one included.
    pub members: BTreeMap<NodeId, Member>,
}

/// Reads `--initial-cluster` for a member that has no data yet.
pub(super) fn founders(values: &Values, listen: &[Url]) -> Result<Founders> {
    let (name, token) = (values.get("name"), values.get("initial-cluster-token"));
    if !values.get("discovery-srv").is_empty() {
        if values.is_set("initial-cluster") {
            return wrong("--initial-cluster and --discovery-srv cannot be used together");
        }
        return discover(&Resolver::of_system(), values, listen);
    }
    let (own, cluster) = own_peer_urls(values, name, listen)?;
    let members = distinct(cluster, token)?;
    let id = ids::member_id(&texts(&own), token);
    Ok(Founders { id, members })
}

/// Asks DNS for the members in the domain of `--discovery-srv`.
fn discover(resolver: &Resolver, values: &Values, listen: &[Url]) -> Result<Founders> {
    let (name, token) = (values.get("name"), values.get("initial-cluster-token"));
    let domain = values.get("discovery-srv");
    if !discovery::is_domain(domain) {
        return wrong(format!("--discovery-srv: {domain:?} is not a domain name"));
    }
    let own = advertised(values, "initial-advertise-peer-urls", listen)?;
    let found = resolver.urls("etcd-server", values.get("discovery-srv-name"), domain);
    let cluster = discovered(name, &own, &found.map_err(SettingsError::Discovery)?)?;
    let id = ids::member_id(&texts(&cluster[name]), token);
    let members = distinct(cluster, token)?;
    Ok(Founders { id, members })
}

/// A member that has data. The data says who it is and who the others are, so as in etcd `--initial-cluster`
/// may be wrong by now. But it may also be newer than the data, where members have moved together.
pub(super) fn returning(values: &Values, listen: &[Url]) -> Result<Founders> {
    let (name, token) = (values.get("name"), values.get("initial-cluster-token"));
    let mut cluster = ByName::new();
    if values.is_set("initial-cluster") {
        match parse_cluster(values.get("initial-cluster")) {
            Ok(listed) => cluster = listed,
            Err(error) => tracing::warn!(
                "ignoring invalid {}, which is not needed because this member already has data: \
                 {error}",
                values.called("initial-cluster")
            ),
        }
    }
    let flag = "initial-advertise-peer-urls";
    let own = match cluster.remove(name) {
        _ if values.is_set(flag) => urls(values, flag)?,
        Some(listed) => {
            if !listed.iter().any(|url| may_lead_to(url, listen)) {
                tracing::warn!(
                    "this member listens on {}, but {} lists it at {}; check that the schemes match, or \
                     set --{flag} if its address has changed",
                    texts(listen).join(","),
                    values.called("initial-cluster"),
                    texts(&listed).join(",")
                );
            }
            listed
        }
        // The log holds the URLs that the others use, so a wildcard address does no harm.
        None => listen.to_vec(),
    };
    let id = ids::member_id(&texts(&own), token);
    let mut members = with_ids(cluster, token);
    // In the flag another member may still be where this one is now.
    let (name, peer_urls) = (name.to_owned(), texts(&own));
    members.insert(id, Member { name, peer_urls });
    Ok(Founders { id, members })
}

/// Whether others may reach the addresses `listen` by this URL. A name may stand for any address.
fn may_lead_to(url: &Url, listen: &[Url]) -> bool {
    let is_name = |url: &Url| !url.is_socket && url.host.parse::<IpAddr>().is_err();
    let mut alike = listen.iter().filter(|at| at.tls == url.tls);
    alike.any(|at| at == url || at.is_unspecified() || at.port == url.port && (is_name(url) || is_name(at)))
}

/// The member's own peer URLs and the whole cluster. Each may complete the other.
fn own_peer_urls(values: &Values, name: &str, listen: &[Url]) -> Result<(Vec<Url>, ByName)> {
    let flag = "initial-advertise-peer-urls";
    if !values.is_set("initial-cluster") {
        let own = advertised(values, flag, listen)?;
        return Ok((own.clone(), BTreeMap::from([(name.to_owned(), own)])));
    }
    let cluster = parse_cluster(values.get("initial-cluster"))
        .map_err(|error| SettingsError::Wrong(format!("{}: {error}", values.called("initial-cluster"))))?;
    let Some(listed) = cluster.get(name) else {
        let names: Vec<&str> = cluster.keys().map(String::as_str).collect();
        return wrong(format!(
            "--initial-cluster lists {}, but not this member (--name is {name:?})",
            names.join(", ")
        ));
    };
    if values.is_set(flag) {
        let mut given = urls(values, flag)?;
        let mut sorted = listed.clone();
        given.sort();
        sorted.sort();
        if given != sorted {
            return wrong(format!(
                "--initial-cluster has {name}={}, but --{flag} is {}; they must match",
                texts(&sorted).join(","),
                texts(&given).join(",")
            ));
        }
    }
    check_listen(values, name, listen, &cluster)?;
    Ok((listed.clone(), cluster))
}

/// Refuses a founder that listens where `--initial-cluster` has another one: its `--name` is wrong. As a
/// founder it would take the other one's place. A member that joins may be where an old one was.
fn check_listen(values: &Values, name: &str, listen: &[Url], cluster: &ByName) -> Result<()> {
    let is_founder = values.get("initial-cluster-state") != "existing";
    let is_own = |at| cluster[name].contains(at);
    // Commands that only take the flags of a server do not need this one.
    if !is_founder || !values.is_set("listen-peer-urls") || listen.iter().any(is_own) {
        return Ok(());
    }
    for (other, urls) in cluster {
        if let Some(at) = listen.iter().find(|at| urls.contains(at)) {
            return wrong(format!(
                "--listen-peer-urls has {at}, which belongs to {other} in --initial-cluster, but \
                 --name is {name:?}; correct one of these flags"
            ));
        }
    }
    Ok(())
}

/// The members at these URLs. This one is at the URL with its own address. The others are called by
/// their addresses until they say their names.
fn discovered(name: &str, own: &[Url], found: &[String]) -> Result<ByName> {
    let addresses = |url: &Url| -> Vec<SocketAddr> {
        let found = (url.host.as_str(), url.port).to_socket_addrs();
        found.map_or(Vec::new(), Iterator::collect)
    };
    let here: Vec<SocketAddr> = own.iter().flat_map(addresses).collect();
    let is_own = |url: &Url| {
        let is_same = |own: &Url| own.tls == url.tls && own.port == url.port && own.host == url.host;
        own.iter().any(is_same) || addresses(url).iter().any(|address| here.contains(address))
    };
    let mut cluster = ByName::new();
    for text in found {
        let url = Url::parse(text).map_err(|error| SettingsError::Discovery(error.to_string()))?;
        let called = match is_own(&url) {
            true => name.to_owned(),
            false => url.authority(),
        };
        cluster.entry(called).or_default().push(url);
    }
    match cluster.contains_key(name) {
        true => Ok(cluster),
        // This member's records may not be published yet, or its address may not have been resolved.
        false => Err(SettingsError::Discovery(format!(
            "none of the discovered URLs ({}) matches this member's peer URLs ({})",
            found.join(", "),
            texts(own).join(",")
        ))),
    }
}

/// Parses `n1=http://…,n2=http://…`. A name that occurs twice has both URLs. Charts put a comma after the
/// last one, too.
fn parse_cluster(text: &str) -> std::result::Result<ByName, String> {
    let mut cluster: ByName = BTreeMap::new();
    for part in text.strip_suffix(',').unwrap_or(text).split(',') {
        let (name, url) = part
            .trim()
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(|| format!("{part:?} does not have the form name=http://host:port"))?;
        let url = Url::parse_with_sockets(&without_brackets(url)).map_err(|error| error.to_string())?;
        if let Some((other, _)) = cluster.iter().find(|(_, urls)| urls.contains(&url)) {
            return Err(format!("{url} is listed for both {other} and {name}"));
        }
        cluster.entry(name.to_owned()).or_default().push(url);
    }
    Ok(cluster)
}

fn with_ids(cluster: ByName, token: &str) -> BTreeMap<NodeId, Member> {
    let members = cluster.into_iter().map(|(name, urls)| {
        let peer_urls = texts(&urls);
        let id = ids::member_id(&peer_urls, token);
        (id, Member { name, peer_urls })
    });
    members.collect()
}

fn distinct(cluster: ByName, token: &str) -> Result<BTreeMap<NodeId, Member>> {
    let count = cluster.len();
    let members = with_ids(cluster, token);
    if members.len() < count {
        return wrong("--initial-cluster: two members have the same ID; change --initial-cluster-token");
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::super::tests::*;
    use super::*;

    #[test]
    fn three_members_agree_on_all_ids() {
        let cluster = "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2,n3=http://127.0.0.1:3";
        let all: Vec<quorate::Config> = [("n1", "1"), ("n2", "2"), ("n3", "3")]
            .iter()
            .map(|(name, port)| {
                settings(&[
                    "--name",
                    name,
                    cluster,
                    &format!("--listen-peer-urls=http://0.0.0.0:{port}"),
                ])
                .unwrap()
                .server
                .node
            })
            .collect();
        assert!(
            all.iter()
                .all(|s| s.members == all[0].members && s.cluster == all[0].cluster)
        );
        assert_eq!(
            all.iter()
                .map(|s| s.id)
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            3
        );
        assert_eq!(all[1].members[&all[1].id].name, "n2");
    }

    #[test]
    fn a_founder_does_not_listen_where_another_one_is() {
        let cluster = "--initial-cluster=c1=http://10.0.0.1:1,c2=http://10.0.0.2:1,c2=http://10.1.0.2:1,\
                       c3=http://10.0.0.1:3,c4=http://c4:1";
        let founds = |name: &str, listen: &str| {
            let listen = format!("--listen-peer-urls={listen}");
            settings(&["--name", name, cluster, &listen])
        };
        for (name, listen) in [
            ("c1", "http://10.0.0.2:1"),
            ("c4", "http://127.0.0.1:1,http://10.1.0.2:1"),
        ] {
            let why = founds(name, listen).expect_err("c2 is there").to_string();
            assert!(why.contains("which belongs to c2") && why.contains(name), "{why}");
        }
        for (name, listen) in [
            ("c1", "http://10.0.0.1:1"),
            ("c3", "http://10.0.0.1:3"),
            ("c1", "http://0.0.0.0:1"),
            // Behind a router, or at another interface.
            ("c1", "http://192.168.0.1:1"),
            ("c2", "http://10.1.0.2:1,http://127.0.0.1:1"),
            ("c4", "http://10.0.0.4:1"),
        ] {
            assert!(founds(name, listen).is_ok(), "{name} at {listen}");
        }
        let joins = ["--name=c4", cluster, "--listen-peer-urls=http://10.0.0.2:1"];
        assert!(settings(&[&joins[..], &["--initial-cluster-state=existing"]].concat()).is_ok());
        // Without the flag, as for a restore, the default is no mistake.
        let local = "--initial-cluster=a=http://localhost:2380,b=http://localhost:2381";
        assert!(settings(&["--name=b", local]).is_ok());
    }

    #[test]
    fn members_that_dns_names_agree_on_their_ids() {
        let found = ["http://127.0.0.1:1", "http://127.0.0.2:1", "http://localhost:3"].map(str::to_owned);
        let of = |name: &str, own: &str| {
            let own = [Url::parse(own).expect("a URL")];
            let cluster = discovered(name, &own, &found).expect("it is one of them");
            let urls = texts(&cluster[name]);
            (urls, with_ids(cluster, "t").into_keys().collect::<Vec<_>>())
        };
        let (two, three) = (of("two", "http://127.0.0.2:1"), of("0", "http://127.0.0.1:3"));
        assert_eq!((two.0, three.0), (vec![found[1].clone()], vec![found[2].clone()]));
        assert_eq!((two.1.len(), &two.1), (3, &three.1));
        let elsewhere = [Url::parse("http://127.0.0.9:9").expect("a URL")];
        let why = discovered("n", &elsewhere, &found).expect_err("it is none of them");
        assert!(why.to_string().contains("http://127.0.0.9:9"), "{why}");
        assert!(matches!(why, SettingsError::Discovery(_)), "{why}");
    }

    #[test]
    fn a_failed_lookup_is_transient_and_a_malformed_domain_is_not() {
        // A port that was just closed stands for a name server that is away.
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
        let away = Resolver::at(socket.local_addr().expect("an address"));
        drop(socket);
        let own = [Url::parse("http://127.0.0.1:1").expect("a URL")];
        let look_up = |domain: &str| {
            let values = values(&[&format!("--discovery-srv={domain}")]);
            let error = discover(&away, &values, &own).expect_err("no members");
            super::super::SettingsErrors(vec![error])
        };
        assert!(look_up("cluster.test").is_transient());
        assert!(!look_up("http://cluster.test").is_transient());
    }

    #[test]
    fn outdated_flags_do_not_stop_a_member_with_data() {
        let stale = [
            "--name=n4",
            "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2",
            "--listen-peer-urls=http://0.0.0.0:4",
        ];
        assert!(refusal(&stale).contains("but not this member"));
        assert_eq!(
            Settings::new(&values(&stale), true).unwrap().server.node.name,
            "n4"
        );
        let moved = [
            "--name=n1",
            "--initial-cluster=n1=http://127.0.0.1:1",
            "--initial-advertise-peer-urls=http://127.0.0.1:9",
        ];
        assert!(refusal(&moved).contains("must match"));
        assert!(Settings::new(&values(&moved), true).is_ok());
        for senseless in ["what", "n1=http://127.0.0.1:1,n2=http://127.0.0.1:1"] {
            let flags = values(&[&format!("--initial-cluster={senseless}")]);
            assert!(Settings::new(&flags, false).is_err(), "{senseless:?}");
            assert!(Settings::new(&flags, true).is_ok(), "{senseless:?}");
        }
    }

    /// The peer URL of a member with data, started as `n1` with these flags.
    fn comes_back_at(flags: &[&str]) -> String {
        let cluster = "--initial-cluster=n1=http://10.0.0.1:1,n2=http://10.0.0.2:1,n3=http://n3:1";
        let flags = [&["--name=n1", cluster][..], flags].concat();
        let settings = Settings::new(&values(&flags), true);
        let node = settings.expect("valid flags").server.node;
        let addresses = node.members[&node.id].addresses.iter();
        Vec::from_iter(addresses.map(|at| quorate_member::peer_url(at))).join(",")
    }

    #[test]
    fn a_member_that_has_moved_says_so_by_its_own_flag() {
        let listens = |at: &str| format!("--listen-peer-urls=http://{at}");
        for at in ["10.0.0.1:1", "0.0.0.0:1", "192.168.0.1:1"] {
            // The last one may be behind a router.
            assert_eq!(comes_back_at(&[&listens(at)]), "http://10.0.0.1:1", "{at}");
        }
        let told = "--initial-advertise-peer-urls=http://10.0.0.2:1";
        assert_eq!(
            comes_back_at(&[&listens("0.0.0.0:1"), told]),
            "http://10.0.0.2:1",
            "where another member was"
        );
    }

    #[test]
    fn an_address_that_cannot_lead_here_is_noticed() {
        let url = |text: &str| Url::parse(text).expect("a URL");
        let may_lead = |to: &str, listen: &str| may_lead_to(&url(to), &[url(listen)]);
        for listen in ["http://10.0.0.1:1", "http://0.0.0.0:1"] {
            assert!(may_lead("http://10.0.0.1:1", listen), "{listen}");
        }
        assert!(may_lead("http://n1:1", "http://10.0.0.1:1"));
        assert!(may_lead("http://127.0.0.1:1", "http://localhost:1"));
        for listen in ["http://10.0.0.9:1", "http://10.0.0.1:9", "https://10.0.0.1:1"] {
            assert!(!may_lead("http://10.0.0.1:1", listen), "{listen}");
        }
        assert!(!may_lead("http://n1:1", "http://10.0.0.1:2"));
    }
}
