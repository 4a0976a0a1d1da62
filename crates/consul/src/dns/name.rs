//! The names under `consul.`.

use std::net::IpAddr;

use simple_dns::{Name, RCODE};

/// What a name stands for.
#[derive(Debug, PartialEq)]
pub(super) enum Subject {
    Zone,
    /// A name that only has others below it. Resolvers that minimize queries stop at one that does not exist.
    Branch,
    /// The target of an SRV record.
    Address(IpAddr),
    Service {
        name: String,
        tag: Option<String>,
    },
}

pub(super) fn parse(name: &Name<'_>, datacenter: &str) -> Result<Subject, RCODE> {
    let labels = Vec::from_iter(
        name.as_bytes()
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()),
    );
    let labels = Vec::from_iter(labels.iter().map(String::as_str));
    let labels = labels.strip_suffix(&["consul"]).ok_or(RCODE::Refused)?;
    let service = |name: &str, tag: Option<String>| {
        Ok(Subject::Service {
            name: name.to_owned(),
            tag,
        })
    };
    match labels.strip_suffix(&[datacenter]).unwrap_or(labels) {
        _ if labels.is_empty() => Ok(Subject::Zone),
        _ if labels.iter().any(|label| label.contains(char::is_control)) => Err(RCODE::NameError),
        [] | ["service" | "addr"] => Ok(Subject::Branch),
        [tag] | [tag, "service"] if tag.starts_with('_') => Ok(Subject::Branch),
        [hex, "addr"] => match (hex.len(), u128::from_str_radix(hex, 16)) {
            (8, Ok(bits)) => Ok(Subject::Address((bits as u32).to_be_bytes().into())),
            (32, Ok(bits)) => Ok(Subject::Address(bits.to_be_bytes().into())),
            _ => Err(RCODE::NameError),
        },
        // The form of RFC 2782.
        [name, tag, "service"] | [name, tag] if name.starts_with('_') && tag.starts_with('_') => {
            service(&name[1..], (*tag != "_tcp").then(|| tag[1..].to_owned()))
        }
        [tag @ .., name, "service"] => service(name, (!tag.is_empty()).then(|| tag.join("."))),
        // Other datacenters, nodes and prepared queries may exist, but not here.
        [_, .., "service", _] => Err(RCODE::ServerFailure),
        [.., "node" | "query" | "connect"] => Err(RCODE::NotImplemented),
        _ => Err(RCODE::NameError),
    }
}

/// The name that stands for an address.
pub(super) fn of_address(ip: IpAddr, datacenter: &str) -> Name<'static> {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    };
    // A datacenter's name may be one byte too long for a label.
    let datacenter = if datacenter.len() < 64 { datacenter } else { "" };
    valid(&format!("{hex}.addr.{datacenter}.consul"))
}

/// A name whose labels are known to be short enough.
pub(super) fn valid(text: &str) -> Name<'static> {
    Name::new(text).expect("the name is valid").into_owned()
}
