//! Random walks through the model from empty logs. They look for rare [situations](crate::situation), and for
//! coverage marks of the core that no handwritten script reaches. Each find is shortened and becomes a
//! script, from which searches start: their small bounds would never lead there. Everything follows from a
//! seed.
//!
//! Each walk has its own profile: which kinds of actions are frequent, rare or impossible, and how often
//! links are cut. With uniform choices, timeouts and late repetitions would dominate.
//! [`shorten`](crate::shorten) does the shortening.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;
use quorate_raft::Timer;
use quorate_testkit::Random;
use stateright::Model;

use crate::action::{Action, How, ParcelId, Stimulus};
use crate::cluster::Cluster;
use crate::kind::Kind;
use crate::parcel::What;
use crate::script::{Played, Script, ScriptError};
use crate::situation::{self, Situation};
use crate::state::State;
use crate::view::Moment;

/// The kinds of actions that profiles distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Arrives,
    ArrivesLate,
    Campaigns,
    Ticks,
    Persists,
    Fills,
    Proposes,
    Reads,
    Restarts,
    Compacts,
    Flushes,
    Changes,
    Transfers,
    Reports,
    Witness,
    Covers,
}

/// The profile of a walk.
#[derive(Clone, Debug)]
struct Profile {
    weights: BTreeMap<Group, u64>,
    /// The percentages of actions with a slow disk, with batched inputs, and with a cold log.
    slow: u64,
    batched: u64,
    cold: u64,
    /// The percentage of steps that change which nodes are cut off.
    cuts: u64,
}

impl Profile {
    fn random(random: &mut Random, kind: Kind) -> Profile {
        let mut weights = BTreeMap::from([
            (Group::Arrives, 60),
            (Group::ArrivesLate, random.pick(&[0, 0, 1, 4])),
            (Group::Campaigns, random.pick(&[2, 4, 8, 12])),
            (Group::Ticks, random.pick(&[0, 1, 4])),
            (Group::Persists, random.pick(&[1, 5, 20])),
            (Group::Fills, 10),
            (Group::Proposes, random.pick(&[2, 5, 10])),
            (Group::Restarts, random.pick(&[0, 1, 3])),
            (Group::Reports, random.pick(&[0, 0, 1, 2])),
            (Group::Transfers, random.pick(&[0, 0, 1, 3])),
        ]);
        let own = match kind {
            Kind::Static => [(Group::Reads, random.pick(&[0, 1, 5])), (Group::Flushes, 0)],
            Kind::Membership => [
                (Group::Changes, random.pick(&[1, 4, 10])),
                (Group::Compacts, random.pick(&[0, 0, 0, 1])),
            ],
            Kind::Witness => {
                weights.insert(Group::Witness, random.pick(&[10, 30]));
                [
                    (Group::Covers, random.pick(&[3, 10])),
                    (Group::Changes, random.pick(&[0, 0, 2, 6])),
                ]
            }
            Kind::Snapshots => [
                (Group::Compacts, random.pick(&[2, 5, 10])),
                (Group::Flushes, random.pick(&[0, 1])),
            ],
        };
        weights.extend(own);
        let mut profile = Profile {
            weights,
            slow: random.pick(&[0, 0, 5, 25]),
            batched: random.pick(&[0, 0, 0, 5]),
            cold: random.pick(&[0, 0, 0, 10]),
            cuts: random.pick(&[0, 3, 8]),
        };
        if kind != Kind::Static {
            profile.weights.insert(Group::Reads, random.pick(&[0, 0, 1, 3]));
        }
        profile
    }
}

/// A walk.
#[derive(Debug)]
pub struct Walk<'a> {
    cluster: &'a Cluster,
    random: Random,
    profile: Profile,
    state: State,
    /// Parcels that were delivered once or lost. They may still arrive late.
    late: BTreeSet<ParcelId>,
    /// Nodes that are cut off from all others, and from each other.
    cut: BTreeSet<NodeId>,
}

impl<'a> Walk<'a> {
    /// Begins a walk with empty logs.
    pub fn new(cluster: &'a Cluster, kind: Kind, seed: u64) -> Walk<'a> {
        let mut random = Random(seed);
        let profile = Profile::random(&mut random, kind);
        Walk {
            state: cluster.first().clone(),
            late: BTreeSet::new(),
            cut: BTreeSet::new(),
            cluster,
            random,
            profile,
        }
    }

    /// The current state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Takes one action that changes the state. Returns it with the state before.
    pub fn step(&mut self) -> Option<(State, Action)> {
        if self.random.below(100) < self.profile.cuts {
            self.change_cut();
        }
        let possible = self.cluster.possible(&self.state);
        let mut by_group: BTreeMap<Group, Vec<(NodeId, Stimulus)>> = BTreeMap::new();
        for (at, what) in possible {
            let group = self.group(what);
            if self.profile.weights.get(&group).is_some_and(|weight| *weight > 0) {
                by_group.entry(group).or_default().push((at, what));
            }
        }
        let sum: u64 = by_group.keys().map(|group| self.profile.weights[group]).sum();
        // Most stimuli change the state. If one does not, another is drawn.
        for _ in 0..50 {
            let mut at = self.random.below(sum.max(1));
            let group = by_group.keys().find(|group| {
                let weight = self.profile.weights[group];
                let here = at < weight;
                at = at.saturating_sub(weight);
                here
            })?;
            let (at, what) = self.random.pick(&by_group[group]);
            let how = self.how();
            let action = Action { at, what, how };
            if let Stimulus::Deliver(id) = what {
                self.late.insert(id);
            }
            if self.cluster.offers(&self.state, action)
                && let Some(next) = self.cluster.next_state(&self.state, action)
            {
                let before = std::mem::replace(&mut self.state, next);
                return Some((before, action));
            }
        }
        None
    }

    fn how(&mut self) -> How {
        let Profile {
            slow, batched, cold, ..
        } = self.profile;
        match self.random.below(100) {
            n if n < slow => How::SlowDisk,
            n if n < slow + batched => How::Batched,
            n if n < slow + batched + cold => How::Cold,
            _ => How::Settled,
        }
    }

    /// Chooses new nodes to cut off. Parcels to and from them are lost for now, and may still arrive late.
    fn change_cut(&mut self) {
        let nodes = self.cluster.size() as u64;
        self.cut = match self.random.below(3) {
            0 => BTreeSet::new(),
            1 => BTreeSet::from([NodeId(1 + self.random.below(nodes))]),
            _ => (1..=nodes)
                .filter(|_| self.random.below(100) < 40)
                .map(NodeId)
                .collect(),
        };
    }

    fn group(&mut self, what: Stimulus) -> Group {
        match what {
            Stimulus::Deliver(id) => {
                let parcel = self.cluster.parcel(id);
                if matches!(parcel.what, What::Record(_) | What::Swap(_)) {
                    return Group::Witness;
                }
                let lost = self.cut.contains(&parcel.from) || self.cut.contains(&parcel.to);
                if lost {
                    self.late.insert(id);
                }
                match self.late.contains(&id) {
                    true => Group::ArrivesLate,
                    false => Group::Arrives,
                }
            }
            Stimulus::Cover(..) => Group::Covers,
            Stimulus::Fire(Timer::Election) | Stimulus::Renew | Stimulus::Resign => Group::Campaigns,
            Stimulus::Fire(_) => Group::Ticks,
            Stimulus::Persist(_) => Group::Persists,
            Stimulus::Fill(_) => Group::Fills,
            Stimulus::Propose(_) => Group::Proposes,
            Stimulus::Read(_) => Group::Reads,
            Stimulus::Restart(_) => Group::Restarts,
            Stimulus::Compact(_) => Group::Compacts,
            Stimulus::Flush => Group::Flushes,
            Stimulus::Change(_) => Group::Changes,
            Stimulus::Transfer(_) => Group::Transfers,
            Stimulus::Stall
            | Stimulus::Hint
            | Stimulus::Reachable(_)
            | Stimulus::NotSent(..)
            | Stimulus::SnapshotLost(_) => Group::Reports,
        }
    }
}

/// Something that a walk can reach.
#[derive(Clone, Debug)]
pub enum Goal {
    /// A situation.
    Situation(Situation),
    /// A coverage mark of the core.
    Mark(String),
}

impl Goal {
    /// The goal of a script, by the script's name.
    pub fn by_name(name: &str) -> Option<Goal> {
        let mark = name.starts_with("raft.").then(|| Goal::Mark(name.to_owned()));
        situation::by_name(name).map(Goal::Situation).or(mark)
    }

    /// The name of its story.
    pub fn name(&self) -> &str {
        match self {
            Goal::Situation(situation) => situation.name,
            Goal::Mark(mark) => mark,
        }
    }

    /// A description in one sentence.
    pub fn about(&self) -> String {
        match self {
            Goal::Situation(situation) => situation.about.to_owned(),
            Goal::Mark(mark) => format!("The core has just reached its mark {mark}."),
        }
    }

    /// Whether this action reaches the goal.
    pub fn is_reached(&self, cluster: &Cluster, before: &State, action: Action, after: &State) -> bool {
        match self {
            Goal::Situation(situation) => (situation.arises)(&moment(cluster, before, action, after)),
            Goal::Mark(mark) => marks(cluster, before, action).contains(mark.as_str()),
        }
    }

    /// Whether the last action of a script reaches the goal.
    pub fn ends(&self, played: &Played) -> bool {
        let last = played.last.as_ref();
        last.is_some_and(|(before, action)| self.is_reached(&played.cluster, before, *action, &played.state))
    }
}

/// The moment of an action.
pub fn moment(cluster: &Cluster, before: &State, action: Action, after: &State) -> Moment {
    Moment {
        before: cluster.view(before),
        action,
        after: cluster.view(after),
    }
}

/// The marks that the core reaches in an action. The reaction is computed again, since a look-up reaches no
/// marks.
pub fn marks(cluster: &Cluster, state: &State, action: Action) -> BTreeSet<&'static str> {
    let Some(node) = cluster.node(state, action.at) else {
        return BTreeSet::new();
    };
    let parcel = action.what.parcel().map(|id| cluster.parcel(id));
    quorate_marks::take();
    node.react(cluster.rules(), action.what, parcel.as_deref(), action.how);
    quorate_marks::take().into_keys().collect()
}

/// All marks that a script reaches.
pub fn marks_of(script: &Script) -> Result<BTreeSet<&'static str>, ScriptError> {
    let mut reached = BTreeSet::new();
    script.play_watched(&mut |cluster, state, action| reached.extend(marks(cluster, state, action)))?;
    Ok(reached)
}
