//! Identifies the [`Caller`] of a request from its headers and its connection.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_member::Caller;
use quorate_member::budget::Link;
use tonic::Request;
use tonic::codegen::http::HeaderMap;

/// The client at the other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// Its address. `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The common name of its verified certificate.
    pub certificate_name: Option<Arc<str>>,
    /// The transfers on its connection.
    pub link: Arc<Link>,
}

/// The caller that gRPC metadata describes. The first value of each name counts.
pub(crate) fn from_metadata(metadata: &HeaderMap, peer: Option<Peer>) -> Caller {
    let (mut token, mut authorization, mut has_leader) = (None, None, None);
    // A request has a handful of headers, so one pass is cheaper than three lookups.
    for (name, value) in metadata {
        match name.as_str() {
            "token" => token = token.or(Some(value)),
            "authorization" => authorization = authorization.or(Some(value)),
            "hasleader" => has_leader = has_leader.or(Some(value)),
            _ => {}
        }
    }
    let mut caller = Caller {
        require_leader: has_leader.is_some_and(|value| value == "true"),
        ..Caller::default()
    };
    caller.credentials.token = token.or(authorization).map(|token| {
        let token = token.to_str().unwrap_or_default();
        token.strip_prefix("Bearer ").unwrap_or(token).into()
    });
    if let Some(peer) = peer {
        caller.address = peer.address.map(|address| address.ip());
        caller.credentials.certificate_name = peer.certificate_name;
    }
    caller
}

/// The message of a request, and its caller.
pub(crate) fn split<T>(request: Request<T>) -> (T, Caller) {
    let (metadata, mut extensions, message) = request.into_parts();
    let known = extensions.remove();
    let caller = known.unwrap_or_else(|| from_metadata(&metadata.into_headers(), extensions.remove()));
    (message, caller)
}

/// Like [`split`], for a request that changes nothing and reveals no keys. An operator needs these most when there
/// is no leader, so they accept the token that the admin API's login issues then.
pub(crate) fn split_diagnostic<T>(request: Request<T>) -> (T, Caller) {
    let (message, mut caller) = split(request);
    caller.credentials.accepts_local_token = true;
    (message, caller)
}

/// A request on behalf of a known caller, for the gateway and for services that are built on others.
pub(crate) fn request_from<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
}

/// The same caller for a stream that outlasts the loss of the leader, as all do in etcd but gRPC's own.
pub(crate) fn without_leader_check(caller: &Caller) -> Caller {
    Caller {
        require_leader: false,
        ..caller.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(headers: &[(&'static str, &str)]) -> Caller {
        let mut metadata = HeaderMap::new();
        for (name, value) in headers {
            metadata.append(*name, value.as_bytes().try_into().unwrap());
        }
        from_metadata(&metadata, None)
    }

    #[test]
    fn the_first_token_counts_and_takes_precedence_over_authorization() {
        let token = |headers| caller(headers).credentials.token.map(|token| token.to_string());
        assert_eq!(token(&[]), None);
        assert_eq!(token(&[("authorization", "Bearer a")]).unwrap(), "a");
        assert_eq!(
            token(&[("authorization", "a"), ("token", "b"), ("token", "c")]).unwrap(),
            "b"
        );
        // An unreadable token is an invalid one. It must not fall back to the certificate's user.
        assert_eq!(token(&[("token", "é")]).unwrap(), "");
    }

    #[test]
    fn only_true_requires_a_leader() {
        assert!(caller(&[("hasleader", "true")]).require_leader);
        assert!(!caller(&[("hasleader", "false")]).require_leader);
    }
}
