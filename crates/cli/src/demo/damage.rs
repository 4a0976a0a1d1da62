//! Damage to a member's files, for the demo's Corrupt and Wipe disk controls. The members are not told of it, and the
//! demo takes no part in the repair. It only keeps a majority intact, because a cluster never repairs the loss of one.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_admin::Millis;
use quorate_admin::repair::{MemberRepairs, RepairState, Repairs};
use serde::Serialize;
use thiserror::Error;

/// The members' `--scrub-interval`. It is short, so that they find corruption while somebody is watching.
pub const SCRUB_INTERVAL_MS: Millis = 10_000;

const BLOCK_BYTES: u64 = 4096;
const MAX_CORRUPT_BLOCKS: usize = 1024;

/// Flips a bit in each of the store's first blocks. A single flip would often hit a block that is not in use.
pub fn corrupt(data_dir: &Path) -> io::Result<()> {
    let store = OpenOptions::new()
        .read(true)
        .write(true)
        .open(data_dir.join("store"))?;
    let blocks = store.metadata()?.len() / BLOCK_BYTES;
    let mut random = [[0; 2]; MAX_CORRUPT_BLOCKS];
    getrandom::fill(random.as_flattened_mut()).map_err(|error| io::Error::other(error.to_string()))?;
    for (block, [position, bit]) in (0..blocks).zip(random) {
        let (offset, mut byte) = (block * BLOCK_BYTES + u64::from(position), [0]);
        store.read_exact_at(&mut byte, offset)?;
        store.write_all_at(&[byte[0] ^ (1 << (bit % 8))], offset)?;
    }
    Ok(())
}

/// Deletes the data of a member that is not running.
pub fn wipe(data_dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// What was done to a member's files.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    Corrupted,
    Wiped,
}

/// Why the demo does not damage a member.
#[derive(Debug, Error)]
pub enum Refusal {
    #[error("{0} has not been repaired yet")]
    Unrepaired(String),
    #[error("a repair of {0} needs other members, and this demo has none")]
    Alone(String),
    #[error(
        "a repair of {member} needs {needed} other members that are up and intact, but the cluster has {intact}"
    )]
    NoMajority {
        member: String,
        needed: usize,
        intact: usize,
    },
}

/// The damage that is not repaired yet, with its time. A member reports that it is healthy until it finds the damage.
#[derive(Debug, Default)]
pub struct Unrepaired(BTreeMap<String, (Damage, Millis)>);

impl Unrepaired {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn of(&self, member: &str) -> Option<Damage> {
        self.0.get(member).map(|(damage, _)| *damage)
    }

    /// Records damage that is about to be done, if the other members can repair it.
    pub fn add(
        &mut self,
        member: &str,
        damage: Damage,
        now: Millis,
        repairs: &Repairs,
        has_witness: bool,
    ) -> Result<(), Refusal> {
        self.update(repairs);
        let is_intact =
            |report: &MemberRepairs| report.state == RepairState::Healthy && self.of(&report.name).is_none();
        let (own, others): (Vec<_>, Vec<_>) =
            repairs.members.iter().partition(|report| report.name == member);
        let members = repairs.members.len() + repairs.missing.len();
        let needed = if has_witness {
            members.div_ceil(2)
        } else {
            members / 2 + 1
        };
        let intact = others.into_iter().filter(|report| is_intact(report)).count();
        let member = member.to_owned();
        if self.of(&member).is_some() || !own.into_iter().all(is_intact) {
            Err(Refusal::Unrepaired(member))
        } else if members == 1 {
            Err(Refusal::Alone(member))
        } else if intact < needed {
            Err(Refusal::NoMajority {
                member,
                needed,
                intact,
            })
        } else {
            self.0.insert(member, (damage, now));
            Ok(())
        }
    }

    pub fn remove(&mut self, member: &str) {
        self.0.remove(member);
    }

    /// Forgets the damage that the members have repaired.
    pub fn update(&mut self, repairs: &Repairs) {
        for report in &repairs.members {
            if self
                .0
                .get(&report.name)
                .is_some_and(|(_, at)| is_repaired(report, *at))
            {
                self.remove(&report.name);
            }
        }
    }
}

fn is_repaired(report: &MemberRepairs, damaged_at: Millis) -> bool {
    let has_repaired = report.repairs.iter().any(|repair| repair.started >= damaged_at);
    // A snapshot or a defragmentation may have replaced the store before the damage was found.
    let has_scrubbed = report.scrub.last_completed > Some(damaged_at + 3 * SCRUB_INTERVAL_MS);
    report.state == RepairState::Healthy && (has_repaired || has_scrubbed)
}
