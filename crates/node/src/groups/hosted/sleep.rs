//! Stops the Raft timers of a group that has nothing to do.
//!
//! A leader that has been idle for half a heartbeat interval, with everything committed and all present
//! followers up to date, tells them to sleep. They then rely on the beats of its host. There is no
//! acknowledgement: a follower that misses the notice asks for it after an election timeout.
//!
//! Any request or message wakes a replica, and one that is awake runs plain Raft and so wakes the others. Waking
//! restarts each timer in full, which only lengthens a follower's promise not to vote, and a leader's lease runs
//! out on the real clock. So sleeping affects availability at most.

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Body, Message, RoleKind, quorum};

use super::Hosted;
use crate::event::{Event, Nanos};
use crate::groups::envelope::Content;
use crate::message::PeerMessage;
use crate::node::Node;

/// Whether a replica's timers run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// They run.
    #[default]
    Awake,
    /// The group has a leader and nothing to do.
    Asleep,
    /// The group has no leader, and too few of its hosts are reachable to elect one.
    Dormant,
}

#[derive(Debug, Default)]
pub(super) struct Sleep {
    activity: Activity,
    /// The term and the leader with which it fell asleep.
    under: (Term, Option<NodeId>),
    /// The end of the log at the end of the last turn.
    last: Index,
    /// A leader does not sleep before this time.
    idle_at: Option<Nanos>,
    /// In this turn the node has sent something that needs the timers.
    has_sent: bool,
    /// In this turn a follower has woken without its leader.
    must_tell_leader: bool,
}

impl Sleep {
    pub(super) fn next_deadline(&self) -> Option<Nanos> {
        self.idle_at
    }
}

/// These wake nobody. Otherwise an overloaded group, whose responses arrive after the next heartbeat is due,
/// would never sleep and would keep its host overloaded.
fn is_acknowledgement(message: &PeerMessage) -> bool {
    let PeerMessage::Raft(message) = message else {
        return false;
    };
    matches!(
        message.body,
        Body::Appended { .. } | Body::HeartbeatResponse { .. }
    )
}

impl Hosted {
    /// Whether the replica's timers run.
    pub fn activity(&self) -> Activity {
        self.sleep.activity
    }

    pub(super) fn note_sent(&mut self, to: NodeId, message: &PeerMessage) {
        self.sleep.has_sent |= self.sleep.activity == Activity::Asleep && !is_acknowledgement(message);
        if let PeerMessage::Raft(Message {
            body: Body::ReadIndexResponse { .. },
            ..
        }) = message
        {
            self.set_awaits_read(to, false);
        }
    }

    /// A leader stays awake for a follower's read, since only its heartbeat timer repeats a lost confirmation round.
    fn set_awaits_read(&mut self, id: NodeId, awaits_read: bool) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.replica.id == id) {
            peer.awaits_read = awaits_read;
        }
    }

    pub(super) fn receive_content(
        &mut self,
        now: Nanos,
        node: &mut Node,
        from: NodeId,
        content: Content,
    ) -> Option<Content> {
        match content {
            Content::Sleep { term, last } => self.follow_into_sleep(now, node, from, term, last),
            Content::Wake if node.raft().role() == RoleKind::Leader => self.wake(now, node),
            Content::Wake => {}
            Content::Pin { term } => self.steering.pin(term),
            Content::Probe(index) => self.health.probed(from, index),
            Content::Health { applied, is_healthy } => self.take_health(now, node, from, applied, is_healthy),
            Content::Message(ref message) if !is_acknowledgement(message) => {
                let is_from_leader = node.raft().leader() == Some(from);
                self.sleep.must_tell_leader |= self.sleep.activity == Activity::Asleep && !is_from_leader;
                self.wake(now, node);
                self.patience.note_received(node, from, message);
                if let PeerMessage::Raft(Message {
                    term,
                    body: Body::ReadIndex { .. },
                }) = message
                    && *term == node.raft().term()
                {
                    self.set_awaits_read(from, true);
                }
                return self.flow.admit(content);
            }
            content => return Some(content),
        }
        None
    }

    /// A peer has become present or absent, or may have missed something.
    pub(super) fn peer_changed(&mut self, now: Nanos, node: &mut Node, peer: NodeId, is_present: bool) {
        let raft = node.raft();
        if raft.leader() == Some(peer) {
            reached!(
                "node.sleep.leader_absent",
                self.sleep.activity == Activity::Asleep && !is_present
            );
            self.sleep.must_tell_leader |= is_present;
            self.wake(now, node);
        } else if is_present && raft.role() == RoleKind::Leader {
            reached!(
                "node.sleep.follower_returns",
                self.sleep.activity == Activity::Asleep
            );
            self.wake(now, node);
        }
    }

    pub(super) fn update_sleep(&mut self, now: Nanos, node: &mut Node) {
        let raft = node.raft();
        let (leads, under) = (raft.role() == RoleKind::Leader, (raft.term(), raft.leader()));
        let has_grown = std::mem::replace(&mut self.sleep.last, raft.last().index) != raft.last().index;
        let has_sent = std::mem::take(&mut self.sleep.has_sent);
        self.peers.iter_mut().for_each(|peer| peer.awaits_read &= leads);
        let must_wake = match self.sleep.activity {
            Activity::Awake => leads && (has_grown || node.has_requests()),
            Activity::Asleep => {
                let has_changed = has_grown || has_sent || under != self.sleep.under;
                has_changed || node.has_requests() || (leads && !self.can_sleep(node))
            }
            Activity::Dormant => !self.is_stranded(node),
        };
        if must_wake {
            self.wake(now, node);
        }
        self.sleep.idle_at = self.sleep.idle_at.filter(|at| leads && now < *at);
        if std::mem::take(&mut self.sleep.must_tell_leader)
            && !leads
            && self.sleep.activity == Activity::Awake
            && let Some(leader) = under.1
        {
            self.notify(leader, Content::Wake);
        }
        if self.sleep.activity != Activity::Awake {
            return;
        }
        if leads && self.sleep.idle_at.is_none() && self.can_sleep(node) {
            self.lead_into_sleep(node);
        } else if self.is_stranded(node) {
            reached!("node.sleep.dormant");
            self.suspend(node, Activity::Dormant);
        }
    }

    fn can_sleep(&self, node: &Node) -> bool {
        let raft = node.raft();
        let last = raft.last().index;
        let mut present = raft.peers().filter(|(id, _)| self.is_present(*id));
        [raft.commit(), raft.durable(), node.applied()] == [last; 3]
            && !node.has_requests()
            && !self.peers.iter().any(|peer| peer.awaits_read)
            && !raft.is_handing_over()
            && raft.config_is_settled()
            && present.all(|(_, peer)| peer.matched == last && peer.pace == "replicate")
            && quorum::has_quorum(raft.config(), |id| self.is_present(id))
    }

    /// Whether campaigning would be in vain. Without this, an isolated host would campaign for all its groups
    /// for as long as it is isolated.
    fn is_stranded(&self, node: &Node) -> bool {
        let (raft, config) = (node.raft(), node.raft().config());
        // A learner never forgets its leader, since it does not campaign.
        (raft.leader().is_none() || config.learners.contains_key(&self.me.id))
            && !node.has_requests()
            && !node.withholds_vote()
            && !self.patience.owes_pre_vote(node)
            && (config.voters.is_empty() || !quorum::has_quorum(config, |id| self.is_present(id)))
    }

    fn lead_into_sleep(&mut self, node: &mut Node) {
        let (term, last) = (node.raft().term(), node.raft().last().index);
        for (id, peer) in node.raft().peers() {
            // The receiver takes `last` for the commit index, which must not exceed what it is known to have.
            if peer.matched == last {
                self.notify(id, Content::Sleep { term, last });
            }
        }
        self.suspend(node, Activity::Asleep);
    }

    fn follow_into_sleep(&mut self, now: Nanos, node: &mut Node, from: NodeId, term: Term, last: Index) {
        self.wake(now, node);
        // To the core this is an ordinary sign of life, which a deposed leader gets refused.
        let body = Body::Commit { index: last };
        let message = PeerMessage::Raft(Message { term, body });
        node.step(now, Event::Peer { from, message });
        // After a restart, a follower no longer knows that its log equals the leader's. The leader's last entry is
        // of its own term, so an empty AppendEntries after that entry shows it.
        if node.raft().commit() < last && node.raft().term() == term {
            reached!("node.sleep.verifies_log");
            let message = PeerMessage::Append {
                term,
                prev: LogId { term, index: last },
                entries: Vec::new(),
                commit: last,
            };
            node.step(now, Event::Peer { from, message });
        }
        let raft = node.raft();
        if (raft.term(), raft.leader()) == (term, Some(from)) && self.is_present(from) && !node.has_requests()
        {
            self.sleep.last = raft.last().index;
            self.suspend(node, Activity::Asleep);
        } else {
            reached!("node.sleep.declined");
        }
    }

    fn suspend(&mut self, node: &mut Node, activity: Activity) {
        self.sleep.activity = activity;
        self.sleep.under = (node.raft().term(), node.raft().leader());
        node.suspend_timers();
    }

    fn wake(&mut self, now: Nanos, node: &mut Node) {
        self.sleep.idle_at = Some(now + self.heartbeat / 2);
        if std::mem::take(&mut self.sleep.activity) != Activity::Awake {
            node.resume_timers(now);
        }
    }
}
