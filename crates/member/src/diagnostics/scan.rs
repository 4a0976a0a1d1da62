//! A consistent view of the store for an operator's question, such as what fills a prefix. The view knows which
//! keys its caller may read, is charged to the memory budget, and is read in short steps on blocking threads.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::{Access, ReadView, prefix_end, reserved};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::budget::PinnedTables;
use crate::diagnostics::Diagnostics;
use crate::gate::permit::Rows;
use crate::gate::workers::Work;
use crate::gate::workers::Workers;
use crate::{Caller, Error};

/// Limits how many reads of the admin API run at a time. Others wait.
#[derive(Debug)]
pub(crate) struct ScanLimits {
    /// Long scans of `root`, which must not wait for those of other users.
    root: Arc<Semaphore>,
    others: Arc<Semaphore>,
    /// A response is charged only after it is built, so this bounds how far short scans overdraw the pool.
    short: Arc<Semaphore>,
    /// Checks for changes, which run on the node's thread.
    pub checks: Semaphore,
}

impl Default for ScanLimits {
    fn default() -> ScanLimits {
        let permits = |count| Arc::new(Semaphore::new(count));
        ScanLimits {
            root: permits(4),
            others: permits(2),
            short: permits(4),
            checks: Semaphore::new(1),
        }
    }
}

/// The keys from `start` up to `end`, which is excluded. `None` means no end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub start: Bytes,
    pub end: Option<Bytes>,
}

impl Span {
    /// All keys with this prefix. An empty prefix selects every key.
    pub fn prefix(prefix: &[u8]) -> Span {
        let end = Some(prefix_end(prefix)).filter(|end| end[..] != [0]);
        // The empty key does not exist, and requests may not name it.
        let start = if prefix.is_empty() { &[0] } else { prefix };
        Span {
            start: Bytes::copy_from_slice(start),
            end,
        }
    }

    /// One key.
    pub fn key(key: &[u8]) -> Span {
        Span {
            start: Bytes::copy_from_slice(key),
            end: Some([key, &[0]].concat().into()),
        }
    }

    /// The end as requests write it.
    pub fn range_end(&self) -> Bytes {
        self.end.clone().unwrap_or(Bytes::from_static(&[0]))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// The parts that a read sees if the keys are [reserved].
    pub fn visible(&self) -> Vec<Span> {
        if !reserved::is_crossed(&self.start, &self.range_end()) {
            return vec![self.clone()];
        }
        let part = |(start, end): (Bytes, Bytes)| Span {
            start,
            end: (end[..] != [0]).then_some(end),
        };
        reserved::without(&self.start, &self.range_end())
            .map(part)
            .collect()
    }

    /// The keys that are in both spans, if there are any.
    pub fn intersect(&self, other: &Span) -> Option<Span> {
        let start = (&self.start).max(&other.start).clone();
        let end = self.end.iter().chain(&other.end).min().cloned();
        end.as_ref()
            .is_none_or(|end| start < *end)
            .then_some(Span { start, end })
    }
}

/// How long a scan may keep its view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    /// For a bounded number of rows.
    Short,
    /// For any number.
    Long,
}

/// See the module.
pub(crate) struct Scan {
    /// The revision of the view.
    pub revision: i64,
    /// History before this revision is compacted.
    pub compacted: i64,
    /// No leader has confirmed that the view is current.
    pub stale: bool,
    /// The parts of the requested span that the caller may read, in order. Nothing else may be revealed.
    pub readable: Arc<[Span]>,
    /// The same, with the other keyspaces that a wide span leaves out.
    pub with_reserved: Vec<Span>,
    held: Arc<Held>,
    workers: Arc<Workers>,
}

/// A step that is still running keeps these after its scan was cancelled.
struct Held {
    view: ReadView,
    _pins: PinnedTables,
    _permit: OwnedSemaphorePermit,
}

impl Scan {
    /// Runs one step on a blocking thread. A step should take milliseconds, so that scans take turns with lists
    /// and end soon after their client has gone.
    pub async fn step<R: Send + 'static>(
        &self,
        work: impl FnOnce(&ReadView) -> Result<R, quorate_kv::Error> + Send + 'static,
    ) -> Result<R, Error> {
        let held = self.held.clone();
        Ok(self
            .workers
            .run(Work::NextStep, move || work(&held.view))
            .await??)
    }
}

impl Diagnostics {
    /// Opens a view of `span`. It is linearizable if this member knows a leader, and marked stale otherwise. A
    /// caller who may read none of the span gets no error, but no readable keys. The holder of a scan must not
    /// open another: it could wait for its own permit or memory.
    pub(crate) async fn scan(&self, caller: &Caller, span: &Span, length: Length) -> Result<Scan, Error> {
        let permit = self.gate.admit_local(caller).await?;
        permit.check_user().await?;
        let stale = !permit.store().sync_if_led().await?;
        let permits = match length {
            Length::Short => &self.state.scan_limits.short,
            Length::Long if permit.check_root().await.is_ok() => &self.state.scan_limits.root,
            Length::Long => &self.state.scan_limits.others,
        };
        let admission = async {
            let permit = permits.clone().acquire_owned().await;
            // The sizes are known only afterwards, so this waits until the pools are not full.
            self.gate.wait_for_memory().await;
            permit.expect("it is never closed")
        };
        let turn = self.member.unless_stopping(admission).await?;
        let opened = permit.read(true, Rows::InMemory, |kv, who| {
            let allowed = kv.auth().allowed_ranges(who, Access::Read)?;
            Ok((
                kv.read_view(),
                kv.revision(),
                kv.auth().has_reserved_keys(),
                allowed,
            ))
        });
        let (view, revision, has_reserved_keys, allowed) = opened.await?;
        let allowed = allowed.into_iter().map(|(start, end)| Span { start, end });
        let with_reserved = Vec::from_iter(allowed.filter_map(|allowed| allowed.intersect(span)));
        Ok(Scan {
            revision,
            compacted: view.horizons().of_range(&span.start, &span.range_end()),
            stale,
            readable: if has_reserved_keys {
                with_reserved.iter().flat_map(Span::visible).collect()
            } else {
                with_reserved.clone().into()
            },
            with_reserved,
            held: Arc::new(Held {
                _pins: self.gate.budget.pin(&view),
                view,
                _permit: turn,
            }),
            workers: self.gate.workers.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_contains_exactly_its_keys() {
        let span = Span::prefix(b"a\xff");
        assert!(span.contains(b"a\xff") && span.contains(b"a\xff\xff\x01"));
        assert!(!span.contains(b"a") && !span.contains(b"b"));
        assert_eq!(Span::prefix(b"\xff\xff").end, None);
        assert!(Span::prefix(b"").contains(b"\0") && Span::prefix(b"").contains(b"\xff"));
    }

    #[test]
    fn spans_intersect() {
        let (outer, inner) = (Span::prefix(b"/a/"), Span::key(b"/a/b"));
        assert_eq!(outer.intersect(&inner), Some(inner.clone()));
        assert_eq!(Span::prefix(b"").intersect(&outer), Some(outer.clone()));
        assert_eq!(outer.intersect(&Span::prefix(b"/a0")), None);
    }
}
