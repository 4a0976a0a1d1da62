//! What the peer listener asks of the node behind it.

use std::sync::atomic::Ordering::Relaxed;

use quorate_base::{NodeId, StateMachine};
use quorate_raft::{self as raft, Change};

use super::handle::Handle;
use crate::error::ChangeError;
use crate::host::peer::admission::{Boxed, LocalNode};
use crate::host::peer::http::PeerHttp;
use crate::membership::{Member, MemberChange};
use crate::status::Status;

impl<S: StateMachine> Handle<S> {
    /// Calls `serve` with each connection to the peer port that begins with `GET`, and with the reason why an
    /// inquiry about the membership would be refused on it. Such a connection has the limits of a handshake. An error
    /// counts as a rejected connection. Only the first call has an effect.
    #[doc(hidden)]
    pub fn serve_http_on_peer_port(&self, serve: PeerHttp) {
        self.shared().peer_http.get_or_init(|| serve);
    }
}

impl<S: StateMachine> LocalNode for Handle<S> {
    fn status(&self) -> Status {
        Handle::status(self)
    }

    fn http(&self) -> Option<PeerHttp> {
        self.shared().peer_http.get().cloned()
    }

    fn meet_other_cluster(&self) {
        self.shared().met_other_cluster.notify_one();
    }

    fn meet_peer(&self, peer: NodeId, is_wiped: bool) {
        let wiped = &self.shared().wiped_leader;
        // The supervisor waits for changes of the status.
        self.shared().status.send_if_modified(|now| {
            if !is_wiped {
                return wiped.compare_exchange(peer.0, 0, Relaxed, Relaxed).is_ok();
            }
            let follows_it = now.leader == Some(peer) && !now.membership.is_voter(now.id);
            follows_it && wiped.swap(peer.0, Relaxed) != peer.0
        });
    }

    fn is_damaged(&self) -> bool {
        self.repair_status().current.is_some()
    }

    fn committed_config(&self) -> Boxed<'_, Option<raft::Membership>> {
        Box::pin(async {
            let term = self.confirm_leadership().await.ok()?;
            let before = Handle::status(self);
            let leads = |now: &Status| now.term == term && now.is_leader();
            let after = self.wait_for(|now| now.commit >= before.last_log.index || !leads(now));
            (leads(&after.await) && leads(&before)).then(|| before.membership.to_config())
        })
    }

    fn change(&self, changes: Vec<Change>) -> Boxed<'_, Result<raft::Membership, ChangeError>> {
        let public = |change| match change {
            Change::Remove(id) => MemberChange::Remove(id),
            Change::AddLearner { id, promote, about } => {
                let member = Member::decode(id, &about);
                MemberChange::AddLearner { id, promote, member }
            }
            other => unreachable!("a replacement only removes and adds, not {other:?}"),
        };
        let changes = changes.into_iter().map(public).collect();
        Box::pin(async { Ok(self.change_membership(changes, false).await?.to_config()) })
    }
}
