//! The safety checks. They keep their own record of each group's history, which outlives crashes and deletions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{GroupId, Index, LogId, NodeId, Term};
use quorate_node::PeerMessage;
use quorate_node::groups::{Catalog, Command, Recovery};
use quorate_raft::{Body, Membership, Message, Raft, RoleKind, invariants};

use super::lifecycle::Slot;
use super::machine::State;
use super::replica::Replica;
use crate::failure::Failure;

#[derive(Default)]
pub(super) struct Oracle {
    /// The catalog after the last command that any host has applied.
    pub catalog: Catalog,
    /// The group that is being recovered, and the last entry that it must keep.
    pub recovering: Option<(GroupId, Index)>,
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
    /// For each learner, an entry from before it was added; and the last entry that each replica has applied.
    added_after: BTreeMap<NodeId, Index>,
    reached: BTreeMap<NodeId, Index>,
    /// The recovery that the catalog has decided, and the one that has taken effect.
    decided: Option<Recovery>,
    recovery: Option<Recovery>,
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

    pub fn is_recovering(&self, group: GroupId) -> bool {
        self.recovering.is_some_and(|recovering| recovering.0 == group)
    }

    fn is_abandoned(&mut self, group: GroupId, id: NodeId) -> bool {
        self.group(group)
            .recovery
            .is_some_and(|recovery| recovery.abandons(id))
    }

    /// Continues a group's history from the source of its recovery, once that has rewritten its log.
    fn follow_recovery(&mut self, group: GroupId, raft: &Raft) -> Result<(), Failure> {
        let needed = self.recovering.map_or(Index::ZERO, |recovering| recovering.1);
        let history = self.group(group);
        let Some(recovery) = history
            .decided
            .take_if(|recovery| recovery.precedes(raft.config()))
        else {
            return Ok(());
        };
        let log = raft.log();
        history
            .applied
            .retain(|(at, _)| at.index < log.first() || (at.index < log.last_index() && log.contains(*at)));
        (history.recovery, history.commit, history.config) =
            (Some(recovery), raft.commit(), raft.config().clone());
        history.leaders.clear();
        if self.last_applied(group) < needed {
            return violation(group, format!("its recovery has lost entry {needed}"));
        }
        Ok(())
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
        if self.is_abandoned(group, raft.id()) {
            return Ok(());
        }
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
            let config = raft.log().config_at(raft.commit());
            for learner in config.learners.keys() {
                history.added_after.entry(*learner).or_insert(history.commit);
            }
            for voter in config.voters.difference(&history.config.voters) {
                if history.reached.get(voter) < history.added_after.get(voter) {
                    return violation(
                        group,
                        format!("replica {voter} votes before it has applied the log"),
                    );
                }
            }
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
    pub fn received(
        &mut self,
        group: GroupId,
        id: NodeId,
        (from, to): (NodeId, NodeId),
    ) -> Result<(), Failure> {
        if self.is_abandoned(group, from) && !self.is_abandoned(group, id) {
            return violation(
                group,
                format!("replica {id} accepts a message of the abandoned replica {from}"),
            );
        }
        if to != id {
            return violation(group, format!("replica {id} accepts a message for replica {to}"));
        }
        Ok(())
    }

    /// A replica has applied an entry. Returns whether it is the first to do so.
    pub fn applied(&mut self, group: GroupId, id: NodeId, state: &State) -> Result<bool, Failure> {
        if self.is_abandoned(group, id) {
            return Ok(false);
        }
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
        let reached = self.group(group).reached.entry(id).or_default();
        *reached = state.applied.index.max(*reached);
        let Some(position) = (state.applied.index.0 as usize)
            .checked_sub(1)
            .filter(|_| !self.is_abandoned(group, id))
        else {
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
            Command::Recover { group, .. } => {
                self.group(*group).decided = catalog.placement(*group).expect("it was accepted").recovery()
            }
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
        self.follow_recovery(group, replica.node.raft())?;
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
