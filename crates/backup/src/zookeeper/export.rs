//! Writes a tree as a snapshot file of ZooKeeper, in the format that `snapshot` describes.
//!
//! Sessions and their ephemeral nodes are left out: ZooKeeper derives a session's password from its ID, so it would
//! reject their clients.

use std::collections::BTreeMap;
use std::io::{self, Write};

use adler2::Adler32;
use bytes::BufMut;
use quorate_kv::ReadView;
use quorate_kv::zookeeper::{Acl, Limit, Mode, Node, Tree, path};

use super::node::{CONTAINER, TTL};

/// What a snapshot contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exported {
    /// The nodes written.
    pub nodes: u64,
    /// Those with a TTL, for which ZooKeeper needs `extendedTypesEnabled`.
    pub ttl_nodes: u64,
    /// The most data of one node, for which ZooKeeper's `jute.maxbuffer` must allow.
    pub largest_bytes: usize,
    /// The ephemeral nodes left out.
    pub ephemerals: u64,
}

/// Writes the content of the file `version-2/snapshot.ZXID`, whose suffix is the view's revision in hexadecimal.
///
/// # Errors
/// If there is no tree, or reading or writing fails.
pub fn export(view: &ReadView, out: &mut dyn Write) -> io::Result<Exported> {
    let (tree, mut exported) = (view.tree(), Exported::default());
    let mut acls = BTreeMap::new();
    exported.ephemerals = walk(tree, |_, node| {
        let number = acls.len() as i64 + 1;
        acls.entry(encode_acl(&node.acl)).or_insert(number);
        Ok(())
    })?;

    let mut record = b"ZKSN".to_vec();
    // The format's version, no database ID, and no sessions.
    record.put_i32(2);
    record.put_i64(-1);
    record.put_i32(0);
    record.put_i32(acls.len() as i32);
    for (acl, number) in &acls {
        record.put_i64(*number);
        record.put_slice(acl);
    }
    let mut checksum = Adler32::new();
    walk(tree, |path, node| {
        let data = tree.data(path, node).map_err(io::Error::other)?;
        exported.nodes += 1;
        exported.ttl_nodes += u64::from(matches!(node.mode, Mode::Ttl(_)));
        exported.largest_bytes = exported
            .largest_bytes
            .max(data.as_ref().map_or(0, |data| data.len()));
        put_buffer(&mut record, path.strip_suffix(b"/").unwrap_or(path));
        match data {
            Some(data) => put_buffer(&mut record, &data),
            None => record.put_i32(-1),
        }
        for field in [
            acls[&encode_acl(&node.acl)],
            node.czxid,
            node.mzxid,
            node.ctime,
            node.mtime,
        ] {
            record.put_i64(field);
        }
        for field in [node.version, node.sequence, node.aversion] {
            record.put_i32(field);
        }
        record.put_i64(match node.mode {
            Mode::Container => CONTAINER,
            Mode::Ttl(millis) => TTL | millis,
            Mode::Persistent | Mode::Ephemeral(_) => 0,
        });
        record.put_i64(node.pzxid);
        checksum.write_slice(&record);
        out.write_all(&std::mem::take(&mut record))
    })?;
    put_buffer(&mut record, b"/");
    checksum.write_slice(&record);
    record.put_i64(checksum.checksum().into());
    put_buffer(&mut record, b"/");
    out.write_all(&record)?;
    Ok(exported)
}

/// Visits the nodes depth first, except the ephemeral ones. Returns the number of those.
fn walk(tree: Tree<'_>, mut visit: impl FnMut(&[u8], &Node) -> io::Result<()>) -> io::Result<u64> {
    let (mut unvisited, mut ephemerals) = (vec![path::ROOT.to_vec()], 0);
    while let Some(path) = unvisited.pop() {
        let node = tree.node(&path).map_err(io::Error::other)?;
        let node = node.ok_or_else(|| io::Error::other("the snapshot has no ZooKeeper tree"))?;
        if let Mode::Ephemeral(_) = node.mode {
            ephemerals += 1;
            continue;
        }
        visit(&path, &node)?;
        let names = tree
            .children(&path, &node, &mut { Limit::NONE })
            .map_err(io::Error::other)?;
        let parent = path.strip_suffix(b"/").unwrap_or(&path);
        unvisited.extend(names.iter().rev().map(|name| [parent, b"/", name].concat()));
    }
    Ok(ephemerals)
}

fn put_buffer(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_i32(bytes.len() as i32);
    out.put_slice(bytes);
}

fn encode_acl(acl: &Acl) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_i32(acl.entries().count() as i32);
    for entry in acl.entries() {
        out.put_i32(entry.permissions);
        put_buffer(&mut out, &entry.id.scheme);
        put_buffer(&mut out, &entry.id.id);
    }
    out
}
