//! `/v1/catalog/register` and `deregister`: changes on a node that the client names.

use axum::response::Response;
use quorate_kv::consul::catalog::{Check, Command, Deregister, Host, Register, truncated};

use super::fields::Fields;
use super::{change, check, service};
use crate::error::{Error, invalid};
use crate::probe::is_local;
use crate::request::Request;

/// The body, and the name of its node.
fn decode(request: &Request) -> Result<(Fields, String), Error> {
    request.check_parameters(&[])?;
    let (mut fields, datacenter) = (Fields::of(request)?, &request.frontend.options.datacenter);
    if fields.text_or("Datacenter", datacenter)? != *datacenter {
        return Err(invalid("No path to datacenter"));
    }
    let node: String = fields.take("Node")?;
    if node.is_empty() {
        return Err(invalid("Must provide node"));
    }
    Ok((fields, node))
}

/// Consul leaves a check with a definition to an external monitor. Here the leader runs it.
fn decode_check(mut fields: Fields, node: &str) -> Result<Check, Error> {
    let mut check = check::decode(&mut fields, "", "")?;
    let own = fields.text_or("Node", node)?;
    if !own.eq_ignore_ascii_case(node) {
        return Err(invalid(format!(
            "check node {own:?} does not match node {node:?}"
        )));
    }
    check.output = truncated(&fields.take::<String>("Output")?);
    let definition: Fields = fields.take("Definition")?;
    if !definition.is_empty() {
        check.definition = check::definition(definition)?;
    }
    fields.finish(&["ServiceName", "ServiceTags", "Type", "CreateIndex", "ModifyIndex"])?;
    Ok(check)
}

pub(crate) async fn register(request: &Request) -> Result<Response, Error> {
    let (mut fields, node) = decode(request)?;
    let host = Host {
        id: fields.take("ID")?,
        address: fields.take("Address")?,
        tagged_addresses: fields.take("TaggedAddresses")?,
        meta: fields.take("NodeMeta")?,
        is_implicit: false,
    };
    let mut register = Register {
        node,
        host,
        skip_node_update: fields.take("SkipNodeUpdate")?,
        ..Register::default()
    };
    if register.host.address.is_empty() && !register.skip_node_update {
        return Err(invalid("Must provide address if SkipNodeUpdate is not set"));
    }
    if let Some(mut fields) = fields.take::<Option<Fields>>("Service")? {
        register.service = Some(service::decode(&mut fields, "Service")?);
        fields.finish(&["CreateIndex", "ModifyIndex", "ContentHash", "Datacenter"])?;
    }
    for check in fields.checks()? {
        register.checks.push(decode_check(check, &register.node)?);
    }
    // Some clients repeat their token there.
    fields.finish(&["WriteRequest"])?;
    let own = register
        .service
        .as_ref()
        .map(|service| &service.address)
        .filter(|address| !address.is_empty() && !is_local(address));
    let local_host = own.unwrap_or(&register.host.address).clone();
    super::register(request, register, &local_host).await?;
    Ok(request.json(&true))
}

pub(crate) async fn deregister(request: &Request) -> Result<Response, Error> {
    let (mut fields, node) = decode(request)?;
    let deregister = Deregister {
        node,
        service_id: fields.take("ServiceID")?,
        check_id: fields.take("CheckID")?,
    };
    fields.finish(&["Address", "WriteRequest"])?;
    change(request, Command::Deregister(deregister)).await?;
    Ok(request.json(&true))
}
