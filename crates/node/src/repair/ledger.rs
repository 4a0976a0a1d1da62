//! The file `repairs`: whether the state machine is damaged, and when recent repairs began. It makes both the
//! damage and the limit survive a restart.
//!
//! | part | bytes, little-endian |
//! | --- | --- |
//! | header | `QUORREP1` |
//! | history | a count (u32); the start of each repair in seconds since 1970 (u64) |
//! | damage, if there is any | 1 corrupt, 2 missing or 3 diverged (u8); whether the history has its repair (u8); its description |
//! | end | CRC32C of all that (u32) |

use std::io::{self, ErrorKind};

use bytes::Bytes;
use quorate_base::disk::replace_file;
use quorate_base::{Damage, DamageKind, Disk};

use super::RepairLimit;
use crate::codec::{Put, Reader, length};

/// The ledger's file name.
pub const LEDGER: &str = "repairs";

const MAGIC: &[u8; 8] = b"QUORREP1";
/// The history drops the oldest beyond this, so a higher limit is never reached.
const MAX_HISTORY: usize = 1000;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    history: Vec<u64>,
    /// The damage, and whether the limit has allowed its repair.
    open: Option<(Damage, bool)>,
}

impl Ledger {
    /// Reads the file, if there is one. A corrupt file may have recorded damage, so it counts as damage.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn load(disk: &dyn Disk) -> io::Result<Ledger> {
        let file = match disk.open(LEDGER, false) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Ledger::default()),
            opened => opened?,
        };
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes)?;
        Ok(Ledger::decode(&bytes).unwrap_or_else(|| {
            let damage = Damage::new(DamageKind::Corrupt, format!("the file `{LEDGER}` is corrupt"));
            Ledger {
                history: Vec::new(),
                open: Some((damage, false)),
            }
        }))
    }

    /// Replaces the file, durably.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        replace_file(disk, LEDGER, "repairs.new", &self.encode())
    }

    /// The damage that has not been repaired yet.
    pub fn damage(&self) -> Option<&Damage> {
        self.open.as_ref().map(|open| &open.0)
    }

    pub(crate) fn has_history(&self) -> bool {
        !self.history.is_empty()
    }

    /// Records new damage, whose repair is not allowed yet.
    pub fn open(&mut self, damage: Damage) {
        self.open = Some((damage, false));
    }

    pub(crate) fn close(&mut self) {
        self.open = None;
    }

    /// The number of repairs within the period. Future ones count too, since the clock may have been set back.
    pub(crate) fn recent(&self, now: u64, limit: RepairLimit) -> u32 {
        let recent = self.history.iter().filter(|at| at.abs_diff(now) < limit.seconds);
        length(recent.count())
    }

    /// Whether the recorded damage may be repaired. If so, it counts toward the limit, once.
    pub(crate) fn admit(&mut self, now: u64, limit: RepairLimit) -> bool {
        let is_below = self.recent(now, limit) < limit.count;
        let (_, is_admitted) = self.open.as_mut().expect("only recorded damage is repaired");
        if !*is_admitted && is_below {
            *is_admitted = true;
            self.history.retain(|at| at.abs_diff(now) < limit.seconds);
            self.history.push(now);
            self.history
                .drain(..self.history.len().saturating_sub(MAX_HISTORY));
        }
        *is_admitted
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(length(self.history.len()));
        self.history.iter().for_each(|at| bytes.put_u64(*at));
        if let Some((damage, is_admitted)) = &self.open {
            bytes.put_u8(match damage.kind() {
                DamageKind::Missing => 2,
                DamageKind::Diverged => 3,
                _ => 1,
            });
            bytes.put_u8((*is_admitted).into());
            bytes.extend_from_slice(damage.to_string().as_bytes());
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32(crc);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Ledger> {
        let (body, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        let mut reader = Reader::new(Bytes::copy_from_slice(body.strip_prefix(MAGIC)?));
        let mut ledger = Ledger::default();
        for _ in 0..reader.count(8).ok()? {
            ledger.history.push(reader.u64().ok()?);
        }
        if !reader.is_empty() {
            let kind = match reader.u8().ok()? {
                2 => DamageKind::Missing,
                3 => DamageKind::Diverged,
                _ => DamageKind::Corrupt,
            };
            let is_admitted = reader.bool().ok()?;
            let damage = Damage::new(kind, String::from_utf8_lossy(&reader.rest()));
            ledger.open = Some((damage, is_admitted));
        }
        Some(ledger)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damage() -> Damage {
        Damage::new(DamageKind::Diverged, "why")
    }

    #[test]
    fn the_format_is_stable_and_any_flipped_bit_is_noticed() {
        let mut ledger = Ledger::default();
        ledger.open(damage());
        assert!(ledger.admit(7, RepairLimit::new(1, 60)));
        let bytes = ledger.encode();
        let body = b"QUORREP1\x01\0\0\0\x07\0\0\0\0\0\0\0\x03\x01why";
        assert_eq!(bytes[..bytes.len() - 4], body[..]);
        assert_eq!(Ledger::decode(&bytes), Some(ledger));
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Ledger::decode(&flipped), None);
            assert_eq!(Ledger::decode(&bytes[..bit / 8]), None);
        }
    }

    #[test]
    fn a_repair_counts_once_and_only_within_the_period() {
        let (mut ledger, limit) = (Ledger::default(), RepairLimit::new(2, 60));
        for now in [100, 110] {
            ledger.open(damage());
            assert!(ledger.admit(now, limit));
            assert!(ledger.admit(now + 1, limit), "the same repair after a restart");
        }
        ledger.open(damage());
        assert!(!ledger.admit(159, limit));
        assert!(!ledger.admit(90, limit), "the clock was set back");
        assert!(ledger.admit(160, limit));
        assert_eq!(ledger.recent(160, limit), 2);
    }

    #[test]
    fn a_new_repair_drops_those_before_the_period() {
        let mut ledger = Ledger::default();
        for now in [100, 101, 160] {
            ledger.open(damage());
            assert!(ledger.admit(now, RepairLimit::new(3, 60)));
        }
        assert_eq!(ledger.history, [101, 160]);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_not_taken_for_a_missing_one() {
        let disk = quorate_testkit::disk::MemDisk::default();
        assert_eq!(Ledger::load(&disk).unwrap(), Ledger::default());
        Ledger::default().save(&disk).unwrap();
        disk.fail_look_at(0, ErrorKind::PermissionDenied);
        assert_eq!(
            Ledger::load(&disk).unwrap_err().kind(),
            ErrorKind::PermissionDenied
        );
    }
}
