//! Decides what a connection does next, and takes the results. A connection has one job at a time, for the
//! requests at the front of its queue.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use quorate_kv::zookeeper::{ANONYMOUS_WRITE_LEVEL, Batch, Command, ErrorCode, Writer};

use super::local::needs_identity;
use super::{Ending, Sessions};
use crate::connection::{Connection, Phase};
use crate::jute::put_string;
use crate::liveness::Liveness;
use crate::read::{Client, LongRead, Reads};
use crate::wire::{Body, response};
use crate::{CloseReason, ConnectionId};

/// With this much output that the driver has not taken, a connection starts no more requests.
const MAX_BACKLOG_BYTES: usize = 64 << 10;

/// The most requests in one job.
const MAX_BATCH_REQUESTS: usize = 512;

/// Work for the driver.
#[derive(Debug)]
pub enum Job {
    /// Propose this command, then call [`Sessions::proposed`].
    Propose(Bytes),
    /// Call [`Reads::execute`], then [`Sessions::finish_reads`].
    Read(Reads),
    /// Wait for a read index, then call [`Sessions::synced`].
    Sync,
}

/// How a proposal ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This member has applied the command, and [`Sessions::applied`] has its effects.
    Applied,
    /// The command will never be applied. It is proposed again, so the driver should pause before it reports this.
    NotExecuted,
    /// The command may be applied at any time, or never.
    Unknown,
}

impl Sessions {
    /// Sets the cluster's feature level, which determines the commands that may be proposed.
    pub fn set_feature_level(&mut self, level: u32) {
        self.feature_level = level;
    }

    /// Answers the requests that need no job, and returns the next job. `time` is the wall clock in milliseconds
    /// since the Unix epoch. Call this after every other event of the connection.
    pub fn next_job(&mut self, id: ConnectionId, now: u64, time: i64) -> Option<Job> {
        let requires_identity = self.requires_identity();
        let checks_anonymous =
            self.feature_level >= ANONYMOUS_WRITE_LEVEL && self.config.credentials.are_required.applies(true);
        loop {
            let connection = self.connections.get_mut(&id).filter(|found| !found.is_busy)?;
            let job = match &connection.phase {
                Phase::Handshake(_) | Phase::Closed(_) => return None,
                Phase::Attaching(attaching) => {
                    connection.liveness = Some(Liveness::new(connection.timeout_ms, now));
                    propose(&Command::Attach(attaching.command.clone()))
                }
                Phase::Serving if connection.needs_fence => propose(&Command::Fence(Writer {
                    epoch: connection.writer.epoch + 1,
                    ..connection.writer
                })),
                Phase::Serving if connection.output.len() > MAX_BACKLOG_BYTES => return None,
                Phase::Serving
                    if requires_identity
                        && !connection.identities.has_verified()
                        && needs_identity(
                            &connection.requests.front()?.request.body,
                            now.saturating_sub(connection.opened),
                        ) =>
                {
                    self.refuse_anonymous(id, now);
                    return None;
                }
                Phase::Serving => match connection.requests.front()?.request.body {
                    Body::Write(..) => {
                        let batch = batch(connection, self.config.max_batch_bytes, time);
                        if checks_anonymous && !connection.identities.has_verified() {
                            propose(&Command::AnonymousWrite(batch))
                        } else {
                            propose(&Command::Write(batch))
                        }
                    }
                    Body::Read(_) => Job::Read(reads(connection)),
                    Body::Sync(_) => Job::Sync,
                    Body::Close => {
                        connection.proposed = 1;
                        propose(&Command::Close(connection.writer))
                    }
                    Body::Local(_) => {
                        self.answer_local(id, now);
                        continue;
                    }
                },
            };
            connection.is_busy = true;
            return Some(job);
        }
    }

    /// Ends a [`Job::Propose`]. If the command cannot succeed, close the connection instead.
    pub fn proposed(&mut self, id: ConnectionId, outcome: Outcome) {
        let Some(connection) = self.serving(id) else {
            // The handshake has failed. Repeating it could take the session from the client's next connection.
            return self.abort(id, CloseReason::Unavailable);
        };
        connection.is_busy = false;
        if connection.proposed == 0 && !connection.needs_fence {
            return;
        }
        match outcome {
            Outcome::NotExecuted if connection.needs_fence => {}
            Outcome::NotExecuted => connection.proposed = 0,
            Outcome::Unknown => connection.needs_fence = true,
            Outcome::Applied => self.abort(id, CloseReason::Unavailable),
        }
    }

    /// Ends a [`Job::Read`], unless it returns a long read. Execute that on a view of the same state, then call
    /// [`finish_long_read`](Sessions::finish_long_read).
    pub fn finish_reads(&mut self, id: ConnectionId, reads: Reads, now: u64) -> Option<LongRead> {
        let Reads {
            zxid,
            answered,
            restored,
            output,
            watches,
            long,
            denied,
            ..
        } = reads;
        self.serving(id)?.is_busy = long.is_some();
        self.serving(id)?.restored = restored;
        for at in 0..answered {
            self.answered_read(id, zxid, denied.contains(&at), now);
        }
        self.write_output(id, answered, |queue| queue.append(output));
        if let Some(long) = &long {
            self.serving(id)?.long_read_denied = Some(long.is_denied.clone());
            self.serving(id)?.zxid = zxid;
            self.write_output(id, 0, |queue| queue.reserve_reply());
        }
        for (path, kinds) in watches {
            self.add_watch(id, &path, kinds, now);
        }
        long.map(|long| *long)
    }

    /// Ends a [`Job::Read`] with the reply of its long read.
    pub fn finish_long_read(&mut self, id: ConnectionId, reply: Vec<u8>, now: u64) {
        let Some(connection) = self.serving(id) else {
            return;
        };
        connection.is_busy = false;
        let zxid = connection.zxid;
        let is_denied = connection
            .long_read_denied
            .take()
            .is_some_and(|it| it.load(SeqCst));
        self.answered_read(id, zxid, is_denied, now);
        self.write_output(id, 1, |queue| queue.fill_reply(reply));
    }

    /// As in the other protocols, a missing node is a result. A `multiRead` counts as denied if one of its reads is.
    fn answered_read(&mut self, id: ConnectionId, zxid: i64, is_denied: bool, now: u64) {
        if let Some(request) = self.pop_request(id, zxid, now) {
            let ending = if is_denied {
                Ending::Denied(ErrorCode::NoAuth)
            } else {
                Ending::Done(Some(zxid))
            };
            self.summarize(id, Some(&request.body), ending);
        }
    }

    /// Ends a [`Job::Read`] or [`Job::Sync`] without a result. It is repeated, so the driver should pause first.
    pub fn postponed(&mut self, id: ConnectionId) {
        if let Some(connection) = self.serving(id) {
            connection.is_busy = false;
        }
    }

    /// Ends a [`Job::Sync`] with a revision that this member has applied since the read index.
    pub fn synced(&mut self, id: ConnectionId, revision: i64, now: u64) {
        let Some(connection) = self.serving(id) else {
            return;
        };
        connection.is_busy = false;
        let zxid = revision.max(connection.zxid);
        let request = self
            .pop_request(id, zxid, now)
            .expect("a request stays queued during its job");
        self.summarize(id, Some(&request.body), Ending::Done(Some(zxid)));
        let Body::Sync(path) = request.body else {
            unreachable!("the job was for a sync")
        };
        self.write_output(id, 1, |queue| {
            response::reply(queue.tail(), request.xid, zxid, |out| put_string(out, &path))
        });
    }
}

fn propose(command: &Command) -> Job {
    Job::Propose(command.encode())
}

/// The writes at the front of the queue, which count as proposed from now on.
fn batch(connection: &mut Connection, max_bytes: usize, time: i64) -> Batch {
    let (mut requests, mut bytes) = (Vec::new(), 0);
    for queued in connection.requests.iter().take(MAX_BATCH_REQUESTS) {
        bytes += queued.bytes;
        match &queued.request.body {
            Body::Write(ops, _) if requests.is_empty() || bytes <= max_bytes => requests.push(ops.clone()),
            _ => break,
        }
    }
    connection.proposed = requests.len();
    Batch {
        writer: connection.writer,
        time,
        identities: connection.identities.0.to_vec(),
        requests,
    }
}

/// The reads at the front of the queue.
fn reads(connection: &Connection) -> Reads {
    let requests = connection.requests.iter().take(MAX_BATCH_REQUESTS);
    let requests = requests.map_while(|queued| match &queued.request.body {
        Body::Read(read) => Some((queued.request.xid, read.clone())),
        _ => None,
    });
    let client = Client {
        session: connection.writer.session,
        identities: connection.identities.0.clone(),
    };
    Reads {
        restored: connection.restored,
        ..Reads::new(client, requests.collect())
    }
}
