//! What a member records for diagnostics: its activity, its events, and the journal of revisions. The layers above write
//! here, and no request depends on it.

pub mod activity;
pub mod events;
pub(crate) mod journal;
pub(crate) mod lease_owners;
