//! Crashes while a snapshot is received, from the first staged byte to the removal of the staging file.
//! Staging file, log and state machine are tested together. Crashes happen at every disk call, and keep
//! different subsets of what was not durable; further crashes happen in the recovery, and in the recovery
//! from that. There are also errors of every kind at every call, and cuts and flipped bits at every byte of
//! the file.
//!
//! The log, the staging code and the node's checks at the start ([`Boot`]) are the real ones. The state
//! machine is a file that is replaced as a whole. The steps have the same order as in the drivers: stage,
//! sync, write the log's record, replace the state, remove the staging file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use quorate_base::{Disk, Index, LogId, NodeId, Term};
use quorate_node::event::{Event, MachineOp, StageOp};
use quorate_node::staging::{self, STAGING, StagingReader};
use quorate_node::stored::{LogStart, Origin, state_record};
use quorate_node::{Boot, NodeConfig, Staging, entry};
use quorate_raft::{HardState, Membership, SnapMeta};
use quorate_testkit::Random;
use quorate_testkit::campaign;
use quorate_testkit::disk::{Fault, MemDisk};
use quorate_wal::{OpenError, Options, Record, Wal};

type Files = BTreeMap<String, Vec<u8>>;

/// With this environment variable, the tests try all subsets of up to 12 choices, and every crash of the last
/// level. That takes minutes.
const THOROUGH: &str = "QUORATE_CRASH_POINTS";

const ABOUT: &[u8] = b"the snapshot of everything up to 20";
/// An earlier transfer, of which the disk holds a part.
const OTHER: &[u8] = b"an older snapshot";
const MACHINE: &str = "machine";

fn installed() -> SnapMeta {
    SnapMeta {
        last: LogId::new(1, 20),
        config: Membership::of([NodeId(1), NodeId(2), NodeId(3)]),
    }
}

/// The snapshot, and where its pieces end.
fn snapshot() -> (Bytes, [usize; 4]) {
    (Random(20).bytes(2600), [700, 1400, 1440, 2600])
}

fn hard(commit: u64) -> Record {
    state_record(&HardState {
        term: Term(1),
        vote: None,
        commit: Index(commit),
    })
}

fn noop(index: u64) -> Record {
    let at = LogId::new(1, index);
    Record::Entry {
        index: at.index,
        body: entry::encode_noop(at),
    }
}

/// What all runs of this machine have achieved so far.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// Bytes that were reported as staged, so they must be durable.
    staged: u64,
    /// The log's record of the install was written without an error.
    installed: bool,
    /// The state machine was replaced without an error.
    restored: bool,
    /// The log's entry after the snapshot was written without an error.
    continued: bool,
    /// A call fails in this run without a crash. So staging may find less than was reported, and begin again.
    call_fails: bool,
}

/// A run ended early because of a disk error. Anything else that goes wrong is a panic.
#[derive(Debug)]
struct Ended;

fn ended<E: std::fmt::Debug>(_: E) -> Ended {
    Ended
}

/// The last entry that the state machine has applied. Its file must hold the whole snapshot, if it exists.
fn machine(disk: &MemDisk) -> Result<LogId, Ended> {
    let file = match disk.open(MACHINE, false) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(LogId::new(1, 3)),
        opened => opened.map_err(ended)?,
    };
    let mut bytes = vec![0; file.len().map_err(ended)? as usize];
    file.read_at(0, &mut bytes).map_err(ended)?;
    assert!(bytes == snapshot().0, "the state is the snapshot's, whole (S12)");
    Ok(installed().last)
}

/// Replaces the state machine's file by the staged snapshot in one step. The staged snapshot must be
/// complete.
fn restore(disk: &MemDisk, progress: &mut Progress) -> Result<(), Ended> {
    let replace = |staged: &mut StagingReader| -> io::Result<()> {
        let mut bytes = Vec::new();
        staged.read_to_end(&mut bytes)?;
        let file = disk.open("machine.new", true)?;
        file.set_len(0)?;
        file.write_at(0, &bytes)?;
        file.sync()?;
        disk.rename("machine.new", MACHINE)?;
        disk.sync_dir()?;
        progress.restored = true;
        Ok(())
    };
    let broken = [
        ErrorKind::InvalidData,
        ErrorKind::NotFound,
        ErrorKind::UnexpectedEof,
    ];
    staging::restore(disk, replace).map_err(|error| {
        assert!(
            !broken.contains(&error.kind()),
            "what is installed was staged: {error}"
        );
        Ended
    })
}

/// What staging finds after a start: the intact bytes of the transfer, or nothing.
fn find(disk: &MemDisk, staging: &mut Staging, progress: &mut Progress) -> Result<Option<u64>, Ended> {
    loop {
        match staging.carry_out(StageOp::Check).map_err(ended)? {
            // If staging cannot write, it finds nothing, and the next call fails.
            _ if disk.is_down() => return Err(Ended),
            Some(Event::StageChecked { end: false, .. }) => {}
            Some(Event::StageChecked { about, len, crc, .. }) => {
                assert!(
                    progress.call_fails || len >= progress.staged,
                    "{len} of {} staged bytes",
                    progress.staged
                );
                let Some(about) = about else {
                    assert_eq!(len, 0, "bytes of nothing");
                    progress.staged = 0;
                    return Ok(None);
                };
                if about == OTHER {
                    assert_eq!(
                        progress.staged, 0,
                        "the earlier transfer is over since this one began"
                    );
                    return Ok(None);
                }
                assert_eq!(about, ABOUT);
                // The staging code has made this durable.
                progress.staged = len;
                let (bytes, _) = snapshot();
                assert_eq!(
                    crc,
                    crc32c::crc32c(&bytes[..len as usize]),
                    "what is found was sent"
                );
                return Ok(Some(len));
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Stages the snapshot to the end, from `found` on or from the beginning. Returns false if the disk was full.
fn stage(staging: &mut Staging, found: Option<u64>, progress: &mut Progress) -> Result<bool, Ended> {
    let stream = 1;
    let (bytes, ends) = snapshot();
    let mut ops = vec![match found {
        Some(_) => StageOp::Resume { stream },
        None => StageOp::Begin {
            stream,
            about: Bytes::from_static(ABOUT),
        },
    }];
    let mut from = found.unwrap_or(0) as usize;
    for to in ends.into_iter().filter(|end| *end > from).collect::<Vec<_>>() {
        ops.push(StageOp::Write {
            stream,
            offset: from as u64,
            crc: crc32c::crc32c(&bytes[..to]),
            bytes: bytes.slice(from..to),
        });
        if to == ends[1] {
            ops.push(StageOp::Sync { stream });
        }
        from = to;
    }
    ops.push(StageOp::Finish { stream });
    if found.is_none() {
        progress.staged = 0;
    }
    for op in ops {
        match staging.carry_out(op).map_err(ended)? {
            Some(Event::Staged { len, .. }) => progress.staged = len,
            Some(Event::StageFailed { .. }) => {
                progress.staged = 0;
                staging.carry_out(StageOp::Discard).map_err(ended)?;
                return Ok(false);
            }
            None => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(progress.staged, bytes.len() as u64, "finished is durable");
    Ok(true)
}

fn open_log(disk: &MemDisk) -> Result<(Wal, Boot), Ended> {
    let mut boot = Boot::new();
    let options = Options {
        segment_bytes: 4096,
        ..Options::new(7)
    };
    match Wal::open(disk.shared(), options, &mut |record| boot.record(record)) {
        Ok(wal) => Ok((wal, boot)),
        Err(OpenError::Disk(_)) => Err(Ended),
        Err(other) => panic!("a crash is not damage: {other}"),
    }
}

/// One run of the machine, from its start to the entry after the snapshot. The disk may end it early.
fn run_machine(disk: &MemDisk, progress: &mut Progress) -> Result<(), Ended> {
    let (mut wal, boot) = open_log(disk)?;
    let applied = machine(disk)?;
    let config = NodeConfig::new(NodeId(3), 1, 1);
    let (node, ops) = boot
        .finish(config, None, applied, applied.index)
        .expect("log and state machine fit together");
    let base = node.raft().log().base().clone();
    let at = installed();
    assert!(
        base == at || !progress.installed,
        "the install is durable: {base:?}"
    );
    assert!(
        applied == at.last || !progress.restored,
        "the new state is durable: {applied}"
    );
    let restores = ops.iter().any(|op| matches!(op, MachineOp::Restore(_)));
    assert_eq!(
        restores,
        base == at && applied < at.last,
        "restored if and only if it must be"
    );
    let mut staging = Staging::new(disk.shared());
    if restores {
        restore(disk, progress)?;
    } else if base == at {
        // The node finds that what is staged, if anything, is useless.
        staging.carry_out(StageOp::Check).map_err(ended)?;
        staging.carry_out(StageOp::Discard).map_err(ended)?;
    } else {
        assert_eq!(
            wal.last_index(),
            Index(3),
            "all that was durable before, and nothing else"
        );
        let mut found = find(disk, &mut staging, progress)?;
        while !stage(&mut staging, found, progress)? {
            found = None;
        }
        let meta = at.clone();
        let origin = Origin::Installed;
        let after = Index::ZERO;
        let batch = vec![
            Record::Truncate { after },
            LogStart { origin, meta }.record(),
            hard(20),
        ];
        wal.append(&[batch]).map_err(ended)?;
        progress.installed = true;
        restore(disk, progress)?;
    }
    if wal.last_index() == Index(20) {
        assert!(!progress.continued, "the entry after the snapshot is durable");
        wal.append(&[vec![noop(21)]]).map_err(ended)?;
        progress.continued = true;
    }
    assert_eq!((wal.first_index(), wal.last_index()), (Index(21), Index(21)));
    assert_eq!(machine(disk)?, at.last);
    let remains = disk.list().map_err(ended)?;
    assert!(!remains.iter().any(|name| name == STAGING), "{remains:?}");
    Ok(())
}

/// The disk of a member with a log of three entries, all applied.
fn founded() -> Files {
    let disk = MemDisk::default();
    let (mut wal, _) = open_log(&disk).unwrap();
    let meta = SnapMeta {
        last: LogId::ZERO,
        ..installed()
    };
    let origin = Origin::Founded;
    let batch = vec![
        LogStart { origin, meta }.record(),
        noop(1),
        noop(2),
        noop(3),
        hard(3),
    ];
    wal.append(&[batch]).unwrap();
    while wal.needs_maintenance() {
        wal.maintain().unwrap();
    }
    disk.files()
}

/// The same disk with a longer staging file of an earlier transfer.
fn with_remains() -> Files {
    let disk = MemDisk::of(&founded());
    let mut staging = Staging::new(disk.shared());
    let (stream, about) = (1, Bytes::from_static(OTHER));
    staging.carry_out(StageOp::Begin { stream, about }).unwrap();
    let (mut offset, bytes) = (0, Random(15).bytes(3000));
    for end in [700, 1400, 3000] {
        let crc = crc32c::crc32c(&bytes[..end]);
        let bytes = bytes.slice(offset as usize..end);
        let piece = StageOp::Write {
            stream,
            offset,
            crc,
            bytes,
        };
        staging.carry_out(piece).unwrap();
        offset = end as u64;
    }
    staging.carry_out(StageOp::Finish { stream }).unwrap();
    disk.files()
}

/// Possible contents of a disk after a crash. With few choices these are all; otherwise they are nothing,
/// everything, and this many samples.
fn remains(disk: &MemDisk, seed: u64, all_up_to: u32, samples: u64) -> Vec<Files> {
    let mut choices = 0_u32;
    let none = disk.after_crash(&mut || {
        choices += 1;
        false
    });
    let mut images = vec![none.files()];
    if choices <= all_up_to {
        for mask in 1..1_u64 << choices {
            let mut bit = 0;
            let keep = &mut || {
                bit += 1;
                mask >> (bit - 1) & 1 == 1
            };
            images.push(disk.after_crash(keep).files());
        }
        return images;
    }
    images.push(disk.after_crash(&mut || true).files());
    let mut random = Random(seed);
    for sample in 0..samples {
        let odds = [8, 1, 15, 4][sample as usize % 4];
        images.push(disk.after_crash(&mut || random.below(16) < odds).files());
    }
    images
}

/// How many crashes there were: at first, in the recovery, and in the recovery from that.
type Crashes = [u64; 3];

/// Runs from `files` and crashes at every call. Does the same with each result, up to three levels. Only
/// every `stride`-th crash of the last level is tried.
fn crash_everywhere(files: &Files, progress: &Progress, depth: usize, stride: u64, crashes: &mut Crashes) {
    let thorough = std::env::var_os(THOROUGH).is_some();
    let step = if depth == 1 && !thorough {
        campaign::stride()
    } else {
        1
    };
    for nth in (0..).step_by(step) {
        let disk = MemDisk::of(files);
        let mut progress = progress.clone();
        disk.fail_at(nth, Fault::Crash);
        if run_machine(&disk, &mut progress).is_ok() {
            return;
        }
        let last = depth == crashes.len();
        if last && (crashes.iter().sum::<u64>() + nth) % stride != 0 {
            continue;
        }
        let (all_up_to, samples) = match (depth, thorough) {
            (1, true) => (12, 200),
            (1, false) => (7, 40),
            (2, true) => (4, 6),
            (2, false) => (1, 1),
            _ => (0, 0),
        };
        for image in remains(&disk, nth, all_up_to, samples) {
            crashes[depth - 1] += 1;
            if last {
                run_machine(&MemDisk::of(&image), &mut progress.clone()).expect("nothing fails any more");
            } else {
                crash_everywhere(&image, &progress, depth + 1, stride, crashes);
            }
        }
    }
}

#[test]
fn crashes_at_any_call_and_in_recovery_lose_no_snapshot() {
    let stride = if std::env::var_os(THOROUGH).is_some() {
        1
    } else {
        41
    };
    let crash = |files: Files| {
        let mut crashes = [0; 3];
        crash_everywhere(&files, &Progress::default(), 1, stride, &mut crashes);
        crashes
    };
    let counts = std::thread::scope(|scope| {
        let founded = scope.spawn(|| crash(founded()));
        let remains = crash(with_remains());
        [founded.join().expect("no crash lost a snapshot"), remains]
    });
    let crashes: Crashes = std::array::from_fn(|depth| counts.iter().map(|count| count[depth]).sum());
    println!("crashes, in recovery, and in the recovery from that: {crashes:?}");
    let least: Crashes = campaign::short_or_full([10, 400, 150], [200, 10_000, 5_000]);
    assert!(
        crashes.iter().zip(least).all(|(count, least)| *count > least),
        "{crashes:?}"
    );
}

/// Continues with the files as the operating system shows them. After a failed sync, some of that may not be
/// on the disk. Crashes at every call, and keeps only what is durable.
fn go_on_and_crash(disk: &MemDisk, progress: &Progress) {
    for nth in 0.. {
        let (copy, mut progress) = (disk.copy(), progress.clone());
        copy.fail_at(nth, Fault::Crash);
        let completed = run_machine(&copy, &mut progress).is_ok();
        let durable = copy.after_crash(&mut || false);
        run_machine(&durable, &mut progress).expect("what counts is durable");
        if completed {
            return;
        }
    }
}

/// Disks on which the next start finds different things: nothing, a part of a snapshot, an installed one that
/// is not restored, and a restored one whose staging file still exists.
fn moments() -> Vec<(Files, Progress)> {
    let mut moments = vec![
        (with_remains(), Progress::default()),
        (founded(), Progress::default()),
    ];
    for nth in 0.. {
        let disk = MemDisk::of(&founded());
        let mut progress = Progress::default();
        disk.fail_at(nth, Fault::Crash);
        if run_machine(&disk, &mut progress).is_ok() {
            break;
        }
        let (_, last) = moments.last().expect("the first is there");
        if (progress.staged, progress.installed, progress.restored)
            != (last.staged, last.installed, last.restored)
        {
            moments.push((disk.after_crash(&mut || true).files(), progress));
        }
    }
    assert_eq!(
        moments.len(),
        6,
        "half staged, whole, installed, restored: {moments:?}"
    );
    moments
}

#[test]
fn errors_of_every_kind_at_every_call_lose_no_snapshot() {
    let kinds = [ErrorKind::Other, ErrorKind::StorageFull];
    let faults = kinds.map(|kind| [Fault::Nothing(kind), Fault::Short(kind)]);
    let (mut ends, mut survived) = (0, 0);
    for (files, before) in moments() {
        for (fault, nth) in faults
            .into_iter()
            .flatten()
            .flat_map(|fault| (0..100).map(move |nth| (fault, nth)))
        {
            let disk = MemDisk::of(&files);
            let mut progress = Progress {
                call_fails: true,
                ..before.clone()
            };
            disk.fail_at(nth, fault);
            let completed = run_machine(&disk, &mut progress).is_ok();
            if completed && disk.calls() <= nth {
                continue;
            }
            let full = matches!(
                fault,
                Fault::Nothing(ErrorKind::StorageFull) | Fault::Short(ErrorKind::StorageFull)
            );
            assert!(!completed || full, "{fault:?} of call {nth} was borne");
            // The next process sees the files as the operating system shows them.
            disk.heal();
            progress.call_fails = false;
            go_on_and_crash(&disk, &progress);
            *(if completed { &mut survived } else { &mut ends }) += 1;
        }
    }
    println!("{ends} errors ended the process, {survived} did not");
    assert!(ends > 200, "{ends} errors ended the process");
    assert!(survived > 20, "a full disk is no end to staging: {survived}");
}

#[test]
fn errors_of_every_reading_call_lose_no_snapshot() {
    let mut errors = 0;
    for (files, before) in moments() {
        for look in 0.. {
            let image = MemDisk::of(&files);
            let mut progress = Progress {
                call_fails: true,
                ..before.clone()
            };
            image.fail_look_at(look, ErrorKind::Other);
            let completed = run_machine(&image, &mut progress).is_ok();
            if completed && image.looks() <= look {
                break;
            }
            image.heal();
            progress.call_fails = false;
            run_machine(&image, &mut progress).expect("nothing fails any more");
            errors += 1;
        }
    }
    assert!(errors > 40, "only {errors} errors");
}

/// A complete staged snapshot is cut off at every byte, or a bit is flipped there. Before the install, only
/// the rest must be sent again. After it, the damage is reported and nothing is restored.
#[test]
fn damage_at_any_byte_of_the_staging_file_is_noticed() {
    let disk = MemDisk::of(&founded());
    let mut staging = Staging::new(disk.shared());
    assert!(stage(&mut staging, None, &mut Progress::default()).unwrap());
    let files = disk.files();
    let whole = files[STAGING].clone();
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (at % 8);
        for damaged in [flipped, whole[..at].to_vec()] {
            let mut files = files.clone();
            files.insert(STAGING.to_owned(), damaged);
            let image = MemDisk::of(&files);
            let mut bytes = Vec::new();
            let read = StagingReader::open(&image).and_then(|mut reader| reader.read_to_end(&mut bytes));
            let error = read.expect_err("not what was sent");
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
            run_machine(&image, &mut Progress::default()).expect("staged anew from where it is right");
        }
    }
}
