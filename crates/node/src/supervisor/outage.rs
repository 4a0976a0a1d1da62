//! What a process can tell an operator about a cluster without a leader, and when it may recover one.

use quorate_base::{LogId, NodeId};
use quorate_raft::quorum::{has_quorum, has_quorum_with_witness};

use crate::rejoin::{Applicant, Data, Reply, View, describe, is_successor, place_of};

/// A cluster whose running members are no quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outage {
    /// So many voters have reported the loss of their data that the others can never be a quorum.
    pub is_permanent: bool,
    /// The name and the cluster of the member with the newest log, among those that replied and are not damaged.
    pub survivor: Option<(String, u64)>,
}

impl Outage {
    /// Assesses the replies to a survey, including the surveyor's own. `None` if a quorum is running.
    pub fn of(replies: &[Reply]) -> Option<Outage> {
        let views = || replies.iter().filter_map(Reply::view);
        let applicants = || {
            replies.iter().filter_map(|reply| match reply {
                Reply::Waiting(applicant) => Some(applicant),
                _ => None,
            })
        };
        if views().any(|view| view.leads) {
            return None;
        }
        let mut is_permanent = false;
        if let Some(newest) = views()
            .filter(|view| view.has_served)
            .max_by_key(|view| view.last)
        {
            let runs = |id| views().any(|view| view.member == id && view.cluster == newest.cluster);
            if has_quorum(&newest.config, runs) {
                return None;
            }
            let has_lost = |id: NodeId| {
                let mut lost = applicants().filter(|applicant| applicant.data != Data::Intact);
                lost.any(|applicant| place_of(&newest.config, &applicant.addresses) == Ok(id))
            };
            is_permanent = !has_quorum_with_witness(&newest.config, |id| !has_lost(id));
        }
        let running = views()
            .filter(|view| !view.is_damaged)
            .map(|view| (view.last, describe(&view.config, view.member).name, view.cluster));
        let waiting =
            applicants().map(|applicant| (applicant.last, applicant.name.clone(), applicant.cluster));
        // The name breaks ties, so that all members advise the same.
        let newest = running.chain(waiting).filter(|log| log.0 > LogId::ZERO).max();
        Some(Outage {
            is_permanent,
            survivor: newest.map(|(_, name, cluster)| (name, cluster)),
        })
    }
}

/// Whether the stopped member `own`, which an operator has named, recovers its cluster. `None`: not known yet.
///
/// Silence proves nothing, since the others may be a working majority behind a partition. So it recovers only when
/// so many voters reply that they are not running that the rest is no quorum, even with a witness. `can_start` is false if its data
/// was rejected.
pub fn should_recover(own: &View, can_start: bool, replies: &[Reply]) -> Option<bool> {
    let views = || replies.iter().filter_map(Reply::view);
    let peers = || views().filter(|view| view.cluster == own.cluster);
    let runs = |id| (id == own.member && can_start) || peers().any(|view| view.member == id);
    if views().any(|view| is_successor(&view.config, own.cluster))
        || peers().any(|view| view.leads)
        || has_quorum(&own.config, runs)
    {
        return Some(false);
    }
    if newer_log(own, replies).is_some() {
        return None;
    }
    let waits = |id: NodeId| {
        replies.iter().any(|reply| match reply {
            // Any other process with intact data is about to start.
            Reply::Waiting(other) if other.data != Data::Intact || is_held(other, own) => {
                place_of(&own.config, &other.addresses) == Ok(id)
            }
            // It is back on data from before an earlier recovery, and stops when it meets the next successor.
            Reply::Member(other) if is_successor(&own.config, other.cluster) => {
                place_of(&own.config, &describe(&other.config, other.member).addresses) == Ok(id)
            }
            _ => false,
        })
    };
    (!has_quorum_with_witness(&own.config, |id| id != own.member && !waits(id))).then_some(true)
}

/// The member with the newest log among those that await a recovery from `own`, if that log is newer than its own.
/// The request is then a mistake, or left over from an earlier outage.
pub fn newer_log<'a>(own: &View, replies: &'a [Reply]) -> Option<&'a Applicant> {
    let held = replies.iter().filter_map(|reply| match reply {
        Reply::Waiting(other) if is_held(other, own) => Some(other),
        _ => None,
    });
    held.max_by_key(|other| other.last)
        .filter(|other| other.last > own.last)
}

fn is_held(other: &Applicant, own: &View) -> bool {
    other.awaits_recovery && other.cluster == own.cluster
}
