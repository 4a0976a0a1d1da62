//! The requests of handles. The driver refuses them at once, or passes them to the node with a deadline. The
//! answers go through `replies`.

use std::time::Duration;

use quorate_base::StateMachine;
use quorate_node::event::{Event, Nanos};

use super::replies::Readers;
use super::{Context, Driver, members, status, stop, transfer};
use crate::config::nanos;
use crate::error::{ChangeError, ChangeRefusal, ProposeError, Reason};
use crate::group::events::TransferReason;
use crate::group::inbox::{ReadFn, Request};
use crate::group::repair::CompareError;

/// The requests to a hosted replica that wait until the host admits it. Their time limit begins only then.
pub(super) struct HeldRequests<S: StateMachine>(pub Vec<Request<S>>);

impl<S: StateMachine> Drop for HeldRequests<S> {
    fn drop(&mut self) {
        self.0
            .drain(..)
            .for_each(|request| request.refuse(Reason::Stopped));
    }
}

impl<S: StateMachine> Driver<S> {
    /// Steps all requests. Returns the local reads, which do not need the node.
    pub(super) fn take_requests(&mut self, now: Nanos, requests: Vec<Request<S>>) -> Vec<ReadFn<S>> {
        if !self.held.0.is_empty() && !self.cx.attachment.awaits_admission(&self.cx.node) {
            let mut held = std::mem::take(&mut self.held.0);
            for request in &mut held {
                if let Request::Propose { arrived, .. } = request {
                    *arrived = self.cx.began + Duration::from_nanos(now);
                }
            }
            let local = self.step_requests(now, held);
            assert!(local.is_empty(), "local reads are never held");
        }
        self.step_requests(now, requests)
    }

    fn step_requests(&mut self, now: Nanos, requests: Vec<Request<S>>) -> Vec<ReadFn<S>> {
        let cx = &mut self.cx;
        let (deadline, ahead) = (now.saturating_add(cx.timeout), cx.unapplied());
        let (mut reads, mut confirmations, mut local) = (Vec::new(), Vec::new(), Vec::new());
        let is_superseded = cx.attachment.is_superseded(&cx.node);
        let must_wait = cx.attachment.awaits_admission(&cx.node);
        for request in requests {
            match request {
                Request::Propose { .. } | Request::Read(_) | Request::Confirm(..) if must_wait => {
                    self.held.0.push(request)
                }
                Request::Propose { .. } | Request::Read(_) | Request::Confirm(..) if is_superseded => {
                    request.refuse(Reason::Stopped)
                }
                Request::Propose {
                    command,
                    arrived,
                    reply,
                } => {
                    let arrival = nanos(arrived.saturating_duration_since(cx.began));
                    let deadline = arrival.saturating_add(cx.timeout);
                    if let Some(why) = refusal(cx, now, deadline, ahead) {
                        reply.send(Err(ProposeError::NotDone(why)));
                    } else if !reply.is_closed() {
                        let token = cx.replies.add_proposal(arrived, deadline, reply);
                        cx.node.step(
                            now,
                            Event::Propose {
                                token,
                                command,
                                deadline,
                            },
                        );
                    }
                }
                Request::Read(read) => reads.push(read),
                Request::Local(read) => local.push(read),
                Request::Confirm(None, reply) => confirmations.push(reply),
                Request::Confirm(Some(keys), reply) => {
                    let token = cx.replies.add_read(Readers::Confirmations(vec![reply]));
                    cx.node.confirm(now, token, keys, deadline);
                }
                Request::Reconfigure { .. } if cx.local.stopping => request.refuse(Reason::Stopped),
                Request::Reconfigure { reply, .. } if !cx.attachment.manages_cluster() => {
                    let _ = reply.send(Err(ChangeError::NotDone(ChangeRefusal::Level)));
                }
                Request::Reconfigure {
                    changes,
                    force,
                    reply,
                } => members::propose_change(cx, now, changes, force, deadline, reply),
                Request::RaftState(reply) => drop(reply.send(Ok(status::raft_state(cx)))),
                Request::Checkpoint(reply) => cx.machine.checkpoint(Some(reply)),
                Request::Compare(reply) if cx.attachment.manages_cluster() => {
                    self.repair.comparisons.request(reply)
                }
                Request::Compare(reply) => drop(reply.send(Err(CompareError::ManyGroups))),
                Request::KeepSpare(reply) => cx.machine.flusher.keep_spare(reply),
                Request::Transfer(to) => transfer::request(cx, now, to),
                Request::LeaveFullDisk(to) => {
                    let to = cx.attachment.member_id(cx.node.raft().config(), to);
                    if to.is_some() && cx.is_leader() {
                        transfer::start(cx, now, to, TransferReason::FullDisk);
                    }
                }
                Request::AvoidLeading(avoid) => {
                    cx.local.avoids_leading = avoid;
                    cx.with_reason(now, TransferReason::Corrupt, |cx| {
                        cx.node.step(now, Event::AvoidLeading(avoid))
                    });
                }
                Request::CheckWitness(reply) => self.witness.request_check(&mut cx.node, reply),
                Request::CacheOverflow(bytes) => cx.node.set_cache_overflow(bytes),
                Request::AllowLag(peer, lasts) => cx.attachment.allow_lag(now, peer, nanos(lasts)),
                Request::Shutdown => stop::begin(cx, now),
            }
        }
        // All reads of a turn share one request to the node, and so do all confirmations.
        if !reads.is_empty() {
            step_read(cx, now, Readers::Reads(reads, deadline), deadline);
        }
        if !confirmations.is_empty() {
            step_read(cx, now, Readers::Confirmations(confirmations), deadline);
        }
        local
    }
}

fn step_read<S: StateMachine>(cx: &mut Context<S>, now: Nanos, readers: Readers<S>, deadline: Nanos) {
    // A follower asks the leader for a read index, but only a leader can confirm its own leadership.
    let forward = matches!(readers, Readers::Reads(..));
    let token = cx.replies.add_read(readers);
    cx.node.step(
        now,
        Event::Read {
            token,
            forward,
            deadline,
        },
    );
}

/// Why a command is refused before it is proposed, if it is. `ahead` is the number of entries that are
/// committed and not applied.
fn refusal<S: StateMachine>(cx: &Context<S>, now: Nanos, deadline: Nanos, ahead: u64) -> Option<Reason> {
    if cx.local.stopping {
        return Some(Reason::Stopped);
    }
    if deadline <= now {
        return Some(Reason::Timeout);
    }
    // The command would be applied after its caller gave up, and would delay the later ones.
    let ahead = ahead.max(cx.replies.waiting() as u64);
    cx.machine
        .is_overloaded(now, ahead, cx.timeout)
        .then_some(Reason::Busy)
}
