//! A member that has moved corrects its own addresses in the log, as an operator would by hand. It takes part
//! before that, since its greetings name its addresses. But members that start later, or have moved as well,
//! look up its address in the log.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Backoff, NodeId, StateMachine};

use super::Members;
use crate::error::{ChangeError, ChangeRefusal};
use crate::group::handle::{Handle, Shared};
use crate::host::peer::Links;
use crate::host::peer::own_addresses::OwnAddresses;
use crate::membership::{Member, MemberChange};

/// The pauses after failed attempts. A cluster may stay for long at a feature level without descriptions.
const BACKOFF: Backoff<Duration> = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// For this long after a correction the member checks that it persists. A description is always replaced as a
/// whole. So a concurrent change of another part of it may write the old address again.
const RECHECK_WITHIN: Duration = Duration::from_secs(10);

impl Members {
    /// Starts the task that corrects the addresses, once the membership lists this node, whose ID is `id`.
    pub(super) fn update_own_address<S: StateMachine>(
        &mut self,
        id: NodeId,
        links: &Links,
        shared: &Arc<Shared<S>>,
    ) {
        let Some(listed) = self.membership.members.get(&id) else {
            return;
        };
        if std::mem::replace(&mut self.updates_address, true) {
            return;
        }
        let configured = self.own_addresses(id).to_vec();
        let listed = listed.addresses.clone();
        links.set_own_addresses(configured.clone());
        if configured.is_empty() || listed.is_empty() {
            return;
        }
        let (handle, links) = (Handle::new(shared.clone()), links.clone());
        links.clone().spawn(async move {
            match links.record_addresses(configured, listed).await {
                None => {}
                Some(Ok(own_addresses)) => correct(handle, links, own_addresses).await,
                // The others still reach it, and an operator can correct its description by hand.
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot determine whether this member's peer address has \
                         changed: the membership may keep the old address");
                }
            }
        });
    }
}

/// Repeats the correction until the log no longer has the addresses that this member replaces.
async fn correct<S: StateMachine>(handle: Handle<S>, links: Links, own_addresses: OwnAddresses) {
    if own_addresses.replaces.is_none() {
        return;
    }
    let mut status = handle.subscribe();
    let mut backoff = BACKOFF;
    loop {
        let led = status.wait_for(|now| now.stopping || now.leader.is_some()).await;
        if led.is_ok_and(|now| now.stopping) {
            return;
        }
        match correct_once(&handle, &links, &own_addresses).await {
            Ok(false) => return,
            Ok(true) => {
                let undone = status.wait_for(|now| {
                    let listed = now.membership.members.get(&now.id);
                    now.stopping || listed.is_some_and(|listed| own_addresses.corrects(&listed.addresses))
                });
                if tokio::time::timeout(RECHECK_WITHIN, undone).await.is_err() {
                    return;
                }
            }
            Err(why) => {
                tracing::debug!(%why, "cannot update this member's peer address in the membership yet");
                tokio::time::sleep(backoff.advance()).await;
            }
        }
    }
}

/// Returns whether there was something to correct.
async fn correct_once<S: StateMachine>(
    handle: &Handle<S>,
    links: &Links,
    own_addresses: &OwnAddresses,
) -> Result<bool, String> {
    let id = handle.status().id;
    let known = handle.status().membership;
    let Some(listed) = known.members.get(&id) else {
        return Ok(false);
    };
    // This may take long, so it comes first: the read and the change below should follow each other closely.
    if links.is_at(&listed.addresses).await {
        return Ok(false);
    }
    // This member's log may lag behind. After a linearizable read it has every acknowledged change.
    handle.read(|_| ()).await.map_err(|error| error.to_string())?;
    let now = handle.status().membership;
    let Some(listed) = now
        .members
        .get(&id)
        .filter(|listed| own_addresses.corrects(&listed.addresses))
    else {
        return Ok(false);
    };
    let member = Member {
        addresses: own_addresses.configured.clone(),
        ..listed.clone()
    };
    let (from, to) = (listed.addresses.join(" "), member.addresses.join(" "));
    let change = vec![MemberChange::Describe { id, member }];
    match handle.change_membership(change, false).await {
        Ok(_) => {
            tracing::info!(%from, %to, "updated this member's peer address in the membership");
            Ok(true)
        }
        Err(ChangeError::NotDone(ChangeRefusal::Nothing)) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}
