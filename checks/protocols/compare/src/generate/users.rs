//! Users, roles, permissions and tokens.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Fields, Generator, nobody};
use crate::step::{Call, Step, Who};

const USERS: &[&str] = &["root", "u1", "u1", "u2", "u2", "u3", "u\u{e9}", ""];
const ROLES: &[&str] = &["root", "r1", "r1", "r2", "r2", "r3", ""];
const PASSWORDS: &[&str] = &["p", "p", "q", ""];

/// One byte longer than bcrypt takes.
const LONG_PASSWORD: &str = "123456789.123456789.123456789.123456789.123456789.123456789.123456789.123";

/// bcrypt of "hashed", in base64, and texts that are no such thing.
const HASHES: &[&str] = &[
    "JDJhJDA0JHVBbFJtQUFHRm54QXlEWmJHVUdjVnVXVDB1ZmhIOVVzSDJnYXlWS2dqOXdjcDZxemxPeS55",
    "JDJhJDA0JHVBbFJtQUFHRm54QXlEWmJHVUdjVnVXVDB1ZmhIOVVzSDJnYXlWS2dqOXdjcDZxemxPeS55",
    "bm8gaGFzaA==",
    "no base64!",
];

/// Tokens that no server gave. None ends in a high number: etcd waits for that index of its log.
const FALSE_TOKENS: &[&str] = &["", "x", "none.1", ".", "a.b", "a.1.2", "a.-1", "Bearer"];

/// What the answers have told about users.
#[derive(Default)]
pub(super) struct Knowledge {
    pub enabled: bool,
    /// The users that exist, with the password that logs them in.
    passwords: BTreeMap<String, Option<String>>,
    no_password: BTreeSet<String>,
    has_root_role: bool,
    /// Successful logins, the newest last.
    tokens: Vec<(usize, String)>,
    root_token: Option<usize>,
    logins: usize,
    /// The keys and ends of all permissions, by role.
    granted: BTreeSet<(String, String, String)>,
}

impl Knowledge {
    pub fn logged_in(&mut self, token: usize, name: &str) {
        self.tokens.push((token, name.to_owned()));
        if self.tokens.len() > 12 {
            self.tokens.remove(0);
        }
        if name == "root" {
            self.root_token = Some(token);
        }
    }

    /// Follows a request that succeeded.
    pub fn changed(&mut self, method: &str, request: &Value) {
        let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
        let name = text("name");
        match method {
            "Auth/AuthEnable" => self.enabled = true,
            "Auth/AuthDisable" => (self.enabled, self.root_token) = (false, None),
            "Auth/UserAdd" => {
                let without = request["options"]["no_password"] == true;
                if without {
                    self.no_password.insert(name.clone());
                }
                self.passwords.insert(name, (!without).then(|| text("password")));
            }
            "Auth/UserChangePassword" => {
                let hash = (text("hashedPassword") == HASHES[0]).then(|| "hashed".to_owned());
                let known = if text("password").is_empty() {
                    hash
                } else {
                    Some(text("password"))
                };
                self.forget_token(&name);
                let known = known.filter(|_| !self.no_password.contains(&name));
                self.passwords.insert(name, known);
            }
            "Auth/UserDelete" => {
                self.forget_token(&name);
                self.passwords.remove(&name);
                self.no_password.remove(&name);
                self.has_root_role &= name != "root";
            }
            "Auth/UserGrantRole" if text("user") == "root" && text("role") == "root" => {
                self.has_root_role = true
            }
            "Auth/UserRevokeRole" if name == "root" && text("role") == "root" => self.has_root_role = false,
            "Auth/RoleDelete" => {
                self.has_root_role &= text("role") != "root";
                self.granted.retain(|(role, ..)| *role != text("role"));
            }
            "Auth/RoleGrantPermission" => {
                self.granted.insert(range_of(&name, &request["perm"]));
            }
            "Auth/RoleRevokePermission" => {
                self.granted.remove(&range_of(&text("role"), request));
            }
            _ => {}
        }
    }

    /// Whether a permission is granted again beside another one for the same first key. etcd may then keep
    /// both forms, and Quorate replaces the old one.
    fn is_ambiguous(&self, role: &str, permission: &Value) -> bool {
        let new = range_of(role, permission);
        let with_key = |range: &&(String, String, String)| range.0 == new.0 && range.1 == new.1;
        self.granted.contains(&new) && self.granted.iter().filter(with_key).count() > 1
    }

    fn forget_token(&mut self, name: &str) {
        if name == "root" {
            self.root_token = None;
        }
    }
}

fn range_of(role: &str, range: &Value) -> (String, String, String) {
    let text = |name: &str| range[name].as_str().unwrap_or_default().to_owned();
    (role.to_owned(), text("key"), text("range_end"))
}

/// Whether a call may leave somebody with less than before.
pub(super) fn may_take_rights(call: &Call) -> bool {
    matches!(
        call.name().as_str(),
        "Auth/AuthEnable"
            | "Auth/UserDelete"
            | "Auth/UserRevokeRole"
            | "Auth/RoleDelete"
            | "Auth/RoleGrantPermission"
            | "Auth/RoleRevokePermission"
    )
}

impl Generator {
    /// Somebody with any rights.
    pub(super) fn somebody(&mut self) -> Who {
        if !self.with_users {
            return Who::Nobody;
        }
        let (known, unknown) = if self.users.enabled { (92, 96) } else { (10, 15) };
        match self.random.below(100) {
            n if n < known => {
                if self.users.enabled && self.random.one_in(3) {
                    return self.root();
                }
                let count = self.users.tokens.len() as u64;
                if count == 0 {
                    return Who::Nobody;
                }
                let newest = if self.random.one_in(6) {
                    count
                } else {
                    count.min(4)
                };
                let token = self.users.tokens[(count - 1 - self.random.below(newest)) as usize].0;
                if self.random.one_in(10) {
                    Who::Bearer(token)
                } else {
                    Who::Token(token)
                }
            }
            n if n < unknown => Who::Text(self.random.pick(FALSE_TOKENS).to_owned()),
            _ => Who::Nobody,
        }
    }

    pub(super) fn root(&mut self) -> Who {
        self.users.root_token.map_or(Who::Nobody, Who::Token)
    }

    /// Logs root in if it has no token, since nobody else can change users.
    pub(super) fn root_login(&mut self) -> Option<Step> {
        let password = self.users.passwords.get("root")?.clone()?;
        (self.users.enabled && self.users.root_token.is_none()).then(|| self.login("root", &password))
    }

    fn login(&mut self, name: &str, password: &str) -> Step {
        self.users.logins += 1;
        nobody(Call::Login {
            token: self.users.logins,
            name: name.to_owned(),
            password: password.to_owned(),
        })
    }

    /// A login, rarely a wrong one: after that Quorate lets the next one wait.
    fn any_login(&mut self) -> Step {
        let known = self.users.passwords.iter();
        let right: Vec<(String, String)> = known
            .filter_map(|(name, password)| Some((name.clone(), password.clone()?)))
            .collect();
        if right.is_empty() || self.random.one_in(12) {
            let (name, password) = (
                self.random.pick(USERS),
                self.random.pick(&["p", "q", "", "hashed", LONG_PASSWORD]),
            );
            return self.login(name, password);
        }
        let (name, password) = &right[self.random.below(right.len() as u64) as usize];
        self.login(name, password)
    }

    pub(super) fn user_management(&mut self) -> Step {
        let (user, role) = (self.random.pick(USERS), self.random.pick(ROLES));
        let request = match self.random.below(100) {
            0..18 => return self.any_login(),
            18..25 if !self.users.enabled => return self.enable(),
            25 => return self.as_admin("Auth/AuthDisable", json!({})),
            18..30 => ("Auth/AuthStatus", json!({})),
            30..40 => ("Auth/UserAdd", self.new_user(user)),
            40..43 => ("Auth/UserDelete", json!({"name": user})),
            43..49 => return self.change_password(user),
            49..61 => ("Auth/UserGrantRole", json!({"user": user, "role": role})),
            61..64 => ("Auth/UserRevokeRole", json!({"name": user, "role": role})),
            64..68 => return self.unary("Auth/UserGet", |_| json!({"name": user})),
            68..70 => ("Auth/UserList", json!({})),
            70..75 => ("Auth/RoleAdd", json!({"name": role})),
            75..77 => ("Auth/RoleDelete", json!({"role": role})),
            77..81 => return self.unary("Auth/RoleGet", |_| json!({"role": role})),
            81..83 => ("Auth/RoleList", json!({})),
            83..96 => ("Auth/RoleGrantPermission", self.permission(role)),
            _ => {
                let mut revoke = Fields::new();
                revoke
                    .set("role", json!(role))
                    .set("key", self.key())
                    .set("range_end", self.range_end());
                ("Auth/RoleRevokePermission", revoke.done())
            }
        };
        self.as_admin(request.0, request.1)
    }

    fn new_user(&mut self, name: &str) -> Value {
        let mut user = Fields::new();
        user.set("name", json!(name));
        if self.chance(90) {
            user.set("password", json!(self.random.pick(PASSWORDS)));
        } else {
            user.set("password", json!(LONG_PASSWORD));
        }
        if self.chance(15) {
            user.set("hashedPassword", json!(self.random.pick(HASHES)));
        }
        if self.chance(20) {
            user.set("options", json!({"no_password": self.chance(70)}));
        }
        user.done()
    }

    fn change_password(&mut self, name: &str) -> Step {
        let mut change = Fields::new();
        change.set("name", json!(name));
        let lasts = name == "root" && self.users.enabled;
        if lasts || self.chance(70) {
            // Whoever locks root out ends the run for everybody.
            change.set("password", json!(self.random.pick(&["p", "q"])));
        } else {
            let password = self.random.pick(&["", "", LONG_PASSWORD]);
            change
                .set("password", json!(password))
                .set("hashedPassword", json!(self.random.pick(HASHES)));
        }
        self.as_admin("Auth/UserChangePassword", change.done())
    }

    fn permission(&mut self, role: &str) -> Value {
        if self.random.one_in(25) {
            return json!({"name": role});
        }
        let kind = self.random.pick(&[0, 0, 0, 1, 1, 2, 2, 2, 7]);
        let mut permission = Fields::new();
        permission.set("permType", json!(kind)).set("key", self.key());
        if self.chance(60) {
            permission.set("range_end", self.range_end());
        }
        let permission = permission.done();
        match self.users.is_ambiguous(role, &permission) {
            true => self.permission(role),
            false => json!({"name": role, "perm": permission}),
        }
    }

    /// Enables authentication, mostly after what must come before.
    fn enable(&mut self) -> Step {
        let enable = nobody(Self::plain("Auth/AuthEnable"));
        let can_log_in = self.users.passwords.get("root").is_some_and(Option::is_some);
        let would_lock_out =
            self.users.passwords.contains_key("root") && self.users.has_root_role && !can_log_in;
        if self.random.one_in(3) && !would_lock_out {
            return enable;
        }
        let steps = [
            ("Auth/UserDelete", json!({"name": "root"})),
            ("Auth/UserAdd", json!({"name": "root", "password": "p"})),
            ("Auth/UserGrantRole", json!({"user": "root", "role": "root"})),
        ];
        self.queue
            .extend(steps.map(|(method, request)| nobody(Call::unary(method, request))));
        self.after_queue(enable)
    }
}
