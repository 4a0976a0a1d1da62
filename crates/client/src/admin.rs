//! Calls of the admin API. They travel over gRPC, and so share failover and token renewal with all other calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use quorate_admin::session::LoginRequest;
use quorate_admin::wire::{GRPC_METHOD, GrpcFrame, GrpcRequest, Progress};
use quorate_admin::{Call as _, Kind};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::login::is_refused_token;
use crate::{Attempts, Call, Cluster, Connection, Error, Fault, Login, ServerError, Token};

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
            match self.call_as_operator(&cluster, endpoint, call, send).await {
                Ok(response) => return Ok(response),
                // In a rolling upgrade, another member may have the API already.
                Err(Fault::Status(status)) if status.code() == Code::Unimplemented => {
                    let why = "this server does not support the request; it runs etcd or an older Quorate";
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

    /// Like [`call_at`](Cluster::call_at), for a member's status, member list or hash. With a password, this
    /// works without a leader too.
    pub async fn diagnose_at<T, F>(&self, endpoint: &str, call: impl Fn(Connection) -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.call_as_operator(self, endpoint, Call::Read, call).await
    }

    /// Like [`diagnose_at`](Cluster::diagnose_at), at the first endpoint that can serve the call.
    pub async fn diagnose<T, F>(&self, call: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut attempts = Attempts::default();
        for endpoint in self.endpoints() {
            match self.diagnose_at(endpoint, &call).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => attempts.record(endpoint, fault, Call::Read)?,
            }
        }
        Err(Error::NoEndpoint(attempts))
    }

    /// Makes a call with the time limits of `limits`, and with a token from the admin API's login. Unlike etcd's,
    /// that login works on a learner and without a leader.
    async fn call_as_operator<T, F>(
        &self,
        limits: &Cluster,
        endpoint: &str,
        kind: Call,
        call: impl Fn(Connection) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Status>>,
    {
        if let Some(login) = self.login()
            && let Some((user, password)) = login.credentials()
        {
            let request = LoginRequest { user, password };
            // The first token may have expired, or be valid only at another member.
            for _ in 0..2 {
                let token = match self.operator_token(login, &request, endpoint).await {
                    Err(Fault::Status(status)) if status.code() == Code::Unimplemented => break,
                    token => token?,
                };
                let with_token = limits.with_login(Some(Arc::new(Login::fixed(token.clone()))));
                match with_token.call_at(endpoint, kind, &call).await {
                    Err(Fault::Status(status)) if is_refused_token(status.code(), status.message()) => {
                        login.forget_token(&token).await;
                    }
                    result => return result,
                }
            }
        }
        // There is no password, the server lacks the admin API, or it wants a token from a leader for this call.
        limits.call_at(endpoint, kind, call).await
    }

    /// The current token, or a new one from the admin API's login.
    async fn operator_token(
        &self,
        login: &Login,
        request: &LoginRequest,
        endpoint: &str,
    ) -> Result<Token, Fault> {
        let mut current = login.token_slot().await;
        if let Some(token) = &*current {
            return Ok(token.clone());
        }
        let request = GrpcRequest {
            name: LoginRequest::NAME.to_owned(),
            json: serde_json::to_vec(request)
                .expect("requests are valid JSON")
                .into(),
        };
        let send = |connection| log_in(connection, request.clone());
        let issued = self.with_login(None).call_at(endpoint, Call::Read, send).await;
        let token = issued.map_err(|fault| match fault {
            Fault::NotSent(_) => fault,
            fault if fault.is_answer() => fault,
            fault => Fault::NotSignedIn(fault.to_string()),
        })?;
        Ok(current.insert(token).clone())
    }
}

async fn log_in(connection: Connection, request: GrpcRequest) -> Result<Token, Status> {
    let login: quorate_admin::session::Login =
        match exchange(connection, request, Duration::MAX, &|_| ()).await {
            Err(status) if ServerError::of(&status) == Some(ServerError::AuthNotEnabled) => {
                return Ok(Token(None));
            }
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
