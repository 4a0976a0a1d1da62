//! Tracks which other members object to clear text, for a leader that does not encrypt.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate::NodeId;
use quorate_replica::Unchecked;
use tokio::time::{sleep, timeout};

use super::key_record::{KeyRecord, RECORDED};
use super::member::PAUSE;

/// Each member's last [answer](KeyRecord::answer). Silence does not change an answer: stopping the members that
/// have a key must not turn encryption off.
#[derive(Default)]
pub(super) struct PeerKeys(RefCell<BTreeMap<NodeId, String>>);

impl PeerKeys {
    /// Asks all members, and forgets those that were removed. If all that are connected time out, it asks again:
    /// a new member may have no other way to learn that the backup is encrypted.
    pub async fn refresh(&self, handle: &Unchecked, record: &KeyRecord) {
        let ask = |(member, is_connected): (NodeId, bool)| async move {
            let response = timeout(PAUSE, handle.archive_key_at(member)).await;
            if let Ok(Some(answer)) = &response {
                record.learn(answer);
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

    /// Refreshes the answers until the future is dropped.
    pub async fn poll(&self, handle: &Unchecked, record: &KeyRecord) -> std::convert::Infallible {
        loop {
            sleep(PAUSE).await;
            self.refresh(handle, record).await;
        }
    }

    /// The name of a member that encrypts, and its key ID.
    pub fn encrypting(&self, handle: &Unchecked) -> Option<(String, String)> {
        self.find(handle, |answer| {
            (!answer.is_empty() && !answer.starts_with(RECORDED)).then_some(answer)
        })
    }

    /// The name of a member that has only the record, and the key ID in it.
    pub fn recorded(&self, handle: &Unchecked) -> Option<(String, String)> {
        self.find(handle, |answer| answer.strip_prefix(RECORDED))
    }

    fn find(&self, handle: &Unchecked, key_in: fn(&str) -> Option<&str>) -> Option<(String, String)> {
        let answers = self.0.borrow();
        let (id, key) = answers.iter().find_map(|(id, it)| Some((id, key_in(it)?)))?;
        let member = handle.members_unchecked().into_iter().find(|it| it.id == *id);
        let name = member.map(|it| it.name).filter(|name| !name.is_empty());
        Some((name.unwrap_or_else(|| format!("{:x}", id.0)), key.to_owned()))
    }
}
