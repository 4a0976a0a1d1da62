//! The calls about the cluster that clients make at their start. Each member counts as a server node.

use std::time::Duration;

use axum::response::Response;
use quorate_kv::consul::SessionId;
use quorate_kv::consul::catalog::{Host, Query, Record};
use quorate_member::{MemberInfo, QueryOptions};
use serde_json::json;
use tokio::time::Instant;

use crate::catalog::json::NodeJson;
use crate::catalog::reads::Filter;
use crate::error::{Error, invalid};
use crate::json::Array;
use crate::request::Request;

/// The version whose behaviour `checks/protocols/consul` compares with ours.
const VERSION: &str = "1.7.3";

/// How often a blocked query for the nodes looks for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `HOST:PORT` of a URL.
fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

pub(crate) fn host_and_port(member: &MemberInfo) -> (&str, u16) {
    let address = member.peer_urls.first().map_or("", |url| address(url));
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// Node IDs have the form of session IDs. The `consul` command shows only their first digits.
fn node_id(member: &MemberInfo) -> String {
    SessionId(u128::from(member.id.0) << 64).to_string()
}

pub(crate) async fn own_member(request: &Request) -> Result<MemberInfo, Error> {
    let (_, members) = request.handle().consul_nodes(&request.caller).await?;
    let own = members
        .into_iter()
        .find(|member| member.id == request.handle().id());
    own.ok_or_else(|| invalid("this server is not a member of the cluster"))
}

/// The node of a new session: the one that its client names, or this member.
pub(crate) async fn session_node(request: &Request, named: Option<String>) -> Result<String, Error> {
    let Some(name) = named else {
        return Ok(own_member(request).await?.name);
    };
    let (_, members) = request.handle().consul_nodes(&request.caller).await?;
    let exists = members
        .iter()
        .any(|member| member.name.eq_ignore_ascii_case(&name));
    exists
        .then_some(name)
        .ok_or_else(|| invalid("Missing node registration"))
}

/// Empty without a leader.
fn leader_address(request: &Request) -> String {
    let (leader, voters) = (request.handle().leader(), request.handle().voter_urls());
    let leader = voters.iter().find(|(id, _)| Some(*id) == leader);
    leader.map_or("", |(_, url)| address(url)).to_owned()
}

/// Health probes ask this, so a joining member names no leader.
pub(crate) async fn leader(request: &Request) -> Result<Response, Error> {
    request.check_scope()?;
    let address = request
        .handle()
        .check_joined()
        .await
        .map(|()| leader_address(request));
    Ok(request.json(&address.unwrap_or_default()))
}

/// Like a Consul server, a member lists no peers until it has joined.
pub(crate) async fn peers(request: &Request) -> Result<Response, Error> {
    request.check_scope()?;
    let joined = request.handle().check_joined().await;
    let voters = joined.map(|()| request.handle().voter_urls()).unwrap_or_default();
    Ok(request.json(&voters.iter().map(|(_, url)| address(url)).collect::<Vec<_>>()))
}

pub(crate) async fn agent(request: &Request) -> Result<Response, Error> {
    let member = own_member(request).await?;
    let ((host, port), datacenter) = (host_and_port(&member), &request.frontend.options.datacenter);
    let is_leader = request.handle().leader() == Some(member.id);
    Ok(request.json(&json!({
        "Config": {
            "Datacenter": datacenter,
            "NodeName": member.name,
            "NodeID": node_id(&member),
            "Revision": concat!("quorate-", env!("CARGO_PKG_VERSION")),
            "Server": true,
            "Version": VERSION,
        },
        "DebugConfig": {},
        "Coord": null,
        "Member": {
            "Name": member.name,
            "Addr": host,
            "Port": port,
            "Tags": { "dc": datacenter, "role": "consul" },
            "Status": 1,
        },
        "Stats": {
            "consul": { "leader": is_leader.to_string(), "leader_addr": leader_address(request), "server": "true" },
        },
        "Meta": {},
    })))
}

/// The index is that of the last applied entry. It also rises for other reasons, so a query that blocks waits for at
/// least one interval.
pub(crate) async fn nodes(request: &Request) -> Result<Response, Error> {
    let (options, handle) = (request.query_options()?, request.handle());
    request.check_scope()?;
    if request.text("filter").is_some() {
        return Err(Error::OutOfScope);
    }
    let (deadline, read) = (Instant::now() + options.wait, || {
        handle.consul_nodes(&request.caller)
    });
    read().await?;
    while options.index > 0 && Instant::now() < deadline && !handle.is_stopping() {
        tokio::time::sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
        if read().await?.0 > options.index {
            break;
        }
    }
    if !options.stale {
        handle.sync().await?;
    }
    // The index is read first, so that it does not cover a change that the result lacks.
    let (index, members) = member_nodes(request).await?;
    let local = QueryOptions {
        stale: true,
        ..QueryOptions::default()
    };
    let mut found = handle.catalog_query(&request.caller, Query::Nodes, local).await?;
    for (name, member) in members {
        found.value.nodes.entry(name).or_insert(member);
    }
    let (filter, settings) = (Filter::of(request)?, request.frontend.options.clone());
    let json = request.charged_json(found, move |encoder, listing| {
        let nodes = listing.nodes.values().filter(|node| filter.admits_node(node));
        encoder.encode(&Array(
            nodes.map(|node| NodeJson::new(node, &settings.datacenter)),
        ))
    });
    Ok(request.with_query_headers(json.await?, Some(index.max(1).cast_signed())))
}

/// The index of the last applied entry, and the members as nodes of the catalog, with their names.
pub(crate) async fn member_nodes(request: &Request) -> Result<(u64, Vec<(String, Record)>), Error> {
    let (index, members) = request.handle().consul_nodes(&request.caller).await?;
    let node = |member: MemberInfo| {
        let address = host_and_port(&member).0.to_owned();
        let tagged_addresses = ["lan", "wan"].map(|tag| (tag.to_owned(), address.clone())).into();
        let host = Some(Host {
            id: node_id(&member),
            address,
            tagged_addresses,
            ..Host::default()
        });
        (
            member.name.clone(),
            Record {
                node: member.name,
                host,
                create_index: 1,
                modify_index: 1,
                ..Record::default()
            },
        )
    };
    Ok((
        index,
        members
            .into_iter()
            .filter(|member| !member.name.is_empty())
            .map(node)
            .collect(),
    ))
}
