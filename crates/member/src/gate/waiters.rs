//! The requests that wait for a change, by their key or prefix: Consul's blocking queries and the console's long poll.
//! They read again when they are woken, so they need no events and no history.
//!
//! A change wakes only the first few waiters of a key. Each wakes another after its [turn](Gate::wait_turn), so the
//! state machine's work does not grow with their number.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_env::HashMap;
use quorate_kv::EventBatch;
use tokio::sync::Semaphore;

use super::Gate;
use super::wake_turns::WIDTH;

/// The revision of a wake-up whose change is not known. It precedes all others.
const UNKNOWN: i64 = 0;

#[derive(Debug, Default)]
pub struct Waiters {
    table: Mutex<Table>,
    registered: AtomicUsize,
    /// The waiters that are [counted for a client](Waiter::of_client).
    queries: AtomicUsize,
    /// All changes up to this revision have woken their waiters.
    revision: AtomicI64,
}

/// The waiters of one key or prefix.
#[derive(Debug, Default)]
struct Row {
    count: usize,
    next: Arc<Change>,
}

/// The next change of a row. It has a revision and permits once it has happened.
#[derive(Debug)]
struct Change {
    revision: OnceLock<i64>,
    permits: Semaphore,
}

#[derive(Debug, Default)]
struct Table {
    keys: HashMap<Bytes, Row>,
    prefixes: HashMap<Bytes, Row>,
    /// How many of `prefixes` have each length. A change is looked up once for each length.
    lengths: BTreeMap<usize, usize>,
    /// The number of queries for each row and client that has any.
    clients: BTreeMap<(Bytes, IpAddr), u64>,
}

/// A registered request.
pub struct Waiter<'a> {
    waiters: &'a Waiters,
    row: Bytes,
    is_prefix: bool,
    is_query: bool,
    client: Option<IpAddr>,
    next: Arc<Change>,
}

impl Default for Change {
    fn default() -> Change {
        Change {
            revision: OnceLock::new(),
            permits: Semaphore::new(0),
        }
    }
}

impl Row {
    fn wake(&self, revision: i64) {
        if self.next.revision.set(revision).is_ok() {
            self.next.permits.add_permits(WIDTH);
        }
    }

    fn subscribe(&mut self) -> Arc<Change> {
        if self.next.revision.get().is_some() {
            self.next = Arc::default();
        }
        self.next.clone()
    }
}

impl Table {
    fn rows(&mut self, is_prefix: bool) -> &mut HashMap<Bytes, Row> {
        if is_prefix {
            &mut self.prefixes
        } else {
            &mut self.keys
        }
    }

    fn row_of(&mut self, waiter: &Waiter<'_>) -> &mut Row {
        self.rows(waiter.is_prefix)
            .get_mut(&waiter.row)
            .expect("it is registered")
    }

    fn wake(&self, key: &[u8], revision: i64) {
        let prefixes = self.lengths.range(..=key.len());
        let prefixes = prefixes.filter_map(|(length, _)| self.prefixes.get(&key[..*length]));
        prefixes
            .chain(self.keys.get(key))
            .for_each(|row| row.wake(revision));
    }
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of blocked queries.
    pub fn len(&self) -> usize {
        self.queries.load(SeqCst)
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

    /// Call this before the first read, so that no change is missed.
    pub fn register(&self, (row, is_prefix): (Bytes, bool)) -> Waiter<'_> {
        let mut table = self.lock();
        let entry = table.rows(is_prefix).entry(row.clone()).or_default();
        entry.count += 1;
        let next = entry.subscribe();
        if entry.count == 1 && is_prefix {
            *table.lengths.entry(row.len()).or_default() += 1;
        }
        self.registered.fetch_add(1, SeqCst);
        Waiter {
            waiters: self,
            row,
            is_prefix,
            is_query: false,
            client: None,
            next,
        }
    }

    /// Wakes the requests that a batch of changes concerns.
    pub fn notify(&self, batch: &EventBatch) {
        if batch.gap {
            self.wake_all();
        } else if self.registered.load(SeqCst) > 0 {
            let table = self.lock();
            for event in &batch.events {
                table.wake(&event.kv.key, event.kv.mod_revision);
            }
        }
        self.revision.store(batch.revision, SeqCst);
    }

    pub(crate) fn wake_all(&self) {
        let table = self.lock();
        let rows = table.keys.values().chain(table.prefixes.values());
        rows.for_each(|row| row.wake(UNKNOWN));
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
        self.waiters.queries.fetch_add(1, SeqCst);
        (self.is_query, self.client) = (true, client);
        self
    }

    /// Completes if something has changed since the registration or the last call. Returns the last revision that is
    /// known to precede the change.
    pub async fn changed(&mut self, gate: &Gate) -> i64 {
        let permit = self.next.permits.acquire().await;
        let before = self.unchanged_until();
        // Boxed to keep a waiting request small.
        Box::pin(gate.wait_turn(before + 1)).await;
        drop(permit);
        self.next = self.waiters.lock().row_of(self).subscribe();
        before
    }

    /// Nothing has changed from the registration, or the last call of `changed`, up to this revision.
    pub fn unchanged_until(&self) -> i64 {
        // The order is the reverse of that in `notify`.
        let notified = self.waiters.revision.load(SeqCst);
        self.next.revision.get().map_or(notified, |changed| changed - 1)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut table = self.waiters.lock();
        self.waiters.registered.fetch_sub(1, SeqCst);
        self.waiters.queries.fetch_sub(self.is_query.into(), SeqCst);
        if let Some(client) = self.client {
            let client = (self.row.clone(), client);
            let count = table.clients.get_mut(&client).expect("each client is counted");
            *count -= 1;
            if *count == 0 {
                table.clients.remove(&client);
            }
        }
        let row = table.row_of(self);
        row.count -= 1;
        if row.count > 0 {
            return;
        }
        table.rows(self.is_prefix).remove(&self.row);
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
        waiters.lock().wake(b"a/b", 8);
        let woken = all.iter().map(|waiter| waiter.unchanged_until() == 7);
        assert_eq!(woken.collect::<Vec<_>>(), [true, false, true, true, false, false]);
        drop(all);
        let table = waiters.lock();
        assert!(table.keys.is_empty() && table.prefixes.is_empty() && table.lengths.is_empty());
        assert_eq!(waiters.registered.load(SeqCst), 0);
    }
}
