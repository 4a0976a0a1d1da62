//! A witness: one more vote for a configuration with an even number of voters, kept in a record outside the cluster.
//!
//! The witness has no log and runs no code. Members read its [`Record`] and replace it by compare-and-swap. The driver
//! does the I/O and decides when. This module computes the next version of the record, and says what a version proves.
//!
//! In quorums the witness counts like a voter, so the usual arguments apply if it keeps a voter's promise: having
//! acknowledged an entry, it never votes for a candidate that lacks it. It acknowledges by a [`Cover`], which a leader
//! writes once per term: "I have every entry of this term that all of these members have." It then votes only for a
//! candidate that one of them has voted for, since that member has compared the logs, or whose log ends in a later term,
//! since the leader of that term had all committed entries.
//!
//! A leader that has resigned commits nothing more in its term, so it can *open* its cover: the witness then votes for any
//! candidate whose log reaches that leader's commit index.
//!
//! Whatever a version of the record proves stays true. So a read may be outdated, and a write may take effect long after
//! it has timed out. Only a write that replaces another version than the one it was computed from is unsafe.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, NodeId, Term};
use quorate_marks::reached;

use crate::config::{Change, Membership};
use crate::core::Core;
use crate::note::{NoteKind, StepDown};
use crate::quorum::has_quorum_with_witness;
use crate::raft::{ABSURD_TERM, Raft};
use crate::role::{Next, Role};

/// A configuration describes its witness under this ID, which no member has. That needs no new format.
pub(crate) const SLOT: NodeId = NodeId::ZERO;
/// The first byte of the description. It stands alone once the witness has been removed.
const TAG: u8 = b'W';

/// The witness of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness<'a> {
    /// Where the record is. Only the driver reads this.
    pub location: &'a str,
    /// The identity of the record, which is never 0. Without one, the witness has no vote.
    pub id: Option<u64>,
}

impl Change {
    /// Adds or removes the witness. The voters cannot change at the same time, and a record cannot replace another in
    /// one step, because each could then give its vote to a different half.
    pub fn witness(witness: Option<Witness<'_>>) -> Change {
        let mut about = vec![TAG];
        if let Some(Witness { location, id }) = witness {
            about.extend(id.unwrap_or(0).to_le_bytes());
            about.extend(location.as_bytes());
        }
        let about = about.into();
        Change::Describe { id: SLOT, about }
    }

    /// Whether [`Change::witness`] has made this.
    pub fn is_of_witness(&self) -> bool {
        matches!(self, Change::Describe { id: SLOT, about } if about.first() == Some(&TAG))
    }
}

impl Membership {
    fn witness_description(&self) -> Option<&[u8]> {
        let about = self.about.get(&SLOT)?.strip_prefix(&[TAG])?;
        (!self.is_member(SLOT)).then_some(about)
    }

    /// The witness, if there is one.
    pub fn witness(&self) -> Option<Witness<'_>> {
        let (id, location) = self.witness_description()?.split_first_chunk()?;
        Some(Witness {
            location: str::from_utf8(location).ok()?,
            id: Some(u64::from_le_bytes(*id)).filter(|id| *id != 0),
        })
    }

    /// The identity of the record that has a vote.
    pub fn witness_id(&self) -> Option<u64> {
        self.witness()?.id
    }

    /// Whether the cluster has a witness, or has removed one.
    pub fn has_had_witness(&self) -> bool {
        self.witness_description().is_some()
    }
}

/// The members whose logs stand for the witness's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Cover {
    /// The term of the leader that wrote it. It is 0 in a new record.
    pub term: Term,
    /// That leader's commit index when it wrote it.
    pub commit: Index,
    /// Each of them durably has an entry of that term. An open cover lists all members instead.
    pub members: BTreeSet<NodeId>,
}

/// One version of the witness's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// Its identity. A record that is created again has forgotten its votes, so it gets another.
    pub id: u64,
    /// The latest term in which the witness has voted or got a cover.
    pub term: Term,
    /// The candidate that has its vote in that term.
    pub vote: Option<NodeId>,
    /// The latest cover. It is replaced, and never cleared.
    pub cover: Cover,
}

impl Record {
    /// Whether the log of a candidate with these votes has every entry that the witness has acknowledged.
    fn accepts_log(&self, core: &Core, has_voted: impl Fn(&NodeId) -> bool) -> bool {
        let (last, cover) = (core.log.last(), &self.cover);
        // A member of the cover may have been restored from an older copy, and then votes for a log that is too short.
        // A leader takes over without a new term, so that copy can have the cover's term. Only the index reveals it.
        let reaches_cover = last.term == cover.term && last.index >= cover.commit;
        last.term > cover.term || (reaches_cover && cover.members.iter().any(has_voted))
    }
}

fn granted(votes: &BTreeMap<NodeId, bool>) -> impl Fn(&NodeId) -> bool {
    |id| votes.get(id) == Some(&true)
}

impl Raft {
    fn is_own(&self, record: &Record) -> bool {
        self.config().witness_id() == Some(record.id) && record.term < ABSURD_TERM
    }

    /// The answers so far, if this node campaigns and the witness's vote would decide.
    fn votes_of_half(&self) -> Option<&BTreeMap<NodeId, bool>> {
        let votes = match &self.role {
            Role::PreCandidate(role) => &role.votes,
            Role::Candidate(role) => &role.votes,
            Role::Follower(_) | Role::Leader(_) => return None,
        };
        let has_voted = |id| votes.get(&id) == Some(&true);
        // A candidate counts its own vote once that is durable. Until then, a crash could make it campaign in this term
        // again, with another log.
        (has_voted(self.core.id) && has_quorum_with_witness(self.config(), has_voted)).then_some(votes)
    }

    /// If this node campaigns and the witness's vote would decide: the voters that have not voted for it.
    pub fn needs_witness_instead_of(&self) -> Option<Vec<NodeId>> {
        let votes = self.votes_of_half()?;
        let mut missing = self.core.other_voters();
        missing.retain(|id| votes.get(id) != Some(&true));
        Some(missing)
    }

    /// Whether the witness's vote would decide, and its cover says that this node may lack committed entries.
    pub fn is_outdated_by(&self, record: &Record) -> bool {
        let votes = self.votes_of_half();
        votes.is_some_and(|votes| self.is_own(record) && !record.accepts_log(&self.core, granted(votes)))
    }

    /// Whether the witness would accept this node's log, whoever else voted for it.
    #[doc(hidden)]
    pub fn is_electable_by(&self, record: &Record) -> bool {
        self.is_own(record) && record.accepts_log(&self.core, |id| *id == self.core.id)
    }

    /// The version after `record` in which the witness votes for this candidate, if it may. A pre-candidate writes nothing.
    pub fn record_with_vote(&self, record: &Record) -> Option<Record> {
        let (core, votes) = (&self.core, self.votes_of_half()?);
        let is_new_term = matches!(self.role, Role::Candidate(_)) && core.term > record.term;
        (self.is_own(record) && is_new_term && record.accepts_log(core, granted(votes))).then(|| Record {
            term: core.term,
            vote: Some(core.id),
            ..record.clone()
        })
    }

    /// The version after `record` with this leader's cover of `members`, if it may write that.
    pub fn record_with_cover(&self, record: &Record, members: &BTreeSet<NodeId>) -> Option<Record> {
        let (Role::Leader(leader), core) = (&self.role, &self.core) else {
            return None;
        };
        // The cover replaces an earlier one, so its members must have whatever that has acknowledged.
        let has_own_entry = |id: &NodeId| core.log.term_at(leader.held(core, *id)) == Some(core.term);
        let are_fit = members.contains(&core.id) && members.iter().all(has_own_entry);
        let is_first_of_term = record.term <= core.term && record.cover.term < core.term;
        (self.is_own(record) && are_fit && is_first_of_term).then(|| Record {
            id: record.id,
            term: core.term,
            vote: record.vote.filter(|_| record.term == core.term),
            cover: Cover {
                term: core.term,
                commit: core.commit,
                members: members.clone(),
            },
        })
    }

    /// Makes a leader step down, so that it may open its cover.
    #[doc(hidden)]
    pub fn resign(&mut self, why: StepDown) {
        if matches!(self.role, Role::Leader(_)) {
            let (term, leader) = (self.core.term, None);
            self.stepped = true;
            self.core.resigned_in = Some(term);
            self.core.note(None, NoteKind::SteppedDown(why));
            self.transition(Some(Next::Follower { term, leader }));
        }
    }

    /// The version after `record` in which the cover is open, if this node has written that cover and resigned.
    #[doc(hidden)]
    pub fn record_with_open_cover(&self, record: &Record) -> Option<Record> {
        let mut next = record.clone();
        next.cover.commit = self.core.commit;
        next.cover.members.extend(self.config().members());
        let has_resigned = self.core.resigned_in == Some(record.cover.term);
        (self.is_own(record) && has_resigned && next != *record).then_some(next)
    }

    /// Takes a version of the record that is or was in the store: it has been read, or its write has succeeded.
    pub fn step_witness(&mut self, record: &Record) {
        if !self.is_own(record) {
            reached!("raft.witness.of_another_identity");
            return;
        }
        self.stepped = true;
        let core = &mut self.core;
        let next = match &mut self.role {
            role if record.term > core.term => {
                reached!("raft.witness.newer_term");
                if matches!(role, Role::Leader(_)) {
                    core.note(None, NoteKind::SteppedDown(StepDown::NewerTerm));
                }
                let (term, leader) = (record.term, None);
                Some(Next::Follower { term, leader })
            }
            Role::PreCandidate(role) if record.accepts_log(core, granted(&role.votes)) => {
                role.on_witness_vote(core)
            }
            Role::Candidate(role) if record.term == core.term && record.vote == Some(core.id) => {
                reached!("raft.witness.votes");
                role.on_witness_vote(core)
            }
            // Only the leader of a term writes a cover of that term.
            Role::Leader(leader) if record.cover.term == core.term => {
                reached!("raft.witness.covers");
                leader.cover = Some(record.cover.members.clone());
                leader.advance_commit(core);
                None
            }
            _ => None,
        };
        self.transition(next);
    }

    /// The members that stand for the witness in this leader's quorums, if it has a cover.
    pub fn cover(&self) -> Option<&BTreeSet<NodeId>> {
        match &self.role {
            Role::Leader(leader) => leader.cover.as_ref(),
            _ => None,
        }
    }

    /// Makes a leader with a witness campaign for the next term. That ends its cover: a member that gets an entry of the
    /// new term can be elected with the witness's vote again.
    pub fn renew_term(&mut self) {
        let is_steady = self.config_is_settled() && !self.is_handing_over() && !self.core.disk_stalled;
        let is_voter = self.config().is_voter(self.core.id);
        if matches!(self.role, Role::Leader(_)) && is_steady && is_voter && self.config().witness().is_some()
        {
            reached!("raft.witness.renews_term");
            self.stepped = true;
            self.transition(Some(Next::Candidate { transfer: true }));
        }
    }
}
