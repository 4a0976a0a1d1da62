//! Members are added, promoted, removed and replaced while a cluster serves requests, over real sockets. Any
//! member takes the request, and no acknowledged command is lost.

use crate::common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::*;
use quorate::*;
use tokio::task::JoinHandle;

/// Adds 1 at several members in turn until it is stopped.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<(u64, u64)>,
}

impl Load {
    fn on(cluster: &Cluster) -> Load {
        let handles: Vec<Handle<Sum>> = cluster.members.values().map(|m| m.handle.clone()).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let (mut done, mut unknown) = (0, 0);
            for handle in handles.iter().cycle() {
                if stopped.load(Ordering::SeqCst) {
                    break;
                }
                match handle.propose(add(1)).await {
                    Ok(_) => done += 1,
                    Err(ProposeError::Unknown(_)) => unknown += 1,
                    Err(ProposeError::NotDone(_)) => {}
                }
                breathe().await;
            }
            (done, unknown)
        });
        Load { stop, task }
    }

    /// Stops, and checks that this member has every acknowledged command and nothing that was not proposed.
    async fn end(self, handle: &Handle<Sum>) {
        self.stop.store(true, Ordering::SeqCst);
        let (done, unknown) = within(self.task).await.unwrap();
        assert!(done > 0, "nothing was done all the while");
        let sum = sum(handle).await.unwrap();
        assert!(
            (done..=done + unknown).contains(&sum),
            "{done} were acknowledged, {unknown} are unknown, the sum is {sum}"
        );
    }
}

fn learner(id: u64, promote: Promote, address: &str) -> MemberChange {
    MemberChange::AddLearner {
        id: NodeId(id),
        promote,
        member: Member::new(format!("n{id}"), address),
    }
}

/// Adds a member by a request to `at`, and returns its configuration.
async fn add_member(cluster: &mut Cluster, at: u64, id: u64, promote: Promote) -> Config {
    let address = cluster.prepare_member(id);
    let added = vec![learner(id, promote, &address)];
    let waits = |now: &Membership| now.learners.get(&NodeId(id)) == Some(&promote);
    change_when_ready(cluster, at, added, false, waits).await;
    let others: Vec<String> = cluster.addresses.values().cloned().collect();
    let joined = join_when_reachable(&others, &[address]).await;
    assert_eq!((joined.cluster, joined.id), (CLUSTER, NodeId(id)));
    Config {
        members: joined.members,
        join: true,
        ..cluster.config(id)
    }
}

/// Waits until this member's membership has these voters.
async fn settled(cluster: &Cluster, id: u64, voters: &[u64]) -> Arc<Membership> {
    let voting = voting(voters);
    let now = status_when(cluster.handle(id), |now| voting(&now.membership)).await;
    now.membership
}

/// Waits until a removed member has ended.
async fn wait_for_end(cluster: &mut Cluster, id: u64) {
    let member = cluster.members.remove(&id).unwrap();
    let fatal = fate(member.running).await;
    assert!(matches!(fatal, Fatal::Removed), "{fatal}");
    assert!(member.handle.status().stopping);
    member.runtime.shutdown_background();
}

#[tokio::test]
async fn an_added_member_catches_up_under_load_and_becomes_a_voter_by_itself() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::on(&cluster);
    let follower = cluster.leader().await % 3 + 1;
    let config = add_member(&mut cluster, follower, 4, Promote::WhenCaughtUp).await;
    cluster.start_with(4, config, None).await;
    for id in 1..=4 {
        let membership = settled(&cluster, id, &[1, 2, 3, 4]).await;
        assert_eq!(membership.members[&NodeId(4)].name, "n4");
    }
    load.end(cluster.handle(4)).await;

    // It is restarted with the configuration from before it was added. Its directory has the newer
    // membership.
    cluster.kill(4);
    let stale = Config {
        members: [(NodeId(4), Member::from("127.0.0.1:1"))].into(),
        ..cluster.config(4)
    };
    cluster.start_with(4, stale, None).await;
    settled(&cluster, 4, &[1, 2, 3, 4]).await;
    let before = sum_at(cluster.handle(1)).await;
    // Now three of four are needed, so its vote counts.
    let gone = cluster.leader().await % 3 + 1;
    cluster.kill(gone);
    reach(cluster.handle(4), add(5), before + 5).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_learner_is_promoted_only_after_it_has_caught_up() {
    let mut cluster = Cluster::start(3).await;
    reach(cluster.handle(1), add(3), 3).await;
    let config = add_member(&mut cluster, 1, 4, Promote::Never).await;
    let promote = vec![MemberChange::Promote(NodeId(4))];
    // It is not even running.
    let behind = ChangeRefusal::NotCaughtUp(NodeId(4));
    refused(cluster.handle(2), promote.clone(), behind).await;

    cluster.start_with(4, config, None).await;
    assert_eq!(sum_at(cluster.handle(4)).await, 3);
    assert!(!cluster.handle(4).status().membership.is_voter(NodeId(4)));
    let to_learner = transfer_from_leader(&cluster, 4).await;
    assert_eq!(to_learner, Err(TransferError::NotMember), "only voters lead");
    let membership = change_when_ready(&cluster, 2, promote.clone(), false, voting(&[1, 2, 3, 4])).await;
    assert!(membership.voters.contains(&NodeId(4)) && membership.learners.is_empty());
    let voter = ChangeRefusal::NotLearner(NodeId(4));
    refused(cluster.handle(3), promote, voter).await;
    caught_up(&cluster, 4).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn two_of_three_are_replaced_at_once_under_load() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::on(&cluster);
    let leader = cluster.leader().await;
    for id in [4, 5] {
        let config = add_member(&mut cluster, leader, id, Promote::Never).await;
        cluster.start_with(id, config, None).await;
    }
    let old = [leader, leader % 3 + 1];
    let stays = (1..=3).find(|id| !old.contains(id)).unwrap();
    let mut changes: Vec<MemberChange> = [4, 5].map(|id| MemberChange::Promote(NodeId(id))).into();
    changes.extend(old.map(|id| MemberChange::Remove(NodeId(id))));
    let membership = change_when_ready(&cluster, stays, changes, false, voting(&[stays, 4, 5])).await;
    assert_eq!(membership.removed, old.map(NodeId).into());
    assert!(!membership.members.contains_key(&NodeId(leader)));
    for id in old {
        wait_for_end(&mut cluster, id).await;
    }
    for id in [stays, 4, 5] {
        settled(&cluster, id, &[stays, 4, 5]).await;
    }
    load.end(cluster.handle(5)).await;

    // The new members can serve without the old ones.
    cluster.kill(stays);
    let before = sum_at(cluster.handle(4)).await;
    reach(cluster.handle(5), add(1), before + 1).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_removed_leader_transfers_leadership_and_ends() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(leader), add(1), 1).await;
    let remove = vec![MemberChange::Remove(NodeId(leader))];
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let membership = change_when_ready(&cluster, leader, remove.clone(), false, voting(&others)).await;
    assert!(membership.removed.contains(&NodeId(leader)));
    assert_transfer_reason(cluster.handle(leader), TransferReason::Removed).await;
    wait_for_end(&mut cluster, leader).await;
    settled(&cluster, others[0], &others).await;
    let next = cluster.leader().await;
    assert!(others.contains(&next));
    reach(cluster.handle(next), add(1), 2).await;

    // After a restart it still knows that it was removed, and the others refuse it.
    cluster.start_member(leader).await;
    wait_for_end(&mut cluster, leader).await;
    let none = ChangeRefusal::NotMember(NodeId(leader));
    refused(cluster.handle(next), remove, none).await;
    let back = vec![learner(leader, Promote::Never, "127.0.0.1:1")];
    let removed = ChangeRefusal::WasRemoved(NodeId(leader));
    refused(cluster.handle(next), back, removed).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_node_that_was_not_added_before_cannot_join() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    let own = [cluster.prepare_member(4)];
    let others: Vec<String> = cluster.addresses.values().cloned().collect();
    let error = within(join(&others, &own)).await.unwrap_err();
    assert!(matches!(error, JoinError::NotMember { .. }), "{error}");
    let said = error.to_string();
    for part in ["add it first", &own[0], &others[2]] {
        assert!(said.contains(part), "{said}");
    }
    // A voter must not start with an empty directory either.
    let error = within(join(&others[..2], &others[2..])).await.unwrap_err();
    assert_eq!(error, JoinError::Votes(NodeId(3)));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_leader_with_a_lease_reads_without_asking_others() {
    let mut cluster = Cluster::start_adjusted(3, |config| {
        config.leases = true;
        // The lease lasts for three quarters of this.
        config.election = Duration::from_secs(6);
    })
    .await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(leader), add(1), 1).await;
    // This read may have to ask the others. Their answers give the leader its lease.
    assert_eq!(sum_at(cluster.handle(leader)).await, 1);
    let others = (1..=3).filter(|id| *id != leader);
    others.for_each(|id| cluster.kill(id));
    assert_eq!(sum(cluster.handle(leader)).await, Ok(1), "there is nobody to ask");
    cluster.kill(leader);
}
