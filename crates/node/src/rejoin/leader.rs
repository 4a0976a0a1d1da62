//! The leader's decision about an applicant.

use quorate_base::NodeId;
use quorate_marks::reached;
use quorate_raft::{Change, Membership, Promote};
use thiserror::Error;

use super::Applicant;
use super::ids::{addresses, recent_replacements, replacement};

/// Why the leader gives an applicant no ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Denial {
    /// It does not lead, or another change is in progress.
    #[error("the leader is changing, or another membership change is in progress")]
    Busy,
    /// No member has the applicant's address.
    #[error("the cluster has no member with this peer address: it was removed, or has not been added")]
    NotMember,
    /// Several members have it.
    #[error("several members have this peer address")]
    Ambiguous,
    /// The applicant did not answer at the registered address.
    #[error("the leader does not reach this process at the member's registered peer address")]
    Unconfirmed,
    /// The member is running.
    #[error("the member with this peer address is still connected to the leader")]
    Connected,
    /// The applicant's certificate does not represent the member.
    #[error("the peer certificate is not valid for the member with this peer address")]
    Certificate,
    /// The applicant's release is too old for the cluster.
    #[error("the cluster uses features that this release does not support")]
    Features,
    /// The member was replaced too often.
    #[error("this member has reached its limit of new IDs in 24 hours, so its storage is probably failing")]
    Limit,
    /// The remaining voters that are running would not be a quorum.
    #[error("too few of the other voters are running to replace this member")]
    WouldLoseQuorum,
}

/// What the leader has found out about a place.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The nonce in the request.
    pub nonce: u64,
    /// The applicant that answered when the leader connected to the member's registered address.
    pub found: Option<Applicant>,
    /// The leader has a record of a data directory with the member's ID.
    pub has_started: bool,
    /// The member is the leader itself, or is connected to it.
    pub is_connected: bool,
    /// The Unix time in seconds.
    pub now: u32,
}

/// The ID for an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The ID.
    pub id: NodeId,
    /// The membership change that must be committed first, without force. Empty if the member has not started.
    pub changes: Vec<Change>,
}

/// The member with the first of these addresses that any member has.
pub fn place_of(config: &Membership, own: &[String]) -> Result<NodeId, Denial> {
    for address in own {
        let is_there = |id: &NodeId| {
            let registered = addresses(config, *id);
            registered.iter().any(|at| at.eq_ignore_ascii_case(address))
        };
        let mut members = config.members().into_iter().filter(is_there);
        match (members.next(), members.next()) {
            (Some(id), None) => return Ok(id),
            (Some(_), Some(_)) => return Err(Denial::Ambiguous),
            (None, _) => {}
        }
    }
    Err(Denial::NotMember)
}

/// Decides about a request for `place`. `config` must be committed, and the caller must have confirmed its
/// leadership after it collected the evidence. A repeated request gets the same ID until that ID has started.
pub fn judge(config: &Membership, place: NodeId, evidence: &Evidence) -> Result<Grant, Denial> {
    if config.is_joint() || !config.is_member(place) {
        return Err(Denial::Busy);
    }
    let Some(applicant) = evidence
        .found
        .as_ref()
        .filter(|found| found.nonce == evidence.nonce)
    else {
        reached!("node.rejoin.unconfirmed");
        return Err(Denial::Unconfirmed);
    };
    if evidence.is_connected {
        return Err(Denial::Connected);
    }
    if applicant.features < config.level {
        return Err(Denial::Features);
    }
    // A learner's votes count in no configuration that can still be committed, and its acknowledgements count
    // only for the leader that received them, which has a record of it.
    let promote = config.learners.get(&place).copied();
    if promote.is_some() && !evidence.has_started && applicant.former != Some(place) {
        reached!("node.rejoin.vacant_place");
        let (id, changes) = (place, Vec::new());
        return Ok(Grant { id, changes });
    }
    if recent_replacements(config, place, evidence.now) >= applicant.limit.unwrap_or(0) {
        reached!("node.rejoin.limit");
        return Err(Denial::Limit);
    }
    reached!("node.rejoin.replaces_learner", promote.is_some());
    let id = replacement(config, place, evidence.now);
    assert!(
        !config.is_member(id) && !config.removed.contains(&id),
        "an ID is never used twice"
    );
    let add = Change::AddLearner {
        id,
        promote: promote.unwrap_or(Promote::WhenCaughtUp),
        about: config.about.get(&place).cloned().unwrap_or_default(),
    };
    let changes = vec![Change::Remove(place), add];
    Ok(Grant { id, changes })
}
