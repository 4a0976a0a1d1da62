//! Decodes and validates an instance of a service.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_kv::consul::catalog::{Endpoint, Service};

use super::fields::Fields;
use crate::error::{Error, bad_request};

const MAX_META_PAIRS: usize = 64;

/// Takes the fields of an instance. The agent's and the catalog's calls differ in the field for its name.
pub(super) fn decode(fields: &mut Fields, name_field: &str) -> Result<Service, Error> {
    let name: String = fields.take(name_field)?;
    if name.is_empty() {
        return Err(bad_request("Missing service name"));
    }
    let address: String = fields.take("Address")?;
    if address
        .trim_matches(['[', ']'])
        .parse::<IpAddr>()
        .is_ok_and(|ip| ip.is_unspecified())
    {
        return Err(bad_request("Invalid service address"));
    }
    let mut tagged_addresses = BTreeMap::new();
    for (tag, mut fields) in fields.take::<BTreeMap<String, Fields>>("TaggedAddresses")? {
        let endpoint = Endpoint {
            address: fields.take("Address")?,
            port: fields.take::<u16>("Port")?.into(),
        };
        fields.finish(&[])?;
        tagged_addresses.insert(tag, endpoint);
    }
    let (passing_weight, warning_weight) = weights(fields.take("Weights")?)?;
    Ok(Service {
        id: fields.text_or("ID", &name)?,
        name,
        tags: fields.take("Tags")?,
        address,
        port: fields.take::<u16>("Port")?.into(),
        meta: meta(fields.take("Meta")?)?,
        tagged_addresses,
        passing_weight,
        warning_weight,
        enable_tag_override: fields.take("EnableTagOverride")?,
    })
}

/// The Go client sends zeros if there are none.
fn weights(mut fields: Fields) -> Result<(u32, u32), Error> {
    if fields.is_empty() {
        return Ok((1, 1));
    }
    let (passing, warning) = (fields.take::<u16>("Passing")?, fields.take::<u16>("Warning")?);
    fields.finish(&[])?;
    if passing == 0 {
        return Err(bad_request("Invalid Weights: Passing must be greater than 0"));
    }
    Ok((passing.into(), warning.into()))
}

fn meta(pairs: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Error> {
    if pairs.len() > MAX_META_PAIRS {
        return Err(bad_request(format!(
            "Invalid Service Meta: Node metadata cannot contain more than {MAX_META_PAIRS} key/value pairs"
        )));
    }
    for (key, value) in &pairs {
        let rules = [
            (key.is_empty(), "Key cannot be blank"),
            (
                key.contains(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)),
                "Key contains invalid characters",
            ),
            (key.len() > 128, "Key is too long (limit: 128 characters)"),
            (
                key.starts_with("consul-"),
                "Key prefix 'consul-' is reserved for internal use",
            ),
            (value.len() > 512, "Value is too long (limit: 512 characters)"),
        ];
        if let Some((_, why)) = rules.iter().find(|(is_broken, _)| *is_broken) {
            return Err(bad_request(format!(
                "Invalid Service Meta: Couldn't load metadata pair ('{key}', '{value}'): {why}"
            )));
        }
    }
    Ok(pairs)
}

/// Adds the tagged addresses that an agent derives from an IP address.
pub(super) fn add_default_addresses(service: &mut Service) {
    if let Ok(ip) = service.address.parse::<IpAddr>() {
        for network in ["lan", "wan"] {
            let tag = format!("{network}_ipv{}", if ip.is_ipv4() { 4 } else { 6 });
            service.tagged_addresses.entry(tag).or_insert(Endpoint {
                address: service.address.clone(),
                port: service.port,
            });
        }
    }
}
