//! The Auth service: users, roles and logins.

use quorate_kv::AuthChange;
use quorate_member::{Caller, Error, Reply};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;
use tonic::{Request, Response, Status};

use super::Api;
use crate::caller;
use crate::errors::status;

impl Api {
    async fn change(&self, caller: &Caller, change: Change) -> Result<Option<pb::ResponseHeader>, Status> {
        let revision = self
            .handles()
            .cluster
            .change_auth(caller, AuthChange(change))
            .await;
        Ok(self.header_at(revision.map_err(status)?))
    }

    fn with_header<T>(
        &self,
        reply: Result<Reply<T>, Error>,
    ) -> Result<(Option<pb::ResponseHeader>, T), Status> {
        let Reply { revision, value } = reply.map_err(status)?;
        Ok((self.header_at(revision), value))
    }
}

/// Implements the service. The calls listed below only pass the client's message on.
macro_rules! changes {
    ($($method:ident($request:ident) -> $response:ident: $change:ident;)*) => {
        #[tonic::async_trait]
        impl pb::auth_server::Auth for Api {
            $(async fn $method(&self, request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                let (request, caller) = caller::split(request);
                let header = self.change(&caller, Change::$change(request)).await?;
                Ok(Response::new(pb::$response { header }))
            })*

            async fn authenticate(
                &self,
                request: Request<pb::AuthenticateRequest>,
            ) -> Result<Response<pb::AuthenticateResponse>, Status> {
                let (request, caller) = caller::split(request);
                let login = self.handles().cluster.login(&caller, request.name, &request.password).await;
                let (header, token) = self.with_header(login)?;
                Ok(Response::new(pb::AuthenticateResponse { header, token }))
            }

            async fn auth_status(
                &self,
                request: Request<pb::AuthStatusRequest>,
            ) -> Result<Response<pb::AuthStatusResponse>, Status> {
                let (_, caller) = caller::split(request);
                let (header, auth) = self.with_header(self.handles().cluster.auth_status(&caller).await)?;
                Ok(Response::new(pb::AuthStatusResponse {
                    header,
                    enabled: auth.enabled,
                    auth_revision: auth.revision,
                }))
            }

            async fn user_get(
                &self,
                request: Request<pb::AuthUserGetRequest>,
            ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
                let (pb::AuthUserGetRequest { name }, caller) = caller::split(request);
                let found = self.handles().cluster.user_roles(&caller, name).await;
                let (header, roles) = self.with_header(found)?;
                Ok(Response::new(pb::AuthUserGetResponse { header, roles }))
            }

            async fn user_list(
                &self,
                request: Request<pb::AuthUserListRequest>,
            ) -> Result<Response<pb::AuthUserListResponse>, Status> {
                let (_, caller) = caller::split(request);
                let found = self.handles().cluster.list_users(&caller).await;
                let (header, users) = self.with_header(found)?;
                Ok(Response::new(pb::AuthUserListResponse { header, users }))
            }

            async fn role_get(
                &self,
                request: Request<pb::AuthRoleGetRequest>,
            ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
                let (pb::AuthRoleGetRequest { role }, caller) = caller::split(request);
                let found = self.handles().cluster.role_permissions(&caller, role).await;
                let (header, perm) = self.with_header(found)?;
                Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
            }

            async fn role_list(
                &self,
                request: Request<pb::AuthRoleListRequest>,
            ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
                let (_, caller) = caller::split(request);
                let found = self.handles().cluster.list_roles(&caller).await;
                let (header, roles) = self.with_header(found)?;
                Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
            }
        }
    };
}

changes! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse: Enable;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse: Disable;
    user_add(AuthUserAddRequest) -> AuthUserAddResponse: UserAdd;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse: UserChangePassword;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse: UserDelete;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse: UserGrantRole;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse: UserRevokeRole;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse: RoleAdd;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse: RoleDelete;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse: RoleGrantPermission;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse: RoleRevokePermission;
}
