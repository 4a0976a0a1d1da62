//! A node as ZooKeeper stores it, and the rules for paths, owners and zxids.

use std::sync::Arc;

/// Zxids become revisions, which need room to grow.
pub const MAX_ZXID: i64 = 1 << 62;

/// The stored owner of a container.
pub const CONTAINER: i64 = i64::MIN;
/// The stored owner of a TTL node has these upper 24 bits, and the TTL in milliseconds below them.
pub const TTL: i64 = (0xff_0000_u64 << 40) as i64;
pub const TTL_MASK: i64 = (1 << 40) - 1;

pub const READ: i32 = 1;
pub const ALL: i32 = 31;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclEntry {
    pub permissions: i32,
    pub scheme: String,
    pub id: String,
}

pub type Acl = Arc<[AclEntry]>;

/// The ACL that grants `permissions` to everyone.
pub fn world(permissions: i32) -> Acl {
    Arc::new([AclEntry {
        permissions,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    }])
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub data: Option<Vec<u8>>,
    /// `None` if the ACL was first used while the snapshot was written. The log then supplies it.
    pub acl: Option<Acl>,
    pub czxid: i64,
    pub mzxid: i64,
    pub pzxid: i64,
    pub ctime: i64,
    pub mtime: i64,
    pub version: i32,
    /// The number of children ever created, which ZooKeeper stores as `cversion`. Clients see a `cversion` of
    /// twice this number minus `children`.
    pub created: i32,
    pub aversion: i32,
    /// Zero, a session, [`CONTAINER`] or a [`TTL`].
    pub owner: i64,
    pub children: u32,
}

impl Node {
    /// One of the nodes that ZooKeeper creates without a transaction.
    pub fn built_in(permissions: i32) -> Node {
        Node {
            data: Some(Vec::new()),
            acl: Some(world(permissions)),
            ..Node::default()
        }
    }

    /// The TTL in milliseconds, if this is a TTL node.
    pub fn ttl(&self) -> Option<i64> {
        (self.owner & !TTL_MASK == TTL).then_some(self.owner & TTL_MASK)
    }

    /// The session, if this is an ephemeral node.
    pub fn session(&self) -> Option<i64> {
        (self.owner != 0 && self.owner != CONTAINER && self.ttl().is_none()).then_some(self.owner)
    }

    /// This node's term of the sum that ZooKeeper 3.6 and later logs with each transaction.
    pub fn digest(&self, path: &str) -> u64 {
        if is_below(path, "/zookeeper") {
            return 0;
        }
        let mut crc = crc32fast::Hasher::new();
        if path != "/" {
            crc.update(path.as_bytes());
        }
        crc.update(self.data.as_deref().unwrap_or_default());
        for field in [self.czxid, self.mzxid, self.pzxid, self.ctime, self.mtime] {
            crc.update(&field.to_be_bytes());
        }
        for field in [self.version, self.created, self.aversion] {
            crc.update(&field.to_be_bytes());
        }
        crc.update(&self.owner.to_be_bytes());
        crc.finalize().into()
    }
}

/// The parent's path. The root has none.
pub fn parent(path: &str) -> Option<&str> {
    match path.rsplit_once('/')? {
        (_, "") => None,
        ("", _) => Some("/"),
        (parent, _) => Some(parent),
    }
}

/// Whether `path` is a descendant of `ancestor`, which is not the root.
pub fn is_below(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Whether `path` is absolute and has no empty names. Releases differ in which characters they allow.
pub fn is_well_formed(path: &str) -> bool {
    path == "/" || path.starts_with('/') && !path.ends_with('/') && !path.contains("//")
}

/// The position of a zxid in its epoch, which is the upper half. The first transaction has position 1.
pub fn counter(zxid: i64) -> u32 {
    zxid as u32
}
