//! The state of a group: a set of numbers. Inserting is idempotent, so a test may repeat a command whose outcome
//! is unknown.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::{Checkpointed, Disk, GroupId, Handle, LogId, State};

use super::{Fault, Faults};

/// Only this group has a state hash.
pub const HASHED: GroupId = GroupId(1_000_000);

pub type Machine = Checkpointed<Shard>;
pub type Replica = Handle<Machine>;

pub struct Shard {
    pub numbers: BTreeSet<u64>,
    /// The commands applied since it was opened.
    pub commands: u64,
    group: GroupId,
    faults: Arc<Faults>,
    failure: Option<io::Error>,
}

pub fn insert(number: u64) -> Bytes {
    insert_padded(number, 8)
}

pub fn insert_padded(number: u64, length: usize) -> Bytes {
    let mut command = vec![0; length];
    command[..8].copy_from_slice(&number.to_le_bytes());
    command.into()
}

impl Shard {
    pub fn opener(faults: &Arc<Faults>) -> impl Fn(GroupId, Arc<dyn Disk>) -> io::Result<Machine> + use<> {
        let faults = faults.clone();
        move |group, disk| {
            faults.state().opened.push(group);
            match faults.pass(group, Fault::BlocksInOpen) {
                Some(Fault::CannotOpen) => return Err(io::Error::other("injected")),
                Some(Fault::PanicsInOpen) => panic!("injected"),
                _ => faults.state().alive += 1,
            }
            let shard = Shard {
                numbers: BTreeSet::new(),
                commands: 0,
                group,
                faults: faults.clone(),
                failure: None,
            };
            Checkpointed::open(disk, shard)
        }
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.faults.state().alive -= 1;
    }
}

impl State for Shard {
    type Output = ();

    fn apply(&mut self, _: LogId, command: &Bytes) {
        match self.faults.pass(self.group, Fault::Blocks) {
            Some(Fault::Panics) => panic!("injected"),
            Some(Fault::ReportsFailure) => self.failure = Some(io::Error::other("injected")),
            Some(Fault::IsSlow) => std::thread::sleep(Duration::from_millis(10)),
            Some(Fault::Diverges) => drop(self.numbers.insert(u64::MAX)),
            _ => {}
        }
        self.numbers
            .insert(u64::from_le_bytes(command[..8].try_into().unwrap()));
        self.commands += 1;
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.failure.take()
    }

    fn state_hash(&self) -> Option<u64> {
        (self.group == HASHED).then_some(self.numbers.len() as u64)
    }

    fn save(&self) -> Vec<u8> {
        self.numbers
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
        self.numbers = saved.chunks(8).map(number).collect();
        Ok(())
    }
}
