//! Data directories that do not match the cluster: damaged, of a removed member, or of an older release. The
//! error says what to do. `peers.rs` has wiped, restored and doubled ones.

use crate::common;

use std::sync::Arc;

use common::*;
use quorate::*;

/// A listener at an address that no other member knows.
fn elsewhere() -> Resources {
    Resources {
        listeners: vec![std::net::TcpListener::bind("127.0.0.1:0").unwrap()],
        ..Resources::default()
    }
}

/// Starts a member that must end by itself, and returns its error.
async fn fatal_end(cluster: &mut Cluster, id: u64) -> Fatal {
    cluster.start_member(id).await;
    let member = cluster.members.remove(&id).unwrap();
    let end = fate(member.running).await;
    member.runtime.shutdown_background();
    end
}

#[tokio::test]
async fn a_damaged_record_of_the_peers_prevents_the_start() {
    let mut cluster = Cluster::start(3).await;
    cluster.connected().await;
    cluster.stop(1).await;
    let path = cluster.dirs[&1].path().join("peers");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[30] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(cluster.dirs[&1].path()).unwrap());
    let resources = Resources {
        disk: Some(disk),
        ..elsewhere()
    };
    let error = start_with(cluster.config(1), resources, Sum::open)
        .await
        .unwrap_err();
    assert!(matches!(error, StartError::Roster { .. }), "{error}");
    assert!(error.to_string().contains("delete only that file"), "{error}");
    std::fs::remove_file(path).unwrap();
    cluster.start_member(1).await;
    cluster.connected().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_member_that_was_removed_while_it_was_stopped_learns_of_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.connected().await;
    reach(cluster.handle(1), add(5), 5).await;
    cluster.stop(3).await;
    let removal = vec![MemberChange::Remove(NodeId(3))];
    change_when_ready(&cluster, 1, removal, false, voting(&[1, 2])).await;
    let end = fatal_end(&mut cluster, 3).await;
    assert!(matches!(end, Fatal::Removed), "{end}");
    reach(cluster.handle(2), add(1), 6).await;
    cluster.stop_all().await;
}

/// Configures a node like a release with feature level 1 only.
fn old(config: &mut Config) {
    config.features = 1;
}

#[tokio::test]
async fn members_of_two_releases_work_together_during_an_upgrade() {
    let mut cluster = Cluster::start_adjusted(3, old).await;
    cluster.connected().await;
    reach(cluster.handle(1), add(1), 1).await;
    let removal = || vec![MemberChange::Remove(NodeId(3))];
    let mut sum = 1;
    cluster.adjust = |_| {};
    for upgraded in 1..=3 {
        cluster.stop(upgraded).await;
        cluster.start_member(upgraded).await;
        cluster.connected().await;
        for id in 1..=3 {
            sum += 1;
            reach(cluster.handle(id), add(1), sum).await;
        }
        if upgraded < 3 {
            let status = cluster.handle(1).status();
            assert!(status.membership.level < 2, "one does not understand level 2 yet");
            // Membership changes are refused, too.
            refused(cluster.handle(1), removal(), ChangeRefusal::Level).await;
        }
    }
    for id in 1..=3 {
        status_when(cluster.handle(id), |now| now.membership.level > 1).await;
        // The log now has everyone's addresses.
        let described = |now: &Status| {
            let members = &now.membership.members;
            let known = |id: &NodeId| members[id].addresses == [cluster.addresses[id].clone()];
            members.len() == 3 && members.keys().all(known)
        };
        status_when(cluster.handle(id), described).await;
    }
    // In its log for good, that is.
    caught_up(&cluster, 3).await;
    // From now on an old release could not read the log.
    cluster.stop(3).await;
    cluster.adjust = old;
    let error = start_with(cluster.config(3), elsewhere(), Sum::open)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("upgrade this member"), "{error}");
    cluster.stop_all().await;
}
