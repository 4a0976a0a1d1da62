//! The `boots` file: how often a data directory has been started, and the random number (*nonce*) of each of
//! the last starts. [`identity`](crate::identity) explains their purpose.
//!
//! Every start writes the file, even on a full disk. So it gets its full length when it is created, and is
//! overwritten in place: two slots in turn, each in its own disk block. A slot that a crash left half written
//! does not count, since nothing was sent in its start. If a complete slot is damaged later, the next start
//! uses a number for the second time, with another nonce. Peers refuse it as a second process, which is safe.
//!
//! A slot, all numbers little-endian: "quoboots", incarnation (8), boot (8), number of nonces (4), nonces (8
//! each), CRC32C of everything before it (4), zeros up to 4,096 bytes.

use std::io;

use quorate_base::disk::replace_file;
use quorate_base::{Disk, DiskFile};
use quorate_node::handshake::MAX_NONCES;

use crate::names::BOOTS;

const STAGING: &str = "boots.new";
const MAGIC: [u8; 8] = *b"quoboots";
const SLOT: usize = 4096;

/// The starts of one incarnation of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Boots {
    incarnation: u64,
    /// Starts so far.
    boot: u64,
    /// The nonces of the last starts, oldest first.
    nonces: Vec<u64>,
}

impl Boots {
    /// Creates the file, with no starts yet.
    pub fn make(disk: &dyn Disk, incarnation: u64) -> io::Result<Boots> {
        replace_file(disk, BOOTS, STAGING, &[0; 2 * SLOT])?;
        Ok(Boots {
            incarnation,
            ..Boots::default()
        })
    }

    /// Reads the file. After a recovery it may still have starts of the former incarnation, which do not
    /// count.
    pub fn load(disk: &dyn Disk, incarnation: u64) -> io::Result<Boots> {
        let file = disk.open(BOOTS, false)?;
        let slots = [Boots::read(&*file, 0)?, Boots::read(&*file, SLOT)?];
        let latest = slots
            .into_iter()
            .flatten()
            .filter(|slot| slot.incarnation == incarnation)
            .max_by_key(|slot| slot.boot);
        Ok(latest.unwrap_or(Boots {
            incarnation,
            ..Boots::default()
        }))
    }

    fn read(file: &dyn DiskFile, at: usize) -> io::Result<Option<Boots>> {
        let mut slot = [0; SLOT];
        file.read_at(at as u64, &mut slot)?;
        Ok(Boots::decode(&slot))
    }

    /// Counts a start, durably.
    pub fn begin(&mut self, disk: &dyn Disk, nonce: u64) -> io::Result<()> {
        self.boot += 1;
        self.nonces.push(nonce);
        let surplus = self.nonces.len().saturating_sub(MAX_NONCES);
        self.nonces.drain(..surplus);
        let at = if self.boot.is_multiple_of(2) {
            0
        } else {
            SLOT as u64
        };
        let file = disk.open(BOOTS, false)?;
        file.write_at(at, &self.encode())?;
        file.sync()
    }

    /// The number of this start.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// The nonces of the last starts, oldest first.
    pub fn nonces(&self) -> &[u64] {
        &self.nonces
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(&self.boot.to_le_bytes());
        bytes.extend_from_slice(&(self.nonces.len() as u32).to_le_bytes());
        for nonce in &self.nonces {
            bytes.extend_from_slice(&nonce.to_le_bytes());
        }
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes.resize(SLOT, 0);
        bytes
    }

    fn decode(slot: &[u8; SLOT]) -> Option<Boots> {
        let (magic, rest) = slot.split_first_chunk::<8>()?;
        let (incarnation, rest) = rest.split_first_chunk()?;
        let (boot, rest) = rest.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let count = u32::from_le_bytes(*count) as usize;
        if *magic != MAGIC || count > MAX_NONCES {
            return None;
        }
        let (nonces, rest) = rest.split_at(8 * count);
        let crc = rest.first_chunk()?;
        let covered = slot.len() - rest.len();
        if crc32c::crc32c(&slot[..covered]) != u32::from_le_bytes(*crc) {
            return None;
        }
        let nonces = nonces.as_chunks().0.iter();
        Some(Boots {
            incarnation: u64::from_le_bytes(*incarnation),
            boot: u64::from_le_bytes(*boot),
            nonces: nonces.map(|nonce| u64::from_le_bytes(*nonce)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;
    use crate::DirDisk;

    #[test]
    fn each_start_is_counted_and_the_last_nonces_are_kept() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        assert_eq!(Boots::load(&disk, 7).unwrap_err().kind(), io::ErrorKind::NotFound);
        Boots::make(&disk, 7).unwrap();
        let len = std::fs::metadata(dir.path().join(BOOTS)).unwrap().len();
        for boot in 1..=40 {
            let mut boots = Boots::load(&disk, 7).unwrap();
            boots.begin(&disk, 100 + boot).unwrap();
            assert_eq!(Boots::load(&disk, 7).unwrap(), boots);
            let kept = boot.min(MAX_NONCES as u64);
            let expected: Vec<u64> = (101 + boot - kept..=100 + boot).collect();
            assert_eq!((boots.boot(), boots.nonces()), (boot, &expected[..]));
        }
        let after = std::fs::metadata(dir.path().join(BOOTS)).unwrap().len();
        assert_eq!(after, len, "it has its full length from the beginning");
        assert_eq!(Boots::load(&disk, 8).unwrap().boot(), 0, "another incarnation");
    }

    #[test]
    fn a_half_written_start_does_not_count() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        let mut before = Boots::make(&disk, 7).unwrap();
        before.begin(&disk, 101).unwrap();
        let mut after = before.clone();
        after.begin(&disk, 102).unwrap();
        let path = dir.path().join(BOOTS);
        let whole = std::fs::read(&path).unwrap();
        let len = after.encode().iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for byte in 0..len {
            let mut torn = whole.clone();
            torn[byte] ^= 0x40;
            std::fs::write(&path, torn).unwrap();
            assert_eq!(Boots::load(&disk, 7).unwrap(), before, "byte {byte}");
        }
    }
}
