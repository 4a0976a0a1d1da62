//! The empty file which records that a replica's state is disputed: its hash has differed from another's, and no
//! majority has confirmed it since. Whatever replaces such a state must keep it, also after a restart. A single group
//! records this in its history.

use std::io;

use quorate_base::{Disk, StateMachine};

/// The file's name.
pub const FILE: &str = "quorate-disputed";

/// Whether the replica that has this disk is disputed.
pub fn is_recorded(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.list()?.iter().any(|name| name == FILE))
}

/// Creates or removes the file, durably.
pub fn record(disk: &dyn Disk, is_disputed: bool) -> io::Result<()> {
    if is_disputed {
        disk.open(FILE, true)?.sync()?;
    } else if is_recorded(disk)? {
        disk.remove(FILE)?;
    }
    disk.sync_dir()
}

/// Returns whether there is a dispute. If so, keeps what an interrupted replacement has moved aside.
pub fn resume(disk: &dyn Disk, machine: &mut impl StateMachine) -> io::Result<bool> {
    let is_disputed = is_recorded(disk)?;
    if is_disputed {
        machine.keep_damaged()?;
    }
    Ok(is_disputed)
}
