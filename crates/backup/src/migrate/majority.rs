//! Tells whether enough new members are ready for a switch. Each opens its ports for peers when its copy is
//! ready. So a connection to such a port shows that the member is ready and that this one can reach it.

use quorate_net::Resolver;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::old::LIMIT;
use super::{Peer, Target};

/// Too few new members are ready to elect a leader.
#[derive(Debug, PartialEq, Eq)]
pub struct NoMajority {
    /// The size of the new cluster.
    pub members: usize,
    /// How many members must be ready.
    pub required: usize,
    /// The members that are not ready or not reachable, by name.
    pub absent: Vec<Peer>,
}

/// Why the new cluster could not elect a leader now; `None` if it could.
pub async fn lacking(config: &Target, resolver: &Resolver) -> Option<NoMajority> {
    let mut asked = JoinSet::new();
    for (id, member) in config.members.clone() {
        if id != config.id {
            let resolver = resolver.clone();
            asked.spawn(async move { (!is_ready(&member, &resolver).await).then_some(member) });
        }
    }
    let mut absent: Vec<Peer> = asked.join_all().await.into_iter().flatten().collect();
    absent.sort_by(|a, b| a.name.cmp(&b.name));
    let (members, required) = (config.members.len(), config.members.len() / 2 + 1);
    (members - absent.len() < required).then_some(NoMajority {
        members,
        required,
        absent,
    })
}

async fn is_ready(member: &Peer, resolver: &Resolver) -> bool {
    for url in &member.urls {
        let is_open = match url.split_once("://") {
            Some(("unix" | "unixs", path)) => {
                matches!(timeout(LIMIT, UnixStream::connect(path)).await, Ok(Ok(_)))
            }
            Some((_, authority)) => resolver.connect_within(authority, LIMIT).await.is_ok(),
            None => false,
        };
        if is_open {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use quorate::NodeId;

    use super::*;

    #[tokio::test]
    async fn a_majority_must_have_open_ports() {
        let port = || TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut ports = [port(), port(), port()].map(Some);
        let members = ports.iter().flatten().zip(1..).map(|(port, id)| {
            let name = format!("n{id}");
            let urls = vec![format!("http://{}", port.local_addr().expect("an address"))];
            (NodeId(id), Peer { name, urls })
        });
        let config = Target {
            id: NodeId(1),
            cluster: 7,
            members: members.collect(),
            data_dir: "data".into(),
            quota: None,
        };
        assert_eq!(lacking(&config, &Resolver::default()).await, None);
        ports[1] = None;
        assert_eq!(lacking(&config, &Resolver::default()).await, None);
        ports[2] = None;
        let why = lacking(&config, &Resolver::default()).await.expect("no majority");
        assert_eq!((why.members, why.required), (3, 2));
        assert_eq!(why.absent, [2, 3].map(|id| config.members[&NodeId(id)].clone()));
    }
}
