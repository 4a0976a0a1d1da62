//! Damage in data that is no longer needed: skipped at a start, found by a scrub or a read, and removed. Whatever is
//! damaged, the log must never open with another state, or without an entry that no checkpoint covers.

use crate::common;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use common::{
    Fault, IDENTITY, MemDisk, Model, Random, SECTOR, SMALL, entry, maintain_all, mark, open, options, state,
    truncate,
};
use quorate_base::{Disk, DiskFile, GroupId, Index};
use quorate_wal::{
    Damage, GroupOp, Intact, Item, OpenError, ReadError, Record, ScrubPosition, Wal, WriteError, inspect,
    is_repairable, read_intact,
};

use crate::crash::for_each_crash;

type Files = BTreeMap<String, Vec<u8>>;

/// The body of a mark that names a checkpoint is that index.
fn checkpoint(_: Index, body: &Bytes) -> Option<Record> {
    let index = std::str::from_utf8(body).ok()?.parse().ok()?;
    Some(mark(index, b"checkpoint"))
}

fn open_repairing(disk: &MemDisk) -> Result<(Wal, Model), OpenError> {
    let mut model = Model::default();
    let wal = Wal::open_repairing(disk.shared(), options(SMALL), checkpoint, &mut |record| {
        model.apply(&record)
    })?;
    Ok((wal, model))
}

fn written(batches: &[Vec<Record>]) -> (MemDisk, Wal, Model) {
    let disk = MemDisk::default();
    let (mut wal, mut model) = open(&disk, SMALL).unwrap();
    for batch in batches.chunks(1) {
        wal.append(batch).unwrap();
        model.apply_all(batch);
    }
    maintain_all(&mut wal).unwrap();
    (disk, wal, model)
}

/// Three segments and a spare. The last frame but one has a checkpoint at entry 6.
fn history() -> Vec<Vec<Record>> {
    let mut random = Random(3);
    let mut body = |size| random.bytes(size);
    vec![
        vec![mark(0, b"start"), state(b"term 1"), entry(1, body(40))],
        vec![entry(2, body(600)), entry(3, body(40))],
        vec![truncate(2), state(b"vote")],
        vec![entry(3, body(40)), entry(4, body(40))],
        vec![entry(5, body(600)), mark(1, b"compacted")],
        vec![entry(6, body(40))],
        vec![entry(7, body(40))],
        vec![truncate(7), mark(1, b"6"), state(b"vote")],
        vec![entry(8, body(40))],
    ]
}

/// The file and the bytes of each frame.
fn frames(disk: &MemDisk) -> Vec<(String, std::ops::Range<usize>)> {
    let mut frames = Vec::new();
    let show = &mut |found: quorate_wal::Located| {
        if let Item::Frame { length, .. } = found.item {
            frames.push((
                found.file,
                found.offset as usize..(found.offset + length) as usize,
            ));
        }
    };
    inspect(disk, show).unwrap().unwrap();
    frames
}

fn changed(files: &Files, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> MemDisk {
    let mut files = files.clone();
    change(files.get_mut(name).unwrap());
    MemDisk::of(&files)
}

/// Flips a bit on the disk of an open log.
fn flip(disk: &MemDisk, name: &str, at: usize) {
    let file = disk.open(name, false).unwrap();
    file.write_at(at as u64, &[disk.files()[name][at] ^ 4]).unwrap();
    file.sync().unwrap();
}

fn compacted(model: &Model, index: u64) -> Model {
    let mut model = model.clone();
    model.apply(&mark(index, b"checkpoint"));
    model
}

/// Does what the owner of a log does about a repair, and checks that the damage is gone.
fn repair(wal: &mut Wal) -> Result<(), WriteError> {
    maintain_all(wal)?;
    if let Some(repair) = wal.repair().filter(|repair| repair.through >= wal.first_index()) {
        wal.append(&[vec![mark(repair.through.0, b"checkpoint")]])?;
        maintain_all(wal)?;
    }
    wal.finish_repair();
    assert_eq!(wal.repair(), None);
    Ok(())
}

/// One pass. Returns the damage and the bytes covered.
fn scrub(wal: &mut Wal, max_bytes: u64) -> (Vec<Damage>, u64) {
    let (mut damage, mut bytes, mut next) = (Vec::new(), 0, Some(ScrubPosition::default()));
    while let Some(from) = next {
        let step = wal.scrub(<[u64; 4]>::from(from).into()).run(max_bytes);
        damage.extend(step.finding.and_then(|finding| wal.confirm(finding)));
        (bytes, next) = (bytes + step.bytes, step.next);
    }
    (damage, bytes)
}

/// Whether the log opens. If it does, nothing but the entries up to the checkpoint is gone, and it can be repaired.
fn survives(disk: &MemDisk, whole: &Model) -> bool {
    let before = disk.files();
    let Ok((mut wal, found)) = open_repairing(disk) else {
        assert!(disk.files() == before, "a refused log was changed");
        return false;
    };
    assert!(
        found == *whole || found == compacted(whole, 6),
        "a needed record is lost: {found:?}"
    );
    assert_eq!(open_repairing(&disk.after_crash(&mut || false)).unwrap().1, found);
    repair(&mut wal).unwrap();
    assert_eq!(open(disk, SMALL).unwrap().1.state, whole.state);
    true
}

#[test]
fn a_flipped_bit_stops_a_start_only_in_a_frame_that_is_needed() {
    let (disk, _, whole) = written(&history());
    let (files, frames) = (disk.files(), frames(&disk));
    assert_eq!(files.len(), 4);
    for (name, bytes) in &files {
        for at in (0..bytes.len()).filter(|at| at % SECTOR < 48 || at % 29 == 0) {
            let image = changed(&files, name, |bytes| bytes[at] ^= 1 << (at % 8));
            // Entry 7 is after the checkpoint, and lost frames make everything before them doubtful.
            let is_needed = frames[6..]
                .iter()
                .any(|(file, range)| file == name && range.contains(&at));
            let is_repairable = is_repairable(&image, checkpoint);
            assert_eq!(survives(&image, &whole), is_repairable);
            // A frame's last bit is restored.
            assert!(
                is_repairable != is_needed || bytes[at].is_power_of_two() && is_repairable,
                "{name} at {at}"
            );
        }
    }
}

#[test]
fn no_run_of_lost_sectors_loses_what_is_needed() {
    let (disk, _, whole) = written(&history());
    let (files, frames) = (disk.files(), frames(&disk));
    let (last, end) = frames[8].clone();
    let mut survived = 0;
    for (name, bytes) in &files {
        for from in (0..bytes.len()).step_by(SECTOR) {
            for to in (from + SECTOR..=bytes.len()).step_by(SECTOR) {
                for fill in [0, 0x5a] {
                    // Zeros in the last frame look like a torn write.
                    if fill != 0 || *name != last || to <= end.start {
                        survived += u32::from(survives(
                            &changed(&files, name, |bytes| bytes[from..to].fill(fill)),
                            &whole,
                        ));
                    }
                }
            }
        }
    }
    assert!(survived > 100, "{survived}");
}

#[test]
fn old_segments_may_be_missing_or_cut() {
    let (disk, _, whole) = written(&history());
    let files = disk.files();
    for name in files.keys().take(2) {
        assert!(survives(
            &changed(&files, name, |bytes| bytes.truncate(700)),
            &whole
        ));
        assert!(survives(
            &changed(&files, name, |bytes| bytes.truncate(2048)),
            &whole
        ));
        let mut files = files.clone();
        files.remove(name);
        assert!(survives(&MemDisk::of(&files), &whole));
    }
    let active = files.keys().nth(2).unwrap();
    assert!(!survives(
        &changed(&files, active, |bytes| bytes.truncate(SECTOR)),
        &whole
    ));
    assert!(!survives(&changed(&files, active, |bytes| bytes.fill(0)), &whole));
}

/// The second frame is lost. It may have held anything, so the third must replace all of it.
#[test]
fn a_lost_vote_mark_truncation_or_entry_stops_the_start() {
    let opens = |after: Vec<Record>| {
        let first = vec![mark(0, b"start"), state(b"term 1"), entry(1, "one")];
        let (disk, _, _) = written(&[first, vec![state(b"vote"), entry(2, "two")], after]);
        let image = changed(&disk.files(), "wal-0000000000000001", |bytes| bytes[1600] ^= 1);
        open_repairing(&image).is_ok()
    };
    assert!(opens(vec![truncate(2), mark(0, b"2"), state(b"vote")]));
    assert!(opens(vec![
        entry(3, "three"),
        mark(2, b"compacted"),
        state(b"vote")
    ]));
    assert!(!opens(vec![truncate(2), mark(0, b"2")]), "a vote may be lost");
    assert!(!opens(vec![truncate(0), state(b"vote")]), "a mark may be lost");
    assert!(
        !opens(vec![mark(2, b"compacted"), state(b"vote")]),
        "the last entries may be lost"
    );
    assert!(
        !opens(vec![truncate(2), mark(0, b"1"), state(b"vote")]),
        "entry 2 is lost"
    );
    assert!(
        !opens(vec![entry(3, "three"), mark(1, b"compacted"), state(b"vote")]),
        "entry 2 is lost"
    );
}

#[test]
fn garbage_after_the_last_frame_of_a_full_segment_loses_nothing() {
    let (disk, _, whole) = written(&[vec![entry(1, "one")], vec![entry(2, vec![2; 2500])]]);
    let image = changed(&disk.files(), "wal-0000000000000001", |bytes| {
        bytes[3 * SECTOR..].fill(0x5a)
    });
    assert_eq!(open_repairing(&image).unwrap().1, whole);
}

/// A disk, or one of its files, that cannot read the first frame of the first segment.
#[derive(Debug)]
struct BadSector<T>(T);

impl Disk for BadSector<MemDisk> {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.open(name, create)?;
        Ok(if name.ends_with("01") {
            Arc::new(BadSector(file))
        } else {
            file
        })
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

impl DiskFile for BadSector<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if (offset..offset + buf.len() as u64).contains(&(SECTOR as u64)) {
            return Err(io::Error::other("bad sector"));
        }
        self.0.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }
    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

#[test]
fn an_unreadable_sector_counts_as_damage() {
    let (disk, _, whole) = written(&history());
    let failing = Arc::new(BadSector(disk));
    let mut found = Model::default();
    let wal = Wal::open_repairing(failing, options(SMALL), checkpoint, &mut |record| {
        found.apply(&record)
    });
    assert_eq!(wal.unwrap().repair().unwrap().damage.offset, SECTOR as u64);
    assert_eq!(found, whole);
}

#[test]
fn a_log_of_many_groups_is_not_repaired() {
    let (disk, mut wal, _) = written(&history());
    let (group, label) = (GroupId(7), Bytes::new());
    wal.append_groups(&[GroupOp::Create { group, label }]).unwrap();
    let (name, range) = frames(&disk).remove(1);
    flip(&disk, &name, range.start + 100);
    let read = wal.read_or_repair(Index(2), Index(2), 1);
    assert!(matches!(read, Err(ReadError::Damaged(_))), "{read:?}");
    assert!(open_repairing(&disk).unwrap_err().is_corruption());
}

#[test]
fn a_scrub_finds_every_flipped_bit_and_the_repair_removes_it() {
    let (disk, mut wal, whole) = written(&history());
    let files = disk.files();
    for max_bytes in [0, 1500, 1 << 20] {
        assert_eq!(scrub(&mut wal, max_bytes), (vec![], 4 * u64::from(SMALL)));
    }
    for (name, bytes) in &files {
        for at in (0..bytes.len()).step_by(37) {
            let disk = MemDisk::of(&files);
            let (mut wal, _) = open(&disk, SMALL).unwrap();
            flip(&disk, name, at);
            let (damage, _) = scrub(&mut wal, at as u64);
            let places: Vec<_> = damage.iter().map(|it| (&it.file, it.offset as usize)).collect();
            assert_eq!(places, [(name, at / SECTOR * SECTOR)]);
            repair(&mut wal).unwrap();
            assert_eq!(scrub(&mut wal, 1 << 20).0, []);
            let found = open(&disk, SMALL).unwrap().1;
            assert_eq!((found.last(), &found.state), (whole.last(), &whole.state));
        }
    }
}

#[test]
fn a_finding_in_a_segment_that_was_removed_since_needs_no_repair() {
    const OLDEST: &str = "wal-0000000000000001";
    let (disk, mut wal, _) = written(&history());
    flip(&disk, OLDEST, 520);
    let scrubbed = wal.scrub(ScrubPosition::default()).run(1 << 20);
    let finding = scrubbed.finding.expect("the flipped bit");
    wal.append(&[vec![mark(8, b"compacted")]]).unwrap();
    maintain_all(&mut wal).unwrap();
    assert!(!disk.files().contains_key(OLDEST));
    assert_eq!((wal.confirm(finding), wal.repair()), (None, None));
}

#[test]
fn appends_and_removals_during_a_scrub_are_no_damage() {
    let (_disk, mut wal, _) = written(&history());
    let mut random = Random(8);
    let (mut from, mut passes) = (ScrubPosition::default(), 0);
    for index in 9..600 {
        let step = wal.scrub(from);
        let batch = vec![
            entry(index, random.bytes(index as usize * 7 % 3000)),
            mark(index - 5, b""),
        ];
        wal.append(&[batch]).unwrap();
        if random.one_in(2) {
            maintain_all(&mut wal).unwrap();
        }
        let scrubbed = step.run(random.below(9000));
        assert_eq!(scrubbed.finding.and_then(|finding| wal.confirm(finding)), None);
        passes += u32::from(scrubbed.next.is_none());
        from = scrubbed.next.unwrap_or_default();
    }
    assert!(passes > 20, "a pass ends although the log grows: {passes}");
}

#[test]
fn a_read_returns_the_entries_before_the_damage_and_then_waits() {
    let (disk, mut wal, whole) = written(&history());
    let (name, range) = frames(&disk).remove(4);
    flip(&disk, &name, range.start + 100);
    let mut read = |first| wal.read_or_repair(Index(first), Index(8), 1 << 20).unwrap();
    assert_eq!(read(2).unwrap(), whole.entries[..3]);
    assert_eq!((read(5), read(5)), (None, None));
    assert_eq!(read(6).unwrap(), whole.entries[4..]);
    assert_eq!(wal.repair().unwrap().unreadable, Some(Index(5)));
    repair(&mut wal).unwrap();
    let read = wal.read_or_repair(Index(5), Index(8), 1 << 20);
    assert!(matches!(read, Err(ReadError::Compacted { .. })), "{read:?}");
}

/// The damage is in the segment that is written to. After a crash the log either has all that the owner has not
/// discarded, or is refused.
#[test]
fn a_crash_at_any_call_of_a_repair_loses_nothing_in_silence() {
    let mut batches = history();
    batches.truncate(6);
    batches.push(vec![
        entry(7, "seven"),
        truncate(7),
        mark(1, b"7"),
        state(b"vote"),
    ]);
    batches.push(vec![truncate(7), mark(1, b"7"), state(b"vote")]);
    let (disk, _, whole) = written(&batches);
    let (files, frames) = (disk.files(), frames(&disk));
    for (damaged, is_at_rest) in [(6, true), (6, false), (7, false)] {
        for nth in 0.. {
            let disk = MemDisk::of(&files);
            let (mut wal, _) = open(&disk, SMALL).unwrap();
            flip(&disk, &frames[damaged].0, frames[damaged].1.start + 50);
            disk.fail_at(nth, Fault::Crash);
            let is_done = if is_at_rest {
                open_repairing(&disk).is_ok_and(|(mut wal, _)| repair(&mut wal).is_ok())
            } else {
                scrub(&mut wal, 1 << 20);
                repair(&mut wal).is_ok()
            };
            for_each_crash(&disk, nth, 8, &mut |image| match open_repairing(image) {
                Ok((_, found)) => assert_eq!(found, compacted(&whole, 7), "call {nth}"),
                // Until the next segment has its first frame, only the damaged frame has the vote.
                Err(error) => assert!(damaged == 7 && nth < 2, "call {nth}: {error}"),
            });
            if is_done {
                assert!(nth > 5);
                break;
            }
        }
    }
}

#[test]
fn a_salvage_finds_every_record_but_the_damaged_one() {
    let (disk, _, _) = written(&history());
    let read = |disk: &MemDisk| {
        let (mut records, mut gaps) = (Vec::new(), Vec::new());
        let visit = &mut |found| match found {
            Intact::Record(record) => records.push(record),
            Intact::Gap => gaps.push(records.len()),
            _ => {}
        };
        read_intact(disk, IDENTITY, visit).unwrap();
        (records, gaps)
    };
    let (files, (all, gaps)) = (disk.files(), read(&disk));
    assert!(gaps.is_empty(), "{gaps:?}");
    for (name, bytes) in &files {
        for at in (0..bytes.len()).step_by(11) {
            let (records, gaps) = read(&changed(&files, name, |bytes| bytes[at] ^= 1 << (at % 8)));
            if records != all {
                let without = |gap: &usize| [&all[..*gap], &all[gap + 1..]].concat() == records;
                assert!(gaps.iter().any(without), "{name} at {at}");
            }
        }
    }
    let (name, range) = frames(&disk).remove(5);
    assert!(
        !read(&changed(&files, &name, |bytes| bytes[range].fill(0)))
            .1
            .is_empty()
    );

    // Only the spare follows the last segment with frames.
    let (active, _) = frames(&disk).remove(8);
    let mut missing = files.clone();
    missing.remove(&active);
    let emptied = changed(&files, &active, |bytes| bytes[SECTOR..].fill(0));
    for image in [MemDisk::of(&missing), emptied] {
        let (records, gaps) = read(&image);
        assert_eq!(gaps, vec![records.len()], "the end of the log is lost");
    }
}

#[test]
fn a_scrub_verifies_every_sector_of_a_frame_with_several_footers() {
    let disk = MemDisk::default();
    let (mut wal, _) = open(&disk, 256 * SECTOR as u32).unwrap();
    let long = entry(1, Random(1).bytes(130 * SECTOR));
    wal.append(&[vec![mark(0, b"start"), long]]).unwrap();
    let (name, frame) = frames(&disk).pop().unwrap();
    let is_clean = |wal: &mut Wal| {
        wal.scrub(ScrubPosition::default())
            .run(u64::MAX)
            .finding
            .is_none()
    };
    assert!(frame.len() > 130 * SECTOR && is_clean(&mut wal));
    for at in frame.step_by(SECTOR) {
        flip(&disk, &name, at);
        assert!(!is_clean(&mut wal), "the damage at {at} was missed");
        flip(&disk, &name, at);
    }
}

const FIRST: &str = "wal-0000000000000001";
const SECOND: &str = "wal-0000000000000002";

/// One segment with a frame of two sectors for each entry, and a spare.
fn with_entries(count: u64) -> (MemDisk, Wal) {
    let (disk, wal, _) = written(&Vec::from_iter(
        (1..=count).map(|index| vec![entry(index, vec![1; 200])]),
    ));
    (disk, wal)
}

#[test]
fn a_repair_ends_when_the_damaged_file_is_gone() {
    for name in [FIRST, SECOND] {
        let (disk, mut wal) = with_entries(1);
        flip(&disk, name, 0);
        let damage = scrub(&mut wal, 1 << 20).0.remove(0);
        // No new spare is made.
        wal.leave_room(true).unwrap();
        maintain_all(&mut wal).unwrap();
        assert_eq!(wal.finish_repair(), None);
        if name == FIRST {
            wal.append(&[vec![mark(1, b"checkpoint")]]).unwrap();
        } else {
            wal.leave_room(false).unwrap();
        }
        maintain_all(&mut wal).unwrap();
        assert_eq!(wal.finish_repair(), Some(damage));
    }
}

#[test]
fn a_damaged_segment_is_not_left_without_a_spare_without_a_frame_or_in_a_shared_log() {
    let leaves = |(disk, mut wal): (MemDisk, Wal), damaged: &[&str]| {
        damaged.iter().for_each(|name| flip(&disk, name, 0));
        assert_eq!(scrub(&mut wal, 1 << 20).0.len(), damaged.len());
        wal.leave_room(true).unwrap();
        let before = disk.files();
        maintain_all(&mut wal).unwrap();
        disk.files() != before
    };
    assert!(leaves(with_entries(1), &[FIRST]));
    assert!(!leaves(with_entries(1), &[FIRST, SECOND]));
    assert!(!leaves(with_entries(0), &[FIRST]));
    let (disk, mut wal) = with_entries(1);
    let (group, label) = (GroupId(7), Bytes::new());
    wal.append_groups(&[GroupOp::Create { group, label }]).unwrap();
    assert!(!leaves((disk, wal), &[FIRST]));
}

#[test]
fn the_last_unreadable_entry_is_reported_and_not_read_again_until_it_is_replaced() {
    let read = |wal: &mut Wal, index| wal.read_or_repair(Index(index), Index(index), 1).unwrap();
    for order in [[1, 2], [2, 1]] {
        let (disk, mut wal) = with_entries(2);
        for (name, range) in frames(&disk) {
            flip(&disk, &name, range.start + 150);
        }
        assert_eq!(order.map(|index| read(&mut wal, index)), [None, None]);
        assert_eq!(wal.repair().unwrap().unreadable, Some(Index(2)));
        let looks = disk.looks();
        assert_eq!((read(&mut wal, 2), disk.looks()), (None, looks));
        wal.append(&[vec![truncate(1), entry(2, "new")]]).unwrap();
        assert_eq!(read(&mut wal, 2).unwrap(), ["new"]);
    }
}

/// Where a pass is after the first `sectors` of the log.
fn position_after(wal: &Wal, sectors: usize) -> ScrubPosition {
    wal.scrub(ScrubPosition::default())
        .run((sectors * SECTOR) as u64)
        .next
        .unwrap()
}

#[test]
fn a_pass_begins_anew_at_the_position_of_another_log() {
    let disk = MemDisk::default();
    let options = quorate_wal::Options {
        identity: 0,
        ..options(SMALL)
    };
    let wal = Wal::open(disk.shared(), options, &mut |_| ()).unwrap();
    let foreign = position_after(&with_entries(1).1, 3);
    assert_eq!(wal.scrub(foreign).run(0).next, Some(position_after(&wal, 1)));
}

#[test]
fn a_pass_continues_in_an_older_copy_of_the_log() {
    let position = position_after(&with_entries(3).1, 5);
    for count in [1, 2] {
        let scrubbed = with_entries(count).1.scrub(position).run(1 << 20);
        assert!(
            scrubbed.finding.is_none() && scrubbed.bytes == 3 * SECTOR as u64,
            "{scrubbed:?}"
        );
    }
}

#[test]
fn a_pass_repeats_nothing_if_the_spare_that_it_has_reached_is_gone() {
    let (disk, wal) = with_entries(1);
    let at_spare = wal.scrub(position_after(&wal, 3)).run(1 << 20).next.unwrap();
    disk.remove(SECOND).unwrap();
    let scrubbed = open(&disk, SMALL).unwrap().0.scrub(at_spare).run(1 << 20);
    assert_eq!(scrubbed.bytes, 0);
}

#[test]
fn frames_that_are_appended_behind_a_pass_are_left_to_the_next() {
    let (_, mut wal) = with_entries(1);
    let saved: [u64; 4] = position_after(&wal, 3).into();
    let overtaken = wal.scrub(saved.into());
    wal.append(&[vec![entry(2, "two")]]).unwrap();
    assert_eq!(wal.confirm(overtaken.run(1 << 20).finding.unwrap()), None);
    let rest = wal.scrub(saved.into()).run(1 << 20);
    assert!(
        rest.finding.is_none() && rest.bytes == 3 * SECTOR as u64,
        "{rest:?}"
    );
}

#[test]
fn a_scrub_finds_a_longer_file_and_a_longer_frame_despite_valid_checksums() {
    let longer_file = [&with_entries(1).0.files()[FIRST][..], &[0]].concat();
    let longer_frame = written(&[vec![entry(1, vec![1; 600])]]).0.files()[FIRST].clone();
    for (content, offset) in [(longer_file, 0), (longer_frame, SECTOR as u64)] {
        let (disk, mut wal) = with_entries(1);
        disk.open(FIRST, false).unwrap().write_at(0, &content).unwrap();
        assert_eq!(scrub(&mut wal, 1 << 20).0[0].offset, offset);
    }
}

#[test]
fn a_scrub_step_ends_before_a_frame_that_exceeds_its_limit() {
    let (_, wal) = with_entries(2);
    assert_eq!(position_after(&wal, 4), position_after(&wal, 3));
}
