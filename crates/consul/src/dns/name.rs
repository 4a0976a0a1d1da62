//! The names under the [`Domain`].

use std::net::IpAddr;
use std::str::FromStr;

use simple_dns::{Name, RCODE};

use crate::Options;

/// This leaves room for the longest name of an address.
const MAX_DOMAIN_BYTES: usize = 128;

/// A DNS domain, `consul` by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain(String);

/// A text that is not a [`Domain`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?}: expected a domain name of at most {MAX_DOMAIN_BYTES} bytes, such as consul or sd.example.com"
)]
pub struct InvalidDomain(String);

impl Default for Domain {
    fn default() -> Domain {
        Domain("consul".to_owned())
    }
}

impl FromStr for Domain {
    type Err = InvalidDomain;

    fn from_str(text: &str) -> Result<Domain, InvalidDomain> {
        let name = text.strip_suffix('.').unwrap_or(text);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label = |label: &str| (1..64).contains(&label.len()) && label.bytes().all(is_allowed);
        if name.len() > MAX_DOMAIN_BYTES || !name.split('.').all(is_label) || Name::new(name).is_err() {
            return Err(InvalidDomain(text.to_owned()));
        }
        Ok(Domain(name.to_ascii_lowercase()))
    }
}

impl Domain {
    /// A name below it, or with an empty prefix, its own. The labels must be known to be valid.
    pub(super) fn name(&self, prefix: &str) -> Name<'static> {
        Name::new(&format!("{prefix}{}", self.0))
            .expect("the name is valid")
            .into_owned()
    }
}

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

pub(super) fn parse(name: &Name<'_>, options: &Options) -> Result<Subject, RCODE> {
    let (datacenter, domain) = (
        &options.datacenter[..],
        Vec::from_iter(options.domain.0.split('.')),
    );
    let labels = Vec::from_iter(
        name.as_bytes()
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()),
    );
    let labels = Vec::from_iter(labels.iter().map(String::as_str));
    let labels = labels.strip_suffix(&domain[..]).ok_or(RCODE::Refused)?;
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
pub(super) fn of_address(
    ip: IpAddr,
    Options {
        datacenter, domain, ..
    }: &Options,
) -> Name<'static> {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    };
    // A datacenter's name may be one byte too long for a label.
    let datacenter = if datacenter.len() < 64 { datacenter } else { "" };
    domain.name(&format!("{hex}.addr.{datacenter}."))
}
