//! Reverts a ZooKeeper subtree or a Consul prefix. This merges the two states in the order of their names and cuts the
//! difference into batches. The state machine guards each write, so repeating an interrupted revert is safe.
//!
//! A parent precedes its children in that order, which suits creations. A deletion is held back until the node's
//! descendants have passed, and is dropped if one of them stays.

mod live;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_admin::history::{Preview, RevertRequest, Reverted};
use quorate_admin::keyspaces::RestoreResult;
use quorate_kv::keyspace::{Keyspace, Object, ObjectPage};
use quorate_kv::zookeeper::{Mode, path};

use super::engine::{difference, has_room, skip};
use super::{Content, Pair};

const MAX_BATCH_OBJECTS: usize = 1000;
/// A larger object is written alone.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// The flags of the key in which Consul's semaphores list their holders. No session holds that key.
const SEMAPHORE: u64 = 0xe0f6_9a2b_aa41_4de0;

/// Names, each with its new content or `None` to delete it.
pub type Batch = Vec<(Bytes, Option<Object>)>;

/// One of the two states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The state to restore.
    Earlier,
    /// The cluster at the preview revision.
    Previewed,
}

/// What [`run`] works on.
pub trait Backend {
    /// Why an operation failed.
    type Error;

    /// Like [`ReadView::objects`](quorate_kv::ReadView::objects).
    fn page(
        &self,
        side: Side,
        prefix: Bytes,
        start: Bytes,
    ) -> impl Future<Output = Result<ObjectPage, Self::Error>>;

    /// Writes a batch, after raising its counters to those with which the names were deleted.
    fn write(
        &self,
        batch: Batch,
        is_atomic: bool,
    ) -> impl Future<Output = Result<RestoreResult, Self::Error>>;

    /// The cluster's `--max-request-bytes`. It is asked for after the first pages.
    fn max_request_bytes(&self) -> usize;

    /// Reports how many names have been compared.
    fn progress(&self, names: u64);
}

/// Compares the two states, and with `writes`, restores the earlier one.
///
/// # Errors
/// Those of the backend.
///
/// # Panics
/// If the prefix is not in a [`Keyspace`].
pub async fn run<B: Backend>(
    backend: &B,
    revert: &RevertRequest,
    writes: bool,
) -> Result<(Preview, Reverted), B::Error> {
    let (keyspace, name) = Keyspace::split(&revert.prefix).expect("the caller has checked the prefix");
    let mut run = Run {
        backend,
        keyspace,
        writes,
        preview: Preview {
            to_revision: revert.to_revision,
            preview_revision: revert.preview_revision,
            atomic: true,
            ..Preview::default()
        },
        result: Reverted {
            revision: revert.preview_revision,
            ..Reverted::default()
        },
        deletions: Vec::new(),
        blocked: Vec::new(),
        batch: Vec::new(),
        batch_bytes: 0,
    };
    let mut prefix = Bytes::copy_from_slice(name);
    if keyspace == Keyspace::ZooKeeper {
        prefix = [name.strip_suffix(b"/").unwrap_or(name), b"/"].concat().into();
        run.compare_lineage(&prefix).await?;
    }
    let [mut earlier, mut previewed] =
        [Side::Earlier, Side::Previewed].map(|side| Cursor::new(side, &prefix));
    for compared in 0.. {
        let names = [earlier.peek(backend).await?, previewed.peek(backend).await?];
        let Some(name) = names.into_iter().flatten().min() else {
            break;
        };
        run.compare(&name, earlier.take(&name), previewed.take(&name))
            .await?;
        if compared % 1024 == 0 {
            backend.progress(compared);
        }
    }
    while let Some((name, node)) = run.deletions.pop() {
        run.push(name, None, Some(node)).await?;
    }
    run.flush().await?;
    (run.result.atomic, run.result.leased) = (run.preview.atomic, run.preview.leased.clone());
    Ok((run.preview, run.result))
}

fn is_below(name: &[u8], path: &[u8]) -> bool {
    name.strip_prefix(path).is_some_and(|rest| rest.starts_with(b"/"))
}

/// Whether a name sorts after all descendants of a path. `0` follows `/`.
fn has_passed(name: &[u8], path: &[u8]) -> bool {
    *name >= *[path, b"0"].concat()
}

fn is_owned(object: &Object) -> bool {
    object.lease().is_some() || matches!(object, Object::Key(entry) if entry.flags == SEMAPHORE)
}

struct Cursor {
    side: Side,
    prefix: Bytes,
    objects: VecDeque<(Bytes, Object)>,
    next: Option<Bytes>,
}

impl Cursor {
    fn new(side: Side, prefix: &Bytes) -> Cursor {
        Cursor {
            side,
            prefix: prefix.clone(),
            objects: VecDeque::new(),
            next: Some(Bytes::new()),
        }
    }

    async fn peek<B: Backend>(&mut self, backend: &B) -> Result<Option<Bytes>, B::Error> {
        while self.objects.is_empty()
            && let Some(start) = self.next.take()
        {
            let (objects, next) = backend.page(self.side, self.prefix.clone(), start).await?;
            (self.objects, self.next) = (objects.into(), next);
        }
        Ok(self.objects.front().map(|(name, _)| name.clone()))
    }

    fn take(&mut self, name: &Bytes) -> Option<Object> {
        Some(self.objects.pop_front_if(|(next, _)| next == name)?.1)
    }
}

struct Run<'a, B> {
    backend: &'a B,
    keyspace: Keyspace,
    writes: bool,
    preview: Preview,
    result: Reverted,
    /// The nodes to delete whose descendants may still follow, in order.
    deletions: Vec<(Bytes, Object)>,
    /// Nodes that had children, and are ephemeral now.
    blocked: Vec<Bytes>,
    batch: Batch,
    batch_bytes: usize,
}

impl<B: Backend> Run<'_, B> {
    async fn get(&self, side: Side, name: &Bytes) -> Result<Option<Object>, B::Error> {
        let (objects, _) = self.backend.page(side, name.clone(), Bytes::new()).await?;
        Ok(objects
            .into_iter()
            .next()
            .filter(|(first, _)| first == name)
            .map(|(_, object)| object))
    }

    /// Compares the top node of a subtree, whose path and a slash are `prefix`. Its ancestors get only what it needs:
    /// they are created if they are missing, and their sequence numbers are raised.
    async fn compare_lineage(&mut self, prefix: &Bytes) -> Result<(), B::Error> {
        let top = prefix.slice(..prefix.len() - 1);
        let earlier_top = self.get(Side::Earlier, &top).await?;
        let has_existed = earlier_top.is_some();
        for slash in (1..top.len()).filter(|at| has_existed && top[*at] == b'/') {
            let ancestor = top.slice(..slash);
            let mut earlier = self.get(Side::Earlier, &ancestor).await?;
            let previewed = self.get(Side::Previewed, &ancestor).await?;
            if let Some((earlier, mut kept)) = earlier.as_mut().zip(previewed.clone()) {
                kept.raise(earlier.counters());
                *earlier = kept;
            }
            self.compare(&ancestor, earlier, previewed).await?;
        }
        let previewed = self.get(Side::Previewed, &top).await?;
        self.compare(&top, earlier_top, previewed).await
    }

    async fn compare(
        &mut self,
        name: &Bytes,
        earlier: Option<Object>,
        previewed: Option<Object>,
    ) -> Result<(), B::Error> {
        while let Some((passed, node)) = self.deletions.pop_if(|(path, _)| has_passed(name, path)) {
            self.push(passed, None, Some(node)).await?;
        }
        let is_node = self.keyspace == Keyspace::ZooKeeper;
        let is_built_in =
            is_node && [path::ROOT, path::SYSTEM, path::QUOTA, path::CONFIG].contains(&&name[..]);
        let is_fixed = is_built_in && (name != path::ROOT || earlier.is_none() || previewed.is_none());
        if is_fixed || Object::is_restored(previewed.as_ref(), earlier.as_ref()) {
            return Ok(());
        }
        self.blocked.retain(|path| !has_passed(name, path));
        if earlier.iter().chain(&previewed).any(is_owned)
            || self.blocked.iter().any(|path| is_below(name, path))
        {
            if matches!(&earlier, Some(Object::Node(node, _)) if node.num_children > 0) {
                self.blocked.push(name.clone());
            }
            let ancestors = self
                .deletions
                .extract_if(.., |(path, _)| is_below(name, path))
                .map(|(path, _)| path);
            for kept in ancestors.chain([name.clone()]) {
                skip(&mut self.preview.leased, self.keyspace.row(&kept));
            }
            return Ok(());
        }
        match previewed {
            Some(node) if is_node && earlier.is_none() => self.deletions.push((name.clone(), node)),
            previewed => self.push(name.clone(), earlier, previewed).await?,
        }
        Ok(())
    }

    async fn push(
        &mut self,
        name: Bytes,
        earlier: Option<Object>,
        previewed: Option<Object>,
    ) -> Result<(), B::Error> {
        match (&earlier, &previewed) {
            (None, _) => self.preview.deletes += 1,
            (_, None) => self.preview.creates += 1,
            _ => self.preview.updates += 1,
        }
        if has_room(self.preview.sample.iter().map(|difference| &difference.key)) {
            let content = |object: &Object| Content {
                value: object.value().clone(),
                lease: 0,
            };
            self.preview.sample.push(difference(&Pair {
                key: self.keyspace.row(&name),
                earlier: earlier.as_ref().map(content),
                previewed: previewed.map(|object| (0, content(&object))),
            }));
        }
        let bytes = name.len() + earlier.as_ref().map_or(0, |object| object.encode().len());
        if self.batch.len() == MAX_BATCH_OBJECTS
            || (!self.batch.is_empty()
                && self.batch_bytes + bytes > MAX_BATCH_BYTES.min(self.backend.max_request_bytes() / 2))
        {
            self.preview.atomic = false;
            // The leader deletes an empty container, so it stays with its first child.
            let awaits_child = |(path, object): &&(Bytes, Option<Object>)| {
                is_below(&name, path)
                    && matches!(object, Some(Object::Node(node, data)) if node.mode == Mode::Container && data.is_empty())
            };
            let held = self.batch[1..].iter().rev().take_while(awaits_child).count();
            let held = self.batch.split_off(self.batch.len() - held);
            self.flush().await?;
            self.batch = held;
        }
        self.batch_bytes += bytes;
        self.batch.push((name, earlier));
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), B::Error> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if !self.writes || batch.is_empty() {
            return Ok(());
        }
        let (done, result) = (
            self.backend.write(batch, self.preview.atomic).await?,
            &mut self.result,
        );
        result.revision = done.revision;
        result.created += done.created;
        result.updated += done.updated;
        result.deleted += done.deleted;
        result.already_restored += done.already_restored;
        result.transactions += u64::from(done.created + done.updated + done.deleted > 0);
        for name in done.conflicts {
            skip(&mut result.conflicts, self.keyspace.row(&name));
        }
        Ok(())
    }
}
