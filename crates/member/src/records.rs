//! What a member records for diagnostics: its activity, its events, and the journal of revisions. The layers above write
//! here, and no request depends on it. [`Common`](common::Common), the handle of this layer,
//! joins the records to the gate.

pub(crate) mod activity;
pub(crate) mod common;
pub mod events;
pub(crate) mod journal;
pub(crate) mod lease_owners;
pub(crate) mod writes;

use std::sync::Arc;

#[derive(Clone, Default)]
pub struct Records {
    pub activity: Arc<activity::Activity>,
    pub events: Arc<events::EventLog>,
    pub journal: Arc<journal::Journal>,
    pub(crate) lease_owners: Arc<lease_owners::Owners>,
    pub(crate) writes: writes::Writes,
}
