//! The one way to run the leader's periodic work.
//!
//! A member may be deposed at any moment, and learns that late. So a job never relies on leading: the state machine
//! checks each of its commands again, and the next leader repeats whatever was lost.

use quorate_base::Term;

use super::member::MemberState;
use crate::Error;

/// Work that the leader repeats.
pub(crate) trait LeaderJob {
    /// What it does. It follows "cannot" in the log.
    const ACTION: &str;

    /// Waits until the next step is due. This precedes every step, also on a follower.
    async fn pause(&mut self);

    /// One step on the leader. A series of errors gets one warning; a job that needs more reports them itself.
    async fn lead(&mut self, term: Term) -> Result<(), Error>;

    /// One step on any other member, for a job that must be prepared to take over.
    async fn follow(&mut self) {}
}

impl MemberState {
    /// The term in which this member leads, unless it is shutting down.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        let status = self.status.borrow();
        (status.leader == Some(status.id) && !status.stopping).then_some(status.term)
    }
}

/// Runs a job until the member's tasks are canceled.
pub(crate) async fn run<J: LeaderJob>(member: &MemberState, mut job: J) {
    // The term of the current series of failures, which gets one warning.
    let mut failing = None;
    loop {
        job.pause().await;
        let Some(term) = member.leading_term() else {
            job.follow().await;
            continue;
        };
        match job.lead(term).await {
            Ok(()) => failing = None,
            // The loss of leadership explains the error, and the successor does the work.
            Err(_) if member.leading_term() != Some(term) => {}
            Err(error) => {
                if failing.replace(term) != Some(term) {
                    tracing::warn!(%error, "cannot {}: retrying", J::ACTION);
                }
            }
        }
    }
}
