//! Generates spans and valid changes of users and roles. Names and keys come from small sets, so that permissions
//! often touch, overlap and miss a request by one key.

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::Random;
use serde_json::json;

use super::choose;
use super::data::{FOLDERS, KEYS, NODE, PASSWORD, SERVICES};
use super::model::{Change, Grant, Model, ROOT, Span};
use super::wire::Request;
use crate::consul::client::base64;

/// One name is a prefix of another, and two differ only in case.
pub const USERS: [&str; 4] = ["amy", "amy2", "Amy", "bob"];
pub const ROLES: [&str; 4] = ["dev", "dev2", "ops", "amy"];

/// A key, or a point between two keys.
fn bound(random: &mut Random) -> String {
    match random.below(6) {
        0 => Span::prefix(random.pick(&FOLDERS)).key,
        1 => Span::prefix(random.pick(&FOLDERS)).end,
        2 => format!("{}\0", random.pick(&KEYS)),
        _ => random.pick(&KEYS).to_owned(),
    }
}

/// A span that is not empty. It often shares an end with one of `near`.
pub fn span(random: &mut Random, near: &[Span]) -> Span {
    let near = Vec::from_iter(near.iter().filter(|span| !span.key.starts_with('_')));
    loop {
        let mut span = match random.below(12) {
            0..=2 => Span::key(random.pick(&KEYS)),
            3..=5 => Span::prefix(random.pick(&FOLDERS)),
            6 => Span::new(&bound(random), "\0"),
            7 if random.one_in(2) => Span::prefix(""),
            _ => Span::new(&bound(random), &bound(random)),
        };
        if !near.is_empty() {
            let other = random.pick(&near).clone();
            match random.below(8) {
                0 | 1 => span = other,
                2 | 3 => span.key = other.key,
                4 => span.end = other.end,
                5 => span.key = other.end,
                _ => {}
            }
        }
        if !span.key.is_empty() && span.contains(&span.key) {
            return span;
        }
    }
}

pub fn password(random: &mut Random) -> String {
    // Consul's tokens separate the user from the password with a colon.
    format!("{PASSWORD}:{}", random.word())
}

pub fn permit(random: &mut Random, model: &Model, role: String) -> Change {
    let existing = Vec::from_iter(model.roles.values().flat_map(|role| role.keys().cloned()));
    let span = match random.below(16) {
        0 | 1 => Span::key(&format!("_service/{}", random.pick(&SERVICES))),
        2 => Span::prefix("_service/"),
        3 => Span::key(&format!("_node/{NODE}")),
        _ => span(random, &existing),
    };
    let grant = random.pick(&[Grant::Read, Grant::Write, Grant::Both]);
    Change::Permit { role, span, grant }
}

/// Any change but switching authentication on or off. The user `root` stays as it is.
pub fn any(random: &mut Random, model: &Model) -> Change {
    let (user, role) = (random.pick(&USERS).to_owned(), random.pick(&ROLES).to_owned());
    let password = password(random);
    let Some(known) = model.users.get(&user) else {
        return Change::AddUser { user, password };
    };
    let Some(permissions) = model.roles.get(&role) else {
        return Change::AddRole(role);
    };
    match random.below(20) {
        _ if known.roles.contains(ROOT) => Change::RevokeRole {
            user,
            role: ROOT.into(),
        },
        0 => Change::GrantRole {
            user,
            role: ROOT.into(),
        },
        1 => Change::DeleteUser(user),
        2 => Change::DeleteRole(role),
        3 => Change::SetPassword { user, password },
        4..=6 if known.roles.contains(&role) => Change::RevokeRole { user, role },
        4..=10 if !known.roles.contains(&role) => Change::GrantRole { user, role },
        11..=13 if !permissions.is_empty() => {
            let span = choose(random, permissions.keys()).clone();
            Change::Forbid { role, span }
        }
        _ => permit(random, model, role),
    }
}

#[rustfmt::skip]
pub fn request(change: &Change) -> Request {
    match change {
        Change::Enable(true) => Request::etcd::<pb::AuthEnableRequest>("Auth/AuthEnable", "auth/enable", json!({})),
        Change::Enable(false) => Request::etcd::<pb::AuthDisableRequest>("Auth/AuthDisable", "auth/disable", json!({})),
        Change::AddUser { user, password } => Request::etcd::<pb::AuthUserAddRequest>(
            "Auth/UserAdd", "auth/user/add", json!({"name": user, "password": password})),
        Change::SetPassword { user, password } => Request::etcd::<pb::AuthUserChangePasswordRequest>(
            "Auth/UserChangePassword", "auth/user/changepw", json!({"name": user, "password": password})),
        Change::DeleteUser(user) => Request::etcd::<pb::AuthUserDeleteRequest>(
            "Auth/UserDelete", "auth/user/delete", json!({"name": user})),
        Change::AddRole(role) => Request::etcd::<pb::AuthRoleAddRequest>(
            "Auth/RoleAdd", "auth/role/add", json!({"name": role})),
        Change::DeleteRole(role) => Request::etcd::<pb::AuthRoleDeleteRequest>(
            "Auth/RoleDelete", "auth/role/delete", json!({"role": role})),
        Change::GrantRole { user, role } => Request::etcd::<pb::AuthUserGrantRoleRequest>(
            "Auth/UserGrantRole", "auth/user/grant", json!({"user": user, "role": role})),
        Change::RevokeRole { user, role } => Request::etcd::<pb::AuthUserRevokeRoleRequest>(
            "Auth/UserRevokeRole", "auth/user/revoke", json!({"name": user, "role": role})),
        Change::Permit { role, span, grant } => Request::etcd::<pb::AuthRoleGrantPermissionRequest>(
            "Auth/RoleGrantPermission", "auth/role/grant", json!({"name": role, "perm":
                {"permType": *grant as u8, "key": base64(&span.key), "range_end": base64(&span.end)}})),
        Change::Forbid { role, span } => Request::etcd::<pb::AuthRoleRevokePermissionRequest>(
            "Auth/RoleRevokePermission", "auth/role/revoke",
            json!({"role": role, "key": base64(&span.key), "range_end": base64(&span.end)})),
    }
}
