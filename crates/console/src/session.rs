//! The calls about the caller, and about users and roles.

use quorate_admin::Done;
use quorate_admin::session::{
    Login, LoginRequest, LogoutRequest, Name, NameRequest, Session, SessionRequest, Users, UsersRequest,
};

use crate::{Context, Error};

pub(crate) async fn session(ctx: &Context, _: SessionRequest) -> Result<Session, Error> {
    let identity = ctx.handles().cluster.identify(&ctx.caller).await?;
    Ok(Session {
        member: ctx.handles().name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        has_leader: ctx.handles().leader().is_some(),
        auth_enabled: identity.auth_enabled,
        user: identity.user,
        is_root: identity.is_root,
    })
}

pub(crate) async fn login(ctx: &Context, request: LoginRequest) -> Result<Login, Error> {
    let LoginRequest { user, password } = request;
    let token = ctx
        .handles()
        .cluster
        .login_operator(&ctx.caller, user, &password)
        .await?;
    Ok(Login { token })
}

pub(crate) async fn logout(ctx: &Context, request: LogoutRequest) -> Result<Done, Error> {
    if request.token.is_empty() {
        return Err(Error::Invalid("the field token is required".into()));
    }
    ctx.handles().cluster.logout(&ctx.caller, &request.token).await?;
    Ok(Done {})
}

pub(crate) async fn users(ctx: &Context, _: UsersRequest) -> Result<Users, Error> {
    Ok(ctx.handles().cluster.users_and_roles(&ctx.root().await?))
}

pub(crate) async fn name(ctx: &Context, _: NameRequest) -> Result<Name, Error> {
    let identity = ctx.handles().cluster.identify(&ctx.caller).await?;
    if identity.auth_enabled && identity.user.is_none() {
        return Err(quorate_member::Error::from(quorate_kv::AuthError::UserEmpty).into());
    }
    let token = ctx
        .console
        .environment
        .cluster_token()
        .filter(|token| !["", "etcd-cluster"].contains(token));
    let name = token.map_or_else(|| format!("{:x}", ctx.handles().cluster_id()), str::to_owned);
    Ok(Name { name })
}
