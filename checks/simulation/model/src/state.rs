//! One state of the whole cluster: its nodes, the record of what was committed, the network, and the bounds.
//! Nodes, record and parcels are numbers of entries in `tables`, which holds each distinct value once.

use std::fmt;
use std::sync::Arc;

use crate::action::ParcelId;

/// The most nodes that a cluster can have.
pub const MOST: usize = 6;

/// The number in the place of a missing node.
pub(crate) const NOBODY: u32 = u32::MAX;

/// One state of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The state of each node.
    pub(crate) nodes: [u32; MOST],
    /// The record.
    pub(crate) ghost: u32,
    /// All parcels that may still arrive, in order of number. A delivered parcel stays. That covers loss,
    /// duplication and any order.
    pub(crate) network: Arc<[ParcelId]>,
    /// How much may still happen.
    pub left: Bounds,
    /// The invariant that the last action broke. Such a state has no actions.
    pub violation: Option<Arc<str>>,
}

impl State {
    /// Whether the two states differ at most in bounds and violation.
    pub(crate) fn is_like(&self, other: &State) -> bool {
        self.nodes == other.nodes && self.ghost == other.ghost && self.network == other.network
    }
}

macro_rules! bounds {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// How often each kind of action may still happen. All others are unlimited.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct Bounds {
            $($(#[$doc])* pub $name: u8,)*
        }

        impl Bounds {
            /// No limits, for replaying a given path.
            pub const ANY: Bounds = Bounds { $($name: u8::MAX,)* };

            /// Whether `more` allows everything that these bounds allow.
            pub fn is_within(&self, more: &Bounds) -> bool {
                $(self.$name <= more.$name)&&*
            }
        }

        impl fmt::Display for Bounds {
            /// Writes the bounds that are not zero.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let parts = [$((stringify!($name), self.$name),)*];
                let parts = parts.iter().filter(|part| part.1 > 0);
                let parts: Vec<String> = parts.map(|(name, n)| format!("{name} {n}")).collect();
                f.write_str(&parts.join(", "))
            }
        }
    };
}

bounds! {
    /// Election timeouts.
    campaigns,
    /// Other timers: heartbeats, quorum checks, repeated reads, and transfers given up.
    ticks,
    /// Commands.
    proposals,
    /// Linearizable reads.
    reads,
    /// Crashes with restart.
    crashes,
    /// Stimuli after which the writes stay unfinished.
    slow,
    /// Stimuli whose effects are taken only after the next input.
    batched,
    /// Stimuli after which Appends must wait for their payloads.
    cold,
    /// Compactions.
    compactions,
    /// Flushes of the state machine.
    flushes,
    /// Changes of the membership.
    changes,
    /// Covers that a leader sends to the witness.
    covers,
    /// Transfers of leadership.
    transfers,
    /// Reports of the driver, true or not: Append not sent, snapshot lost, leader dead, peer reachable, disk
    /// stalled.
    reports,
}
