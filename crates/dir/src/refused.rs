//! The `refused` file records that a peer has refused this data directory for good: the peer's records of it
//! contradict its data. The directory then stays refused. Otherwise a supervisor could restart the node so
//! often that its peers no longer remember the start by which they recognise it.
//!
//! The file holds the refused incarnation and the reason. A new cluster that is recovered from this directory
//! has another incarnation and may start. The file's space is reserved in advance, as `refused.new`, since
//! starts are counted on a full disk, too.

use std::io;
use std::path::Path;

use quorate_base::Disk;
use quorate_node::supervisor::{Cause, Fault};

use super::identity::is_bad_sector;
use crate::StartError;

/// The file's name.
pub const NAME: &str = "refused";
const STAGING: &str = "refused.new";
/// The length of the file. Zeros follow the text.
const LEN: usize = 4096;

/// In the file `refused`, this tag before the reason records [`Cause::Superseded`]. Earlier releases print it with the reason.
pub const SUPERSEDED: &str = "superseded: ";

/// What the file `refused` says about a loss.
pub fn record_of(loss: &Fault) -> String {
    let tag = if loss.cause == Cause::Superseded {
        SUPERSEDED
    } else {
        ""
    };
    format!("{tag}{}", loss.evidence)
}

/// Reserves the space for the file, unless an earlier start has.
pub fn reserve(disk: &dyn Disk) -> io::Result<()> {
    let file = disk.open(STAGING, true)?;
    if file.len()? < LEN as u64 {
        file.write_at(0, &[0; LEN])?;
        file.sync()?;
        disk.sync_dir()?;
    }
    Ok(())
}

/// Records that this incarnation was refused.
pub fn note(disk: &dyn Disk, incarnation: u64, why: &str) -> io::Result<()> {
    let file = disk.open(STAGING, true)?;
    let mut text = format!("{incarnation:016x}\n{why}\n").into_bytes();
    text.resize(LEN, 0);
    file.write_at(0, &text)?;
    file.sync()?;
    disk.rename(STAGING, NAME)?;
    disk.sync_dir()
}

/// Returns an error if this incarnation was refused.
pub fn check(disk: &dyn Disk, dir: &Path, incarnation: u64) -> Result<(), StartError> {
    let failed = || StartError::io(format!("read {}", dir.join(NAME).display()));
    let file = match disk.open(NAME, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed()(error)),
    };
    let len = file.len().map_err(failed())?.min(LEN as u64) as usize;
    let mut text = vec![0; len];
    match file.read_at(0, &mut text) {
        Err(error) if is_bad_sector(&error) => text = format!("its reason cannot be read: {error}").into(),
        read => read.map_err(failed())?,
    }
    let text = String::from_utf8_lossy(&text);
    let text = text.trim_end_matches('\0');
    match text.split_once('\n') {
        Some((other, _)) if u64::from_str_radix(other, 16).is_ok_and(|other| other != incarnation) => Ok(()),
        // A file with any other content refuses as well.
        split => Err(StartError::Refused {
            file: dir.join(NAME),
            why: split.map_or(text, |(_, why)| why).trim().to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::{Call, TempDir, hooked};

    use super::*;
    use crate::DirDisk;

    /// Starts are counted on a full disk. So each of them must be able to record a refusal. Otherwise there
    /// could be more starts than the peers remember.
    #[test]
    fn a_refusal_is_recorded_on_a_full_disk() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        reserve(&disk).unwrap();
        check(&disk, dir.path(), 7).unwrap();
        let full = hooked(disk, |name, call| match call {
            Call::Create => panic!("there is no room for {name}"),
            Call::Write { end, len } if end > len => panic!("there is no room"),
            Call::SetLen => panic!("what was cut off might not be had again"),
            _ => Ok(()),
        });
        reserve(&*full).unwrap();
        let long = "it was wiped. ".repeat(1000);
        note(&*full, 7, &long).unwrap();
        let error = check(&*full, dir.path(), 7).unwrap_err().to_string();
        assert!(error.contains("it was wiped") && !error.contains('\0'), "{error}");
        check(&*full, dir.path(), 8).unwrap();
    }

    #[test]
    fn a_refusal_holds_for_its_incarnation_until_the_file_is_removed() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        check(&disk, dir.path(), 7).unwrap();
        note(&disk, 7, "it was wiped").unwrap();
        let error = check(&disk, dir.path(), 7).unwrap_err().to_string();
        assert!(error.contains("it was wiped"), "{error}");
        check(&disk, dir.path(), 8).unwrap();
        std::fs::write(dir.path().join(NAME), "garbage").unwrap();
        assert!(check(&disk, dir.path(), 8).is_err());
        std::fs::remove_file(dir.path().join(NAME)).unwrap();
        check(&disk, dir.path(), 7).unwrap();
    }
}
