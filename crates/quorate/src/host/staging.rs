//! The staging file of an incoming snapshot. [`quorate_node::staging`] reads and writes it. This module adds
//! the log messages, and waits for disk space.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_base::Disk;
use quorate_base::disk::is_full;
use quorate_base::machine::SnapshotSink;
use quorate_node::event::{Event, StageOp};
use tokio::time::Instant;

/// The shortest and the longest pause between two attempts to restore a snapshot.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// An attempt may write as much as the disk has space for, so the pause is this many times as long as the attempt.
const PAUSE_FACTOR: u32 = 4;
/// How often a pause looks whether the node has stopped.
const POLL: Duration = Duration::from_millis(50);

/// Repeats a step of a restore while the disk is full, for as long as `waiting` exists. Ending the process would not
/// help: the install is in the log, so the next start would fail in the same way.
pub(crate) async fn wait_for_space<T>(
    waiting: &Weak<()>,
    mut step: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut is_reported = false;
    loop {
        let began = Instant::now();
        let error = match step() {
            Err(error) if is_full(&error) && waiting.strong_count() > 0 => error,
            done => return done,
        };
        if !std::mem::replace(&mut is_reported, true) {
            tracing::error!(%error, "cannot restore the snapshot: retrying until the disk has space for it");
        }
        let until = Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        while Instant::now() < until {
            if waiting.strong_count() == 0 {
                return Err(error);
            }
            quorate_env::thread::sleep(POLL).await;
        }
    }
}

/// Carries out the node's operations on the staging file.
pub(crate) struct Staging(quorate_node::Staging);

impl Staging {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Staging {
        Staging(quorate_node::Staging::new(disk))
    }

    pub(crate) fn with_sink(self, sink: Option<Box<dyn SnapshotSink>>) -> Staging {
        Staging(self.0.with_sink(sink))
    }

    /// Carries out one operation. A full disk ends the staging, and the event tells the node. Any other
    /// error is final.
    pub(crate) fn carry_out(&mut self, op: StageOp) -> Result<Option<Event>, String> {
        let resumes = matches!(op, StageOp::Resume { .. });
        let event = self.0.carry_out(op).map_err(|error| error.to_string())?;
        match &event {
            Some(Event::StageFailed { .. }) => {
                tracing::error!("cannot stage a snapshot: the disk is full");
            }
            _ if resumes => {
                tracing::info!("resuming a snapshot transfer that the restart interrupted")
            }
            _ => {}
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};

    use bytes::Bytes;
    use quorate_dir::DirDisk;
    use quorate_node::staging::{STAGING, StagingReader, restore};
    use quorate_testkit::{Call, hooked};

    use super::*;
    use crate::testing::TempDir;

    /// The chunks of a snapshot, each with its offset and the checksum up to its end.
    fn pieces<'a>(texts: &[&'a str]) -> Vec<(u64, u32, &'a str)> {
        let (mut len, mut crc) = (0, 0);
        let piece = |text: &&'a str| {
            let offset = len;
            len += text.len() as u64;
            crc = crc32c::crc32c_append(crc, text.as_bytes());
            (offset, crc, *text)
        };
        texts.iter().map(piece).collect()
    }

    fn write(stream: u64, (offset, crc, text): (u64, u32, &str)) -> StageOp {
        StageOp::Write {
            stream,
            offset,
            crc,
            bytes: Bytes::copy_from_slice(text.as_bytes()),
        }
    }

    fn begin(stream: u64, about: &'static str) -> StageOp {
        StageOp::Begin {
            stream,
            about: Bytes::from_static(about.as_bytes()),
        }
    }

    /// Carries out an operation that returns the number of staged bytes and whether the snapshot is complete.
    fn staged(staging: &mut Staging, op: StageOp) -> (u64, bool) {
        match staging.carry_out(op).unwrap() {
            Some(Event::Staged { len, finished, .. }) => (len, finished),
            other => panic!("{other:?}"),
        }
    }

    /// Checks the whole staging file. Returns its description, its length and the number of steps.
    fn checked(staging: &mut Staging) -> (Option<Bytes>, u64, usize) {
        for steps in 1.. {
            match staging.carry_out(StageOp::Check).unwrap() {
                Some(Event::StageChecked { end: false, .. }) => {}
                Some(Event::StageChecked { about, len, .. }) => return (about, len, steps),
                other => panic!("{other:?}"),
            }
        }
        unreachable!()
    }

    fn text(disk: &dyn Disk) -> io::Result<String> {
        let mut text = String::new();
        StagingReader::open(disk)?.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_file_of_a_complete_snapshot_is_closed() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let staged_at = std::fs::canonicalize(dir.path()).unwrap().join(STAGING);
        let is_open = || {
            let open = std::fs::read_dir("/proc/self/fd").unwrap();
            open.flatten()
                .any(|fd| std::fs::read_link(fd.path()).is_ok_and(|to| to == staged_at))
        };
        let mut staging = Staging::new(disk);
        staging.carry_out(begin(1, "")).unwrap();
        staging.carry_out(write(1, pieces(&["all of it"])[0])).unwrap();
        assert!(is_open());
        assert_eq!(staged(&mut staging, StageOp::Finish { stream: 1 }), (9, true));
        assert!(
            !is_open(),
            "an open file would take its space for as long as the process runs"
        );
    }

    #[test]
    fn a_full_disk_fails_the_transfer_once_and_frees_its_space() {
        let dir = TempDir::new();
        let disk = hooked(DirDisk::open(dir.path()).unwrap(), |_, call| match call {
            Call::Write { end: 41.., .. } => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        });
        let mut staging = Staging::new(disk.clone());
        let parts = pieces(&["fits", "too much"]);
        assert!(staging.carry_out(begin(1, "")).unwrap().is_none());
        assert!(staging.carry_out(write(1, parts[0])).unwrap().is_none());
        assert_eq!(staged(&mut staging, StageOp::Sync { stream: 1 }), (4, false));
        let fails = staging.carry_out(write(1, parts[1])).unwrap();
        assert!(
            matches!(fails, Some(Event::StageFailed { stream: 1 })),
            "{fails:?}"
        );
        assert_eq!(disk.open(STAGING, false).unwrap().len().unwrap(), 0);
        // Operations that were queued behind it have no effect.
        for late in [
            write(1, parts[1]),
            StageOp::Sync { stream: 1 },
            StageOp::Finish { stream: 1 },
        ] {
            assert!(staging.carry_out(late).unwrap().is_none());
        }
        staging.carry_out(begin(2, "")).unwrap();
        staging.carry_out(write(2, parts[0])).unwrap();
        assert_eq!(staged(&mut staging, StageOp::Sync { stream: 2 }), (4, false));
    }

    #[tokio::test]
    async fn a_restore_is_repeated_on_a_full_disk_while_the_node_waits() {
        let (disk, waiting) = (quorate_testkit::disk::MemDisk::default().shared(), Arc::new(()));
        whole(&disk);
        let full = || Err(io::ErrorKind::StorageFull.into());
        wait_for_space(&Weak::new(), || restore(&*disk, |_| full()))
            .await
            .unwrap_err();
        let mut results = vec![Ok(()), full()];
        wait_for_space(&Arc::downgrade(&waiting), || {
            restore(&*disk, |_| results.pop().unwrap())
        })
        .await
        .unwrap();
        assert!(results.is_empty() && disk.list().unwrap().is_empty());
    }

    #[test]
    fn chunks_of_another_transfer_are_ignored() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let mut staging = Staging::new(disk.clone());
        let (first, second) = (pieces(&["first", "late"]), pieces(&["sec", "ond"]));
        assert!(staging.carry_out(write(1, first[0])).unwrap().is_none());
        staging.carry_out(begin(1, "first")).unwrap();
        staging.carry_out(write(1, first[0])).unwrap();
        assert_eq!(staged(&mut staging, StageOp::Sync { stream: 1 }), (5, false));
        staging.carry_out(begin(2, "second")).unwrap();
        staging.carry_out(write(2, second[0])).unwrap();
        assert!(staging.carry_out(write(1, first[1])).unwrap().is_none());
        staging.carry_out(write(2, second[1])).unwrap();
        text(&*disk).expect_err("the end is not there yet");
        assert_eq!(staged(&mut staging, StageOp::Finish { stream: 2 }), (6, true));
        assert_eq!(text(&*disk).unwrap(), "second");
        staging.carry_out(StageOp::Discard).unwrap();
        staging.carry_out(StageOp::Discard).unwrap();
        assert!(disk.list().unwrap().is_empty());
    }

    #[test]
    fn a_transfer_continues_after_a_restart() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        assert_eq!(checked(&mut Staging::new(disk.clone())), (None, 0, 1));
        let long = "x".repeat(700 << 10);
        let parts = pieces(&["ab", &long, &long, "yz"]);
        let mut staging = Staging::new(disk.clone());
        staging.carry_out(begin(1, "this one")).unwrap();
        for part in &parts[..3] {
            staging.carry_out(write(1, *part)).unwrap();
        }
        let mut staging = Staging::new(disk.clone());
        let (about, len, steps) = checked(&mut staging);
        assert_eq!((about.as_deref(), len), (Some(&b"this one"[..]), parts[3].0));
        assert!(steps > 1, "the log need not wait for all of it");
        staging.carry_out(StageOp::Resume { stream: 7 }).unwrap();
        staging.carry_out(write(7, parts[3])).unwrap();
        let whole = parts[3].0 + 2;
        assert_eq!(staged(&mut staging, StageOp::Finish { stream: 7 }), (whole, true));
        assert_eq!(text(&*disk).unwrap(), format!("ab{long}{long}yz"));
        // It was finished but not installed. Only the end is missing again.
        let mut staging = Staging::new(disk.clone());
        assert_eq!(checked(&mut staging).1, whole);
        staging.carry_out(StageOp::Resume { stream: 8 }).unwrap();
        text(&*disk).expect_err("the end is not there yet");
        assert_eq!(staged(&mut staging, StageOp::Finish { stream: 8 }), (whole, true));
    }

    /// The bytes of a complete staging file, and the offset of the first chunk in it.
    fn whole(disk: &Arc<dyn Disk>) -> (Vec<u8>, u64) {
        let mut staging = Staging::new(disk.clone());
        staging.carry_out(begin(1, "about")).unwrap();
        let head = disk.open(STAGING, false).unwrap().len().unwrap();
        for part in pieces(&["one", "two", "three"]) {
            staging.carry_out(write(1, part)).unwrap();
        }
        staging.carry_out(StageOp::Finish { stream: 1 }).unwrap();
        let file = disk.open(STAGING, false).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        (bytes, head)
    }

    #[test]
    fn damage_anywhere_is_noticed_and_the_chunks_before_it_are_kept() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let (bytes, head) = whole(&disk);
        let file = disk.open(STAGING, false).unwrap();
        for at in 0..bytes.len() {
            for damaged in [vec![bytes[at] ^ 4], vec![]] {
                // A byte is wrong, or the file ends there.
                file.set_len(0).unwrap();
                file.write_at(0, &bytes[..at]).unwrap();
                file.write_at(at as u64, &damaged).unwrap();
                if !damaged.is_empty() {
                    file.write_at(at as u64 + 1, &bytes[at + 1..]).unwrap();
                }
                text(&*disk).expect_err("not what was sent");
                let (about, len, _) = checked(&mut Staging::new(disk.clone()));
                let before = match (at as u64).checked_sub(head) {
                    None => (None, 0),
                    Some(0..15) => (Some("about"), 0),
                    Some(15..30) => (Some("about"), 3),
                    Some(30..47) => (Some("about"), 6),
                    Some(_) => (Some("about"), 11),
                };
                let about = about.as_deref().map(|about| std::str::from_utf8(about).unwrap());
                assert_eq!((about, len), before, "at {at}");
            }
        }
    }

    #[test]
    fn chunks_that_an_earlier_transfer_left_on_the_disk_are_ignored() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let (bytes, head) = whole(&disk);
        let mut staging = Staging::new(disk.clone());
        staging.carry_out(begin(1, "other")).unwrap();
        let file = disk.open(STAGING, false).unwrap();
        // A crash may lose the truncation of the file and keep the new header.
        file.write_at(head, &bytes[head as usize..]).unwrap();
        let (about, len, _) = checked(&mut Staging::new(disk.clone()));
        assert_eq!((about.as_deref(), len), (Some(&b"other"[..]), 0));
    }
}
