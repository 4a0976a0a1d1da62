//! Describes the requests of Consul's clients for the audit log. A session appears as its lease, because its ID is
//! enough to renew or destroy it.

use quorate_kv::consul::catalog::{self, Id};
use quorate_kv::consul::{Op, Query, TxnResult};

use super::Charged;
use crate::gate::audit::{Details, Protocol, Record};
use crate::{Caller, Consul, Error};

pub(super) fn query(consul: &Consul, caller: &Caller, query: &Query) -> Record {
    let is_session = matches!(query, Query::Session(_) | Query::Sessions);
    let operation = Protocol::Consul.read(if is_session { "session/read" } else { "kv/read" });
    consul.audit(operation, caller, |line| match query {
        Query::Key(key) => line.key("get", key),
        Query::Tree(prefix) => line.key("get-tree", prefix),
        Query::Keys { prefix, .. } => line.key("keys", prefix),
        Query::Session(id) => line.lease(id.lease()),
        Query::Sessions => {}
    })
}

/// The writes of single keys are transactions too.
pub(super) fn txn(consul: &Consul, caller: &Caller, ops: &[Op]) -> Record {
    let operation = if ops.iter().any(|op| op.verb.is_write()) {
        Protocol::Consul.logged("kv/write")
    } else {
        Protocol::Consul.read("kv/read")
    };
    consul.audit(operation, caller, |line| {
        for op in ops {
            line.key(op.verb.name(), &op.key);
        }
    })
}

pub(super) fn end_txn(
    mut audit: Record,
    result: Result<Charged<TxnResult>, Error>,
) -> Result<Charged<TxnResult>, Error> {
    audit.note(|line| line.succeeded = result.as_ref().ok().map(|it| it.value.is_ok()));
    audit.end(result)
}

pub(super) fn catalog_query(consul: &Consul, caller: &Caller, query: &catalog::Query) -> Record {
    consul.audit(
        Protocol::Consul.read("catalog/read"),
        caller,
        |line| match query {
            catalog::Query::Service(name) => line.text("service", name),
            catalog::Query::Node(node) => line.text("node", node),
            catalog::Query::Agent(agent) => line.text("node", &agent.node),
            _ => {}
        },
    )
}

pub(super) fn id(line: &mut Details, id: &Id) {
    match id {
        Id::Service(id) => line.text("service_id", id),
        Id::Check(id) => line.text("check_id", id),
    }
}

/// A check's definition and output are left out: they may hold credentials.
pub(super) fn change(consul: &Consul, caller: &Caller, command: &catalog::Command) -> Record {
    let name = match command {
        catalog::Command::Register(_) => "catalog/register",
        catalog::Command::Deregister(_) => "catalog/deregister",
        catalog::Command::Report(_) => "catalog/report",
    };
    consul.audit(Protocol::Consul.logged(name), caller, |line| match command {
        catalog::Command::Register(register) => {
            line.text("node", &register.node);
            if let Some(service) = &register.service {
                line.text("service", &service.name);
                line.text("service_id", &service.id);
            }
            let checks = Vec::from_iter(register.checks.iter().map(|check| &check.id[..]));
            line.text("check_id", &checks.join(","));
        }
        catalog::Command::Deregister(deregister) => {
            line.text("node", &deregister.node);
            line.text("service_id", &deregister.service_id);
            line.text("check_id", &deregister.check_id);
        }
        catalog::Command::Report(report) => {
            let checks = Vec::from_iter(report.updates.iter().map(|update| &update.check_id[..]));
            line.text("check_id", &checks.join(","));
        }
    })
}
