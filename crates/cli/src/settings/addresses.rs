//! The URLs in the flags: where this server listens, for members and for clients, and where it says that it
//! can be reached.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_server::{Address, Port, Serves};

use super::{Result, SettingsError, wrong};
use crate::flags::Values;
use crate::urls::Url;

/// Addresses to listen on for members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listen {
    /// Those of `http://` and `unix://` URLs.
    pub plain: Vec<Address>,
    /// Those of `https://` and `unixs://` URLs.
    pub tls: Vec<Address>,
}

pub(super) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

pub(super) fn urls(values: &Values, flag: &str) -> Result<Vec<Url>> {
    let urls: Vec<String> = values.get(flag).split(',').map(without_brackets).collect();
    Url::parse_list(&urls.join(",")).map_err(|error| SettingsError::Url {
        flag: values.called(flag),
        error,
    })
}

/// Go takes an IPv4 address in brackets, too. Charts write the addresses of all pods so, since some are IPv6.
pub(super) fn without_brackets(url: &str) -> String {
    let parts = url.split_once('[').and_then(|(scheme, rest)| {
        let (address, port) = rest.split_once(']')?;
        address.parse::<Ipv4Addr>().ok()?;
        Some(format!("{scheme}{address}{port}"))
    });
    parts.unwrap_or_else(|| url.to_owned())
}

/// The URLs of `flag`, or else those listened on. "All interfaces" is refused, since nobody can connect to
/// it. With a configuration file it becomes `localhost`, since etcd accepts it there.
pub(super) fn advertised(values: &Values, flag: &str, listen: &[Url]) -> Result<Vec<Url>> {
    match values.get(flag) {
        // As in etcd, the member list may have no URLs for clients.
        "" if flag == "advertise-client-urls" => return Ok(Vec::new()),
        _ if values.is_set(flag) => return urls(values, flag),
        _ => {}
    }
    match listen.iter().find(|url| url.is_unspecified()) {
        Some(_) if values.is_from_file() => {
            let here = |url: &Url| match url.is_unspecified() {
                true => Url {
                    host: "localhost".to_owned(),
                    ..url.clone()
                },
                false => url.clone(),
            };
            Ok(listen.iter().map(here).collect())
        }
        Some(url) => wrong(format!(
            "--{flag} is required: {url} is a wildcard address and cannot be advertised"
        )),
        None => Ok(listen.to_vec()),
    }
}

fn listen_address(values: &Values, flag: &str, url: &Url) -> Result<Address> {
    url.listen_address().map_err(|error| SettingsError::Url {
        flag: values.called(flag),
        error,
    })
}

/// Where to listen for the other members.
pub(super) fn peer_addresses(values: &Values, urls: &[Url]) -> Result<Listen> {
    let mut listen = Listen::default();
    for url in urls {
        let address = listen_address(values, "listen-peer-urls", url)?;
        match url.tls {
            true => listen.tls.push(address),
            false => listen.plain.push(address),
        }
    }
    Ok(listen)
}

/// Everything to listen on for clients. As in etcd, `--listen-client-urls` serve only gRPC if there are URLs
/// that serve only HTTP.
pub(super) fn ports(values: &Values, clients: &[Url]) -> Result<Vec<Port>> {
    let others = |flag| match values.get(flag) {
        "" => Ok(Vec::new()),
        _ => urls(values, flag),
    };
    let (http, metrics) = (others("listen-client-http-urls")?, others("listen-metrics-urls")?);
    let for_clients = match http.is_empty() {
        true => Serves::Everything,
        false => Serves::Grpc,
    };
    let mut ports: Vec<Port> = Vec::new();
    for (flag, urls, serves) in [
        ("listen-client-urls", clients, for_clients),
        ("listen-client-http-urls", &http, Serves::Http),
        ("listen-metrics-urls", &metrics, Serves::Metrics),
    ] {
        for url in urls {
            let (address, tls) = (listen_address(values, flag, url)?, url.tls);
            // Port 0 is a new free port each time.
            let is_fixed = address.port().is_none_or(|address| address.port() != 0);
            let is_rival = |other: &&Port| other.address == address && other.serves != serves;
            if is_fixed && let Some(other) = ports.iter().find(is_rival) {
                return wrong(format!(
                    "{} and {} both use {address}; give each its own address",
                    values.called(flag_of(other)),
                    values.called(flag)
                ));
            }
            ports.push(Port { address, tls, serves });
        }
    }
    Ok(ports)
}

/// The flag that has asked for a port.
pub(super) fn flag_of(port: &Port) -> &'static str {
    match port.serves {
        Serves::Everything | Serves::Grpc => "listen-client-urls",
        Serves::Http => "listen-client-http-urls",
        Serves::Metrics => "listen-metrics-urls",
    }
}

/// The addresses that listeners have so far, each with the flag that names it.
pub(super) struct TakenAddresses(Vec<(Address, &'static str)>);

impl TakenAddresses {
    pub fn new(clients: &[Port], peers: &Listen) -> TakenAddresses {
        let clients = clients.iter().map(|port| (port.address.clone(), flag_of(port)));
        let peers = peers.plain.iter().chain(&peers.tls);
        TakenAddresses(
            clients
                .chain(peers.map(|at| (at.clone(), "listen-peer-urls")))
                .collect(),
        )
    }

    /// Takes an address for `flag`, unless a listener has it already.
    pub fn claim(&mut self, values: &Values, flag: &'static str, at: SocketAddr) -> Result<()> {
        let (address, called) = (Address::Tcp(at), values.called(flag));
        // Port 0 is a new free port each time.
        match self
            .0
            .iter()
            .find(|(other, _)| *other == address && at.port() != 0)
        {
            Some((_, other)) if *other == flag => wrong(format!(
                "{called} lists {address} twice; give each URL its own address"
            )),
            Some((_, other)) => wrong(format!(
                "{} and {called} both use {address}; give each its own address",
                values.called(other)
            )),
            None => {
                self.0.push((address, flag));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn addresses_may_be_in_brackets_and_clients_may_be_told_none() {
        let s = settings(&[
            "--listen-client-urls=http://127.0.0.1:1,http://[10.0.0.1]:2,http://[::1]:3",
            "--advertise-client-urls=",
            "--initial-cluster=default=http://[10.0.0.1]:4,",
        ]);
        let s = s.expect("valid");
        let shown: Vec<String> = s
            .server
            .ports
            .iter()
            .map(|port| port.address.to_string())
            .collect();
        assert_eq!(shown, ["127.0.0.1:1", "10.0.0.1:2", "[::1]:3"]);
        assert_eq!(
            (s.server.member.client_urls, s.server.node.members.len()),
            (vec![], 1)
        );
        assert_eq!(s.server.node.members[&s.server.node.id].addresses, ["10.0.0.1:4"]);
        assert!(refusal(&["--listen-client-urls=http://[10.0.0]:1"]).contains("http://host:port"));
    }

    #[test]
    fn a_missing_certificate_is_blamed_on_the_flag_with_https() {
        for kind in ["client", "client-http", "metrics", "peer"] {
            let said = refusal(&[&format!("--listen-{kind}-urls=https://127.0.0.1:1")]);
            assert!(
                said.contains(&format!("--listen-{kind}-urls has an https:// URL")),
                "{said}"
            );
        }
    }

    #[test]
    fn an_address_has_one_role() {
        for flag in ["--listen-metrics-urls", "--listen-client-http-urls"] {
            let said = refusal(&[
                "--listen-client-urls=http://127.0.0.1:1",
                &format!("{flag}=http://127.0.0.1:1"),
            ]);
            assert!(
                said.contains(&format!("and {flag} both use 127.0.0.1:1")),
                "{said}"
            );
            let any = format!("{flag}=http://127.0.0.1:0");
            settings(&["--listen-client-urls=http://127.0.0.1:0", &any]).expect("two free ports");
        }
    }

    #[test]
    fn clients_connect_to_ports_and_sockets_of_several_kinds() {
        let s = settings(&[
            "--listen-client-urls=http://127.0.0.1:1,unix://run/n1.sock",
            "--listen-client-http-urls=http://127.0.0.1:2",
            "--listen-metrics-urls=http://127.0.0.1:3",
        ]);
        let ports = s.unwrap().server.ports.into_iter();
        let shown: Vec<_> = ports
            .map(|port| (port.address.to_string(), port.serves))
            .collect();
        let expected = [
            ("127.0.0.1:1", Serves::Grpc),
            ("run/n1.sock", Serves::Grpc),
            ("127.0.0.1:2", Serves::Http),
            ("127.0.0.1:3", Serves::Metrics),
        ];
        assert_eq!(
            shown,
            expected.map(|(address, serves)| (address.to_owned(), serves))
        );
        assert!(refusal(&["--listen-client-urls=unixs://n1.sock"]).contains("--cert-file"));

        let peers = settings(&[
            "--listen-peer-urls=unix://a,http://127.0.0.1:4",
            "--initial-cluster=default=unix://a,b=unix:///run/b",
        ]);
        let peers = peers.expect("valid").listen_peers;
        let shown: Vec<String> = peers.plain.iter().map(Address::to_string).collect();
        assert_eq!(
            (shown, peers.tls),
            (vec!["a".to_owned(), "127.0.0.1:4".to_owned()], vec![])
        );
    }
}
