//! Finds entries in the other members' logs. The leader's own log lacks unarchived entries after damage, a full
//! disk or a snapshot.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate::{Index, NodeId};
use quorate_archive::{Entry, LogRead};
use quorate_member::{PeerLog, Unchecked};

use super::member::PAUSE;

/// How often a member is asked for an entry. Waiting longer for it would leave all new changes without a backup.
const ATTEMPTS: usize = 3;
/// A member that failed all attempts is skipped for this long, so that it does not delay every read of a takeover.
const SKIP: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct PeerLogs {
    /// The member that last had the entries. It is asked first.
    source: Cell<Option<NodeId>>,
    failed_at: RefCell<BTreeMap<NodeId, Instant>>,
}

impl PeerLogs {
    /// Reads from `first` to at most `last`, and no further than to `own_start`, where this member's log begins. If
    /// no member has `first`, returns the earliest start of any log.
    pub async fn read(&self, handle: &Unchecked, first: u64, last: u64, own_start: u64) -> LogRead {
        let (first, last) = (Index(first), Index(last.min(own_start - 1)));
        let mut earliest = own_start;
        let mut members: Vec<NodeId> = handle.node().status().peers.keys().copied().collect();
        self.failed_at.borrow_mut().retain(|_, at| at.elapsed() < SKIP);
        members.retain(|member| !self.failed_at.borrow().contains_key(member));
        members.sort_by_key(|member| Some(*member) != self.source.get());
        for attempt in 0..ATTEMPTS {
            if attempt > 0 && !members.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
            for member in std::mem::take(&mut members) {
                match handle.read_log_at(member, first, last).await {
                    PeerLog::Entries(entries) => {
                        if self.source.replace(Some(member)) != Some(member) {
                            let member = format!("{:x}", member.0);
                            tracing::info!(
                                member,
                                "reading entries for the backup from another member's log"
                            );
                        }
                        let entries = entries.into_iter().map(|it| Entry::new(it.at, it.command));
                        return LogRead::Entries(entries.collect());
                    }
                    PeerLog::StartsAt(start) => earliest = earliest.min(start.0),
                    PeerLog::Unavailable => members.push(member),
                }
            }
        }
        let failed = members.into_iter().map(|member| (member, Instant::now()));
        self.failed_at.borrow_mut().extend(failed);
        LogRead::Compacted { first: earliest }
    }
}
