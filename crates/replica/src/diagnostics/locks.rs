//! Finds the locks and elections of etcd's clients, for the admin API. Each contender writes the key `NAME/LEASE`,
//! attached to that lease, and the key with the lowest create revision holds the lock.
//!
//! Only keys with a lease are read, so other keys cost nothing. A lock is listed only if the caller may read all of
//! `NAME/`: a part of the contenders would not tell who holds it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::activity::{Contender, Lock, Locks, LocksRequest};
use quorate_kv::{RangeRequest, ReadView};

use super::activity::row_limit;
use super::scan::{Length, Span};
use crate::store::blocking_read;
use crate::{Caller, Error, Replica, Reporter};

/// The leased keys that one step reads. Each may take a lookup.
const STEP_ROWS: usize = 1024;
const MAX_WAITERS: usize = 20;
const MAX_VALUE_BYTES: usize = 256;
/// The list is truncated when its names have more bytes than this.
const MAX_NAME_BYTES: usize = 1 << 20;

/// The lock for which a key contends, if it has the layout.
fn lock_name(key: &[u8], lease: i64) -> Option<&[u8]> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let id = i64::from_str_radix(str::from_utf8(&key[slash + 1..]).ok()?, 16).ok()?;
    (id == lease).then_some(&key[..slash])
}

fn is_readable(readable: &[Span], name: &[u8]) -> bool {
    let keys = Span::prefix(&[name, b"/"].concat());
    let before = readable.partition_point(|span| span.start <= keys.start);
    let covering = readable[..before].last().and_then(|span| span.intersect(&keys));
    covering == Some(keys)
}

/// The first locks by name. Contenders arrive in the order of their leases.
#[derive(Default)]
struct Found {
    limit: usize,
    queues: BTreeMap<Vec<u8>, Queue>,
    name_bytes: usize,
    /// The first name that was dropped. Names from here on would have incomplete queues.
    cutoff: Option<Vec<u8>>,
    /// The contenders seen, all of which the caller may read.
    seen: u64,
}

#[derive(Default)]
struct Queue {
    length: u64,
    /// The holder and the first waiters.
    head: Vec<Contender>,
}

impl Found {
    fn wants(&self, name: &[u8]) -> bool {
        self.cutoff.as_deref().is_none_or(|cutoff| name < cutoff)
    }

    fn add(&mut self, name: &[u8], contender: Contender) {
        let queue = self.queues.entry(name.to_vec()).or_default();
        if queue.length == 0 {
            self.name_bytes += name.len();
        }
        queue.length += 1;
        let at = queue
            .head
            .partition_point(|ahead| ahead.revision <= contender.revision);
        queue.head.insert(at, contender);
        queue.head.truncate(1 + MAX_WAITERS);
        while (self.queues.len() > self.limit || (self.name_bytes > MAX_NAME_BYTES && self.queues.len() > 1))
            && let Some((last, _)) = self.queues.pop_last()
        {
            self.name_bytes -= last.len();
            self.cutoff = Some(last);
        }
    }

    fn visit(
        &mut self,
        view: &ReadView,
        readable: &[Span],
        lease: i64,
        key: &Bytes,
    ) -> Result<(), quorate_kv::Error> {
        let Some(name) = lock_name(key, lease).filter(|name| is_readable(readable, name)) else {
            return Ok(());
        };
        self.seen += 1;
        if !self.wants(name) {
            return Ok(());
        }
        let request = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        if let Some(kv) = view.range(&request)?.kvs.pop() {
            let contender = Contender {
                lease: Id(lease.cast_unsigned()),
                revision: kv.create_revision,
                value: kv.value[..kv.value.len().min(MAX_VALUE_BYTES)].to_vec().into(),
                ..Contender::default()
            };
            self.add(name, contender);
        }
        Ok(())
    }
}

impl Replica {
    /// The locks that the caller may read, without the owners of their leases.
    ///
    /// # Errors
    /// If the caller is not authenticated, or the request is invalid.
    pub async fn list_locks(
        &self,
        caller: &Caller,
        request: LocksRequest,
        progress: &Reporter,
    ) -> Result<Locks, Error> {
        let mut found = Found {
            limit: row_limit(request.limit, 100, 1000)?,
            ..Found::default()
        };
        let scan = self
            .scan(caller, &Span::prefix(&request.prefix), Length::Long)
            .await?;
        let stale = scan.stale;
        let mut next = (!scan.readable.is_empty()).then_some((i64::MIN, Bytes::new()));
        while let Some(from) = next {
            progress.set("finding lock keys", found.seen, None);
            let readable = scan.readable.clone();
            let step = scan.step(move |view| {
                let (rows, next) = view.leased_keys(from, STEP_ROWS)?;
                for (lease, key) in &rows {
                    found.visit(view, &readable, *lease, key)?;
                }
                Ok((found, next))
            });
            (found, next) = step.await?;
        }
        drop(scan);
        let journal = self.records.journal.clone();
        let found = blocking_read(move || {
            for contender in found.queues.values_mut().flat_map(|queue| &mut queue.head) {
                contender.since = journal.time_of(contender.revision);
            }
            Ok(found)
        })
        .await?;
        let contenders = found.queues.values().flat_map(|queue| &queue.head);
        let leases: BTreeSet<Id> = contenders.map(|contender| contender.lease).collect();
        let leases = if stale { Vec::new() } else { Vec::from_iter(leases) };
        let remaining = self
            .remaining_ttls(self.gate.admit_local(caller).await?, leases)
            .await;
        let into_lock = |(name, mut queue): (Vec<u8>, Queue)| {
            for contender in &mut queue.head {
                contender.remaining_ttl = remaining.get(&contender.lease).copied();
            }
            Lock {
                name: name.into(),
                holder: queue.head.remove(0),
                waiter_count: queue.length - 1,
                waiters: queue.head,
            }
        };
        Ok(Locks {
            locks: found.queues.into_iter().map(into_lock).collect(),
            truncated: found.cutoff.is_some(),
            stale,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contender_is_named_after_its_own_lease() {
        assert_eq!(lock_name(b"/a/b/1f", 0x1f), Some(&b"/a/b"[..]));
        assert_eq!(lock_name(b"a/-1f", -0x1f), Some(&b"a"[..]));
        for key in [&b"a/1e"[..], b"1f", b"a/", b"a/1f/x", b"a/\xff"] {
            assert_eq!(lock_name(key, 0x1f), None);
        }
    }

    #[test]
    fn a_lock_is_readable_only_as_a_whole() {
        let readable = [Span::prefix(b"a/"), Span::key(b"b/1f"), Span::prefix(b"c")];
        let names = ["", "a", "a/x", "ab", "b", "c", "cd", "d"];
        let shown = names
            .into_iter()
            .filter(|name| is_readable(&readable, name.as_bytes()));
        assert_eq!(shown.collect::<Vec<_>>(), ["a", "a/x", "c", "cd"]);
    }

    #[test]
    fn the_first_locks_are_complete_in_any_order_of_arrival() {
        let mut found = Found {
            limit: 2,
            ..Found::default()
        };
        for revision in (1..=30).rev() {
            for name in [b"d", b"b", b"c", b"a"] {
                let contender = Contender {
                    revision,
                    ..Contender::default()
                };
                if found.wants(name) {
                    found.add(name, contender);
                }
            }
        }
        assert_eq!(found.queues.keys().collect::<Vec<_>>(), [b"a", b"b"]);
        for queue in found.queues.values() {
            assert_eq!(queue.length, 30);
            assert!(queue.head.iter().map(|contender| contender.revision).eq(1..=21));
        }
    }
}
