//! The journal on disk. Frames are appended to `journal`, which replaces `journal.old` when it is full. Nothing
//! is synced: a crash may tear the last frames, and then only their times are lost. A new `journal` begins with an
//! [outline](super::outline) of all earlier revisions, which takes effect when the older file is gone.
//!
//! | Bytes | Field (numbers are little-endian) |
//! | --- | --- |
//! | 4 | `QJN` and the format version, 1 |
//! | 8, 8 | The IDs of the cluster and the member |
//! | 8 | A log index that the member had applied when it wrote the frame |
//! | 8 | The revision before the first record; 0 with notes |
//! | 4 | The length of the records |
//! | length | The records, encoded as a [block](super::block), or [notes on deletes](super::deletions) |
//! | 8 | The start of the SHA-256 of all preceding fields |

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quorate_base::Disk;
use ring::digest::{SHA256, digest};

use super::block::{self, Block};
use super::deletions::{self, Deletions, Note};
use super::log::Log;

const CURRENT: &str = "journal";
const PREVIOUS: &str = "journal.old";
const MAGIC: &[u8] = b"QJN\x01";
const CHECKSUM_BYTES: usize = 8;
/// No file grows beyond this.
const MAX_FILE_BYTES: u64 = 4 << 20;
const NOTES_PER_FRAME: usize = 1024;

/// The journal's files in one member's data directory.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub disk: Arc<dyn Disk>,
    pub cluster: u64,
    pub member: u64,
}

struct Frame<'a> {
    owner: (u64, u64),
    index: u64,
    after: i64,
    records: &'a [u8],
}

impl Files {
    /// Reads both files, and truncates each after its last valid frame. Deletes them if they describe another
    /// history: that of another cluster or member, or one that went beyond `last_index`, the end of the log.
    pub fn load(&self, last_index: u64) -> io::Result<(Log, Deletions)> {
        let (mut log, mut deletions) = (Log::default(), Deletions::default());
        for name in [PREVIOUS, CURRENT] {
            let file = match self.disk.open(name, false) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file?,
            };
            let mut bytes = vec![0; file.len()?.min(MAX_FILE_BYTES) as usize];
            file.read_at(0, &mut bytes)?;
            let mut rest = &bytes[..];
            while let Some(frame) = take_frame(&mut rest) {
                if frame.owner != (self.cluster, self.member) || frame.index > last_index {
                    self.discard()?;
                    return Ok(Default::default());
                }
                log.extend(frame.after, block::decode(frame.after, frame.records));
                deletions::decode(frame.records).for_each(|note| deletions.merge(note));
            }
            if !rest.is_empty() {
                let offset = bytes.len() - rest.len();
                tracing::warn!(
                    file = name,
                    offset,
                    "truncating a damaged revision journal: some times are lost"
                );
                file.set_len(offset as u64)?;
            }
        }
        Ok((log, deletions))
    }

    /// Deletes files that describe another history.
    pub fn discard(&self) -> io::Result<()> {
        tracing::warn!("discarding the revision journal: it does not match the data in this directory");
        for name in [PREVIOUS, CURRENT] {
            match self.disk.remove(name) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Appends the records after the revision `saved`. `index` is the last applied entry.
    pub fn append(&self, log: &Log, saved: i64, index: u64) -> io::Result<()> {
        for block in log.blocks().filter(|block| block.last > saved) {
            let mut unsaved = Block::new(block.after.max(saved));
            let records = block.records().filter(|record| record.last > saved);
            records.for_each(|record| unsaved.push(record));
            let outline = || self.outline(log, unsaved.after, index);
            self.write(&self.frame(unsaved.after, &unsaved.bytes, index), outline)?;
        }
        Ok(())
    }

    /// Appends notes that are in the order of their revisions. All of `log` has been appended.
    pub fn append_notes(&self, log: &Log, notes: &[Note], index: u64) -> io::Result<()> {
        let outline = || self.outline(log, log.last(), index);
        let mut frames = notes.chunks(NOTES_PER_FRAME);
        frames.try_for_each(|notes| self.write(&self.frame(0, &deletions::encode(notes), index), outline))
    }

    fn outline(&self, log: &Log, last: i64, index: u64) -> Vec<u8> {
        let mut block = Block::new(0);
        log.outline(last).records().for_each(|record| block.push(record));
        self.frame(0, &block.bytes, index)
    }

    fn frame(&self, after: i64, records: &[u8], index: u64) -> Vec<u8> {
        let mut frame = MAGIC.to_vec();
        frame.put_u64_le(self.cluster);
        frame.put_u64_le(self.member);
        frame.put_u64_le(index);
        frame.put_i64_le(after);
        frame.put_u32_le(records.len() as u32);
        frame.put_slice(records);
        let checksum = digest(&SHA256, &frame);
        frame.put_slice(&checksum.as_ref()[..CHECKSUM_BYTES]);
        frame
    }

    fn write(&self, frame: &[u8], outline: impl FnOnce() -> Vec<u8>) -> io::Result<()> {
        let mut file = self.disk.open(CURRENT, true)?;
        let (mut length, mut frames) = (file.len()?, Cow::from(frame));
        if length + frame.len() as u64 > MAX_FILE_BYTES {
            frames = [&outline(), frame].concat().into();
            self.disk.rename(CURRENT, PREVIOUS)?;
            (file, length) = (self.disk.open(CURRENT, true)?, 0);
        }
        // A partial frame would hide all later ones.
        file.write_at(length, &frames)
            .or_else(|error| file.set_len(length).and(Err(error)))
    }
}

/// Makes existing files private before the member serves, like its other files. Opening them does that.
pub(super) fn make_private(disk: &dyn Disk) {
    for name in [PREVIOUS, CURRENT] {
        // Loading reports errors.
        let _ = disk.open(name, false);
    }
}

/// Takes one valid frame from the start of `input`.
fn take_frame<'a>(input: &mut &'a [u8]) -> Option<Frame<'a>> {
    let mut rest = input.strip_prefix(MAGIC)?;
    let owner = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
    let (index, after) = (rest.try_get_u64_le().ok()?, rest.try_get_i64_le().ok()?);
    let length = rest.try_get_u32_le().ok()? as usize;
    let (records, rest) = rest.split_at_checked(length)?;
    let checksum = digest(&SHA256, &input[..input.len() - rest.len()]);
    *input = rest.strip_prefix(&checksum.as_ref()[..CHECKSUM_BYTES])?;
    Some(Frame {
        owner,
        index,
        after,
        records,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate::DirDisk;
    use quorate_testkit::TempDir;

    use super::super::ages::Ages;
    use super::super::block::{Record, Stamp};
    use super::*;

    fn files(name: &str) -> (TempDir, Files) {
        let dir = TempDir::within(&std::env::temp_dir(), name);
        let files = Files {
            disk: Arc::new(DirDisk::open(dir.path()).expect("a directory")),
            cluster: 1,
            member: 2,
        };
        (dir, files)
    }

    /// Saves revisions that have their own number as the time and the log index.
    fn save(files: &Files, revisions: std::ops::RangeInclusive<i64>, user: &[u8]) {
        let mut log = Log::default();
        for last in revisions.clone() {
            let (time, late) = (last as u64, None);
            let stamp = Stamp { time, late };
            log.push(last - 1, Record { last, stamp, user });
            files.append(&log, last - 1, last as u64).expect("written");
        }
    }

    #[test]
    fn the_age_of_old_revisions_outlives_their_files_and_restarts() {
        const MINUTE: u64 = 60_000;
        let (_dir, files) = files("journal-outline");
        // One revision per second. Each restart follows 2 MB of records.
        for _ in 0..8 {
            let (mut log, _) = files.load(u64::MAX).expect("loaded");
            let saved = log.last();
            for last in saved + 1..=saved + 8000 {
                let (time, late, user) = (last as u64 * 1000, None, format!("{last:250}"));
                let (stamp, user) = (Stamp { time, late }, user.as_bytes());
                log.push(last - 1, Record { last, stamp, user });
            }
            files.append(&log, saved, 1).expect("written");
        }
        let (log, _) = files.load(u64::MAX).expect("loaded");
        assert_eq!(log.revision_at(60 * MINUTE), None, "the record is gone");
        let (now, minutes) = (log.last() as u64 * 1000, |count: u64| {
            std::time::Duration::from_secs(count * 60)
        });
        let expired = Ages::of(&log, now)
            .expired(minutes(1000), minutes(0))
            .expect("a revision");
        let age = (now - expired as u64 * 1000) / MINUTE;
        assert!((1000..=1020).contains(&age), "{age} minutes");
    }

    #[test]
    fn damage_loses_only_the_frames_from_there_on() {
        let (dir, files) = files("journal-damage");
        save(&files, 1..=3, b"u");
        let path = dir.path().join(CURRENT);
        let intact = fs::read(&path).expect("a file");
        for offset in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[offset] ^= 0x10;
            for damaged in [&flipped[..], &intact[..offset]] {
                fs::write(&path, damaged).expect("written");
                let kept = (offset / (intact.len() / 3)) as i64;
                assert_eq!(files.load(9).expect("loaded").0.last(), kept);
                save(&files, 8..=9, b"u");
                let (log, _) = files.load(9).expect("loaded");
                assert_eq!((log.revision_at(7), log.revision_at(9)), (None, Some(9)));
            }
        }
    }

    #[test]
    fn the_journal_of_another_history_is_deleted() {
        let (dir, files) = files("journal-foreign");
        for (cluster, last_index) in [(7, 3), (1, 2)] {
            save(&files, 1..=3, b"");
            assert_eq!(files.load(3).expect("loaded").0.last(), 3);
            let other = Files {
                cluster,
                ..files.clone()
            };
            assert_eq!(other.load(last_index).expect("loaded").0.last(), 0);
            assert!(!dir.path().join(CURRENT).exists());
        }
    }

    /// The released binary of version 0.1.2 wrote this file. The times and users are those that it reported.
    #[test]
    fn a_released_journal_opens_whole_and_takes_notes() {
        let (dir, mut files) = files("journal-released");
        (files.cluster, files.member) = (0x5dd8_e996_8cff_283d, 0x52ed_e351_c984_2ea5);
        fs::write(dir.path().join(CURRENT), include_bytes!("fixtures/journal-0.1.2")).expect("written");
        let note = Note {
            revision: 6,
            client: "10.0.0.1".parse().ok(),
            ..Note::default()
        };
        files.append_notes(&Log::default(), &[note], 12).expect("written");
        save(&files, 7..=7, b"new");
        let (log, deletions) = files.load(12).expect("loaded");
        let records = log
            .blocks()
            .flat_map(Block::records)
            .filter(|record| record.stamp.late.is_none());
        assert_eq!(
            Vec::from_iter(records.map(|record| (record.last, record.stamp.time, record.user))),
            [
                (2, 1_798_355_207_442, &b""[..]),
                (3, 1_798_355_207_537, b""),
                (4, 1_798_355_209_131, b""),
                (5, 1_798_355_209_473, b"root"),
                (6, 1_798_355_211_052, b"root"),
                (7, 7, b"new"),
            ]
        );
        assert_eq!((deletions.get(4), deletions.get(6)), (None, Some(note)));
    }

    #[test]
    fn a_full_file_is_rotated() {
        let (dir, files) = files("journal-rotation");
        save(&files, 1..=1, b"");
        let frame = fs::read(dir.path().join(CURRENT)).expect("a file");
        let full = frame.repeat(MAX_FILE_BYTES as usize / frame.len());
        fs::write(dir.path().join(CURRENT), &full).expect("written");
        save(&files, 2..=2, b"");
        assert!(fs::read(dir.path().join(PREVIOUS)).expect("a file") == full);
        let (log, _) = files.load(2).expect("loaded");
        assert_eq!((log.revision_at(1), log.revision_at(2)), (Some(1), Some(2)));
    }
}
