//! Symmetry reduction: states that differ only by a permutation of the node ids are merged. The permutation
//! that gives the smallest numbers (of nodes, record and parcels in the tables) makes the canonical state.
//! All the others lead to the same states under other ids, and no invariant depends on an id.
//!
//! This requires a core whose behaviour does not depend on ids. So lease reads must be on, since otherwise
//! fast elections go by id, and no leader may choose a successor itself (`tests/rename.rs` of `quorate-raft`
//! shows both with random runs). So disks do not hang here. Effects are taken after every input, since
//! pending ones contain ids.

use std::sync::Arc;

use quorate_base::NodeId;
use quorate_raft::Names;

use crate::action::{Action, ParcelId, Stimulus};
use crate::state::{MOST, NOBODY, State};
use crate::tables::Tables;

/// A permutation of the node ids: the new id of each old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Permutation(Vec<NodeId>);

impl Permutation {
    /// All permutations of `size` nodes. The first is the identity.
    pub fn all(size: usize) -> Vec<Permutation> {
        let mut all = vec![Vec::new()];
        for _ in 0..size {
            let longer = |permutation: &Vec<NodeId>| {
                let free = (1..=size as u64)
                    .map(NodeId)
                    .filter(|id| !permutation.contains(id));
                let longer = free.map(|id| [permutation.as_slice(), &[id]].concat());
                longer.collect::<Vec<_>>()
            };
            all = all.iter().flat_map(longer).collect();
        }
        all.into_iter().map(Permutation).collect()
    }

    /// The new id of a node.
    pub fn new_id(&self, id: NodeId) -> NodeId {
        self.0[id.0 as usize - 1]
    }

    /// The old id of a node.
    fn old_id(&self, id: NodeId) -> NodeId {
        let at = self.0.iter().position(|new| *new == id);
        NodeId(1 + at.expect("every name is somebody's") as u64)
    }
}

/// The compared parts of a state: nodes, record, network.
type Form = ([u32; MOST], u32, Arc<[ParcelId]>);

/// The canonical state of all that differ only by a permutation, and the position of the permutation that
/// leads to it.
pub(crate) fn canonical(tables: &mut Tables, permutations: &[Permutation], state: &State) -> (State, usize) {
    let mut best: Option<(Form, usize)> = None;
    for (at, permutation) in permutations.iter().enumerate() {
        let mut nodes = [NOBODY; MOST];
        for (slot, number) in state.nodes.iter().enumerate() {
            if *number != NOBODY {
                let new = permutation.new_id(NodeId(1 + slot as u64));
                nodes[new.0 as usize - 1] = tables.renamed_node(at, permutation, *number);
            }
        }
        let ghost = tables.renamed_ghost(at, permutation, state.ghost);
        // Most comparisons end before the network, which is the longest part.
        let so_far = best.as_ref().map(|best| (best.0.0, best.0.1));
        if so_far.is_some_and(|so_far| so_far < (nodes, ghost)) {
            continue;
        }
        let mut network: Vec<ParcelId> = state
            .network
            .iter()
            .map(|id| tables.renamed_parcel(at, permutation, *id))
            .collect();
        network.sort_unstable();
        let this = (nodes, ghost, Arc::from(network));
        if best.as_ref().is_none_or(|best| this < best.0) {
            best = Some((this, at));
        }
    }
    let ((nodes, ghost, network), at) = best.expect("one trade changes nothing");
    let state = State {
        nodes,
        ghost,
        network,
        ..state.clone()
    };
    (state, at)
}

/// The state under one of the permutations.
#[cfg(test)]
fn permuted(tables: &mut Tables, permutations: &[Permutation], at: usize, state: &State) -> State {
    let permutation = &permutations[at];
    let mut renamed = State {
        nodes: [NOBODY; MOST],
        ghost: tables.renamed_ghost(at, permutation, state.ghost),
        ..state.clone()
    };
    for (slot, number) in state.nodes.iter().enumerate().filter(|node| *node.1 != NOBODY) {
        let new = permutation.new_id(NodeId(1 + slot as u64));
        renamed.nodes[new.0 as usize - 1] = tables.renamed_node(at, permutation, *number);
    }
    let network = state.network.iter();
    let mut network: Vec<ParcelId> = network
        .map(|id| tables.renamed_parcel(at, permutation, *id))
        .collect();
    network.sort_unstable();
    renamed.network = network.into();
    renamed
}

/// Translates an action in a permuted state back to the original state.
pub(crate) fn original_action(
    tables: &mut Tables,
    permutations: &[Permutation],
    at: usize,
    action: Action,
) -> Action {
    let permutation = &permutations[at];
    let back = |id| permutation.old_id(id);
    let what = match action.what {
        Stimulus::Deliver(id) => {
            let inverse = Permutation(
                (1..=permutation.0.len() as u64)
                    .map(|id| back(NodeId(id)))
                    .collect(),
            );
            let at = permutations
                .iter()
                .position(|permutation| *permutation == inverse);
            Stimulus::Deliver(tables.renamed_parcel(at.expect("all are there"), &inverse, id))
        }
        Stimulus::Transfer(to) => Stimulus::Transfer(to.map(back)),
        Stimulus::Reachable(peer) => Stimulus::Reachable(back(peer)),
        Stimulus::NotSent(to, first) => Stimulus::NotSent(back(to), first),
        Stimulus::SnapshotLost(to) => Stimulus::SnapshotLost(back(to)),
        Stimulus::Fill(to) => Stimulus::Fill(back(to)),
        same @ (Stimulus::Fire(_)
        | Stimulus::Persist(_)
        | Stimulus::Propose(_)
        | Stimulus::Read(_)
        | Stimulus::Restart(_)
        | Stimulus::Compact(_)
        | Stimulus::Change(_)
        | Stimulus::Flush
        | Stimulus::Stall
        | Stimulus::Cover(..)
        | Stimulus::Renew
        | Stimulus::Resign
        | Stimulus::Hint) => same,
    };
    Action {
        at: back(action.at),
        what,
        how: action.how,
    }
}

impl Tables {
    /// The number of a permuted node. `at` is the position of the permutation.
    fn renamed_node(&mut self, at: usize, permutation: &Permutation, number: u32) -> u32 {
        if let Some(known) = self.renamed.nodes.get(&(at, number)) {
            return *known;
        }
        let names: Names = &|id| permutation.new_id(id);
        let mut node = self.nodes.get(number).as_ref().clone();
        node.rename(names);
        let renamed = self.nodes.number(node);
        self.renamed.nodes.insert((at, number), renamed);
        renamed
    }

    fn renamed_ghost(&mut self, at: usize, permutation: &Permutation, number: u32) -> u32 {
        if let Some(known) = self.renamed.ghosts.get(&(at, number)) {
            return *known;
        }
        let names: Names = &|id| permutation.new_id(id);
        let mut ghost = self.ghosts.get(number).as_ref().clone();
        ghost.record.rename(names);
        let renamed = self.ghosts.number(ghost);
        self.renamed.ghosts.insert((at, number), renamed);
        renamed
    }

    fn renamed_parcel(&mut self, at: usize, permutation: &Permutation, number: ParcelId) -> ParcelId {
        if let Some(known) = self.renamed.parcels.get(&(at, number)) {
            return *known;
        }
        let mut parcel = self.parcels.get(number).as_ref().clone();
        // The contents have no ids except in the membership, which a permutation does not change.
        parcel.from = permutation.new_id(parcel.from);
        parcel.to = permutation.new_id(parcel.to);
        let renamed = self.parcels.number(parcel);
        self.renamed.parcels.insert((at, number), renamed);
        renamed
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashSet, VecDeque};

    use stateright::Model;

    use super::*;
    use crate::cluster::Cluster;
    use crate::kind::Kind;
    use crate::state::Bounds;
    use crate::walk::Walk;

    /// Takes random walks. In every state it compares the actions and their results with those under a
    /// permutation. Returns how many are equal and how many differ.
    fn compare(cluster: &Cluster, kind: Kind, seeds: std::ops::Range<u64>) -> (usize, usize) {
        let permutations = Permutation::all(cluster.size());
        let (mut same, mut other) = (0, 0);
        let canonical_state = |state: &State| canonical(&mut cluster.tables(), &permutations, state).0;
        for seed in seeds {
            let mut walk = Walk::new(cluster, kind, seed);
            for step in 0..40 {
                if walk.step().is_none() {
                    break;
                }
                let at = 1 + (seed as usize + step) % (permutations.len() - 1);
                let state = walk.state();
                let permuted_state = permuted(&mut cluster.tables(), &permutations, at, state);
                let (mut here, mut there) = (Vec::new(), Vec::new());
                cluster.actions(state, &mut here);
                cluster.actions(&permuted_state, &mut there);
                other += here.len().abs_diff(there.len());
                for action in there {
                    let known = original_action(&mut cluster.tables(), &permutations, at, action);
                    let results = [(state, known), (&permuted_state, action)].map(|(state, action)| {
                        let next = cluster.apply(&mut cluster.tables(), state, action);
                        next.map(|next| canonical_state(&next))
                    });
                    match here.contains(&known) && results[0] == results[1] {
                        true => same += 1,
                        false => other += 1,
                    }
                }
            }
        }
        (same, other)
    }

    #[test]
    fn with_lease_reads_no_action_depends_on_node_ids() {
        for kind in [Kind::Static, Kind::Snapshots] {
            let cluster = kind.nameless().expect("the membership stays");
            let (same, other) = compare(&cluster, kind, 0..12);
            assert!(same > 5_000, "{kind}: only {same} actions");
            assert_eq!(other, 0, "{kind}: so many actions of {same} depend on names");
        }
    }

    #[test]
    fn fast_elections_depend_on_node_ids() {
        let mut cluster = Kind::Static.cluster(None, None);
        cluster.ignore_names_in_fast_elections();
        let (same, other) = compare(&cluster, Kind::Static, 0..12);
        assert!(other > 0, "not even one of {same}");
    }

    /// Compares all states of a search with symmetry to those of a search without. The former must be the
    /// canonical states of the latter.
    #[test]
    fn symmetry_loses_no_state() {
        for kind in [Kind::Static, Kind::Snapshots] {
            let mut cluster = kind.nameless().expect("the membership stays");
            let first = cluster.first().clone();
            let bounds = Bounds {
                compactions: u8::from(kind == Kind::Snapshots),
                ..Kind::Static.bounds(1)
            };
            cluster.start_from(&first, bounds);
            let permutations = Permutation::all(cluster.size());
            let start = cluster.init_states().remove(0);
            let reach = |next: &dyn Fn(&State, Action) -> Option<State>| {
                let mut known = HashSet::from([start.clone()]);
                let mut open = VecDeque::from([start.clone()]);
                while let Some(state) = open.pop_front() {
                    let mut actions = Vec::new();
                    cluster.actions(&state, &mut actions);
                    for action in actions {
                        if let Some(next) = next(&state, action)
                            && known.insert(next.clone())
                        {
                            open.push_back(next);
                        }
                    }
                }
                known
            };
            let all = reach(&|state, action| cluster.apply(&mut cluster.tables(), state, action));
            let few = reach(&|state, action| cluster.next_state(state, action));
            println!("{kind}: {} states stand for {}", few.len(), all.len());
            let canonical_state = |state: &State| canonical(&mut cluster.tables(), &permutations, state).0;
            let expected: HashSet<State> = all.iter().map(canonical_state).collect();
            assert!(few == expected, "{kind}: {} and {}", few.len(), expected.len());
            assert!(
                5 * few.len() < all.len(),
                "{kind}: {} of {}",
                few.len(),
                all.len()
            );
        }
    }
}
