//! A new cluster from one member's data, when the others are lost for good.

use crate::common;

use std::path::Path;
use std::sync::Arc;

use common::*;
use quorate::recover::{self, RecoverError, Recovery};
use quorate::*;
use quorate_conformance::{CrashDisk, MemDisk};
use quorate_node::handshake::{AUTOMATIC_LEVEL, FEATURE_LEVEL};
use quorate_node::history::HistoryFile;

/// The number of indexes that a recovery leaves out.
const SKIPPED: u64 = 1_000_000_000;

/// A cluster with the sum 7. One member is left and stopped. Its log has a further command 8 that no other
/// member has.
async fn remains() -> (Cluster, u64) {
    loop {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        cluster.connected().await;
        reach(cluster.handle(leader), add(7), 7).await;
        // A former member recognizes the recovered cluster by the history ID.
        let has_history = |dir: &TempDir| {
            let file = HistoryFile::load(&DirDisk::open(dir.path()).unwrap());
            matches!(file, Ok(Some(file)) if file.provenance.history.id().is_some())
        };
        until(|| cluster.dirs.values().all(has_history)).await;
        let others = (1..=3).filter(|id| *id != leader);
        others.for_each(|id| cluster.kill(id));
        let handle = cluster.handle(leader).clone();
        let last = handle.status().last_log;
        let lonely = {
            let handle = handle.clone();
            tokio::spawn(async move { handle.propose(add(8)).await })
        };
        until(|| handle.status().last_log > last || !handle.status().is_leader()).await;
        cluster.stop(leader).await;
        if let Err(ProposeError::Unknown(_)) = within(lonely).await.unwrap() {
            return (cluster, leader);
        }
        // Another member led by then, so the test tries again.
    }
}

#[tokio::test]
async fn the_data_of_one_member_becomes_a_cluster_that_can_grow() {
    let (mut cluster, id) = remains().await;
    let dir = cluster.dirs[&id].path().to_owned();
    let remains = recover::inspect(&dir, Sum::open).unwrap();
    assert_eq!((remains.cluster, remains.id), (CLUSTER, NodeId(id)));
    assert_eq!(remains.membership.voters, [1, 2, 3].map(NodeId).into());
    assert!(remains.uncommitted() > 0);
    let said = remains.to_string();
    for part in [
        &format!("after entry {}", remains.last_log),
        "lost permanently",
        "may never have been acknowledged",
        &cluster.addresses[&NodeId(1)],
    ] {
        assert!(said.contains(part), "{said}");
    }

    let unconfirmed = recover::recover(&dir, CLUSTER + 1, Sum::open).unwrap_err();
    assert!(
        matches!(unconfirmed, RecoverError::NotConfirmed { found: CLUSTER, .. }),
        "{unconfirmed}"
    );
    assert_eq!(
        recover::inspect(&dir, Sum::open).unwrap(),
        remains,
        "nothing has changed"
    );

    let recovered = recover::recover(&dir, CLUSTER, Sum::open).unwrap();
    assert_ne!(recovered.cluster, CLUSTER);
    assert_eq!(recovered.before, remains);
    let strange = start(cluster.config(id), Sum::open).await.unwrap_err();
    assert!(matches!(strange, StartError::WrongCluster { .. }), "{strange}");
    let config = Config {
        cluster: recovered.cluster,
        ..cluster.config(id)
    };
    cluster.start_with(id, config, None).await;
    let used = recover::inspect(&dir, Sum::open).unwrap_err();
    assert!(
        matches!(used, RecoverError::Open(StartError::Locked { .. })),
        "{used}"
    );
    assert_eq!(sum_at(cluster.handle(id)).await, 15, "the whole log counts");
    let status = cluster.handle(id).status();
    assert_eq!(status.membership.voters, [NodeId(id)].into());
    assert_eq!(
        status.membership.removed.len(),
        3,
        "two members, and the mark of a successor"
    );

    // The other members come back with their old data, but their cluster no longer exists.
    let old = id % 3 + 1;
    cluster.start_member(old).await;
    let former = cluster.members.remove(&old).unwrap();
    let why = fate(former.running).await;
    assert!(
        matches!(&why, Fatal::Refused(why) if why.contains("a recovered one")),
        "{why}"
    );
    assert_eq!(former.handle.local(|_| ()).await, Err(ReadError(Reason::Stopped)));
    former.runtime.shutdown_background();
    let again = start(cluster.config(old), Sum::open).await.unwrap_err();
    assert!(matches!(again, StartError::Refused { .. }), "{again}");
    for new in [4, 5] {
        let address = cluster.prepare_member(new);
        let added = MemberChange::AddLearner {
            id: NodeId(new),
            promote: Promote::WhenCaughtUp,
            member: Member::from(&address),
        };
        let knows = |now: &Membership| now.members.contains_key(&NodeId(new));
        change_when_ready(&cluster, id, vec![added], false, knows).await;
        let joined = join_when_reachable(&[cluster.addresses[&NodeId(id)].clone()], &[address]).await;
        assert_eq!(joined.cluster, recovered.cluster);
        let config = Config {
            cluster: joined.cluster,
            members: joined.members,
            join: true,
            ..cluster.config(new)
        };
        cluster.start_with(new, config, None).await;
        status_when(cluster.handle(new), |now| {
            now.membership.voters.contains(&NodeId(new))
        })
        .await;
    }
    reach(cluster.handle(5), add(1), 16).await;
    assert_eq!(sum_at(cluster.handle(4)).await, 16);
    cluster.stop_all().await;
}

/// Leaves out the log's spare segment, which it does not need. That makes the test faster.
fn copy(dir: &Path) -> Arc<dyn Disk> {
    let copy: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let names = DirDisk::open(dir).unwrap().list().unwrap();
    let first = names.iter().find(|name| name.starts_with("wal-"));
    for name in names
        .iter()
        .filter(|name| !name.starts_with("wal-") || Some(*name) == first)
    {
        let bytes = std::fs::read(dir.join(name)).unwrap();
        copy.open(name, true).unwrap().write_at(0, &bytes).unwrap();
    }
    copy
}

#[tokio::test]
async fn a_crash_during_a_recovery_leaves_the_old_cluster_or_the_new() {
    let (cluster, id) = remains().await;
    let dir = cluster.dirs[&id].path();
    let before = recover::inspect(dir, Sum::open).unwrap();
    let (mut old, mut new) = (0, 0);
    for operations in 0.. {
        let medium = CrashDisk::over(copy(dir), operations);
        medium.cut_power_after(operations);
        let result = recover::recover_on(medium.mount().unwrap(), dir, CLUSTER, Sum::open);
        let cut = medium.is_off();
        assert!(cut || result.is_ok(), "{result:?}");
        medium.power_off().unwrap();

        let disk = medium.mount().unwrap();
        let is_unfinished = disk.list().unwrap().contains(&"quorate-recovering".to_owned());
        let mut after = recover::inspect_on(disk.clone(), dir, Sum::open).unwrap();
        if after.cluster == CLUSTER {
            assert!(cut, "what was reported done is undone");
            assert_eq!(after, before);
            old += 1;
            // It can be tried again.
            let again = recover::recover_on(disk, dir, CLUSTER, Sum::open);
            assert_eq!(again.unwrap().before, before);
        } else {
            if is_unfinished {
                assert!(cut, "what was reported done is undone");
                recover::recover_on(disk.clone(), dir, CLUSTER, Sum::open).unwrap();
                after = recover::inspect_on(disk.clone(), dir, Sum::open).unwrap();
            }
            assert_eq!(after.membership.voters, [NodeId(id)].into());
            let added = after.last_log.index.0 - before.last_log.index.0;
            assert!(
                added == SKIPPED + 1 || (is_unfinished && added > SKIPPED),
                "{added}"
            );
            assert_eq!(Sum::open(disk).unwrap().sum, 15);
            assert_eq!((after.commit, after.uncommitted()), (after.last_log.index, 0));
            new += 1;
        }
        if !cut {
            break;
        }
    }
    assert!(old > 5 && new > 2, "{old} before the decision, {new} after it");
}

#[tokio::test]
async fn after_a_crash_while_amending_no_node_starts_without_the_change() {
    let (cluster, id) = remains().await;
    let dir = cluster.dirs[&id].path();
    let before = recover::inspect(dir, Sum::open).unwrap();
    let amend = |mut machine: Sum| {
        let last = machine.applied();
        let at = LogId::new(last.term.0, last.index.0 + 1);
        machine.apply(at, &add(1000));
        machine.job(true).expect("there is something to save")().map(|()| at)
    };
    let recover = |disk| recover::recover_and_amend_on(disk, dir, CLUSTER, Sum::open, amend);
    let mut refused = 0;
    for operations in 0.. {
        let medium = CrashDisk::over(copy(dir), operations);
        medium.cut_power_after(operations);
        let result = recover(medium.mount().unwrap());
        let cut = medium.is_off();
        assert!(cut || result.is_ok(), "{result:?}");
        medium.power_off().unwrap();

        let disk = medium.mount().unwrap();
        if disk.list().unwrap().contains(&"quorate-recovering".to_owned()) {
            assert!(cut, "what was reported done is undone");
            let resources = Resources {
                disk: Some(disk.clone()),
                ..Resources::default()
            };
            let error = start_with(alone(dir), resources, Sum::open).await.unwrap_err();
            assert!(error.to_string().contains("run the recovery again"), "{error}");
            refused += 1;
            recover(disk.clone()).unwrap();
        }
        let after = recover::inspect_on(disk.clone(), dir, Sum::open).unwrap();
        if after.cluster == CLUSTER {
            assert!(cut && after == before, "{after:?}");
        } else {
            assert_eq!((after.applied, after.uncommitted()), (after.last_log, 0));
            let sum = Sum::open(disk).unwrap().sum;
            assert!(sum == 1015 || (cut && sum == 2015), "{sum} after {operations}");
        }
        if !cut {
            break;
        }
    }
    assert!(refused > 10, "{refused}");
}

#[tokio::test]
async fn an_amending_recovery_replays_each_command_at_its_feature_level() {
    let dir = TempDir::new();
    let (dir, file) = (dir.path(), dir.path().join("sum"));
    let run = async |features, number| {
        let node = start(
            Config {
                features,
                ..alone(dir)
            },
            Sum::open,
        )
        .await
        .unwrap();
        within(async {
            while node.0.feature_level() < features {
                let _ = node.0.finalize_upgrade().await;
                breathe().await;
            }
        })
        .await;
        within(node.0.propose(add(number))).await.unwrap();
        stop(node).await;
    };
    run(AUTOMATIC_LEVEL, 1).await;
    let saved = std::fs::read(&file).unwrap();
    run(AUTOMATIC_LEVEL, 2).await;
    run(FEATURE_LEVEL, 4).await;
    std::fs::write(&file, saved).unwrap();

    let amend = |machine: Sum| {
        assert_eq!(machine.sum, 7);
        assert_eq!(machine.levels, [(1, AUTOMATIC_LEVEL), (3, FEATURE_LEVEL)].into());
        Ok(machine.applied())
    };
    recover::recover_and_amend(dir, CLUSTER, Sum::open, amend).unwrap();
}

#[tokio::test]
async fn no_recovery_lets_a_member_replay_the_log_and_each_keeps_that_of_a_disputed_state() {
    const COMMAND: u64 = 0x0123_4567_89ab_cdef;
    for (kind, is_disputed) in [(0, false), (0, true), (1, true), (2, true)] {
        let dir = TempDir::new();
        let dir = dir.path();
        let node = start(alone(dir), Sum::open).await.unwrap();
        within(node.0.propose(add(COMMAND))).await.unwrap();
        stop(node).await;
        let disk = Arc::new(DirDisk::open(dir).unwrap());
        let mut history = HistoryFile::load(&*disk).unwrap().unwrap();
        history.provenance.is_disputed = is_disputed;
        history.save(&*disk).unwrap();

        let recovered = match kind {
            0 => recover::recover(dir, CLUSTER, Sum::open),
            1 => recover::recover_and_amend(dir, CLUSTER, Sum::open, |sum| Ok(sum.applied())),
            _ => recover::recover_on(disk, dir, CLUSTER, Sum::open),
        };
        let mut config = alone(dir);
        config.cluster = recovered.unwrap().cluster;
        let node = start(config, Sum::open).await.unwrap();
        assert_eq!(sum_at(&node.0).await, COMMAND);
        assert!(node.0.log_reader().read(Index(1), Index(1), 1).await.is_err());
        stop(node).await;

        let kept = dir.join("wal-0000000000000001.kept");
        assert_eq!(kept.exists(), is_disputed);
        if is_disputed {
            // The placeholder is empty until the log drops the segment.
            let segment = std::fs::read(kept.with_extension("")).or_else(|_| std::fs::read(kept));
            assert!(segment.unwrap().windows(8).any(|bytes| bytes == add(COMMAND)));
        }
        assert!(!dir.join("wal-0000000000000002.kept").exists(), "it is unused");
    }
}

#[tokio::test]
async fn a_recovery_skips_the_indexes_of_lost_entries_unless_it_is_told_to_reuse_them() {
    for kind in 0..6 {
        let dir = TempDir::new();
        let dir = dir.path();
        let node = start(alone(dir), Sum::open).await.unwrap();
        within(node.0.propose(add(1))).await.unwrap();
        stop(node).await;

        let (recovery, amend) = (Recovery::of(CLUSTER), |sum: Sum| Ok(sum.applied()));
        let (recovered, skipped) = match kind {
            0 => (recover::recover(dir, CLUSTER, Sum::open), SKIPPED),
            1 => (recovery.keep_members(true).run(dir, Sum::open), SKIPPED),
            2 => (
                recover::recover_and_amend(dir, CLUSTER, Sum::open, amend),
                SKIPPED,
            ),
            3 => (recovery.reuse_indexes(true).run(dir, Sum::open), 0),
            // These are the server's.
            4 => (recovery.run_checked(dir, Sum::open, None), 0),
            _ => (recovery.run_checked_and_amend(dir, Sum::open, None, amend), 0),
        };
        let recovered = recovered.unwrap();
        let last = recover::inspect(dir, Sum::open).unwrap().last_log;
        assert_eq!(last.index.0, recovered.first.index.0 + skipped, "kind {kind}");

        let mut config = alone(dir);
        config.cluster = recovered.cluster;
        let node = start(config, Sum::open).await.unwrap();
        assert_eq!(sum_at(&node.0).await, 1);
        if skipped > 0 {
            let lost = recovered.first.index;
            let read = node.0.log_reader().read(lost, lost, 1).await;
            assert!(matches!(read, Err(LogReadError::Compacted { .. })), "{read:?}");
        }
        stop(node).await;
    }
}

#[tokio::test]
async fn a_state_that_cannot_be_saved_is_recovered_by_reusing_indexes() {
    let (mut cluster, id) = remains().await;
    let dir = cluster.dirs[&id].path();
    let disk = quorate_testkit::hooked(DirDisk::open(dir).unwrap(), |name, _| match name {
        "sum.new" => Err(std::io::ErrorKind::StorageFull.into()),
        _ => Ok(()),
    });
    recover::recover_on(disk, dir, CLUSTER, Sum::open).unwrap_err();
    assert!(recover::is_interrupted(dir));

    let saved = std::fs::read(dir.join("sum")).ok();
    let recovered = Recovery::of(CLUSTER).reuse_indexes(true).run(dir, Sum::open);
    assert_eq!(std::fs::read(dir.join("sum")).ok(), saved);
    let mut config = cluster.config(id);
    config.cluster = recovered.unwrap().cluster;
    cluster.start_with(id, config, None).await;
    assert_eq!(sum_at(cluster.handle(id)).await, 15);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_member_that_has_stopped_while_it_installed_a_snapshot_is_recovered() {
    let mut cluster = Cluster::start(1).await;
    reach(cluster.handle(1), add(7), 7).await;
    cluster.stop(1).await;
    // After a recovery, a new member needs a snapshot.
    let former = recover::recover(cluster.dirs[&1].path(), CLUSTER, Sum::open).unwrap();
    let mut config = cluster.config(1);
    config.cluster = former.cluster;
    cluster.start_with(1, config, None).await;
    assert_eq!(sum_at(cluster.handle(1)).await, 7);

    let address = cluster.prepare_member(2);
    let added = MemberChange::AddLearner {
        id: NodeId(2),
        promote: Promote::WhenCaughtUp,
        member: Member::from(&address),
    };
    let knows = |now: &Membership| now.members.contains_key(&NodeId(2));
    change_when_ready(&cluster, 1, vec![added], false, knows).await;
    let joined = join_when_reachable(&[cluster.addresses[&NodeId(1)].clone()], &[address]).await;
    let config = Config {
        cluster: joined.cluster,
        members: joined.members,
        join: true,
        ..cluster.config(2)
    };
    let dir = cluster.dirs[&2].path().to_owned();
    let disk = quorate_testkit::hooked(DirDisk::open(&dir).unwrap(), |name, _| match name {
        "sum.new" => Err(std::io::Error::other("the restore is interrupted")),
        _ => Ok(()),
    });
    cluster.start_with(2, config, Some(disk)).await;
    let survivor = cluster.members.remove(&2).unwrap();
    let why = fate(survivor.running).await;
    assert!(matches!(why, Fatal::Machine(_)), "{why}");
    survivor.runtime.shutdown_background();
    cluster.stop(1).await;

    let recovered = recover::recover(&dir, former.cluster, Sum::open).unwrap();
    assert_eq!(recovered.before.applied, LogId::ZERO);
    let last = recover::inspect(&dir, Sum::open).unwrap().last_log;
    assert_eq!(last.index.0, recovered.first.index.0 + SKIPPED);
    let mut config = cluster.config(2);
    config.cluster = recovered.cluster;
    cluster.start_with(2, config, None).await;
    assert_eq!(sum_at(cluster.handle(2)).await, 7);
    cluster.stop_all().await;
}

#[tokio::test]
async fn no_kind_of_recovery_begins_with_a_state_under_repair() {
    let dir = TempDir::new();
    let dir = dir.path();
    let node = start(alone(dir), Sum::open).await.unwrap();
    within(node.0.propose(add(1))).await.unwrap();
    stop(node).await;
    // A record of repairs that cannot be decoded counts as an unfinished repair.
    std::fs::write(dir.join("repairs"), "?").unwrap();
    let amend = |machine: Sum| Ok(machine.applied());
    for error in [
        recover::verify(dir, Sum::open).unwrap_err(),
        recover::recover(dir, CLUSTER, Sum::open).unwrap_err(),
        recover::recover_and_amend(dir, CLUSTER, Sum::open, amend).unwrap_err(),
    ] {
        assert!(matches!(error, RecoverError::Open(_)), "{error}");
    }
    assert!(!recover::is_interrupted(dir));
    assert_eq!(owner(dir).unwrap().unwrap().cluster, CLUSTER);
}

#[tokio::test]
async fn a_directory_without_data_is_not_recovered() {
    let dir = TempDir::new();
    let nothing = recover::inspect(&dir.path().join("absent"), Sum::open).unwrap_err();
    assert!(matches!(nothing, RecoverError::Nothing), "{nothing}");
    assert!(!dir.path().join("absent").exists());
    let nothing = recover::recover(dir.path(), CLUSTER, Sum::open).unwrap_err();
    assert!(matches!(nothing, RecoverError::Nothing), "{nothing}");

    // This member was added to a cluster and never received anything from it.
    let mut config = alone(dir.path());
    config.members = [(NodeId(9), Member::from("127.0.0.1:1"))].into();
    config.join = true;
    config.listen_peers = vec![([127, 0, 0, 1], 0).into()];
    let (node, running) = start(config, Sum::open).await.unwrap();
    assert!(node.status().membership.voters.is_empty());
    stop((node, running)).await;
    let never = recover::recover(dir.path(), CLUSTER, Sum::open).unwrap_err();
    assert!(matches!(never, RecoverError::NeverJoined(NodeId(1))), "{never}");
}

#[tokio::test]
async fn a_damaged_directory_is_not_recovered() {
    let (cluster, id) = remains().await;
    let dir = cluster.dirs[&id].path();
    let log = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let log = log
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("wal-"))
        .min()
        .unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    // In the last frame, which nothing replaces.
    let last = bytes[..1 << 16].windows(4).rposition(|window| window == b"QwFr");
    bytes[last.unwrap() + 41] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let error = recover::recover(dir, CLUSTER, Sum::open).unwrap_err();
    assert!(matches!(error, RecoverError::Open(StartError::Log(_))), "{error}");
    assert_eq!(std::fs::read(&log).unwrap(), bytes);
    assert_eq!(owner(dir).unwrap().unwrap().cluster, CLUSTER);
}
