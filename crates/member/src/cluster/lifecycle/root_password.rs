//! Enables authentication before a member serves, so that a new or restored cluster is never open.

use std::time::Duration;

use quorate_kv::Command;
use quorate_kv::auth::{AuthChange, ROOT};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;

use crate::gate::auth::USERS_LEVEL;
use crate::gate::auth::root_password::RootPassword;
use crate::{Cluster, Error};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A failure is logged once in this many attempts. The first ones are usually a race with another member.
const ATTEMPTS_PER_WARNING: u32 = 20;

/// The configured password, as long as authentication is off.
pub(super) fn pending(cluster: &Cluster) -> Option<&RootPassword> {
    let password = cluster.options.auth.root_password.as_ref();
    password.filter(|_| !cluster.gate.auth.is_enabled())
}

/// Completes when no password is [pending].
pub(super) async fn enable_authentication(cluster: &Cluster) {
    let mut failures = 0;
    while let Some(password) = pending(cluster) {
        if let Err(error) = Box::pin(try_enable(cluster, password)).await {
            failures += 1;
            if failures % ATTEMPTS_PER_WARNING == 0 {
                tracing::warn!(%error, "cannot enable authentication: this member serves only its own health");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Every step may be repeated, also by other members at the same time.
async fn try_enable(cluster: &Cluster, password: &RootPassword) -> Result<(), Error> {
    cluster.member.check_level(USERS_LEVEL)?;
    let hashed_password = cluster.gate.auth.passwords.hash(password.0.clone()).await?;
    let (auth, root) = (cluster.gate.auth.state(), || ROOT.to_owned());
    let user = if auth.users().contains_key(ROOT) {
        Change::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name: root(),
            hashed_password,
            ..Default::default()
        })
    } else {
        Change::UserAdd(pb::AuthUserAddRequest {
            name: root(),
            hashed_password,
            ..Default::default()
        })
    };
    let role = Change::RoleAdd(pb::AuthRoleAddRequest { name: root() });
    let grant = Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
        user: root(),
        role: root(),
    });
    let role = auth.role(ROOT).is_err().then_some(role);
    let enable = Change::Enable(pb::AuthEnableRequest {});
    for change in [Some(user), role, Some(grant), Some(enable)]
        .into_iter()
        .flatten()
    {
        // Without a requester, a late change is denied instead of replacing a password that is already in use.
        let command = Command::Auth(AuthChange(change)).encode_from(None);
        cluster.own_store().propose(command).await?;
    }
    tracing::info!("enabled authentication with the configured root password");
    cluster.sync().await
}
