//! Users, roles and what they permit, as "Required permissions" in `docs/operations/security.md` describes it.

use std::collections::{BTreeMap, BTreeSet};

pub const ROOT: &str = "root";

/// Keys as etcd names them: an empty `end` means one key, and a NUL means no end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub key: String,
    pub end: String,
}

impl Span {
    pub fn new(key: &str, end: &str) -> Span {
        let (key, end) = (key.to_owned(), end.to_owned());
        Span { key, end }
    }

    pub fn key(key: &str) -> Span {
        Span::new(key, "")
    }

    /// The prefix must be empty or end with a slash.
    pub fn prefix(prefix: &str) -> Span {
        match prefix.strip_suffix('/') {
            Some(folder) => Span::new(prefix, &format!("{folder}0")),
            None => Span::new("\0", "\0"),
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        *self.key <= *key && self.limit().is_none_or(|limit| *key < *limit)
    }

    /// The first key after the span.
    fn limit(&self) -> Option<String> {
        match &self.end[..] {
            "" => Some(format!("{}\0", self.key)),
            "\0" => None,
            end => Some(end.to_owned()),
        }
    }
}

/// The order is that of etcd's permission types.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Grant {
    Read,
    Write,
    Both,
}

/// A condition under which a request is served.
#[derive(Clone, Debug)]
pub enum Need {
    Root,
    Read(Span),
    Write(Span),
    /// Read permission for at least one key of the span.
    ReadSome(Span),
    /// Being this user.
    Be(String),
    /// Having this role.
    Role(String),
    /// Using a Consul session that holds these keys.
    Session {
        creator: String,
        holds: Vec<&'static str>,
    },
}

#[derive(Clone, Debug)]
pub enum Change {
    Enable(bool),
    AddUser { user: String, password: String },
    SetPassword { user: String, password: String },
    DeleteUser(String),
    AddRole(String),
    DeleteRole(String),
    GrantRole { user: String, role: String },
    RevokeRole { user: String, role: String },
    Permit { role: String, span: Span, grant: Grant },
    Forbid { role: String, span: Span },
}

#[derive(Clone, Debug, Default)]
pub struct User {
    pub password: String,
    pub roles: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub is_enabled: bool,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, BTreeMap<Span, Grant>>,
}

impl Model {
    /// The change must be valid.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Enable(is_enabled) => self.is_enabled = is_enabled,
            Change::AddUser { user, password } | Change::SetPassword { user, password } => {
                self.user(user).password = password;
            }
            Change::DeleteUser(user) => _ = self.users.remove(&user),
            Change::AddRole(role) => _ = self.roles.insert(role, BTreeMap::new()),
            Change::DeleteRole(role) => {
                self.roles.remove(&role);
                for user in self.users.values_mut() {
                    user.roles.remove(&role);
                }
            }
            Change::GrantRole { user, role } => _ = self.user(user).roles.insert(role),
            Change::RevokeRole { user, role } => _ = self.user(user).roles.remove(&role),
            Change::Permit { role, span, grant } => {
                _ = self.roles.entry(role).or_default().insert(span, grant);
            }
            Change::Forbid { role, span } => _ = self.roles.entry(role).or_default().remove(&span),
        }
    }

    fn user(&mut self, name: String) -> &mut User {
        self.users.entry(name).or_default()
    }

    /// Whether a request with these needs is served. `user` is `None` without valid credentials.
    pub fn permits(&self, user: Option<&str>, needs: &[Need]) -> bool {
        !self.is_enabled
            || user.is_some_and(|user| {
                self.has_role(user, ROOT) || needs.iter().all(|need| self.meets(user, need))
            })
    }

    pub fn may_read(&self, user: Option<&str>, key: &str) -> bool {
        self.permits(user, &[Need::Read(Span::key(key))])
    }

    fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(role))
    }

    fn meets(&self, user: &str, need: &Need) -> bool {
        let may_write = |span: &Span| covers(&self.spans(user, Grant::Write), span);
        match need {
            Need::Root => false,
            Need::Read(span) => covers(&self.spans(user, Grant::Read), span),
            Need::Write(span) => may_write(span),
            Need::ReadSome(span) => {
                let overlaps = |own: &Span| own.contains(&span.key) || span.contains(&own.key);
                self.spans(user, Grant::Read).iter().any(overlaps)
            }
            Need::Be(name) => name == user,
            Need::Role(role) => self.has_role(user, role),
            Need::Session { creator, .. } if creator == user => true,
            Need::Session { creator, holds } if holds.is_empty() => {
                !self.has_role(creator, ROOT) && self.spans(creator, Grant::Write).iter().all(may_write)
            }
            Need::Session { holds, .. } => holds.iter().all(|key| may_write(&Span::key(key))),
        }
    }

    /// The spans that the user's roles grant for reading or for writing.
    pub fn spans(&self, user: &str, access: Grant) -> Vec<Span> {
        let roles = self.roles.iter().filter(|(role, _)| self.has_role(user, role));
        let permissions = roles.flat_map(|(_, permissions)| permissions);
        let granted = permissions.filter(|(_, grant)| [access, Grant::Both].contains(grant));
        granted.map(|(span, _)| span.clone()).collect()
    }
}

/// A gap can only begin where `wanted` begins or where a granted span ends, so those keys decide.
fn covers(granted: &[Span], wanted: &Span) -> bool {
    let edges = granted.iter().filter_map(Span::limit).chain([wanted.key.clone()]);
    let mut edges = edges.filter(|key| wanted.contains(key));
    edges.all(|key| granted.iter().any(|span| span.contains(&key)))
}
