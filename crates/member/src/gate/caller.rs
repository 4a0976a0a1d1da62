//! Who sends a request. Each front end fills this in from its own protocol.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use super::auth::tokens;

/// The sender of a request. The default is an anonymous caller.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// What identifies the user.
    pub credentials: Credentials,
    /// The client's address. It is logged with changes to users, and failed logins are throttled by it.
    pub address: Option<IpAddr>,
    /// Fail at once if no leader is known, and end streams when there has been none for three election
    /// timeouts.
    pub require_leader: bool,
}

/// What a client presents to identify its user. A token takes precedence over a certificate.
#[derive(Clone, Default)]
pub struct Credentials {
    /// A token from [`Cluster::login`](crate::Cluster::login), not verified yet.
    pub token: Option<Arc<str>>,
    /// The common name of a client certificate that the TLS handshake has verified.
    pub certificate_name: Option<Arc<str>>,
    /// Whether `token` may be one that this member issued without a leader. The password behind such a token may
    /// have been changed long before, so this must be false for a request that changes anything, or whose response may
    /// contain a key or a value.
    pub accepts_local_token: bool,
}

impl Credentials {
    /// Whether `token` has the form of one that a member has issued without a leader.
    pub fn has_local_token(&self) -> bool {
        let login = self.token.as_deref().and_then(tokens::split);
        login.is_some_and(|(_, index)| index == tokens::LOCAL_INDEX)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("token", &self.token.as_ref().map(|_| "<redacted>"))
            .field("certificate_name", &self.certificate_name)
            .finish()
    }
}

/// The caller of requests that have no user: those of ZooKeeper's sessions, and of the keyspaces' own tasks.
pub(crate) static ANONYMOUS: Caller = Caller {
    credentials: Credentials {
        token: None,
        certificate_name: None,
        accepts_local_token: false,
    },
    address: None,
    require_leader: false,
};

/// Proof that a request comes from `root` or from another member. Methods that reveal the whole cluster take it.
#[derive(Clone, Debug)]
pub struct Root {
    /// False if the caller was not checked, because authentication is disabled on the member that got the request.
    pub(crate) is_authenticated: bool,
}
