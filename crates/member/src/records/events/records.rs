//! The bounded list of a member's events, and the merging of several lists. Each kind of event has its own
//! limit, so that frequent events displace only their own kind.

use std::collections::BTreeSet;

use quorate_admin::Millis;
use quorate_admin::cluster::{Event, EventKind, ListedEvent};
use serde::{Deserialize, Serialize};

/// Longer messages are truncated.
const MAX_MESSAGE_BYTES: usize = 400;
/// The most JSON that a member returns at a time. It must fit in a response to a peer.
const MAX_RESPONSE_BYTES: usize = 240 << 10;

/// An event as a member stores it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Identifies an event that several members record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The event.
    pub event: Event,
}

/// The key of an election that nobody asked for begins with this. Members compare keys only for equality, so
/// those of any version keep and pass on these marks.
pub(super) const FAILOVER: &str = "failover/";
/// The same for a leadership transfer that a fault of the leader has caused.
pub(super) const FORCED_TRANSFER: &str = "forced-transfer/";
/// The same for a start after a crash or a fatal error.
pub(super) const START_AFTER_CRASH: &str = "start-after-crash/";
/// The same for an event of the service catalog. These have a limit of their own.
pub(crate) const CATALOG: &str = "catalog/";
/// The same for damage and its repair.
pub(super) const REPAIR: &str = "repair/";
/// The same for the first start in a cluster that a recovery has made.
pub(super) const RECOVERY: &str = "recovery/";

impl Record {
    /// What the event is about, if its kind cannot say that.
    pub(super) fn topic(&self) -> Option<&'static str> {
        let mark = [REPAIR, RECOVERY, CATALOG]
            .into_iter()
            .find(|mark| self.is_marked(mark))?;
        mark.strip_suffix('/')
    }

    /// Whether the message names stored data: a prefix of keys, or instances of services.
    pub fn names_data(&self) -> bool {
        self.event.kind == EventKind::MassDelete || self.is_marked(CATALOG)
    }

    fn is_marked(&self, mark: &str) -> bool {
        self.key.as_ref().is_some_and(|key| key.starts_with(mark))
    }

    /// The new leader's term, if this is an unplanned leader change.
    pub fn failover_term(&self) -> Option<u64> {
        if self.is_marked(FORCED_TRANSFER) {
            return Some(self.event.term.saturating_add(1));
        }
        self.is_marked(FAILOVER).then_some(self.event.term)
    }

    /// Whether this is a start after a crash or a fatal error.
    pub fn is_start_after_crash(&self) -> bool {
        self.is_marked(START_AFTER_CRASH)
    }
}

/// How many events of a kind a member keeps.
fn capacity(kind: EventKind) -> usize {
    match kind {
        EventKind::Election => 200,
        EventKind::Membership | EventKind::Alarm | EventKind::MassDelete | EventKind::Other => 100,
        EventKind::Snapshot | EventKind::Process => 40,
        EventKind::Compaction => 10,
    }
}

/// A member's events, in the order in which they were added.
#[derive(Debug, Default)]
pub(super) struct Records(Vec<Record>);

impl Records {
    /// Adds an event unless it is in the list already.
    pub fn add(&mut self, mut record: Record) {
        truncate(&mut record.event.message);
        let is_same = |old: &Record| *old == record || (old.key.is_some() && old.key == record.key);
        if self.0.iter().any(is_same) {
            return;
        }
        let kind = record.event.kind;
        let of_kind =
            |old: &Record| old.event.kind == kind && old.is_marked(CATALOG) == record.is_marked(CATALOG);
        if self.0.iter().filter(|old| of_kind(old)).count() >= capacity(kind)
            && let Some(oldest) = self.0.iter().position(of_kind)
        {
            self.0.remove(oldest);
        }
        self.0.push(record);
    }

    /// Inserts earlier events before the present ones.
    pub fn prepend(&mut self, earlier: Vec<Record>) {
        let later = std::mem::take(&mut self.0);
        earlier
            .into_iter()
            .chain(later)
            .for_each(|record| self.add(record));
    }

    /// A member has no name until it first starts, so events call it `member ID`. Inserts the name, and returns
    /// whether anything has changed.
    pub(crate) fn name_member(&mut self, id: u64, name: &str) -> bool {
        let (unnamed, mut changed) = (format!("member {id:x}"), false);
        for Record { event, .. } in &mut self.0 {
            let Some((before, after)) = event.message.split_once(&unnamed) else {
                continue;
            };
            if !after.starts_with(|next: char| next.is_ascii_hexdigit()) {
                event.message = format!("{before}{name}{after}");
                truncate(&mut event.message);
                changed = true;
            }
        }
        changed
    }

    pub fn to_vec(&self) -> Vec<Record> {
        self.0.clone()
    }
}

fn truncate(message: &mut String) {
    const ELLIPSIS: &str = "...";
    if message.len() > MAX_MESSAGE_BYTES {
        let mut end = MAX_MESSAGE_BYTES - ELLIPSIS.len();
        while !message.is_char_boundary(end) {
            end -= 1;
        }
        message.replace_range(end.., ELLIPSIS);
    }
}

/// Sorts oldest first. Events of the same millisecond and term keep their order.
fn sort(records: &mut [Record]) {
    records.sort_by_key(|record| (record.event.time, record.event.term));
}

/// The latest of a member's events at or after `since`, newest first.
pub(super) fn latest(mut records: Vec<Record>, since: Millis, limit: usize) -> Vec<Record> {
    sort(&mut records);
    let mut bytes = 0;
    let fits = |record: &Record| {
        bytes += serde_json::to_vec(record).expect("events are valid JSON").len() + 1;
        record.event.time >= since && bytes <= MAX_RESPONSE_BYTES
    };
    records.into_iter().rev().take(limit).take_while(fits).collect()
}

/// Merges the members' [latest events](crate::Common::recent_events) and returns at most `limit`, newest first.
/// Of an event that several have recorded, the earliest copy is kept, because a member may apply an entry late.
pub fn merge(members: impl IntoIterator<Item = Vec<Record>>, limit: usize) -> Vec<ListedEvent> {
    let oldest_first = members.into_iter().flat_map(|records| records.into_iter().rev());
    let mut all: Vec<Record> = oldest_first.collect();
    sort(&mut all);
    let mut seen = BTreeSet::new();
    all.retain(|record| record.key.clone().is_none_or(|key| seen.insert(key)));
    all.into_iter()
        .rev()
        .take(limit)
        .map(|record| ListedEvent {
            topic: record.topic().map(str::to_owned),
            event: record.event,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: EventKind, time: Millis, key: Option<&str>, message: &str) -> Record {
        let event = Event {
            time,
            kind,
            message: message.to_owned(),
            ..Event::default()
        };
        let key = key.map(str::to_owned);
        Record { key, event }
    }

    fn times(records: &[Record]) -> Vec<Millis> {
        records.iter().map(|record| record.event.time).collect()
    }

    #[test]
    fn frequent_events_displace_only_their_own_kind() {
        let mut records = Records::default();
        records.add(record(EventKind::Alarm, 0, None, ""));
        for time in 1..=1000 {
            records.add(record(EventKind::Compaction, time, None, ""));
        }
        let expected: Vec<Millis> = [0].into_iter().chain(991..=1000).collect();
        assert_eq!(times(&records.to_vec()), expected);
    }

    #[test]
    fn an_event_keeps_the_time_at_which_it_was_first_recorded() {
        let alarm = |time, key| record(EventKind::Alarm, time, key, "");
        let mut records = Records::default();
        records.add(alarm(9, Some("a")));
        records.add(alarm(7, None));
        records.prepend(vec![alarm(1, Some("a")), alarm(2, None)]);
        assert_eq!(times(&latest(records.to_vec(), 0, 9)), [7, 2, 1]);
        assert_eq!(times(&latest(records.to_vec(), 2, 9)), [7, 2]);
        assert_eq!(times(&latest(records.to_vec(), 0, 1)), [7]);

        let lagging = vec![alarm(8, Some("a")), alarm(7, None)];
        let merged = merge([lagging, latest(records.to_vec(), 0, 9)], 9);
        assert_eq!(
            merged.iter().map(|it| it.event.time).collect::<Vec<_>>(),
            [7, 7, 2, 1]
        );
    }

    #[test]
    fn messages_and_responses_are_bounded() {
        let mut records = Records::default();
        for time in 0..200 {
            records.add(record(
                EventKind::Election,
                time,
                None,
                &"\u{1}\u{e9}".repeat(500),
            ));
            records.add(record(EventKind::Alarm, time, None, &"\u{1}".repeat(500)));
        }
        let response = latest(records.to_vec(), 0, 1000);
        assert!(serde_json::to_vec(&response).unwrap().len() < 256 << 10);
        assert_eq!(response[0].event.time, 199);
        assert!(
            response
                .iter()
                .all(|record| record.event.message.len() <= MAX_MESSAGE_BYTES)
        );
    }

    #[test]
    fn a_name_replaces_only_its_own_id() {
        let mut records = Records::default();
        records.add(record(EventKind::Membership, 1, None, "member a was added"));
        records.add(record(EventKind::Membership, 2, None, "member ab was added"));
        assert!(records.name_member(0xa, "n4") && !records.name_member(0xa, "n4"));
        let messages: Vec<_> = records.to_vec().into_iter().map(|it| it.event.message).collect();
        assert_eq!(messages, ["n4 was added", "member ab was added"]);
    }
}
