//! Finds forks among the logs of a cluster without a leader. The newest log then need not have the others' acknowledged
//! writes: an older copy that has won one election is newer than the original, without a single write.

use quorate_base::LogId;

use super::{Cause, Outage};
use crate::history::{History, Relation};
use crate::rejoin::{Data, Reply, describe};

struct Log<'a> {
    name: String,
    cluster: u64,
    last: LogId,
    history: &'a History,
    is_unusable: bool,
}

fn log_of(reply: &Reply) -> Option<Log<'_>> {
    match reply {
        Reply::Member(view) if !view.is_damaged => Some(Log {
            name: describe(&view.config, view.member).name,
            cluster: view.cluster,
            last: view.last,
            history: &view.history,
            is_unusable: false,
        }),
        Reply::Waiting(applicant) if applicant.last > LogId::ZERO => Some(Log {
            name: applicant.name.clone(),
            cluster: applicant.cluster,
            last: applicant.last,
            history: &applicant.history,
            is_unusable: applicant.data == Data::Unusable,
        }),
        _ => None,
    }
}

/// [`Cause::Forked`] if a log contradicts the newest one. The replies include the surveyor's own.
pub(super) fn find(replies: &[Reply]) -> Option<Cause> {
    let logs = || replies.iter().filter_map(log_of);
    let newest = logs().max_by_key(|log| (log.last, log.name.clone()))?;
    let has_witness = replies
        .iter()
        .filter_map(Reply::view)
        .any(|it| it.config.witness().is_some());
    let has_forked = |other: &Log| {
        let mut history = other.history.clone();
        // A witness may have elected a rejected copy, so that election does not show that this tail was uncommitted.
        if has_witness && newest.is_unusable {
            history.extend(other.last.term, other.last.index);
        }
        other.cluster == newest.cluster && history.relation_to(newest.history) == Relation::Forked
    };
    let other = logs()
        .filter(has_forked)
        .max_by_key(|log| (log.last, log.name.clone()))?;
    Some(Cause::Forked([other.name, newest.name]))
}

/// Why the members that gave these replies have no leader.
pub(super) fn explain_outage(replies: &[Reply]) -> Cause {
    Outage::of(replies).map_or(Cause::NoLeader, |outage| {
        find(replies).unwrap_or(Cause::NoQuorum(outage))
    })
}
