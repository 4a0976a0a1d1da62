//! What an operator asks a member through the admin API, and the member's metrics. The member's own layers cannot
//! call any of it.

pub mod activity;
mod browse;
pub mod history;
mod inspect;
mod leases;
mod locks;
mod metrics;
mod objects;
mod raft_state;
mod reporter;
pub mod revert;
mod scan;
mod services;
mod usage;

use std::ops::Deref;
use std::sync::Arc;

use crate::gate::Gate;
use crate::records::Records;
use crate::store::member::MemberState;
use crate::supervise::supervise;
use crate::{Common, Handles, Running};

pub use inspect::{MemberStatus, StatusReader, Vitals};
pub use reporter::Reporter;

/// The diagnostics of one member, for one thread.
#[derive(Clone)]
pub struct Diagnostics {
    handles: Arc<Handles>,
    gate: Gate,
    member: Arc<MemberState>,
    records: Records,
    state: Arc<State>,
}

/// What all threads share.
#[derive(Default)]
struct State {
    scan_limits: scan::ScanLimits,
    samples: inspect::Samples,
    key_counter: metrics::KeyCounter,
}

impl Diagnostics {
    /// Adds the diagnostics to a member, and begins to sample its health.
    pub(crate) fn start(handles: Arc<Handles>, running: &mut Running) -> Arc<Diagnostics> {
        let diagnostics = Diagnostics::new(handles, Arc::default());
        let sampled = diagnostics.clone();
        running.spawn(supervise("health sampling", move || {
            inspect::run(sampled.clone())
        }));
        diagnostics
    }

    /// The same diagnostics, with the handles of another thread.
    pub(crate) fn for_thread(&self, handles: Arc<Handles>) -> Arc<Diagnostics> {
        Diagnostics::new(handles, self.state.clone())
    }

    fn new(handles: Arc<Handles>, state: Arc<State>) -> Arc<Diagnostics> {
        Arc::new(Diagnostics {
            gate: handles.gate().clone(),
            member: handles.gate().member.clone(),
            records: handles.records().clone(),
            handles,
            state,
        })
    }
}

impl Deref for Diagnostics {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.handles
    }
}
