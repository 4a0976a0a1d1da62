//! The driver's side of being one of many groups on a host. [`Hosted`] makes the decisions. This file connects it
//! to the router.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_base::{GroupId, NodeId, StateMachine, Term};
use quorate_node::event::{Event, Nanos};
use quorate_node::groups::{Activity, Content, Hosted};
use quorate_node::{Node, PeerMessage};
use quorate_raft as raft;

use super::Driver;
use super::commits::Commits;
use super::stop::Stop;
use crate::group::events::TransferReason;
use crate::group::inbox::Deferrable;

use crate::groups::events::{GroupEvent, Standing};
use crate::groups::router::Router;
use crate::host::disk_thread::GroupLog;

/// A replica's place on its host. Dropping it tells the other replicas.
pub(crate) struct HostedReplica {
    pub hosted: Hosted,
    pub(super) router: Arc<Router>,
    pub(super) log: GroupLog,
    group: GroupId,
    /// The version of the router's conditions that the node knows.
    version: u64,
    standing: Standing,
    commits: Commits,
    /// The last term in which this replica has given up its leadership of its own accord.
    yielded: Option<Term>,
    /// Until then its requests wait, since a recovery may have abandoned it while its host was down.
    pub(super) is_admitted: bool,
    /// See [`dispute`](crate::groups::dispute).
    pub is_disputed: bool,
    /// Called when a new replica has the group's state.
    pub on_joined: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl HostedReplica {
    pub(crate) fn new(group: GroupId, node: &mut Node, router: Arc<Router>, log: GroupLog) -> HostedReplica {
        let standing = Standing {
            runs: true,
            is_leaderless: true,
            ..Standing::default()
        };
        router.census.replace(Standing::default(), standing);
        HostedReplica {
            hosted: Hosted::new(group, router.id, node, Arc::default()),
            router,
            log,
            group,
            version: 0,
            standing,
            commits: Commits::default(),
            yielded: None,
            is_admitted: false,
            is_disputed: false,
            on_joined: None,
        }
    }

    /// Sends the node's messages. Those that find no room go to `events`.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        node: &Node,
        messages: Vec<(NodeId, PeerMessage)>,
        events: &mut Vec<Event>,
    ) {
        for (to, message) in messages {
            // A removed replica gets nothing else that would tell it so.
            let messages = if node.raft().config().is_member(to) {
                self.commits.filter(now, to, message)
            } else {
                [None, Some(message)]
            };
            for message in messages.into_iter().flatten() {
                let unsent = match self.hosted.address(node, to, message) {
                    Ok((host, envelope)) => self
                        .router
                        .send(host, envelope)
                        .err()
                        .map(|unsent| unsent.content),
                    Err(message) => Some(Content::Message(message)),
                };
                if let Some(Content::Message(message)) = unsent {
                    events.push(Event::Dropped { to, message });
                }
            }
        }
    }

    pub(super) fn announce_leader(&self, leader: Option<NodeId>) {
        self.router
            .events
            .announce(GroupEvent::Leader(self.group, leader));
    }
}

impl Drop for HostedReplica {
    fn drop(&mut self) {
        self.router.census.replace(self.standing, Standing::default());
        for (host, envelope) in self.hosted.farewells() {
            self.router.send_farewell(host, envelope);
        }
    }
}

impl<S: StateMachine> Driver<S> {
    /// Tells the node what has changed on the host since the last turn.
    pub(super) fn observe_host(&mut self, now: Nanos) {
        let Some(seat) = self.attachment.seat_mut() else {
            return;
        };
        let Some((view, space)) = seat.router.news(&mut seat.version) else {
            return;
        };
        seat.hosted.observe(now, &mut self.node, &view);
        // The machine is not told. Thousands of checkpoints would take more space than they free, so the log
        // chooses the groups that should write one.
        if std::mem::replace(&mut self.local.space, space) != space {
            self.node.step(now, Event::Space(space));
        }
    }

    /// Begins or ends a dispute according to the hashes.
    pub(super) fn update_dispute(&mut self) {
        let Some(seat) = self.attachment.seat() else {
            return;
        };
        let config = self.node.raft().config();
        if seat.is_disputed || self.hashes.differing().keys().any(|id| config.is_member(*id)) {
            self.set_disputed(!self.node.is_confirmed_by(&self.hashes));
        }
    }

    pub(super) fn set_disputed(&mut self, is_disputed: bool) {
        if let Some(seat) = self.attachment.seat_mut()
            && std::mem::replace(&mut seat.is_disputed, is_disputed) != is_disputed
        {
            self.machine.save_dispute(is_disputed);
        }
    }

    /// Hands over if this replica is stopping or avoids leading. Unlike the node's own transfer, this one lasts
    /// even if the replica is the preferred leader.
    pub(super) fn yield_leadership(&mut self, now: Nanos) {
        let reason = match (self.local.stopping, self.observer.avoids_leading) {
            (true, _) => TransferReason::Shutdown,
            (false, true) => TransferReason::Corrupt,
            (false, false) => return,
        };
        let term = self.leading_term();
        let is_due = term.is_some() && self.attachment.seat().is_some_and(|seat| seat.yielded != term);
        if !is_due {
            return;
        }
        // Sleeping leaders do not notice by themselves that a follower is gone.
        let raft = self.node.raft();
        let is_successor =
            |id| raft.config().voters.contains(&id) && self.can_succeed(self.attachment.public_id(id));
        let successors = raft.peers().filter(|(id, _)| is_successor(*id));
        if let Some((to, _)) = successors.max_by_key(|(_, peer)| peer.matched) {
            self.transfer(now, Some(to), reason);
            if let Some(seat) = self.attachment.seat_mut() {
                seat.yielded = term;
            }
        }
    }

    /// Lets the group sleep, move or hand over, once the node has no effects left.
    pub(super) fn end_hosted_turn(&mut self, now: Nanos) {
        let Some(seat) = self.attachment.seat_mut().filter(|_| !self.again) else {
            return;
        };
        seat.hosted.set_job(self.machine.job_began);
        self.again = seat.hosted.end_turn(now, &mut self.node);
        if let Some(joined) = seat.on_joined.take_if(|_| seat.hosted.has_joined(&self.node)) {
            joined();
        }
        let hosting = self.shared.hosting.as_ref().expect("a replica has a host");
        let base = self.node.raft().log().base().last.index;
        hosting.log_base.store(base.0, Relaxed);
        let recovery = seat.hosted.superseded_by(&self.node);
        if let Some(own) = recovery.filter(|recovery| recovery.source.id == self.node.raft().id()) {
            hosting.recovery.get_or_init(|| own);
            self.stop = Stop::Done;
        }
        for (host, envelope) in seat.hosted.take_notices() {
            // Raft's timers make up for a lost notice.
            let _ = seat.router.send(host, envelope);
        }
        if let Some(command) = seat.hosted.take_command() {
            // The receiver is gone when the host stops.
            let _ = seat.router.commands.send(command);
        }
        let (raft, activity) = (self.node.raft(), seat.hosted.activity());
        let standing = Standing {
            runs: true,
            leads: raft.role() == raft::RoleKind::Leader,
            is_awake: activity == Activity::Awake,
            is_asleep: activity == Activity::Asleep,
            is_leaderless: !raft.leader().is_some_and(|leader| seat.hosted.is_present(leader)),
            is_blocked: seat.hosted.is_blocked(),
            is_repairing: self.node.repair().is_some(),
            lacks_quorum: seat.hosted.lacks_quorum(),
            is_superseded: recovery.is_some(),
        };
        let census = &seat.router.census;
        if standing != seat.standing {
            hosting
                .share
                .set_stuck(standing.is_blocked || standing.lacks_quorum);
            hosting.is_blocked.store(standing.is_blocked, Relaxed);
            hosting.is_superseded.store(standing.is_superseded, Relaxed);
            if standing.is_blocked && !seat.standing.is_blocked {
                seat.router.events.announce(GroupEvent::Blocked(seat.group));
            }
            if standing.is_asleep {
                seat.commits.clear();
                self.replies.shrink();
                self.machine.shrink();
            }
            census.replace(std::mem::replace(&mut seat.standing, standing), standing);
        }
        self.node
            .set_cache_bytes(seat.router.budget.cache_bytes(census.awake.load(Relaxed)));
    }

    /// The completions that need no turn of their own, because something else will cause one soon. With thousands
    /// of groups, a turn's cost is mostly that of loading the group into the processor's cache.
    pub(super) fn deferrable(&self) -> Deferrable {
        let raft = self.node.raft();
        let (commit, last) = (raft.commit(), raft.last().index);
        if raft.role() != raft::RoleKind::Leader {
            let slices = raft.durable() < last && self.replies.is_empty() && !self.machine.has_reads();
            return Deferrable {
                slices,
                ..Deferrable::default()
            };
        }
        let is_steady = raft.config_is_settled()
            && !raft.is_handing_over()
            && raft.config().voters.len() > 1
            && raft.config().learners.is_empty()
            && self.attachment.seat().is_some_and(|seat| seat.standing.is_awake);
        if !is_steady {
            return Deferrable::default();
        }
        // At the latest, the next heartbeat causes a turn.
        Deferrable {
            writes: commit < last
                && raft.durable() >= commit
                && raft.peers().all(|(_, peer)| peer.matched <= commit),
            acknowledgements_of: raft
                .peers()
                .all(|(_, peer)| peer.pace == "replicate")
                .then_some((raft.term(), commit)),
            slices: false,
        }
    }
}
