//! Who the caller is, and the users and roles of the cluster.

use crate::{Blob, Done};

requests! {
    /// Names the cluster. Any user may ask.
    "cluster/name" Read: NameRequest -> Name {}

    /// Describes the caller. It needs no credentials and no leader. An invalid token counts as none.
    "session" Read: SessionRequest -> Session {}

    /// Exchanges a password for a token, which later calls send in the `Authorization` header. Without
    /// a leader, the token is valid only at the member that issued it, and only for diagnostics: it gives no keys or values.
    "login" Read: LoginRequest -> Login {
        /// The user's name.
        pub user: String,
        /// The password.
        pub password: String,
    }

    /// Revokes a token on all members. It needs no other credentials, and is safe to repeat. Without a leader it fails,
    /// but the responding member no longer accepts the token. It also fails for a JWT, which cannot be revoked.
    "logout" Write: LogoutRequest -> Done {
        /// The token.
        pub token: String,
    }

    /// Lists users and roles. Needs `root`.
    "users" Read: UsersRequest -> Users {}
}

records! {
    /// The name of a cluster.
    Name {
        /// The member's `--initial-cluster-token`, or if that is the default, the cluster's ID.
        pub name: String,
    }

    /// The caller, and the member that responds.
    Session {
        /// The member's name.
        pub member: String,
        /// Quorate's version.
        pub version: String,
        /// Whether the member knows a leader.
        pub has_leader: bool,
        /// Whether authentication is enabled.
        pub auth_enabled: bool,
        /// The authenticated user.
        pub user: Option<String>,
        /// Whether the caller may do everything. That is always so while authentication is disabled.
        pub is_root: bool,
    }

    /// A successful login.
    Login {
        /// The token.
        pub token: String,
    }

    /// All users and roles.
    Users {
        /// Whether authentication is enabled.
        pub auth_enabled: bool,
        /// The users, by name.
        pub users: Vec<User>,
        /// The roles, by name.
        pub roles: Vec<Role>,
    }

    /// A user.
    User {
        /// The name.
        pub name: String,
        /// The names of the user's roles.
        pub roles: Vec<String>,
    }

    /// A role.
    Role {
        /// The name.
        pub name: String,
        /// What it grants. The role `root` grants everything without an entry here.
        pub permissions: Vec<Permission>,
    }

    /// Access to a range of keys.
    Permission {
        /// The first key.
        pub key: Blob,
        /// The end of the range as in etcd: empty for one key, a zero byte for no end.
        pub range_end: Blob,
        /// Whether the keys may be read.
        pub read: bool,
        /// Whether the keys may be written.
        pub write: bool,
    }
}
