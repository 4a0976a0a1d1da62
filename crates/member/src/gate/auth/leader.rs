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
                // The leader has an earlier version, or takes no requests now. This member's linearizable check stands.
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
    use std::collections::BTreeMap;
    use std::net::TcpListener;

    use quorate::{Member, NodeId};
    use quorate_kv::AuthChange;
    use quorate_proto::etcdserverpb as pb;
    use quorate_proto::quoratepb::auth_command::Change;

    use crate::Options;
    use crate::{Caller, Handles};

    /// This skips the asking member's own check, as if its copy of the users were wrong.
    #[tokio::test]
    async fn the_leader_refuses_a_caller_whom_another_member_took_for_root() {
        let dir = std::env::temp_dir().join(format!("quorate-leader-check-{}", std::process::id()));
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = free.map(|port| port.local_addr().unwrap());
        let member = |(id, at): (u64, &std::net::SocketAddr)| (NodeId(id), Member::new("", at.to_string()));
        let members: BTreeMap<_, _> = (1..).zip(&addresses).map(member).collect();
        let mut started = Vec::new();
        for (id, address) in (1..).zip(addresses) {
            let name = format!("n{id}");
            let mut node = quorate::Config::new(NodeId(id), 1, &name, members.clone(), dir.join(&name));
            node.listen_peers = vec![address];
            node.timeout *= 20;
            started.push(Handles::start(node, Options::default()).await.unwrap());
        }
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
            started[0]
                .0
                .cluster
                .change_auth(&anonymous, AuthChange(change))
                .await
                .unwrap();
        }
        for (member, _) in &started {
            member.sync().await.unwrap();
        }
        for (member, _) in &started {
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
        for (member, running) in started {
            member.node().shutdown().await;
            running.join().await.unwrap();
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
