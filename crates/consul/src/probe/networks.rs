//! [`Networks`]: the addresses to which checks may connect.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// A list of networks. It is written as addresses or CIDR blocks, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

/// An item of the list that is not a network.
#[derive(Debug, thiserror::Error)]
#[error("{0:?}: expected an IP address or a network such as 10.0.0.0/8")]
pub struct InvalidNetwork(String);

/// These addresses lead to the member itself, or to its cloud's metadata service.
fn is_sensitive(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets() == [100, 100, 100, 200],
        IpAddr::V6(ip) => {
            ip.is_loopback()
                || ip.is_unicast_link_local()
                || ip.segments() == [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]
        }
    }
}

impl Networks {
    /// Whether it allows nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A wider network, such as `0.0.0.0/0`, does not include loopback and link-local addresses.
    pub(super) fn allows(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let covers = |net: &IpNet| net.contains(&ip) && (!is_sensitive(ip) || is_sensitive(net.network()));
        !ip.is_unspecified() && self.0.iter().any(covers)
    }
}

impl FromStr for Networks {
    type Err = InvalidNetwork;

    fn from_str(list: &str) -> Result<Networks, InvalidNetwork> {
        let parse = |item: &str| {
            let single = || item.parse::<IpAddr>().map(IpNet::from);
            item.parse()
                .or_else(|_| single())
                .map_err(|_| InvalidNetwork(item.to_owned()))
        };
        let items = list.split(',').map(str::trim).filter(|item| !item.is_empty());
        let mut networks: Vec<_> = items.map(parse).collect::<Result<_, _>>()?;
        networks.sort();
        Ok(Networks(networks))
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(IpNet::to_string)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_must_be_listed_themselves() {
        let allows = |list: &str, ip: &str| list.parse::<Networks>().unwrap().allows(ip.parse().unwrap());
        for ip in [
            "127.0.0.1",
            "::1",
            "::ffff:127.0.0.1",
            "169.254.0.1",
            "fe80::1",
            "0.0.0.0",
            "::",
        ] {
            assert!(!allows("0.0.0.0/0, ::/0", ip), "{ip}");
        }
        assert!(
            allows("0.0.0.0/0", "192.0.2.1")
                && allows("127.0.0.0/8", "::ffff:127.0.0.1")
                && allows("::1", "::1")
        );
        assert!(!allows("127.0.0.2", "127.0.0.3") && !allows("", "127.0.0.1"));
        assert!("127.0.0.0/33".parse::<Networks>().is_err());
    }
}
