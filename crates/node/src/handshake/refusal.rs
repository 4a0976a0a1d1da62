//! Why a listener refuses a dialler, in words that say what to do about it, and the rules that need no memory
//! of the dialler.

use std::collections::BTreeSet;

use quorate_base::{GroupId, Index, NodeId, Term};
use quorate_marks::reached;
use thiserror::Error;

use super::{Hello, OLDEST_RELEASE_LEVEL, PROTOCOL, Verdict};

/// The remedy for a peer that runs, or may run, a release that is too old.
pub const UPGRADE_PATH: &str = "a rolling upgrade from a release before 0.4.0 must go through 0.4.0: upgrade all \
     members to 0.4.0 first";

/// Why a listener refuses a dialler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The dialler does not speak the protocol between members, or its greeting is damaged.
    #[error("the remote side does not use Quorate's peer protocol")]
    NotAPeer,
    /// The two programs speak different protocols.
    #[error(
        "the peer uses protocol version {theirs}, but this node uses version {PROTOCOL}: {}", protocol_remedy(.theirs)
    )]
    Protocol {
        /// The dialler's version.
        theirs: u32,
    },
    /// The dialler runs a release before 0.4.0.
    #[error("the connecting member runs a release that is too old, and {UPGRADE_PATH}")]
    OldRelease,
    /// The greeting is for a Raft group that the listener's process does not have.
    #[error("the peer requested Raft group {:016x}, which this process does not host", .0.0)]
    Group(GroupId),
    /// The two belong to different clusters.
    #[error(
        "cluster ID mismatch: the peer belongs to cluster {theirs:x}, this node to {ours:x}. Check the \
         initial cluster and the cluster token on both, how their data directories were created, and which \
         process the address leads to"
    )]
    WrongCluster {
        /// The listener's.
        ours: u64,
        /// The dialler's.
        theirs: u64,
    },
    /// The dialler means to reach another member.
    #[error(
        "member ID mismatch: the peer expected member {:x}, but this is member {own:x}. Check the peer URLs. If they \
         are right and the cluster does not list member {own:x}, move its data directory aside and let it rejoin",
        .meant.0, own = .ours.0
    )]
    WrongMember {
        /// The listener.
        ours: NodeId,
        /// Whom the dialler meant.
        meant: NodeId,
    },
    /// The dialler claims the listener's id, or the id 0, which no member has.
    #[error("the peer claims member ID {:x}, which is zero or this node's own ID", .named.0)]
    Impostor {
        /// The name it gives.
        named: NodeId,
    },
    /// The dialler shows the certificate of a client.
    #[error(
        "the peer presented a client certificate, which names no host or lacks `serverAuth`. A member \
         needs a certificate that is valid for the host in its peer address. To accept this one, list the \
         members' common names in --peer-cert-allowed-cn"
    )]
    ClientCertificate,
    /// Nothing ties the dialler's certificate to a member.
    #[error(
        "the peer presented a certificate that is valid for no member's peer address: add the member or \
         update its peer URL first, or issue it a certificate for its registered address. To accept this \
         one, add its address to the listener's --initial-cluster, or list the members' common names in \
         --peer-cert-allowed-cn"
    )]
    UnrelatedCertificate,
    /// The dialler shows the certificate of another member.
    #[error(
        "the peer presented the certificate of member {:x}, but claims to be member {:x}: issue it a \
         certificate for its own host. If it has taken over the other member's address, restart this node \
         with the new peer address", .owner.0, .id.0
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
        "the cluster's feature level is {level}, but the peer supports only level {theirs}: upgrade it to \
         the release that the other members run{}", features_remedy(.theirs)
    )]
    Features {
        /// The dialler's.
        theirs: u32,
        /// The cluster's.
        level: u32,
    },
    /// Lease reads are safe only if all members agree on them.
    #[error(
        "lease reads must be enabled with the same election timeout on all members, or disabled on all (the \
         connecting member: {}, the listening member: {})",
        leases(.theirs), leases(.ours)
    )]
    Leases {
        /// The listener's.
        ours: Option<u32>,
        /// The dialler's.
        theirs: Option<u32>,
    },
    /// The listener remembers more peers than any cluster has.
    #[error("too many distinct members have connected to this node")]
    Crowded,
    /// The listener does not know the membership itself yet.
    #[error("this node has not joined the cluster yet: try another member")]
    NotJoined,
    /// The listener could not verify or record what it has seen of the dialler.
    #[error("this node cannot verify or record the peer's identity at the moment")]
    NotRecorded,
    /// The dialler was removed from the cluster.
    #[error(
        "member {:x} was removed from this cluster and its ID cannot be reused: to rejoin, empty its data \
         directory and add it as a new member", .id.0
    )]
    Removed {
        /// The dialler.
        id: NodeId,
    },
    /// The dialler's cluster was founded by other members than the listener's.
    #[error(
        "member {:x} was bootstrapped with a different initial member list. The two clusters share a \
         cluster ID but no data. To move the member into this cluster, empty its data directory, add it \
         here (`change_membership`) and let it `join`; extending the initial member list does not add a \
         member. To bootstrap a new cluster, give all members the same list, empty data directories and an \
         unused cluster ID", .id.0
    )]
    Founding {
        /// The dialler.
        id: NodeId,
        /// The listener's cluster has had a leader, and the dialler's has not.
        late: bool,
    },
    /// The listener knows another data directory under this id.
    #[error(
        "member {:x} was last seen with a different data directory (incarnation {known:016x}, now \
         {shown:016x}): its data was lost, or two machines share one ID. It is rejected because it could \
         vote twice and lose committed entries", .id.0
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
        "the data directory of member {:x} is older than when it was last seen: {older}. It was restored \
         from an old copy, or another process started from a copy now runs as this member. It is rejected \
         because it could vote twice and lose committed entries", .id.0
    )]
    OlderData {
        /// The dialler.
        id: NodeId,
        /// In which respect.
        older: Older,
    },
    /// The data directory has another history than the listener has seen: it comes from a copy.
    #[error(
        "the data directory of member {:x} has diverged from the one last seen, at start number {boot}. It \
         was restored from an old copy, or another process runs from a copy of it. It is rejected because \
         it could vote twice and lose committed entries", .id.0
    )]
    Duplicate {
        /// The dialler.
        id: NodeId,
        /// The start that differs.
        boot: u64,
    },
}

/// In which respect a data directory is older than it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Older {
    /// It has fewer starts.
    #[error("its start count is {shown}, but {seen} was seen before")]
    Boot {
        /// Now.
        shown: u64,
        /// Before.
        seen: u64,
    },
    /// Its term is lower.
    #[error("its term is {shown}, but {seen} was seen before")]
    Term {
        /// Now.
        shown: Term,
        /// Before.
        seen: Term,
    },
    /// Its log is shorter.
    #[error("its log ends at entry {shown}, but it had acknowledged entry {seen}")]
    Log {
        /// Now.
        shown: Index,
        /// Before.
        seen: Index,
    },
}

fn protocol_remedy(theirs: &u32) -> &'static str {
    match theirs {
        1 => UPGRADE_PATH,
        _ => "run compatible releases on both",
    }
}

fn features_remedy(theirs: &u32) -> String {
    if *theirs < OLDEST_RELEASE_LEVEL {
        format!(". Note that {UPGRADE_PATH}")
    } else {
        String::new()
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
            Refusal::ClientCertificate | Refusal::UnrelatedCertificate | Refusal::OtherCertificate { .. }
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
            | UnrelatedCertificate
            | OtherCertificate { .. }
            | Lane
            | Features { .. }
            | OldRelease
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
        // This comes before the recipient: every member that the dialler knows may have a new ID by now.
        if local.removed.contains(&self.from) {
            reached!("node.handshake.removed");
            return Err(Refusal::Removed { id: self.from });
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
        let replaced = Local {
            me: NodeId(3),
            ..local
        };
        assert_eq!(refused(hello(), replaced), Refusal::Removed { id: NodeId(1) });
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
