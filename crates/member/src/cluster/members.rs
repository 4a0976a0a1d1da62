//! The members of the cluster and how clients reach them. Members, names and peer addresses are in the
//! replicated membership. Each member publishes its own attributes there once it runs, as in etcd: its name
//! and its client URLs. So every list shows them, even those of members that are down.
//!
//! Publishing needs a feature level that the cluster may not have yet. So the servers also exchange their
//! attributes directly, and keep them in memory for members that have not published theirs.
//! [`crate::cluster::changes`] changes the membership.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate::{ChangeError, ChangeRefusal, Member, MemberChange, Membership};
use quorate_base::NodeId;
use quorate_proto::etcdserverpb as pb;

use super::changes;
use crate::Cluster;
use crate::error::Error;
use crate::store::member::is_learner;
use crate::store::peer_requests::{self, Request};
use crate::urls::peer_url;

/// How often members with unknown client URLs are asked again.
const RETRY: Duration = Duration::from_secs(1);
/// How often all other members are asked, since their URLs may have changed.
const REFRESH: Duration = Duration::from_secs(30);

/// A member as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its ID.
    pub id: NodeId,
    /// Its name. Empty until it has been started.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// Whether it is a learner that waits for an explicit promotion.
    pub is_learner: bool,
}

impl Cluster {
    /// The members as known here. Clients get them from [`list_members`](Cluster::list_members).
    pub(crate) fn members_unchecked(&self) -> Vec<MemberInfo> {
        self.members_of(&self.member.membership())
    }

    /// The members of a membership, ordered by ID.
    pub(crate) fn members_of(&self, membership: &Membership) -> Vec<MemberInfo> {
        let listed = self.state.attributes.list(membership).into_iter();
        let info = |member: pb::Member| MemberInfo {
            id: NodeId(member.id),
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        };
        listed.map(info).collect()
    }
}

/// The attributes of this member, and those that other members sent.
#[derive(Debug)]
pub(crate) struct MemberAttributes {
    own: pb::Member,
    received: Mutex<BTreeMap<NodeId, pb::Member>>,
}

impl MemberAttributes {
    /// Knows this member's attributes only.
    pub fn new(id: NodeId, name: &str, client_urls: Vec<String>) -> MemberAttributes {
        MemberAttributes {
            own: pb::Member {
                id: id.0,
                name: name.to_owned(),
                client_ur_ls: client_urls,
                ..Default::default()
            },
            received: Mutex::default(),
        }
    }

    /// All members by id, as clients see them. Attributes that the replicated membership lacks are taken from
    /// what the members sent.
    pub fn list(&self, membership: &Membership) -> Vec<pb::Member> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let listed = membership.members.iter().map(|(id, member)| {
            let attributes = match id.0 == self.own.id {
                true => Some(&self.own),
                false => received.get(id),
            };
            let mut listed = from_membership(*id, member);
            listed.is_learner = is_learner(membership, *id);
            if let Some(attributes) = attributes {
                listed.name = or(listed.name, &attributes.name);
                // An older release sends its peer URLs. The membership that it was founded with lacks them.
                listed.peer_ur_ls = or_all(listed.peer_ur_ls, &attributes.peer_ur_ls);
                listed.client_ur_ls = or_all(listed.client_ur_ls, &attributes.client_ur_ls);
            }
            listed
        });
        listed.collect()
    }

    /// This member, as the other members are told.
    fn own(&self, membership: &Membership) -> pb::Member {
        let id = NodeId(self.own.id);
        let known = membership.members.get(&id).cloned().unwrap_or_default();
        pb::Member {
            peer_ur_ls: from_membership(id, &known).peer_ur_ls,
            ..self.own.clone()
        }
    }

    /// Keeps the attributes that a member sent.
    pub fn insert(&self, from: NodeId, member: pb::Member) {
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        received.insert(from, member);
    }

    /// The members without known client URLs.
    fn without_client_urls(&self, membership: &Membership) -> Vec<NodeId> {
        let listed = self.list(membership).into_iter();
        listed
            .filter(|member| member.client_ur_ls.is_empty())
            .map(|member| NodeId(member.id))
            .collect()
    }
}

fn or(text: String, other: &str) -> String {
    match text.is_empty() {
        true => other.to_owned(),
        false => text,
    }
}

fn or_all(urls: Vec<String>, others: &[String]) -> Vec<String> {
    match urls.is_empty() {
        true => others.to_vec(),
        false => urls,
    }
}

/// A member as the replicated membership describes it.
fn from_membership(id: NodeId, member: &Member) -> pb::Member {
    // A later release may have written something that cannot be decoded. Then the client URLs are unknown.
    let extra = <pb::Member as Message>::decode(member.extra.clone()).unwrap_or_default();
    pb::Member {
        id: id.0,
        name: member.name.clone(),
        peer_ur_ls: member.addresses.iter().map(|at| peer_url(at)).collect(),
        client_ur_ls: extra.client_ur_ls,
        is_learner: false,
    }
}

/// The membership's `extra` field for a member with these client URLs.
fn extra(client_urls: &[String]) -> Bytes {
    let message = pb::Member {
        client_ur_ls: client_urls.to_vec(),
        ..Default::default()
    };
    message.encode_to_vec().into()
}

/// Writes this member's attributes into the replicated membership whenever they differ from what is there.
pub(crate) async fn publish(cluster: Arc<Cluster>) {
    let mut status = cluster.member.status.clone();
    loop {
        let (now, stopping) = {
            let status = status.borrow_and_update();
            (status.membership.clone(), status.stopping)
        };
        if stopping {
            return;
        }
        let published = match correction(&cluster, &now) {
            Some(_) => describe(&cluster).await,
            None => Ok(()),
        };
        match published {
            // A change of the membership wakes this task. That includes a rise of the feature level, which is
            // part of it.
            Ok(()) => {
                if status.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "this member's name and client URLs are not in the membership yet");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// The right description of this member, if the membership has another.
fn correction(cluster: &Cluster, now: &Membership) -> Option<Member> {
    let own = &cluster.state.attributes.own;
    let listed = now.members.get(&cluster.member.config.id)?;
    let wanted = Member {
        name: own.name.clone(),
        extra: extra(&own.client_ur_ls),
        ..listed.clone()
    };
    (wanted != *listed).then_some(wanted)
}

/// Corrects this member's description in the membership. The change replaces the whole description, peer URLs
/// included. So it must start from a linearizable read: the peer URLs may have just been changed, and this
/// member may not know it yet.
async fn describe(cluster: &Cluster) -> Result<(), Error> {
    let now = changes::current(cluster).await?;
    let Some(member) = correction(cluster, &now) else {
        return Ok(());
    };
    let id = cluster.member.config.id;
    let change = vec![MemberChange::Describe { id, member }];
    match cluster.node().change_membership(change, false).await {
        Ok(_) | Err(ChangeError::NotDone(ChangeRefusal::Nothing | ChangeRefusal::Level)) => Ok(()),
        Err(error) => Err(changes::of_change(error)),
    }
}

/// Exchanges attributes with the other members until the server ends: at once with those that become
/// reachable, and with all now and then.
pub(crate) async fn exchange_attributes(cluster: Arc<Cluster>) {
    let mut status = cluster.member.status.clone();
    let others = |cluster: &Cluster| -> Vec<NodeId> {
        let membership = cluster.member.membership();
        let ids = membership.members.keys().copied();
        ids.filter(|id| *id != cluster.member.config.id).collect()
    };
    let mut peers = others(&cluster);
    let mut refreshed = tokio::time::Instant::now();
    loop {
        for id in peers {
            let request = Request::Attributes(cluster.state.attributes.own(&cluster.member.membership()));
            if let Ok(member) = peer_requests::send::<pb::Member>(cluster.own_store(), id, &request).await {
                cluster.state.attributes.insert(id, member);
            }
        }
        // A new connection wakes this task. The pause keeps it from being busy when a connection comes and
        // goes.
        tokio::time::sleep(RETRY).await;
        let wait = match cluster
            .state
            .attributes
            .without_client_urls(&cluster.member.membership())
            .is_empty()
        {
            true => REFRESH,
            false => RETRY,
        };
        if let Ok(Err(_)) = tokio::time::timeout(wait, status.changed()).await {
            return;
        }
        if status.borrow_and_update().stopping {
            return;
        }
        peers = if refreshed.elapsed() >= REFRESH {
            refreshed = tokio::time::Instant::now();
            others(&cluster)
        } else {
            cluster
                .state
                .attributes
                .without_client_urls(&cluster.member.membership())
        };
    }
}

/// Keeps another member's attributes and responds with this member's.
pub(crate) fn on_attributes(cluster: &Cluster, from: NodeId, member: pb::Member) -> pb::Member {
    cluster.state.attributes.insert(from, member);
    cluster.state.attributes.own(&cluster.member.membership())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::Promote;

    fn membership() -> Membership {
        let mut all = Membership::default();
        for (id, name, urls) in [(1, "one", vec!["http://c:1".to_owned()]), (2, "", Vec::new())] {
            let member = Member {
                name: name.into(),
                addresses: vec![format!("p:{id}")],
                extra: extra(&urls),
            };
            all.members.insert(NodeId(id), member);
            all.voters.insert(NodeId(id));
        }
        all
    }

    #[test]
    fn the_list_completes_the_membership_with_exchanged_attributes() {
        let attributes = MemberAttributes::new(NodeId(1), "one", vec!["http://new:1".into()]);
        let mut membership = membership();
        let listed = attributes.list(&membership);
        assert_eq!((listed.len(), listed[0].name.as_str()), (2, "one"));
        assert_eq!(
            listed[0].client_ur_ls,
            ["http://c:1"],
            "what is replicated counts, here as on the other members"
        );
        assert_eq!(listed[0].peer_ur_ls, ["http://p:1"]);
        assert!(listed[1].name.is_empty() && listed[1].client_ur_ls.is_empty());
        assert_eq!(attributes.without_client_urls(&membership), [NodeId(2)]);

        let two = MemberAttributes::new(NodeId(2), "two", vec!["http://c:2".into()]);
        attributes.insert(NodeId(2), two.own(&membership));
        attributes.insert(NodeId(3), pb::Member::default());
        let listed = attributes.list(&membership);
        assert_eq!(listed.len(), 2, "who is no member is not listed");
        assert_eq!(
            (listed[1].name.as_str(), &listed[1].client_ur_ls[..]),
            ("two", &["http://c:2".to_owned()][..])
        );
        assert!(attributes.without_client_urls(&membership).is_empty());

        membership.voters.remove(&NodeId(2));
        membership.learners.insert(NodeId(2), Promote::WhenCaughtUp);
        assert!(
            !attributes.list(&membership)[1].is_learner,
            "it was added as a voter"
        );
        membership.learners.insert(NodeId(2), Promote::Never);
        assert!(attributes.list(&membership)[1].is_learner);
    }

    #[test]
    fn a_member_with_attributes_of_a_later_release_is_listed() {
        let member = Member {
            extra: Bytes::from_static(b"\xff\xff"),
            ..Member::new("n", "p:1")
        };
        assert_eq!(from_membership(NodeId(1), &member).name, "n");
    }
}
