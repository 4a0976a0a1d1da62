//! The models: their clusters, and their bounds at each level of a search.

use std::fmt;
use std::str::FromStr;

use quorate_base::NodeId;
use quorate_raft::{Change, Membership, Promote};

use crate::cluster::{Cluster, usual_rules};
use crate::node::Rules;
use crate::state::{Bounds, State};
use crate::witness;

/// One of the models.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Three voters that stay.
    Static,
    /// Three voters that are replaced by three others. These join as learners, and replace the voters in one
    /// joint change or member by member.
    Membership,
    /// Three voters that compact their logs.
    Snapshots,
    /// Two voters with a witness, and a node that can join. With five nodes, there are four voters.
    Witness,
}

impl Kind {
    /// All of them.
    pub const ALL: [Kind; 4] = [Kind::Static, Kind::Membership, Kind::Snapshots, Kind::Witness];

    /// The number of nodes, members or not.
    pub fn size(self) -> usize {
        match self {
            Kind::Static | Kind::Snapshots | Kind::Witness => 3,
            Kind::Membership => 6,
        }
    }

    /// The rules.
    pub fn rules(self) -> Rules {
        let mut rules = usual_rules();
        match self {
            Kind::Static => {}
            Kind::Membership => rules.menu = menu(),
            Kind::Snapshots | Kind::Witness => {}
        }
        rules
    }

    /// A new cluster.
    pub fn cluster(self, size: Option<usize>, append: Option<u64>) -> Cluster {
        let mut rules = self.rules();
        if let Some(bytes) = append {
            rules.limits.max_append_bytes = bytes;
        }
        self.cluster_by(size, rules)
    }

    /// A new cluster with other rules.
    pub fn cluster_by(self, size: Option<usize>, rules: Rules) -> Cluster {
        let voters = match self {
            Kind::Witness => {
                let size = size.unwrap_or(self.size());
                let menu = witness::menu(size);
                return Cluster::new(size, &witness::config(size - 1), Rules { menu, ..rules });
            }
            Kind::Membership => 3,
            Kind::Static | Kind::Snapshots => size.unwrap_or(3),
        };
        let config = Membership::of((1..=voters as u64).map(NodeId));
        Cluster::new(size.unwrap_or(self.size()), &config, rules)
    }

    /// A new cluster with lease reads on, which merges states that differ only by a permutation of the node
    /// ids. `None` for the models whose membership changes.
    pub fn nameless(self) -> Option<Cluster> {
        if matches!(self, Kind::Membership | Kind::Witness) {
            return None;
        }
        let mut cluster = self.cluster_by(None, self.leasing());
        cluster.take_names_for_nothing();
        Some(cluster)
    }

    /// The rules with lease reads on.
    pub fn leasing(self) -> Rules {
        Rules {
            leases: true,
            ..self.rules()
        }
    }

    /// The bounds at `level`, from 1 on, for a start with a leader. Each level allows all that the one before
    /// does. The first allows what the model is about: an election; a change of the membership; or a command,
    /// a compaction and the heartbeat that shows who needs a snapshot; or an election and a cover.
    pub fn bounds(self, level: u8) -> Bounds {
        // One from level `first` on, and one more every `every` levels.
        let from = |first: u8, every: u8| match level.checked_sub(first) {
            Some(more) => 1 + more / every,
            None => 0,
        };
        let common = Bounds {
            campaigns: u8::from(level > 1) + from(5, 2),
            proposals: from(2, 4),
            crashes: from(3, 3),
            slow: from(3, 2),
            reads: from(4, 2),
            ticks: from(4, 2),
            reports: from(4, 3),
            batched: from(5, 3),
            cold: from(5, 3),
            transfers: from(5, 4),
            ..Bounds::default()
        };
        match self {
            Kind::Static => Bounds {
                campaigns: common.campaigns.max(1),
                ..common
            },
            Kind::Membership => Bounds {
                changes: from(2, 3).max(1),
                ..common
            },
            Kind::Snapshots => Bounds {
                proposals: common.proposals.max(1),
                compactions: from(2, 3).max(1),
                ticks: common.ticks.max(1),
                flushes: from(4, 3),
                ..common
            },
            Kind::Witness => Bounds {
                campaigns: common.campaigns.max(1),
                covers: from(1, 2),
                changes: from(3, 2),
                ..common
            },
        }
    }

    /// The bounds for a search from `state`. Without a leader, they allow one more election.
    pub fn bounds_from(self, level: u8, cluster: &Cluster, state: &State) -> Bounds {
        let bounds = self.bounds(level);
        let election = u8::from(self != Kind::Static && !cluster.is_led(state));
        Bounds {
            campaigns: bounds.campaigns + election,
            ..bounds
        }
    }
}

/// The possible changes of the membership. Forced ones do not wait until learners have caught up and enough
/// members are alive.
fn menu() -> Vec<(Vec<Change>, bool)> {
    let join = |id, promote| Change::AddLearner {
        id: NodeId(id),
        promote,
        about: Box::default(),
    };
    let add = |id| join(id, Promote::Never);
    let promote = |id| Change::Promote(NodeId(id));
    let remove = |id| Change::Remove(NodeId(id));
    let swap = (4..=6).map(promote).chain((1..=3).map(remove));
    vec![
        ((4..=6).map(add).collect(), false),
        (swap.collect(), true),
        (vec![add(4)], false),
        (vec![promote(4), remove(3)], true),
        (vec![remove(1)], true),
        (vec![join(4, Promote::WhenCaughtUp)], false),
        (vec![promote(4), remove(3)], false),
        (vec![remove(1)], false),
    ]
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Static => "static",
            Kind::Membership => "membership",
            Kind::Snapshots => "snapshots",
            Kind::Witness => "witness",
        })
    }
}

/// There is no such model.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no model is called {0:?}: there are static, membership, snapshots and witness")]
pub struct NoSuchModel(String);

impl FromStr for Kind {
    type Err = NoSuchModel;

    fn from_str(name: &str) -> Result<Kind, NoSuchModel> {
        let found = Kind::ALL.into_iter().find(|kind| kind.to_string() == name);
        found.ok_or_else(|| NoSuchModel(name.to_owned()))
    }
}
