//! The rules for a ZooKeeper subtree or a Consul prefix. The scan merges the two states in the order of their names.
//! The state machine guards each write, so repeating an interrupted revert is safe.
//!
//! A parent precedes its children in that order, which suits creations. A deletion is held back until the node's
//! descendants have passed, and is dropped if one of them stays.

mod attributes;
mod live;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_admin::history::{Attributes, Preview, RevertRequest, Reverted};
use quorate_admin::keyspaces::RestoreResult;
use quorate_kv::keyspace::{Keyspace, Object, ObjectPage};
use quorate_kv::zookeeper::{Mode, path};

use super::engine::{self, Plan, Rules, skip};
use super::{Content, Pair};

const MAX_BATCH_OBJECTS: usize = 1000;
/// A larger object is written alone.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// The flags of the key in which Consul's semaphores list their holders. No session holds that key.
const SEMAPHORE: u64 = 0xe0f6_9a2b_aa41_4de0;

/// Names, each with its new content or `None` to delete it.
pub type Batch = Vec<(Bytes, Option<Object>)>;
type Write = (Bytes, Option<Object>);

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
    let mut attributes = Attributes::default();
    let (keyspace, name) = Keyspace::split(&revert.prefix).expect("the caller has checked the prefix");
    let prefix = match keyspace {
        Keyspace::ZooKeeper => [name.strip_suffix(b"/").unwrap_or(name), b"/"].concat().into(),
        _ => Bytes::copy_from_slice(name),
    };
    let mut rules = ObjectRules {
        backend,
        keyspace,
        plan: Plan::new(revert, revert.preview_revision),
        earlier: Cursor::new(Side::Earlier, &prefix),
        previewed: Cursor::new(Side::Previewed, &prefix),
        compared: 0,
        attributes: &mut attributes,
        deletions: Vec::new(),
        blocked: Vec::new(),
    };
    if keyspace == Keyspace::ZooKeeper {
        rules.compare_lineage(&prefix).await?;
    }
    let (mut preview, reverted) = engine::run(rules, writes).await?;
    preview.attributes = Some(attributes);
    Ok((preview, reverted))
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

struct ObjectRules<'a, B> {
    backend: &'a B,
    keyspace: Keyspace,
    plan: Plan<Write>,
    earlier: Cursor,
    previewed: Cursor,
    compared: u64,
    attributes: &'a mut Attributes,
    /// The nodes to delete whose descendants may still follow, in order.
    deletions: Vec<(Bytes, Object)>,
    /// Nodes that had children, and are ephemeral now.
    blocked: Vec<Bytes>,
}

impl<B: Backend> Rules for ObjectRules<'_, B> {
    type Write = Write;
    type Error = B::Error;

    fn plan(&mut self) -> &mut Plan<Write> {
        &mut self.plan
    }

    async fn scan(&mut self) -> Result<bool, B::Error> {
        let earlier = self.earlier.peek(self.backend).await?;
        let previewed = self.previewed.peek(self.backend).await?;
        let Some(name) = earlier.into_iter().chain(previewed).min() else {
            while let Some((name, node)) = self.deletions.pop() {
                self.push(name, None, Some(node));
            }
            return Ok(false);
        };
        let (earlier, previewed) = (self.earlier.take(&name), self.previewed.take(&name));
        self.compare(&name, earlier, previewed);
        if self.compared.is_multiple_of(1024) {
            self.backend.progress(self.compared);
        }
        self.compared += 1;
        Ok(true)
    }

    fn limits(&self) -> (usize, usize) {
        let max_bytes = MAX_BATCH_BYTES.min(self.backend.max_request_bytes() / 2);
        (MAX_BATCH_OBJECTS, max_bytes)
    }

    fn cut(&mut self) -> Batch {
        let (fitting, next) = self.plan.fitting();
        // The leader deletes an empty container, so it stays with its first child.
        let awaits_child = |(path, object): &&Write| {
            next.is_some_and(|(name, _)| is_below(name, path))
                && matches!(object, Some(Object::Node(node, data)) if node.mode == Mode::Container && data.is_empty())
        };
        let count = fitting.len();
        // The first write is never held, so that the batch is not empty.
        let held = fitting.skip(1).rev().take_while(awaits_child).count();
        self.plan.take(count - held, held)
    }

    async fn write(&mut self, batch: Batch) -> Result<(), B::Error> {
        let result = &mut self.plan.result;
        let done = self.backend.write(batch, result.atomic).await?;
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

impl<B: Backend> ObjectRules<'_, B> {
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
            self.compare(&ancestor, earlier, previewed);
        }
        let previewed = self.get(Side::Previewed, &top).await?;
        self.compare(&top, earlier_top, previewed);
        Ok(())
    }

    fn compare(&mut self, name: &Bytes, earlier: Option<Object>, previewed: Option<Object>) {
        while let Some((passed, node)) = self.deletions.pop_if(|(path, _)| has_passed(name, path)) {
            self.push(passed, None, Some(node));
        }
        let is_node = self.keyspace == Keyspace::ZooKeeper;
        let is_built_in =
            is_node && [path::ROOT, path::SYSTEM, path::QUOTA, path::CONFIG].contains(&&name[..]);
        let is_fixed = is_built_in && (name != path::ROOT || earlier.is_none() || previewed.is_none());
        if is_fixed || Object::is_restored(previewed.as_ref(), earlier.as_ref()) {
            return;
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
                skip(&mut self.plan.preview.leased, self.keyspace.row(&kept));
            }
            return;
        }
        match previewed {
            Some(node) if is_node && earlier.is_none() => self.deletions.push((name.clone(), node)),
            previewed => self.push(name.clone(), earlier, previewed),
        }
    }

    fn push(&mut self, name: Bytes, earlier: Option<Object>, previewed: Option<Object>) {
        let content = |object: &Object| Content {
            value: object.value().clone(),
            lease: 0,
        };
        let pair = Pair {
            key: self.keyspace.row(&name),
            earlier: earlier.as_ref().map(content),
            previewed: previewed.as_ref().map(|object| (0, content(object))),
        };
        let bytes = name.len() + earlier.as_ref().map_or(0, |object| object.encode().len());
        if let Some(earlier) = &earlier {
            let is_sampled = self.plan.has_room_in_sample();
            attributes::compare(
                self.attributes,
                &pair.key,
                previewed.as_ref(),
                earlier,
                is_sampled,
            );
        }
        self.plan.push(&pair, (name, earlier), bytes);
    }
}
