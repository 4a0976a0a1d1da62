//! The history of ZooKeeper's nodes. A change of an ACL is only in the node's stat row, which its children rewrite too,
//! so it is found by comparing that row with its predecessor.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::rules::read_view::ReadView;
use crate::store::row::{Change, Keys};
use crate::zookeeper::{Acl, Node, path, rows};

/// What a revision has done to a key or node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The revision.
    pub revision: i64,
    /// The length of the value afterwards, which a deletion lacks.
    pub value_len: Option<usize>,
    /// Whether the value was written or deleted.
    pub is_of_value: bool,
    /// The new ACL, if an existing node's has changed.
    pub acl: Option<Acl>,
}

fn node_in(change: &Change) -> Result<Option<Node>, Error> {
    let decoded = change
        .put
        .as_ref()
        .map(|put| Node::decode(put.value.clone()))
        .transpose();
    decoded.map_err(|error| Error::Storage(format!("cannot decode a ZooKeeper node: {error}")))
}

impl ReadView {
    /// Like [`walk_changes`](ReadView::walk_changes) for the keys that are `wanted`. The change of an ACL is visited
    /// too, with the key of the node's data.
    ///
    /// # Errors
    /// As for that method.
    pub fn walk_edits(
        &self,
        from: (i64, u32),
        through: i64,
        budget: &mut usize,
        wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], Edit),
    ) -> Result<Option<(i64, u32)>, Error> {
        let has_nodes = self.horizons().has_reserved_keys();
        self.walk_rows(from, through, budget, |revision, change, value_len| {
            if wanted(&change.key) {
                visit(
                    &change.key,
                    Edit {
                        revision,
                        value_len,
                        is_of_value: true,
                        acl: None,
                    },
                );
                return Ok(());
            }
            let root =
                || (change.key == rows::stat_key(path::ROOT)).then_some(Bytes::from_static(path::ROOT));
            let is_stat = has_nodes && change.key.starts_with(rows::STAT_PREFIX);
            if let Some(path) = is_stat
                .then(|| rows::path_of(&change.key).or_else(root))
                .flatten()
                && let row = Keyspace::ZooKeeper.row(&path)
                && wanted(&row)
                && let edit @ Edit { acl: Some(_), .. } = self.node_edit(&row, revision, change)?
            {
                visit(&row, edit);
            }
            Ok(())
        })
    }

    /// Like [`walk_key_changes`](ReadView::walk_key_changes). For the key of a node's data, it also visits the changes
    /// of the ACL, and with an empty edit, those of the list of children.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn walk_key_edits(
        &self,
        key: &Bytes,
        through: i64,
        mut visit: impl FnMut(Edit) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        match Keyspace::split(key) {
            Some((Keyspace::ZooKeeper, path))
                if self.horizons().has_reserved_keys() && path::is_valid(path) =>
            {
                self.walk_versions(&rows::stat_key(path), through, |revision, change| {
                    Ok(visit(self.node_edit(key, revision, change)?))
                })
            }
            _ => self.walk_key_changes(key, through, |revision, value_len| {
                visit(Edit {
                    revision,
                    value_len,
                    is_of_value: true,
                    acl: None,
                })
            }),
        }
    }

    /// What a change of a stat row means. `row` is the key of the node's data.
    fn node_edit(&self, row: &Bytes, revision: i64, change: &Change) -> Result<Edit, Error> {
        let Some(node) = node_in(change)? else {
            return Ok(Edit {
                revision,
                value_len: None,
                is_of_value: true,
                acl: None,
            });
        };
        let reader = self.reader();
        let before = reader.last_change(change.links.before, (revision, u32::MAX))?;
        let before = before.map(|(_, change)| node_in(&change)).transpose()?.flatten();
        let acl = before
            .as_ref()
            .is_some_and(|old| old.acl != node.acl)
            .then_some(node.acl);
        let mut is_of_value = false;
        if (acl.is_some() || before.is_none_or(|old| old.mzxid != node.mzxid))
            && let Some(latest) = reader.layers.get::<Keys>(row)?
        {
            let written = reader.last_change(Some(latest.at), (revision, u32::MAX))?;
            is_of_value = written.is_some_and(|((at, _), _)| at == revision);
        }
        let value_len = Some(node.data_length.unwrap_or(0) as usize);
        Ok(Edit {
            revision,
            value_len,
            is_of_value,
            acl,
        })
    }
}
