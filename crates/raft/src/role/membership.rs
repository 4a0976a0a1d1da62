//! Membership changes, the leader's side (§4): learners that catch up first (§4.2.1), joint consensus (§4.3),
//! and leaders that step down because they left (§4.2.2).
//!
//! | step | when |
//! | --- | --- |
//! | judge the change | an entry of the own term is committed, no other change is under way (§4.1) |
//! | append C_old,new, in force at once | the voters change; otherwise the new configuration itself |
//! | append C_new | C_old,new is committed, by both majorities |
//! | answer; step down if no voter | C_new is committed |
//!
//! A later leader that finds C_old,new in its log finishes the change once its own no-op is committed.

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId};
use quorate_marks::reached;

use crate::config::{Change, Membership, Promote};
use crate::core::Core;
use crate::effects::{ChangeEnd, ChangeRefused, Placed};
use crate::note::NoteKind;
use crate::progress::{Pace, Progress};
use crate::quorum;
use crate::role::Leader;

/// A member that left still gets messages for this many quorum checks, so that it learns of its removal.
const LEAVING_CHECKS: u8 = 2;

/// What a leader knows of membership changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Changing {
    /// The request that waits for the change under way.
    token: Option<u64>,
    /// The end of the log at the last two quorum checks. A peer that has the older one lags by less than two
    /// election timeouts.
    log_ends: (Index, Index),
    /// Members that left, with the number of quorum checks since.
    leaving: BTreeMap<NodeId, u8>,
}

impl Changing {
    /// No change is under way. `noop` is the leader's first entry.
    pub fn new(noop: Index) -> Changing {
        Changing {
            token: None,
            log_ends: (noop, noop),
            leaving: BTreeMap::new(),
        }
    }

    /// Leadership ends. The next leader may finish the change or not.
    pub fn abandon(&mut self, core: &mut Core) {
        if let Some(token) = self.token.take() {
            reached!("raft.change.unknown_end");
            core.out.changed.push((token, ChangeEnd::Unknown));
        }
    }

    /// Whether this former member still gets messages.
    pub fn is_leaving(&self, id: NodeId) -> bool {
        self.leaving.contains_key(&id)
    }
}

impl Leader {
    /// Begins a change, or refuses it.
    pub fn on_reconfigure(&mut self, core: &mut Core, token: u64, changes: &[Change], force: bool) {
        // The previous change may be committed since the effects were last taken. Then it is over, and its
        // request is answered first.
        self.flush_membership(core);
        match self.judge(core, changes, force) {
            Ok(to) => {
                assert!(
                    self.change.token.is_none(),
                    "one who asked for a change is answered before the next one begins"
                );
                self.change.token = Some(token);
                let next = core.log.config().towards(&to);
                self.append_config(core, next);
            }
            Err(why) => {
                reached!("raft.change.bad", matches!(why, ChangeRefused::Bad(_)));
                core.note(None, NoteKind::ChangeRefused(why));
                core.out.changed.push((token, ChangeEnd::Refused(why)));
            }
        }
    }

    /// The configuration that these changes lead to, if they may begin now.
    fn judge(&self, core: &Core, changes: &[Change], force: bool) -> Result<Membership, ChangeRefused> {
        // A leader that must step down leaves the change to its successor. Otherwise it might never step
        // down.
        if self.handover.is_under_way() || self.must_go(core) {
            reached!("raft.change.transferring", self.handover.is_under_way());
            reached!("raft.change.leader_must_go", self.must_go(core));
            return Err(ChangeRefused::Transferring);
        }
        let config = core.log.config();
        // Two changes at once, or one before the own-term commit, could have disjoint majorities (§4.1, and
        // Ongaro's correction of 2015).
        if config.is_joint() || core.log.config_index() > core.commit || core.own_term_commit().is_none() {
            reached!("raft.change.while_joint", config.is_joint());
            reached!(
                "raft.change.while_uncommitted",
                core.log.config_index() > core.commit
            );
            reached!(
                "raft.change.before_own_term_commit",
                core.own_term_commit().is_none()
            );
            return Err(ChangeRefused::Pending);
        }
        let to = config.after(changes).map_err(ChangeRefused::Bad)?;
        reached!("raft.change.forced", force && to.voters != config.voters);
        let keeps_witness = to.witness_id() == config.witness_id();
        if force || (to.voters == config.voters && keeps_witness) {
            return Ok(to);
        }
        let mut promoted = to.voters.difference(&config.voters);
        if let Some(id) = promoted.find(|id| !self.has_caught_up(**id)) {
            reached!("raft.change.not_caught_up");
            return Err(ChangeRefused::NotCaughtUp(*id));
        }
        let alive = |id| id == core.id || self.peers.get(&id).is_some_and(Progress::is_alive);
        let is_covered = keeps_witness && self.reached(&to, |id| u64::from(alive(id))) == 1;
        // A member counts as alive for a while after it has failed, but a cover shows that it is missed.
        let needs_cover = !keeps_witness && self.cover.is_some() && to.voters.len().is_multiple_of(2);
        if needs_cover || (!quorum::has_quorum(&to, alive) && !is_covered) {
            reached!("raft.change.would_lose_quorum");
            return Err(ChangeRefused::WouldLoseQuorum);
        }
        Ok(to)
    }

    /// Whether a peer lags by less than two election timeouts, so that its last round of catching up took no
    /// longer than an election may (§4.2.1).
    pub fn has_caught_up(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| {
            peer.is_alive()
                && matches!(peer.pace, Pace::Replicate { .. })
                && peer.matched >= self.change.log_ends.0
        })
    }

    /// Appends a configuration, which is in force from that moment on (§4.1).
    fn append_config(&mut self, core: &mut Core, config: Membership) {
        if config.witness_id() != core.log.config().witness_id() {
            self.cover = None;
        }
        let at = core.append(core.term, config.size(), Some(config.clone()));
        for id in config.members() {
            self.change.leaving.remove(&id);
            if id != core.id {
                self.peers.entry(id).or_insert_with(|| Progress::new(at.index));
            }
        }
        for id in self.peers.keys().filter(|id| !config.is_member(**id)) {
            self.change.leaving.entry(*id).or_insert(0);
        }
        core.note(None, NoteKind::MembershipChanged { at });
        let config = Box::new(config);
        core.out.placed.push(Placed::Config { at, config });
    }

    /// Takes the next step of a change, if one is due.
    pub fn flush_membership(&mut self, core: &mut Core) {
        let committed = core.log.config_index() <= core.commit && core.own_term_commit().is_some();
        if !committed {
            return;
        }
        if core.log.config().is_joint() {
            reached!("raft.joint.left");
            let new = core.log.config().without_old();
            return self.append_config(core, new);
        }
        if let Some(token) = self.change.token.take() {
            let end = ChangeEnd::Done(core.log.config_index());
            core.out.changed.push((token, end));
        }
        self.promote_learners(core);
    }

    /// Makes voters of the learners that are to vote once they have caught up (§4.2.1).
    fn promote_learners(&mut self, core: &mut Core) {
        let learners = &core.log.config().learners;
        let ready = |(id, promote): &(&NodeId, &Promote)| {
            **promote == Promote::WhenCaughtUp && self.has_caught_up(**id)
        };
        let changes: Vec<Change> = learners
            .iter()
            .filter(ready)
            .map(|(id, _)| Change::Promote(*id))
            .collect();
        if !changes.is_empty()
            && let Ok(to) = self.judge(core, &changes, false)
        {
            reached!("raft.learner.promoted");
            let next = core.log.config().towards(&to);
            self.append_config(core, next);
        }
    }

    /// A quorum check. Time passes for learners that catch up and for members that left.
    pub fn tick_membership(&mut self, core: &Core) {
        self.change.log_ends = (self.change.log_ends.1, core.log.last_index());
        if core.log.config_index() > core.commit {
            reached!("raft.leaving.not_committed");
            return; // There is no removal to learn of yet.
        }
        self.change.leaving.retain(|id, checks| {
            *checks += 1;
            if *checks > LEAVING_CHECKS {
                reached!("raft.leaving.forgotten");
                self.peers.remove(id);
            }
            *checks <= LEAVING_CHECKS
        });
    }

    /// Whether this leader is no voter of the committed configuration and so must step down (§4.2.2). Before
    /// the commit it leads without counting itself.
    pub fn must_go(&self, core: &Core) -> bool {
        let config = core.log.config();
        core.log.config_index() <= core.commit && !config.is_voter(core.id)
    }

    /// At most one configuration is not committed (S11). A new leader may know of more, which it inherited,
    /// until an entry of its own term is committed.
    pub fn check_membership(&self, core: &Core) {
        assert!(
            core.own_term_commit().is_none() || core.log.configs_after(core.commit) <= 1,
            "one change at a time (S11)"
        );
    }
}
