//! Replaces a real checkpoint, with a fault at every call of the disk.

use bytes::Bytes;
use quorate::{Checkpointed, GroupId, NodeId, State};
use quorate_base::disk::OUTVOTED;
use quorate_node::displaced::Disposal::{Delete, Keep, Spare};
use quorate_testkit::TempDir;
use quorate_testkit::disk::{Fault, MemDisk};

use super::*;
use crate::names::KEPT_SEGMENT;

/// The last command.
struct Last(Vec<u8>);

impl State for Last {
    type Output = ();

    fn apply(&mut self, _: LogId, command: &Bytes) {
        self.0 = command.to_vec();
    }

    fn save(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = saved.to_vec();
        Ok(())
    }
}

struct Member {
    medium: MemDisk,
    disk: StateDisk,
    machine: Checkpointed<Last>,
}

impl Member {
    fn start(medium: MemDisk) -> Member {
        let disk = StateDisk::new(medium.shared());
        disk.recover();
        let machine = Checkpointed::open(Arc::new(disk.clone()), Last(Vec::new())).unwrap();
        Member {
            medium,
            disk,
            machine,
        }
    }

    /// Its spare is `first`, and its state `second`.
    fn with_spare() -> Member {
        let mut member = Member::start(MemDisk::default());
        member.machine.apply(LogId::new(1, 1), &"first".into());
        member.restore("second", Spare).unwrap();
        member
    }

    fn restore(&mut self, value: &str, disposal: Disposal) -> io::Result<()> {
        let _replacement = self.disk.replace(&mut self.machine, disposal, false)?;
        self.machine.restore(LogId::new(1, 5), &mut value.as_bytes())
    }

    fn files_with(&self, value: &str) -> Vec<String> {
        let mut files = self.medium.files();
        files.retain(|_, bytes| bytes.ends_with(value.as_bytes()));
        files.into_keys().collect()
    }
}

#[test]
fn a_spare_has_unflushed_commands_and_stays_until_a_verdict() {
    for (disposal, files) in [
        (Spare, &["checkpoint.spare"][..]),
        (Keep, &["checkpoint.outvoted-1"]),
        (Delete, &[]),
    ] {
        let mut member = Member::with_spare();
        // An ordinary checkpoint displaces nothing.
        member.machine.apply(LogId::new(1, 6), &"third".into());
        assert!(matches!(flush(&mut member.machine), Flush::Done));
        member.disk.settle(disposal).unwrap();
        assert_eq!(member.files_with("first"), files);
    }
}

#[test]
fn no_crash_loses_the_replaced_state_even_if_an_earlier_release_starts_next() {
    for (disposal, name) in [(Spare, "checkpoint.spare"), (Keep, "checkpoint.outvoted-1")] {
        for nth in 0.. {
            let mut crashed = Member::with_spare();
            crashed.medium.fail_at(nth, Fault::Crash);
            let is_done = crashed.restore("third", disposal).is_ok();
            for seed in 0..16 {
                let medium = crashed.medium.after_random_crash(seed);
                if seed % 2 == 1 {
                    Checkpointed::open(medium.shared(), Last(Vec::new())).unwrap();
                }
                let mut member = Member::start(medium);
                if member.machine.0 != b"third" {
                    member.restore("third", disposal).unwrap();
                }
                // On this disk, a crash during a rename may leave both names, so a state may be kept twice.
                let files = member.files_with("second");
                assert!(has(&files, name), "call {nth}, seed {seed}: {files:?}");
            }
            if is_done {
                assert!(nth > 6, "only {nth} calls");
                break;
            }
        }
    }
}

#[test]
fn a_restore_that_finds_the_disk_full_is_repeated_without_losing_a_disputed_state() {
    for nth in 0..16 {
        let mut member = Member::with_spare();
        member.disk.note(Keep);
        member
            .medium
            .fail_at(nth, Fault::Nothing(io::ErrorKind::StorageFull));
        let replacement = member.disk.replace(&mut member.machine, Keep, false).unwrap();
        let mut attempt = || member.machine.restore(LogId::new(1, 9), &mut &b"third"[..]);
        attempt().or_else(|_| attempt()).unwrap();
        drop(replacement);
        assert!(member.files_with("second")[0].contains(OUTVOTED), "call {nth}");
        assert_eq!(member.files_with("first").len(), 1, "call {nth}");
    }
}

#[test]
fn only_an_undisputed_spare_gives_way_to_a_write() {
    for disposal in [Spare, Keep] {
        let medium = MemDisk::of(&[("store.spare".to_owned(), vec![1; 64 << 10])].into());
        medium.set_capacity(Some(96 << 10));
        let disk = StateDisk::new(medium.shared());
        disk.note(disposal);
        let written = disk.open("log", true).unwrap().write_at(0, &vec![2; 64 << 10]);
        assert_eq!(written.is_ok(), disposal == Spare);
        assert_eq!(medium.files().contains_key("store.spare"), disposal == Keep);
    }
}

#[test]
fn a_start_keeps_the_spare_if_a_dispute_may_have_been_recorded() {
    let member = Member::with_spare();
    member.disk.open(quorate_node::history::FILE, true).unwrap();
    assert_eq!(
        Member::start(member.medium).files_with("first"),
        ["checkpoint.outvoted-1"]
    );
}

#[test]
fn a_damaged_state_replaces_the_spare_unless_it_was_missing() {
    for (was_missing, spare) in [(false, "second"), (true, "first")] {
        let mut member = Member::with_spare();
        member
            .machine
            .rebuild(LogId::new(1, 9), &mut &b"third"[..])
            .unwrap();
        member.disk.retire_damaged(Spare, was_missing).unwrap();
        member.machine.repaired().unwrap();
        assert_eq!(member.files_with(spare), ["checkpoint.spare"]);
    }
}

#[test]
fn a_blank_state_leaves_an_empty_spare_that_is_never_kept() {
    let mut member = Member::start(MemDisk::default());
    member.restore("first", Keep).unwrap();
    member.disk.settle(Keep).unwrap();
    assert_eq!(member.disk.list().unwrap(), ["checkpoint", "checkpoint.spare"]);
}

#[test]
fn the_state_of_a_former_id_becomes_the_spare_only_while_one_is_needed() {
    let (former, dir) = (TempDir::new(), TempDir::new());
    let spare = dir.path().join("store.spare");
    std::fs::write(former.path().join("store"), "former").unwrap();
    adopt_spare(former.path(), dir.path()).unwrap();
    assert!(!spare.exists());
    std::fs::write(&spare, "").unwrap();
    adopt_spare(former.path(), dir.path()).unwrap();
    assert_eq!(std::fs::read(spare).unwrap(), b"former");
}

#[test]
fn a_spare_that_cannot_be_looked_up_is_not_taken_for_missing() {
    let (former, dir, segment) = (TempDir::new(), TempDir::new(), "wal-0000000000000001");
    for name in ["store", segment] {
        std::fs::write(former.path().join(name), "former").unwrap();
    }
    // A link to itself fails every lookup, as a failing disk does.
    std::os::unix::fs::symlink("store.spare", dir.path().join("store.spare")).unwrap();
    assert!(adopt_spare(former.path(), dir.path()).is_err());
    adopt_log(former.path(), dir.path()).unwrap();
    assert!(dir.path().join(format!("{segment}{SPARE_SEGMENT}")).exists());
}

#[test]
fn a_disputed_state_is_kept_before_its_first_checkpoint() {
    let mut member = Member::start(MemDisk::default());
    member.machine.apply(LogId::new(1, 1), &"first".into());
    member.restore("second", Keep).unwrap();
    assert_eq!(member.files_with("first"), ["checkpoint.outvoted-1"]);
}

#[test]
fn an_offline_tool_finds_a_state_after_any_crash() {
    for (nth, seed) in (0..12).flat_map(|nth| (0..8).map(move |seed| (nth, seed))) {
        let mut crashed = Member::with_spare();
        crashed.medium.fail_at(nth, Fault::Crash);
        let _ = crashed.restore("third", Spare);
        let medium = crashed.medium.after_random_crash(seed);
        put_back(&*medium.shared()).unwrap();
        assert!(
            medium.files().contains_key("checkpoint"),
            "call {nth}, seed {seed}"
        );
    }
}

#[test]
fn a_write_is_repeated_if_another_thread_has_deleted_the_spare() {
    let disk = Member::with_spare().disk;
    let is_first = std::cell::Cell::new(true);
    let write = || {
        if is_first.replace(false) {
            disk.give_way()?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    };
    disk.with_space(write).unwrap();
}

#[test]
fn a_history_that_cannot_be_saved_still_tells_a_copy_from_a_dispute() {
    for is_disputed in [false, true] {
        let (medium, mut file) = (MemDisk::default(), HistoryFile::new(1, 1, Default::default()));
        file.save(&*medium.shared()).unwrap();
        (file.provenance.source, file.provenance.is_disputed) = (Some(NodeId(2)), is_disputed);
        medium.fail_at(1, Fault::Nothing(io::ErrorKind::StorageFull));
        file.save(&*medium.shared()).unwrap_err();
        assert!(HistoryFile::load(&*medium.shared()).is_err());
        assert_eq!(HistoryFile::may_be_disputed(&*medium.shared()), is_disputed);
    }
}

#[test]
fn a_dropped_segment_fills_its_placeholder_and_only_a_spare_one_gives_way() {
    let segment = "wal-0000000000000001";
    for suffix in [KEPT_SEGMENT, SPARE_SEGMENT] {
        let held = format!("{segment}{suffix}");
        let medium = MemDisk::of(&[(held.clone(), Vec::new())].into());
        let disk: Arc<dyn Disk> = StateDisk::offline(medium.shared());
        let write = |byte| disk.open(segment, true)?.write_at(0, &vec![byte; 64 << 10]);
        // The second segment is that of a later log.
        for byte in [1, 2] {
            write(byte).and_then(|()| disk.remove(segment)).unwrap();
            assert_eq!((medium.files().len(), medium.files()[&held][0]), (1, 1));
        }
        medium.set_capacity(Some(96 << 10));
        assert_eq!(write(3).is_ok(), suffix == SPARE_SEGMENT);
    }
}

#[test]
fn the_log_of_a_former_id_shares_the_fate_of_the_spare() {
    for (disposal, expected) in [(Spare, Some(".spare")), (Keep, Some(".kept")), (Delete, None)] {
        let (former, dir, segment) = (TempDir::new(), TempDir::new(), "wal-0000000000000001");
        std::fs::write(former.path().join(segment), "unflushed").unwrap();
        std::fs::write(dir.path().join("store.spare"), "").unwrap();
        adopt_log(former.path(), dir.path()).unwrap();
        let disk = StateDisk::new(Arc::new(crate::DirDisk::open(dir.path()).unwrap()));
        disk.settle(disposal).unwrap();
        let files = disk.list().unwrap();
        assert_eq!(files.iter().find_map(|name| name.strip_prefix(segment)), expected);
    }
}

#[test]
fn the_log_of_a_damaged_state_outlives_its_truncation_until_a_confirmation() {
    for (disposal, expected) in [(Spare, Some(".spare")), (Keep, Some(".kept")), (Delete, None)] {
        let segment = "wal-0000000000000001";
        let medium = MemDisk::of(&[(segment.to_owned(), b"unflushed".to_vec())].into());
        let disk = StateDisk::new(medium.shared());
        disk.hold_log().unwrap();
        disk.retire_damaged(disposal, false).unwrap();
        disk.remove(segment).unwrap();
        let expected = expected.map(|suffix| (format!("{segment}{suffix}"), b"unflushed".to_vec()));
        assert_eq!(medium.files(), expected.into_iter().collect());
    }
}

#[test]
fn a_start_removes_only_the_placeholders_that_can_never_be_filled() {
    let files = [("1.kept", "data"), ("2.kept", ""), ("3", "data"), ("3.kept", "")];
    let mut files = files
        .map(|(end, data)| (format!("wal-{:015}{end}", 0), data.into()))
        .into();
    let medium = MemDisk::of(&files);
    StateDisk::new(medium.shared()).recover();
    files.remove("wal-0000000000000002.kept").unwrap();
    assert_eq!(medium.files(), files);
}

#[test]
fn a_log_is_held_beside_that_of_a_former_id() {
    let segment = "wal-0000000000000001";
    let files = [
        (segment.to_owned(), vec![1]),
        (format!("{segment}.spare"), vec![2]),
    ];
    let medium = MemDisk::of(&files.into());
    let disk = StateDisk::new(medium.shared());
    disk.hold_log().and_then(|()| disk.remove(segment)).unwrap();
    assert!(medium.files().into_values().eq([[1], [2]]));
    disk.settle(Delete).unwrap();
    assert!(medium.files().is_empty());
}

#[test]
fn an_earlier_log_with_the_same_numbers_is_renamed_as_a_whole() {
    let file = |(end, data): (&str, &str)| (format!("wal-{:015}{end}", 0), Vec::from(data));
    let medium = MemDisk::of(
        &[("1", "new"), ("1.spare", "a"), ("2.spare", "b")]
            .map(file)
            .into(),
    );
    StateDisk::new(medium.shared()).hold_log().unwrap();
    let expected = [
        ("1", "new"),
        ("1.spare", ""),
        ("1.spare.outvoted-1", "a"),
        ("2.spare.outvoted-1", "b"),
    ];
    assert_eq!(medium.files(), expected.map(file).into());
}

#[test]
fn a_contradicted_spare_is_kept_with_its_log_after_a_fault_at_any_step() {
    for nth in 0.. {
        let mut member = Member::with_spare();
        for (name, data) in [
            ("wal-0000000000000001.spare", "log"),
            ("checkpoint.outvoted-1", "earlier"),
        ] {
            quorate_base::disk::replace_file(&member.disk, name, "new", data.as_bytes()).unwrap();
        }
        member.disk.note_contradiction();
        assert_eq!(member.disk.give_way().unwrap(), 0);
        member.medium.fail_at(nth, Fault::Nothing(io::ErrorKind::Other));
        let kept = member.disk.keep_contradicted();
        for seed in 0..16 {
            let restarted = Member::start(member.medium.after_random_crash(seed));
            if restarted.disk.has_data("checkpoint.spare").unwrap() {
                restarted.disk.note_contradiction();
                restarted.disk.keep_contradicted().unwrap();
            }
            restarted.disk.give_way().unwrap();
            for value in ["first", "log", "earlier"] {
                assert!(
                    !restarted.files_with(value).is_empty(),
                    "{value}, call {nth}, seed {seed}"
                );
            }
        }
        if kept.is_ok() {
            assert!(nth > 3, "only {nth} calls");
            break;
        }
        member.disk.give_way().unwrap();
        member.restore("third", Spare).unwrap();
        assert_eq!(member.files_with("first"), ["checkpoint.outvoted-2"]);
        assert_eq!(member.files_with("log"), ["wal-0000000000000001.kept"]);
        assert_eq!(member.files_with("second"), ["checkpoint.spare"]);
    }
}

#[test]
fn the_spare_of_a_replica_gives_way_unless_its_own_dispute_is_noted_or_recorded() {
    let names = [
        "group-1.1-checkpoint.spare",
        "group-2.1-checkpoint.spare",
        "group-3.1-checkpoint.spare",
        "group-3.1-quorate-disputed",
    ];
    let medium = MemDisk::of(&names.map(|name| (name.to_owned(), vec![1])).into());
    let host = StateDisk::new(medium.shared());
    host.note(Keep);
    host.for_replica((GroupId(2), NodeId(1)), medium.shared())
        .note(Keep);
    assert_eq!(host.give_way().unwrap(), 1);
    assert_eq!(host.list().unwrap(), names[1..]);
}

#[test]
fn only_the_first_and_undisputed_checkpoint_of_a_replica_gives_way_to_its_restore() {
    for (disposal, had_file, kib, is_restored, copies) in [
        (Spare, false, 160, true, 1),
        (Spare, false, 96, true, 0),
        (Spare, true, 96, false, 1),
        (Keep, false, 96, false, 1),
    ] {
        let medium = MemDisk::default();
        medium.set_capacity(Some(kib << 10));
        let host = StateDisk::new(medium.shared());
        let disk = host.for_replica((GroupId(1), NodeId(1)), Arc::new(host.clone()));
        let machine = Checkpointed::open(Arc::new(disk.clone()), Last(Vec::new())).unwrap();
        let mut member = Member {
            medium,
            disk,
            machine,
        };
        let [old, new] = ["a", "b"].map(|text| text.repeat(64 << 10));
        // On a shared disk, the machine would not have saved its initial state.
        if !had_file {
            member.disk.remove(CHECKPOINT).unwrap();
        }
        member.machine.apply(LogId::new(1, 1), &old.clone().into());
        assert_eq!(member.restore(&new, disposal).is_ok(), is_restored);
        assert_eq!(member.files_with(&old).len(), copies);
    }
}

#[test]
fn a_salvage_keeps_the_segments_of_the_spare_unless_all_its_files_are_empty() {
    for (store, log, is_kept) in [("data", "", true), ("", "data", true), ("", "", false)] {
        let files = [("store.spare", store), ("wal-0000000000000001.spare", log)];
        let medium = MemDisk::of(&files.map(|(name, data)| (name.to_owned(), data.into())).into());
        set_spare_aside(medium.shared()).unwrap();
        assert_eq!(medium.files().contains_key("wal-0000000000000001.kept"), is_kept);
    }
}
