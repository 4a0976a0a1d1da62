//! Why a listener refuses a dialler, in words that say what to do about it, and the rules that need no memory
//! of the dialler.

use std::collections::BTreeSet;

use quorate_base::{GroupId, Index, NodeId, Term};
use quorate_marks::reached;
use thiserror::Error;

use super::{Hello, PROTOCOL, Verdict};

/// Why a listener refuses a dialler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The dialler does not speak the protocol between members, or its greeting is damaged.
    #[error("the other side does not speak Quorate's peer protocol")]
    NotAPeer,
    /// The two programs speak different protocols.
    #[error(
        "the peer speaks protocol version {theirs}, this node speaks {PROTOCOL}: {}", protocol_remedy(.theirs)
    )]
    Protocol {
        /// The dialler's version.
        theirs: u32,
    },
    /// The greeting is for a Raft group that the listener's process does not have.
    #[error("the peer asks for group {:016x}, which this process does not have", .0.0)]
    Group(GroupId),
    /// The two belong to different clusters.
    #[error(
        "the peer belongs to cluster {theirs:x}, this node to {ours:x}: check both sides' initial cluster, token, and how their data directories were made"
    )]
    WrongCluster {
        /// The listener's.
        ours: u64,
        /// The dialler's.
        theirs: u64,
    },
    /// The dialler means to reach another member.
    #[error("the peer means to reach member {:x}, but this is {:x}: check the peer URLs", .meant.0, .ours.0)]
    WrongMember {
        /// The listener.
        ours: NodeId,
        /// Whom the dialler meant.
        meant: NodeId,
    },
    /// The dialler claims the listener's id, or the id 0, which no member has.
    #[error("the peer calls itself {:x}, which it cannot be", .named.0)]
    Impostor {
        /// The name it gives.
        named: NodeId,
    },
    /// The dialler shows the certificate of a client.
    #[error(
        "this is the certificate of a client: it names no host, and is not good for servers (`serverAuth`). A member needs one that is valid \
         for the host in its peer address, as `quorate cert add DIR --member NAME=HOST` makes it"
    )]
    ClientCertificate,
    /// The dialler shows the certificate of another member.
    #[error(
        "this is the certificate of member {:x}, and the peer says that it is member {:x}: give that member a certificate for its own \
         host. If it has taken over the address of the other one, start this node with its new peer address", .owner.0, .id.0
    )]
    OtherCertificate {
        /// The dialler.
        id: NodeId,
        /// The member that is reached at the certificate's hosts.
        owner: NodeId,
    },
    /// The greeting names a kind of connection that the listener does not know.
    #[error("this kind of connection is not known here")]
    Lane,
    /// The cluster uses features that the dialler does not know.
    #[error(
        "the cluster uses features of level {level}, the peer knows {theirs}: start it with the release that the others run"
    )]
    Features {
        /// The dialler's.
        theirs: u32,
        /// The cluster's.
        level: u32,
    },
    /// Lease reads are safe only if all members agree on them.
    #[error(
        "lease reads must be on with the same election timeout on all members, or off on all (the peer: {}, this node: {})",
        leases(.theirs), leases(.ours)
    )]
    Leases {
        /// The listener's.
        ours: Option<u32>,
        /// The dialler's.
        theirs: Option<u32>,
    },
    /// The listener remembers more peers than any cluster has.
    #[error("too many different members have shown up here")]
    Crowded,
    /// The listener does not know the membership itself yet.
    #[error("this node has not joined the cluster itself yet: ask another member")]
    NotJoined,
    /// The listener could not record what it has seen of the dialler.
    #[error("what the peer shows cannot be recorded here at the moment")]
    NotRecorded,
    /// The dialler was removed from the cluster.
    #[error(
        "member {:x} was removed from this cluster and cannot come back under this id: to let this machine join again, empty its data \
         directory and add it as a new member", .id.0
    )]
    Removed {
        /// The dialler.
        id: NodeId,
    },
    /// The dialler's cluster was founded by other members than the listener's.
    #[error(
        "member {:x} founded its cluster with other members than this one was founded with. Those are two clusters, although they have one \
         number, and nothing that one has acknowledged is in the other. To bring the member into this cluster, empty its data directory, add it \
         here (`change_membership`) and let it `join`: a longer list of members at the start does not do that. To found a cluster anew, give \
         all its members the same list, empty data directories, and a number that was never used", .id.0
    )]
    Founding {
        /// The dialler.
        id: NodeId,
        /// The listener's cluster has had a leader, and the dialler's has not.
        late: bool,
    },
    /// The listener knows another data directory under this id.
    #[error(
        "member {:x} is known here with another data directory (incarnation {known:016x}, now {shown:016x}): its data was lost, or \
         two machines have one id. With what it has forgotten it could vote twice and lose committed entries, so it is not let in: \
         {REMEDY}", .id.0
    )]
    Wiped {
        /// The dialler.
        id: NodeId,
        /// The incarnation recorded.
        known: u64,
        /// The incarnation shown.
        shown: u64,
    },
    /// The data directory is older than the listener has seen it.
    #[error(
        "the data of member {:x} is older than what was seen of it: {older}. It was put back from an old copy, or another process was started \
         from a copy of it and is this member now. With what it has forgotten it could vote twice and lose committed entries, so it is not let \
         in. If another process runs as this member, stop this one for good. Otherwise: {REMEDY}", .id.0
    )]
    OlderData {
        /// The dialler.
        id: NodeId,
        /// In which respect.
        older: Older,
    },
    /// The data directory has another history than the listener has seen: it comes from a copy.
    #[error(
        "the data of member {:x} is not what was last seen of it, since its start {boot} was another one. Either it was put back from an \
         older copy, or another process runs from a copy of it. With what it has forgotten it could vote twice and lose committed entries, \
         so it is not let in. If another process runs as this member, stop this one for good. Otherwise: {REMEDY}", .id.0
    )]
    Duplicate {
        /// The dialler.
        id: NodeId,
        /// The start that differs.
        boot: u64,
    },
}

/// How to bring back a machine whose member id cannot be used again.
const REMEDY: &str = "to bring this machine back, remove the member from the cluster, empty its data directory, and add it as a new member, \
                      which gets a new id";

/// In which respect a data directory is older than it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Older {
    /// It has fewer starts.
    #[error("this is its start {shown}, and its start {seen} has been seen")]
    Boot {
        /// Now.
        shown: u64,
        /// Before.
        seen: u64,
    },
    /// Its term is lower.
    #[error("it starts in term {shown}, and has been seen in term {seen}")]
    Term {
        /// Now.
        shown: Term,
        /// Before.
        seen: Term,
    },
    /// Its log is shorter.
    #[error("its log ends at {shown}, and it had acknowledged {seen}")]
    Log {
        /// Now.
        shown: Index,
        /// Before.
        seen: Index,
    },
}

fn protocol_remedy(theirs: &u32) -> &'static str {
    match theirs {
        1 => {
            "version 1 is accepted only from a member that has never spoken version 2. Set `Config::features` \
             to 2 on the peer, or upgrade it"
        }
        _ => "bring both to compatible releases",
    }
}

fn leases(timeout: &Option<u32>) -> String {
    timeout.map_or("off".to_owned(), |millis| format!("{millis} ms"))
}

impl Refusal {
    /// Whether the dialler needs another certificate.
    pub fn is_about_the_certificate(&self) -> bool {
        matches!(
            self,
            Refusal::ClientCertificate | Refusal::OtherCertificate { .. }
        )
    }

    /// What the dialler should do.
    pub fn verdict(&self) -> Verdict {
        use Refusal::*;
        match self {
            NotAPeer | Protocol { .. } => Verdict::Protocol,
            Removed { .. } => Verdict::Removed,
            Wiped { .. } | OlderData { .. } | Duplicate { .. } => Verdict::Final,
            // A dialler without data loses nothing if it stops, and it must not take writes beside a working
            // cluster. A dialler with data goes on: a wrong node at a member's address must not stop it.
            // Where neither side has had a leader, both go on, and a person has to decide.
            Founding { late: true, .. } => Verdict::Final,
            Founding { late: false, .. } => Verdict::Retry,
            WrongCluster { .. }
            | WrongMember { .. }
            | Impostor { .. }
            | ClientCertificate
            | OtherCertificate { .. }
            | Lane
            | Features { .. }
            | Group(_)
            | Leases { .. }
            | Crowded
            | NotJoined
            | NotRecorded => Verdict::Retry,
        }
    }
}

/// What a listener compares a greeting with.
#[derive(Clone, Copy, Debug)]
pub struct Local<'a> {
    /// The cluster.
    pub cluster: u64,
    /// The listener.
    pub me: NodeId,
    /// The cluster's feature level, see `Membership::level`.
    pub level: u32,
    /// With lease reads on, the election timeout in milliseconds.
    pub leases: Option<u32>,
    /// Members that a committed configuration has removed. A removal that is not committed may still be
    /// undone.
    pub removed: &'a BTreeSet<NodeId>,
}

impl Hello {
    /// Checks what the listener can tell without memory of the dialler.
    /// [`KnownPeers::admit`](crate::known_peers::KnownPeers::admit) checks the rest. The dialler need not be
    /// in the listener's membership: the listener's log may lag behind.
    pub fn check(&self, local: &Local<'_>) -> Result<(), Refusal> {
        if self.cluster != local.cluster {
            reached!("node.handshake.wrong_cluster");
            return Err(Refusal::WrongCluster {
                ours: local.cluster,
                theirs: self.cluster,
            });
        }
        if self.to != local.me {
            reached!("node.handshake.wrong_member");
            return Err(Refusal::WrongMember {
                ours: local.me,
                meant: self.to,
            });
        }
        if self.from == local.me || self.from == NodeId::ZERO {
            reached!("node.handshake.impostor");
            return Err(Refusal::Impostor { named: self.from });
        }
        if local.removed.contains(&self.from) {
            reached!("node.handshake.removed");
            return Err(Refusal::Removed { id: self.from });
        }
        if self.features < local.level {
            reached!("node.handshake.features");
            return Err(Refusal::Features {
                theirs: self.features,
                level: local.level,
            });
        }
        let theirs = self.info.leases;
        if theirs != local.leases {
            reached!("node.handshake.leases");
            return Err(Refusal::Leases {
                ours: local.leases,
                theirs,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::NodeInfo;
    use super::*;

    const NOBODY: &BTreeSet<NodeId> = &BTreeSet::new();

    const LOCAL: Local<'_> = Local {
        cluster: 9,
        me: NodeId(2),
        level: 1,
        leases: None,
        removed: NOBODY,
    };

    fn hello() -> Hello {
        Hello {
            features: 2,
            cluster: 9,
            from: NodeId(1),
            to: NodeId(2),
            boot: 5,
            lane: 0,
            info: NodeInfo::default(),
        }
    }

    #[test]
    fn each_mismatch_has_its_own_refusal() {
        assert_eq!(hello().check(&LOCAL), Ok(()));
        let removed = BTreeSet::from([NodeId(1)]);
        let refused = |hello: Hello, local: Local<'_>| hello.check(&local).unwrap_err();
        let (ours, theirs) = (8, 9);
        let other = Local { cluster: 8, ..LOCAL };
        assert_eq!(refused(hello(), other), Refusal::WrongCluster { ours, theirs });
        let other = Local {
            me: NodeId(3),
            ..LOCAL
        };
        let (ours, meant) = (NodeId(3), NodeId(2));
        assert_eq!(refused(hello(), other), Refusal::WrongMember { ours, meant });
        for id in [NodeId(2), NodeId::ZERO] {
            let impostor = Hello { from: id, ..hello() };
            assert_eq!(refused(impostor, LOCAL), Refusal::Impostor { named: id });
        }
        let local = Local {
            removed: &removed,
            ..LOCAL
        };
        assert_eq!(refused(hello(), local), Refusal::Removed { id: NodeId(1) });
        let (theirs, level) = (2, 3);
        assert_eq!(
            refused(hello(), Local { level: 3, ..LOCAL }),
            Refusal::Features { theirs, level }
        );
    }

    #[test]
    fn leases_are_on_with_equal_timeouts_or_off() {
        let with = |theirs: Option<u32>, ours: Option<u32>| {
            let info = NodeInfo {
                leases: theirs,
                ..NodeInfo::default()
            };
            Hello { info, ..hello() }.check(&Local {
                leases: ours,
                ..LOCAL
            })
        };
        assert_eq!(with(Some(1000), Some(1000)), Ok(()));
        assert_eq!(with(None, None), Ok(()));
        for (theirs, ours) in [(Some(1000), None), (None, Some(1000)), (Some(999), Some(1000))] {
            assert_eq!(with(theirs, ours), Err(Refusal::Leases { ours, theirs }));
        }
    }
}
