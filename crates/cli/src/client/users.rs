//! `user …` and `auth …`: who may use the cluster.

use quorate_client::ServerError;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
    AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use quorate_proto::{authpb, json};
use serde_json::{Value, json};
use tonic::{Response, Status};

use super::etcdctl::{self, Answer, print, print_as, print_done};
use super::login::{self, Connection};
use super::{Call, Cluster, Failure, password, roles};
use crate::args::users::{
    AuthCommand, EnableArgs, PasswdArgs, UserAddArgs, UserArgs, UserCommand, UserGetArgs, UserRoleArgs,
};
use crate::args::{ClientArgs, Form, Secret, WriteOut};
use crate::output;
use crate::program_name::runs_as_etcdctl;

/// The user, and the role, that may do everything.
const ROOT: &str = "root";

/// `quorate user …`
pub async fn user(command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add(args) => add(args).await,
        UserCommand::Get(args) => get(args).await,
        UserCommand::List(args) => list(args).await,
        UserCommand::Delete(args) => {
            let request = AuthUserDeleteRequest {
                name: args.name.clone(),
            };
            let cluster = Cluster::new(&args.client)?;
            let call = async |mut auth: Auth| auth.user_delete(request.clone()).await;
            let answer = ask(&cluster, Call::Write, call).await?;
            print_done(&args.client, &answer, &format!("User {} deleted", args.name));
            Ok(())
        }
        UserCommand::Passwd(args) => change_password(args).await,
        UserCommand::GrantRole(args) => grant_role(args).await,
        UserCommand::RevokeRole(args) => revoke_role(args).await,
    }
}

/// `quorate auth …`
pub async fn auth(command: AuthCommand) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable(args) => enable(args).await,
        AuthCommand::ResetRoot(args) => super::reset_root::run(&args),
        AuthCommand::Disable(args) => {
            let cluster = Cluster::new(&args)?;
            let call = async |mut auth: Auth| auth.auth_disable(AuthDisableRequest {}).await;
            let answer = ask(&cluster, Call::Write, call).await?;
            let text = "Authentication disabled: every client has full access";
            print_as(&args, &answer, text, "Authentication Disabled");
            Ok(())
        }
        AuthCommand::Status(args) => {
            let cluster = Cluster::new(&args)?;
            let call = async |mut auth: Auth| auth.auth_status(AuthStatusRequest {}).await;
            let answer = ask(&cluster, Call::Read, call).await?;
            let state = if answer.enabled { "enabled" } else { "disabled" };
            let (enabled, revision) = (answer.enabled, answer.auth_revision);
            print(&args, &answer, || match args.form() {
                Form::Etcdctl(WriteOut::Simple) => {
                    format!("Authentication Status: {enabled}\nAuthRevision: {revision}\n")
                }
                _ => format!("Authentication {state}, revision {revision}\n"),
            });
            Ok(())
        }
    }
}

/// A client of the API about users and roles.
pub type Auth = AuthClient<Connection>;

/// Makes one call of the API about users and roles.
pub async fn ask<T>(
    cluster: &Cluster,
    kind: Call,
    call: impl AsyncFn(Auth) -> Result<Response<T>, Status>,
) -> Result<T, Failure> {
    let call = &call;
    let call = |connection| async move { call(Auth::new(connection)).await.map(Response::into_inner) };
    cluster.call(kind, call).await
}

/// Prints names, one on a line.
pub fn print_names(args: &ClientArgs, answer: &impl Answer, names: &[String]) {
    print(args, answer, || {
        let lines = names.iter().map(|name| output::readable(name.as_bytes()) + "\n");
        lines.collect()
    });
}

/// The cluster and a new password. Both may read a password, and etcdctl reads the new one before that of
/// `--user`.
fn with_new_password(
    args: &ClientArgs,
    choose: impl FnOnce() -> Result<String, Failure>,
) -> Result<(Cluster, String), Failure> {
    if runs_as_etcdctl() {
        let password = choose()?;
        Ok((Cluster::new(args)?, password))
    } else {
        Ok((Cluster::new(args)?, choose()?))
    }
}

async fn add(args: UserAddArgs) -> Result<(), Failure> {
    let given = args.new_user_password.map(|password| password.0);
    let is_apart = given.is_some() || args.no_password;
    let (name, password) = match args.name.0.split_once(':') {
        Some((name, password)) if !is_apart => (name.to_owned(), Some(password.to_owned())),
        _ => (args.name.0, given),
    };
    if name.is_empty() {
        return Err(Failure::usage("the user name must not be empty"));
    }
    let (cluster, password) = with_new_password(&args.client, || match password {
        _ if args.no_password => Ok(String::new()),
        Some(password) => password::check_new(&password).map(|()| password),
        None => password::choose(&name, args.source.interactive),
    })?;
    let request = AuthUserAddRequest {
        name: name.clone(),
        password,
        options: Some(authpb::UserAddOptions {
            no_password: args.no_password,
        }),
        ..AuthUserAddRequest::default()
    };
    let call = async |mut auth: Auth| auth.user_add(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    print_done(&args.client, &answer, &format!("User {name} created"));
    Ok(())
}

async fn get(args: UserGetArgs) -> Result<(), Failure> {
    let UserArgs { name, client } = args.of;
    let cluster = Cluster::new(&client)?;
    let request = AuthUserGetRequest { name: name.clone() };
    let call = async |mut auth: Auth| auth.user_get(request.clone()).await;
    let answer = ask(&cluster, Call::Read, call).await?;
    let mut details = Vec::new();
    if args.detail {
        for role in &answer.roles {
            details.push((role, roles::permissions(&cluster, role).await?));
        }
    }
    let user = output::readable(name.as_bytes());
    let role_names: Vec<String> = answer
        .roles
        .iter()
        .map(|role| output::readable(role.as_bytes()))
        .collect();
    match client.form() {
        Form::Json if args.detail => {
            let roles: Vec<Value> = details
                .iter()
                .map(|(role, answer)| {
                    // The API's form of the permissions is kept.
                    let answer: Value = serde_json::from_slice(&json::encode(answer)).unwrap_or_default();
                    json!({ "role": role, "perm": answer.get("perm").cloned().unwrap_or(json!([])) })
                })
                .collect();
            output::print_json_line(&json!({ "user": name, "roles": roles }).to_string());
        }
        Form::Etcdctl(form) if args.detail => {
            output::print(format!("User: {user}\n").as_bytes());
            for (role, answer) in &details {
                output::print(b"\n");
                match form {
                    WriteOut::Simple => output::print(etcdctl::role(role, answer).as_bytes()),
                    _ => print(&client, answer, || roles::table(role, &answer.perm)),
                }
            }
        }
        Form::Etcdctl(WriteOut::Simple) => {
            let names: String = role_names.iter().map(|role| format!(" {role}")).collect();
            output::print(format!("User: {user}\nRoles:{names}\n").as_bytes());
        }
        _ => print(&client, &answer, || {
            let mut text = format!("User: {user}\nRoles: {}\n", role_names.join(" "));
            text = text.replace("Roles: \n", "Roles: none\n");
            for (role, answer) in &details {
                text += &format!("\n{}", roles::table(role, &answer.perm));
            }
            text
        }),
    }
    Ok(())
}

async fn list(args: ClientArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args)?;
    let call = async |mut auth: Auth| auth.user_list(AuthUserListRequest {}).await;
    let answer = ask(&cluster, Call::Read, call).await?;
    print_names(&args, &answer, &answer.users);
    Ok(())
}

async fn change_password(args: PasswdArgs) -> Result<(), Failure> {
    let name = &args.of.name;
    let choose = || password::choose(name, args.source.interactive);
    let (cluster, password) = with_new_password(&args.of.client, choose)?;
    let request = AuthUserChangePasswordRequest {
        name: name.clone(),
        password,
        ..AuthUserChangePasswordRequest::default()
    };
    let call = async |mut auth: Auth| auth.user_change_password(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    let text = format!("Password changed for {name}");
    print_as(&args.of.client, &answer, &text, "Password updated");
    Ok(())
}

async fn grant_role(args: UserRoleArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let answer = call_grant_role(&cluster, &args.name, &args.role).await?;
    let text = format!("Role {} is granted to user {}", args.role, args.name);
    print_done(&args.client, &answer, &text);
    Ok(())
}

async fn call_grant_role(
    cluster: &Cluster,
    user: &str,
    role: &str,
) -> Result<quorate_proto::etcdserverpb::AuthUserGrantRoleResponse, Failure> {
    let request = AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    let call = async |mut auth: Auth| auth.user_grant_role(request.clone()).await;
    ask(cluster, Call::Write, call).await
}

async fn revoke_role(args: UserRoleArgs) -> Result<(), Failure> {
    let cluster = Cluster::new(&args.client)?;
    let request = AuthUserRevokeRoleRequest {
        name: args.name.clone(),
        role: args.role.clone(),
    };
    let call = async |mut auth: Auth| auth.user_revoke_role(request.clone()).await;
    let answer = ask(&cluster, Call::Write, call).await?;
    let text = format!("Role {} is revoked from user {}", args.role, args.name);
    print_done(&args.client, &answer, &text);
    Ok(())
}

/// Enables authentication. As etcdctl does, this gives the user `root` the role of that name if it lacks it.
async fn enable(args: EnableArgs) -> Result<(), Failure> {
    let (creates_root, mut args) = (args.create_root, args.client);
    let password = creates_root.then(|| root_password(&mut args)).transpose()?;
    let cluster = Cluster::new(&args)?;
    if let Some(password) = password {
        let call = async |mut auth: Auth| auth.auth_status(AuthStatusRequest {}).await;
        if !ask(&cluster, Call::Read, call).await?.enabled {
            create_root(&cluster, password).await?;
        }
    }
    let call = async |mut auth: Auth| auth.auth_enable(AuthEnableRequest {}).await;
    let answer = match ask(&cluster, Call::Write, call).await {
        Err(failure) if failure.cause == Some(ServerError::RootRoleNotGranted) => {
            let request = AuthRoleAddRequest {
                name: ROOT.to_owned(),
            };
            let add = async |mut auth: Auth| auth.role_add(request.clone()).await;
            match ask(&cluster, Call::Write, add).await {
                Err(failure) if failure.cause != Some(ServerError::RoleExists) => return Err(failure),
                _ => {}
            }
            call_grant_role(&cluster, ROOT, ROOT).await?;
            ask(&cluster, Call::Write, call).await?
        }
        answer => answer?,
    };
    let text = "Authentication enabled: requests now require a user (--user)";
    print_as(&args, &answer, text, "Authentication Enabled");
    Ok(())
}

/// The password of `--user root`. It is stored in `args`, so that a prompt appears only once.
fn root_password(args: &mut ClientArgs) -> Result<String, Failure> {
    let login = &mut args.tls.login;
    match login::name_and_password(login)? {
        Some((name, password)) if name == ROOT && !password.is_empty() => {
            (login.user, login.password) = (Some(Secret(name)), Some(Secret(password.clone())));
            Ok(password)
        }
        _ => Err(Failure::usage("--create-root needs --user root and a password")),
    }
}

/// Creates the user `root`. If it exists, its password is replaced, since the caller could not log in otherwise.
async fn create_root(cluster: &Cluster, password: String) -> Result<(), Failure> {
    let request = AuthUserAddRequest {
        name: ROOT.to_owned(),
        password: password.clone(),
        ..AuthUserAddRequest::default()
    };
    let add = async |mut auth: Auth| auth.user_add(request.clone()).await;
    match ask(cluster, Call::Write, add).await {
        Err(failure) if failure.cause == Some(ServerError::UserExists) => {
            let request = AuthUserChangePasswordRequest {
                name: ROOT.to_owned(),
                password,
                ..AuthUserChangePasswordRequest::default()
            };
            let change = async |mut auth: Auth| auth.user_change_password(request.clone()).await;
            ask(cluster, Call::Write, change).await.map(drop)
        }
        added => added.map(drop),
    }
}
