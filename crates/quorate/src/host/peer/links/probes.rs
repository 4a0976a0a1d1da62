//! Finds out which process answers at this member's addresses: this one, or the original of a clone.

use super::Links;
use crate::host::peer::inquire::{inquire, runs_at, survey_first};
use crate::host::peer::own_addresses::is_wildcard;

impl Links {
    /// Connects to these addresses. Returns whether this node itself answers at one of them.
    pub(crate) async fn is_at(&self, addresses: &[String]) -> bool {
        let (me, dialing) = {
            let state = self.lock();
            (state.me, state.dialing.clone())
        };
        let Some(dialing) = dialing else { return false };
        for address in addresses {
            let answer = inquire(&*dialing.transport, address, dialing.myself.features, Vec::new()).await;
            if answer.is_ok_and(|answer| answer.cluster == dialing.myself.cluster && answer.member == me) {
                return true;
            }
        }
        false
    }

    /// Like [`is_at`](Links::is_at), but another process with this member's ID does not count.
    pub(crate) async fn is_this_process_at(&self, addresses: &[String]) -> bool {
        let Some(dialing) = self.lock().dialing.clone() else {
            return false;
        };
        let nonce = dialing.myself.info.nonces.last().copied();
        if let Some(is_there) = runs_at(&*dialing.transport, nonce, addresses).await {
            dialing.known_peers.is_behind_nat(addresses, Some(false)).await;
            return is_there;
        }
        // Behind NAT, a node may not reach itself. If it announces no other address, a member that dials it has used these.
        let is_no_other = |own: &String| addresses.contains(own) || is_wildcard(own);
        if !self.lock().own_addresses.iter().all(is_no_other) {
            return false;
        }
        let is_dialed = self.lock().peers.values().any(|it| it.is_here && !it.guest);
        let was_dialed = dialing
            .known_peers
            .is_behind_nat(addresses, is_dialed.then_some(true))
            .await;
        is_dialed || was_dialed
    }

    /// Whether another process with this member's ID and history answers at one of these addresses.
    pub(crate) async fn is_original_at(&self, addresses: &[String]) -> bool {
        let Some(dialing) = self.lock().dialing.clone() else {
            return false;
        };
        let (me, nonce) = (self.lock().me, dialing.myself.info.nonces.last().copied());
        let reply = survey_first(&*dialing.transport, addresses).await;
        let is_found = reply.as_ref().and_then(|it| it.view()).is_some_and(|view| {
            let has_same_history = view.history.id().is_some() && view.history.id() == self.history().id();
            has_same_history && view.member == me && view.nonce != nonce
        });
        if is_found {
            dialing.known_peers.is_behind_nat(addresses, Some(false)).await;
        }
        is_found
    }
}
