//! Makes a group follow its placement. Whichever replica leads compares the configuration with the placement
//! and takes the next step, so a move survives a crash at any point and needs no state of its own: add the new
//! replicas as learners, swap the voters, then tell the catalog, which lets the old replicas be deleted.
//!
//! The leader also hands over to the most preferred replica that is present, unless it leads by request. Such a
//! leader is *pinned* until the hosts or the placement change.

use quorate_base::{NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Change, Membership, Promote, Raft, RoleKind};

use super::Hosted;
use crate::event::{Event, Nanos};
use crate::groups::catalog::Command;
use crate::groups::envelope::Content;
use crate::groups::placement::{Placement, Replica};
use crate::node::Node;

/// The election timeouts between two transfers of one replica, and how often that pause doubles. Proposals wait
/// during each attempt, and two replicas whose catalogs differ may prefer each other.
const TRANSFER_PAUSE: u64 = 5;
const MAX_DOUBLINGS: u8 = 4;
/// Leadership is not offered to a replica that lacks more bytes of the log.
const MAX_LAG: u64 = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Steering {
    placement: Option<Placement>,
    is_changing: bool,
    /// No membership step is taken before this time.
    change_at: Option<Nanos>,
    /// When the last transfer began, and how many have begun since the hosts or the placement changed.
    last_transfer: Option<Nanos>,
    transfers: u8,
    /// The end of the pause for which a transfer waits.
    transfer_at: Option<Nanos>,
    /// The term whose leader was chosen by request.
    pinned: Option<Term>,
    command: Option<Command>,
}

impl Steering {
    pub(super) fn set_placement(&mut self, placement: Placement) {
        if self.placement.as_ref() != Some(&placement) {
            (self.placement, self.change_at) = (Some(placement), None);
            self.rebalance();
        }
    }

    pub(super) fn rebalance(&mut self) {
        (self.transfers, self.pinned) = (0, None);
    }

    pub(super) fn pin(&mut self, term: Term) {
        self.pinned = Some(term);
    }

    pub(super) fn change_ended(&mut self, retry_at: Nanos) {
        (self.is_changing, self.change_at) = (false, Some(retry_at));
    }

    pub(super) fn take_command(&mut self) -> Option<Command> {
        self.command.take()
    }

    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        self.change_at.into_iter().chain(self.transfer_at).min()
    }
}

impl Hosted {
    /// Transfers leadership on request, to this replica or to the most suitable one. The driver calls this
    /// instead of stepping the node with [`Event::Transfer`], whose result the next leader would undo.
    pub fn transfer(&mut self, now: Nanos, node: &mut Node, to: Option<NodeId>) {
        node.step(now, Event::Transfer(to));
        let (raft, term) = (node.raft(), node.raft().term().next());
        if raft.is_handing_over() {
            reached!("node.balance.pins");
            raft.peers()
                .for_each(|(id, _)| self.notify(id, Content::Pin { term }));
        } else if raft.role() == RoleKind::Leader && to == Some(self.me.id) {
            self.steering.pin(raft.term());
        }
    }

    /// Takes the next step, if any is due. Returns whether it has stepped the node.
    pub(super) fn steer(&mut self, now: Nanos, node: &mut Node) -> bool {
        let raft = node.raft();
        let leads = raft.role() == RoleKind::Leader;
        let is_pending = |at: &Nanos| leads && now < *at;
        self.steering.change_at = self.steering.change_at.filter(is_pending);
        self.steering.transfer_at = None;
        match raft.role() {
            RoleKind::PreCandidate => self.steering.rebalance(),
            RoleKind::Follower if self.steering.transfers == 0 => self.steering.last_transfer = None,
            _ => {}
        }
        if !leads || self.steering.is_changing || !raft.config_is_settled() || raft.is_handing_over() {
            return false;
        }
        let event = self
            .next_change(now, raft)
            .or_else(|| self.next_transfer(now, raft));
        event.map(|event| node.step(now, event)).is_some()
    }

    fn next_change(&mut self, now: Nanos, raft: &Raft) -> Option<Event> {
        let (placement, config) = (self.steering.placement.as_ref()?, raft.config());
        if self.steering.change_at.is_some() || (!placement.is_moving() && config.learners.is_empty()) {
            return None;
        }
        // This host's catalog lags. Acting on it would undo a later move.
        if config
            .members()
            .iter()
            .chain(&config.removed)
            .any(|id| id.0 >= placement.next_id)
        {
            reached!("node.move.placement_outdated");
            return None;
        }
        let changes = changes(placement, config);
        if changes.is_empty() {
            if placement.targets(self.me.id) {
                let (group, version) = (self.group, placement.next_id);
                self.steering.command = Some(Command::Settle { group, version });
                self.steering.change_at = Some(now + 2 * self.election);
            }
            return None;
        }
        let waits = |change: &Change| matches!(change, Change::Promote(id) if !self.is_ready(raft, *id));
        if changes.iter().any(waits) {
            return None;
        }
        self.steering.is_changing = true;
        Some(Event::Reconfigure {
            token: Hosted::TOKEN,
            changes,
            force: false,
            deadline: now + 5 * self.election,
        })
    }

    fn next_transfer(&mut self, now: Nanos, raft: &Raft) -> Option<Event> {
        let is_drained = self.view.is_drained(self.me.host);
        if self.steering.pinned == Some(raft.term()) && !is_drained {
            return None;
        }
        let is_eligible = |replica: &&Replica| {
            // A host that keeps disappearing must not take leaderships with it each time.
            let is_stable = self.view.state(replica.host).is_stable || replica.id == self.me.id || is_drained;
            raft.config().is_voter(replica.id)
                && self.is_present(replica.id)
                && !self.view.is_drained(replica.host)
                && is_stable
        };
        let preferred = self.steering.placement.as_ref()?.target.iter().find(is_eligible);
        let to = preferred?.id;
        if to == self.me.id || !self.is_ready(raft, to) {
            return None;
        }
        let steering = &mut self.steering;
        let pause =
            (TRANSFER_PAUSE * self.election) << steering.transfers.saturating_sub(1).min(MAX_DOUBLINGS);
        steering.transfer_at = steering
            .last_transfer
            .map(|last| last + pause)
            .filter(|at| now < *at);
        if steering.transfer_at.is_some() {
            reached!("node.balance.pauses");
            return None;
        }
        reached!("node.balance.transfers");
        (steering.last_transfer, steering.transfers) = (Some(now), steering.transfers.saturating_add(1));
        Some(Event::Transfer(Some(to)))
    }

    /// Whether a follower is present and has nearly the whole log.
    fn is_ready(&self, raft: &Raft, id: NodeId) -> bool {
        let log = raft.log();
        let is_close = |matched| {
            matched >= log.base().last.index && log.bytes_between(matched, raft.last().index) <= MAX_LAG
        };
        let mut followers = raft.peers();
        self.is_present(id)
            && followers
                .any(|(other, peer)| other == id && peer.pace == "replicate" && is_close(peer.matched))
    }
}

/// The next membership change towards the placement. Voters are removed only together with the promotion of
/// their successors.
fn changes(placement: &Placement, config: &Membership) -> Vec<Change> {
    let missing = placement
        .target
        .iter()
        .filter(|replica| !config.is_member(replica.id));
    let add = |replica: &Replica| Change::AddLearner {
        id: replica.id,
        promote: Promote::Never,
        about: replica.about(),
    };
    let additions: Vec<Change> = missing.map(add).collect();
    if !additions.is_empty() {
        return additions;
    }
    let learners = config.learners.keys().filter(|id| placement.targets(**id));
    let surplus = config.members().into_iter().filter(|id| !placement.targets(*id));
    let promotions = learners.map(|id| Change::Promote(*id));
    promotions.chain(surplus.map(Change::Remove)).collect()
}
