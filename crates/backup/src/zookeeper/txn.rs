//! Decodes a transaction of ZooKeeper's log into the changes that it makes.
//!
//! A transaction is a header (session, cxid, zxid, time, type), a body, and from 3.6 a digest of the whole tree.

use super::error::Defect;
use super::jute::Reader;
use super::node::{self, Acl, Node};

const CLOSE_SESSION: i32 = -11;
const CREATE_SESSION: i32 = -10;
const ERROR: i32 = -1;
const CREATE: i32 = 1;
const DELETE: i32 = 2;
const SET_DATA: i32 = 5;
const SET_ACL: i32 = 7;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const CREATE2: i32 = 15;
const RECONFIG: i32 = 16;
const CREATE_CONTAINER: i32 = 19;
const DELETE_CONTAINER: i32 = 20;
const CREATE_TTL: i32 = 21;

/// The version of the digest that [`Node::digest`] computes.
const DIGEST_VERSION: i32 = 2;
const DIGEST_LENGTH: usize = 12;

#[derive(Debug)]
pub struct Txn {
    pub zxid: i64,
    /// Empty for a failed request.
    pub changes: Vec<Change>,
    /// The digest of the tree after this transaction.
    pub digest: Option<u64>,
}

#[derive(Debug)]
pub enum Change {
    CreateSession {
        id: i64,
        timeout: i32,
    },
    /// Also deletes the session's ephemeral nodes. From 3.6, a [`Change::Delete`] for each precedes it.
    CloseSession {
        id: i64,
    },
    Create {
        path: String,
        node: Node,
        /// The parent's [`Node::created`] afterwards.
        created: i32,
    },
    Delete {
        path: String,
    },
    SetData {
        path: String,
        data: Option<Vec<u8>>,
        version: i32,
        time: i64,
    },
    SetAcl {
        path: String,
        acl: Acl,
        version: i32,
    },
}

impl Change {
    pub fn path(&self) -> Option<&str> {
        match self {
            Change::CreateSession { .. } | Change::CloseSession { .. } => None,
            Change::Create { path, .. }
            | Change::Delete { path }
            | Change::SetData { path, .. }
            | Change::SetAcl { path, .. } => Some(path),
        }
    }
}

struct Header {
    session: i64,
    zxid: i64,
    time: i64,
}

type Body<'a> = Reader<&'a [u8]>;

pub fn decode(record: &[u8]) -> Result<Txn, Defect> {
    let body = &mut Reader::new(record);
    let (session, _cxid, zxid, time) = (body.long()?, body.int()?, body.long()?, body.long()?);
    if !(0..=node::MAX_ZXID).contains(&zxid) {
        return Err(Defect::Zxid(zxid));
    }
    let header = Header { session, zxid, time };
    let changes = match body.int()? {
        CREATE_SESSION => vec![Change::CreateSession {
            id: session,
            timeout: body.int()?,
        }],
        CLOSE_SESSION => close_session(session, body)?,
        MULTI => multi(&header, body)?,
        kind => Vec::from_iter(operation(&header, kind, body)?),
    };
    let digest = match body.input.len() {
        0 => None,
        DIGEST_LENGTH => {
            let (version, digest) = (body.int()?, body.long()?);
            (version == DIGEST_VERSION).then_some(digest as u64)
        }
        _ => return Err(Defect::Trailing),
    };
    Ok(Txn {
        zxid,
        changes,
        digest,
    })
}

fn close_session(id: i64, body: &mut Body) -> Result<Vec<Change>, Defect> {
    // The list of paths can be disabled independently of the digest. A digest begins like a list of two paths,
    // but is too short for one.
    let only_digest =
        body.input.len() == DIGEST_LENGTH && body.input.starts_with(&DIGEST_VERSION.to_be_bytes());
    let mut changes = Vec::new();
    if !body.input.is_empty() && !only_digest {
        for _ in 0..body.length()?.unwrap_or(0) {
            changes.push(Change::Delete { path: body.path()? });
        }
    }
    changes.push(Change::CloseSession { id });
    Ok(changes)
}

/// A failed multi is logged with the operations that preceded the error. None of them takes effect.
fn multi(header: &Header, body: &mut Body) -> Result<Vec<Change>, Defect> {
    let (mut changes, mut failed) = (Vec::new(), false);
    for _ in 0..body.length()?.unwrap_or(0) {
        let (kind, record) = (body.int()?, body.buffer()?.unwrap_or_default());
        failed |= kind == ERROR;
        changes.extend(operation(header, kind, &mut Reader::new(&record[..]))?);
    }
    if failed {
        changes.clear();
    }
    Ok(changes)
}

fn operation(header: &Header, kind: i32, body: &mut Body) -> Result<Option<Change>, Defect> {
    Ok(Some(match kind {
        CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => create(header, kind, body)?,
        DELETE | DELETE_CONTAINER => Change::Delete { path: body.path()? },
        SET_DATA | RECONFIG => Change::SetData {
            path: body.path()?,
            data: body.buffer()?,
            version: body.int()?,
            time: header.time,
        },
        SET_ACL => Change::SetAcl {
            path: body.path()?,
            acl: body.acl()?,
            version: body.int()?,
        },
        CHECK => return body.buffer().and_then(|_| body.int()).map(|_| None),
        ERROR => return body.int().map(|_| None),
        _ => return Err(Defect::TransactionType(kind)),
    }))
}

fn create(header: &Header, kind: i32, body: &mut Body) -> Result<Change, Defect> {
    let (path, data, acl) = (body.path()?, body.buffer()?, body.acl()?);
    let (owner, created) = match kind {
        CREATE_CONTAINER => (node::CONTAINER, body.int()?),
        CREATE_TTL => {
            let created = body.int()?;
            (node::TTL | body.long()? & node::TTL_MASK, created)
        }
        _ => (if body.bool()? { header.session } else { 0 }, body.int()?),
    };
    let node = Node {
        data,
        acl: Some(acl),
        czxid: header.zxid,
        mzxid: header.zxid,
        pzxid: header.zxid,
        ctime: header.time,
        mtime: header.time,
        owner,
        ..Node::default()
    };
    Ok(Change::Create { path, node, created })
}
