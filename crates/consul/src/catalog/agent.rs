//! `/v1/agent/`: registrations and heartbeats. There are no agents, so the node of an instance is named after its host,
//! and a later call is matched to it by the client's address, or by the parameter `node`.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use quorate_kv::Access;
use quorate_kv::consul::catalog::{
    Agent, Check, Command, Deregister, Host, Id, Listing, Query, Record, Register, Rejection, Resolved,
    Status, truncated,
};
use quorate_replica::QueryOptions;

use super::fields::Fields;
use super::json::{CheckJson, ServiceJson};
use super::{argument, boolean, change, check, register, service};
use crate::error::{Error, bad_request, invalid};
use crate::probe::is_local;
use crate::request::Request;
use crate::text::Quoted;
use crate::{cluster, response};

const REPLACE: &str = "replace-existing-checks";

fn done(_: ()) -> Response {
    response::empty(StatusCode::OK)
}

/// The host of the client. One that connects over loopback is on this member's.
async fn client_host(request: &Request) -> Result<String, Error> {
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

/// The client's agent, if the request has no other parameters than these.
async fn agent(request: &Request, parameters: &[&str]) -> Result<Agent, Error> {
    request.check_parameters(&[parameters, &["node"]].concat())?;
    let host = client_host(request).await?;
    Ok(match request.text("node") {
        Some(node) => Agent { node, origin: None },
        None => Agent {
            node: host.clone(),
            origin: Some(host),
        },
    })
}

fn ambiguous(what: &str) -> Error {
    Error::Conflict(format!(
        "{what} is ambiguous: this address has registered instances on several nodes. Name one with ?node=, use unique IDs, or have the load balancer set X-Forwarded-For."
    ))
}

async fn find(request: &Request, agent: Agent, id: Id, access: Access) -> Result<Option<Box<Record>>, Error> {
    let (Id::Service(text) | Id::Check(text)) = &id;
    match request
        .handle()
        .resolve_in_catalog(&request.caller, agent, id.clone(), access)
        .await?
    {
        Resolved::Found(record) => Ok(Some(record)),
        Resolved::Missing => Ok(None),
        Resolved::Elsewhere => Err(Error::NotFound(format!(
            "ID {text:?} was not registered from this address; name its node with ?node="
        ))),
        Resolved::Ambiguous => Err(ambiguous(&format!("ID {text:?}"))),
    }
}

/// The name and address of the node that a call without an instance means.
async fn own_node(request: &Request, agent: Agent) -> Result<(String, String), Error> {
    let found = request
        .handle()
        .catalog_query(
            &request.caller,
            Query::Agent(agent.clone()),
            QueryOptions::default(),
        )
        .await?;
    let mut nodes = found.value.nodes.into_values();
    match (nodes.next(), nodes.next()) {
        (Some(node), None) => Ok((node.node, node.host.unwrap_or_default().address)),
        (None, _) if agent.origin.is_some() => Ok((agent.node.clone(), agent.node)),
        (None, _) => Err(Error::NotFound(format!("Unknown node {:?}", agent.node))),
        _ => Err(ambiguous("The node")),
    }
}

/// A registration on a node, which is created with its name as its address if it does not exist.
fn on_node(node: &str, origin: String, checks: Vec<Check>) -> Register {
    Register {
        origin,
        node: node.to_owned(),
        host: Host {
            address: node.to_owned(),
            is_implicit: true,
            ..Host::default()
        },
        skip_node_update: true,
        checks,
        ..Register::default()
    }
}

pub(crate) async fn register_service(request: &Request) -> Result<Response, Error> {
    request.check_parameters(&[REPLACE])?;
    let mut fields = Fields::of(request)?;
    let mut service = service::decode(&mut fields, "Name")?;
    service::add_default_addresses(&mut service);
    let (given, mut checks) = (fields.checks()?, Vec::new());
    fields.finish(&[])?;
    let is_numbered = given.len() > 1;
    for (number, mut fields) in (1..).zip(given) {
        let id = if is_numbered {
            format!("service:{}:{number}", service.id)
        } else {
            format!("service:{}", service.id)
        };
        let check = check::decode(&mut fields, &id, &format!("Service '{}' check", service.name))?;
        checks.push(Check {
            service_id: service.id.clone(),
            definition: check::definition(fields)?,
            ..check
        });
    }
    let origin = client_host(request).await?;
    // A loopback address identifies no host, unless everything runs on one.
    let is_on_client = service.address.is_empty() || is_local(&service.address) && !is_local(&origin);
    let node = if is_on_client {
        origin.clone()
    } else {
        service.address.clone()
    };
    let registration = Register {
        service: Some(service),
        replace_checks: request
            .get(REPLACE)
            .is_some_and(|value| boolean(value) != Some(false)),
        ..on_node(&node, origin, checks)
    };
    register(request, registration, &node).await.map(done)
}

pub(crate) async fn register_check(request: &Request) -> Result<Response, Error> {
    let (agent, mut fields) = (agent(request, &[]).await?, Fields::of(request)?);
    let mut check = check::decode(&mut fields, "", "")?;
    if check.name.is_empty() {
        return Err(bad_request("Missing check name"));
    }
    check.definition = check::definition(fields)?;
    let origin = agent.origin.clone().unwrap_or_default();
    let (node, host) = if check.service_id.is_empty() {
        own_node(request, agent).await?
    } else {
        let found = find(
            request,
            agent,
            Id::Service(check.service_id.clone()),
            Access::Write,
        )
        .await?;
        let instance =
            found.ok_or_else(|| invalid(format!("ServiceID {:?} does not exist", check.service_id)))?;
        if instance.origin.is_empty() {
            own_node(
                request,
                Agent {
                    node: instance.node,
                    origin: None,
                },
            )
            .await?
        } else {
            (instance.node.clone(), instance.node)
        }
    };
    register(request, on_node(&node, origin, vec![check]), &host)
        .await
        .map(done)
}

pub(crate) async fn deregister(
    request: &Request,
    kind: fn(String) -> Id,
    id: &[u8],
) -> Result<Response, Error> {
    let (agent, id) = (agent(request, &[]).await?, kind(argument(id, "ID")?));
    match find(request, agent, id.clone(), Access::Write).await? {
        Some(record) => remove(request, record.node, id).await,
        None => Ok(done(())),
    }
}

async fn remove(request: &Request, node: String, id: Id) -> Result<Response, Error> {
    let (service_id, check_id) = match id {
        Id::Service(id) => (id, String::new()),
        Id::Check(id) => (String::new(), id),
    };
    change(
        request,
        Command::Deregister(Deregister {
            node,
            service_id,
            check_id,
        }),
    )
    .await
    .map(done)
}

/// Begins or ends the maintenance of an instance, or without one, of the client's node.
pub(crate) async fn maintenance(request: &Request, id: Option<&[u8]>) -> Result<Response, Error> {
    let agent = agent(request, &["enable", "reason"]).await?;
    let id = id.map(|id| argument(id, "service ID")).transpose()?;
    let enable = request
        .get("enable")
        .ok_or_else(|| bad_request("Missing value for enable"))?;
    let enable = boolean(enable)
        .ok_or_else(|| bad_request(format!("Invalid value for enable: {}", Quoted(enable))))?;
    let origin = agent.origin.clone().unwrap_or_default();
    let node = match &id {
        Some(id) => {
            let found = find(request, agent, Id::Service(id.clone()), Access::Write).await?;
            found
                .ok_or_else(|| Error::NotFound(format!("No service registered with ID {id:?}")))?
                .node
        }
        None => own_node(request, agent).await?.0,
    };
    let check = check::maintenance(
        id.unwrap_or_default(),
        request.text("reason").as_deref().map(truncated),
    );
    if !enable {
        return remove(request, node, Id::Check(check.id)).await;
    }
    register(request, on_node(&node, origin, vec![check]), &node)
        .await
        .map(done)
}

/// Updates a TTL check. Without a `status`, the body has it.
pub(crate) async fn heartbeat(
    request: &Request,
    status: Option<Status>,
    id: &[u8],
) -> Result<Response, Error> {
    let (agent, id) = (agent(request, &["note"]).await?, String::from_utf8_lossy(id));
    let (status, output) = match status {
        Some(status) => (status, request.text("note").unwrap_or_default()),
        None => {
            let mut fields = Fields::of(request)?;
            let (name, output): (String, _) = (fields.take("Status")?, fields.take("Output")?);
            fields.finish(&[])?;
            (
                Status::parse(&name).ok_or_else(|| bad_request(format!("Invalid check status: '{name}'")))?,
                output,
            )
        }
    };
    match request
        .handle()
        .report_check(&request.caller, agent, &id, status, &output)
        .await?
    {
        Resolved::Found(_) => Ok(done(())),
        // After this error, clients register again.
        Resolved::Missing | Resolved::Elsewhere => Err(Rejection::NoTtl(id.into_owned()).into()),
        Resolved::Ambiguous => Err(ambiguous(&format!("ID {id:?}"))),
    }
}

pub(crate) async fn service(request: &Request, id: &[u8]) -> Result<Response, Error> {
    let (agent, id) = (agent(request, &[]).await?, argument(id, "service ID")?);
    let found = find(request, agent, Id::Service(id.clone()), Access::Read).await?;
    let service = found
        .and_then(|record| record.service)
        .ok_or_else(|| Error::NotFound(format!("unknown service ID: {id}")))?;
    Ok(request.json(&ServiceJson::of_agent(&service)))
}

pub(crate) async fn services(request: &Request) -> Result<Response, Error> {
    let query = Query::Agent(agent(request, &[]).await?);
    let found = request
        .handle()
        .catalog_query(&request.caller, query, QueryOptions::default())
        .await?;
    let json = request.charged_json(found, |encoder, listing: &Listing| {
        let services = listing
            .joined()
            .map(|instance| (&instance.service.id, ServiceJson::of_agent(instance.service)));
        encoder.encode(&BTreeMap::from_iter(services))
    });
    json.await
}

pub(crate) async fn checks(request: &Request) -> Result<Response, Error> {
    let found = request
        .handle()
        .agent_checks(&request.caller, agent(request, &[]).await?)
        .await?;
    let json = request.charged_json(found, |encoder, listing: &Listing| {
        let checks = listing
            .nodes
            .values()
            .chain(&listing.instances)
            .flat_map(CheckJson::all);
        encoder.encode(&BTreeMap::from_iter(checks.map(|check| (check.check_id, check))))
    });
    json.await
}
