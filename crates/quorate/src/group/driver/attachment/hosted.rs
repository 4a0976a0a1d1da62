//! The driver's side of being one of many groups on a host. [`Hosted`] makes the decisions. This file connects it
//! to the router.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_base::{GroupId, NodeId, StateMachine, Term};
use quorate_node::event::{Event, Nanos, Token};
use quorate_node::groups::{Activity, Content, Hosted, Placement};
use quorate_node::{Node, PeerMessage};
use quorate_raft as raft;

use super::Attachment;
use super::commits::Commits;
use crate::group::driver::stop::Stop;
use crate::group::driver::{Context, transfer};
use crate::group::events::TransferReason;
use crate::group::inbox::Deferrable;
use crate::host::census::{GroupEvent, Standing};
use crate::host::disk_thread::GroupLog;
use crate::host::router::Router;

/// The parts that only a replica on a shared host has. Dropping it tells the other replicas that this one has stopped.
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
    /// Requests wait until the host admits the replica, since a recovery may have abandoned it while the host was down.
    is_admitted: bool,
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
}

impl Drop for HostedReplica {
    fn drop(&mut self) {
        self.router.census.replace(self.standing, Standing::default());
        for (host, envelope) in self.hosted.farewells() {
            self.router.send_farewell(host, envelope);
        }
    }
}

impl Attachment {
    pub(crate) fn set_placement(&mut self, placement: Placement) {
        if let Attachment::Hosted(replica) = self {
            replica.hosted.set_placement(placement);
        }
    }

    pub(crate) fn admit(&mut self) {
        if let Attachment::Hosted(replica) = self {
            replica.is_admitted = true;
        }
    }

    /// Whether requests must wait until the host [admits](Attachment::admit) this replica.
    #[inline]
    pub(crate) fn awaits_admission(&self, node: &Node) -> bool {
        self.replica().is_some_and(|replica| !replica.is_admitted) && !self.is_superseded(node)
    }

    /// Whether a recovery has abandoned this replica.
    #[inline]
    pub(crate) fn is_superseded(&self, node: &Node) -> bool {
        self.replica()
            .is_some_and(|replica| replica.hosted.superseded_by(node).is_some())
    }

    /// Whether the state is [disputed](crate::groups::dispute). `None` for group 0, whose node knows that itself.
    #[inline]
    pub(crate) fn is_disputed(&self) -> Option<bool> {
        self.replica().map(|replica| replica.is_disputed)
    }

    /// The value behind [`is_disputed`](Attachment::is_disputed).
    pub(crate) fn dispute_flag(&mut self) -> Option<&mut bool> {
        match self {
            Attachment::Root(_) => None,
            Attachment::Hosted(replica) => Some(&mut replica.is_disputed),
        }
    }

    /// Takes the end of a membership change if the host has made it to move the group. Returns whether it has.
    pub(crate) fn end_own_change(&mut self, now: Nanos, token: Token, is_done: bool) -> bool {
        match self {
            Attachment::Hosted(replica) if token == Hosted::TOKEN => {
                replica.hosted.change_ended(now, is_done);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn announce_leader(&self, leader: Option<NodeId>) {
        if let Some(HostedReplica { router, group, .. }) = self.replica() {
            router.events.announce(GroupEvent::Leader(*group, leader));
        }
    }
}

/// Tells the node what has changed on the host since the last turn.
pub(crate) fn observe_host<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let Attachment::Hosted(replica) = &mut cx.attachment else {
        return;
    };
    let Some((view, space)) = replica.router.news(&mut replica.version) else {
        return;
    };
    replica.hosted.observe(now, &mut cx.node, &view);
    // The machine is not told. Thousands of checkpoints would take more space than they free, so the log
    // chooses the groups that should write one.
    if std::mem::replace(&mut cx.local.space, space) != space {
        cx.node.step(now, Event::Space(space));
    }
}

/// Hands over if this replica is stopping or avoids leading. Unlike the node's own transfer, this one lasts
/// even if the replica is the preferred leader.
pub(crate) fn yield_leadership<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let reason = if cx.local.stopping {
        TransferReason::Shutdown
    } else if cx.local.avoids_leading {
        TransferReason::Corrupt
    } else {
        return;
    };
    let term = cx.leading_term();
    let is_due = |replica: &HostedReplica| term.is_some() && replica.yielded != term;
    if !cx.attachment.replica().is_some_and(is_due) {
        return;
    }
    // Sleeping leaders do not notice by themselves that a follower is gone.
    let raft = cx.node.raft();
    let is_successor =
        |id| raft.config().voters.contains(&id) && transfer::can_succeed(cx, cx.attachment.public_id(id));
    let successors = raft.peers().filter(|(id, _)| is_successor(*id));
    if let Some((to, _)) = successors.max_by_key(|(_, peer)| peer.matched) {
        transfer::start(cx, now, Some(to), reason);
        if let Attachment::Hosted(replica) = &mut cx.attachment {
            replica.yielded = term;
        }
    }
}

/// Lets the group sleep, move or hand over, once the node has no effects left.
pub(crate) fn end_turn<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let Attachment::Hosted(replica) = &mut cx.attachment else {
        return;
    };
    if cx.again {
        return;
    }
    replica.hosted.set_job(cx.machine.job_began);
    cx.again = replica.hosted.end_turn(now, &mut cx.node);
    if let Some(joined) = replica.on_joined.take_if(|_| replica.hosted.has_joined(&cx.node)) {
        joined();
    }
    let hosting = cx.shared.hosting.as_ref().expect("a replica has a host");
    let base = cx.node.raft().log().base().last.index;
    hosting.log_base.store(base.0, Relaxed);
    let recovery = replica.hosted.superseded_by(&cx.node);
    if let Some(own) = recovery.filter(|recovery| recovery.source.id == cx.node.raft().id()) {
        hosting.recovery.get_or_init(|| own);
        cx.stop = Stop::Done;
    }
    for (host, envelope) in replica.hosted.take_notices() {
        // Raft's timers make up for a lost notice.
        let _ = replica.router.send(host, envelope);
    }
    if let Some(command) = replica.hosted.take_command() {
        // The receiver is gone when the host stops.
        let _ = replica.router.commands.send(command);
    }
    let (raft, activity) = (cx.node.raft(), replica.hosted.activity());
    let standing = Standing {
        runs: true,
        leads: raft.role() == raft::RoleKind::Leader,
        is_awake: activity == Activity::Awake,
        is_asleep: activity == Activity::Asleep,
        is_leaderless: !raft
            .leader()
            .is_some_and(|leader| replica.hosted.is_present(leader)),
        is_blocked: replica.hosted.is_blocked(),
        is_repairing: cx.node.repair().is_some(),
        lacks_quorum: replica.hosted.lacks_quorum(),
        is_superseded: recovery.is_some(),
    };
    let census = &replica.router.census;
    if standing != replica.standing {
        hosting
            .share
            .set_stuck(standing.is_blocked || standing.lacks_quorum);
        hosting.is_blocked.store(standing.is_blocked, Relaxed);
        hosting.is_superseded.store(standing.is_superseded, Relaxed);
        if standing.is_blocked && !replica.standing.is_blocked {
            replica.router.events.announce(GroupEvent::Blocked(replica.group));
        }
        if standing.is_asleep {
            replica.commits.clear();
            cx.replies.shrink();
            cx.machine.shrink();
        }
        census.replace(std::mem::replace(&mut replica.standing, standing), standing);
    }
    cx.node
        .set_cache_bytes(replica.router.budget.cache_bytes(census.awake.load(Relaxed)));
}

/// Tells the inbox which completions need no turn of their own, because something else will cause one soon. With
/// thousands of groups, a turn's cost is mostly that of loading the group into the processor's cache.
pub(crate) fn defer_completions<S: StateMachine>(cx: &Context<S>) {
    if let Some(replica) = cx.attachment.replica() {
        cx.shared.inbox.defer(deferrable(cx, replica));
    }
}

fn deferrable<S: StateMachine>(cx: &Context<S>, replica: &HostedReplica) -> Deferrable {
    let raft = cx.node.raft();
    let (commit, last) = (raft.commit(), raft.last().index);
    if raft.role() != raft::RoleKind::Leader {
        let slices = raft.durable() < last && cx.replies.is_empty() && !cx.machine.has_reads();
        return Deferrable {
            slices,
            ..Deferrable::default()
        };
    }
    let is_steady = raft.config_is_settled()
        && !raft.is_handing_over()
        && raft.config().voters.len() > 1
        && raft.config().learners.is_empty()
        && replica.standing.is_awake;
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
