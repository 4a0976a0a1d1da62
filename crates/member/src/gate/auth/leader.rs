//! The leader's check of the `root` role. Membership changes and alarms are not authorized when they are applied, so
//! the member that receives such a request must not rely on its own copy of the users, which may lag.

use bytes::Bytes;
use quorate_kv::Requester;

use crate::Error;
use crate::gate::Gate;
use crate::gate::permit::Permit;
use crate::store::peer_requests::{self, Refusal, Request, on_leader};

impl Permit<'_> {
    /// Checks the `root` role against the cluster's current users, first here and then on the leader.
    pub async fn confirm_root(&self) -> Result<(), Error> {
        self.store().sync().await?;
        let who = self.requester().await?;
        self.gate.auth.state().check_root(who.as_ref())?;
        self.gate.ask_leader_about(who.map(|who| who.user)).await
    }
}

impl Gate {
    async fn ask_leader_about(&self, user: Option<String>) -> Result<(), Error> {
        let request = &Request::CheckRoot(user.clone());
        let ask = |leader| async move {
            match peer_requests::send::<Bytes>(&self.store, leader, request).await {
                // The leader takes no requests now. This member's linearizable check stands.
                Ok(_) | Err(Refusal::NotTaken) => Ok(()),
                Err(refusal) => Err(refusal),
            }
        };
        match on_leader(&self.store, || check_root(self, user.clone()), ask).await {
            // The change itself has not been sent.
            Err(Error::OutcomeUnknown(reason)) => Err(Error::NotExecuted(reason)),
            checked => checked,
        }
    }
}

/// The leader's part.
pub(crate) async fn check_root(gate: &Gate, user: Option<String>) -> Result<(), Refusal> {
    // The check does not use the revision.
    let who = user.map(|user| Requester { user, revision: 0 });
    let check = || Ok(gate.auth.state().check_root(who.as_ref())?);
    gate.ready().await.map_err(Refusal::Failed)?;
    // It catches up only before a refusal: another member must be able to remove a leader whose store is stalled.
    if check().is_err() {
        gate.store.sync().await.map_err(Refusal::Failed)?;
    }
    check().map_err(Refusal::Failed)
}

#[cfg(test)]
mod tests {
    use quorate_kv::AuthChange;
    use quorate_proto::etcdserverpb as pb;
    use quorate_proto::quoratepb::auth_command::Change;

    use super::super::tests::with_members;
    use crate::Caller;

    /// This skips the asking member's own check, as if its copy of the users were wrong.
    #[tokio::test]
    async fn the_leader_refuses_a_caller_whom_another_member_took_for_root() {
        with_members(2, async |members| {
            let user = |name: &str| {
                Change::UserAdd(pb::AuthUserAddRequest {
                    name: name.into(),
                    options: Some(quorate_proto::authpb::UserAddOptions { no_password: true }),
                    ..Default::default()
                })
            };
            let (root, role) = ("root".into(), "root".into());
            let grant = Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root, role });
            for change in [
                user("root"),
                user("ann"),
                grant,
                Change::Enable(Default::default()),
            ] {
                let anonymous = Caller::default();
                members[0]
                    .cluster
                    .change_auth(&anonymous, AuthChange(change))
                    .await
                    .unwrap();
            }
            for member in members {
                member.sync().await.unwrap();
            }
            for member in members {
                let refusal = async |user: Option<&str>| {
                    let checked = member.gate.ask_leader_about(user.map(str::to_owned)).await;
                    checked.err().map(|error| error.to_string())
                };
                assert_eq!(refusal(None).await.unwrap(), "etcdserver: user name is empty");
                assert_eq!(
                    refusal(Some("ann")).await.unwrap(),
                    "etcdserver: permission denied"
                );
                assert_eq!(refusal(Some("root")).await, None);
            }
        })
        .await;
    }
}
