//! Damage in a node's log: skipped at a start, repaired while it runs, or salvaged.

use crate::common;

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use common::*;
use quorate::salvage::{self, SalvageError};
use quorate::*;
use quorate_conformance::{CrashDisk, MemDisk};

const FIRST: &str = "wal-0000000000000001";
/// Commands whose bytes occur nowhere else in a log.
const NUMBERS: [u64; 3] = [
    0x0111_1111_1111_1111,
    0x0222_2222_2222_2222,
    0x0444_4444_4444_4444,
];
const TOTAL: u64 = NUMBERS[0] + NUMBERS[1] + NUMBERS[2];

fn flip_at(dir: &Path, find: impl Fn(&[u8]) -> Option<usize>) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(dir.join(FIRST))
        .unwrap();
    let mut bytes = vec![0; 64 << 10];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let at = find(&bytes).expect("it is in the log");
    file.write_all_at(&[bytes[at] ^ 8], at as u64).unwrap();
}

fn flip(dir: &Path, command: u64) {
    flip_at(dir, |bytes| {
        bytes
            .windows(8)
            .position(|window| window == command.to_le_bytes())
    });
}

fn flip_last_frame(dir: &Path) {
    flip_at(dir, |bytes| {
        Some(bytes.windows(4).rposition(|window| window == b"QwFr")? + 41)
    });
}

/// A node whose state machine is only saved on request.
async fn filled(config: Config) -> (Handle<Sum>, Running) {
    let node = start(config, Sum::open).await.unwrap();
    for number in NUMBERS {
        within(node.0.propose(add(number))).await.unwrap();
    }
    node
}

async fn scrub(handle: &Handle<Sum>) -> Vec<LogDamage> {
    let (mut found, mut next) = (Vec::new(), Some(LogScrubPosition::default()));
    while let Some(from) = next {
        let step = within(handle.scrub_log(from, 4 << 20)).await.unwrap();
        found.extend(step.damage);
        next = step.next;
    }
    found
}

async fn repaired(handle: &Handle<Sum>, dir: &Path) {
    until(|| handle.log_repairs().repaired == 1).await;
    let repairs = handle.log_repairs();
    assert_eq!((repairs.found, repairs.pending), (1, None));
    assert_eq!(repairs.last.unwrap().file, FIRST);
    assert!(!dir.join(FIRST).exists());
}

#[tokio::test]
async fn a_start_skips_damage_in_entries_that_the_state_machine_has() {
    let dir = TempDir::new();
    stop(filled(alone(dir.path())).await).await;
    flip(dir.path(), NUMBERS[2]);
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(sum(&node.0).await, Ok(TOTAL));
    repaired(&node.0, dir.path()).await;
    stop(node).await;
}

/// Earlier releases cannot read a mark with a checkpoint, and without one the entry counts as needed.
#[tokio::test]
async fn no_checkpoint_is_recorded_before_an_upgrade_is_finalized() {
    let dir = TempDir::new();
    let config = || Config {
        features: 4,
        ..alone(dir.path())
    };
    stop(filled(config()).await).await;
    flip(dir.path(), NUMBERS[1]);
    let error = start(config(), Sum::open)
        .await
        .expect_err("the log has no checkpoint");
    assert!(
        error.is_corruption() && error.to_string().contains("salvage what is intact"),
        "{error}"
    );
}

#[tokio::test]
async fn a_scrub_repairs_the_last_frame_from_memory() {
    let dir = TempDir::new();
    let node = filled(alone(dir.path())).await;
    assert_eq!(scrub(&node.0).await, []);
    flip_last_frame(dir.path());
    assert_eq!(scrub(&node.0).await.len(), 1);
    repaired(&node.0, dir.path()).await;
    let (handle, term) = (node.0.clone(), node.0.status().term);
    stop(node).await;
    assert_eq!(
        handle.scrub_log(LogScrubPosition::default(), 1).await,
        Err(LogScrubError::Stopped)
    );
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(sum(&node.0).await, Ok(TOTAL));
    assert!(node.0.status().term > term);
    stop(node).await;
}

#[tokio::test]
async fn a_node_that_needs_repairs_again_and_again_stops() {
    let dir = TempDir::new();
    let (handle, running) = filled(alone(dir.path())).await;
    let spare = dir.path().join("wal-0000000000000002");
    let mut from = LogScrubPosition::default();
    for repairs in 0..=10 {
        until(|| spare.exists() && handle.log_repairs().repaired == repairs).await;
        let file = OpenOptions::new().write(true).open(&spare).unwrap();
        file.write_all_at(b"damage", 0).unwrap();
        while let Ok(step) = within(handle.scrub_log(from, 16 << 20)).await
            && step.damage.is_none()
        {
            from = step.next.unwrap_or_default();
        }
    }
    let fatal = fate(running).await;
    assert!(fatal.to_string().contains("probably failing"), "{fatal}");
}

#[tokio::test]
async fn a_reader_gets_the_entries_before_the_damage_and_then_learns_that_the_rest_is_gone() {
    let dir = TempDir::new();
    let node = filled(alone(dir.path())).await;
    flip(dir.path(), NUMBERS[1]);
    let reader = node.0.log_reader();
    let intact = within(reader.read(Index(1), Index(99), usize::MAX))
        .await
        .unwrap();
    let last = intact.last().unwrap();
    assert_eq!(last.command, Some(add(NUMBERS[0])));
    let rest = within(reader.read(last.at.index.next(), Index(99), usize::MAX)).await;
    assert!(matches!(rest, Err(LogReadError::Compacted { .. })), "{rest:?}");
    drop(reader);
    repaired(&node.0, dir.path()).await;
    stop(node).await;
}

#[tokio::test]
async fn a_follower_that_needs_a_damaged_entry_gets_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.connected().await;
    cluster.stop(3).await;
    reach(cluster.handle(1), add(NUMBERS[0]), NUMBERS[0]).await;
    assert_eq!(sum_at(cluster.handle(2)).await, NUMBERS[0]);
    // After a restart the entry is only on the disk.
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.start_member(id).await;
        flip(cluster.dirs[&id].path(), NUMBERS[0]);
    }
    cluster.start_member(3).await;
    assert_eq!(sum_at(cluster.handle(3)).await, NUMBERS[0]);
    until(|| {
        [1, 2]
            .iter()
            .any(|id| cluster.handle(*id).log_repairs().repaired == 1)
    })
    .await;
    cluster.stop_all().await;
}

/// A stopped node whose state machine has only the first command, and whose log has no checkpoint.
async fn behind(dir: &Path) {
    let config = Config {
        features: 4,
        ..alone(dir)
    };
    let node = start(config, Sum::open).await.unwrap();
    within(node.0.propose(add(NUMBERS[0]))).await.unwrap();
    within(node.0.checkpoint()).await.unwrap();
    let saved = fs::read(dir.join("sum")).unwrap();
    for number in &NUMBERS[1..] {
        within(node.0.propose(add(*number))).await.unwrap();
    }
    stop(node).await;
    fs::write(dir.join("sum"), saved).unwrap();
}

#[tokio::test]
async fn a_salvage_sets_the_spare_aside() {
    let dir = TempDir::new();
    let dir = dir.path();
    behind(dir).await;
    fs::write(dir.join("store.spare"), "earlier").unwrap();
    fs::write(dir.join("boots"), "corrupt").unwrap();
    salvaged_sum(dir).await;
    assert!(!dir.join("store.spare").exists());
    assert_eq!(fs::read(dir.join("unsalvaged-store.spare")).unwrap(), b"earlier");
}

async fn salvaged_sum(dir: &Path) -> u64 {
    let cluster = salvage::salvage(dir, CLUSTER, &["sum"], Sum::open)
        .unwrap()
        .cluster;
    assert_ne!(cluster, CLUSTER, "the member may have forgotten a vote");
    assert!(dir.join(format!("{}{FIRST}", salvage::SET_ASIDE)).exists());
    let node = start(
        Config {
            cluster,
            ..alone(dir)
        },
        Sum::open,
    )
    .await
    .unwrap();
    let sum = sum(&node.0).await.unwrap();
    stop(node).await;
    sum
}

#[tokio::test]
async fn a_salvage_keeps_the_entries_before_the_damage_and_names_the_rest() {
    let dir = TempDir::new();
    let dir = dir.path();
    behind(dir).await;
    assert!(matches!(
        salvage::inspect(dir, Sum::open),
        Err(SalvageError::NotNeeded)
    ));
    flip(dir, NUMBERS[0]);
    let report = salvage::inspect(dir, Sum::open).unwrap();
    assert_eq!(
        (report.lost(), report.may_continue, report.damage.len()),
        (None, false, 1)
    );

    flip(dir, NUMBERS[1]);
    let report = salvage::inspect(dir, Sum::open).unwrap();
    let first = report.applied.unwrap().index.next();
    assert_eq!(report.lost(), Some(first..=first.next()));
    assert_eq!(report.stranded[0].command, Some(add(NUMBERS[2])));
    let unconfirmed = salvage::salvage(dir, CLUSTER + 1, &["sum"], Sum::open);
    assert!(matches!(unconfirmed, Err(SalvageError::NotConfirmed { .. })));
    assert_eq!(salvaged_sum(dir).await, NUMBERS[0]);
}

#[tokio::test]
async fn a_salvage_rebuilds_a_damaged_state_machine_and_corrects_the_identity() {
    let dir = TempDir::new();
    let dir = dir.path();
    behind(dir).await;
    fs::write(dir.join("sum"), "short").unwrap();
    let identity = fs::read_to_string(dir.join("identity")).unwrap();
    fs::write(dir.join("identity"), identity.replace("\"n1\"", "\"n3\"")).unwrap();
    let report = salvage::inspect(dir, Sum::open).unwrap();
    assert_eq!(
        (report.applied, report.lost(), &report.name[..]),
        (None, None, "n1")
    );

    flip_at(dir, |_| Some(0));
    flip_last_frame(dir);
    assert!(salvage::inspect(dir, Sum::open).unwrap().may_continue);
    assert_eq!(salvaged_sum(dir).await, NUMBERS[0] + NUMBERS[1]);
    assert_eq!(
        fs::read(dir.join(format!("{}sum", salvage::SET_ASIDE))).unwrap(),
        b"short"
    );
}

#[tokio::test]
async fn a_salvage_replaces_a_state_machine_only_if_it_is_known_to_be_damaged() {
    let dir = TempDir::new();
    let dir = dir.path();
    behind(dir).await;
    let denied = |_: Arc<dyn Disk>| Err::<Sum, _>(io::Error::from(io::ErrorKind::PermissionDenied));
    let error = salvage::inspect(dir, denied).unwrap_err();
    assert!(
        matches!(error, SalvageError::Open(StartError::Machine(_))),
        "{error}"
    );

    // An unreadable record of repairs counts as recorded damage.
    fs::write(dir.join("repairs"), "unreadable").unwrap();
    assert_eq!(salvage::inspect(dir, Sum::open).unwrap().applied, None);
    assert_eq!(salvaged_sum(dir).await, TOTAL);
}

#[tokio::test]
async fn a_salvage_never_makes_an_empty_cluster() {
    let dir = TempDir::new();
    behind(dir.path()).await;
    fs::remove_file(dir.path().join("sum")).unwrap();
    fs::remove_file(dir.path().join(FIRST)).unwrap();
    let error = salvage::salvage(dir.path(), CLUSTER, &["sum"], Sum::open).unwrap_err();
    assert!(matches!(error, SalvageError::NothingIntact(_)), "{error}");
}

#[tokio::test]
async fn an_interrupted_salvage_starts_no_node_and_can_be_repeated() {
    let dir = TempDir::new();
    let dir = dir.path();
    behind(dir).await;
    fs::write(dir.join("sum"), "short").unwrap();
    flip(dir, NUMBERS[2]);
    let kept = salvage::inspect(dir, Sum::open).unwrap().kept;
    let salvage = |disk| salvage::salvage_on(disk, dir, CLUSTER, &["sum"], Sum::open, None);
    let mut refused = 0;
    for operations in 0.. {
        // The rest of the log is zeros, and leaving it out makes the test faster.
        let copy: Arc<dyn Disk> = Arc::new(MemDisk::new());
        for name in [FIRST, "identity", "boots", "sum"] {
            let mut bytes = vec![0; fs::metadata(dir.join(name)).unwrap().len().min(16 << 10) as usize];
            fs::File::open(dir.join(name))
                .unwrap()
                .read_exact_at(&mut bytes, 0)
                .unwrap();
            copy.open(name, true).unwrap().write_at(0, &bytes).unwrap();
        }
        let medium = CrashDisk::over(copy, operations);
        medium.cut_power_after(operations);
        let result = salvage(medium.mount().unwrap());
        let is_cut = medium.is_off();
        assert!(is_cut || result.is_ok(), "{result:?}");
        medium.power_off().unwrap();

        let disk = medium.mount().unwrap();
        if disk.list().unwrap().contains(&"quorate-salvaging".to_owned()) {
            let resources = Resources {
                disk: Some(disk.clone()),
                ..Resources::default()
            };
            let error = start_with(alone(dir), resources, Sum::open).await.unwrap_err();
            assert!(error.to_string().contains("run the salvage again"), "{error}");
            refused += 1;
        }
        match salvage(disk.clone()) {
            Ok(again) => assert!(is_cut && again.report.kept == kept, "{operations}: {again:?}"),
            Err(error) => assert!(matches!(error, SalvageError::NotNeeded), "{operations}: {error}"),
        }
        let aside = disk.open(&format!("{}{FIRST}", salvage::SET_ASIDE), false);
        assert_eq!(aside.unwrap().len().unwrap(), 16 << 10, "{operations}");
        if !is_cut {
            break;
        }
    }
    assert!(refused > 10, "{refused}");
}

/// A disk on which one file cannot be read until it is replaced.
#[derive(Debug)]
struct BadSector {
    disk: DirDisk,
    file: Mutex<&'static str>,
}

impl Disk for BadSector {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        if name == *self.file.lock().unwrap() {
            return Err(rustix::io::Errno::IO.into());
        }
        self.disk.open(name, create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut file = self.file.lock().unwrap();
        if to == *file {
            *file = "";
        }
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

#[tokio::test]
async fn a_salvage_does_without_the_identity_and_the_record_of_starts() {
    for (name, fault) in [
        ("identity", "zeroed"),
        ("identity", "missing"),
        ("identity", "unreadable"),
        ("boots", "missing"),
        ("boots", "unreadable"),
    ] {
        let dir = TempDir::new();
        let (dir, path) = (dir.path(), dir.path().join(name));
        behind(dir).await;
        match fault {
            "zeroed" => fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap(),
            "missing" => fs::remove_file(&path).unwrap(),
            _ => {}
        }
        let disk: Arc<dyn Disk> = Arc::new(BadSector {
            disk: DirDisk::open(dir).unwrap(),
            file: Mutex::new(if fault == "unreadable" { name } else { "" }),
        });
        let report = salvage::inspect_on(disk.clone(), dir, Sum::open, None)
            .unwrap_or_else(|error| panic!("{name} is {fault}: {error}"));
        assert_eq!((report.id, report.lost()), (NodeId(1), None));
        assert!(report.damage[0].contains(name), "{:?}", report.damage);
        let salvaged = salvage::salvage_on(disk, dir, report.cluster, &["sum"], Sum::open, None);
        let config = Config {
            cluster: salvaged.unwrap().cluster,
            // With a token, the start also compares the name.
            token: Some("blue".to_owned()),
            ..alone(dir)
        };
        let node = start(config, Sum::open).await.unwrap();
        assert_eq!(sum(&node.0).await, Ok(TOTAL), "{name} is {fault}");
        stop(node).await;
    }
}

#[tokio::test]
async fn a_salvage_without_the_identity_tells_the_member_from_its_peers() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(2), add(7), 7).await;
    cluster.stop(2).await;
    let dir = cluster.dirs[&2].path().to_owned();
    fs::remove_file(dir.join("identity")).unwrap();
    assert_eq!(salvage::inspect(&dir, Sum::open).unwrap().id, NodeId(2));
    fs::remove_file(dir.join("peers")).unwrap();
    let error = salvage::inspect(&dir, Sum::open).unwrap_err();
    assert!(error.to_string().contains("which member"), "{error}");
    cluster.stop_all().await;
}
