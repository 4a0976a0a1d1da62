//! The file `recovered-witness` lists the records of former clusters that this member has yet to
//! retire. It is JSON, and earlier releases ignore it.
//!
//! It is written before the recovery is decided. An entry counts only once the configuration lists its `successor`
//! among the removed IDs, which later recoveries inherit.

use std::io;
use std::path::Path;

use quorate_base::disk::replace_file;
use quorate_base::{Disk, NodeId};
use quorate_node::About;
use quorate_raft::Membership;
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::{DirDisk, history};

/// The file's name.
pub const NAME: &str = "recovered-witness";
const STAGING: &str = "recovered-witness.new";
/// No valid file is larger.
const MAX_LEN: u64 = 1 << 20;

/// The witness of a cluster that was recovered.
#[derive(Debug, Serialize, Deserialize)]
pub struct FormerWitness {
    /// The ID of the former cluster.
    pub cluster: u64,
    /// The ID of the new cluster.
    pub successor: u64,
    /// Where the record is.
    pub location: String,
    /// The former history ID. This or `id` identifies the record.
    pub history: Option<u64>,
    /// The record's identity.
    pub id: Option<u64>,
    /// This member's addresses in the former cluster.
    pub addresses: Vec<String>,
    /// An operator has named this member as the source, so it is no test copy, wherever it runs.
    pub is_requested: bool,
}

fn read(disk: &dyn Disk) -> io::Result<Vec<FormerWitness>> {
    let file = disk.open(NAME, false)?;
    let mut bytes = vec![0; file.len()?.min(MAX_LEN) as usize];
    file.read_at(0, &mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

fn load(disk: &dyn Disk) -> Vec<FormerWitness> {
    read(disk).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, file = NAME, "cannot read where the former cluster's witness is: delete its record");
        }
        Vec::new()
    })
}

/// Replaces the list, durably.
pub fn save(disk: &dyn Disk, all: &[FormerWitness]) -> io::Result<()> {
    if all.is_empty() {
        return disk.remove(NAME).and_then(|()| disk.sync_dir());
    }
    replace_file(disk, NAME, STAGING, &serde_json::to_vec_pretty(all)?)
}

/// The entries of the recoveries that have led to this configuration.
pub fn pending(disk: &dyn Disk, config: &Membership) -> Vec<FormerWitness> {
    let mut all = load(disk);
    all.retain(|it| config.removed.contains(&NodeId(it.successor)));
    all
}

/// Adds the witness of `config`, if it has one. `identity` is still that of the former cluster.
pub fn note(
    disk: &dyn Disk,
    dir: &Path,
    identity: &Identity,
    config: &Membership,
    successor: u64,
) -> io::Result<()> {
    let Some(witness) = config.witness() else {
        return Ok(());
    };
    let own = config
        .about
        .get(&identity.member())
        .and_then(|about| About::decode(about).ok());
    let mut all = pending(disk, config);
    all.push(FormerWitness {
        cluster: identity.cluster(),
        successor,
        location: witness.location.to_owned(),
        history: history::load(disk, dir, identity).history.id(),
        id: witness.id,
        addresses: own.map(|it| it.addresses).unwrap_or_default(),
        is_requested: false,
    });
    save(disk, &all)
}

/// Records that an operator has requested the recovery of `cluster` from this member.
pub fn note_request(disk: &dyn Disk, cluster: u64) -> io::Result<()> {
    let mut all = load(disk);
    let Some(former) = all
        .iter_mut()
        .find(|it| it.cluster == cluster && !it.is_requested)
    else {
        return Ok(());
    };
    former.is_requested = true;
    save(disk, &all)
}

/// The location of the record that the member in `dir`, which has just been recovered, is going to retire.
pub fn witness_to_retire(dir: &Path) -> Option<String> {
    Some(load(&DirDisk::open(dir).ok()?).pop()?.location)
}
