//! Finds the instance or check that an agent call means. The call names only an ID, which is unique only on its node.

use bytes::Bytes;

use super::Record;
use super::rows::{self, key};
use crate::auth::Access;
use crate::consul::State;
use crate::reserved::Limit;
use crate::rules::list::ListError;

/// The agent that a client would have in Consul.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// The client's own node, or the one that it has named.
    pub node: String,
    /// The client's address, unless it has named a node.
    pub origin: Option<String>,
}

/// What a call names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Id {
    /// An instance.
    Service(String),
    /// A check.
    Check(String),
}

/// What an ID stands for.
#[derive(Clone, Debug, PartialEq)]
pub enum Resolved {
    /// The record that has it.
    Found(Box<Record>),
    /// No node has it.
    Missing,
    /// Only other agents have it.
    Elsewhere,
    /// The client has registered it on several nodes, as a load balancer does.
    Ambiguous,
}

impl Id {
    /// Its part of a link's key.
    pub(super) fn part(&self) -> String {
        match self {
            Id::Service(id) => format!("service/{id}"),
            Id::Check(id) => format!("check/{id}"),
        }
    }
}

impl State<'_> {
    /// Looks among the client's registrations, then on its node, then everywhere. Fails unless the user has `access`
    /// to what it finds.
    pub fn resolve(
        &self,
        agent: &Agent,
        id: &Id,
        access: Access,
        limit: &mut Limit,
    ) -> Result<Resolved, ListError> {
        self.check_user()?;
        let part = id.part();
        let mut own = Vec::new();
        if let Some(origin) = &agent.origin {
            let prefix = key(rows::BY_ORIGIN, &[origin, &part]);
            own = self.links(&prefix, 2, limit, |_| true)?;
            if own.len() > 1 {
                // Another user's instances must not make the ID ambiguous.
                let is_permitted = |name| self.check_key(access, &name).is_ok();
                own = self.links(&prefix, 2, limit, |row| {
                    rows::service_in(row)
                        .map(rows::service_permission)
                        .is_some_and(is_permitted)
                })?;
            }
        }
        if own.len() > 1 {
            return Ok(Resolved::Ambiguous);
        }
        let read = |row: Option<Bytes>| row.map_or(Ok(None), |row| self.record(&row));
        let mut record = read(own.pop())?;
        if let Some(record) = &record
            && self.counter(&record.shared_by_origin(&part))? > 0
        {
            // The call may come from a host whose instance is gone.
            return Ok(Resolved::Ambiguous);
        }
        if record.is_none() {
            record = read(self.row_with(&agent.node, id)?)?;
        }
        if record.is_none() && agent.origin.is_some() {
            // A load balancer may have several addresses. But a host whose instance is gone must not get another's.
            record = read(self.links(&key(rows::BY_ID, &[&part]), 1, limit, |_| true)?.pop())?;
            if let Some(Record { origin, node, .. }) = &record
                && (origin.is_empty() || origin == node || self.counter(&key(rows::SHARED, &[&part]))? > 0)
            {
                return Ok(Resolved::Elsewhere);
            }
        }
        let Some(record) = record else {
            return Ok(Resolved::Missing);
        };
        self.check_key(access, &record.permission_key())?;
        limit.spend(0, record.memory())?;
        Ok(Resolved::Found(record.into()))
    }
}
