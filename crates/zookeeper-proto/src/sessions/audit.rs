//! Keeps a summary of each request for the audit log, until the driver takes it. Requests only pass through here if
//! [`Config::audit`](super::Config::audit) asks for it.

use bytes::Bytes;
use quorate_kv::zookeeper::{AclEntry, ErrorCode, Failure, Id, Op, OpResult};

use super::Sessions;
use crate::ConnectionId;
use crate::connection::{Connection, Phase};
use crate::identities::Identities;
use crate::read::masked;
use crate::wire::{Body, Local, Read, Shape};

/// More do not fit into a field of the log.
const MAX_ACL_ENTRIES: usize = 256;

/// Which requests are summarized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audit {
    /// None.
    #[default]
    Off,
    /// Sessions, logins, writes, and any request that is denied.
    Changes,
    /// Reads as well.
    All,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// With the zxid that it has read or written.
    Done(Option<i64>),
    /// The client lacks the permission.
    Denied(ErrorCode),
    /// With any other error.
    Failed(ErrorCode),
    /// A handshake was refused.
    Refused(&'static str),
    /// The connection has closed while the request was in the log.
    Unknown,
}

/// A request, without its data or secrets.
#[derive(Debug)]
pub struct Summary {
    /// ZooKeeper's name for it.
    pub operation: &'static str,
    /// Whether it changes nothing.
    pub is_read: bool,
    /// Each path, with what the request does there.
    pub paths: Vec<(&'static str, Bytes)>,
    /// The entries that `setACL` sets, as `scheme:id:permissions` without the hashes of passwords.
    pub acl: Vec<String>,
    /// How it has ended.
    pub ending: Ending,
    identities: Identities,
}

impl Summary {
    /// The client's identities other than its address, if it has any.
    pub fn user(&self) -> Option<String> {
        self.identities.user()
    }
}

impl Ending {
    pub(super) fn of(code: ErrorCode) -> Ending {
        match code {
            ErrorCode::NoAuth | ErrorCode::AuthFailed | ErrorCode::SessionClosedRequireAuth => {
                Ending::Denied(code)
            }
            _ => Ending::Failed(code),
        }
    }
}

impl Sessions {
    /// The summaries since the last call.
    pub fn take_summaries(&mut self, id: ConnectionId) -> Vec<Summary> {
        let connection = self.connections.get_mut(&id);
        connection.map_or_else(Vec::new, |connection| std::mem::take(&mut connection.summaries))
    }

    /// Summarizes a request, or a handshake if there is no `body`.
    #[inline]
    pub(super) fn summarize(
        &mut self,
        id: ConnectionId,
        body: Option<&Body>,
        ending: Ending,
    ) -> Option<&mut Summary> {
        if self.config.audit == Audit::Off {
            return None;
        }
        let connection = self.connections.get_mut(&id)?;
        let summary = summary(connection, self.config.audit, body, ending)?;
        connection.summaries.push(summary);
        connection.summaries.last_mut()
    }

    pub(super) fn summarize_write(
        &mut self,
        id: ConnectionId,
        body: &Body,
        zxid: i64,
        result: &Result<Vec<OpResult>, Failure>,
    ) {
        let ending = result
            .as_ref()
            .map_or_else(|failure| Ending::of(failure.code), |_| Ending::Done(Some(zxid)));
        if let (Some(summary), Ok(results)) = (self.summarize(id, Some(body), ending), result) {
            // The name of a sequential node is known only now.
            for ((_, path), result) in summary.paths.iter_mut().zip(results) {
                if let OpResult::Created(created, _) = result {
                    path.clone_from(created);
                }
            }
        }
    }
}

impl Connection {
    /// Summarizes what a closing connection has proposed. It may still be applied, but nobody will see the result.
    pub(super) fn summarize_proposed(&mut self, audit: Audit) {
        if audit == Audit::Off {
            return;
        }
        let is_attaching = matches!(self.phase, Phase::Attaching(_)) && self.liveness.is_some();
        let requests = self.requests.iter().take(self.proposed);
        let bodies = requests
            .map(|queued| Some(&queued.request.body))
            .chain(is_attaching.then_some(None));
        let summaries = Vec::from_iter(bodies.filter_map(|body| summary(self, audit, body, Ending::Unknown)));
        self.summaries.extend(summaries);
    }
}

fn summary(connection: &Connection, audit: Audit, body: Option<&Body>, ending: Ending) -> Option<Summary> {
    let is_denied = matches!(ending, Ending::Denied(_));
    let is_read = match body {
        Some(Body::Local(Local::Ping)) if !is_denied => return None,
        None | Some(Body::Write(..) | Body::Close | Body::Local(Local::Auth { .. } | Local::Sasl(_))) => {
            false
        }
        Some(Body::Read(_) | Body::Sync(_) | Body::Local(_)) => true,
    };
    if is_read && !is_denied && audit != Audit::All {
        return None;
    }
    let mut paths = Vec::new();
    Some(Summary {
        operation: body.map_or("connect", |body| describe(body, &mut paths)),
        is_read,
        paths,
        acl: body.map_or_else(Vec::new, new_acl),
        ending,
        identities: connection.identities.clone(),
    })
}

type Paths = Vec<(&'static str, Bytes)>;

/// Returns the name of a request, and adds its paths.
fn describe(body: &Body, paths: &mut Paths) -> &'static str {
    let mut one = |name, action, path: &Bytes| {
        paths.push((action, path.clone()));
        name
    };
    match body {
        Body::Write(ops, shape) => {
            paths.extend(ops.iter().map(describe_write));
            match (shape, &paths[..]) {
                (Shape::Single(_), [(name, _)]) => name,
                _ => "multi",
            }
        }
        Body::Read(read) => describe_read(read, paths),
        Body::Sync(path) => one("sync", "sync", path),
        Body::Close => "closeSession",
        Body::Local(Local::AddWatch(path, _)) => one("addWatch", "watch", path),
        Body::Local(Local::CheckWatches(path, _)) => one("checkWatches", "check", path),
        Body::Local(Local::RemoveWatches(path, _)) => one("removeWatches", "unwatch", path),
        Body::Local(Local::Ping) => "ping",
        Body::Local(Local::Auth { .. }) => "auth",
        Body::Local(Local::Sasl(_)) => "sasl",
        Body::Local(Local::WhoAmI) => "whoAmI",
        Body::Local(Local::Refused(_) | Local::Unknown(_)) => "invalid",
    }
}

fn new_acl(body: &Body) -> Vec<String> {
    let Body::Write(ops, _) = body else {
        return Vec::new();
    };
    let entries = ops.iter().flat_map(|op| match op {
        Op::SetAcl { acl, .. } => &acl[..],
        _ => &[],
    });
    let describe = |entry: AclEntry| {
        let letters = "rwcda"
            .char_indices()
            .filter(|(bit, _)| entry.permissions >> bit & 1 == 1);
        // Clients put anything into the ID of an `auth` entry, and a digest without a hash may be a password.
        let is_name =
            entry.id.scheme != "auth" && (entry.id.scheme != "digest" || entry.id.id.contains(&b':'));
        let letters = String::from_iter(letters.map(|(_, letter)| letter));
        let Id { scheme, id } = masked(entry).id;
        let id = if is_name { &id[..] } else { b"" };
        format!(
            "{}:{}:{letters}",
            String::from_utf8_lossy(&scheme),
            String::from_utf8_lossy(id)
        )
    };
    entries.take(MAX_ACL_ENTRIES).cloned().map(describe).collect()
}

fn describe_write(op: &Op) -> (&'static str, Bytes) {
    match op {
        Op::Create { path, .. } => ("create", path.clone()),
        Op::Delete { path, .. } => ("delete", path.clone()),
        Op::SetData { path, .. } => ("setData", path.clone()),
        Op::SetAcl { path, .. } => ("setACL", path.clone()),
        Op::Check { path, .. } => ("check", path.clone()),
        Op::Invalid(_) => ("invalid", Bytes::new()),
    }
}

fn describe_read(read: &Read, paths: &mut Paths) -> &'static str {
    let (name, path, is_watch) = match read {
        Read::Exists { path, watch } => ("exists", path, *watch),
        Read::Data { path, watch } => ("getData", path, *watch),
        Read::Children { path, watch, .. } => ("getChildren", path, *watch),
        Read::Acl(path) => ("getACL", path, false),
        Read::Descendants(path) => ("getAllChildrenNumber", path, false),
        Read::Ephemerals(path) => ("getEphemerals", path, false),
        Read::Multi(reads) => {
            for read in reads {
                describe_read(read, paths);
            }
            return "multiRead";
        }
        Read::SetWatches(set) => {
            let lists = [
                &set.data,
                &set.exists,
                &set.children,
                &set.persistent,
                &set.recursive,
            ];
            paths.extend(lists.into_iter().flatten().map(|path| ("watch", path.clone())));
            return "setWatches";
        }
    };
    paths.push((if is_watch { "watch" } else { "read" }, path.clone()));
    name
}
