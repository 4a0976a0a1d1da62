//! Finds the watchers of a key. Single keys are in a map, ranges in an interval tree. That is a treap, a
//! search tree by start and end that random priorities keep shallow. Each node knows the greatest end below
//! it. The matcher knows ids, not watchers.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Included;

use bytes::Bytes;

use super::work;

/// The ids, by the keys that they watch.
#[derive(Debug, Default)]
pub(super) struct Matcher {
    exact: BTreeMap<Bytes, BTreeSet<u64>>,
    ranges: Link,
    /// The state of the priorities' random generator. It always starts the same, so the same calls build the
    /// same tree.
    random: u64,
}

/// The keys that a watcher watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// One key.
    Key(Bytes),
    /// From the first key to before the second. `None` means all later keys.
    Range(Bytes, Option<Bytes>),
}

impl Scope {
    /// The scope of a request's `key` and `range_end`; `None` if it contains no key.
    pub(super) fn new(key: Bytes, range_end: Bytes) -> Option<Scope> {
        match range_end.as_ref() {
            [] => Some(Scope::Key(key)),
            [0] => Some(Scope::Range(key, None)),
            end if key.as_ref() < end => Some(Scope::Range(key, Some(range_end))),
            _ => None,
        }
    }

    /// The lowest key of the scope.
    pub(super) fn first(&self) -> &Bytes {
        let (Scope::Key(first) | Scope::Range(first, _)) = self;
        first
    }

    /// Whether the scope contains `key`.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        work::count(1);
        match self {
            Scope::Key(own) => own == key,
            Scope::Range(start, end) => {
                start.as_ref() <= key && end.as_ref().is_none_or(|end| key < end.as_ref())
            }
        }
    }
}

impl Matcher {
    /// Adds an id.
    pub(super) fn insert(&mut self, scope: &Scope, id: u64) {
        match scope {
            Scope::Key(key) => {
                self.exact.entry(key.clone()).or_default().insert(id);
            }
            Scope::Range(start, end) => {
                self.random = self
                    .random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                let node = Node {
                    start: start.clone(),
                    end: end.clone(),
                    max_end: end.clone(),
                    ids: BTreeSet::from([id]),
                    priority: self.random >> 16,
                    left: None,
                    right: None,
                };
                self.ranges = Some(insert(self.ranges.take(), node));
            }
        }
    }

    /// Removes an id. The scope must be the one with which it was added.
    pub(super) fn remove(&mut self, scope: &Scope, id: u64) {
        match scope {
            Scope::Key(key) => {
                if let Some(ids) = self.exact.get_mut(key) {
                    ids.remove(&id);
                    if ids.is_empty() {
                        self.exact.remove(key);
                    }
                }
            }
            Scope::Range(start, end) => self.ranges = remove(self.ranges.take(), start, end.as_ref(), id),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.ranges.is_none()
    }

    /// The ids whose scopes overlap any of these ranges, in order. The ranges must be sorted and disjoint.
    pub(super) fn find(&self, mut keys: &[Bounds<'_>]) -> Vec<u64> {
        let mut found = Vec::new();
        for (low, high) in keys {
            let watched = self.exact.range::<[u8], _>((Included(*low), Included(*high)));
            found.extend(watched.flat_map(|(_, ids)| ids));
        }
        stab(&self.ranges, &mut keys, &mut found);
        found.sort_unstable();
        found
    }
}

/// The first and the last key of a range.
pub(super) type Bounds<'a> = (&'a [u8], &'a [u8]);

type Link = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: Option<Bytes>,
    max_end: Option<Bytes>,
    ids: BTreeSet<u64>,
    priority: u64,
    left: Link,
    right: Link,
}

/// Compares two ends. "No end" is the greatest.
fn compare_ends(a: Option<&Bytes>, b: Option<&Bytes>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.cmp(b),
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
    }
}

impl Node {
    fn compare(&self, start: &Bytes, end: Option<&Bytes>) -> Ordering {
        start
            .cmp(&self.start)
            .then_with(|| compare_ends(end, self.end.as_ref()))
    }

    /// Recomputes `max_end` after the children changed.
    fn update(&mut self) {
        let mut max = self.end.as_ref();
        for child in [&self.left, &self.right].into_iter().flatten() {
            if compare_ends(child.max_end.as_ref(), max).is_gt() {
                max = child.max_end.as_ref();
            }
        }
        self.max_end = max.cloned();
    }
}

fn insert(link: Link, new: Node) -> Box<Node> {
    let Some(mut node) = link else {
        return Box::new(new);
    };
    match node.compare(&new.start, new.end.as_ref()) {
        Ordering::Equal => node.ids.extend(new.ids),
        Ordering::Less => {
            let mut left = insert(node.left.take(), new);
            if left.priority > node.priority {
                node.left = left.right.take();
                node.update();
                left.right = Some(node);
                node = left;
            } else {
                node.left = Some(left);
            }
        }
        Ordering::Greater => {
            let mut right = insert(node.right.take(), new);
            if right.priority > node.priority {
                node.right = right.left.take();
                node.update();
                right.left = Some(node);
                node = right;
            } else {
                node.right = Some(right);
            }
        }
    }
    node.update();
    node
}

fn remove(link: Link, start: &Bytes, end: Option<&Bytes>, id: u64) -> Link {
    let mut node = link?;
    match node.compare(start, end) {
        Ordering::Equal => {
            node.ids.remove(&id);
            if node.ids.is_empty() {
                return join(node.left, node.right);
            }
        }
        Ordering::Less => node.left = remove(node.left.take(), start, end, id),
        Ordering::Greater => node.right = remove(node.right.take(), start, end, id),
    }
    node.update();
    Some(node)
}

/// Joins two trees. Everything in `left` comes before everything in `right`.
fn join(left: Link, right: Link) -> Link {
    let (mut left, mut right) = match (left, right) {
        (Some(left), Some(right)) => (left, right),
        (one, other) => return one.or(other),
    };
    if left.priority > right.priority {
        left.right = join(left.right.take(), Some(right));
        left.update();
        Some(left)
    } else {
        right.left = join(Some(left), right.left.take());
        right.update();
        Some(right)
    }
}

/// Visits the ranges in the order of their starts, and drops the keys that are before each start.
fn stab(link: &Link, keys: &mut &[Bounds<'_>], found: &mut Vec<u64>) {
    let has_key_before = |keys: &[Bounds<'_>], end: &Option<Bytes>| {
        keys.first()
            .is_some_and(|(key, _)| end.as_ref().is_none_or(|end| **key < **end))
    };
    work::count(1);
    let Some(node) = link.as_ref().filter(|node| has_key_before(keys, &node.max_end)) else {
        return;
    };
    stab(&node.left, keys, found);
    *keys = &keys[keys.partition_point(|(_, high)| **high < *node.start)..];
    if has_key_before(keys, &node.end) {
        found.extend(&node.ids);
    }
    stab(&node.right, keys, found);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn depth(link: &Link) -> usize {
        link.as_ref()
            .map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
    }

    fn scope() -> impl Strategy<Value = Scope> {
        let key = || proptest::collection::vec(0u8..4, 1..3).prop_map(Bytes::from);
        (
            key(),
            prop_oneof![Just(Bytes::new()), Just(Bytes::from_static(b"\0")), key()],
        )
            .prop_filter_map("empty", |(key, end)| Scope::new(key, end))
    }

    proptest! {
        #[test]
        fn finds_what_a_scan_finds(ops in proptest::collection::vec((scope(), 0u64..8, any::<bool>()), 1..60), mut keys in proptest::collection::vec(proptest::collection::vec(0u8..4, 1..3), 0..6)) {
            keys.sort();
            keys.dedup();
            let keys = Vec::from_iter(keys.chunks(2).map(|ends| (&ends[0][..], &ends[ends.len() - 1][..])));
            let mut matcher = Matcher::default();
            let mut all: BTreeMap<u64, Scope> = BTreeMap::new();
            for (scope, id, add) in ops {
                if let Some(old) = all.remove(&id) {
                    matcher.remove(&old, id);
                }
                if add {
                    matcher.insert(&scope, id);
                    all.insert(id, scope);
                }
                for key in (0u8..4).flat_map(|a| (0u8..5).map(move |b| if b == 4 { vec![a] } else { vec![a, b] })) {
                    let expected: Vec<u64> =
                        all.iter().filter(|(_, scope)| scope.contains(&key)).map(|(id, _)| *id).collect();
                    prop_assert_eq!(matcher.find(&[(&key, &key)]), expected);
                }
                let expected = all.iter().filter(|(_, scope)| keys.iter().any(|(low, high)| scope.contains(low) || (*low..=*high).contains(&&scope.first()[..])));
                prop_assert_eq!(matcher.find(&keys), Vec::from_iter(expected.map(|(id, _)| *id)));
            }
        }
    }

    #[test]
    fn ranges_added_in_order_keep_the_tree_shallow() {
        let mut matcher = Matcher::default();
        for n in 0..10_000u32 {
            let key = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
            matcher.insert(&Scope::Range(key(n), Some(key(n + 100))), u64::from(n));
        }
        assert!(depth(&matcher.ranges) < 60, "depth {}", depth(&matcher.ranges));
        let key = 5_000u32.to_be_bytes();
        assert_eq!(matcher.find(&[(&key, &key)]).len(), 100);
    }
}
