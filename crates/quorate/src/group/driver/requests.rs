//! The requests of handles. The driver refuses them at once, or passes them to the node with a deadline. The
//! answers go through `replies`.

use std::time::Duration;

use quorate_base::StateMachine;
use quorate_node::event::{Event, Nanos};
use quorate_raft::Change;

use super::replies::Readers;
use super::{Attachment, Driver, nanos};
use crate::error::{ChangeError, ChangeRefusal, ProposeError, Reason};
use crate::group::events::TransferReason;
use crate::group::inbox::{ChangeReply, ReadFn, Request};

/// The requests to one of many groups that wait until its host admits it. Their time limit begins only then.
pub(super) struct HeldRequests<S: StateMachine>(pub(super) Vec<Request<S>>);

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
        if !self.held.0.is_empty() && !self.must_hold() {
            let mut held = std::mem::take(&mut self.held.0);
            for request in &mut held {
                if let Request::Propose { arrived, .. } = request {
                    *arrived = self.began + Duration::from_nanos(now);
                }
            }
            self.step_requests(now, held);
        }
        self.step_requests(now, requests)
    }

    fn is_superseded(&self) -> bool {
        self.attachment
            .seat()
            .is_some_and(|seat| seat.hosted.superseded_by(&self.node).is_some())
    }

    fn must_hold(&self) -> bool {
        self.attachment.seat().is_some_and(|seat| !seat.is_admitted) && !self.is_superseded()
    }

    fn step_requests(&mut self, now: Nanos, requests: Vec<Request<S>>) -> Vec<ReadFn<S>> {
        let (deadline, ahead) = (now.saturating_add(self.timeout), self.unapplied());
        let (mut reads, mut confirmations, mut local) = (Vec::new(), Vec::new(), Vec::new());
        let (is_superseded, must_wait) = (self.is_superseded(), self.must_hold());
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
                    let arrival = nanos(arrived.saturating_duration_since(self.began));
                    let deadline = arrival.saturating_add(self.timeout);
                    if let Some(why) = self.refusal(now, deadline, ahead) {
                        reply.send(Err(ProposeError::NotDone(why)));
                    } else if !reply.is_closed() {
                        let token = self.replies.add_proposal(arrived, deadline, reply);
                        self.node.step(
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
                    let token = self.replies.add_read(Readers::Confirmations(vec![reply]));
                    self.node.confirm(now, token, keys, deadline);
                }
                Request::Reconfigure {
                    changes,
                    force,
                    reply,
                } => self.reconfigure(now, changes, force, reply),
                Request::RaftState(reply) => drop(reply.send(Ok(self.raft_state()))),
                Request::Checkpoint(reply) => self.machine.checkpoint(Some(reply)),
                Request::Compare(reply) => self.request_comparison(reply),
                Request::KeepSpare(reply) => self.machine.keep_spare(reply),
                Request::Transfer(to) => self.request_transfer(now, to),
                Request::LeaveFullDisk(to) => {
                    let to = self.attachment.member_id(self.node.raft().config(), to);
                    if to.is_some() && self.node_leads() {
                        self.transfer(now, to, TransferReason::FullDisk);
                    }
                }
                Request::AvoidLeading(avoid) => {
                    self.observer.avoids_leading = avoid;
                    self.step_transfer(now, Event::AvoidLeading(avoid), TransferReason::Corrupt);
                }
                Request::CheckWitness(reply) => self.check_witness(reply),
                Request::CacheOverflow(bytes) => self.node.set_cache_overflow(bytes),
                Request::AllowLag(peer, lasts) => {
                    if let Attachment::Root(root) = &mut self.attachment {
                        root.batching
                            .allow_lag(now, peer, now.saturating_add(nanos(lasts)));
                    }
                }
                Request::Shutdown => self.begin_stopping(now),
            }
        }
        if !reads.is_empty() {
            let token = self.replies.add_read(Readers::Reads(reads, deadline));
            self.node.step(
                now,
                Event::Read {
                    token,
                    forward: true,
                    deadline,
                },
            );
        }
        if !confirmations.is_empty() {
            let token = self.replies.add_read(Readers::Confirmations(confirmations));
            self.node.step(
                now,
                Event::Read {
                    token,
                    forward: false,
                    deadline,
                },
            );
        }
        local
    }

    /// Why a command is refused before it is proposed, if it is. `ahead` is the number of entries that are
    /// committed and not applied.
    fn refusal(&self, now: Nanos, deadline: Nanos, ahead: u64) -> Option<Reason> {
        if self.local.stopping {
            return Some(Reason::Stopped);
        }
        if deadline <= now {
            return Some(Reason::Timeout);
        }
        // The command would be applied after its caller gave up, and would delay the later ones.
        let ahead = ahead.max(self.replies.waiting() as u64);
        self.machine
            .is_overloaded(now, ahead, self.timeout)
            .then_some(Reason::Busy)
    }

    fn reconfigure(&mut self, now: Nanos, changes: Vec<Change>, force: bool, reply: ChangeReply) {
        if self.local.stopping {
            let why = ChangeRefusal::Request(Reason::Stopped);
            let _ = reply.send(Err(ChangeError::NotDone(why)));
            return;
        }
        if self.attachment.seat().is_some() {
            let _ = reply.send(Err(ChangeError::NotDone(ChangeRefusal::Level)));
            return;
        }
        let token = self.replies.add_change(reply);
        let deadline = now.saturating_add(self.timeout);
        self.node.step(
            now,
            Event::Reconfigure {
                token,
                changes,
                force,
                deadline,
            },
        );
    }
}
