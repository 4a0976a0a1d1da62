//! Leads a copy to the moment when the new member takes over, and gives the old cluster its writes back if
//! that fails.

use std::time::{Duration, Instant};

use quorate_server::backup::LiveCopy;
use tokio::time::{sleep, timeout};

use super::following::{Contents, Following};
use super::old::{Member, State};
use super::request::{self, SwitchRequest};
use super::{Move, corrupt, majority, say, taken};
use crate::client::Failure;
use crate::client::progress::{Done, Progress};
use crate::serve::{self, Listening};

/// How often the old cluster is asked how far it is, and whether it is paused.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How often leases and compactions are copied, which a watch does not report.
const TEND_EVERY: Duration = Duration::from_secs(2);

/// The time limit for a switch. Writes wait meanwhile.
const LONGEST_SWITCH: Duration = Duration::from_secs(5);

/// The old cluster gets its writes back within this time, or else the operator must see to it.
const LONGEST_RETURN: Duration = Duration::from_secs(30);

impl Move<'_> {
    /// Returns when the old cluster is paused and the copy equals it.
    pub async fn follow(
        &self,
        copy: &mut LiveCopy,
        request: &mut SwitchRequest,
    ) -> Result<Contents, Failure> {
        // A single founder has nobody to agree with.
        let trims_to = (self.config.members.len() > 1).then_some(&self.source);
        let following = Following::new(self.old, copy, trims_to);
        following.trim()?;
        tokio::select! {
            failure = following.watch() => Err(failure),
            last = self.lead(&following, request) => last,
            ended = request::end() => Err(ended.err().unwrap_or_else(|| Failure::refused("interrupted"))),
        }
    }

    async fn lead(
        &self,
        following: &Following<'_>,
        request: &mut SwitchRequest,
    ) -> Result<Contents, Failure> {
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
                let resumed = self.give_back().await;
                say(&format!(
                    "The switch is retried after a new compaction is copied. {resumed}"
                ));
                continue;
            }
            say(&format!("The switch takes too long. {}", self.give_back().await));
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
        request: &mut SwitchRequest,
        is_ready: &mut bool,
    ) -> Result<bool, Failure> {
        let (mut progress, mut tended, mut goal) = (Progress::new(), Instant::now(), i64::MAX);
        loop {
            self.accept_probes();
            let may_switch = *is_ready && request.is_there && self.has_majority(request).await?;
            let seen = following.status().await?;
            match seen.state {
                State::Corrupt => return Err(corrupt()),
                // Other members of this new cluster may have switched over.
                State::Paused if self.config.members.len() > 1 || self.paused.get().is_some() => {
                    return Ok(true);
                }
                State::Paused | State::Taken => return Err(taken(self.old)),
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
                    progress.pause();
                    *self.peer_ports.borrow_mut() = self.open_peer_ports()?;
                    say("Ready: the copy equals the old cluster, and follows it");
                    *is_ready = true;
                    if let Some(why) = majority::lacking(self.config).await {
                        say(&why);
                    }
                    if !request.is_there {
                        request.listen()?;
                    }
                }
                // The old cluster may have changed meanwhile, so the next look sets a new goal.
                (goal, tended) = (i64::MAX, Instant::now());
            }
            let (done, all) = (following.revision().unsigned_abs(), seen.revision.unsigned_abs());
            // In a file, the line that says what to do stays the last one.
            if !*is_ready || progress.is_on_terminal() {
                progress.show("revisions copied", Some(Done { done, all }));
            }
            tokio::select! {
                () = sleep(LOOK_EVERY) => {}
                () = request.wait(), if *is_ready && !request.is_there => {}
            }
        }
    }

    fn open_peer_ports(&self) -> Result<Listening, Failure> {
        let opened = serve::bind(&self.peer_addresses)?;
        for port in &opened.0 {
            let set = port.set_nonblocking(true);
            set.map_err(|error| Failure::refused(format!("a port for members: {error}")))?;
        }
        Ok(opened)
    }

    /// Closes the connections by which others see that this member is ready. Otherwise they would fill the
    /// queue of the port, and the next one would find it closed.
    fn accept_probes(&self) {
        for port in &self.peer_ports.borrow().0 {
            while port.accept().is_ok() {}
        }
    }

    /// Whether enough new members are ready. If not, this refuses the request, but `--switch` waits for them.
    async fn has_majority(&self, request: &mut SwitchRequest) -> Result<bool, Failure> {
        let lacking = majority::lacking(self.config).await;
        if let Some(why) = &lacking
            && !request.is_by_flag()
        {
            say(&format!("Not switched over. {why}"));
            request.listen()?;
        }
        Ok(lacking.is_none())
    }

    /// Lets the old cluster take writes again if only this process can have paused it. Returns what has
    /// become of it.
    pub async fn give_back(&self) -> String {
        let how = format!("quorate alarm disarm --endpoints {}", self.old.endpoints());
        if self.config.members.len() > 1 {
            return match self.old.ask(Member::status).await {
                Ok(seen) if seen.state == State::Serving => String::new(),
                _ => format!(
                    "The old cluster refuses writes from the beginning of a switch. The same command goes on with it. To go back, stop \
                     all new members for good, then: {how}"
                ),
            };
        }
        if self.paused.get().is_none() {
            return String::new();
        }
        match timeout(LONGEST_RETURN, self.old.insist(Member::resume)).await {
            Ok(Ok(())) => {
                self.paused.set(None);
                "The old cluster takes writes again".to_owned()
            }
            _ => format!("The old cluster may refuse writes until this has succeeded: {how}"),
        }
    }
}
