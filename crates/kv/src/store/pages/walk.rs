//! Walks the rows of a B-tree in key order.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::node::{Link, Node};
use super::{Subtree, Tree};

/// An encoded key and value.
pub(crate) type RawRow = io::Result<(Bytes, Bytes)>;

/// Where a walk gets its pages.
pub(super) trait PageSource {
    /// Reads and verifies a page. The walk will ask for its `siblings` later, in this order.
    fn node(&mut self, subtree: &Subtree, siblings: impl Iterator<Item = Link>) -> io::Result<Node>;
}

/// The rows of a tree. After an error, it continues with the next page that is not below the bad one.
pub(super) struct Walk<'a, S> {
    source: S,
    from: &'a [u8],
    /// The page to enter.
    next: Option<Subtree>,
    /// The pages from the root down, each with the rows or children that are left.
    path: Vec<(Subtree, Node, Range<usize>)>,
}

impl<'a, S> Walk<'a, S> {
    pub(super) fn new(source: S, tree: Tree, from: &'a [u8]) -> Self {
        Walk {
            source,
            from,
            next: tree.whole(),
            path: Vec::new(),
        }
    }
}

impl<S: PageSource> Iterator for Walk<'_, S> {
    type Item = RawRow;

    fn next(&mut self) -> Option<RawRow> {
        loop {
            if let Some(subtree) = self.next.take() {
                let parent = self.path.last().into_iter();
                let siblings = parent.flat_map(|(_, node, left)| left.clone().map(|index| node.child(index)));
                let node = match self.source.node(&subtree, siblings) {
                    Ok(node) => node,
                    Err(error) => return Some(Err(error)),
                };
                let left = node.search(self.from)..node.len() + usize::from(!node.is_leaf());
                self.path.push((subtree, node, left));
            }
            let (subtree, node, left) = self.path.last_mut()?;
            match left.next() {
                Some(index) if node.is_leaf() => return Some(Ok((node.key(index), node.value(index)))),
                Some(index) => self.next = Some(subtree.child(node, index)),
                None => drop(self.path.pop()),
            }
        }
    }
}
