//! [`Reporter`]: the progress of a long request.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_admin::wire::Progress;

/// Receives the progress of long work. Only the latest report is kept.
#[derive(Clone, Debug, Default)]
pub struct Reporter(Arc<Mutex<Progress>>);

impl Reporter {
    /// `done` of `total` units of `step` are complete.
    pub fn set(&self, step: &str, done: u64, total: Option<u64>) {
        let step = step.to_owned();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Progress { step, done, total };
    }

    /// The latest report.
    pub fn get(&self) -> Progress {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
