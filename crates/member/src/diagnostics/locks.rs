//! Finds the locks and elections of all keyspaces, for the admin API.
//!
//! Only keys with a lease are read, so other keys cost nothing. A lock is listed only if the caller may read all of
//! `NAME/`: a part of the contenders would not tell who holds it. Only `root` sees ZooKeeper's.

mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use quorate_admin::Id;
use quorate_admin::activity::{Contender, Lock, Locks, LocksRequest, Owner};
use quorate_kv::check::MAX_TTL;
use quorate_kv::keyspace::{Keyspace, Object};
use quorate_kv::{RangeRequest, ReadView, reserved};

use super::activity::row_limit;
use super::scan::{Length, Span};
use crate::diagnostics::{Diagnostics, Reporter};
use layout::Claim;

use crate::records::activity::Client;
use crate::store::blocking_read;
use crate::{Caller, Error, Root};

/// The leased keys that one step reads. Each may take a lookup.
const STEP_ROWS: usize = 1024;
const MAX_WAITERS: usize = 20;
const MAX_VALUE_BYTES: usize = 256;
/// The list is truncated when its names have more bytes than this.
const MAX_NAME_BYTES: usize = 1 << 20;

/// etcd's locks sort first.
type Name = (Option<Keyspace>, Bytes);

fn is_readable(readable: &[Span], keys: Span) -> bool {
    let before = readable.partition_point(|span| span.start <= keys.start);
    let covering = readable[..before].last().and_then(|span| span.intersect(&keys));
    covering == Some(keys)
}

/// The first locks by name. Contenders arrive in the order of their leases.
#[derive(Default)]
struct Found {
    limit: usize,
    is_root: bool,
    revision: i64,
    queues: BTreeMap<Name, Queue>,
    name_bytes: usize,
    /// The first name that was dropped. Names from here on would have incomplete queues.
    cutoff: Option<Name>,
    /// The contenders seen, all of which the caller may read.
    seen: u64,
}

#[derive(Default)]
struct Queue {
    length: u64,
    /// The holder and the first waiters.
    head: Vec<Queued>,
}

struct Queued {
    order: i64,
    is_shared: bool,
    contender: Contender,
}

impl Found {
    fn wants(&self, name: &Name) -> bool {
        self.cutoff.as_ref().is_none_or(|cutoff| name < cutoff)
    }

    fn add(&mut self, name: &Name, contender: Queued) {
        let queue = self.queues.entry(name.clone()).or_default();
        if queue.length == 0 {
            self.name_bytes += name.1.len();
        }
        queue.length += 1;
        let at = queue.head.partition_point(|ahead| ahead.order <= contender.order);
        queue.head.insert(at, contender);
        queue.head.truncate(1 + MAX_WAITERS);
        while (self.queues.len() > self.limit || (self.name_bytes > MAX_NAME_BYTES && self.queues.len() > 1))
            && let Some((last, _)) = self.queues.pop_last()
        {
            self.name_bytes -= last.1.len();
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
        let Some(claim) = Claim::of(key, lease, view.horizons().has_reserved_keys()) else {
            return Ok(());
        };
        let needed = match claim.keyspace {
            None => Span::prefix(&[&claim.lock[..], b"/"].concat()),
            Some(Keyspace::ZooKeeper) if !self.is_root => return Ok(()),
            Some(Keyspace::ZooKeeper) if claim.sequence.is_some() => {
                Span::prefix(&[claim.lock.strip_suffix(b"/").unwrap_or(&claim.lock), b"/"].concat())
            }
            Some(_) => Span::key(&claim.name),
        };
        if !is_readable(readable, needed) {
            return Ok(());
        }
        self.seen += 1;
        let name = (claim.keyspace, claim.lock);
        if !self.wants(&name) {
            return Ok(());
        }
        let found = match claim.keyspace {
            None => view
                .range(&RangeRequest {
                    key: claim.name,
                    ..RangeRequest::default()
                })?
                .kvs
                .pop()
                .map(|kv| (kv.create_revision, kv.value)),
            Some(keyspace) => view
                .object(keyspace, &claim.name, self.revision)?
                .map(|object| match object {
                    Object::Node(node, data) => (node.czxid, data),
                    Object::Key(entry) => (entry.modify_index, entry.value),
                }),
        };
        if let Some((revision, value)) = found {
            let contender = Contender {
                lease: Id(lease.cast_unsigned()),
                revision,
                value: value[..value.len().min(MAX_VALUE_BYTES)].to_vec().into(),
                ..Contender::default()
            };
            self.add(
                &name,
                Queued {
                    order: claim.sequence.unwrap_or(revision),
                    is_shared: claim.is_shared,
                    contender,
                },
            );
        }
        Ok(())
    }
}

impl Queue {
    /// One entry for each holder. The last has the waiters.
    fn into_locks(self, (keyspace, name): Name) -> Vec<Lock> {
        let name = keyspace.map_or(name.clone(), |keyspace| keyspace.row(&name));
        let holders = self
            .head
            .iter()
            .take_while(|queued| queued.is_shared)
            .count()
            .max(1);
        let mut contenders = self.head.into_iter().map(|queued| queued.contender);
        let held = |holder| Lock {
            name: name.clone().into(),
            holder,
            ..Lock::default()
        };
        let mut locks = Vec::from_iter(contenders.by_ref().take(holders).map(held));
        let last = locks.last_mut().expect("a queue has a contender");
        (last.waiter_count, last.waiters) = (self.length - holders as u64, contenders.collect());
        locks
    }
}

impl Diagnostics {
    /// This member's Consul clients whose blocking queries wait for the key with this row, with the number of queries.
    pub fn blocked_on(&self, _root: &Root, row: &[u8]) -> Vec<(Owner, u64)> {
        let owner = |client: IpAddr| Owner {
            member: self.name().to_owned(),
            client: Client::new(Some(client), None).address(),
            user: None,
        };
        self.gate
            .waiters
            .of_key(row)
            .into_iter()
            .map(|(client, count)| (owner(client), count))
            .collect()
    }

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
        found.revision = scan.revision;
        found.is_root = self.gate.admit_local(caller).await?.check_root().await.is_ok();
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
        let mut found = blocking_read(move || {
            for Queued { contender, .. } in found.queues.values_mut().flat_map(|queue| &mut queue.head) {
                contender.since = journal.time_of(contender.revision);
            }
            Ok(found)
        })
        .await?;
        let contenders = found.queues.values().flat_map(|queue| &queue.head);
        let leases: BTreeSet<Id> = contenders.map(|queued| queued.contender.lease).collect();
        let leases = if stale { Vec::new() } else { Vec::from_iter(leases) };
        let remaining = self
            .remaining_ttls(self.gate.admit_local(caller).await?, leases)
            .await;
        for Queued { contender, .. } in found.queues.values_mut().flat_map(|queue| &mut queue.head) {
            // A Consul session without a TTL has the longest lease.
            let has_ttl =
                |ttl: &i64| *ttl < MAX_TTL / 2 || !reserved::is_lease(contender.lease.0.cast_signed());
            contender.remaining_ttl = remaining.get(&contender.lease).copied().filter(has_ttl);
        }
        Ok(Locks {
            locks: found
                .queues
                .into_iter()
                .flat_map(|(name, queue)| queue.into_locks(name))
                .collect(),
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
        let lock_name =
            |key: &'static [u8], lease| Claim::of(&key.into(), lease, false).map(|claim| claim.lock);
        assert_eq!(lock_name(b"/a/b/1f", 0x1f), Some("/a/b".into()));
        assert_eq!(lock_name(b"a/-1f", -0x1f), Some("a".into()));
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
            .filter(|name| is_readable(&readable, Span::prefix(format!("{name}/").as_bytes())));
        assert_eq!(shown.collect::<Vec<_>>(), ["a", "a/x", "c", "cd"]);
    }

    #[test]
    fn the_first_locks_are_complete_in_any_order_of_arrival() {
        let mut found = Found {
            limit: 2,
            ..Found::default()
        };
        for revision in (1..=30).rev() {
            for name in &["d", "b", "c", "a"].map(|name| (None, name.into())) {
                let contender = Contender {
                    revision,
                    ..Contender::default()
                };
                if found.wants(name) {
                    found.add(
                        name,
                        Queued {
                            order: revision,
                            is_shared: false,
                            contender,
                        },
                    );
                }
            }
        }
        assert_eq!(
            found.queues.keys().map(|name| name.1.clone()).collect::<Vec<_>>(),
            ["a", "b"]
        );
        for queue in found.queues.values() {
            assert_eq!(queue.length, 30);
            assert!(
                queue
                    .head
                    .iter()
                    .map(|queued| queued.contender.revision)
                    .eq(1..=21)
            );
        }
    }
}
