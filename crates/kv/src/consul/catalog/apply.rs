//! The rules of the catalog's commands. The limits are among them: changing one would make members diverge.

use bytes::Bytes;
use prost::Message;
use quorate_base::LogId;

use super::command::Extension;
use super::draft::{Draft, Rows};
use super::rows::{self, key, named};
use super::{
    Check, Command, Deregister, Id, Kind, NODE_MAINTENANCE, Proposal, Record, Register, Rejection, Report,
    Service, Status, Update,
};
use crate::auth::Access;
use crate::command::Applied;
use crate::consul::State;
use crate::error::Error;
use crate::reserved::applied;
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::types::AlarmKind;

const MAX_NAME_BYTES: usize = 512;
const MAX_CHECKS: usize = 64;
const MAX_TAGS: usize = 256;
const MAX_RECORD_BYTES: usize = 128 << 10;
/// One command may remove a node with all its instances, or raise all their indexes.
const MAX_NODE_BYTES: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Failed(#[from] Error),
}

impl Kv {
    /// Takes the rejection of the last command of the catalog, if it had one.
    pub fn take_catalog_rejection(&mut self) -> Option<Rejection> {
        self.catalog_rejection.take()
    }

    pub(crate) fn apply_catalog(&mut self, at: LogId, entry: &Bytes) -> Result<Applied, Error> {
        self.catalog_rejection = None;
        let (who, command, extension) =
            Proposal::from_extended_entry(entry).map_err(|error| Error::Malformed(error.to_string()))?;
        if self.has_alarm(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        if command.takes_space() && self.has_alarm(AlarmKind::NoSpace) {
            return Err(Error::NoSpace);
        }
        match plan(self.consul(who.as_ref()), at, command, extension) {
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Rejected(rejection)) => self.catalog_rejection = Some(rejection),
            Ok(rows) if rows.is_empty() => {}
            Ok(_) if self.reserved_space_is_occupied()? => self.catalog_rejection = Some(Rejection::Occupied),
            Ok(rows) => {
                let mut writes = Writes::begin(self, 0);
                writes.reserve()?;
                for (row, value) in rows {
                    match value {
                        Some(value) => writes.put_row(row, value, 0)?,
                        None if writes.latest(&row)?.is_some_and(|latest| !latest.is_tombstone()) => {
                            writes.delete(row)?
                        }
                        None => {}
                    }
                }
                writes.end();
            }
        }
        Ok(applied(self.revision(), None))
    }
}

fn plan(state: State<'_>, at: LogId, command: Command, extension: Extension) -> Result<Rows, Stop> {
    if !matches!(command, Command::Report(Report { term: 1.., .. })) {
        state.check_user()?;
    }
    let mut draft = Draft::begin(state);
    match command {
        Command::Register(register) => return draft.register(*register, extension),
        Command::Deregister(deregister) => {
            draft.deregister(deregister)?;
            if extension.knows_host_checks {
                let counters = draft.ended_ambiguities()?;
                let mut rows = draft.finish()?.0;
                rows.extend(counters.into_iter().map(|counter| (counter, None)));
                return Ok(rows);
            }
        }
        Command::Report(Report { term: 0, updates }) => updates
            .into_iter()
            .try_for_each(|update| draft.heartbeat(update))?,
        Command::Report(Report { term, updates }) if term == at.term.0 => {
            updates.into_iter().try_for_each(|update| draft.report(update))?
        }
        Command::Report(_) => {}
    }
    Ok(draft.finish()?.0)
}

fn check_limit(count: usize, max: usize, what: &'static str) -> Result<(), Rejection> {
    (count <= max).then_some(()).ok_or(Rejection::TooLarge(max, what))
}

fn check_names(register: &Register) -> Result<(), Rejection> {
    let service = register
        .service
        .iter()
        .flat_map(|service| [&service.id, &service.name]);
    let mut names = service
        .chain([&register.node])
        .chain(register.checks.iter().map(|check| &check.id));
    let are_valid =
        names.all(|name| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control));
    are_valid
        .then_some(())
        .ok_or(Rejection::InvalidName(MAX_NAME_BYTES))
}

/// A check of an instance that has moved. A probe's last result was about the former address.
fn moved_to(node: &str, mut check: Check) -> Check {
    if let Some(probe) = &mut check.definition.probe {
        node.clone_into(&mut probe.local_host);
        (check.status, check.output) = (Status::Critical.into(), String::new());
    }
    // This ends a removal.
    check.status = check.status().into();
    check
}

impl Draft<'_> {
    /// A record, unless it exists and the user may not change it.
    fn writable(&mut self, row: &Bytes) -> Result<&mut Option<Record>, Error> {
        let state = self.state;
        let entry = self.entry(row)?;
        entry
            .iter()
            .try_for_each(|record| state.check_key(Access::Write, &record.permission_key()))?;
        Ok(entry)
    }

    fn register(mut self, mut register: Register, extension: Extension) -> Result<Rows, Stop> {
        check_names(&register)?;
        check_limit(register.checks.len(), MAX_CHECKS, "checks")?;
        let node = self.put_node(&register)?;
        let (state, revision) = (self.state, self.revision);
        let is_from_host = extension.knows_hosts && !register.origin.is_empty();
        let is_hosts_node =
            extension.knows_hosts && (!is_from_host || register.origin.eq_ignore_ascii_case(&node));
        if let Some(service) = register.service {
            check_limit(service.tags.len(), MAX_TAGS, "tags")?;
            if is_from_host && extension.may_move {
                let moved = self.take_moved(&register.origin, &node, &service)?;
                let kept = moved.into_iter().filter(|old| {
                    let is_maintenance = old.definition.kind() == Kind::Maintenance;
                    (is_maintenance || !register.replace_checks)
                        && register.checks.iter().all(|new| new.id != old.id)
                });
                let kept = Vec::from_iter(kept.map(|check| moved_to(&node, check)));
                register.checks.extend(kept);
            }
            let becomes_covered = is_from_host && self.cover_node(&register.origin, &node)?;
            let instance = self.put_instance(&node, service)?;
            if becomes_covered {
                instance.modify_index = revision;
            }
            if is_from_host && instance.origin != register.origin {
                // The checks of its former host end for it, and those of the new one begin.
                if state.checks_of_host(&instance.origin, &node)?
                    != state.checks_of_host(&register.origin, &node)?
                {
                    instance.modify_index = revision;
                }
            }
            // A catalog call leaves the instance to the client that registered it.
            if !register.origin.is_empty() {
                instance.origin.clone_from(&register.origin);
            }
            if register.replace_checks {
                instance
                    .checks
                    .retain(|old| register.checks.iter().any(|new| new.id == old.id));
            }
        }
        if !register.origin.is_empty()
            && register.checks.iter().any(|check| check.service_id.is_empty())
            && let Some(node) = self.entry(&named(rows::NODES, &node))?
        {
            node.origin.clone_from(&register.origin);
        }
        for check in register.checks {
            let covers_host =
                is_hosts_node && check.id == NODE_MAINTENANCE && check.definition.kind() == Kind::Maintenance;
            if extension.knows_host_checks && is_from_host && is_hosts_node && check.is_of_host() {
                self.cover_host(&register.origin, extension.is_single_host)?;
            }
            self.put_check(&node, check, covers_host)?;
        }
        for record in self.records() {
            check_limit(record.checks.len(), MAX_CHECKS, "checks")?;
            let outputs: usize = record.checks.iter().map(|check| check.output.len()).sum();
            check_limit(
                record.encoded_len() - outputs,
                MAX_RECORD_BYTES,
                "bytes with all checks",
            )?;
        }
        let (rows, risen) = self.finish()?;
        let risen = |row| risen.get(&row).map_or(0, |count| count.unsigned_abs());
        check_limit(
            risen(named(rows::NODE_BYTES, &node)) as usize,
            MAX_NODE_BYTES,
            "bytes on one node",
        )?;
        if risen(key(rows::MONITORED_BYTES, &[])) > register.max_monitored_bytes {
            return Err(Rejection::NoMemory.into());
        }
        Ok(rows)
    }

    /// Returns the name as it was first written.
    fn put_node(&mut self, register: &Register) -> Result<String, Error> {
        let (state, revision) = (self.state, self.revision);
        let node = self
            .entry(&named(rows::NODES, &register.node))?
            .get_or_insert_with(|| Record {
                node: register.node.clone(),
                create_index: revision,
                ..Record::default()
            });
        if node
            .host
            .as_ref()
            .is_none_or(|host| !register.skip_node_update && *host != register.host)
        {
            // An implicit node says no more than its own name.
            if node.host.is_some() || !register.host.is_implicit {
                state.check_key(Access::Write, &node.permission_key())?;
            }
            (node.host, node.modify_index) = (Some(register.host.clone()), revision);
        }
        Ok(node.node.clone())
    }

    fn put_instance(&mut self, node: &str, service: Service) -> Result<&mut Record, Error> {
        self.state
            .check_key(Access::Write, &rows::service_permission(&service.name))?;
        // With another name, the instance moves to another row.
        let existing = match self.row_with(node, &Id::Service(service.id.clone()))? {
            Some(row) => self.writable(&row)?.take(),
            None => None,
        };
        let mut instance = existing.unwrap_or(Record {
            node: node.to_owned(),
            create_index: self.revision,
            ..Record::default()
        });
        instance.reinstate(self.revision);
        if instance.service.as_ref() != Some(&service) {
            // Checks are shown with the name and tags of their service.
            if instance
                .service
                .as_ref()
                .is_some_and(|old| (&old.name, &old.tags) != (&service.name, &service.tags))
            {
                instance
                    .checks
                    .iter_mut()
                    .for_each(|check| check.modify_index = self.revision);
            }
            (instance.service, instance.modify_index) = (Some(service), self.revision);
        }
        Ok(self.entry(&instance.row())?.insert(instance))
    }

    fn put_check(&mut self, node: &str, mut check: Check, covers_host: bool) -> Result<(), Stop> {
        let revision = self.revision;
        (check.create_index, check.modify_index) = (revision, revision);
        check.epoch = if check.is_monitored() || covers_host {
            revision
        } else {
            0
        };
        if let Some(row) = self.row_with(node, &Id::Service(check.service_id.clone()))?
            && let Some(instance) = self.entry(&row)?
        {
            instance.reinstate(revision);
        }
        if let Some(old) = self.take_check(node, &check.id)? {
            if check.is_monitored() && old.is_monitored() {
                (check.status, check.output) = (old.status, old.output.clone());
            }
            check.create_index = old.create_index;
            let unchanged = Check {
                modify_index: old.modify_index,
                ..check.clone()
            };
            if (check.epoch == 0) == (old.epoch == 0)
                && unchanged
                    == (Check {
                        epoch: check.epoch,
                        ..old
                    })
            {
                check = unchanged;
            }
        }
        let row = if check.service_id.is_empty() {
            Some(named(rows::NODES, node))
        } else {
            self.row_with(node, &Id::Service(check.service_id.clone()))?
        };
        let unknown = || Rejection::UnknownService(node.to_owned());
        let checks = &mut self
            .writable(&row.ok_or_else(unknown)?)?
            .as_mut()
            .ok_or_else(unknown)?
            .checks;
        checks.insert(checks.partition_point(|other| other.id < check.id), check);
        Ok(())
    }

    fn take_check(&mut self, node: &str, id: &str) -> Result<Option<Check>, Error> {
        let Some(row) = self.row_with(node, &Id::Check(id.to_owned()))? else {
            return Ok(None);
        };
        let owner = self.writable(&row)?;
        let taken = owner
            .as_mut()
            .and_then(|owner| owner.checks.extract_if(.., |check| check.id == id).next());
        // Without this check, a removed instance would return although it has not responded.
        if taken.as_ref().is_some_and(|check| check.removed_at().is_some()) {
            *owner = None;
            return Ok(None);
        }
        Ok(taken)
    }

    fn deregister(
        &mut self,
        Deregister {
            node,
            service_id,
            check_id,
        }: Deregister,
    ) -> Result<(), Error> {
        if !service_id.is_empty() {
            if let Some(row) = self.row_with(&node, &Id::Service(service_id))? {
                *self.writable(&row)? = None;
            }
        } else if !check_id.is_empty() {
            self.take_check(&node, &check_id)?;
        } else if self.writable(&named(rows::NODES, &node))?.take().is_some() {
            for row in self.instances_on(&node)? {
                *self.entry(&row)? = None;
            }
        }
        Ok(())
    }

    /// A new epoch voids an expiry that the leader has proposed meanwhile.
    fn heartbeat(&mut self, update: Update) -> Result<(), Stop> {
        let revision = self.revision;
        let mut checks = self
            .writable(&update.row)?
            .iter_mut()
            .flat_map(|record| &mut record.checks);
        let check = checks.find(|check| check.id == update.check_id && check.definition.kind() == Kind::Ttl);
        let check = check.ok_or(Rejection::NoTtl(update.check_id))?;
        check.epoch = revision;
        if check.status != update.status {
            (check.status, check.output, check.modify_index) = (update.status, update.output, revision);
        }
        Ok(())
    }

    fn report(&mut self, update: Update) -> Result<(), Error> {
        let revision = self.revision;
        let entry = self.entry(&update.row)?;
        let mut checks = entry.iter_mut().flat_map(|record| &mut record.checks);
        let Some(check) = checks.find(|check| (&check.id, check.epoch) == (&update.check_id, update.epoch))
        else {
            return Ok(());
        };
        if update.deregister {
            entry.take_if(|record| record.service.is_some());
        } else if (check.status, &check.output) != (update.status, &update.output) {
            // A removal keeps the epoch, which thus tells since when the instance has been silent.
            if check.status != update.status && update.status >= 0 {
                check.epoch = revision;
            }
            (check.status, check.output, check.modify_index) = (update.status, update.output, revision);
        }
        Ok(())
    }
}
