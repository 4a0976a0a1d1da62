//! The file of a checkpoint: its format, how it replaces the one before, and how damage is detected.
//!
//! ```text
//! bytes 0..8    "QCHKPNT" and the format's number, 1
//! bytes 8..12   CRC-32C of all that follows
//! bytes 12..20  term, 20..28 index of the last entry applied
//! bytes 28..36  length of the body
//! bytes 36..    the body: what the state saved
//! ```
//!
//! Numbers are little-endian. A later format must keep bytes 0..12, with a checksum of its number followed by bytes 12 and
//! up. That tells it from a file whose number is corrupt.

use std::io;
use std::sync::Arc;

use quorate_base::{Damage, DamageKind, Disk, Index, LogId, Term};

use super::body::Body;

/// The checkpoint.
pub(super) const FILE: &str = "checkpoint";
/// The next checkpoint, while it is written.
const NEXT: &str = "checkpoint.new";
/// The checkpoint of a damaged state, until that is repaired.
const DAMAGED: &str = "checkpoint.damaged";

const MAGIC: [u8; 8] = *b"QCHKPNT\x01";
pub(super) const HEADER: usize = 36;

/// Makes `body` the checkpoint as of `at`, durably. A crash leaves either the old checkpoint or the new one.
pub(super) fn write(at: LogId, mut body: Body) -> io::Result<()> {
    body.check()?;
    let (name, file) = match body.name.as_deref().zip(body.file.clone()) {
        Some(spilled) => spilled,
        None => {
            let file = body.disk.open(NEXT, true)?;
            // An earlier attempt may have left a longer file.
            file.set_len(0)?;
            (NEXT, file)
        }
    };
    file.write_at(0, &header(at, &body))?;
    file.write_at(HEADER as u64 + body.stored.0, &body.tail)?;
    file.sync()?;
    body.disk.rename(name, FILE)?;
    body.name = None;
    body.disk.sync_dir()
}

/// Removes the file of a failed attempt.
pub(super) fn remove_unfinished(disk: &dyn Disk) -> io::Result<()> {
    remove(disk, NEXT)
}

/// Keeps the checkpoint as the damaged copy, unless an earlier attempt of the repair has made that.
pub(super) fn move_aside(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list()?;
    let exists = |file| names.iter().any(|name| name == file);
    if exists(FILE) && !exists(DAMAGED) {
        disk.rename(FILE, DAMAGED)?;
        disk.sync_dir()?;
    }
    Ok(())
}

pub(super) fn keep_damaged(disk: &dyn Disk) -> io::Result<()> {
    quorate_base::disk::keep_outvoted(disk, DAMAGED, FILE)
}

pub(super) fn remove_damaged(disk: &dyn Disk) -> io::Result<()> {
    remove(disk, DAMAGED)
}

fn remove(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => disk.sync_dir(),
    }
}

/// Reads the checkpoint, if there is one.
pub(super) fn read(disk: &Arc<dyn Disk>) -> io::Result<Option<(LogId, Body)>> {
    let file = match disk.open(FILE, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let len = file.len()?;
    let mut bytes = vec![0; len.min(HEADER as u64) as usize];
    file.read_at(0, &mut bytes)?;
    if bytes.len() < HEADER || bytes[..7] != MAGIC[..7] {
        return Err(damaged("invalid file header"));
    }
    let mut body = Body::new(disk.clone(), None);
    (body.file, body.stored.0) = (Some(file), len - HEADER as u64);
    body.stored.1 = body.read_checksum()?;
    let numbered = [&bytes[7..8], &bytes[12..]].concat();
    if bytes[7] > MAGIC[7] && bytes[8..12] == checksum(&numbered, &body) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the file `{FILE}` has format version {}, but this release supports only version {}: use \
                 the release that wrote it",
                bytes[7], MAGIC[7]
            ),
        ));
    }
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
    if number(28) != body.len() {
        return Err(damaged("its length does not match its header"));
    }
    let at = LogId {
        term: Term(number(12)),
        index: Index(number(20)),
    };
    if bytes != header(at, &body) {
        return Err(damaged("checksum mismatch"));
    }
    Ok(Some((at, body)))
}

fn header(at: LogId, body: &Body) -> Vec<u8> {
    let mut rest = Vec::with_capacity(HEADER);
    rest.extend_from_slice(&at.term.0.to_le_bytes());
    rest.extend_from_slice(&at.index.0.to_le_bytes());
    rest.extend_from_slice(&body.len().to_le_bytes());
    [&MAGIC[..], &checksum(&rest, body), &rest].concat()
}

fn checksum(head: &[u8], body: &Body) -> [u8; 4] {
    let stored = crc32c::crc32c_combine(crc32c::crc32c(head), body.stored.1, body.stored.0 as usize);
    crc32c::crc32c_append(stored, &body.tail).to_le_bytes()
}

fn damaged(why: &str) -> io::Error {
    Damage::new(
        DamageKind::Corrupt,
        format!("the file `{FILE}` is corrupt: {why}"),
    )
    .into()
}

#[cfg(test)]
mod tests {

    use quorate_dir::DirDisk;

    use super::*;
    use crate::testing::TempDir;

    fn write(disk: &Arc<dyn Disk>, at: LogId, bytes: &[u8]) -> io::Result<()> {
        let mut body = Body::new(disk.clone(), Some("test".into()));
        io::Write::write_all(&mut body, bytes)?;
        super::write(at, body)
    }

    fn read(disk: &Arc<dyn Disk>) -> io::Result<Option<(LogId, Vec<u8>)>> {
        Ok(super::read(disk)?.map(|(at, body)| (at, body.bytes(0).unwrap().into_owned())))
    }

    #[test]
    fn a_spilled_body_becomes_the_checkpoint() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let (at, bytes) = (LogId::new(3, 17), b"seven b".repeat(1_500_000));
        write(&disk, at, &bytes).unwrap();
        assert!(read(&disk).unwrap() == Some((at, bytes)));
        assert_eq!(disk.list().unwrap(), [FILE]);
    }

    #[test]
    fn a_checkpoint_is_read_back_and_any_flipped_bit_is_noticed() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        assert_eq!(read(&disk).unwrap(), None);
        let at = LogId::new(3, 17);
        write(&disk, LogId::new(1, 1), &[7; 5000]).unwrap();
        write(&disk, at, b"state").unwrap();
        assert_eq!(read(&disk).unwrap(), Some((at, b"state".to_vec())));
        assert_eq!(disk.list().unwrap(), [FILE]);

        let file = disk.open(FILE, false).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            file.write_at(0, &flipped).unwrap();
            let error = read(&disk).expect_err("a flipped bit");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "bit {bit}: {error}");
            assert!(Damage::of(&error).is_some(), "bit {bit}: {error}");
        }
        let crc = crc32c::crc32c_append(crc32c::crc32c(&[2]), &bytes[12..]);
        file.write_at(0, &bytes).unwrap();
        file.write_at(7, &[2]).unwrap();
        file.write_at(8, &crc.to_le_bytes()).unwrap();
        let error = read(&disk).expect_err("a later format");
        assert!(Damage::of(&error).is_none(), "{error}");
        for len in 0..bytes.len() {
            file.set_len(0).unwrap();
            file.write_at(0, &bytes[..len]).unwrap();
            read(&disk).expect_err("a file cut short");
        }
    }

    /// Format 1, byte for byte. Files of earlier releases must stay readable.
    #[test]
    fn format_1_stays_readable() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let mut fixture = b"QCHKPNT\x01".to_vec();
        fixture.extend([0; 4]);
        fixture.extend([
            2, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0,
        ]);
        fixture.extend(b"ok");
        let crc = crc32c::crc32c(&fixture[12..]).to_le_bytes();
        fixture[8..12].copy_from_slice(&crc);
        disk.open(FILE, true).unwrap().write_at(0, &fixture).unwrap();
        assert_eq!(read(&disk).unwrap(), Some((LogId::new(2, 9), b"ok".to_vec())));
    }
}
