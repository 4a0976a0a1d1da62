//! Probes of a single endpoint: whether it serves clients, whether its certificate is valid for another host, and
//! whether it runs Quorate.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use quorate_client::{Call, Cluster, Dialer, Fault, metric};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::time::timeout;
use tonic::Code;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

/// The time limit of a probe.
pub(super) const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// The codes with which etcd denies a read. It checks permissions only once it could serve the read.
const DENIED: [Code; 3] = [
    Code::InvalidArgument,
    Code::PermissionDenied,
    Code::Unauthenticated,
];

/// Why a source member's certificate cannot be presented to the new member's clients.
#[derive(Debug, thiserror::Error)]
pub enum CertificateProblem {
    /// The certificate is not valid for a host of the new member.
    #[error(transparent)]
    Invalid(io::Error),
    /// No handshake succeeded, even with the source member's own host.
    #[error("cannot check the certificate: {0}")]
    Unchecked(io::Error),
}

/// Reads a key over a new connection, as `etcdctl endpoint health` does. The request has no token: all members share
/// one login, so a member that hangs during that login would fail the probes of the others.
pub(super) async fn read(cluster: &Cluster, endpoint: &str, serializable: bool) -> Result<(), Fault> {
    let call = |channel| async move {
        let request = RangeRequest {
            key: "health".into(),
            count_only: true,
            serializable,
            ..RangeRequest::default()
        };
        match KvClient::new(channel).range(request).await {
            Err(status) if !DENIED.contains(&status.code()) => Err(status),
            _ => Ok(()),
        }
    };
    let anonymous = cluster.with_login(None);
    let response = timeout(PROBE_LIMIT, anonymous.call_at(endpoint, Call::Read, call)).await;
    response.unwrap_or(Err(Fault::NoAnswer))
}

/// Makes the TLS handshakes of clients that connect to each of `hosts` and are forwarded to `endpoint`.
pub(super) async fn certificate(
    dialer: &Dialer,
    endpoint: &str,
    hosts: &[String],
    limit: Duration,
) -> Result<(), CertificateProblem> {
    use CertificateProblem::{Invalid, Unchecked};
    let (url, dialer) = dialer
        .to(endpoint)
        .map_err(|error| Unchecked(io::Error::other(error)))?;
    let handshakes = async {
        // After this, the host is the only possible cause of a TLS error.
        dialer.dial(&url).await.map_err(Unchecked)?;
        for host in hosts {
            let names = BTreeMap::from([(url.host().unwrap_or_default().to_owned(), host.clone())]);
            match dialer.clone().with_server_names(names).dial(&url).await {
                Ok(_) => {}
                // Errors of the network have more specific kinds.
                Err(error) if error.kind() == ErrorKind::Other => return Err(Invalid(error)),
                Err(error) => return Err(Unchecked(error)),
            }
        }
        Ok(())
    };
    let result = timeout(limit, handshakes).await;
    result.unwrap_or_else(|elapsed| Err(Unchecked(io::Error::from(elapsed))))
}

/// Whether the endpoint responds as a server of Quorate. A port may serve gRPC without metrics, and the first
/// release has no gRPC reflection, so this tries both.
pub async fn is_quorate(cluster: &Cluster, endpoint: &str) -> bool {
    let call = |channel| async move {
        let symbol = "quoratepb.AuthState".to_owned();
        let request = ServerReflectionRequest {
            host: String::new(),
            message_request: Some(MessageRequest::FileContainingSymbol(symbol)),
        };
        let mut client = ServerReflectionClient::new(channel);
        let answers = client.server_reflection_info(tokio_stream::once(request)).await?;
        let answer = answers.into_inner().message().await?;
        Ok(answer.and_then(|answer| answer.message_response))
    };
    let found = cluster.call_at(endpoint, Call::Read, call).await;
    let metric = metric(cluster.dialer(), endpoint, "quorate_client_connections");
    matches!(found, Ok(Some(MessageResponse::FileDescriptorResponse(_)))) || metric.await.is_ok()
}
