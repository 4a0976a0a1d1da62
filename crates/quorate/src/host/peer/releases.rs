//! Keeps releases before 0.4.0 out of the cluster.
//!
//! A greeting does not name its sender's release, and its feature level is only what the program is configured to
//! claim. So a low level is merely a reason to look: the reply to a survey shows the release, whatever the
//! configuration. A peer that does not reply is not refused, because it may be a supported member that has moved. Each
//! direction is checked separately, and Raft makes no progress with a peer unless both are open.

use std::time::Duration;

use quorate_env::JoinSet;
use quorate_net::Transport;
use quorate_node::handshake::{Hello, OLDEST_RELEASE_LEVEL, Refusal};
use quorate_node::rejoin::Question;
use tokio::time::timeout;

use super::inquire::ask_any_release;
use super::links::Dialing;
use super::listen::Listener;

/// How long a handshake waits for the reply that shows the peer's release.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a release before 0.4.0 runs at `address`. `None` if nothing replies in time.
async fn is_old_release(transport: &dyn Transport, address: &str) -> Option<bool> {
    let survey = ask_any_release(transport, address, Question::Survey, Vec::new());
    let reply = timeout(SURVEY_TIMEOUT, survey).await.ok()?.ok()?;
    Some(reply.is_none())
}

impl Listener {
    /// Refuses a dialer if a release before 0.4.0 is the first to reply at its registered addresses.
    pub(super) async fn refuse_old_release(&self, hello: &Hello) -> Result<(), Refusal> {
        if hello.features >= OLDEST_RELEASE_LEVEL {
            return Ok(());
        }
        let mut surveys = JoinSet::new();
        for address in self.links.addresses_of(hello.from, &self.myself) {
            let transport = self.transport.clone();
            surveys.spawn(async move { is_old_release(&*transport, &address).await });
        }
        while let Some(surveyed) = surveys.join_next().await {
            if let Ok(Some(is_old)) = surveyed {
                return if is_old { Err(Refusal::OldRelease) } else { Ok(()) };
            }
        }
        Ok(())
    }
}

impl Dialing {
    /// Whether the member that has accepted a connection at `address` runs a release before 0.4.0.
    pub(super) async fn has_reached_old_release(&self, address: &str) -> bool {
        // No such release runs in a cluster at a higher level. A joining node does not know the level yet, and gets no
        // log from an old leader, since its listener refuses that.
        let config = self.links.config();
        config.level < OLDEST_RELEASE_LEVEL
            && !config.voters.is_empty()
            && is_old_release(&*self.transport, address).await == Some(true)
    }
}
