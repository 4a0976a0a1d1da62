//! The model: the actions that are possible in a state (`choices`), and the states to which they lead. It
//! implements Stateright's `Model` trait, so that Stateright's checkers can search it.
//!
//! # What is left out, and why that loses no behaviour
//! - Crash and restart are one action. A node that stays down looks the same as one that nothing reaches
//!   after its restart.
//! - The freshness timer fires just before a request for a vote arrives, or not at all. Only such requests
//!   ask whether the leader is fresh, and the next sign of life resets the timer.
//! - A stimulus that changes nothing is no action, whether alone or together with the next input. A new state
//!   that differs from the one before only in its bounds is dropped: everything possible from it is possible
//!   from the one before.
//! - Answers to leaders and candidates of terms before their receiver's durable term leave the network
//!   (`Parcel::is_dead`).
//! - The timer of fast elections does not fire. An election timeout asks the same.
//! - Write numbers, log epochs and byte totals are counted from zero in every state
//!   ([`quorate_raft::Raft::renumber`]).
//!
//! Symmetry among nodes is used only with lease reads on (`symmetry.rs`). Otherwise the core breaks ties by
//! node id: who asks first in a fast election, and who gives way. So exchanging two ids would change the
//! behaviour.

mod choices;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::NodeId;
use quorate_raft::{Limits, Membership, RoleKind};
use stateright::{Model, Property};

use self::choices::{possible, spend};
use crate::action::{Action, How, ParcelId, Stimulus};
use crate::ghost::{Ghost, check_matching};
use crate::node::{Event, Node, Rules};
use crate::parcel::{Parcel, What};
use crate::state::{Bounds, MOST, NOBODY, State};
use crate::symmetry::{Permutation, canonical, original_action};
use crate::tables::{Known, Reaction, Tables, catch_violation};

/// A cluster of cores, and the states from which a search starts.
#[derive(Debug)]
pub struct Cluster {
    rules: Rules,
    first: State,
    starts: Vec<State>,
    /// All permutations of the node ids, if states that differ only by one are merged. Otherwise none.
    permutations: Vec<Permutation>,
    tables: Mutex<Tables>,
    halt: Arc<AtomicBool>,
}

/// The sizes of the tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Distinct node states.
    pub nodes: usize,
    /// Distinct parcels.
    pub parcels: usize,
    /// Distinct records.
    pub records: usize,
}

impl Cluster {
    /// Nodes 1 to `size` with empty logs. The members of `config` know it.
    pub fn new(size: usize, config: &Membership, rules: Rules) -> Cluster {
        assert!(size <= MOST, "there is room for {MOST} nodes");
        let mut tables = Tables::default();
        let mut nodes = [NOBODY; MOST];
        for (slot, id) in nodes[..size].iter_mut().zip(1..) {
            let id = NodeId(id);
            let nobody = Membership::default();
            let knows = if config.is_member(id) { config } else { &nobody };
            *slot = tables.nodes.number(Node::join(&rules, id, knows).node);
        }
        let ghost = tables.ghosts.number(Ghost::founded(config.clone()));
        let mut first = State {
            nodes,
            ghost,
            network: Arc::new([]),
            left: Bounds::ANY,
            violation: None,
        };
        update_witness_parcels(&mut tables, &mut first);
        Cluster {
            rules,
            first,
            starts: Vec::new(),
            permutations: Vec::new(),
            tables: Mutex::new(tables),
            halt: Arc::default(),
        }
    }

    /// The state with empty logs, no messages and no bounds.
    pub fn first(&self) -> &State {
        &self.first
    }

    /// Adds a state from which the search starts, with its bounds.
    pub fn start_from(&mut self, state: &State, left: Bounds) {
        let state = State {
            left,
            ..state.clone()
        };
        let state = self.canonical(&mut self.tables(), state);
        self.starts.push(state);
    }

    /// Merges states that differ only by a permutation of the node ids. All nodes must be voters and stay so.
    pub fn take_names_for_nothing(&mut self) {
        assert!(
            self.rules.leases && self.rules.menu.is_empty(),
            "names matter in fast elections, which only leases rule out, and in changes of the membership"
        );
        self.permutations = Permutation::all(self.size());
    }

    /// Does the same in a cluster where it is wrong.
    #[cfg(test)]
    pub(crate) fn ignore_names_in_fast_elections(&mut self) {
        self.permutations = Permutation::all(self.size());
    }

    /// Translates a path to the ids that the nodes have at its beginning. Returns the last state and the
    /// translated actions.
    pub(crate) fn with_initial_ids(&self, start: &State, path: Vec<Action>) -> Option<(State, Vec<Action>)> {
        let mut state = start.clone();
        let mut translated = Vec::new();
        for action in path {
            let mut tables = self.tables();
            let action = match self.permutations.is_empty() {
                true => action,
                false => {
                    let (_, at) = canonical(&mut tables, &self.permutations, &state);
                    original_action(&mut tables, &self.permutations, at, action)
                }
            };
            state = self.apply(&mut tables, &state, action)?;
            translated.push(action);
        }
        Some((state, translated))
    }

    /// A flag that ends a search: once it is set, no state has any action.
    pub fn halt(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.halt)
    }

    /// The number of events computed so far, by kind.
    pub fn seen(&self) -> std::collections::BTreeMap<&'static str, u64> {
        self.tables().seen.clone()
    }

    /// The sizes of the tables.
    pub fn sizes(&self) -> Sizes {
        let tables = self.tables();
        Sizes {
            nodes: tables.nodes.len(),
            parcels: tables.parcels.len(),
            records: tables.ghosts.len(),
        }
    }

    /// The rules of this cluster.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables
            .lock()
            .expect("nothing panics while it holds the tables")
    }

    /// The state of a node; `None` if there is no such node.
    pub fn node(&self, state: &State, id: NodeId) -> Option<Arc<Node>> {
        let slot = usize::try_from(id.0).ok()?.checked_sub(1)?;
        let number = state.nodes.get(slot).filter(|number| **number != NOBODY)?;
        Some(Arc::clone(self.tables().nodes.get(*number)))
    }

    /// Whether anybody leads.
    pub fn is_led(&self, state: &State) -> bool {
        let ids = (1..=self.size() as u64).map(NodeId);
        let mut nodes = ids.filter_map(|id| self.node(state, id));
        nodes.any(|node| node.raft.role() == RoleKind::Leader)
    }

    /// The record.
    pub fn ghost(&self, state: &State) -> Arc<Ghost> {
        Arc::clone(self.tables().ghosts.get(state.ghost))
    }

    /// All parcels on the network.
    pub fn network(&self, state: &State) -> Vec<(ParcelId, Arc<Parcel>)> {
        let tables = self.tables();
        let parcel = |id: &ParcelId| (*id, Arc::clone(tables.parcels.get(*id)));
        state.network.iter().map(parcel).collect()
    }

    /// A parcel by its number.
    pub(crate) fn parcel(&self, id: ParcelId) -> Arc<Parcel> {
        Arc::clone(self.tables().parcels.get(id))
    }

    /// The number of nodes.
    pub fn size(&self) -> usize {
        let exists = |number: &&u32| **number != NOBODY;
        self.first.nodes.iter().filter(exists).count()
    }

    /// All stimuli that can occur in a state, including those that change nothing or exceed the bounds.
    pub(crate) fn possible(&self, state: &State) -> Vec<(NodeId, Stimulus)> {
        let tables = self.tables();
        let all = possible(&tables, &self.rules, state).into_iter();
        all.map(|(_, at, what)| (at, what)).collect()
    }

    /// Whether the model has this action in `state`. [`possible`](Cluster::possible) must have returned its
    /// stimulus.
    pub(crate) fn offers(&self, state: &State, action: Action) -> bool {
        let Action { at, what, .. } = action;
        let number = state.nodes[(at.0 - 1) as usize];
        let mut actions = Vec::new();
        self.add_actions(&mut self.tables(), state.left, number, at, what, &mut actions);
        actions.contains(&action)
    }

    /// The same state with an empty network, so all messages are lost for good.
    pub fn without_network(&self, state: &State) -> State {
        let mut state = State {
            network: Arc::new([]),
            ..state.clone()
        };
        update_witness_parcels(&mut self.tables(), &mut state);
        state
    }

    /// The parcels that a node sends in this action, in order.
    pub(crate) fn sent(&self, state: &State, action: Action) -> Vec<ParcelId> {
        let number = state.nodes[(action.at.0 - 1) as usize];
        match self.tables().react(&self.rules, number, action.what, action.how) {
            Known::Reaction(reaction) => reaction.sent.clone(),
            Known::Nothing | Known::Broken(_) => Vec::new(),
        }
    }

    /// An action in words. [`read`](Cluster::read) parses them in the state where the action happens.
    pub fn write(&self, action: &Action) -> String {
        let parcel = |id| self.tables().parcels.get(id).to_string();
        format!("n{} {}{}", action.at, action.what.words(parcel), action.how)
    }

    /// Parses an action that is possible in `state`.
    pub fn read(&self, state: &State, words: &str) -> Option<Action> {
        let mut actions = Vec::new();
        self.actions(state, &mut actions);
        actions.into_iter().find(|action| self.write(action) == words)
    }
}

impl Cluster {
    /// The state after an action, without a permutation of ids. `None` if the action changes nothing.
    pub(crate) fn apply(&self, tables: &mut Tables, state: &State, action: Action) -> Option<State> {
        let slot = (action.at.0 - 1) as usize;
        let left = spend(tables, state.left, action.what, action.how)?;
        let number = state.nodes[slot];
        let known = tables.react(&self.rules, number, action.what, action.how);
        let reaction = match known {
            Known::Nothing => return None,
            Known::Broken(broken) => {
                return Some(State {
                    left,
                    violation: Some(broken),
                    ..state.clone()
                });
            }
            Known::Reaction(reaction) => reaction,
        };
        // If the driver's manner makes no difference, only the usual one counts.
        if action.how != How::Settled
            && let Known::Reaction(usual) = tables.react(&self.rules, number, action.what, How::Settled)
            && usual == reaction
        {
            return None;
        }
        let mut next = State {
            left,
            ..state.clone()
        };
        next.nodes[slot] = reaction.node;
        match catch_violation(|| update_ghost(tables, &next, action, &reaction)) {
            Ok(Some(ghost)) => next.ghost = tables.ghosts.number(ghost),
            Ok(None) => {}
            Err(broken) => next.violation = Some(broken),
        }
        if let Some(network) = update_network(tables, state, &next, &reaction) {
            next.network = network;
        }
        if reaction
            .events
            .iter()
            .any(|event| matches!(event, Event::Swaps(_)))
        {
            update_witness_parcels(tables, &mut next);
        }
        (!next.is_like(state) || next.violation.is_some()).then_some(next)
    }

    fn canonical(&self, tables: &mut Tables, state: State) -> State {
        match self.permutations.is_empty() {
            true => state,
            false => canonical(tables, &self.permutations, &state).0,
        }
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.starts.clone()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() || self.halt.load(Ordering::Relaxed) {
            return;
        }
        let mut tables = self.tables();
        for (number, at, what) in possible(&tables, &self.rules, state) {
            self.add_actions(&mut tables, state.left, number, at, what, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut tables = self.tables();
        let next = self.apply(&mut tables, state, action)?;
        if self.permutations.is_empty() || next.violation.is_some() {
            return Some(next);
        }
        let next = self.canonical(&mut tables, next);
        (!next.is_like(state)).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("S1 to S14", |_, state: &State| {
            state.violation.is_none()
        })]
    }

    fn format_action(&self, action: &Action) -> String {
        self.write(action)
    }
}

/// The record after a reaction, if it has changed. Panics with the invariant that is broken.
fn update_ghost(tables: &Tables, next: &State, action: Action, reaction: &Reaction) -> Option<Ghost> {
    let counted = match action.what {
        Stimulus::Propose(_) | Stimulus::Read(_) => true,
        _ => !reaction.events.is_empty(),
    };
    if !counted && !reaction.log_changed && !reaction.disk_changed && reaction.matched.is_empty() {
        return None;
    }
    let before = tables.ghosts.get(next.ghost);
    let present = next.nodes.iter().filter(|number| **number != NOBODY);
    let nodes: Vec<&Node> = present.map(|number| &**tables.nodes.get(*number)).collect();
    let node = tables.nodes.get(reaction.node);
    let mut ghost = Ghost::clone(before);
    match action.what {
        Stimulus::Propose(payload) => ghost.proposed = payload,
        Stimulus::Read(token) => ghost.read_begun(action.at, token),
        _ => {}
    }
    for event in &reaction.events {
        ghost.note(&nodes, node, event);
    }
    if reaction.log_changed {
        ghost.record.check_base(&node.raft);
        ghost.record.check_latest(&node.raft);
        for other in nodes.iter().filter(|other| other.id() != node.id()) {
            check_matching(node, other);
        }
    }
    ghost.check_matches(&nodes, node, &reaction.matched, reaction.disk_changed);
    if reaction.log_changed || reaction.disk_changed || ghost.record.len() > before.record.len() {
        ghost.check_quorums_hold_c(&nodes);
    }
    (ghost != **before).then_some(ghost)
}

/// The network after a reaction, if it has changed.
fn update_network(
    tables: &Tables,
    state: &State,
    next: &State,
    reaction: &Reaction,
) -> Option<Arc<[ParcelId]>> {
    let node = |number: u32| tables.nodes.get(number);
    let receiver = |id: NodeId| {
        let number = next
            .nodes
            .get(id.0 as usize - 1)
            .filter(|number| **number != NOBODY);
        number.map(|number| node(*number))
    };
    let lives = |id: &ParcelId| {
        let parcel = tables.parcels.get(*id);
        receiver(parcel.to).is_some_and(|receiver| !parcel.is_dead(&receiver.image))
            && !is_failed_swap(tables, next, parcel)
    };
    let is_new = |id: &&ParcelId| state.network.binary_search(id).is_err() && lives(id);
    let new: BTreeSet<ParcelId> = reaction.sent.iter().filter(is_new).copied().collect();
    let after = node(reaction.node);
    let before = node(state.nodes[after.id().0 as usize - 1]);
    if before.image.hard.term < after.image.hard.term {
        let all = state.network.iter().filter(|id| lives(id)).copied();
        let all: BTreeSet<ParcelId> = all.chain(new).collect();
        return Some(all.into_iter().collect());
    }
    if new.is_empty() {
        return None;
    }
    let mut all: Vec<ParcelId> = state.network.iter().copied().chain(new).collect();
    all.sort_unstable();
    Some(all.into())
}

/// Whether this is a write that can no longer replace the version from which it was computed.
fn is_failed_swap(tables: &Tables, state: &State, parcel: &Parcel) -> bool {
    let versions = &tables.ghosts.get(state.ghost).witnesses;
    matches!(&parcel.what, What::Swap(next) if !versions.iter().any(|current| next.follows(current)))
}

/// Offers the current versions of the witness's records to all nodes, and drops the writes that they make fail.
fn update_witness_parcels(tables: &mut Tables, state: &mut State) {
    let mut network: BTreeSet<ParcelId> = state.network.iter().copied().collect();
    network.retain(|id| !is_failed_swap(tables, state, tables.parcels.get(*id)));
    let size = state.nodes.iter().filter(|number| **number != NOBODY).count();
    for version in &Arc::clone(tables.ghosts.get(state.ghost)).witnesses {
        network.extend(version.parcels(size).map(|parcel| tables.parcels.number(parcel)));
    }
    state.network = network.into_iter().collect();
}

/// The rules of most models. Each Append has one entry, so that a loss can fall between any two.
pub fn usual_rules() -> Rules {
    Rules {
        limits: Limits {
            max_append_bytes: 17,
            ..Limits::default()
        },
        menu: Vec::new(),
        forgetful: false,
        leases: false,
    }
}
