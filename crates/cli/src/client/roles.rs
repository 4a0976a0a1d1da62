//! `role …`: what users may do.

use std::os::unix::ffi::OsStrExt;

use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};

use super::etcdctl::{self, print, print_as, print_done};
use super::users::{Auth, ask, print_names};
use super::{Call, Cluster, Failure, keys};
use crate::args::users::{Access, GrantArgs, RevokeArgs, RoleArgs, RoleCommand};
use crate::args::{ClientArgs, Form, WriteOut};
use crate::output;

/// `quorate role …`
pub async fn role(command: RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::Add(args) => add(args).await,
        RoleCommand::Get(args) => get(args).await,
        RoleCommand::List(args) => list(args).await,
        RoleCommand::Delete(args) => delete(args).await,
        RoleCommand::GrantPermission(args) => grant(args).await,
        RoleCommand::RevokePermission(args) => revoke(args).await,
    }
}

async fn add(args: RoleArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let request = AuthRoleAddRequest {
        name: args.role.clone(),
    };
    let call = async |mut auth: Auth| auth.role_add(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    print_done(&args.client, &answer, &format!("Role {} created", args.role));
    Ok(())
}

async fn get(args: RoleArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let answer = permissions(&cluster, &args.role).await?;
    print(&args.client, &answer, || match args.client.form() {
        Form::Etcdctl(WriteOut::Simple) => etcdctl::role(&args.role, &answer),
        _ => table(&args.role, &answer.perm),
    });
    Ok(())
}

/// What a role permits.
pub async fn permissions(cluster: &Cluster, role: &str) -> Result<AuthRoleGetResponse, Failure> {
    let request = AuthRoleGetRequest {
        role: role.to_owned(),
    };
    let call = async |mut auth: Auth| auth.role_get(request.clone()).await;
    ask(cluster, Call::Read, call).await
}

async fn list(args: ClientArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args)?;
    let call = async |mut auth: Auth| auth.role_list(AuthRoleListRequest {}).await;
    let answer = ask(&cluster, Call::Read, call).await?;
    print_names(&args, &answer, &answer.roles);
    Ok(())
}

async fn delete(args: RoleArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let request = AuthRoleDeleteRequest {
        role: args.role.clone(),
    };
    let call = async |mut auth: Auth| auth.role_delete(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    print_done(&args.client, &answer, &format!("Role {} deleted", args.role));
    Ok(())
}

async fn grant(args: GrantArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let (key, range_end) = keys::range_of(&args.keys);
    let access = match args.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::Readwrite => Type::Readwrite,
    };
    let permission = Permission {
        perm_type: access.into(),
        key: key.into(),
        range_end: range_end.into(),
    };
    let text = format!(
        "Role {} can now {} {}",
        args.role,
        verb(&permission),
        covered(&permission)
    );
    let etcdctls = format!("Role {} updated", args.role);
    let request = AuthRoleGrantPermissionRequest {
        name: args.role,
        perm: Some(permission),
    };
    let call = async |mut auth: Auth| auth.role_grant_permission(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    print_as(&args.client, &answer, &text, &etcdctls);
    Ok(())
}

async fn revoke(args: RevokeArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let (key, range_end) = keys::range_of(&args.keys);
    let permission = Permission {
        key: key.into(),
        range_end: range_end.into(),
        ..Permission::default()
    };
    let text = format!(
        "Revoked the permission of role {} on {}",
        args.role,
        covered(&permission)
    );
    let etcdctls = revoked(&args.role, args.keys.key.as_bytes(), &permission.range_end);
    let request = AuthRoleRevokePermissionRequest {
        role: args.role,
        key: permission.key,
        range_end: permission.range_end,
    };
    let call = async |mut auth: Auth| auth.role_revoke_permission(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    print_as(&args.client, &answer, &text, &etcdctls);
    Ok(())
}

/// etcdctl's sentence about a permission that is no more.
fn revoked(role: &str, key: &[u8], range_end: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    let what = match range_end {
        [] => format!("key {key}"),
        [0] => format!("range [{key}, <open ended>"),
        end => format!("range [{key}, {})", String::from_utf8_lossy(end)),
    };
    format!("Permission of {what} is revoked from role {role}")
}

/// A role's permissions for people.
pub fn table(role: &str, permissions: &[Permission]) -> String {
    let role = output::readable(role.as_bytes());
    if permissions.is_empty() {
        return format!("Role {role} has no permissions\n");
    }
    let rows: Vec<Vec<String>> = permissions
        .iter()
        .map(|permission| vec![verb(permission).to_owned(), covered(permission)])
        .collect();
    let rows = output::columns(&["MAY", "KEYS"], &rows);
    format!("Role {role}\n{rows}")
}

fn verb(permission: &Permission) -> &'static str {
    match permission.perm_type() {
        Type::Read => "read",
        Type::Write => "write",
        Type::Readwrite => "read and write",
    }
}

/// The keys of a permission in words.
fn covered(permission: &Permission) -> String {
    let (key, end) = (&permission.key[..], &permission.range_end[..]);
    let name = output::readable(key);
    match end {
        [] => name,
        [0] if matches!(key, [] | [0]) => "all keys".to_owned(),
        [0] => format!("{name} and all keys after it"),
        _ if quorate_kv::prefix_end(key) == end => format!("{name}... (all keys with this prefix)"),
        _ => {
            let end = output::readable(end);
            format!("{name} up to {end} (exclusive)")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_said_in_words() {
        let covered = |key: &'static [u8], end: &'static [u8]| {
            covered(&Permission {
                key: key.into(),
                range_end: end.into(),
                ..Permission::default()
            })
        };
        assert_eq!(covered(b"k", b""), "k");
        assert_eq!(covered(&[0], &[0]), "all keys");
        assert_eq!(covered(b"k", &[0]), "k and all keys after it");
        assert_eq!(covered(b"/a/", b"/a0"), "/a/... (all keys with this prefix)");
        assert_eq!(covered(b"a", b"c"), "a up to c (exclusive)");
    }
}
