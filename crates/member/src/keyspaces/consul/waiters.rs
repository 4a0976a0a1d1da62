//! The blocked queries of a member, by the rows that they wait for. A change wakes only those whose key or prefix it
//! matches. They then read again, so they need no events and no history.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_env::HashMap;
use quorate_kv::EventBatch;
use quorate_kv::consul::{DELAY_PREFIX, PREFIX};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::Consul;

#[derive(Debug, Default)]
pub struct Waiters {
    table: Mutex<Table>,
    count: AtomicUsize,
    /// Notified when a lock-delay may have begun.
    pub new_delays: Notify,
}

#[derive(Debug, Default)]
struct Table {
    keys: HashMap<Bytes, watch::Sender<()>>,
    prefixes: HashMap<Bytes, watch::Sender<()>>,
    /// How many of `prefixes` have each length. A change is looked up once for each length.
    lengths: BTreeMap<usize, usize>,
    /// The number of queries for each row and client that has any.
    clients: BTreeMap<(Bytes, IpAddr), u64>,
}

/// A registered query.
pub(crate) struct Waiter<'a> {
    waiters: &'a Waiters,
    row: Bytes,
    is_prefix: bool,
    client: Option<IpAddr>,
    /// `None` only while this is dropped.
    changes: Option<watch::Receiver<()>>,
}

impl Table {
    fn senders(&mut self, is_prefix: bool) -> &mut HashMap<Bytes, watch::Sender<()>> {
        if is_prefix {
            &mut self.prefixes
        } else {
            &mut self.keys
        }
    }

    fn wake(&self, row: &[u8]) {
        let prefixes = self.lengths.range(..=row.len());
        let prefixes = prefixes.filter_map(|(length, _)| self.prefixes.get(&row[..*length]));
        prefixes
            .chain(self.keys.get(row))
            .for_each(|sender| sender.send_replace(()));
    }
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// The address of each client that has blocked queries, with their number.
    pub fn by_client(&self) -> Vec<(Option<IpAddr>, u64)> {
        let mut totals = HashMap::default();
        for ((_, client), count) in &self.lock().clients {
            *totals.entry(Some(*client)).or_default() += count;
        }
        totals.into_iter().collect()
    }

    /// The same for the queries of one row.
    pub fn of_key(&self, row: &[u8]) -> Vec<(IpAddr, u64)> {
        let table = self.lock();
        let queries = table
            .clients
            .range((Bytes::copy_from_slice(row), IpAddr::from([0; 4]))..);
        queries
            .take_while(|((other, _), _)| other == row)
            .map(|((_, client), count)| (*client, *count))
            .collect()
    }

    pub(crate) fn register(&self, (row, is_prefix): (Bytes, bool)) -> Waiter<'_> {
        let mut table = self.lock();
        let sender = table.senders(is_prefix).entry(row.clone()).or_default();
        let (is_new, changes) = (sender.is_closed(), Some(sender.subscribe()));
        if is_new && is_prefix {
            *table.lengths.entry(row.len()).or_default() += 1;
        }
        self.count.fetch_add(1, Relaxed);
        Waiter {
            waiters: self,
            row,
            is_prefix,
            client: None,
            changes,
        }
    }

    /// Wakes the queries that a batch of changes concerns.
    pub fn notify(&self, batch: &EventBatch) {
        if batch.gap {
            self.new_delays.notify_one();
            return self.wake_all();
        }
        let mut table = None;
        for event in batch
            .events
            .iter()
            .filter(|event| event.kv.key.starts_with(PREFIX))
        {
            if !event.kv.key.starts_with(DELAY_PREFIX) {
                table.get_or_insert_with(|| self.lock()).wake(&event.kv.key);
            } else if event.kind == quorate_kv::EventKind::Put {
                self.new_delays.notify_one();
            }
        }
    }

    pub(crate) fn wake_all(&self) {
        let table = self.lock();
        let senders = table.keys.values().chain(table.prefixes.values());
        senders.for_each(|sender| sender.send_replace(()));
    }
}

impl Waiter<'_> {
    /// Counts the query for a client.
    pub fn of_client(mut self, client: Option<IpAddr>) -> Self {
        if let Some(client) = client {
            *self
                .waiters
                .lock()
                .clients
                .entry((self.row.clone(), client))
                .or_default() += 1;
        }
        self.client = client;
        self
    }

    /// Completes if something has changed since the registration or the last call.
    pub async fn changed(&mut self) {
        let changes = self.changes.as_mut().expect("it is registered");
        changes.changed().await.expect("a sender outlives its receivers");
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut table = self.waiters.lock();
        self.changes = None;
        self.waiters.count.fetch_sub(1, Relaxed);
        if let Some(client) = self.client {
            let client = (self.row.clone(), client);
            let count = table.clients.get_mut(&client).expect("each client is counted");
            *count -= 1;
            if *count == 0 {
                table.clients.remove(&client);
            }
        }
        let senders = table.senders(self.is_prefix);
        if !senders[&self.row].is_closed() {
            return;
        }
        senders.remove(&self.row);
        if self.is_prefix {
            let count = table
                .lengths
                .get_mut(&self.row.len())
                .expect("each prefix is counted");
            *count -= 1;
            if *count == 0 {
                table.lengths.remove(&self.row.len());
            }
        }
    }
}

/// Wakes all queries when the member is cut off or stops. The node's status changes with every commit, so they must
/// not each follow it.
pub(crate) async fn interrupt(consul: Arc<Consul>) {
    let (shared, mut status) = (&consul.state, consul.member.status.clone());
    let follow = async {
        while status.wait_for(|now| now.leader.is_none()).await.is_ok() {
            shared.leader_lost.send_replace(Some(Instant::now()));
            while timeout(
                consul.member.cut_off_after(),
                status.wait_for(|now| now.leader.is_some()),
            )
            .await
            .is_err()
            {
                shared.waiters.wake_all();
            }
            shared.leader_lost.send_replace(None);
            if status.has_changed().is_err() {
                break;
            }
        }
    };
    // Either way, the member has stopped.
    let _ = consul.member.unless_stopping(follow).await;
    shared.waiters.wake_all();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wakes_only_its_key_and_prefixes() {
        let waiters = Waiters::default();
        let rows = [
            ("a/b", false),
            ("a/b", false),
            ("a/", false),
            ("a/", true),
            ("", true),
            ("a/bc", true),
            ("b/", true),
        ];
        let mut all: Vec<_> = rows
            .map(|(row, is_prefix)| waiters.register((row.into(), is_prefix)))
            .into();
        all.remove(0);
        waiters.lock().wake(b"a/b");
        let woken = all
            .iter()
            .map(|waiter| waiter.changes.as_ref().unwrap().has_changed().unwrap());
        assert_eq!(woken.collect::<Vec<_>>(), [true, false, true, true, false, false]);
        drop(all);
        let table = waiters.lock();
        assert!(table.keys.is_empty() && table.prefixes.is_empty() && table.lengths.is_empty());
        assert_eq!(waiters.len(), 0);
    }
}
