//! `/v1/agent/`: registrations and heartbeats. There are no agents, so `host` decides whom a call is about.

use std::collections::BTreeMap;

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use quorate_kv::Access;
use quorate_kv::consul::catalog::{
    Agent, Check, Command, Deregister, Host, Id, Listing, Record, Register, Rejection, Resolved, Status,
    truncated,
};
use quorate_member::Code;

use super::fields::Fields;
use super::host::{self, agent, ambiguous};
use super::json::{CheckJson, ServiceJson};
use super::{argument, boolean, change, check, register, service};
use crate::error::{Error, bad_request, invalid};
use crate::request::Request;
use crate::response;
use crate::text::Quoted;

const REPLACE: &str = "replace-existing-checks";

fn done(_: ()) -> Response {
    response::empty(StatusCode::OK)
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
            definition: check::agent_definition(fields)?,
            ..check
        });
    }
    let origin = host::of_client(request).await?;
    let node = host::node_of(&origin, &service.address).to_owned();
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
    check.definition = check::agent_definition(fields)?;
    if check.service_id.is_empty() {
        return register_host_check(request, agent, check).await.map(done);
    }
    let origin = agent.origin.clone().unwrap_or_default();
    let found = find(
        request,
        agent,
        Id::Service(check.service_id.clone()),
        Access::Write,
    )
    .await?;
    let instance =
        found.ok_or_else(|| invalid(format!("ServiceID {:?} does not exist", check.service_id)))?;
    let (node, host) = if instance.origin.is_empty() {
        let agent = Agent {
            node: instance.node,
            origin: None,
        };
        host::only_node(&agent, &host::records(request, &agent).await?.value)?
    } else {
        (instance.node.clone(), instance.node)
    };
    register(request, on_node(&node, origin, vec![check]), &host)
        .await
        .map(done)
}

/// On the host's own node, a check can cover instances on other nodes too. But a connection may come from a load
/// balancer, so its check goes to its only node, where calls through the balancer's other addresses find it.
async fn register_host_check(request: &Request, agent: Agent, mut check: Check) -> Result<(), Error> {
    let records = host::records(request, &agent).await?;
    let (origin, records) = (agent.origin.clone().unwrap_or_default(), &records.value);
    let only_node = host::only_node(&agent, records);
    let is_forwarded = request.forwarded_for.is_some();
    let is_elsewhere = only_node.as_ref().is_ok_and(|(node, _)| *node != agent.node);
    if host::may_check(request, &agent, records) && (is_forwarded || !is_elsewhere) {
        let former = host::check_on_other_node(&agent, records, &check.id);
        if let Some((_, old)) = former {
            (check.status, check.output) = (old.status, old.output.clone());
        }
        let local_host = host::local_host(request, &agent, records);
        let registration = on_node(&agent.node, origin.clone(), vec![check.clone()]);
        match register(request, registration, local_host).await {
            // A user may have a permission only for the node of its instances.
            Err(Error::Replica(error)) if error.code() == Code::PermissionDenied && is_elsewhere => {}
            Err(error) => return Err(error),
            Ok(()) => {
                if let Some((node, _)) = former {
                    remove(request, node.to_owned(), Id::Check(check.id)).await?;
                }
                return Ok(());
            }
        }
    }
    let (node, address) = only_node?;
    register(request, on_node(&node, origin, vec![check]), &address).await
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
    let nodes = if let Some(id) = &id {
        let found = find(request, agent, Id::Service(id.clone()), Access::Write).await?;
        vec![
            found
                .ok_or_else(|| Error::NotFound(format!("No service registered with ID {id:?}")))?
                .node,
        ]
    } else {
        let records = host::records(request, &agent).await?;
        if enable {
            vec![host::node_to_maintain(request, &agent, &records.value)?]
        } else {
            host::maintained_nodes(request, &agent, &records.value)?
        }
    };
    let check = check::maintenance(
        id.unwrap_or_default(),
        request.text("reason").as_deref().map(truncated),
    );
    if !enable {
        for node in nodes {
            remove(request, node, Id::Check(check.id.clone())).await?;
        }
        return Ok(done(()));
    }
    register(request, on_node(&nodes[0], origin, vec![check]), &nodes[0])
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
    let (service, node) = found
        .filter(|record| record.removed_at().is_none())
        .and_then(|record| Some((record.service?, record.node)))
        .ok_or_else(|| Error::NotFound(format!("unknown service ID: {id}")))?;
    let mut response = request.json(&ServiceJson::of_agent(&service));
    // Consul's body has no node, but a client needs it for `?node=`.
    if let Ok(node) = HeaderValue::from_bytes(node.as_bytes()) {
        response.headers_mut().insert("x-quorate-node", node);
    }
    Ok(response)
}

pub(crate) async fn services(request: &Request) -> Result<Response, Error> {
    let agent = agent(request, &[]).await?;
    let found = host::records(request, &agent).await?;
    host::check_is_one_host(request, &agent, &found.value)?;
    let json = request.charged_json(found, |encoder, listing: &Listing| {
        let services = listing
            .joined()
            .map(|instance| (&instance.service.id, ServiceJson::of_agent(instance.service)));
        encoder.encode(&BTreeMap::from_iter(services))
    });
    json.await
}

pub(crate) async fn checks(request: &Request) -> Result<Response, Error> {
    let agent = agent(request, &[]).await?;
    let found = request
        .handle()
        .agent_checks(&request.caller, agent.clone())
        .await?;
    host::check_is_one_host(request, &agent, &found.value)?;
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
