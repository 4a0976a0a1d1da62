//! The resource records of services. As in Consul, none may be cached.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

use simple_dns::rdata::{RData, SOA, SRV};
use simple_dns::{CLASS, Name, QTYPE, Question, RCODE, ResourceRecord, TYPE};

use super::name::{self, Domain};
use super::targets::Target;
use crate::Options;

type Record = ResourceRecord<'static>;

/// An answer, and the additional records that belong to it.
pub(super) type Answer = (Record, Vec<Record>);

fn record(name: &Name<'_>, data: RData<'static>) -> Record {
    ResourceRecord::new(name.clone().into_owned(), CLASS::IN, 0, data)
}

pub(super) fn authority(domain: &Domain) -> Record {
    let zone = domain.name("");
    let soa = SOA {
        mname: zone.clone(),
        rname: domain.name("hostmaster."),
        serial: 1,
        refresh: 3600,
        retry: 600,
        expire: 86400,
        minimum: 0,
    };
    record(&zone, RData::SOA(soa))
}

pub(super) fn address(name: &Name<'_>, ip: IpAddr) -> Record {
    match ip {
        IpAddr::V4(ip) => record(name, RData::A(ip.into())),
        IpAddr::V6(ip) => record(name, RData::AAAA(ip.into())),
    }
}

fn ip_of(instance: &&Target) -> Option<IpAddr> {
    instance.address.trim_matches(['[', ']']).parse().ok()
}

/// At most one address of each family.
fn ips_of(instance: &&Target) -> impl Iterator<Item = IpAddr> + use<> {
    let (own, (v4, v6)) = (ip_of(instance), instance.tagged);
    let v4 = v4.map(IpAddr::from).or(own.filter(IpAddr::is_ipv4));
    v4.into_iter()
        .chain(v6.map(IpAddr::from).or(own.filter(IpAddr::is_ipv6)))
}

fn host_name(instance: &&Target) -> Option<Name<'static>> {
    Name::new(&instance.address)
        .ok()
        .filter(|name| !name.get_labels().is_empty())
        .map(Name::into_owned)
}

/// At most `max` answers, in random order.
pub(super) fn of_service(
    question: &Question<'_>,
    targets: &[Target],
    tag: Option<&str>,
    options: &Options,
    max: usize,
) -> Result<Vec<Answer>, RCODE> {
    let is_usable = |instance: &&Target| {
        tag.is_none_or(|tag| instance.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)))
    };
    let (mut instances, random) = (
        Vec::from_iter(targets.iter().filter(is_usable)),
        RandomState::new(),
    );
    if instances.is_empty() {
        return Err(RCODE::NameError);
    }
    instances.sort_by_cached_key(|instance| random.hash_one((&instance.address, instance.port)));
    instances.dedup_by_key(|instance| (&instance.address, instance.port));
    let (owner, mut seen) = (&question.qname, HashSet::new());
    if question.qtype == QTYPE::TYPE(TYPE::SRV) {
        let answer = |instance: &&Target| {
            let ip = ip_of(instance);
            let target = ip
                .map(|ip| name::of_address(ip, options))
                .or_else(|| host_name(instance))?;
            let extra = ip.filter(|ip| seen.insert(*ip)).map(|ip| address(&target, ip));

            Some((
                record(
                    owner,
                    RData::SRV(SRV {
                        priority: 1,
                        weight: instance.weight,
                        port: instance.port,
                        target,
                    }),
                ),
                Vec::from_iter(extra),
            ))
        };
        return Ok(instances.iter().filter_map(answer).take(max).collect());
    }
    let mut ips = instances.iter().flat_map(ips_of).peekable();
    if ips.peek().is_none() {
        // A name with a CNAME record can have no other.
        let alias = instances.iter().find_map(host_name);
        return Ok(Vec::from_iter(
            alias.map(|alias| (record(owner, RData::CNAME(alias.into())), Vec::new())),
        ));
    }
    let records = ips.filter(|ip| seen.insert(*ip)).map(|ip| address(owner, ip));
    Ok(records
        .filter(|record| record.match_qtype(question.qtype))
        .take(max)
        .map(|record| (record, Vec::new()))
        .collect())
}
