//! Why a request failed, in the words that clients read. `quorate` returns these types unchanged.

use quorate_base::NodeId;
use quorate_raft::{BadChange, ChangeRefused};
use thiserror::Error;

/// How a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It certainly did not and will not take effect.
    NotDone(Reason),
    /// It may or may not take effect.
    Unknown(Reason),
}

/// Why a request was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum Reason {
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// The leader changed meanwhile.
    #[error("leader changed")]
    LeaderChanged,
    /// The link to the leader broke.
    #[error("the connection to the leader was lost")]
    LinkDown,
    /// It took too long.
    #[error("request timed out")]
    Timeout,
    /// The command is longer than the limit, which is `Config::max_proposal` in `quorate`.
    #[error("command is too large")]
    TooLarge,
    /// The node is stopping or has stopped.
    #[error("node is stopping")]
    Stopped,
    /// Too many requests wait: try again later.
    #[error("too many requests")]
    Busy,
    /// The disk has no room for the log.
    #[error("no space left for the log")]
    NoSpace,
}

/// Why a membership change was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ChangeError {
    /// The membership was not changed, and will not be.
    #[error("not executed: {0}")]
    NotDone(ChangeRefusal),
    /// The membership may have been changed, or may yet be.
    #[error("outcome unknown: {0}")]
    Unknown(Reason),
}

/// Why a membership change was not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ChangeRefusal {
    /// Another change was under way until this one's deadline.
    #[error("another membership change is in progress")]
    Pending,
    /// Leadership was being transferred until this change's deadline.
    #[error("a leadership transfer is in progress")]
    Transferring,
    /// A learner is too far behind to become a voter.
    #[error("learner {:x} has not caught up with the leader yet", .0.0)]
    NotCaughtUp(NodeId),
    /// Of the voters after the change, no majority is alive. Can be forced.
    #[error("too few members are active for a quorum after the change")]
    WouldLoseQuorum,
    /// It names a node that is no member.
    #[error("{:x} is not a member", .0.0)]
    NotMember(NodeId),
    /// It adds a node that is a member already.
    #[error("{:x} is already a member", .0.0)]
    AlreadyMember(NodeId),
    /// It adds a member that was removed before. Ids are never used again.
    #[error("member {:x} was permanently removed, and its ID cannot be reused", .0.0)]
    WasRemoved(NodeId),
    /// It promotes a member that votes already.
    #[error("{:x} is not a learner", .0.0)]
    NotLearner(NodeId),
    /// It leaves no voter.
    #[error("the change would leave no voters")]
    NoVoters,
    /// It changes nothing.
    #[error("the change has no effect")]
    Nothing,
    /// Some member runs a release that does not know membership changes.
    #[error(
        "membership changes are not available: upgrade all members first, or use `Groups::relocate` if this is \
         one of many groups"
    )]
    Level,
    /// A reason for which any request can fail.
    #[error(transparent)]
    Request(Reason),
}

impl From<ChangeRefused> for ChangeRefusal {
    fn from(why: ChangeRefused) -> ChangeRefusal {
        match why {
            ChangeRefused::NotLeader(_) => ChangeRefusal::Request(Reason::NoLeader),
            ChangeRefused::Transferring => ChangeRefusal::Transferring,
            ChangeRefused::Pending => ChangeRefusal::Pending,
            ChangeRefused::NotCaughtUp(id) => ChangeRefusal::NotCaughtUp(id),
            ChangeRefused::WouldLoseQuorum => ChangeRefusal::WouldLoseQuorum,
            ChangeRefused::Bad(bad) => match bad {
                BadChange::NotMember(id) => ChangeRefusal::NotMember(id),
                BadChange::AlreadyMember(id) => ChangeRefusal::AlreadyMember(id),
                BadChange::WasRemoved(id) => ChangeRefusal::WasRemoved(id),
                BadChange::NotLearner(id) => ChangeRefusal::NotLearner(id),
                BadChange::NoVoters => ChangeRefusal::NoVoters,
                // The level never falls, so there is nothing to do.
                BadChange::Nothing | BadChange::LowerLevel => ChangeRefusal::Nothing,
            },
        }
    }
}
