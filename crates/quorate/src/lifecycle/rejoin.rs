//! Supervises a member, and brings it back if its data is lost, corrupt, outdated or rejected.
//!
//! Such a member may have forgotten votes and acknowledgements, so it must not use its ID again. [`Rejoin`] asks
//! the leader to replace the ID with a new one that has the same name and addresses, moves the old data into the
//! subdirectory [`REPLACED`], and starts the node as a learner. That needs a quorum of the other members. A member
//! that an operator has removed stays removed, and data of another history than the cluster's stays in place.
//!
//! [`Rejoin::run`] does all of this for a [`Builder`](crate::Builder). A program that starts its node in another way
//! implements [`Service`], and calls [`Rejoin::supervise`]. While the member does not serve, [`Rejoin::advisor`]
//! gives the [`Cause`] and its remedies.

mod admit;
mod exit;
mod library;
mod lobby;
mod monitor;
mod report;
mod run;
mod survey;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_base::NodeId;
use quorate_dir::StartError;
use quorate_node::handshake::FEATURE_LEVEL;
#[doc(hidden)]
pub use quorate_node::supervisor::Wording;
#[doc(inline)]
pub use quorate_node::supervisor::{Advice, Cause, Fault};
use quorate_node::supervisor::{Request, Supervisor, describe_cause};
use thiserror::Error;

use crate::error::Fatal;
use crate::lifecycle::recover::RecoverError;
use crate::membership::Member;
use crate::status::Status;
pub use exit::Exit;
pub(crate) use monitor::stop_if_superseded;
pub use quorate_dir::displaced::directory::{discard, unfinished};
pub use quorate_dir::names::REPLACED;
pub use report::Advisor;
use report::Reporter;
pub use run::Service;

/// Why a member does not come back.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RejoinError {
    /// The node cannot start, or its directory cannot be read or written.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has ended, and a new ID would not help.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// There is no other member to get the data from.
    #[error("{0}")]
    Alone(String),
    /// The member needs a new ID and gets none, or it was removed. Restarting it does not help.
    #[error("{0}")]
    Refused(String),
    /// The cluster has no member with this node's addresses.
    #[error("{0}")]
    NotMember(String),
    /// No leader has replied, and [`Rejoin::manual`] does not wait for one. The text says how to recover.
    #[error("{0}")]
    NoQuorum(String),
    /// The data has another history than the cluster, and [`Rejoin::manual`] does not wait. An operator must decide
    /// which of the two is right.
    #[error("{0}")]
    OtherHistory(String),
}

/// How to recover a cluster from a data directory. Both functions may block.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Recoverer {
    /// Fails if `recover` would refuse the directory.
    pub verify: fn(&Path) -> Result<(), RecoverError>,
    /// Recovers the cluster with this ID, and keeps places for the other members.
    pub recover: fn(&Path, u64) -> Result<(), RecoverError>,
}

/// The policy for a member's starts, and what its earlier starts in this process have shown.
#[derive(Debug)]
pub struct Rejoin {
    limit: Option<u32>,
    owns: fn(&str) -> bool,
    request: Option<Request>,
    recoverer: Option<Recoverer>,
    /// The configuration of a joining member does not have its real ID.
    asks_for_id: bool,
    reporter: Reporter,
    /// The feature level in the last configuration.
    features: u32,
    /// A request applies only to the data with which the process has begun.
    may_recover: bool,
    /// A verification has shown that a recovery would refuse the data.
    is_damaged: bool,
    /// Why the data is unusable, if a start or a run has shown that.
    loss: Option<Fault>,
    /// The node's status at the end of its last run.
    last_run: Option<Status>,
    /// The peer addresses that were known at the start. A node that joins has none until a leader sends it the membership.
    first_contacts: Vec<String>,
    /// The supervisor that has admitted an initial member without data, until its start.
    empty_start: Option<Supervisor>,
}

impl Rejoin {
    /// The default of [`limit`](Rejoin::limit).
    pub const DEFAULT_LIMIT: u32 = 3;

    /// Replaces the member's ID when that is needed, and waits until it is possible. A new cluster is bootstrapped
    /// only when every initial member has confirmed that it is empty.
    pub fn automatic() -> Rejoin {
        Rejoin::manual().limit(Rejoin::DEFAULT_LIMIT)
    }

    /// Never changes the membership, and never waits. The member only joins if an operator has added it, or has
    /// removed it and added it again.
    pub fn manual() -> Rejoin {
        Rejoin {
            limit: None,
            owns: |_| true,
            request: None,
            recoverer: None,
            asks_for_id: false,
            reporter: Reporter::default(),
            features: FEATURE_LEVEL,
            may_recover: true,
            is_damaged: false,
            loss: None,
            last_run: None,
            first_contacts: Vec::new(),
            empty_start: None,
        }
    }

    /// Allows this many new IDs in 24 hours, and makes the policy automatic. The count is kept in the membership.
    pub fn limit(mut self, count: u32) -> Rejoin {
        self.limit = Some(count);
        self
    }

    /// Says which files of the data directory belong to the node and its state machine. Only these are moved
    /// aside. The default is all.
    pub fn files(mut self, owns: fn(&str) -> bool) -> Rejoin {
        self.owns = owns;
        self
    }

    /// Does not start on data of `cluster`, and waits instead for the cluster that an operator
    /// [recovers](crate::recover::Recovery::keep_members) from the member `name`. This keeps a majority with
    /// outdated data from electing a leader meanwhile. It has no effect while that member or a quorum runs in
    /// `cluster`. An empty member does not bootstrap a cluster. It makes the policy automatic.
    pub fn await_recovery(mut self, name: impl Into<String>, cluster: u64) -> Rejoin {
        let source = name.into();
        self.request = Some(Request { source, cluster });
        self.limit.get_or_insert(Rejoin::DEFAULT_LIMIT);
        self
    }

    /// Whether the policy replaces IDs.
    pub fn is_automatic(&self) -> bool {
        self.limit.is_some()
    }

    /// Makes the member that [`await_recovery`](Rejoin::await_recovery) names carry the recovery out.
    #[doc(hidden)]
    pub fn recoverer(mut self, recoverer: Recoverer) -> Rejoin {
        self.recoverer = Some(recoverer);
        self
    }

    /// Makes a member that [joins](crate::Config::join) ask the others for its ID, even with a manual policy.
    #[doc(hidden)]
    pub fn ask_for_id(mut self) -> Rejoin {
        self.asks_for_id = true;
        self
    }

    /// Names a program's own commands and flags in the advice.
    #[doc(hidden)]
    pub fn wording(mut self, wording: Wording) -> Rejoin {
        self.reporter.wording = wording;
        self
    }

    /// A handle that tells at any time why the member waits, has no leader, or has stopped.
    pub fn advisor(&self) -> Advisor {
        self.reporter.advisor.clone()
    }
}

/// Describes a cause that a survey has shown, with the names of these members.
fn describe(cause: Cause, members: &BTreeMap<NodeId, Member>) -> Fault {
    describe_cause(cause, |id| {
        members
            .get(id)
            .map(|it| it.name.clone())
            .filter(|name| !name.is_empty())
    })
}
