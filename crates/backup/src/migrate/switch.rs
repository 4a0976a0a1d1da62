//! Leads a copy to the moment when the new member takes over, and gives the old cluster its writes back if
//! that fails.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::following::{Contents, Following};
use super::old::{Member, State};
use super::{Error, Event, Move, Operator, PeerListeners, SourceWrites, majority};
use crate::LiveCopy;

/// How often the old cluster is asked how far it is, and whether it is paused.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How often leases and compactions are copied, which a watch does not report.
const TEND_EVERY: Duration = Duration::from_secs(2);

/// The time limit for a switch. Writes wait meanwhile.
const LONGEST_SWITCH: Duration = Duration::from_secs(5);

/// The old cluster gets its writes back within this time, or else the operator must see to it.
const LONGEST_RETURN: Duration = Duration::from_secs(30);

/// Whether a switchover is wanted.
pub struct SwitchRequest<'a> {
    operator: &'a mut dyn Operator,
    is_there: bool,
    has_prompted: bool,
}

impl<'a> SwitchRequest<'a> {
    /// With `is_there`, the switchover needs no request from the operator.
    pub fn new(operator: &'a mut dyn Operator, is_there: bool) -> SwitchRequest<'a> {
        SwitchRequest {
            operator,
            is_there,
            has_prompted: false,
        }
    }

    /// Listens from now on: what was requested before does not count.
    fn listen(&mut self) -> Result<(), Error> {
        (self.is_there, self.has_prompted) = (false, true);
        self.operator.prompt().map_err(Error::Operator)
    }

    /// Whether this is the request that was there from the start, which holds until it can be met.
    fn is_standing(&self) -> bool {
        self.is_there && !self.has_prompted
    }

    /// Completes with the next request.
    async fn wait(&mut self) {
        self.operator.switch_requested().await;
        self.is_there = true;
    }
}

impl Move<'_> {
    /// Returns when the old cluster is paused and the copy equals it.
    pub async fn follow(
        &self,
        copy: &mut LiveCopy,
        request: &mut SwitchRequest<'_>,
    ) -> Result<Contents, Error> {
        // A single founder has nobody to agree with.
        let trims_to = (self.config.members.len() > 1).then_some(&self.source);
        let following = Following::new(self.old, copy, trims_to);
        following.trim()?;
        let interrupted = request.operator.interrupted();
        tokio::select! {
            failure = following.watch() => Err(failure),
            last = self.lead(&following, request) => last,
            ended = interrupted => Err(ended.map_or_else(Error::Operator, |()| Error::Interrupted)),
        }
    }

    async fn lead(
        &self,
        following: &Following<'_>,
        request: &mut SwitchRequest<'_>,
    ) -> Result<Contents, Error> {
        let mut is_ready = false;
        loop {
            let is_paused = self.wait(following, request, &mut is_ready).await?;
            self.detour.borrow_mut().stop();
            // With several founders the pause must last: another one may have switched over already.
            let may_resume = self.config.members.len() == 1 && !is_paused;
            let switch = async {
                if !is_paused {
                    self.paused.set(Some(Instant::now()));
                    self.old.insist(Member::pause).await?;
                }
                let finish = async |member: &Member| following.finish(member, may_resume).await;
                self.old.insist(finish).await
            };
            if let Ok(last) = timeout(LONGEST_SWITCH, switch).await {
                if let Some(last) = last? {
                    return Ok(last);
                }
                self.old.report(Event::SwitchPostponed(self.give_back().await));
                continue;
            }
            self.old.report(Event::SwitchTimedOut(self.give_back().await));
            if self.paused.get().is_none() {
                request.listen()?;
            }
        }
    }

    /// Waits until the copy is ready and the operator wants to switch over, or until the old cluster is
    /// paused. Returns whether the old cluster is paused.
    async fn wait(
        &self,
        following: &Following<'_>,
        request: &mut SwitchRequest<'_>,
        is_ready: &mut bool,
    ) -> Result<bool, Error> {
        let (mut tended, mut goal) = (Instant::now(), i64::MAX);
        loop {
            self.accept_probes();
            let may_switch = *is_ready && request.is_there && self.has_majority(request).await?;
            let seen = following.status().await?;
            match seen.state {
                State::Corrupt => return Err(Error::Corrupt),
                // Other members of this new cluster may have switched over.
                State::Paused if self.config.members.len() > 1 || self.paused.get().is_some() => {
                    return Ok(true);
                }
                State::Paused | State::Taken => return Err(Error::PausedByAnother),
                State::Serving => self.forward()?,
            }
            // Whether the copy has reached the revision that the old cluster had at the last look.
            let is_level = following.revision() >= std::mem::replace(&mut goal, seen.revision);
            if is_level && (!*is_ready || may_switch || tended.elapsed() >= TEND_EVERY) {
                let tend = async |member: &Member| following.tend(member).await;
                let is_quick = self.old.insist(tend).await?;
                if is_quick && may_switch {
                    return Ok(false);
                }
                if !*is_ready && following.equals_old().await? {
                    *self.peer_ports.borrow_mut() = open_peer_ports(request.operator)?;
                    self.old.report(Event::Ready);
                    *is_ready = true;
                    if let Some(why) = majority::lacking(self.config, &self.resolver).await {
                        self.old.report(Event::WaitingForMajority(&why));
                    }
                    if !request.is_there {
                        request.listen()?;
                    }
                }
                // The old cluster may have changed meanwhile, so the next look sets a new goal.
                (goal, tended) = (i64::MAX, Instant::now());
            }
            self.old.report(Event::Replicating {
                copied: following.revision().unsigned_abs(),
                latest: seen.revision.unsigned_abs(),
                is_ready: *is_ready,
            });
            tokio::select! {
                () = sleep(LOOK_EVERY) => {}
                () = request.wait(), if *is_ready && !request.is_there => {}
            }
        }
    }

    /// Closes the connections by which others see that this member is ready. Otherwise they would fill the
    /// queue of the port, and the next one would find it closed.
    fn accept_probes(&self) {
        for port in &self.peer_ports.borrow().0 {
            while port.accept().is_ok() {}
        }
    }

    /// Whether enough new members are ready. If not, this refuses the request, but a standing one waits.
    async fn has_majority(&self, request: &mut SwitchRequest<'_>) -> Result<bool, Error> {
        let lacking = majority::lacking(self.config, &self.resolver).await;
        if let Some(why) = &lacking
            && !request.is_standing()
        {
            self.old.report(Event::SwitchRefused(why));
            request.listen()?;
        }
        Ok(lacking.is_none())
    }

    /// Lets the old cluster take writes again if only this process can have paused it. Returns what has
    /// become of it.
    pub async fn give_back(&self) -> SourceWrites {
        if self.config.members.len() > 1 {
            return match self.old.ask(Member::status).await {
                Ok(seen) if seen.state == State::Serving => SourceWrites::Unchanged,
                _ => SourceWrites::LeftPaused,
            };
        }
        if self.paused.get().is_none() {
            return SourceWrites::Unchanged;
        }
        match timeout(LONGEST_RETURN, self.old.insist(Member::resume)).await {
            Ok(Ok(())) => {
                self.paused.set(None);
                SourceWrites::Resumed
            }
            _ => SourceWrites::ResumeFailed,
        }
    }
}

fn open_peer_ports(operator: &dyn Operator) -> Result<PeerListeners, Error> {
    let opened = operator.listen_for_peers().map_err(Error::Operator)?;
    for port in &opened.0 {
        port.set_nonblocking(true).map_err(Error::PeerListener)?;
    }
    Ok(opened)
}
