//! What to do about an error that a server gives. etcd's texts say what is wrong, and seldom the way out.

/// The error, with the advice if there is any.
pub fn with_advice(message: &str) -> String {
    match advice(message) {
        Some(advice) => format!("{message}: {advice}"),
        None => message.to_owned(),
    }
}

/// The way out of an error, if it is known.
pub fn advice(message: &str) -> Option<&'static str> {
    Some(match message.strip_prefix("etcdserver: ")? {
        "user name is empty" => "specify a user with --user NAME or ETCDCTL_USER",
        "root user does not exist" => "create it with `quorate user add root`",
        "invalid auth management" => {
            "the user and role `root` cannot be removed while authentication is enabled (see \
             `quorate auth disable`)"
        }
        "user name not found" => "list users with `quorate user list`",
        "role name not found" => "list roles with `quorate role list`",
        "permission is not granted to the role" => {
            "specify the key range exactly as it was granted (see `quorate role get`)"
        }
        "permission denied" => "check the user's permissions with `quorate user get NAME --detail`",
        "request is too large" => {
            "the key and value together must fit in the server's --max-request-bytes (default 1.5 \
             MiB)"
        }
        "too many operations in txn request" => "the limit is the server's --max-txn-ops (default 128)",
        "mvcc: database space exceeded" => {
            "delete keys, then run `quorate compaction`, `quorate defrag` and `quorate alarm \
             disarm`; the limit is the server's --quota-backend-bytes"
        }
        "mvcc: required revision has been compacted" => {
            "use a later revision, or omit --rev to use the current one"
        }
        "mvcc: required revision is a future revision" => {
            "the store has not reached that revision; `-o json` shows the current one"
        }
        "requested lease not found" => {
            "the lease has expired, was revoked or never existed; list leases with `quorate lease list`"
        }
        "bad leader transferee" => "the new leader must be a voter; see `quorate member list`",
        _ => return None,
    })
}
