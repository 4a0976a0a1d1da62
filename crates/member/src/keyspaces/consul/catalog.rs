//! The requests for Consul's catalog. A caller's token is `USER:PASSWORD`, as for keys.

use std::hash::BuildHasher;
use std::sync::Arc;

use quorate_env::RandomState;
use quorate_kv::consul::State;
use quorate_kv::consul::catalog::{
    Agent, Check, Command, Extension, FEATURE_LEVEL, HOST_CHECKS_LEVEL, HOSTS_LEVEL, Id, Kind, Listing,
    Probe, Proposal, Query, Register, Rejection, Report, Resolved, Status, Update, truncated,
};
use quorate_kv::reserved::Limit;
use quorate_kv::{Access, Detail, Requester};

use super::reads::{as_user, read_as, read_consul};
use super::{Charged, QueryOptions, RESPONSE_COPIES, audit, checks};
use crate::gate::audit::Protocol;
use crate::gate::caller::ANONYMOUS;
use crate::gate::permit::Permit;
use crate::store::output::Kept;
use crate::{Caller, Code, Consul, Error};

/// Monitored checks may take this fraction of the memory limit.
const MEMORY_SHARE: usize = 16;

impl Consul {
    /// The memory for the checks of listed instances. Those of removed ones get as much again.
    pub(super) fn max_monitored_bytes(&self) -> usize {
        self.gate.budget.limit().bytes() / MEMORY_SHARE
    }

    /// Whether all members know the rules of [`HOSTS_LEVEL`].
    pub fn knows_hosts(&self) -> bool {
        self.cluster.has_level(HOSTS_LEVEL)
    }

    /// The same for `HOST_CHECKS_LEVEL`.
    pub fn knows_host_checks(&self) -> bool {
        self.cluster.has_level(HOST_CHECKS_LEVEL)
    }

    /// Like [`consul_query`](Consul::consul_query), for the catalog.
    ///
    /// # Errors
    /// As for that method.
    pub async fn catalog_query(
        &self,
        caller: &Caller,
        query: Query,
        options: QueryOptions,
    ) -> Result<Charged<Listing>, Error> {
        let audit = audit::catalog_query(self, caller, &query);
        let (rows, query) = ((query.index_row(), false), Arc::new(query));
        let read = move |state: State<'_>, known, limit: &mut Limit| state.catalog(&query, known, limit);
        let request = self.read_blocking(caller, rows, options, read, |listing| listing.index, |_, _| ());
        audit
            .around_with(request, |line, found| line.value("index", found.value.index))
            .await
    }

    /// The records of an agent, with the latest outputs of their checks.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn agent_checks(&self, caller: &Caller, agent: Agent) -> Result<Charged<Listing>, Error> {
        let mut found = self
            .catalog_query(caller, Query::Agent(agent), QueryOptions::default())
            .await?;
        let permit = self.gate.admit(caller).await?;
        checks::refresh_outputs(self, permit, &mut found.value, &mut found.memory).await?;
        Ok(found)
    }

    /// The instances of a service in this member's state, for DNS, which has no users. Unless the index
    /// exceeds `known`, the result has nothing else.
    ///
    /// # Errors
    /// If this member does not have the cluster's state.
    pub async fn public_instances(&self, service: String, known: u64) -> Result<Charged<Listing>, Error> {
        let (permit, query) = (
            self.gate.admit_read(&ANONYMOUS, true).await?,
            Query::Service(service),
        );
        let read = move |state: State<'_>, limit: &mut Limit| state.public_catalog(&query, known, limit);
        read_as(permit, None, true, 2, &read).await
    }

    /// Finds the instance or check that an agent call means.
    ///
    /// # Errors
    /// See [`Error`]. The caller must have `access` to what is found.
    pub async fn resolve_in_catalog(
        &self,
        caller: &Caller,
        agent: Agent,
        id: Id,
        access: Access,
    ) -> Result<Resolved, Error> {
        let audit = self.audit(Protocol::Consul.read("catalog/find"), caller, |line| {
            audit::id(line, &id)
        });
        let request = async move {
            let read = move |state: State<'_>, limit: &mut Limit| state.resolve(&agent, &id, access, limit);
            let (found, _) =
                read_consul(self.gate.admit(caller).await?, false, RESPONSE_COPIES, read).await?;
            Ok(found.value)
        };
        audit.around(request).await
    }

    /// Changes the catalog.
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::OutcomeUnknown`] the command may have been executed.
    pub async fn change_catalog(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<Result<(), Rejection>, Error> {
        let wanted = Extension {
            may_move: true,
            is_single_host: true,
            ..Extension::default()
        };
        self.change(caller, command, wanted).await
    }

    /// Registers for a client whose address may be a load balancer's. Another instance with the same ID is then
    /// replaced only if it does not pass its probe, since it may be another host's.
    ///
    /// # Errors
    /// As for [`change_catalog`](Consul::change_catalog).
    pub async fn register_for_address(
        &self,
        caller: &Caller,
        register: Register,
    ) -> Result<Result<(), Rejection>, Error> {
        let probes = |checks: &[Check]| {
            Vec::from_iter(checks.iter().filter_map(|check| check.definition.probe.clone()))
        };
        let (own, mut may_move) = (probes(&register.checks), true);
        if let Some(service) = register
            .service
            .as_ref()
            .filter(|service| service.id != service.name)
            && !register.origin.is_empty()
            && !own.is_empty()
        {
            let agent = Agent {
                node: register.node.clone(),
                origin: Some(register.origin.clone()),
            };
            // The registration itself reports a missing permission.
            let found = match self
                .resolve_in_catalog(caller, agent, Id::Service(service.id.clone()), Access::Write)
                .await
            {
                Err(error) if error.code() == Code::PermissionDenied => Resolved::Missing,
                found => found?,
            };
            if let Resolved::Found(old) = found
                && old.origin == register.origin
                && !old.node.eq_ignore_ascii_case(&register.node)
                && let Some(probe) = probes(&old.checks).into_iter().next()
            {
                may_move = !checks::passes(self, probe).await;
            }
        }
        let wanted = Extension {
            may_move,
            ..Extension::default()
        };
        self.change(caller, Command::Register(register.into()), wanted)
            .await
    }

    async fn change(
        &self,
        caller: &Caller,
        command: Command,
        wanted: Extension,
    ) -> Result<Result<(), Rejection>, Error> {
        let mut audit = audit::change(self, caller, &command);
        let result = self
            .propose_change(caller, command, wanted)
            .await
            .map(|(outcome, revision)| {
                audit.note(|line| (line.succeeded, line.revision) = (Some(outcome.is_ok()), Some(revision)));
                outcome
            });
        audit.end(result)
    }

    /// The entry gets those of the `wanted` rules that all members know.
    async fn propose_change(
        &self,
        caller: &Caller,
        mut command: Command,
        wanted: Extension,
    ) -> Result<(Result<(), Rejection>, i64), Error> {
        let permit = self.gate.admit(caller).await?;
        let is_grpc = |check: &Check| check.definition.probe.as_ref().is_some_and(Probe::is_grpc);
        let (subject, level) = match &command {
            Command::Register(register) if register.checks.iter().any(is_grpc) => {
                ("gRPC checks", HOSTS_LEVEL)
            }
            _ => ("services", FEATURE_LEVEL),
        };
        let has_level = || permit.store().handle.feature_level() >= level;
        if !has_level() {
            permit.store().sync().await?;
        }
        if !has_level() {
            let message = format!("{subject} can be registered only after 'quorate upgrade finalize'");
            return Err(Error::Refused {
                code: Code::FailedPrecondition,
                message,
            });
        }
        let mut extension = Extension {
            knows_host_checks: self.knows_host_checks(),
            ..Extension::default()
        };
        match &mut command {
            Command::Register(register) => {
                extension.knows_hosts = self.knows_hosts();
                extension.may_move = extension.knows_hosts && wanted.may_move;
                extension.is_single_host = extension.knows_host_checks && wanted.is_single_host;
                register.max_monitored_bytes = self.max_monitored_bytes() as u64;
                // A leader of an earlier version would not apply the minimum.
                if register.origin.is_empty() && !self.knows_hosts() {
                    for Check { definition, .. } in &mut register.checks {
                        definition.deregister_ms = checks::external_deregister_ms(definition);
                    }
                }
            }
            // Only the leader's own reports need no permission.
            Command::Report(report) => report.term = 0,
            Command::Deregister(_) => {}
        }
        let write = |who: Option<Requester>| async {
            self.gate.auth.state().check_user(who.as_ref())?;
            if command.takes_space() {
                self.gate.check_room()?;
            }
            self.gate.pace_write().await;
            propose(permit, who, command.clone(), extension).await
        };
        Ok(as_user(permit, write).await?.0)
    }

    /// Restarts the TTL of a check and sets its status. Only a change of status goes through the log. A check of
    /// another kind counts as missing.
    ///
    /// # Errors
    /// As for [`change_catalog`](Consul::change_catalog).
    pub async fn report_check(
        &self,
        caller: &Caller,
        agent: Agent,
        id: &str,
        status: Status,
        output: &str,
    ) -> Result<Resolved, Error> {
        // This read confirms the leader, so any later one restarts the TTL after the call has begun.
        let resolved = self
            .resolve_in_catalog(caller, agent, Id::Check(id.to_owned()), Access::Write)
            .await?;
        let Resolved::Found(record) = &resolved else {
            return Ok(resolved);
        };
        let Some(check) = record
            .check(id)
            .filter(|check| check.definition.kind() == Kind::Ttl)
        else {
            return Ok(Resolved::Missing);
        };
        let update = Update {
            row: record.row(),
            check_id: id.to_owned(),
            status: status.into(),
            output: truncated(output),
            ..Update::default()
        };
        if check.status() == status && checks::renew(self, self.gate.admit(caller).await?, &update).await? {
            return Ok(resolved);
        }
        let report = Command::Report(Report {
            term: 0,
            updates: vec![update],
        });
        Ok(self
            .change_catalog(caller, report)
            .await?
            .map_or(Resolved::Missing, |()| resolved))
    }
}

/// Returns the outcome, and the store's revision afterward.
pub(super) async fn propose(
    permit: Permit<'_>,
    who: Option<Requester>,
    command: Command,
    extension: Extension,
) -> Result<(Result<(), Rejection>, i64), Error> {
    let entry = Proposal {
        id: RandomState::default().hash_one(0),
        command: Some(command),
    }
    .to_entry(who.as_ref(), extension);
    match permit.propose_detailed(entry, |_, _| ()).await? {
        (applied, Some(Kept::Small(Detail::Catalog(outcome)))) => Ok((outcome, applied.revision)),
        _ => Err(Error::mismatched_response()),
    }
}
