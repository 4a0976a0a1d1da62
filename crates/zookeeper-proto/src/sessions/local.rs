//! Answers the requests that concern only the connection: pings, authentication, and changes of its watches.

use bytes::BufMut;
use quorate_kv::zookeeper::{ErrorCode, Id};

use super::{Ending, Sessions};
use crate::jute::put_string;
use crate::wire::{Body, Local, response};
use crate::{CloseReason, ConnectionId};

/// The error of a request, and whether it also ends the connection.
type Refusal = (ErrorCode, Option<CloseReason>);

/// Pings keep an anonymous session alive for this long.
const LOGIN_MS: u64 = 30_000;

pub(super) fn needs_identity(body: &Body, connected_ms: u64) -> bool {
    match body {
        Body::Close => false,
        Body::Local(Local::Ping | Local::Auth { .. } | Local::Sasl(_)) => connected_ms > LOGIN_MS,
        _ => true,
    }
}

impl Sessions {
    pub(super) fn requires_identity(&self) -> bool {
        self.config.credentials.are_required.applies(self.is_auth_enabled)
    }

    /// Takes the cluster's state after an entry, before its [effects](Sessions::applied). When anonymous clients lose
    /// their access, their connections end, and with them their watches and unsent replies. The sessions live on, so a
    /// client that was about to authenticate can still do so.
    pub fn set_auth_enabled(&mut self, is_enabled: bool) {
        let was_required = self.requires_identity();
        self.is_auth_enabled = is_enabled;
        if was_required || !self.requires_identity() {
            return;
        }
        for id in Vec::from_iter(self.attached.values().copied()) {
            if !self.connections[&id].identities.has_verified() {
                self.abort(id, CloseReason::Unauthenticated);
            }
        }
    }

    /// Refuses the next request, and closes the connection.
    pub(super) fn refuse_anonymous(&mut self, id: ConnectionId, now: u64) {
        let zxid = self.connections[&id].zxid;
        let request = self
            .pop_request(id, zxid, now)
            .expect("the caller saw the request");
        self.summarize(
            id,
            Some(&request.body),
            Ending::of(ErrorCode::SessionClosedRequireAuth),
        );
        self.write_output(id, 1, |output| {
            response::error(
                output.tail(),
                request.xid,
                zxid,
                ErrorCode::SessionClosedRequireAuth,
            )
        });
        self.close(id, CloseReason::Unauthenticated);
    }

    /// Answers the first request of a connection that is serving.
    pub(super) fn answer_local(&mut self, id: ConnectionId, now: u64) {
        let zxid = self.connections[&id].zxid;
        let request = self
            .pop_request(id, zxid, now)
            .expect("the caller saw the request");
        let (xid, Body::Local(local)) = (request.xid, &request.body) else {
            unreachable!("the caller saw a local request")
        };
        let mut body = Vec::new();
        let identities = self.connections[&id].identities.0.len();
        let result = self.execute_local(id, local, &mut body, now);
        // The first step of SASL only returns a challenge.
        let is_challenge =
            matches!(local, Local::Sasl(_)) && self.connections[&id].identities.0.len() == identities;
        if result.is_err() || !is_challenge {
            let ending = result.map_or_else(|(code, _)| Ending::of(code), |()| Ending::Done(None));
            self.summarize(id, Some(&request.body), ending);
        }
        if self.serving(id).is_none() {
            return;
        }
        self.write_output(id, 1, |output| match result {
            Ok(()) => response::reply(output.tail(), xid, zxid, |out| out.put_slice(&body)),
            Err((_, Some(CloseReason::Sasl(_)))) => response::sasl_failure(output.tail(), xid, zxid),
            Err((code, _)) => response::error(output.tail(), xid, zxid, code),
        });
        if let Err((_, Some(reason))) = result {
            self.close(id, reason);
        }
    }

    fn execute_local(
        &mut self,
        id: ConnectionId,
        local: &Local,
        body: &mut Vec<u8>,
        now: u64,
    ) -> Result<(), Refusal> {
        let connection = self.connections.get_mut(&id).expect("the connection is serving");
        let credentials = &self.config.credentials;
        let authenticated = |is_accepted: bool| {
            is_accepted
                .then_some(())
                .ok_or((ErrorCode::AuthFailed, Some(CloseReason::AuthFailed)))
        };
        let found = |has_watch: bool| has_watch.then_some(()).ok_or((ErrorCode::NoWatcher, None));
        match *local {
            Local::Ping => {}
            Local::Auth {
                ref scheme,
                ref secret,
            } => authenticated(connection.identities.authenticate(scheme, secret, credentials))?,
            Local::Sasl(ref token) => {
                let step = connection.sasl.step(token, &credentials.sasl_users);
                let (token, user) =
                    step.map_err(|error| (ErrorCode::AuthFailed, Some(CloseReason::Sasl(error))))?;
                if let Some(user) = user {
                    authenticated(connection.identities.add(Id::new("sasl", user), false))?;
                }
                put_string(body, token.as_bytes());
            }
            Local::WhoAmI => connection.identities.put_description(body),
            Local::AddWatch(ref path, kinds) => {
                self.add_watch(id, path, kinds, now);
                // The reply has an error code of its own.
                body.put_i32(0);
            }
            Local::CheckWatches(ref path, kinds) => found(self.watches.contains(id, path, kinds))?,
            Local::RemoveWatches(ref path, kinds) => found(self.watches.remove(id, path, kinds))?,
            Local::Refused(code) => return Err((code, None)),
            Local::Unknown(opcode) => {
                return Err((
                    ErrorCode::Unimplemented,
                    Some(CloseReason::UnknownOperation(opcode)),
                ));
            }
        }
        Ok(())
    }
}
