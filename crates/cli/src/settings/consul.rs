//! The flags of the Consul port, its checks and DNS.

use std::net::SocketAddr;

use quorate_server::{Address, ConsulOptions, ConsulPort};

use super::addresses::{TakenAddresses, without_brackets};
use super::{Result, SettingsError, wrong};
use crate::flags::Values;
use crate::urls::Url;

pub(super) const URLS: &str = "listen-consul-urls";
const DNS: &str = "listen-consul-dns";
const DOMAIN: &str = "consul-domain";
const NETWORKS: &str = "consul-check-networks";
const DATACENTER: &str = "consul-datacenter";

const MAX_DATACENTER_BYTES: usize = 64;

/// The ports for Consul clients. None may share its address with another listener.
pub(super) fn ports(values: &Values, taken: &mut TakenAddresses) -> Result<Vec<ConsulPort>> {
    if values.get(URLS).is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |error| SettingsError::Url {
        flag: values.called(URLS),
        error,
    };
    let mut ports = Vec::new();
    for text in values.get(URLS).split(',') {
        let url = Url::parse(&without_brackets(text)).map_err(invalid)?;
        let Address::Tcp(address) = url.listen_address().map_err(invalid)? else {
            unreachable!("Url::parse refuses Unix sockets");
        };
        taken.claim(values, URLS, address)?;
        ports.push(ConsulPort::new(address, url.tls));
    }
    Ok(ports)
}

/// The ports for DNS.
pub(super) fn dns_ports(values: &Values, taken: &mut TakenAddresses) -> Result<Vec<SocketAddr>> {
    let parse = |text: &str| match text.trim().parse() {
        Ok(address) => taken.claim(values, DNS, address).map(|()| address),
        Err(_) => wrong(format!(
            "{}: {text:?}: expected IP:PORT, such as 127.0.0.1:8600",
            values.called(DNS)
        )),
    };
    values.get(DNS).split_terminator(',').map(parse).collect()
}

/// The settings of the front end.
pub(super) fn options(values: &Values) -> Result<ConsulOptions> {
    let name = values.get(DATACENTER);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=MAX_DATACENTER_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return wrong(format!(
            "{}: {name:?}: expected 1 to {MAX_DATACENTER_BYTES} letters, digits, '-' or '_'",
            values.called(DATACENTER)
        ));
    }
    let mut options = ConsulOptions::default();
    // Consul's datacenter names are lower case, however they were configured.
    options.datacenter = name.to_ascii_lowercase();
    options.check_networks = values
        .get(NETWORKS)
        .parse()
        .or_else(|error| wrong(format!("{}: {error}", values.called(NETWORKS))))?;
    options.domain = values
        .get(DOMAIN)
        .parse()
        .or_else(|error| wrong(format!("{}: {error}", values.called(DOMAIN))))?;
    options.dns_anonymous = values.is_true("consul-dns-anonymous");
    options.dns_max_stale = Some(values.duration("consul-dns-max-stale")).filter(|max| !max.is_zero());
    Ok(options)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::super::Settings;
    use super::super::tests::*;
    use super::*;

    #[test]
    fn the_port_is_off_until_a_flag_variable_or_file_names_it() {
        assert_eq!(settings(&[]).unwrap().server.consul_ports, []);
        let urls = "http://localhost:1, HTTP://[::1]:2/";
        let dir = TempDir::new();
        let file = dir.0.join("etcd.yaml");
        std::fs::write(&file, format!("{URLS}: {urls}\n")).unwrap();
        let variable = [("ETCD_LISTEN_CONSUL_URLS".to_owned(), urls.to_owned())];
        for values in [
            values(&[&format!("--{URLS}={urls}")]),
            values(&[&format!("--config-file={}", file.display())]),
            Values::parse([], variable).unwrap(),
        ] {
            let expected =
                ["127.0.0.1:1", "[::1]:2"].map(|address| ConsulPort::new(address.parse().unwrap(), false));
            assert_eq!(
                Settings::new(&values, false).unwrap().server.consul_ports,
                expected
            );
        }
    }

    #[test]
    fn wrong_urls_are_refused() {
        for (urls, expected) in [
            ("127.0.0.1:1", "must start with http:// or https://"),
            ("unix://consul.sock", "must start with http:// or https://"),
            ("http://127.0.0.1", "of the form http://host:port"),
            ("http://127.0.0.1:1/v1", "of the form http://host:port"),
            ("http://consul.invalid:1", "requires an IP address"),
            (
                "https://127.0.0.1:1",
                "has an https:// URL, which requires --cert-file",
            ),
            (
                "http://127.0.0.1:1,https://127.0.0.1:1",
                "lists 127.0.0.1:1 twice",
            ),
            (
                "http://127.0.0.1:2379",
                "--listen-client-urls and --listen-consul-urls both use",
            ),
            (
                "http://127.0.0.1:2380",
                "--listen-peer-urls and --listen-consul-urls both use",
            ),
            (
                "http://127.0.0.1:2181",
                "--listen-zookeeper-urls and --listen-consul-urls both use",
            ),
        ] {
            let zookeeper = "--listen-zookeeper-urls=tcp://127.0.0.1:2181";
            let message = refusal(&[zookeeper, &format!("--{URLS}={urls}")]);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn only_a_flag_opens_dns_or_zookeeper_despite_authentication() {
        use quorate_zookeeper::Required::{Always, Never, WithAuthentication};
        let cases: [(&[&str], _); 3] = [
            (&[], (false, WithAuthentication)),
            (&["--zookeeper-require-auth"], (false, Always)),
            (
                &["--consul-dns-anonymous", "--zookeeper-require-auth=false"],
                (true, Never),
            ),
        ];
        for (flags, expected) in cases {
            let set = settings(flags).unwrap();
            assert_eq!(
                (
                    set.server.consul.dns_anonymous,
                    set.server.zookeeper.credentials.are_required
                ),
                expected
            );
        }
    }

    #[test]
    fn the_domain_is_a_valid_name() {
        let domain = |flags| settings(flags).unwrap().server.consul.domain;
        assert_eq!(
            domain(&["--consul-domain=Consul."]),
            ConsulOptions::default().domain
        );
        for wrong in ["", ".", "a..b", "a b", &"x".repeat(64), &"x.".repeat(65)] {
            assert!(refusal(&[&format!("--{DOMAIN}={wrong}")]).contains("expected a domain name"));
        }
    }

    #[test]
    fn the_datacenter_is_a_plain_lower_case_name() {
        let datacenter = |flags| settings(flags).unwrap().server.consul.datacenter;
        assert_eq!(datacenter(&[]), ConsulOptions::default().datacenter);
        assert_eq!(datacenter(&["--consul-datacenter=EU_west-1"]), "eu_west-1");
        for wrong in ["", "eu west", "eu\"", &"x".repeat(65)] {
            assert!(refusal(&[&format!("--{DATACENTER}={wrong}")]).contains("expected 1 to 64 letters"));
        }
    }
}
