//! Reads the file `quorate-history` at a start. `quorate_node::history` has its format and purpose.

use std::path::Path;

use quorate_base::{Disk, NodeId};
use quorate_node::history::{FILE, HistoryFile, Provenance};

use super::identity::Identity;

/// What this directory has recorded. The member learns it again from its log and its leader if the file is lost.
pub fn load(disk: &dyn Disk, dir: &Path, identity: &Identity) -> Provenance {
    let mut provenance = Provenance::default();
    match HistoryFile::load(disk) {
        Ok(Some(file)) if belongs_to(&file, identity) => provenance = file.provenance,
        Ok(_) => {}
        Err(error) => {
            let file = dir.join(FILE);
            tracing::warn!(%error, file = %file.display(), "cannot read the history of the log: rebuilding it");
            // The file may have said that the state is a copy, or disputed.
            (provenance.source, provenance.is_disputed) =
                (Some(NodeId::ZERO), HistoryFile::may_be_disputed(disk));
        }
    }
    provenance
}

/// A recovery leaves the former cluster's file behind, and so does a rejoin by a release that does not know it.
pub fn belongs_to(file: &HistoryFile, identity: &Identity) -> bool {
    (file.cluster, file.incarnation) == (identity.cluster(), identity.incarnation())
}
