//! Follows the clock: collects the sessions to renew, and closes the connections that have missed a deadline.

use quorate_kv::zookeeper::lease_id;

use super::Sessions;
use crate::{CloseReason, ConnectionId};

/// A client has this long to complete its handshake, and so has the cluster.
const HANDSHAKE_MS: u64 = 10_000;

/// Sessions to renew in one round.
#[derive(Debug)]
#[must_use = "these sessions are not renewed again until the round has ended"]
pub struct Renewal {
    connections: Vec<ConnectionId>,
    leases: Vec<i64>,
}

impl Renewal {
    /// The leases to renew on the leader.
    pub fn leases(&self) -> &[i64] {
        &self.leases
    }
}

impl Sessions {
    /// Call this every [`TICK_MS`](crate::TICK_MS). Begin the renewal at once, and report its end to
    /// [`renewed`](Sessions::renewed). Several may be in flight.
    pub fn tick(&mut self, now: u64) -> Option<Renewal> {
        let (mut connections, mut leases, mut overdue) = (Vec::new(), Vec::new(), Vec::new());
        for (id, connection) in &mut self.connections {
            let is_serving = connection.is_serving();
            match &mut connection.liveness {
                Some(liveness) if is_serving => {
                    if liveness.is_cut_off(now) {
                        overdue.push((*id, CloseReason::CutOff));
                    } else if liveness.is_about_to_expire(now) {
                        overdue.push((*id, CloseReason::Silent));
                    } else if liveness.begin_renewal(now) {
                        connections.push(*id);
                        leases.push(lease_id(connection.writer.session));
                    }
                }
                _ if now <= connection.opened + HANDSHAKE_MS => {}
                Some(_) => overdue.push((*id, CloseReason::Unavailable)),
                None => overdue.push((*id, CloseReason::Silent)),
            }
        }
        for (id, reason) in overdue {
            self.abort(id, reason);
        }
        (!leases.is_empty()).then_some(Renewal { connections, leases })
    }

    /// Ends a renewal with the remaining seconds of each lease, which are `None` for one that does not exist. Without
    /// a result, the renewal has failed and is repeated.
    pub fn renewed(&mut self, renewal: Renewal, result: Option<&[Option<i64>]>) {
        for (at, id) in renewal.connections.into_iter().enumerate() {
            let remaining = result.and_then(|result| result.get(at));
            let Some(connection) = self.serving(id) else {
                continue;
            };
            let has_output = connection.output.len() > 0;
            let liveness = connection
                .liveness
                .as_mut()
                .expect("a serving connection has a session");
            liveness.end_renewal(matches!(remaining, Some(Some(_))));
            // A session that this client is closing may be gone before the reply is queued.
            if remaining == Some(&None) && connection.proposed == 0 {
                self.abort(id, CloseReason::SessionExpired);
            } else if has_output {
                self.wake(id);
            }
        }
    }
}
