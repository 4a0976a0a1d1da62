//! A state from a backup, restored and verified in a temporary directory and opened for reading.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use quorate::DirDisk;
use quorate_backup::archive::{Archive, Moment, Observer, Proof, Recovery, next_saved_revision};
use quorate_backup::{Bump, NodeConfigSource};
use quorate_kv::{Kv, Options};

use super::{describe_proof, not_fetched, refused, report_choice};
use crate::client::Failure;
use crate::scratch::Scratch;
use crate::snapshot::args::FounderArgs;
use crate::snapshot::config_of;

/// See the module. A scratch directory holds one at a time.
pub struct Opened {
    /// The store.
    pub kv: Kv,
    /// The revision of the moment. It is earlier than the store's if the backup has it only in the history of a
    /// later state, and may then be compacted.
    pub revision: i64,
    /// The timeline that it is from.
    pub timeline: u64,
    /// The revision of the snapshot that it was built from.
    pub first_revision: i64,
    proof: Proof,
    _dir: Removed,
}

struct Removed(PathBuf);

impl Drop for Removed {
    fn drop(&mut self) {
        // The scratch directory goes at the end in any case.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Opened {
    /// Restores a moment as `quorate restore` would. For a revision before the oldest snapshot or in a gap, it
    /// restores the next state and does not call the observer. See [`Recovery::fetch_observed`] for the observer.
    pub async fn restore(
        scratch: &Scratch,
        archive: &Archive,
        timeline: Option<u64>,
        moment: Moment,
        observer: Option<Observer>,
    ) -> Result<Opened, Failure> {
        let wanted = match moment {
            Moment::Revision(revision) => Some(revision),
            Moment::Latest | Moment::Time(_) => None,
        };
        let next = match wanted {
            Some(revision) => next_saved_revision(archive, timeline, revision)
                .await
                .map_err(refused)?,
            None => None,
        };
        let (timeline, moment, observer) = match next {
            Some((timeline, revision)) => (Some(timeline), Moment::Revision(revision), None),
            None => (timeline, moment, observer),
        };
        let dir = Removed(scratch.0.join("state"));
        fs::create_dir(&dir.0).map_err(refused)?;
        let config = config_of(&FounderArgs::scratch(dir.0.join("data")))?;
        let copy = dir.0.join("snapshot.db");
        let recovery = Recovery::fetch_observed(archive, timeline, moment, true, &copy, observer).await;
        let mut recovery = recovery.map_err(|error| not_fetched(error, "--to"))?;
        report_choice(&mut recovery);
        let (timeline, first_revision) = (recovery.timeline, recovery.first_revision);
        let (_, proof) = recovery.restore(&config, Bump::default()).map_err(refused)?;
        let node = config.node_config();
        let disk = Arc::new(DirDisk::open(node.data_dir).map_err(refused)?);
        let kv = Kv::open(disk, Options::of_member(node.id.0)).map_err(refused)?;
        Ok(Opened {
            revision: wanted.filter(|_| next.is_some()).unwrap_or(kv.revision()),
            kv,
            timeline,
            first_revision,
            proof,
            _dir: dir,
        })
    }

    /// Warns on standard error if the hashes could not vouch for the state.
    pub fn warn_if_unproven(&self) {
        if self.proof.state_hash_at.is_none() || !self.proof.is_chained {
            eprint!("{}", describe_proof(&self.proof));
        }
    }
}
