//! Waits for the other founders of a new cluster. Until the cluster has its first leader, a founder connects
//! to the others before it takes part, and its greeting says that it has no data yet.
//! `quorate_node::handshake` has the rules.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_node::handshake::{Gathering, Served};
use tokio::sync::{Notify, watch};

use crate::host::work::{Report, Reports};
use crate::status::Status;

/// The longest wait, whatever the election timeout is.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Founders {
    gathering: Mutex<Gathering>,
    /// Signalled when all founders are connected, or when the node has to end.
    decided: Notify,
}

impl Founders {
    pub(super) fn new(gathering: Gathering) -> Arc<Founders> {
        let founders = Founders {
            gathering: Mutex::new(gathering),
            decided: Notify::new(),
        };
        founders.note(&Report::Events(Vec::new()));
        Arc::new(founders)
    }

    /// Wraps `reports` to see which founders have connected.
    pub(super) fn watching(self: Arc<Founders>, reports: Reports) -> Reports {
        Arc::new(move |report| {
            self.note(&report);
            reports(report);
        })
    }

    fn note(&self, report: &Report) {
        let mut gathering = self.gathering.lock().unwrap_or_else(PoisonError::into_inner);
        match report {
            Report::Events(events) => events.iter().for_each(|event| gathering.note(event)),
            Report::Failed(_) => self.decided.notify_one(),
            _ => {}
        }
        if gathering.is_complete() {
            self.decided.notify_one();
        }
    }

    /// Waits until all founders have connected, for at most `most`.
    pub(super) async fn gather(&self, most: Duration) {
        if tokio::time::timeout(most.min(MAX_WAIT), self.decided.notified())
            .await
            .is_err()
        {
            tracing::info!("not all initial members are reachable: the cluster starts once a majority is");
        }
    }
}

/// Records that the cluster has had a leader.
pub(super) async fn note_service(served: Served, mut status: watch::Receiver<Status>) {
    let either = status.wait_for(|now| now.leader.is_some() || now.stopping).await;
    if either.is_ok_and(|now| now.leader.is_some()) {
        served.note();
    }
}
