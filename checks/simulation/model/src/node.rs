//! One node of the model: the shipped core with a minimal driver. The driver has a disk with unfinished
//! writes, a state machine, timers, and Appends that wait for payloads. A stimulus leads to a new node and to
//! events that others see. Nothing here knows other nodes, so each outcome is computed once for all cluster
//! states that contain the node (`tables`). `step` computes it.

use std::collections::{BTreeMap, VecDeque};

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::{Change, Limits, Membership, Names, Raft, Range, Restored, Timer};
use quorate_testkit::raft::{FilledWrite, Image, Machine, Payload};

use crate::action::{How, Stimulus, TIMERS};
use crate::parcel::Parcel;
use crate::step::Step;
use crate::witness::Version;

/// The settings of a model, equal for all its nodes and states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The limits of flow control.
    pub limits: Limits,
    /// The possible changes of the membership, and whether each is forced.
    pub menu: Vec<(Vec<Change>, bool)>,
    /// Lease reads are on. No read uses a lease, since the model has no time. But there are no fast elections
    /// either, so node ids decide less.
    pub leases: bool,
    /// A restart forgets the node's vote. This is a bug that shows that the checker works.
    pub forgetful: bool,
}

impl Rules {
    /// What a restart reads from this image.
    pub(crate) fn restored(&self, image: &mut Image, id: NodeId, nonce: u64) -> Restored {
        Restored {
            leases: self.leases,
            ..image.restored(id, nonce, self.limits.clone())
        }
    }
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The core.
    pub raft: Raft,
    /// The durable state, from which a restart begins.
    pub image: Image,
    /// Unfinished writes, oldest first.
    pub writes: VecDeque<FilledWrite>,
    /// The payloads of the log's entries, with the entries' terms.
    pub bodies: BTreeMap<Index, (Term, Payload)>,
    /// The state machine in memory.
    pub machine: Machine,
    /// The running timers, one bit each.
    pub(crate) timers: u8,
    /// Appends that wait for their payloads, in order for each peer.
    pub cold: Vec<Cold>,
    /// The number of restarts. It makes the ids of reads unique.
    pub(crate) starts: u64,
}

/// An Append that waits for its payloads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cold {
    /// The receiver.
    pub to: NodeId,
    pub(crate) term: Term,
    pub(crate) range: Range,
    pub(crate) commit: Index,
}

/// What others see of a node's reaction, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It sends a parcel. An acknowledgement comes with the entry that the node's disk has there.
    Sent(Parcel, Option<LogId>),
    /// It becomes leader of this term.
    Leads(Term),
    /// Its commit index rises from the first index to the second. If it leads, the term follows.
    Commits(Index, Index, Option<Term>),
    /// As leader it appends a configuration. The previous one follows, with its index.
    Reconfigures(Index, Membership),
    /// Its disk drops these entries.
    Drops(Vec<(LogId, Payload)>),
    /// Its state machine has applied an entry or was replaced.
    Machine(Machine),
    /// It answers a read.
    Answers(u8, Option<Index>),
    /// It crashes, which ends all its requests.
    Crashes,
    /// Its write reaches the witness's store.
    Swaps(Version),
}

/// The result of a stimulus.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The node after it.
    pub node: Node,
    /// What others see of it.
    pub events: Vec<Event>,
}

impl Node {
    /// A new node with an empty log and this configuration.
    pub fn join(rules: &Rules, id: NodeId, config: &Membership) -> Outcome {
        let mut image = Image::default();
        image.base.config = config.clone();
        let raft = Raft::new(rules.restored(&mut image, id, 0));
        let node = Node {
            raft,
            image,
            writes: VecDeque::new(),
            bodies: BTreeMap::new(),
            machine: Machine::default(),
            timers: 0,
            cold: Vec::new(),
            starts: 0,
        };
        let mut step = Step::new(rules, &node);
        step.run_driver(How::Settled);
        step.finish()
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.raft.id()
    }

    /// Whether this timer runs.
    pub fn runs(&self, timer: Timer) -> bool {
        self.timers & 1 << timer as u8 != 0
    }

    /// The running timers.
    pub fn timers(&self) -> impl Iterator<Item = Timer> {
        TIMERS.into_iter().filter(|timer| self.runs(*timer))
    }

    /// Whether a snapshot is installed in the log and not yet in the state machine.
    pub(crate) fn is_installing(&self) -> bool {
        self.raft.log().base().last.index > self.image.machine.applied
    }

    /// Gives all nodes new ids. All nodes must be members of the same kind, so the membership stays equal.
    /// Only votes, receivers and the core contain other ids.
    pub(crate) fn rename(&mut self, names: Names) {
        self.raft.rename(names);
        self.image.hard.vote = self.image.hard.vote.map(names);
        for filled in &mut self.writes {
            if let Some(hard) = &mut filled.write.hard {
                hard.vote = hard.vote.map(names);
            }
        }
        for cold in &mut self.cold {
            cold.to = names(cold.to);
        }
        self.cold.sort_by_key(|cold| cold.to);
    }

    /// The outcome of a stimulus; `None` if the node cannot get it. `parcel` is the delivered one.
    pub fn react(
        &self,
        rules: &Rules,
        stimulus: Stimulus,
        parcel: Option<&Parcel>,
        how: How,
    ) -> Option<Outcome> {
        let mut step = Step::new(rules, self);
        step.stimulate(stimulus, parcel)?;
        step.run_driver(how);
        Some(step.finish())
    }
}
