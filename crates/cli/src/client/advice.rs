//! What to do about an error that a server gives. etcd's texts say what is wrong, and seldom the way out.

use quorate_client::ServerError;

/// The error, with the advice if there is any.
pub fn with_advice(message: &str) -> String {
    match advice(message) {
        Some(advice) => format!("{message}: {advice}"),
        None => message.to_owned(),
    }
}

/// The way out of an error, if it is known.
pub fn advice(message: &str) -> Option<&'static str> {
    Some(match ServerError::from_message(message)? {
        ServerError::UserEmpty => "specify a user with --user NAME or ETCDCTL_USER",
        ServerError::RootUserNotFound => "create it with `quorate user add root`",
        ServerError::InvalidAuthManagement => {
            "the user and role `root` cannot be removed while authentication is enabled (see \
             `quorate auth disable`)"
        }
        ServerError::UserNotFound => "list users with `quorate user list`",
        ServerError::RoleNotFound => "list roles with `quorate role list`",
        ServerError::PermissionNotGranted => {
            "specify the key range exactly as it was granted (see `quorate role get`)"
        }
        ServerError::PermissionDenied => "check the user's permissions with `quorate user get NAME --detail`",
        ServerError::RequestTooLarge => {
            "the key and value together must fit in the server's --max-request-bytes (default 1.5 \
             MiB)"
        }
        ServerError::TooManyOps => "the limit is the server's --max-txn-ops (default 128)",
        ServerError::NoSpace => {
            "delete keys, then run `quorate compaction`, `quorate defrag` and `quorate alarm \
             disarm`; the limit is the server's --quota-backend-bytes"
        }
        ServerError::Compacted => "use a later revision, or omit --rev to use the current one",
        ServerError::FutureRevision => {
            "the store has not reached that revision; `-o json` shows the current one"
        }
        ServerError::LeaseNotFound => {
            "the lease has expired, was revoked or never existed; list leases with `quorate lease list`"
        }
        ServerError::BadTransferee => "the new leader must be a voter; see `quorate member list`",
        _ => return None,
    })
}
