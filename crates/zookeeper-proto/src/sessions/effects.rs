//! Follows the state machine: turns the effects of each applied entry into replies and notifications.

use quorate_kv::zookeeper::{Effect, Failure, OpResult, Refusal};

use super::notifications::Batch;
use super::{Ending, Sessions};
use crate::connection::Phase;
use crate::wire::{Body, response};
use crate::{CloseReason, ConnectionId};

impl Sessions {
    /// Takes the effects of an entry. Call this for every entry, in order, before the store is read again.
    pub fn applied(&mut self, effects: &[Effect], now: u64) {
        let mut batch = Batch::default();
        for effect in effects {
            match *effect {
                Effect::Changed(_) => {}
                Effect::Written { connection, .. } => self.flush_to(&mut batch, ConnectionId(connection)),
                _ => self.flush(&mut batch),
            }
            match *effect {
                Effect::Changed(ref change) => self.notify(&mut batch, change),
                Effect::Attached { session, connection } => {
                    self.attached(session, ConnectionId(connection), now)
                }
                Effect::Refused { connection, reason } => self.refused(ConnectionId(connection), reason),
                Effect::Fenced { connection, epoch } => {
                    if let Some(connection) = self.serving(ConnectionId(connection)) {
                        // Whatever was not applied before the fence never will be, so it is safe to propose again.
                        (
                            connection.writer.epoch,
                            connection.needs_fence,
                            connection.proposed,
                        ) = (epoch, false, 0);
                    }
                }
                Effect::Written {
                    connection,
                    zxid,
                    ref result,
                } => self.written(ConnectionId(connection), zxid, result, now),
                Effect::Ended { session, zxid } => self.ended(session, zxid, now),
            }
        }
        self.flush(&mut batch);
    }

    /// Closes all connections, because a snapshot has replaced the store and the effects in between are unknown.
    /// The clients restore their watches when they reconnect.
    pub fn store_replaced(&mut self) {
        for id in Vec::from_iter(self.connections.keys().copied()) {
            self.abort(id, CloseReason::Snapshot);
        }
    }

    fn attached(&mut self, session: i64, id: ConnectionId, now: u64) {
        if let Some(previous) = self.attached.get(&session) {
            self.abort(*previous, CloseReason::SessionMoved);
        }
        let Some(connection) = self
            .connections
            .get_mut(&id)
            .filter(|found| matches!(found.phase, Phase::Attaching(_)))
        else {
            return;
        };
        let Phase::Attaching(attaching) = std::mem::replace(&mut connection.phase, Phase::Serving) else {
            unreachable!("it was attaching")
        };
        // The handshake may have taken so long that its response has to wait for a renewal.
        connection.liveness.as_mut().expect("it was proposed").heard(now);
        let timeout_ms = connection.timeout_ms;
        self.attached.insert(session, id);
        self.summarize(id, None, Ending::Done(None));
        self.write_output(id, 1, |output| {
            response::handshake(
                output.tail(),
                session,
                timeout_ms,
                &attaching.password,
                attaching.has_read_only_flag,
            );
        });
    }

    fn refused(&mut self, id: ConnectionId, refusal: Refusal) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let Phase::Attaching(attaching) = &connection.phase else {
            return;
        };
        let has_read_only_flag = attaching.has_read_only_flag;
        connection.liveness = None;
        let why = match refusal {
            Refusal::Expired => "the session has expired, or its password is wrong",
            _ => "the member cannot serve the session",
        };
        self.summarize(id, None, Ending::Refused(why));
        let reason = match refusal {
            Refusal::Expired => {
                self.write_output(id, 1, |output| {
                    response::handshake(output.tail(), 0, 0, &[0; 16], has_read_only_flag)
                });
                CloseReason::SessionExpired
            }
            Refusal::FutureZxid => CloseReason::FutureZxid,
            Refusal::IdInUse => CloseReason::Unavailable,
            Refusal::Occupied => CloseReason::Occupied,
        };
        self.close(id, reason);
    }

    fn written(&mut self, id: ConnectionId, zxid: i64, result: &Result<Vec<OpResult>, Failure>, now: u64) {
        let Some(connection) = self.serving(id) else {
            return;
        };
        connection.proposed = connection
            .proposed
            .checked_sub(1)
            .expect("a write is applied at most once");
        let request = self
            .pop_request(id, zxid, now)
            .expect("a proposed request stays queued");
        self.summarize_write(id, &request.body, zxid, result);
        let Body::Write(_, shape) = &request.body else {
            unreachable!("a batch holds the first requests of the queue")
        };
        self.write_output(id, 1, |output| {
            response::written(output.tail(), request.xid, zxid, shape, result)
        });
    }

    fn ended(&mut self, session: i64, zxid: i64, now: u64) {
        let Some(&id) = self.attached.get(&session) else {
            return;
        };
        let connection = self.serving(id).expect("attached connections are serving");
        let first = connection.requests.front().filter(|_| connection.proposed > 0);
        if !first.is_some_and(|queued| matches!(queued.request.body, Body::Close)) {
            return self.abort(id, CloseReason::SessionExpired);
        }
        // The client has given up the session, so it relies on no renewal.
        (connection.liveness, connection.proposed) = (None, 0);
        let request = self.pop_request(id, zxid, now).expect("it is queued");
        self.summarize(id, Some(&request.body), Ending::Done(Some(zxid)));
        self.write_output(id, 1, |output| {
            response::reply(output.tail(), request.xid, zxid, |_| ())
        });
        self.close(id, CloseReason::SessionClosed);
    }
}
