//! Writes ZooKeeper's formats, for states that no fixture has.

use adler2::adler32_slice;

use crate::zookeeper::node::{Acl, Node};
use crate::zookeeper::snapshot::Sessions;

#[derive(Clone, Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn file(magic: &[u8; 4]) -> Writer {
        Writer(magic.to_vec()).int(2).long(0)
    }

    /// A snapshot up to its first node.
    pub fn snapshot(sessions: &Sessions, acls: &[Acl]) -> Writer {
        let mut out = Writer::file(b"ZKSN").int(sessions.len() as i32);
        for (&id, &timeout) in sessions {
            out = out.long(id).int(timeout);
        }
        out = out.int(acls.len() as i32);
        (0..)
            .zip(acls)
            .fold(out, |out, (number, acl)| out.long(number).acl(acl))
    }

    /// The header of a transaction. Its time is its zxid.
    pub fn txn(session: i64, zxid: i64, kind: i32) -> Writer {
        Writer::default()
            .long(session)
            .int(0)
            .long(zxid)
            .long(zxid)
            .int(kind)
    }

    pub fn raw(mut self, bytes: &[u8]) -> Writer {
        self.0.extend(bytes);
        self
    }

    pub fn int(self, value: i32) -> Writer {
        self.raw(&value.to_be_bytes())
    }

    pub fn long(self, value: i64) -> Writer {
        self.raw(&value.to_be_bytes())
    }

    pub fn buffer(self, bytes: impl AsRef<[u8]>) -> Writer {
        self.int(bytes.as_ref().len() as i32).raw(bytes.as_ref())
    }

    pub fn acl(self, acl: &Acl) -> Writer {
        acl.iter().fold(self.int(acl.len() as i32), |out, entry| {
            out.int(entry.permissions).buffer(&entry.scheme).buffer(&entry.id)
        })
    }

    /// A node of a snapshot. If its ACL is not in `acls`, it gets a number that the table lacks.
    pub fn node(self, path: &str, node: &Node, acls: &[Acl]) -> Writer {
        let acl = acls.iter().position(|acl| Some(acl) == node.acl.as_ref());
        self.buffer(if path == "/" { "" } else { path })
            .buffer(node.data.as_ref().unwrap())
            .long(acl.unwrap_or(acls.len()) as i64)
            .long(node.czxid)
            .long(node.mzxid)
            .long(node.ctime)
            .long(node.mtime)
            .int(node.version)
            .int(node.created)
            .int(node.aversion)
            .long(node.owner)
            .long(node.pzxid)
    }

    pub fn seal(self) -> Writer {
        let checksum = adler32_slice(&self.0);
        self.long(checksum.into()).buffer("/")
    }

    pub fn record(self, txn: &Writer) -> Writer {
        self.long(adler32_slice(&txn.0).into()).buffer(&txn.0).raw(b"B")
    }
}
