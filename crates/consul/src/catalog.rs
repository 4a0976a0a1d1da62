//! Service discovery over HTTP.
//!
//! | Module | Job |
//! | --- | --- |
//! | `agent` | The calls that Consul's clients make to their local agent |
//! | `host` | Which host a client speaks for |
//! | `external` | `catalog/register` and `catalog/deregister`, which name their node |
//! | `reads` | The catalog and health queries |
//! | `fields`, `service`, `check` | Decoding |
//! | `json` | Encoding |

pub(crate) mod agent;
mod check;
pub(crate) mod external;
mod fields;
mod host;
pub(crate) mod json;
pub(crate) mod reads;
mod service;

use quorate_kv::consul::catalog::{Check, Command, NODE_MAINTENANCE, Register};

use crate::error::{Error, bad_request};
use crate::probe;
use crate::request::Request;

/// Registers, if this member would be allowed to run the checks. They take `local_host` for `localhost`.
async fn register(request: &Request, mut register: Register, local_host: &str) -> Result<(), Error> {
    // Another service's check with such an ID would prevent the maintenance.
    for Check { id, service_id, .. } in &register.checks {
        let is_reserved = id == NODE_MAINTENANCE || id.starts_with("_service_maintenance:");
        if is_reserved && *id != check::maintenance(service_id.clone(), None).id {
            return Err(bad_request(format!("Invalid check: the ID {id:?} is reserved")));
        }
    }
    for probe in register
        .checks
        .iter_mut()
        .filter_map(|check| check.definition.probe.as_mut())
    {
        local_host.clone_into(&mut probe.local_host);
        if let Err(error) = probe::validate(probe, &request.frontend.options.check_networks) {
            // Only users may learn about the list.
            request.handle().consul_nodes(&request.caller).await?;
            return Err(bad_request(format!("Invalid check: {error}")));
        }
    }
    if request.forwarded_for.is_some() {
        return change(request, Command::Register(register.into())).await;
    }
    Ok(request
        .handle()
        .register_for_address(&request.caller, register)
        .await??)
}

async fn change(request: &Request, command: Command) -> Result<(), Error> {
    Ok(request
        .handle()
        .change_catalog(&request.caller, command)
        .await??)
}

/// The last part of a path, which must not be empty.
fn argument(bytes: &[u8], what: &str) -> Result<String, Error> {
    if bytes.is_empty() {
        return Err(bad_request(format!("Missing {what}")));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// A boolean as Go parses it.
fn boolean(text: &[u8]) -> Option<bool> {
    match text {
        b"1" | b"t" | b"T" | b"true" | b"True" | b"TRUE" => Some(true),
        b"0" | b"f" | b"F" | b"false" | b"False" | b"FALSE" => Some(false),
        _ => None,
    }
}
