//! Finds the [`Cause`] of an error, and turns the last one into the [`Exit`] of a supervised member.

use quorate_base::StateMachine;
use quorate_dir::StartError;
use quorate_node::rejoin::Denial;
use thiserror::Error;

use super::{Advice, Cause, Fault, Rejoin, RejoinError};
use crate::Remedy;
use crate::error::Fatal;
use crate::group::handle::Handle;
use crate::status::Status;

/// Why a supervised member has stopped. Its text has the cause and the remedies.
#[derive(Debug, Error)]
#[error("{}", .advice.message)]
#[non_exhaustive]
pub struct Exit {
    /// The cause and its remedies.
    pub advice: Advice,
    /// A service manager must not start the member again.
    pub is_final: bool,
    /// The last error.
    pub error: RejoinError,
}

/// Why this node has ended with that error.
pub(super) fn fault_of_node<S: StateMachine>(node: &Handle<S>, fatal: &Fatal) -> Fault {
    let mut fault = match fatal {
        Fatal::Refused(fault) => fault.clone(),
        _ => fatal.fault(),
    };
    // A new ID does not help a member whose history conflicts with the cluster's.
    if fault.cause == Cause::Rejected && !node.repair_status().history.conflicts.is_empty() {
        fault.cause = Cause::Contradicted;
    }
    fault
}

impl Rejoin {
    /// Notes why the node has ended. Returns whether the member looks for a new place.
    pub(super) fn retries(&mut self, fault: &Fault, status: &Status, had_leader: bool) -> bool {
        // The node itself has met its successor, before this supervisor began to watch it.
        let is_superseded = fault.cause == Cause::Superseded;
        let retries = is_superseded || fault.cause.is_retried(self.is_automatic(), had_leader);
        if retries {
            let mut loss = fault.clone();
            if loss.cause == Cause::Removed {
                loss.evidence = format!("member {:x} was removed from the cluster", status.id.0);
            }
            (self.loss, self.last_run) = (Some(loss), Some(status.clone()));
        }
        retries
    }

    pub(super) fn cannot_start(&self, error: StartError) -> Box<Exit> {
        self.exit(error.fault(), error.into(), true)
    }

    pub(super) fn stopped(&self, mut fault: Fault, fatal: Fatal, status: &Status) -> Box<Exit> {
        fault.evidence = fatal.fault().evidence;
        let has_peers = status.membership.members.keys().ne([&status.id]);
        self.exit(fault, fatal.into(), has_peers)
    }

    /// The cluster gives the member no place because of `obstacle`. `loss` says why it needs one.
    pub(super) fn refused(&mut self, obstacle: Fault, loss: Option<Fault>) -> Box<Exit> {
        let advice = self.reporter.advise(&obstacle, self.is_automatic());
        let why = advice.message.clone();
        let error = match obstacle.cause {
            Cause::NoLeader | Cause::NoQuorum(_) | Cause::Forked(_) | Cause::Unreachable => {
                RejoinError::NoQuorum(why)
            }
            Cause::OtherHistory(_) => return self.exit(obstacle, RejoinError::OtherHistory(why), true),
            Cause::Denied(Denial::Limit | Denial::Features) => RejoinError::Refused(why),
            Cause::Denied(_) => RejoinError::NotMember(why),
            _ => RejoinError::Refused(why),
        };
        // Nobody has asked a manual member to find a place, so what it reports is the loss.
        let Some(loss) = loss.filter(|_| !self.is_automatic()) else {
            return self.exit(obstacle, error, true);
        };
        // Start scripts look for etcd's words.
        let loss = match (&loss.cause, &obstacle.cause) {
            // A later ID has its place, so it cannot simply be added.
            (Cause::Removed, Cause::NotReplaced) => Fault::new(Cause::NotReplaced, Fatal::Removed),
            (Cause::Removed, _) => Fatal::Removed.fault(),
            _ => loss,
        };
        let mut exit = self.exit(loss, error, true);
        if matches!(obstacle.cause, Cause::NoQuorum(_) | Cause::Forked(_)) {
            tracing::warn!("{}", advice.message);
            exit.advice.remedies.extend(advice.remedies);
            exit.advice.remedies.sort();
            exit.advice.remedies.dedup();
            self.reporter.advisor.set(Some(exit.advice.clone()));
        }
        exit
    }

    pub(super) fn exit(&self, fault: Fault, error: RejoinError, has_peers: bool) -> Box<Exit> {
        use Cause::*;
        let mut remedies = fault.cause.remedies(self.is_automatic());
        remedies.retain(|it| {
            has_peers
                || !matches!(
                    it,
                    Remedy::Rejoin | Remedy::AddAgain | Remedy::MoveAway | Remedy::RecoverOffline
                )
        });
        let advice = self.reporter.wording.advise(&fault, remedies);
        self.reporter.advisor.set(Some(advice.clone()));
        let is_final = matches!(
            fault.cause,
            Rejected
                | FilesLost
                | Contradicted
                | Diverged
                | Removed
                | Superseded
                | NotReplaced
                | OtherHistory(_)
                | Denied(Denial::Limit | Denial::Features)
        );
        Box::new(Exit {
            advice,
            is_final,
            error,
        })
    }
}
