//! Checks the ZooKeeper tree in a database that etcd may have served. etcd does not protect the reserved keys, and
//! when the lease of a session expires there, it deletes ephemeral nodes without updating their parents. The rules
//! of the tree rely on what is checked here.

use std::io;

use bytes::Bytes;
use quorate_kv::zookeeper::{Limit, Mode, Totals, Tree, path};
use quorate_kv::{Kv, ListError};

/// Why the reserved keys cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum TreeDamage {
    #[error("the node \"{}\" is missing or does not match its data, children or session", .0.escape_ascii())]
    Node(Bytes),
    #[error("some nodes are not among the children of their parents")]
    Orphans,
    #[error("the row \"{}\" is invalid or does not match its session", .0.escape_ascii())]
    ConsulRow(Bytes),
    #[error("etcd's log changes it")]
    ChangedInLog,
    #[error(transparent)]
    Read(#[from] ListError),
}

impl From<quorate_kv::Error> for TreeDamage {
    fn from(error: quorate_kv::Error) -> TreeDamage {
        TreeDamage::Read(ListError::Store(error))
    }
}

impl From<TreeDamage> for io::Error {
    fn from(damage: TreeDamage) -> io::Error {
        let (what, prefix) = match damage {
            TreeDamage::ChangedInLog => ("the data of ZooKeeper or Consul clients", "__quorate/"),
            TreeDamage::ConsulRow(_) => ("the data of Consul clients", "__quorate/consul/"),
            _ => ("the ZooKeeper tree", "__quorate/zk/"),
        };
        super::invalid(&format!(
            "{what} under {prefix} is inconsistent: {damage}. This happens when etcd serves a snapshot of \
             Quorate. To continue without it, run 'etcdctl del --prefix {prefix}' there and use a new snapshot"
        ))
    }
}

/// Reads every node and every row of Consul's, if the store has reserved keys.
pub(super) fn check(kv: &Kv) -> Result<(), TreeDamage> {
    if !kv.auth().has_reserved_keys() {
        return Ok(());
    }
    super::consul_check::check(kv)?;
    let view = kv.read_view();
    let tree = view.tree();
    let totals = tree.totals()?;
    // The first ZooKeeper session creates the root. Consul's clients reserve the keys without one.
    if totals == Totals::default() {
        return Ok(());
    }
    let (mut unvisited, mut visited) = (vec![Bytes::from_static(path::ROOT)], 0);
    while let Some(parent) = unvisited.pop() {
        let names = children(tree, &parent)?.ok_or_else(|| TreeDamage::Node(parent.clone()))?;
        let parent = parent.strip_suffix(b"/").unwrap_or(&parent);
        unvisited.extend(
            names
                .iter()
                .map(|name| Bytes::from([parent, b"/", name].concat())),
        );
        visited += 1;
    }
    if visited != totals.nodes {
        return Err(TreeDamage::Orphans);
    }
    Ok(())
}

/// The names of a node's children; `None` if the node is inconsistent.
fn children(tree: Tree<'_>, path: &[u8]) -> Result<Option<Vec<Bytes>>, TreeDamage> {
    let Some(node) = tree.node(path)? else {
        return Ok(None);
    };
    let names = tree.children(path, &node, &mut { Limit::NONE })?;
    let data_length = tree.data(path, &node)?.map(|data| data.len() as i32);
    let has_owner = match node.mode {
        Mode::Ephemeral(session) => names.is_empty() && tree.has_session(session)?,
        _ => true,
    };
    let is_consistent =
        has_owner && data_length == node.data_length && names.len() as i32 == node.num_children;
    Ok(is_consistent.then_some(names))
}
