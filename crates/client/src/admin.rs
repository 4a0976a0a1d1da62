//! Calls of the admin API. They travel over gRPC, and so share failover and token renewal with all other calls.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use quorate_admin::session::LoginRequest;
use quorate_admin::wire::{GRPC_METHOD, GrpcFrame, GrpcRequest, Progress};
use quorate_admin::{Call as _, Kind};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::fault::LEARNER;
use crate::login::AUTH_NOT_ENABLED;
use crate::{Attempts, Call, Cluster, Connection, Error, Fault, Token};

/// Receives the progress of a long call.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Sync);

impl Cluster {
    /// Makes an admin call at the first endpoint that can serve it.
    pub async fn admin<C: quorate_admin::Call>(
        &self,
        request: &C,
        on_progress: OnProgress<'_>,
    ) -> Result<C::Response, Error> {
        let json = serde_json::to_vec(request).expect("requests are valid JSON");
        let response = self
            .admin_json(C::NAME, C::KIND, json.into(), on_progress)
            .await?;
        decode(&response).map_err(|status| Error::Rejected(Box::new(status)))
    }

    /// Like [`admin`](Cluster::admin), with the request and the response as JSON.
    pub async fn admin_json(
        &self,
        name: &str,
        kind: Kind,
        json: Bytes,
        on_progress: OnProgress<'_>,
    ) -> Result<Bytes, Error> {
        let call = if kind.writes() { Call::Write } else { Call::Read };
        let cluster = if kind.is_long() {
            self.waiting()
        } else {
            self.clone()
        };
        let name = name.to_owned();
        let request = GrpcRequest { name, json };
        // A long call reports twice a second, so the usual time limit applies to its silence.
        let max_silence = self.timeout(call);
        let send = |connection| exchange(connection, request.clone(), max_silence, on_progress);
        let mut attempts = Attempts::default();
        for endpoint in self.endpoints() {
            let mut result = self.sign_in_as_operator(endpoint).await.map(|()| Bytes::new());
            if result.is_ok() {
                result = cluster.call_at(endpoint, call, send).await;
            }
            // The token has expired or is another member's, and etcd's login cannot renew it without a leader or
            // on a learner.
            if result.as_ref().is_err_and(is_failed_renewal)
                && let Some(login) = self.login()
                && login.forget_token().await
            {
                result = match self.sign_in_as_operator(endpoint).await {
                    Ok(()) => cluster.call_at(endpoint, call, send).await,
                    Err(fault) => Err(fault),
                };
            }
            match result {
                Ok(response) => return Ok(response),
                // In a rolling upgrade, another member may have the API already.
                Err(Fault::Status(status)) if status.code() == Code::Unimplemented => {
                    let why = "this server does not support the request; it needs Quorate 0.1.2 or later";
                    if self.endpoints().last() == Some(endpoint) {
                        return Err(Error::Rejected(Box::new(Status::unimplemented(why))));
                    }
                    attempts.push(endpoint, why.to_owned());
                }
                Err(fault) => attempts.record(endpoint, fault, call)?,
            }
        }
        Err(Error::NoEndpoint(attempts))
    }

    /// Gets a token, if one is needed, from the admin API's login. Unlike etcd's, that works without a leader.
    async fn sign_in_as_operator(&self, endpoint: &str) -> Result<(), Fault> {
        let Some(login) = self.login() else {
            return Ok(());
        };
        let mut token = login.token_slot().await;
        if let (None, Some((user, password))) = (&*token, login.credentials()) {
            let json = serde_json::to_vec(&LoginRequest { user, password });
            let request = GrpcRequest {
                name: LoginRequest::NAME.to_owned(),
                json: json.expect("requests are valid JSON").into(),
            };
            let send = |connection| log_in(connection, request.clone());
            let issued = self.with_login(None).call_at(endpoint, Call::Read, send).await;
            *token = Some(issued.map_err(|fault| match fault {
                Fault::NotSent(_) => fault,
                fault if fault.is_answer() => fault,
                fault => Fault::NotSignedIn(fault.to_string()),
            })?);
        }
        Ok(())
    }
}

fn is_failed_renewal(fault: &Fault) -> bool {
    match fault {
        Fault::Status(status) => status.message() == LEARNER,
        fault => matches!(fault, Fault::NotSignedIn(_)),
    }
}

async fn log_in(connection: Connection, request: GrpcRequest) -> Result<Token, Status> {
    let login: quorate_admin::session::Login =
        match exchange(connection, request, Duration::MAX, &|_| ()).await {
            Err(status) if status.message() == AUTH_NOT_ENABLED => return Ok(Token(None)),
            response => decode(&response?)?,
        };
    let token = login.token.parse();
    Ok(Token(Some(token.map_err(|_| {
        Status::internal("the server sent a token that is not ASCII")
    })?)))
}

async fn exchange(
    connection: Connection,
    request: GrpcRequest,
    max_silence: Duration,
    on_progress: OnProgress<'_>,
) -> Result<Bytes, Status> {
    let mut grpc = tonic::client::Grpc::new(connection).max_decoding_message_size(usize::MAX);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::from_error(error.into()))?;
    let (path, codec) = (PathAndQuery::from_static(GRPC_METHOD), ProstCodec::default());
    let responded = grpc.server_streaming(tonic::Request::new(request), path, codec);
    let mut frames: tonic::Streaming<GrpcFrame> = within(max_silence, responded).await?.into_inner();
    while let Some(frame) = within(max_silence, frames.message()).await? {
        if frame.is_result {
            return Ok(frame.json);
        }
        on_progress(decode(&frame.json)?);
    }
    Err(Status::unavailable("the response ended without a result"))
}

async fn within<T>(limit: Duration, step: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let done = tokio::time::timeout(limit, step).await;
    done.map_err(|_| Status::unavailable("the server stopped responding"))?
}

fn decode<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(json).map_err(|error| Status::internal(format!("invalid response: {error}")))
}
