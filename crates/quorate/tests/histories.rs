//! Processes of another history, and clones, meet running members. None of them ends a member or loses its own data.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use quorate::rejoin::{self, REPLACED, Rejoin, RejoinError};
use quorate::*;
use quorate_node::history::{HISTORY_LEVEL, HistoryFile};

use crate::common::*;

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new();
    for file in fs::read_dir(dir).unwrap() {
        let file = file.unwrap();
        match fs::copy(file.path(), copy.path().join(file.file_name())) {
            // A running member may have renamed a temporary file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            copied => drop(copied.unwrap()),
        }
    }
    copy
}

async fn history_when(node: &Handle<Sum>, wanted: impl Fn(&HistoryStatus) -> bool) -> HistoryStatus {
    let mut status = node.watch_repair();
    let status = within(status.wait_for(|now| wanted(&now.history))).await;
    status.unwrap().history.clone()
}

/// Waits until all running members have the sum, and know their history if the cluster has one.
async fn settle(cluster: &Cluster, expected: u64) {
    for member in cluster.members.values() {
        assert_eq!(sum_at(&member.handle).await, expected);
        if member.handle.feature_level() >= HISTORY_LEVEL {
            history_when(&member.handle, |now| now.id.is_some()).await;
        }
    }
}

async fn start_all(cluster: &mut Cluster, ids: &[u64]) {
    for id in ids {
        cluster.start_member(*id).await;
    }
}

async fn stop_each(cluster: &mut Cluster, ids: &[u64]) {
    for id in ids {
        cluster.stop(*id).await;
    }
}

/// Runs a cluster with the sum 5, and then another one with the same IDs and the sum 1. Returns the first one's
/// directory of member 3, which is stopped.
async fn with_a_twin(adjust: Adjust) -> (Cluster, TempDir) {
    let mut cluster = Cluster::start_adjusted(3, adjust).await;
    reach(cluster.handle(1), add(5), 5).await;
    settle(&cluster, 5).await;
    stop_each(&mut cluster, &[1, 2, 3]).await;
    let [_, _, first] = [1, 2, 3].map(|id| cluster.dirs.insert(id, TempDir::new()).unwrap());
    start_all(&mut cluster, &[1, 2, 3]).await;
    reach(cluster.handle(1), add(1), 1).await;
    settle(&cluster, 1).await;
    cluster.stop(3).await;
    (cluster, first)
}

#[tokio::test]
async fn a_twin_at_the_address_of_a_member_has_no_effect_on_either_side() {
    let (mut cluster, twin) = with_a_twin(|_| {}).await;
    let own = cluster.dirs.insert(3, twin).unwrap();
    cluster.start_member(3).await;
    for (at, peer) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        let is_seen = |now: &HistoryStatus| now.conflicts.get(&NodeId(peer)) == Some(&Relation::Unrelated);
        history_when(cluster.handle(at), is_seen).await;
    }
    reach(cluster.handle(1), add(1), 2).await;
    assert_eq!(within(cluster.handle(3).local(|it| it.sum)).await, Ok(5));
    cluster.stop(3).await;
    assert!(!cluster.dirs[&3].path().join("refused").exists());

    cluster.dirs.insert(3, own);
    cluster.start_member(3).await;
    settle(&cluster, 2).await;
    history_when(cluster.handle(1), |now| now.conflicts.is_empty()).await;
    cluster.stop_all().await;
}

/// Members 1 and 2 commit a write. Then 2 is restored from an older copy, and goes on with 3.
#[tokio::test]
async fn a_contradicted_member_stops_keeps_its_data_and_is_reported() {
    let mut cluster = Cluster::start(3).await;
    reach(cluster.handle(1), add(1), 1).await;
    settle(&cluster, 1).await;
    stop_each(&mut cluster, &[3, 2]).await;
    let older = copy_of(cluster.dirs[&2].path());
    cluster.start_member(2).await;
    reach(cluster.handle(1), add(100), 101).await;
    settle(&cluster, 101).await;
    stop_each(&mut cluster, &[1, 2]).await;
    cluster.dirs.insert(2, older);
    // Member 1 would reject the copy, and the others do not know that it has run since.
    fs::remove_file(cluster.dirs[&1].path().join("peers")).unwrap();
    start_all(&mut cluster, &[2, 3]).await;
    for sum in 2..10 {
        reach(cluster.handle(2), add(1), sum).await;
    }

    cluster.start_member(1).await;
    let member = cluster.members.remove(&1).unwrap();
    let end = fate(member.running).await;
    member.runtime.shutdown_background();
    assert!(
        matches!(&end, Fatal::Refused(why) if why.contains("contradict")),
        "{end}"
    );

    let conflicts = history_when(cluster.handle(2), |now| !now.conflicts.is_empty())
        .await
        .conflicts;
    assert_eq!(conflicts, [(NodeId(1), Relation::Forked)].into());
    reach(cluster.handle(3), add(1), 10).await;

    // It gets no new ID either.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let builder = || Builder::from(cluster.config(1)).listener(listener.try_clone().unwrap());
    let error = within(Rejoin::manual().run(builder, Sum::open, |_| ()))
        .await
        .unwrap_err();
    assert!(matches!(error, RejoinError::OtherHistory(_)), "{error}");
    let disk = DirDisk::open(cluster.dirs[&1].path()).unwrap();
    assert_eq!(Sum::open(std::sync::Arc::new(disk)).unwrap().sum, 101);
    cluster.stop_all().await;
}

/// Lets member 3 rejoin, and returns whether its former data is deleted.
async fn rejoin_and_discard(cluster: &Cluster) -> bool {
    rejoin_and(cluster, |dir| rejoin::discard(dir).unwrap()).await
}

/// Lets member 3 rejoin, calls `then` with its directory once it is a voter, and stops it.
async fn rejoin_and<T>(cluster: &Cluster, then: impl FnOnce(&Path) -> T) -> T {
    let listener = within(async {
        loop {
            match TcpListener::bind(cluster.address(3)) {
                Ok(listener) => return listener,
                Err(_) => breathe().await,
            }
        }
    })
    .await;
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let builder = || Builder::from(cluster.config(3)).listener(listener.try_clone().unwrap());
    let run = Rejoin::automatic().run(builder, Sum::open_eager, move |node| drop(started.send(node)));
    let finish = async {
        let node: Handle<Sum> = starts.recv().await.unwrap();
        status_when(&node, |now| now.membership.voters.contains(&now.id)).await;
        let result = then(cluster.dirs[&3].path());
        node.shutdown().await;
        result
    };
    let (ended, result) = within(async { tokio::join!(run, finish) }).await;
    ended.unwrap();
    result
}

/// A cluster with the sum 5. Member 3 is stopped and needs a new ID, and the cluster provably has all of its data.
async fn with_an_ancestor() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    reach(cluster.handle(1), add(5), 5).await;
    settle(&cluster, 5).await;
    cluster.stop(3).await;
    fs::write(cluster.dirs[&3].path().join("identity"), "garbage").unwrap();
    cluster
}

#[tokio::test]
async fn without_a_proof_displaced_data_survives_any_number_of_rejoins() {
    let (mut cluster, twin) = with_a_twin(|config| config.features = HISTORY_LEVEL - 1).await;
    cluster.dirs.insert(3, twin);
    let dir = cluster.dirs[&3].path();
    let sum_in = |name: &str| {
        let disk = DirDisk::open(dir.join(name)).unwrap();
        Sum::open(std::sync::Arc::new(disk)).unwrap().sum
    };
    for kept in [REPLACED, "quorate-kept-1", "quorate-kept-1"] {
        fs::write(dir.join("identity"), "garbage").unwrap();
        // The terms that it has recorded may show the conflict.
        fs::remove_file(dir.join("quorate-history")).unwrap();
        assert!(!rejoin_and_discard(&cluster).await);
        assert_eq!(sum_in(kept), 5);
    }
    assert!(dir.join("quorate-kept-2").exists() && dir.join(REPLACED).join("rejoin-keep").exists());
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_ancestor_is_deleted_unless_its_state_was_disputed_or_its_log_is_gone() {
    let dispute = |dir: &Path| {
        let disk = DirDisk::open(dir).unwrap();
        let mut file = HistoryFile::load(&disk).unwrap().unwrap();
        file.provenance.is_disputed = true;
        file.save(&disk).unwrap();
    };
    let zero_log = |dir: &Path| {
        let segment = dir.join("wal-0000000000000001");
        let mut bytes = fs::read(&segment).unwrap();
        bytes[512..].fill(0);
        fs::write(segment, bytes).unwrap();
        fs::remove_file(dir.join("quorate-history")).unwrap();
    };
    for (prepare, is_deleted) in [((|_| ()) as fn(&Path), true), (dispute, false), (zero_log, false)] {
        let mut cluster = Cluster::start(3).await;
        reach(cluster.handle(1), add(5), 5).await;
        settle(&cluster, 5).await;
        cluster.stop(3).await;
        let dir = cluster.dirs[&3].path();
        prepare(dir);
        if dir.join("quorate-history").exists() {
            fs::write(dir.join("identity"), "garbage").unwrap();
        }
        assert_eq!(rejoin_and_discard(&cluster).await, is_deleted);
        assert_eq!(dir.join(REPLACED).exists(), !is_deleted);
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn an_outvoted_state_and_subdirectories_outlast_a_deleted_ancestor() {
    let cluster = with_an_ancestor().await;
    let dir = cluster.dirs[&3].path();
    let kept = ["sum.outvoted-1", "quorate-kept-1/sum", "other/sum"].map(|name| dir.join(name));
    for file in &kept {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "kept").unwrap();
    }
    assert!(rejoin_and_discard(&cluster).await);
    for file in kept {
        assert_eq!(
            fs::read_to_string(&file).ok().as_deref(),
            Some("kept"),
            "{file:?}"
        );
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_ancestor_that_was_reported_as_kept_survives_the_next_rejoin() {
    let cluster = with_an_ancestor().await;
    let dir = cluster.dirs[&3].path();
    rejoin_and(&cluster, |_| ()).await;
    assert!(dir.join(REPLACED).join("rejoin-proof").exists());
    // An unreadable history could hide a fork.
    fs::write(dir.join("quorate-history"), "garbage").unwrap();
    assert!(!rejoin::discard(dir).unwrap());
    let saved = fs::read(dir.join(REPLACED).join("sum")).unwrap();

    fs::write(dir.join("identity"), "garbage").unwrap();
    rejoin_and_discard(&cluster).await;
    assert_eq!(fs::read(dir.join("quorate-kept-1/sum")).ok(), Some(saved));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_second_rejoin_deletes_an_ancestor_only_if_the_history_is_readable() {
    for is_readable in [true, false] {
        let cluster = with_an_ancestor().await;
        rejoin_and(&cluster, |_| ()).await;
        let dir = cluster.dirs[&3].path().to_owned();
        fs::write(dir.join("refused"), "rejected by a test").unwrap();
        if !is_readable {
            fs::write(dir.join("quorate-history"), "garbage").unwrap();
        }
        rejoin_and(&cluster, |_| ()).await;
        assert_eq!(dir.join("quorate-kept-1/sum").exists(), !is_readable);
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn an_ancestor_is_kept_if_its_marker_cannot_be_looked_up() {
    let cluster = with_an_ancestor().await;
    let dir = cluster.dirs[&3].path();
    rejoin_and(&cluster, |_| ()).await;
    // A link to itself fails every lookup, as a failing disk does.
    std::os::unix::fs::symlink("rejoin-keep", dir.join(REPLACED).join("rejoin-keep")).unwrap();
    assert!(!matches!(rejoin::discard(dir), Ok(true)));
    assert!(dir.join(REPLACED).join("sum").exists());
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_wiped_founder_serves_nothing_while_its_cluster_dials_it() {
    let mut cluster = Cluster::start(3).await;
    reach(cluster.handle(1), add(5), 5).await;
    settle(&cluster, 5).await;
    stop_each(&mut cluster, &[1, 2, 3]).await;
    cluster.dirs.insert(1, TempDir::new());
    let mut alone = cluster.config(1);
    alone.members.retain(|id, _| id.0 == 1);
    cluster.start_with(1, alone, None).await;
    reach(cluster.handle(1), add(1), 1).await;

    start_all(&mut cluster, &[2, 3]).await;
    let founder = cluster.handle(1);
    history_when(founder, |now| now.is_suspended).await;
    assert_eq!(within(founder.local(|_| ())).await, Err(ReadError(Reason::Busy)));
    assert_eq!(
        within(founder.propose(add(1))).await,
        Err(ProposeError::NotDone(Reason::Busy))
    );
    reach(cluster.handle(2), add(1), 6).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_clone_at_another_address_ends_and_the_original_continues() {
    let mut cluster = Cluster::start(3).await;
    reach(cluster.handle(1), add(5), 5).await;
    settle(&cluster, 5).await;
    let copy = copy_of(cluster.dirs[&3].path());
    let address = cluster.prepare_member(4);
    cluster.dirs.insert(4, copy);
    let mut config = cluster.config(3);
    config.data_dir = cluster.dirs[&4].path().to_owned();
    config.members.get_mut(&NodeId(3)).unwrap().addresses = vec![address];
    cluster.start_with(4, config, None).await;
    let mut clone = cluster.members.remove(&4).unwrap();
    let original = &mut cluster.members.get_mut(&3).unwrap().running;
    tokio::select! {
        end = within(&mut clone.running) => assert!(matches!(end, Err(Fatal::Refused(_))), "{end:?}"),
        end = original => panic!("the original has ended: {end:?}"),
    }
    clone.runtime.shutdown_background();
    reach(cluster.handle(3), add(1), 6).await;
    cluster.stop_all().await;
}
