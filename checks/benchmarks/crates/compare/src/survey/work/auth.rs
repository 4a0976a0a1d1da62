//! Authentication: a user who is not root, and whose role has one permission for each key of the store.

use anyhow::Result;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest,
};
use tonic::Request;

use super::kv;
use crate::survey::client::{Client, DATA, Digest};

/// The name of the user and of the role.
const USER: &str = "survey";
const PASSWORD: &str = "survey-password";

/// Writes the keys, creates the users, enables authentication, and logs in for all later requests.
pub async fn fill(client: &Client) -> Result<Digest> {
    let digest = kv::fill(client).await?;
    let mut service = AuthClient::new(client.channel());
    for name in ["root", USER] {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..AuthUserAddRequest::default()
        };
        service.user_add(user).await?;
        service.role_add(AuthRoleAddRequest { name: name.into() }).await?;
        let grant = AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        };
        service.user_grant_role(grant).await?;
    }
    for number in 0..client.size {
        let permission = Permission {
            perm_type: Type::Readwrite.into(),
            key: client.key(DATA, number),
            range_end: client.key(DATA, number + 1),
        };
        let grant = AuthRoleGrantPermissionRequest {
            name: USER.into(),
            perm: Some(permission),
        };
        service.role_grant_permission(grant).await?;
    }
    service.auth_enable(AuthEnableRequest {}).await?;
    for (name, slot) in [(USER, &client.target.token), ("root", &client.target.root_token)] {
        let token = token(client, name).await?.parse()?;
        slot.get_or_init(|| token);
    }
    Ok(digest)
}

async fn token(client: &Client, name: &str) -> Result<String> {
    let request = AuthenticateRequest {
        name: name.into(),
        password: PASSWORD.into(),
    };
    let response = AuthClient::new(client.channel()).authenticate(request).await?;
    Ok(response.into_inner().token)
}

/// Logs in again. Quorate remembers the password that it verified during the fill, whereas etcd repeats bcrypt.
pub async fn log_in(client: &Client, _: u64) -> Result<Digest> {
    Ok(Digest::of(token(client, USER).await?.is_empty()))
}

/// Adds a role with a new name, which makes both systems write their stores to disk. Quorate would otherwise
/// do so three to six seconds after the last write, and a later row would pay for it.
pub async fn force_flush(client: &Client, name: &str) -> Result<()> {
    let mut request = Request::new(AuthRoleAddRequest { name: name.into() });
    if let Some(token) = client.target.root_token.get() {
        request.metadata_mut().insert("token", token.clone());
    }
    AuthClient::new(client.channel()).role_add(request).await?;
    Ok(())
}
