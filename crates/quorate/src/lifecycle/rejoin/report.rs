//! Tells the operator why a member waits: in the log, and as values.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{Advice, Fault, Wording};

/// An unchanged message is logged again after this time.
const REPEAT: Duration = Duration::from_secs(60);

/// See [`Rejoin::advisor`](super::Rejoin::advisor).
#[derive(Clone, Debug, Default)]
pub struct Advisor(Arc<Mutex<Option<Advice>>>);

impl Advisor {
    /// `None` while the member has a leader, and for a few election timeouts without one.
    pub fn advice(&self) -> Option<Advice> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, advice: Option<Advice>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = advice;
    }
}

#[derive(Debug, Default)]
pub(super) struct Reporter {
    pub wording: Wording,
    pub advisor: Advisor,
    logged_at: Option<Instant>,
    /// When each address was last reported as unreachable, and why.
    unreachable: BTreeMap<(String, String), Instant>,
}

impl Reporter {
    pub fn advise(&self, fault: &Fault, is_automatic: bool) -> Advice {
        self.wording.advise(fault, fault.cause.remedies(is_automatic))
    }

    /// Publishes the advice, and logs it unless it has just been logged.
    pub fn report(&mut self, fault: &Fault, is_automatic: bool) {
        let advice = self.advise(fault, is_automatic);
        if self.advisor.advice().as_ref() != Some(&advice)
            || self.logged_at.is_none_or(|at| at.elapsed() >= REPEAT)
        {
            tracing::warn!("{}", advice.message);
            self.logged_at = Some(Instant::now());
        }
        self.advisor.set(Some(advice));
    }

    /// Logs why addresses gave no reply. The reason may be this member's own, such as a wrong CA.
    pub fn log_unreachable(&mut self, failures: Vec<(String, String)>) {
        self.unreachable.retain(|_, at| at.elapsed() < REPEAT);
        for failure in failures {
            self.unreachable
                .entry(failure)
                .or_insert_with_key(|(address, why)| {
                    tracing::warn!(%address, %why, "peer is not reachable");
                    Instant::now()
                });
        }
    }

    pub fn reset(&mut self) {
        self.advisor.set(None);
    }
}
