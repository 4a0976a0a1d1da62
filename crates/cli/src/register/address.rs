//! The settings of a Consul agent that decide the address of a service without one of its own.
//!
//! The address goes into the definition, and the host is still identified by its connection. `X-Forwarded-For` would
//! make it another host than the one from which the services send their heartbeats.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Map, Value, json};

use super::syntax;

const ADVERTISE: &str = "advertise_addr";
const BIND: &str = "bind_addr";
/// The settings for dual-stack hosts, with their tagged addresses.
const TAGGED: [(&str, &str); 2] = [
    ("advertise_addr_ipv4", "lan_ipv4"),
    ("advertise_addr_ipv6", "lan_ipv6"),
];

/// The last value of each setting.
#[derive(Debug, Default)]
pub struct HostAddress(BTreeMap<&'static str, Value>);

/// A setting whose value is not known.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has the agent's address, but {name} is {value}, and templates are not evaluated; set {name} to this host's \
     IP address in a later file"
)]
pub struct UnknownAddress {
    name: &'static str,
    value: Value,
}

impl HostAddress {
    /// Takes the settings of the next file.
    pub fn take_from(&mut self, fields: &mut Map<String, Value>) {
        let names = [ADVERTISE, BIND, TAGGED[0].0, TAGGED[1].0];
        fields.retain(|field, value| {
            let name = names.into_iter().find(|name| name.eq_ignore_ascii_case(field));
            self.0.extend(name.zip(syntax::items(value.clone()).pop()));
            name.is_none()
        });
    }

    /// A wildcard names no address.
    fn ip(&self, name: &'static str) -> Result<Option<IpAddr>, UnknownAddress> {
        let Some(value) = self.0.get(name).filter(|value| *value != "") else {
            return Ok(None);
        };
        let ip = value
            .as_str()
            .and_then(|text| text.trim_matches(['[', ']', ' ']).parse::<IpAddr>().ok());
        let ip = ip.ok_or_else(|| UnknownAddress {
            name,
            value: value.clone(),
        })?;
        Ok((!ip.is_unspecified()).then_some(ip))
    }

    /// Gives a service the addresses of the agent, as far as the files have them.
    pub fn fill_in(&self, service: &mut Map<String, Value>) -> Result<(), UnknownAddress> {
        let address = match self.ip(ADVERTISE)? {
            None => self.ip(BIND)?,
            advertised => advertised,
        };
        service.extend(address.map(|ip| ("address".to_owned(), ip.to_string().into())));
        let port = service.get("port").cloned();
        for (name, tag) in TAGGED {
            if let Some(ip) = self.ip(name)?
                && let Value::Object(tagged) = service.entry("taggedaddresses").or_insert(json!({}))
            {
                tagged
                    .entry(tag)
                    .or_insert(json!({"address": ip.to_string(), "port": port}));
            }
        }
        Ok(())
    }
}
