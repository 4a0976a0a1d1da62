//! Users and roles. [`Auth`] is the replicated state: who may log in, and which keys each role may read and
//! write. `change` applies commands to it. `permission` decides whether a request is allowed. The rules and
//! the errors are etcd's, with two exceptions. Granting a permission again always replaces the old one, and a
//! failed login does not tell whether the user has a password.

mod change;
mod error;
mod permission;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb::{self, Permission};
use quorate_proto::quoratepb::AuthState;

use crate::ranges::RangeSet;
use crate::ranges::interval;
use crate::reserved;

pub use crate::command::AuthChange;
pub use error::AuthError;
pub use permission::{Access, Requester};

/// The role that allows everything, and the user who must have it before authentication can begin.
pub const ROOT: &str = "root";

/// Users, roles, and whether requests are checked against them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    /// The permissions of each role, by their first keys.
    roles: BTreeMap<String, Vec<Permission>>,
    /// Tells the backups of this cluster from those of another one that was founded in the same way. 0 until
    /// backups begin.
    history: u64,
    is_backup_encrypted: bool,
    /// Whether the [reserved] keys are in use. The store derives this from its keys.
    reserved_keys: bool,
}

/// A further field of the encoded [`AuthState`]. That type is public, and describes what a new cluster takes over.
#[derive(prost::Message)]
struct BackupState {
    #[prost(bool, tag = "6")]
    is_encrypted: bool,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash of the password. It may be empty; then no password is right.
    pub password: Bytes,
    /// The user logs in with a certificate only.
    pub no_password: bool,
    /// The roles.
    pub roles: BTreeSet<String>,
    /// What the roles allow together.
    granted: Granted,
}

/// The keys that a user may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Granted {
    read: RangeSet<Bytes>,
    write: RangeSet<Bytes>,
}

impl Default for Auth {
    fn default() -> Auth {
        Auth {
            enabled: false,
            // etcd's value for a new store.
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            history: 0,
            is_backup_encrypted: false,
            reserved_keys: false,
        }
    }
}

impl Auth {
    /// Whether requests are checked.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Counts the changes of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The random id under which the backups of this cluster are stored; 0 until backups begin.
    pub fn history(&self) -> u64 {
        self.history
    }

    /// Whether the cluster's backup must not be written in clear text. A restored cluster does not inherit this.
    pub fn is_backup_encrypted(&self) -> bool {
        self.is_backup_encrypted
    }

    /// Whether the [reserved] keys and leases are in use. No role allows reading these keys.
    pub fn has_reserved_keys(&self) -> bool {
        self.reserved_keys
    }

    pub(crate) fn set_reserved_keys(&mut self, in_use: bool) {
        self.reserved_keys = in_use;
        self.grant_all(|_| true);
    }

    /// All users, by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The names of all roles.
    pub fn roles(&self) -> impl Iterator<Item = &String> {
        self.roles.keys()
    }

    /// The permissions of a role.
    pub fn role(&self, name: &str) -> Result<Vec<Permission>, AuthError> {
        let permissions = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        Ok(match name {
            ROOT => vec![Permission {
                perm_type: authpb::permission::Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            }],
            _ => permissions.clone(),
        })
    }

    /// The state for the store and for snapshots.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let is_encrypted = self.is_backup_encrypted;
        let mut bytes = self.to_proto().encode_to_vec();
        bytes.extend(BackupState { is_encrypted }.encode_to_vec());
        bytes
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Auth, prost::DecodeError> {
        Ok(Auth {
            is_backup_encrypted: BackupState::decode(&*bytes)?.is_encrypted,
            ..Auth::from_proto(AuthState::decode(bytes)?)
        })
    }

    pub(crate) fn to_proto(&self) -> AuthState {
        let users = self.users.iter().map(|(name, user)| authpb::User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            password: user.password.clone(),
            roles: user.roles.iter().cloned().collect(),
            options: Some(authpb::UserAddOptions {
                no_password: user.no_password,
            }),
        });
        let roles = self.roles.iter().map(|(name, permissions)| authpb::Role {
            name: Bytes::copy_from_slice(name.as_bytes()),
            key_permission: permissions.clone(),
        });
        AuthState {
            enabled: self.enabled,
            revision: self.revision,
            users: users.collect(),
            roles: roles.collect(),
            history: self.history,
        }
    }

    pub(crate) fn from_proto(state: AuthState) -> Auth {
        let text = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        let roles = state.roles.into_iter();
        let users = state.users.into_iter().map(|user| {
            let name = text(&user.name);
            let user = User {
                password: user.password,
                no_password: user.options.is_some_and(|options| options.no_password),
                roles: user.roles.into_iter().collect(),
                granted: Granted::default(),
            };
            (name, user)
        });
        let mut auth = Auth {
            enabled: state.enabled,
            revision: state.revision,
            users: users.collect(),
            roles: roles
                .map(|role| (text(&role.name), role.key_permission))
                .collect(),
            history: state.history,
            is_backup_encrypted: false,
            reserved_keys: false,
        };
        auth.grant_all(|_| true);
        auth
    }

    /// Computes anew what the roles of the `changed` users allow.
    fn grant_all(&mut self, changed: impl Fn(&User) -> bool) {
        let roles = &self.roles;
        for user in self.users.values_mut().filter(|user| changed(user)) {
            let permissions = user.roles.iter().filter_map(|role| roles.get(role)).flatten();
            user.granted = Granted::by(permissions, self.reserved_keys);
        }
    }
}

impl Granted {
    fn by<'a>(permissions: impl Iterator<Item = &'a Permission>, reserved_keys: bool) -> Granted {
        use authpb::permission::Type;
        let mut granted = Granted::default();
        for permission in permissions {
            let (read, write) = match Type::try_from(permission.perm_type) {
                Ok(Type::Read) => (true, false),
                Ok(Type::Write) => (false, true),
                Ok(Type::Readwrite) => (true, true),
                Err(_) => continue,
            };
            let end = interval::exclusive_end(&permission.key, &permission.range_end);
            if read && reserved_keys {
                for (start, end) in reserved::around(&permission.key, end.clone()) {
                    granted.read.add(start, end);
                }
            } else if read {
                granted.read.add(permission.key.clone(), end.clone());
            }
            if write {
                granted.write.add(permission.key.clone(), end);
            }
        }
        granted
    }
}
