//! Keeps two kinds of processes from taking a member's place: one of another history, which `quorate_node` recognizes
//! from its greeting, and a clone of a member that is still running.

use std::time::Duration;

use quorate_env::JoinSet;
use quorate_node::handshake::{Hello, Refusal, Stranger};
use quorate_node::history::History;
use quorate_node::rejoin::{Question, Reply, View};
use quorate_node::repair::RepairEvent;
use tokio::time::timeout;

use super::inquire::ask;
use super::listen::Listener;
use crate::host::work::Report;

/// A member that has moved waits this long if nothing answers at its former address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a probe that must be answered. It leaves time for the rest of the handshake.
const REQUIRED_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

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

    /// Refuses a dialler if another process runs as that member at its registered address. A clone's greeting looks like
    /// that of a restart, and accepting it would make the original an outdated copy.
    pub(super) async fn refuse_clone(&self, hello: &Hello) -> Result<(), Refusal> {
        // A directory that can have been copied was started before, or got its log from a recovery or a restore.
        let has_data = hello.boot > 1 || hello.info.last.0 > 0;
        if !(has_data && self.known_peers.is_new_start(hello)) {
            return Ok(());
        }
        let is_original = |view: &View| {
            (view.cluster, view.member) == (hello.cluster, hello.from)
                && view.nonce.as_ref() != hello.info.nonces.last()
                && Stranger::of(&view.history, &self.links.history()).is_none()
        };
        let mut probes = JoinSet::new();
        for address in self.links.addresses_of(hello.from, &self.myself) {
            let transport = self.transport.clone();
            probes.spawn(async move { ask(&*transport, &address, Question::Survey, Vec::new()).await });
        }
        let first_reply = async {
            while let Some(probed) = probes.join_next().await {
                let Ok(Ok(Reply::Member(view))) = probed else {
                    continue;
                };
                if is_original(&view) {
                    let (id, boot) = (hello.from, hello.boot);
                    return Some(Err(Refusal::Duplicate { id, boot }));
                }
                if view.nonce.as_ref() == hello.info.nonces.last() {
                    return Some(Ok(()));
                }
            }
            None
        };
        // Silence usually means that the member has moved, but not while this node is connected to it. A joining node
        // loses nothing by waiting, and could never join if it recorded a clone of the leader.
        let must_answer = self.links.config().voters.is_empty() && self.links.is_connected(hello.from);
        let (limit, unanswered) = if must_answer {
            (REQUIRED_PROBE_TIMEOUT, Err(Refusal::NotRecorded))
        } else {
            (PROBE_TIMEOUT, Ok(()))
        };
        timeout(limit, first_reply)
            .await
            .ok()
            .flatten()
            .unwrap_or(unanswered)
    }
}
