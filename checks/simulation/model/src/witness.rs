//! The witness's store in the model. It holds two records, so that one can replace the other while the first still answers.
//!
//! Every version that a record has had may reach every node at any later time, which covers outdated reads and lost
//! replies. A write is a parcel that takes effect whenever it arrives, if the record is still at the version from which it
//! was computed. So it may also be lost, or take effect after its sender has crashed.

use std::collections::BTreeSet;
use std::fmt;

use quorate_base::NodeId;
use quorate_raft::witness::{Record, Witness};
use quorate_raft::{Change, Membership, Promote, Raft, quorum};

use crate::parcel::{Parcel, What};

/// The sender of the records.
pub const STORE: NodeId = NodeId::ZERO;

/// A record with the number of writes that led to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Version(pub u8, pub Record);

impl Version {
    /// Both records as they are created.
    pub(crate) fn initial() -> Vec<Version> {
        let new = |id| Record {
            id,
            ..Record::default()
        };
        vec![Version(0, new(1)), Version(0, new(2))]
    }

    /// This version on its way to each of `size` nodes.
    pub(crate) fn parcels(&self, size: usize) -> impl Iterator<Item = Parcel> {
        (1..=size as u64).map(|to| Parcel {
            from: STORE,
            to: NodeId(to),
            what: What::Record(self.clone()),
        })
    }

    /// Whether a write of this version replaces `current`.
    pub(crate) fn follows(&self, current: &Version) -> bool {
        self.1.id == current.1.id && self.0 == current.0 + 1
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Version(
            number,
            Record {
                id,
                term,
                vote,
                cover,
            },
        ) = self;
        write!(f, "record {id}.{number}: term {term}")?;
        if let Some(vote) = vote {
            write!(f, ", vote n{vote}")?;
        }
        write!(f, ", cover {} from {}", cover.term, cover.commit)?;
        cover.members.iter().try_for_each(|id| write!(f, " n{id}"))
    }
}

/// The nodes whose bits are set.
pub(crate) fn members(bits: u8) -> BTreeSet<NodeId> {
    (1..8).filter(|id| bits >> id & 1 == 1).map(NodeId).collect()
}

/// The sets of members with which a leader could want a cover, as bits.
pub(crate) fn covers(raft: &Raft) -> impl Iterator<Item = u8> {
    let config = raft.config();
    let all = config
        .members()
        .iter()
        .fold(1 << raft.id().0, |bits, id| bits | 1 << id.0);
    (0..=all).filter(move |bits: &u8| {
        let has = |id: NodeId| bits >> id.0 & 1 == 1;
        let needs_witness = quorum::has_quorum_with_witness(config, has) && !quorum::has_quorum(config, has);
        bits & !all == 0 && needs_witness
    })
}

fn set(id: u64) -> Change {
    Change::witness(Some(Witness {
        location: "",
        id: Some(id),
    }))
}

/// These voters with the first record.
pub(crate) fn config(voters: usize) -> Membership {
    let plain = Membership::of((1..=voters as u64).map(NodeId));
    plain.after(&[set(1)]).expect("a witness can be added")
}

/// The possible changes in a cluster of `size` nodes, of which the last is no member yet.
pub(crate) fn menu(size: usize) -> Vec<(Vec<Change>, bool)> {
    let spare = NodeId(size as u64);
    let add = Change::AddLearner {
        id: spare,
        promote: Promote::Never,
        about: Box::default(),
    };
    let remove = |id| Change::Remove(NodeId(id));
    let changes = [
        vec![Change::witness(None)],
        vec![set(2)],
        vec![remove(2), add.clone()],
        vec![Change::Promote(spare)],
        vec![add, Change::Promote(spare), remove(2)],
        vec![remove(1)],
    ];
    changes.map(|changes| (changes, true)).into()
}
