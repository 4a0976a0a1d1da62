//! The calls about the cluster that clients make at their start. Each member counts as a server node.

use std::time::Duration;

use axum::response::Response;
use quorate_kv::consul::SessionId;
use quorate_replica::MemberInfo;
use serde_json::json;
use tokio::time::Instant;

use crate::error::{Error, invalid};
use crate::request::Request;

/// The version whose behaviour `checks/consul` compares with ours.
const VERSION: &str = "1.7.3";

/// How often a blocked query for the nodes looks for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `HOST:PORT` for other members.
fn peer_address(member: &MemberInfo) -> &str {
    let url = member.peer_urls.first().map_or("", String::as_str);
    url.split_once("://").map_or(url, |(_, address)| address)
}

fn host_and_port(member: &MemberInfo) -> (&str, u16) {
    let (host, port) = peer_address(member).rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// Node IDs have the form of session IDs.
fn node_id(member: &MemberInfo) -> String {
    SessionId(member.id.0.into()).to_string()
}

pub(crate) fn own_member(request: &Request) -> Option<MemberInfo> {
    let replica = request.replica();
    replica
        .members_unchecked()
        .into_iter()
        .find(|member| member.id == replica.id())
}

pub(crate) fn has_node(request: &Request, name: &str) -> bool {
    let members = request.replica().members_unchecked();
    members
        .iter()
        .any(|member| member.name.eq_ignore_ascii_case(name))
}

/// Empty without a leader.
fn leader_address(request: &Request) -> String {
    let (leader, members) = (request.replica().leader(), request.replica().members_unchecked());
    let leader = members.iter().find(|member| Some(member.id) == leader);
    leader.map_or("", peer_address).to_owned()
}

pub(crate) fn leader(request: &Request) -> Result<Response, Error> {
    request.check_scope()?;
    Ok(request.json(&leader_address(request)))
}

pub(crate) fn peers(request: &Request) -> Result<Response, Error> {
    request.check_scope()?;
    let members = request.replica().members_unchecked();
    let voters = members.iter().filter(|member| !member.is_learner);
    Ok(request.json(&voters.map(peer_address).collect::<Vec<_>>()))
}

pub(crate) async fn agent(request: &Request) -> Result<Response, Error> {
    request.replica().check_consul_user(&request.caller).await?;
    let member = own_member(request).ok_or_else(|| invalid("this server is not a member of the cluster"))?;
    let ((host, port), datacenter) = (host_and_port(&member), &request.frontend.options.datacenter);
    let is_leader = request.replica().leader() == Some(member.id);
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
    let (options, replica) = (request.query_options()?, request.replica());
    request.check_scope()?;
    if request.has("filter") || request.has("node-meta") {
        return Err(Error::OutOfScope);
    }
    replica.check_consul_user(&request.caller).await?;
    let (deadline, applied) = (Instant::now() + options.wait, || {
        replica.node().status().applied.0.max(1)
    });
    while options.index > 0 && Instant::now() < deadline && !replica.is_stopping() {
        tokio::time::sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
        if applied() > options.index {
            break;
        }
    }
    if !options.stale {
        replica.sync().await?;
    }
    let (index, members) = (applied(), replica.members_unchecked());
    let node = |member: &MemberInfo| {
        let (host, _) = host_and_port(member);
        json!({
            "ID": node_id(member),
            "Node": member.name,
            "Address": host,
            "Datacenter": request.frontend.options.datacenter,
            "TaggedAddresses": { "lan": host, "wan": host },
            "Meta": {},
            "CreateIndex": 1,
            "ModifyIndex": 1,
        })
    };
    let nodes: Vec<_> = members
        .iter()
        .filter(|member| !member.name.is_empty())
        .map(node)
        .collect();
    Ok(request.with_query_headers(request.json(&nodes), Some(index.cast_signed())))
}
