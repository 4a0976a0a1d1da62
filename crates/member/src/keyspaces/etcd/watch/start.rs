//! Finds where a watcher without a start revision begins: after every acknowledged write. Usually this member just
//! catches up. A stream's requests are served in order, so a member that lags asks the others for the revision instead.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate::Reason;
use quorate_kv::Kv;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::gate::Gate;
use crate::gate::caller::ANONYMOUS;
use crate::store::Store;
use crate::store::peer_requests::{Refusal, Request, send};

/// The pause before a failed attempt is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// The last revision that another member has reported, and when it was asked. All streams share it.
#[derive(Default)]
pub(crate) struct WatchStart(Mutex<Option<(i64, Instant)>>);

impl WatchStart {
    /// The cluster's revision, or 0 if this member's own is to be used.
    pub async fn revision(&self, gate: &Gate) -> i64 {
        let Ok(permit) = gate.admit_local(&ANONYMOUS).await else {
            return 0;
        };
        let (store, called) = (permit.store(), Instant::now());
        let of_others = async {
            sleep(gate.member.config.heartbeat).await;
            // If no member can serve a read in time, the cluster is as good as leaderless.
            let asking = tokio::time::timeout(gate.member.config.timeout, self.ask(gate, store, called));
            asking.await.unwrap_or(0)
        };
        quorate_env::select! {
            () = catch_up(gate, store) => 0,
            revision = of_others => revision,
        }
    }

    /// Any member may answer, because the leader's state machine can be the slow one.
    async fn ask(&self, gate: &Gate, store: &Store, called: Instant) -> i64 {
        let mut last = self.0.lock().await;
        if let Some((revision, _)) = last.filter(|(_, asked)| *asked > called) {
            return revision;
        }
        let (asked, mut answers) = (Instant::now(), FuturesUnordered::new());
        for &voter in &gate.member.membership().voters {
            if voter != gate.member.config.id {
                answers.push(async move {
                    loop {
                        if let Ok(Some(revision)) =
                            send::<Option<i64>>(store, voter, &Request::Revision).await
                        {
                            return revision;
                        }
                        sleep(RETRY).await;
                    }
                });
            }
        }
        match answers.next().await {
            Some(revision) => last.insert((revision, asked)).0,
            // The only voter has acknowledged all writes itself.
            None => 0,
        }
    }
}

/// Waits until this member has applied every acknowledged write, knows no leader, or has to end its streams.
async fn catch_up(gate: &Gate, store: &Store) {
    while gate.member.leader().is_some() && gate.refusal().is_none() {
        match store.sync_if_led().await {
            Ok(false) | Err(Error::NotExecuted(Reason::Busy | Reason::LinkDown | Reason::Timeout)) => {
                sleep(RETRY).await
            }
            Ok(true) | Err(_) => return,
        }
    }
}

/// Answers another member.
pub(crate) async fn answer(gate: &Gate) -> Result<Option<i64>, Refusal> {
    let permit = gate.admit_local(&ANONYMOUS).await.map_err(Refusal::Failed)?;
    let revision = permit.store().read(false, Kv::revision).await;
    revision.map(Some).map_err(Refusal::Failed)
}
