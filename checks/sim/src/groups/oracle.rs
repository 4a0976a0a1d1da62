//! The safety checks. They keep their own record of each group's history, which outlives crashes and deletions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{GroupId, Index, LogId, NodeId, Term};
use quorate_node::PeerMessage;
use quorate_node::groups::{Catalog, Command};
use quorate_raft::{Body, Membership, Message, Raft, RoleKind, invariants};

use super::lifecycle::Slot;
use super::machine::State;
use super::replica::Replica;
use crate::failure::Failure;

#[derive(Default)]
pub(super) struct Oracle {
    /// The catalog after the last command that any host has applied.
    pub catalog: Catalog,
    groups: BTreeMap<GroupId, History>,
}

#[derive(Default)]
struct History {
    /// The hosts of the first creation that the catalog accepted.
    founders: BTreeSet<NodeId>,
    is_removed: bool,
    leaders: BTreeMap<Term, NodeId>,
    /// For whom each replica has voted in each term.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// Each applied entry, with the hash of the state after it.
    applied: Vec<(LogId, u64)>,
    /// The highest commit index, and the configuration there.
    commit: Index,
    config: Membership,
    /// Every replica that has run, with the last committed entry that it held durably.
    held: BTreeMap<NodeId, Index>,
    /// The last replica that has run on each host.
    residents: BTreeMap<NodeId, (NodeId, Life)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Life {
    Needed,
    /// A crash may or may not undo the deletion.
    Deleting,
    Deleted,
}

pub(super) fn violation<T>(group: GroupId, what: String) -> Result<T, Failure> {
    Err(Failure::Correctness(format!("group {group}: {what}")))
}

impl Oracle {
    fn group(&mut self, group: GroupId) -> &mut History {
        self.groups.entry(group).or_default()
    }

    /// The last entry that any replica has applied.
    pub fn last_applied(&self, group: GroupId) -> Index {
        Index(
            self.groups
                .get(&group)
                .map_or(0, |history| history.applied.len() as u64),
        )
    }

    /// Whether a replica of the group has ever run on the host.
    pub fn has_had(&self, host: NodeId, group: GroupId) -> bool {
        self.groups
            .get(&group)
            .is_some_and(|history| history.residents.contains_key(&host))
    }

    /// Checks a core whose effects were just taken.
    pub fn stepped(&mut self, group: GroupId, raft: &Raft) -> Result<(), Failure> {
        invariants::check(raft);
        let (history, id, term) = (self.group(group), raft.id(), raft.term());
        if raft.role() == RoleKind::Leader {
            let first = *history.leaders.entry(term).or_insert(id);
            if first != id {
                return violation(
                    group,
                    format!("replicas {first} and {id} both lead in term {term}"),
                );
            }
        }
        if raft.commit() > history.commit || history.config.voters.is_empty() {
            history.commit = raft.commit();
            history.config.clone_from(raft.log().config_at(raft.commit()));
        }
        let held = history.held.entry(id).or_default();
        *held = raft.commit().min(raft.durable()).max(*held);
        Ok(())
    }

    pub fn sent(
        &mut self,
        group: GroupId,
        id: NodeId,
        to: NodeId,
        message: &PeerMessage,
    ) -> Result<(), Failure> {
        let PeerMessage::Raft(Message { term, body }) = message else {
            return Ok(());
        };
        let candidate = match body {
            Body::VoteResponse { granted: true } => to,
            Body::Vote { .. } => id,
            _ => return Ok(()),
        };
        if *self.group(group).votes.entry((id, *term)).or_insert(candidate) != candidate {
            return violation(group, format!("replica {id} votes twice in term {term}"));
        }
        Ok(())
    }

    /// The node of replica `id` is about to be stepped with a message for `to`.
    pub fn received(&self, group: GroupId, id: NodeId, to: NodeId) -> Result<(), Failure> {
        if to != id {
            return violation(group, format!("replica {id} accepts a message for replica {to}"));
        }
        Ok(())
    }

    /// A replica has applied an entry. Returns whether it is the first to do so.
    pub fn applied(&mut self, group: GroupId, id: NodeId, state: &State) -> Result<bool, Failure> {
        let applied = &mut self.group(group).applied;
        let is_first = state.applied.index.0 == applied.len() as u64 + 1;
        if is_first {
            applied.push((state.applied, state.hash));
        }
        self.loaded(group, id, state).map(|()| is_first)
    }

    /// Compares a state with the history. So a replica that lacks an acknowledged write is noticed at the next
    /// entry, checkpoint or snapshot.
    pub fn loaded(&mut self, group: GroupId, id: NodeId, state: &State) -> Result<(), Failure> {
        let Some(position) = (state.applied.index.0 as usize).checked_sub(1) else {
            return Ok(());
        };
        if self.group(group).applied.get(position) != Some(&(state.applied, state.hash)) {
            return violation(
                group,
                format!("the state of replica {id} differs at {}", state.applied),
            );
        }
        Ok(())
    }

    /// The catalog has accepted a command.
    pub fn catalog_changed(&mut self, command: &Command, catalog: &Catalog) -> Result<(), Failure> {
        self.catalog.clone_from(catalog);
        match command {
            Command::Create { group, hosts } => {
                let (history, hosts) = (self.group(*group), hosts.iter().copied().collect());
                if history.is_removed || !(history.founders.is_empty() || history.founders == hosts) {
                    return violation(*group, format!("it is created a second time, on {hosts:?}"));
                }
                history.founders = hosts;
            }
            Command::Remove(group) => self.group(*group).is_removed = true,
            _ => {}
        }
        Ok(())
    }

    pub fn creating(&mut self, group: GroupId, id: NodeId) -> Result<(), Failure> {
        if self.group(group).held.contains_key(&id) {
            return violation(group, format!("replica {id} is created again, empty"));
        }
        Ok(())
    }

    pub fn replica_started(
        &mut self,
        host: NodeId,
        group: GroupId,
        replica: &Replica,
    ) -> Result<(), Failure> {
        let (history, id, last) = (self.group(group), replica.id, replica.node.raft().last().index);
        if history.residents.insert(host, (id, Life::Needed)) == Some((id, Life::Deleted)) {
            return violation(group, format!("replica {id} has returned after its deletion"));
        }
        let held = *history.held.entry(id).or_default();
        if last < held {
            return violation(
                group,
                format!("replica {id} held entry {held}, and restarts with {last}"),
            );
        }
        self.loaded(group, id, &replica.machine.state)
    }

    /// Checks that the log still has every replica that was not being deleted.
    pub fn host_started(&self, host: NodeId, slots: &BTreeMap<GroupId, Slot>) -> Result<(), Failure> {
        for (group, history) in self.groups.range(GroupId(1)..) {
            if let Some((id, Life::Needed)) = history.residents.get(&host)
                && slots.get(group).is_none_or(|slot| slot.id != *id)
            {
                return violation(*group, format!("host {host} has lost replica {id}"));
            }
        }
        Ok(())
    }

    pub fn deleting(&mut self, host: NodeId, group: GroupId, id: NodeId) -> Result<(), Failure> {
        let history = self.group(group);
        if !history.is_removed && history.config.is_voter(id) {
            return violation(group, format!("replica {id} is deleted while it is a voter"));
        }
        history.residents.insert(host, (id, Life::Deleting));
        Ok(())
    }

    /// The removal from the log is durable.
    pub fn replica_deleted(&mut self, host: NodeId, group: GroupId) {
        let resident = self.group(group).residents.get_mut(&host);
        resident.expect("its deletion was begun").1 = Life::Deleted;
    }
}
