//! Writes the state of this member as a database of etcd.

use std::io::{self, Write};

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_kv::{Contents, ReadView};
use quorate_member::MemberInfo;
use ring::digest;
use serde_json::json;
use tokio::sync::mpsc;

use super::bbolt::{Buckets, Layout};
use super::buckets::*;
use crate::CLUSTER_VERSION;
use quorate_kv::convert;

/// Bytes in a part of a snapshot.
const PART: usize = 64 << 10;
/// How many parts may wait for the reader.
const AHEAD: usize = 4;

/// A part of a snapshot.
#[derive(Clone, Debug)]
pub struct Part {
    /// Its content.
    pub bytes: Bytes,
    /// How many bytes of the database are still to come.
    pub remaining: u64,
    /// Whether this is the checksum, after which nothing comes.
    pub is_last: bool,
}

/// Writes a snapshot on a thread of its own: the database, and in the last part its SHA-256. It ends early if
/// the receiver is dropped, and with [`io::ErrorKind::ConnectionAborted`] if the store is closed meanwhile.
pub fn export(view: ReadView, members: Vec<MemberInfo>) -> mpsc::Receiver<io::Result<Part>> {
    let (parts, taken) = mpsc::channel(AHEAD);
    tokio::task::spawn_blocking(move || {
        let mut output = Output {
            parts,
            buffer: BytesMut::with_capacity(PART),
            digest: digest::Context::new(&digest::SHA256),
            remaining: 0,
        };
        match output.write_all_of(&view, &members) {
            Ok(bytes) => tracing::info!(bytes, "wrote a snapshot"),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                tracing::warn!("the client stopped reading a snapshot");
            }
            Err(error) => {
                if error.kind() == io::ErrorKind::ConnectionAborted {
                    tracing::warn!("a shutdown or a repair has ended a snapshot");
                } else {
                    tracing::error!(%error, "cannot write a snapshot");
                }
                // The reader may be gone, too.
                let _ = output.parts.blocking_send(Err(error));
            }
        }
    });
    taken
}

/// Like [`export`], for a member's own store. When `outgrown` completes, the view is dropped even if the receiver does not read,
/// and the snapshot ends with [`io::ErrorKind::TimedOut`].
pub fn export_until(
    view: ReadView,
    members: Vec<MemberInfo>,
    outgrown: impl Future<Output = quorate_member::Error> + Send + 'static,
) -> mpsc::Receiver<io::Result<Part>> {
    let (mut exported, (parts, taken)) = (export(view, members), mpsc::channel(1));
    tokio::spawn(async move {
        let relay = async {
            while let Some(part) = exported.recv().await
                && parts.send(part).await.is_ok()
            {}
        };
        let error = tokio::select! {
            () = relay => return,
            () = parts.closed() => return,
            error = outgrown => error,
        };
        drop(exported);
        // The reader may be gone, too.
        let _ = parts
            .send(Err(io::Error::new(io::ErrorKind::TimedOut, error)))
            .await;
    });
    taken
}

fn read_error(error: quorate_kv::Error) -> io::Error {
    let kind = if error == quorate_kv::Error::Closed {
        io::ErrorKind::ConnectionAborted
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, error)
}

struct Output {
    parts: mpsc::Sender<io::Result<Part>>,
    buffer: BytesMut,
    digest: digest::Context,
    remaining: u64,
}

impl Output {
    /// Reads the whole state twice: first to see where everything will be.
    fn write_all_of(&mut self, view: &ReadView, members: &[MemberInfo]) -> io::Result<u64> {
        let contents = view.contents().map_err(read_error)?;
        let fill = |out: &mut Buckets<'_>| fill(out, view, &contents, members);
        let layout = Layout::of(fill)?;
        self.remaining = layout.len();
        layout.write(fill, self)?;
        self.flush()?;
        let digest = self.digest.clone().finish();
        self.send(Bytes::copy_from_slice(digest.as_ref()), true)?;
        Ok(layout.len())
    }

    fn send(&mut self, bytes: Bytes, is_last: bool) -> io::Result<()> {
        let part = Part {
            bytes,
            remaining: self.remaining,
            is_last,
        };
        let sent = self.parts.blocking_send(Ok(part));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(PART - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        if self.buffer.len() == PART {
            self.flush()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let part = self.buffer.split().freeze();
        self.buffer.reserve(PART);
        self.digest.update(&part);
        self.remaining -= part.len() as u64;
        self.send(part, false)
    }
}

fn fill(
    out: &mut Buckets<'_>,
    view: &ReadView,
    contents: &Contents,
    members: &[MemberInfo],
) -> io::Result<()> {
    out.begin(KEYS);
    // A new store has revision 1 and no change.
    let mut last = 1;
    for event in view.events().map_err(read_error)? {
        let event = event.map_err(read_error)?;
        last = event.kv.mod_revision;
        let (key, value) = event_row(event);
        out.put(&key, &value)?;
    }
    if last < contents.revision {
        // etcd 3.4, `etcdutl snapshot status` and `--bump-revision` take the revision from the last row.
        let (key, value) = marker_row(contents.revision);
        out.put(&key, &value)?;
    }
    out.end()?;

    out.begin(LEASES);
    // Their order is that of the keys' bytes, in which negative ids come last.
    let mut leases = contents.leases.clone();
    leases.sort_by_key(|lease| lease.id as u64);
    for lease in leases {
        let value = Lease {
            id: lease.id,
            ttl: lease.ttl,
            remaining: 0,
            grant: lease.grant.0,
        };
        out.put(&lease.id.to_be_bytes(), &value.encode_to_vec())?;
    }
    out.end()?;

    let alarms = convert::alarms(contents.alarms.clone());
    table(
        out,
        ALARMS,
        alarms.iter().map(|alarm| (alarm.encode_to_vec(), Vec::new())),
    )?;
    table(out, MEMBERS, members.iter().map(member))?;
    table(out, REMOVED, [])?;
    table(
        out,
        CLUSTER,
        [(VERSION_OF_CLUSTER.to_vec(), CLUSTER_VERSION.into())],
    )?;
    table(out, META, meta(contents, members))?;

    let auth = &contents.auth;
    let enabled = vec![u8::from(auth.enabled)];
    let revision = auth.revision.to_be_bytes().to_vec();
    table(
        out,
        AUTH,
        [(AUTH_ENABLED.into(), enabled), (AUTH_REVISION.into(), revision)],
    )?;
    table(
        out,
        USERS,
        auth.users
            .iter()
            .map(|user| (user.name.to_vec(), user.encode_to_vec())),
    )?;
    table(
        out,
        ROLES,
        auth.roles
            .iter()
            .map(|role| (role.name.to_vec(), role.encode_to_vec())),
    )
}

/// Writes a small bucket, whose rows may come in any order.
fn table(
    out: &mut Buckets<'_>,
    name: &str,
    rows: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
) -> io::Result<()> {
    let rows: std::collections::BTreeMap<_, _> = rows.into_iter().collect();
    out.begin(name);
    for (key, value) in &rows {
        out.put(key, value)?;
    }
    out.end()
}

fn member(member: &MemberInfo) -> (Vec<u8>, Vec<u8>) {
    let mut value = json!({
        "id": member.id.0,
        "peerURLs": member.peer_urls,
        "name": member.name,
        "clientURLs": member.client_urls,
    });
    if member.is_learner {
        value["isLearner"] = true.into();
    }
    (format!("{:x}", member.id.0).into(), value.to_string().into())
}

fn meta(contents: &Contents, members: &[MemberInfo]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let ids = |learners: bool| {
        let members = members.iter().filter(|member| member.is_learner == learners);
        members.map(|member| member.id.0).collect::<Vec<_>>()
    };
    let configuration = json!({ "voters": ids(false), "learners": ids(true), "auto_leave": false });
    let mut rows = vec![
        (CONFIGURATION, configuration.to_string().into()),
        (APPLIED_INDEX, contents.applied.index.0.to_be_bytes().to_vec()),
        (TERM, contents.applied.term.0.to_be_bytes().to_vec()),
        (STORAGE_VERSION, CLUSTER_VERSION.into()),
    ];
    if contents.compacted > 0 {
        // The store may still have older revisions than these. etcd then compacts when it starts.
        rows.push((TO_COMPACT, revision(contents.compacted, 0).to_vec()));
    }
    rows.into_iter()
        .map(|(key, value)| (key.to_vec(), value))
        .collect()
}
