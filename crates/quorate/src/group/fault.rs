//! Records why a node ends.

use std::sync::PoisonError;

use quorate_base::StateMachine;
use quorate_node::supervisor::{Cause, Fault};

use super::handle::Shared;
use crate::error::Fatal;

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
