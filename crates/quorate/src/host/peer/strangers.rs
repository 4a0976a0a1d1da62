//! Keeps two kinds of processes from taking a member's place: one of another history, which `quorate_node` recognizes
//! from its greeting, and a clone of a member that is still running.

use std::time::Duration;

use quorate_env::JoinSet;
use quorate_node::handshake::{Hello, Stranger};
use quorate_node::history::{HISTORY_LEVEL, History};
use quorate_node::rejoin::{Question, Reply, View};
use quorate_node::repair::RepairEvent;
use tokio::time::timeout;

use super::inquire::ask;
use super::listen::Listener;
use crate::host::work::Report;

/// A member that has moved waits this long if nothing answers at its former address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Listener {
    /// Compares a dialler's history with this member's. What a dialler shows reaches the node only if it `is_trusted`.
    pub(super) fn compare_histories(
        &self,
        hello: &Hello,
        shown: &History,
        is_trusted: bool,
    ) -> Option<Stranger> {
        if hello.is_inquiry() {
            return None;
        }
        if hello.cluster != self.myself.cluster {
            self.node.meet_other_cluster();
            return None;
        }
        let stranger = Stranger::of(shown, &self.links.history());
        if is_trusted && hello.info.served.yet() {
            (self.reports)(Report::History(RepairEvent::Claimed(hello.from)));
        }
        // A contradicted member stops after its first handshakes, perhaps before this node has dialed it.
        if is_trusted && stranger == Some(Stranger::Forked) && !self.links.is_connected(hello.from) {
            (self.reports)(Report::History(RepairEvent::ForkedCaller(hello.from)));
        }
        stranger
    }

    /// Whether another process runs as this member at its registered address. A clone's greeting looks like that of a
    /// restart, and accepting it would make the original an outdated copy.
    pub(super) async fn is_clone(&self, hello: &Hello) -> bool {
        // A directory that can have been copied was started before, or got its log from a recovery or a restore.
        let has_data = hello.boot > 1 || hello.info.last.0 > 0;
        if !(has_data && self.known_peers.is_new_start(hello)) {
            return false;
        }
        let is_original = |view: &View| {
            let is_other_process = match view.nonce {
                Some(nonce) => hello.info.nonces.last() != Some(&nonce),
                None => hello.features >= HISTORY_LEVEL,
            };
            (view.cluster, view.member) == (hello.cluster, hello.from)
                && is_other_process
                && Stranger::of(&view.history, &self.links.history()).is_none()
        };
        let mut probes = JoinSet::new();
        for address in self.links.addresses_of(hello.from, &self.myself) {
            let transport = self.transport.clone();
            probes.spawn(async move { ask(&*transport, &address, Question::Survey, Vec::new()).await });
        }
        let first_reply = async {
            while let Some(probed) = probes.join_next().await {
                match probed {
                    Ok(Ok(Reply::Member(view))) if is_original(&view) => return true,
                    Ok(Ok(Reply::Member(view))) if view.nonce.as_ref() == hello.info.nonces.last() => break,
                    _ => {}
                }
            }
            false
        };
        timeout(PROBE_TIMEOUT, first_reply).await.unwrap_or(false)
    }
}
