//! The public types for the membership. [`Handle::change_membership`](crate::Handle::change_membership) takes
//! them, and [`Status::membership`](crate::Status::membership) shows them. `quorate_raft::config` has the
//! rules of membership changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_node::About;
use quorate_raft::{self as raft, Change, Promote};

/// The description of a member, which all members know.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// A name for people. May be empty.
    pub name: String,
    /// `host:port` of its peer listener, in order of preference. Names are looked up at every connection
    /// attempt.
    pub addresses: Vec<String>,
    /// Any further data of the application.
    pub extra: Bytes,
}

impl Member {
    /// A member with this name and this address (`host:port`).
    pub fn new(name: impl Into<String>, address: impl Into<String>) -> Member {
        Member {
            name: name.into(),
            addresses: vec![address.into()],
            extra: Bytes::new(),
        }
    }

    pub(crate) fn about(&self) -> About {
        About {
            name: self.name.clone(),
            addresses: self.addresses.clone(),
            extra: self.extra.clone(),
        }
    }

    pub(crate) fn encode(&self) -> Box<[u8]> {
        self.about().encode()
    }

    /// Reads the bytes in a configuration. Unreadable bytes are logged and give an empty description.
    pub(crate) fn decode(id: NodeId, bytes: &[u8]) -> Member {
        match About::decode(bytes) {
            Ok(About {
                name,
                addresses,
                extra,
            }) => Member {
                name,
                addresses,
                extra,
            },
            Err(error) => {
                tracing::error!(member = %format_args!("{:x}", id.0), %error, "cannot decode a member's description");
                Member::default()
            }
        }
    }
}

/// A member without a name at this address.
impl From<String> for Member {
    fn from(address: String) -> Member {
        Member::new("", address)
    }
}

/// A member without a name at this address.
impl From<&str> for Member {
    fn from(address: &str) -> Member {
        Member::new("", address)
    }
}

/// A member without a name at this address.
impl From<&String> for Member {
    fn from(address: &String) -> Member {
        Member::new("", address)
    }
}

/// One step of a membership change. The steps of a change take effect together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that does not vote yet. Start its node afterwards, with an empty directory and
    /// [`Config::join`](crate::Config::join).
    AddLearner {
        /// Its id, which this cluster has never used before.
        id: NodeId,
        /// Whether it becomes a voter by itself when it has caught up, or only on request.
        promote: Promote,
        /// Its name and addresses.
        member: Member,
    },
    /// Makes a learner a voter. It must have caught up.
    Promote(NodeId),
    /// Removes a voter or learner for good. Its id is never used again, and its node ends by itself.
    Remove(NodeId),
    /// Replaces the description of a member.
    Describe {
        /// The member.
        id: NodeId,
        /// The new description.
        member: Member,
    },
}

impl From<MemberChange> for Change {
    fn from(change: MemberChange) -> Change {
        match change {
            MemberChange::AddLearner { id, promote, member } => Change::AddLearner {
                id,
                promote,
                about: member.encode(),
            },
            MemberChange::Promote(id) => Change::Promote(id),
            MemberChange::Remove(id) => Change::Remove(id),
            MemberChange::Describe { id, member } => Change::Describe {
                id,
                about: member.encode(),
            },
        }
    }
}

/// The membership as this node knows it. A change is in force as soon as it is in the log, so another leader
/// may still undo the latest one. It cannot undo a change that
/// [`change_membership`](crate::Handle::change_membership) has returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters. While the voters change, those of the new configuration.
    pub voters: BTreeSet<NodeId>,
    /// While the voters change, those of the old configuration. Decisions then need both majorities (joint
    /// consensus, thesis §4.3). Otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// The members that receive the log and do not vote.
    pub learners: BTreeMap<NodeId, Promote>,
    /// Former members. Their ids are never used again.
    pub removed: BTreeSet<NodeId>,
    /// The description of each member. The log of a cluster of feature level 1 has none, so they are empty
    /// there.
    pub members: BTreeMap<NodeId, Member>,
    /// The feature level, which every member is known to support.
    pub level: u32,
}

impl Membership {
    /// Converts the core's configuration.
    pub(crate) fn of(config: &raft::Membership) -> Membership {
        let described = |id| match config.about.get(&id) {
            Some(about) => Member::decode(id, about),
            None => Member::default(),
        };
        Membership {
            voters: config.voters.clone(),
            outgoing: config.outgoing.clone(),
            learners: config.learners.clone(),
            removed: config.removed.clone(),
            members: config
                .members()
                .into_iter()
                .map(|id| (id, described(id)))
                .collect(),
            level: config.level,
        }
    }

    /// Whether `id` votes. While the voters change, those of the old and of the new configuration do.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether the voters are changing.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_description_survives_the_log() {
        let member = Member {
            extra: Bytes::from_static(b"\x00more"),
            ..Member::new("four", "host:4")
        };
        let change = MemberChange::AddLearner {
            id: NodeId(4),
            promote: Promote::Never,
            member: member.clone(),
        };
        let config = raft::Membership::of([NodeId(1)]).after(&[change.into()]).unwrap();
        let membership = Membership::of(&config);
        assert_eq!(membership.members[&NodeId(4)], member);
        assert_eq!(membership.members[&NodeId(1)], Member::default());
        assert!(!membership.is_voter(NodeId(4)) && membership.learners.contains_key(&NodeId(4)));
    }

    #[test]
    fn a_member_with_an_unreadable_description_is_still_listed() {
        let mut config = raft::Membership::of([NodeId(1)]);
        config.about.insert(NodeId(1), [9, 9].into());
        assert_eq!(Membership::of(&config).members[&NodeId(1)], Member::default());
    }

    #[test]
    fn voters_of_both_halves_vote_in_a_joint_configuration() {
        let old = raft::Membership::of([NodeId(1), NodeId(2)]);
        let joint = old.towards(&raft::Membership::of([NodeId(2), NodeId(3)]));
        let membership = Membership::of(&joint);
        assert!(membership.is_joint());
        assert!([1, 2, 3].iter().all(|id| membership.is_voter(NodeId(*id))));
        assert_eq!(membership.members.len(), 3);
    }
}
