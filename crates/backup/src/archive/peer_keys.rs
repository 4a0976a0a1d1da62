//! Tracks which other members encrypt the backup, for a leader that does not.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate::NodeId;
use quorate_replica::Unchecked;
use tokio::time::{sleep, timeout};

use super::member::PAUSE;

/// Each member's last key ID, which is empty if it does not encrypt. Silence does not change an answer: stopping the members that have a
/// key must not turn encryption off.
#[derive(Default)]
pub(super) struct PeerKeys(RefCell<BTreeMap<NodeId, String>>);

impl PeerKeys {
    /// Asks all members once, and forgets those that were removed.
    pub async fn refresh(&self, handle: &Unchecked) {
        let peers = Vec::from_iter(handle.node().status().peers.keys().copied());
        let ask = |member| async move {
            if let Ok(Some(key)) = timeout(PAUSE, handle.archive_key_at(member)).await {
                self.0.borrow_mut().insert(member, key);
            }
        };
        join_all(peers.into_iter().map(ask)).await;
        let members = handle.members_unchecked();
        let is_member = |id: &NodeId| members.iter().any(|member| member.id == *id);
        self.0.borrow_mut().retain(|id, _| is_member(id));
    }

    /// Refreshes the answers until the future is dropped.
    pub async fn poll(&self, handle: &Unchecked) -> std::convert::Infallible {
        loop {
            sleep(PAUSE).await;
            self.refresh(handle).await;
        }
    }

    /// The name of a member that encrypts, and its key ID.
    pub fn encrypting(&self, handle: &Unchecked) -> Option<(String, String)> {
        let keys = self.0.borrow();
        let (id, key) = keys.iter().find(|(_, key)| !key.is_empty())?;
        let member = handle.members_unchecked().into_iter().find(|it| it.id == *id);
        let name = member.map(|it| it.name).filter(|name| !name.is_empty());
        Some((name.unwrap_or_else(|| format!("{:x}", id.0)), key.clone()))
    }
}
