//! Which host a client speaks for. The store's `catalog::host` has the rules for what belongs to a host.
//!
//! A host is named after the address in `X-Forwarded-For`, or else after that of the connection. The latter may be a
//! load balancer's, so a call about a whole host is refused if its instances suggest that.

use quorate_kv::consul::catalog::{Agent, Check, Listing, NODE_MAINTENANCE, Query, Record};
use quorate_member::{Charged, QueryOptions};

use crate::cluster;
use crate::error::Error;
use crate::probe::is_local;
use crate::request::Request;

/// The host of the client. One that connects over loopback is on this member's.
pub(super) async fn of_client(request: &Request) -> Result<String, Error> {
    let address = request
        .forwarded_for
        .or(request.caller.address)
        .map(|ip| ip.to_canonical());
    if address.is_none_or(|ip| ip.is_loopback()) {
        let member = cluster::own_member(request).await?;
        let (host, _) = cluster::host_and_port(&member);
        if !is_local(host) || address.is_none() {
            return Ok(host.to_owned());
        }
    }
    Ok(address
        .expect("otherwise the member's host was returned")
        .to_string())
}

/// The node of an instance that a host registers. A loopback address identifies no host, unless everything runs on one.
pub(super) fn node_of<'a>(host: &'a str, address: &'a str) -> &'a str {
    if address.is_empty() || is_local(address) && !is_local(host) {
        host
    } else {
        address
    }
}

/// The client's agent, if the request has no other parameters than these.
pub(super) async fn agent(request: &Request, parameters: &[&str]) -> Result<Agent, Error> {
    request.check_parameters(&[parameters, &["node"]].concat())?;
    let host = of_client(request).await?;
    Ok(match request.text("node") {
        Some(node) => Agent { node, origin: None },
        None => Agent {
            node: host.clone(),
            origin: Some(host),
        },
    })
}

pub(super) fn ambiguous(what: &str) -> Error {
    Error::Conflict(format!(
        "{what} is ambiguous: this address has registered instances on several nodes. Name one with ?node=, use unique IDs, or send the host's address in X-Forwarded-For."
    ))
}

/// Fails if the agent's records may belong to several hosts.
pub(super) fn check_is_one_host(request: &Request, agent: &Agent, records: &Listing) -> Result<(), Error> {
    match &agent.origin {
        Some(host) if request.forwarded_for.is_none() && records.spans_hosts(host) => {
            Err(ambiguous("The host"))
        }
        _ => Ok(()),
    }
}

/// The agent's nodes and instances.
pub(super) async fn records(request: &Request, agent: &Agent) -> Result<Charged<Listing>, Error> {
    let query = Query::Agent(agent.clone());
    Ok(request
        .handle()
        .catalog_query(&request.caller, query, QueryOptions::default())
        .await?)
}

/// The name and address of the agent's only node.
pub(super) fn only_node(agent: &Agent, records: &Listing) -> Result<(String, String), Error> {
    // The host's own node may exist only for its maintenance.
    let is_in_use = |node: &&Record| {
        records.nodes.len() == 1
            || node.checks.len() != 1
            || node.check(NODE_MAINTENANCE).is_none()
            || records
                .instances
                .iter()
                .any(|instance| instance.node == node.node)
    };
    let mut nodes = records.nodes.values().filter(is_in_use);
    match (nodes.next(), nodes.next()) {
        (Some(node), None) => Ok((node.node.clone(), node.host.clone().unwrap_or_default().address)),
        (None, _) if agent.origin.is_some() => Ok((agent.node.clone(), agent.node.clone())),
        (None, _) => Err(Error::NotFound(format!("Unknown node {:?}", agent.node))),
        _ => Err(ambiguous("The node")),
    }
}

/// Whether a check on the node of the agent's host may cover instances on other nodes.
pub(super) fn may_check(request: &Request, agent: &Agent, records: &Listing) -> bool {
    request.handle().knows_host_checks()
        && agent.origin.is_some()
        && (request.forwarded_for.is_some() || !records.hides_hosts)
}

/// A check that the host has registered on the node of an instance, and that node.
pub(super) fn check_on_other_node<'a>(
    agent: &Agent,
    records: &'a Listing,
    id: &str,
) -> Option<(&'a str, &'a Check)> {
    records
        .nodes
        .values()
        .filter(|node| node.origin == agent.node && !node.node.eq_ignore_ascii_case(&agent.node))
        .find_map(|node| Some((&node.node[..], node.check(id)?)))
}

/// What `localhost` means in a check of the host. A connection may come through NAT or another network than that of
/// the services, so the address that all instances share is preferred to the connection's.
pub(super) fn local_host<'a>(request: &Request, agent: &'a Agent, records: &'a Listing) -> &'a str {
    let mut nodes = records.joined().map(|instance| instance.node);
    let shared = nodes
        .next()
        .filter(|first| request.forwarded_for.is_none() && nodes.all(|node| node.node == first.node));
    let node = shared.or_else(|| records.nodes.get(&agent.node));
    node.and_then(|node| node.host.as_ref())
        .map_or(&agent.node, |host| &host.address)
}

/// The node on which the maintenance of the agent begins.
pub(super) fn node_to_maintain(request: &Request, agent: &Agent, records: &Listing) -> Result<String, Error> {
    if agent.origin.is_none() || !request.handle().knows_hosts() {
        return Ok(only_node(agent, records)?.0);
    }
    // It would also cover the instances that the user cannot see.
    if request.forwarded_for.is_none() && records.hides_hosts {
        return Err(ambiguous("The host"));
    }
    Ok(agent.node.clone())
}

/// The nodes on which it ends. That on the host's own node can always end, since it was begun from this address.
pub(super) fn maintained_nodes(
    request: &Request,
    agent: &Agent,
    records: &Listing,
) -> Result<Vec<String>, Error> {
    let maintained = records
        .nodes
        .values()
        .filter(|node| node.check(NODE_MAINTENANCE).is_some());
    let mut nodes = Vec::from_iter(maintained.map(|node| node.node.clone()));
    if let Err(error) = check_is_one_host(request, agent, records) {
        nodes.retain(|node| node.eq_ignore_ascii_case(&agent.node));
        return if nodes.is_empty() { Err(error) } else { Ok(nodes) };
    }
    if nodes.is_empty() {
        // This changes nothing, but checks the permission.
        nodes.push(node_to_maintain(request, agent, records)?);
    }
    Ok(nodes)
}
