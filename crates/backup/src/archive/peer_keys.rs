//! Tracks which other members object to clear text, for a leader that does not encrypt.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate::NodeId;
use quorate_member::Unchecked;
use tokio::time::timeout;

use super::key_record::RECORDED;
use super::member::PAUSE;

/// Each member's last [answer](super::key_record::KeyRecord::answer). Silence does not change an answer: stopping the members that
/// have a key must not turn encryption off.
#[derive(Default)]
pub(super) struct PeerKeys(RefCell<BTreeMap<NodeId, String>>);

impl PeerKeys {
    /// Asks all members, and forgets those that were removed. If all that are connected time out, it asks again:
    /// there may be no other way to learn that the backup is encrypted.
    pub async fn refresh(&self, handle: &Unchecked) {
        let ask = |(member, is_connected): (NodeId, bool)| async move {
            let response = timeout(PAUSE, handle.archive_key_at(member)).await;
            if let Ok(Some(answer)) = &response {
                self.0.borrow_mut().insert(member, answer.clone());
            }
            is_connected.then_some(response.is_ok())
        };
        loop {
            let status = handle.node().status();
            let peers = Vec::from_iter(status.peers.iter().map(|(id, peer)| (*id, peer.connected)));
            let responded = join_all(peers.into_iter().map(ask)).await;
            if responded.contains(&Some(true)) || !responded.contains(&Some(false)) {
                break;
            }
        }
        let members = handle.members_unchecked();
        let is_member = |id: &NodeId| members.iter().any(|member| member.id == *id);
        self.0.borrow_mut().retain(|id, _| is_member(id));
    }

    /// Whether any member objects to clear text.
    pub fn has_objection(&self) -> bool {
        self.0.borrow().values().any(|answer| !answer.is_empty())
    }

    /// Whether every other member has answered. One that has not may have a key.
    pub fn is_complete(&self, handle: &Unchecked) -> bool {
        let answers = self.0.borrow();
        handle
            .node()
            .status()
            .peers
            .keys()
            .all(|id| answers.contains_key(id))
    }

    /// The name of a member that encrypts, and its key ID.
    pub fn encrypting(&self, handle: &Unchecked) -> Option<(String, String)> {
        self.find(handle, |answer| !answer.is_empty() && answer != RECORDED)
    }

    /// The name of a member that has only the record.
    pub fn recorded(&self, handle: &Unchecked) -> Option<String> {
        self.find(handle, |answer| answer == RECORDED)
            .map(|(name, _)| name)
    }

    fn find(&self, handle: &Unchecked, is_wanted: fn(&str) -> bool) -> Option<(String, String)> {
        let answers = self.0.borrow();
        let (id, answer) = answers.iter().find(|(_, answer)| is_wanted(answer))?;
        let member = handle.members_unchecked().into_iter().find(|it| it.id == *id);
        let name = member.map(|it| it.name).filter(|name| !name.is_empty());
        Some((name.unwrap_or_else(|| format!("{:x}", id.0)), answer.clone()))
    }
}
