//! Finds out which member a new node is. A node that was added to a running cluster knows the others'
//! addresses and its own, and asks them for its id. Asking changes nothing. [`start`](crate::start) then
//! starts the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_env::JoinSet;
use quorate_net::{TcpTransport, Transport};
use quorate_node::handshake::{FEATURE_LEVEL, Welcome};
use thiserror::Error;
use tokio::time::timeout;

use crate::host::peer::inquire::inquire;
use crate::membership::{Member, Membership};

/// How long the other members may take to answer once one has named this node's id.
const OTHERS: Duration = Duration::from_millis(if cfg!(test) { 10_000 } else { 500 });

/// What a new member has to know of the cluster. The fields go into [`Config`](crate::Config).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster.
    pub cluster: u64,
    /// The id of this node.
    pub id: NodeId,
    /// All members, this one included.
    pub members: BTreeMap<NodeId, Member>,
}

/// Why a node cannot join.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JoinError {
    /// No member has answered. For each address, the reason.
    #[error("no member of the cluster responded: {}", listed(.0))]
    Unreachable(Vec<(String, String)>),
    /// The cluster has no member with this node's addresses.
    #[error(
        "cluster {cluster:x} has no member with the peer address {}: add it first, or correct its peer \
         addresses. The members are {members}",
        .own.join(" or ")
    )]
    NotMember {
        /// The cluster.
        cluster: u64,
        /// This node's addresses.
        own: Vec<String>,
        /// The cluster's members with their addresses, as a text.
        members: String,
    },
    /// The cluster has several members with this node's addresses.
    #[error("several members have this node's peer addresses: {}. Correct their addresses first", ids(.0))]
    Ambiguous(Vec<NodeId>),
    /// The member votes, so it has run before.
    #[error(
        "member {:x} is already a voter in this cluster and cannot join again: start it with its existing \
         data directory. If its data is lost, remove the member from the cluster and add it as a new \
         member with a new ID", .0.0
    )]
    Votes(NodeId),
}

fn listed(tried: &[(String, String)]) -> String {
    let tried: Vec<String> = tried
        .iter()
        .map(|(address, why)| format!("{address} ({why})"))
        .collect();
    match tried.is_empty() {
        true => "no other address is known".to_owned(),
        false => tried.join(", "),
    }
}

fn ids(ids: &[NodeId]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{:x}", id.0)).collect();
    ids.join(", ")
}

/// Asks the members of a running cluster which of them has one of the addresses `own`. `addresses` are the
/// `host:port` of the others' peer listeners. All are asked at once, which takes a few seconds at most.
///
/// Call this once, before the first start. Later starts take everything from the data directory, see
/// [`Builder::resume`](crate::Builder::resume).
///
/// # Errors
/// If no member answers, or if none lists this node as a member that may start with an empty directory.
pub async fn join(addresses: &[String], own: &[String]) -> Result<Joined, JoinError> {
    // The transport takes a silent member for dead after this time. The question has a time limit of its own.
    let plain =
        TcpTransport::new(Vec::new(), Duration::from_secs(3)).expect("without listeners nothing can fail");
    join_over(Arc::new(plain), addresses, own).await
}

/// Like [`join`], over the application's transport.
///
/// # Errors
/// As [`join`].
pub async fn join_over(
    transport: Arc<dyn Transport>,
    addresses: &[String],
    own: &[String],
) -> Result<Joined, JoinError> {
    let mut asking = JoinSet::new();
    for address in addresses.iter().filter(|address| !is_among(address, own)) {
        let (transport, address, own) = (transport.clone(), address.clone(), own.to_vec());
        asking.spawn(async move {
            let answer = inquire(&*transport, &address, FEATURE_LEVEL, own).await;
            (address, answer)
        });
    }
    let (mut found, mut removed) = (Vec::new(), BTreeSet::<NodeId>::new());
    let (mut refusal, mut tried) = (None, Vec::new());
    loop {
        let asked = match found.is_empty() {
            true => asking.join_next().await,
            false => timeout(OTHERS, asking.join_next()).await.unwrap_or(None),
        };
        let Some(asked) = asked else { break };
        match asked.expect("asking does not panic") {
            // A member that lags behind may not list this node yet, or may still list a former member at its
            // address. So any answer that lets this node join decides, unless another one knows better.
            (_, Ok(welcome)) => {
                removed.extend(&welcome.config.removed);
                match find_member(&welcome, own) {
                    Ok(joined) => found.push(joined),
                    // `Votes` tells the operator more than any other refusal, so it stays.
                    Err(_) if matches!(refusal, Some(JoinError::Votes(_))) => {}
                    Err(error) => refusal = Some(error),
                }
            }
            (address, Err(why)) => tried.push((address, why)),
        }
    }
    if let Some(joined) = found.into_iter().find(|joined| !removed.contains(&joined.id)) {
        return Ok(joined);
    }
    tried.sort();
    Err(refusal.unwrap_or(JoinError::Unreachable(tried)))
}

/// Finds the member with one of the addresses `own`.
fn find_member(welcome: &Welcome, own: &[String]) -> Result<Joined, JoinError> {
    let membership = Membership::of(&welcome.config);
    let cluster = welcome.cluster;
    let is_me = |member: &Member| member.addresses.iter().any(|address| is_among(address, own));
    let members = membership.members.iter();
    let me: Vec<NodeId> = members
        .filter(|(_, member)| is_me(member))
        .map(|(id, _)| *id)
        .collect();
    match me[..] {
        [] => Err(JoinError::NotMember {
            cluster,
            own: own.to_vec(),
            members: describe(&membership),
        }),
        [id] if membership.is_voter(id) => Err(JoinError::Votes(id)),
        [id] => Ok(Joined {
            cluster,
            id,
            members: membership.members,
        }),
        _ => Err(JoinError::Ambiguous(me)),
    }
}

/// Host names are case-insensitive.
fn is_among(address: &str, own: &[String]) -> bool {
    own.iter().any(|own| own.eq_ignore_ascii_case(address))
}

fn describe(membership: &Membership) -> String {
    let mut said = String::new();
    for (id, member) in &membership.members {
        let separator = if said.is_empty() { "" } else { ", " };
        let _ = write!(said, "{separator}{:x}", id.0);
        let addresses = member.addresses.join(" ");
        let _ = match member.name.as_str() {
            "" => write!(said, " at {addresses}"),
            name => write!(said, " ({name}) at {addresses}"),
        };
    }
    said
}

#[cfg(test)]
mod tests {
    use quorate_node::handshake::Answer;
    use quorate_raft::{self as raft, Change, Promote};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    fn welcome() -> Welcome {
        let mut config = raft::Membership::of([NodeId(1), NodeId(2)]);
        config
            .about
            .insert(NodeId(1), Member::new("one", "h1:1").encode());
        config
            .about
            .insert(NodeId(2), Member::new("two", "h2:1").encode());
        let added = Change::AddLearner {
            id: NodeId(3),
            promote: Promote::WhenCaughtUp,
            about: Member::from("h3:1").encode(),
        };
        Welcome {
            cluster: 7,
            member: NodeId(1),
            config: config.after(&[added]).unwrap(),
        }
    }

    fn judged(own: &[&str]) -> Result<Joined, JoinError> {
        let own: Vec<String> = own.iter().map(|own| (*own).to_owned()).collect();
        find_member(&welcome(), &own)
    }

    #[test]
    fn an_added_member_finds_its_id_by_its_address() {
        let joined = judged(&["elsewhere:1", "H3:1"]).unwrap();
        assert_eq!((joined.cluster, joined.id), (7, NodeId(3)));
        assert_eq!(joined.members[&NodeId(2)], Member::new("two", "h2:1"));
    }

    #[test]
    fn the_error_says_why_a_node_cannot_join() {
        let stranger = judged(&["h4:1"]).unwrap_err().to_string();
        for part in ["h4:1", "add it first", ". The members are 1 (one) at h1:1"] {
            assert!(stranger.contains(part), "{stranger}");
        }
        assert_eq!(judged(&["h2:1"]), Err(JoinError::Votes(NodeId(2))));
        let both = judged(&["h2:1", "h3:1"]);
        assert_eq!(both, Err(JoinError::Ambiguous(vec![NodeId(2), NodeId(3)])));
    }

    /// A listener that gives this answer to one inquiry, after `turn`. The task ends when the asker hangs up.
    async fn member(answer: Welcome, turn: impl Future + Send + 'static) -> (String, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move {
            let (mut asker, _) = listener.accept().await.unwrap();
            turn.await;
            asker.write_all(&Answer::Welcome(answer).encode()).await.unwrap();
            asker.read_to_end(&mut Vec::new()).await.unwrap();
        });
        (address, task)
    }

    #[tokio::test]
    async fn a_member_that_lags_behind_does_not_decide() {
        let mut before = welcome();
        let former = Member::new("former", "h3:1").encode();
        before.config = raft::Membership::of([NodeId(1), NodeId(2), NodeId(4)]);
        before.config.about.insert(NodeId(4), former);
        let (behind, answered) = member(before, async {}).await;
        let (current, _) = member(welcome(), answered).await;
        let joined = join(&[behind, current], &["h3:1".to_owned()]).await;
        assert_eq!(joined.map(|joined| joined.id), Ok(NodeId(3)));
    }

    #[tokio::test]
    async fn the_id_of_a_former_learner_is_not_taken() {
        let mut before = welcome();
        let former = before.config.about.remove(&NodeId(3)).unwrap();
        before.config.learners.clear();
        before.config.learners.insert(NodeId(4), Promote::Never);
        before.config.about.insert(NodeId(4), former);
        let mut now = welcome();
        now.config.removed.insert(NodeId(4));
        let (behind, answered) = member(before, async {}).await;
        let (current, _) = member(now, answered).await;
        let joined = join(&[behind, current], &["h3:1".to_owned()]).await;
        assert_eq!(joined.map(|joined| joined.id), Ok(NodeId(3)));
    }

    #[tokio::test]
    async fn every_address_that_was_tried_is_named() {
        // Nothing listens there: this test had these ports a moment ago.
        let closed = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap().to_string()
        };
        let (a, b, own) = (closed(), closed(), "127.0.0.1:1".to_owned());
        let error = join(&[a.clone(), b.clone(), own.clone()], &[own])
            .await
            .unwrap_err();
        let said = error.to_string();
        assert!(said.contains(&a) && said.contains(&b), "{said}");
        assert!(!said.contains("127.0.0.1:1 "), "it does not ask itself: {said}");
    }
}
