//! Finds the [`Cause`] of an error, and turns the last one into the [`Exit`] of a supervised member.

use std::sync::PoisonError;

use quorate_base::disk::is_full;
use quorate_base::{Damage, StateMachine};
use quorate_env::fs;
use quorate_node::known_peers::KnownPeersError;
use quorate_node::rejoin::Denial;
use quorate_wal::OpenError;
use thiserror::Error;

use super::{Advice, Cause, Rejoin, RejoinError, Wording};
use crate::Remedy;
use crate::error::{Fatal, StartError};
use crate::group::handle::{Handle, Shared};
use crate::group::status::Status;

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

/// A cause, and what has shown it.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub cause: Cause,
    pub evidence: String,
}

impl Fault {
    pub fn new(cause: Cause, evidence: impl ToString) -> Fault {
        Fault {
            cause,
            evidence: evidence.to_string(),
        }
    }

    pub(super) fn of_start(error: &StartError) -> Fault {
        let cause = match error {
            _ if error.is_unreadable() => Cause::Damaged,
            StartError::Log(error) => return Fault::of_log(error),
            StartError::Identity { file, .. } if fs::is_forbidden(file) => Cause::Failed,
            StartError::Roster {
                source: KnownPeersError::Damaged(_),
                ..
            } => Cause::Damaged,
            _ if error.is_corruption() => Cause::Damaged,
            StartError::Refused { .. } => Cause::Rejected,
            // The inspection of the directory finds its other reasons.
            StartError::Boot { .. } => Cause::Mismatched,
            StartError::WrongCluster { .. }
            | StartError::WrongMember { .. }
            | StartError::WrongToken { .. } => Cause::WrongDirectory,
            StartError::Machine(source) if Damage::of(source).is_some() => Cause::DamagedState,
            StartError::Io { source, .. }
            | StartError::Machine(source)
            | StartError::Roster {
                source: KnownPeersError::Io(source),
                ..
            } if is_full(source) => Cause::Storage,
            _ => Cause::Failed,
        };
        Fault::new(cause, error)
    }

    pub fn of_log(error: &OpenError) -> Fault {
        let cause = match error {
            OpenError::Disk(error) if error.is_full() => Cause::Storage,
            _ if error.is_corruption() => Cause::Damaged,
            _ => Cause::Failed,
        };
        Fault::new(cause, error)
    }

    /// Whether a start has failed because the data is corrupt, incomplete or rejected.
    pub(super) fn is_loss(&self) -> bool {
        matches!(self.cause, Cause::Damaged | Cause::Mismatched | Cause::Rejected)
    }

    pub(super) fn of_fatal(fatal: &Fatal) -> Fault {
        let cause = match fatal {
            Fatal::Refused(why) => return Fault::new(Cause::Rejected, why),
            Fatal::Removed => Cause::Removed,
            Fatal::Log(_) | Fatal::Stage(_) | Fatal::Peers(_) | Fatal::Machine(_) => Cause::Storage,
            Fatal::Node(_) | Fatal::DiskHangs | Fatal::Panic(_) => Cause::Failed,
        };
        Fault::new(cause, fatal)
    }

    /// [`Fatal`] is released and cannot get more variants, so a node records the exact cause beside it.
    pub(super) fn of_node<S: StateMachine>(node: &Handle<S>, fatal: &Fatal) -> Fault {
        let mut fault = match (node.shared().fault(), fatal) {
            (Some(fault), Fatal::Refused(_)) => fault,
            (Some(fault), _) => Fault::new(fault.cause, fatal),
            // The program itself has stopped the node.
            (None, Fatal::Refused(why)) => Fault::new(Cause::Diverged, why),
            (None, _) => Fault::of_fatal(fatal),
        };
        // A new ID does not help a member whose history conflicts with the cluster's.
        if fault.cause == Cause::Rejected && !node.repair_status().history.conflicts.is_empty() {
            fault.cause = Cause::Contradicted;
        }
        fault
    }

    /// The evidence and the remedies, for a node that has no supervisor.
    pub fn explain(&self) -> String {
        Wording::default().advise(self, self.cause.remedies(true)).message
    }
}

impl StartError {
    /// The cause of this error and its remedies, for a node that no [`Rejoin`] supervises.
    pub fn advice(&self) -> Advice {
        Wording::default().advise_on(self)
    }
}

impl<S: StateMachine> Shared<S> {
    /// Records why the node is about to end.
    pub(crate) fn record_fault(&self, fault: Fault) {
        *self.fault.lock().unwrap_or_else(PoisonError::into_inner) = Some(fault);
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.fault.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The error of a node that must not take part in the cluster.
    pub(crate) fn refuse(&self, cause: Cause, why: String) -> Fatal {
        self.record_fault(Fault::new(cause, &why));
        Fatal::Refused(why)
    }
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
        self.exit(Fault::of_start(&error), error.into(), true)
    }

    pub(super) fn stopped(&self, mut fault: Fault, fatal: Fatal, status: &Status) -> Box<Exit> {
        if matches!(fatal, Fatal::Refused(_)) {
            fault.evidence = Fatal::Refused(fault.evidence).to_string();
        }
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
            (Cause::Removed, _) => Fault::of_fatal(&Fatal::Removed),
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
