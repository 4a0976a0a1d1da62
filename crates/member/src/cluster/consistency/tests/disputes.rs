//! What a member serves while its store is disputed.

use quorate_kv::RangeRequest;
use quorate_kv::consul::{Op, Verb};

use super::*;
use crate::Caller;

const CORRUPT: Error = Error::Store(quorate_kv::Error::Corrupt);

/// Whether a member serves data, which must be the same in all keyspaces.
async fn serves(members: &Members, id: u64) -> bool {
    sleep(SECOND / 2).await;
    let member = members.handles(id).for_thread(&tokio::runtime::Handle::current());
    let (caller, get) = (Caller::default(), vec![Op::new(Verb::Get, "key".into())]);
    let range = RangeRequest {
        key: "key".into(),
        ..RangeRequest::default()
    };
    let errors = [
        member.etcd().range(&caller, range.clone(), true).await.err(),
        member.etcd().range(&caller, range, false).await.err(),
        member.etcd().watch(caller.clone(), crate::Unencoded).await.err(),
        member.zookeeper().read_tree(|_| ()).await.err(),
        member.consul().consul_txn(&caller, get, true).await.err(),
        member.consul().public_instances("web".into(), 0).await.err(),
        member.keyspaces.gate.admit_local(&caller).await.err(),
    ];
    let expected = errors[0].as_ref().map(|_| CORRUPT);
    assert!(errors.iter().all(|it| *it == expected), "{errors:?}");
    expected.is_none()
}

#[test]
fn a_disputed_store_serves_only_the_operator_until_the_alarm_is_disarmed() {
    simulate(async |machine| {
        let mut members = Members::new(machine, 2).ready().await;
        members.diverge(2).await;
        let etcd = members.handles(2).etcd().clone();
        let stream = quorate_env::spawn(async move { etcd.refusing().await });
        check(&members[1]).await.unwrap();
        assert!(!serves(&members, 1).await && !serves(&members, 2).await);
        assert_eq!(at_once(stream).await.unwrap(), CORRUPT);
        members.stop(2).await;
        members.start(2).await;
        until(|| members[2].lifecycle() == Lifecycle::Ready).await;
        assert!(!serves(&members, 2).await, "a restart settles nothing");

        let (member, caller) = (&members[2], Caller::default());
        let renewer = members.handles(2).etcd().lease_renewer(caller.clone()).await;
        renewer.unwrap().renew(&[2]).await.unwrap();
        let root = member.authorize_root(&caller).await.unwrap();
        member.compare_keys(&root).await.unwrap();
        member.hash_kv(&caller, 0).await.unwrap();
        member.snapshot(&caller).await.unwrap();
        let disarmed = member.alarm(&caller, AlarmAction::Deactivate, 0, Some(AlarmKind::Corrupt));
        disarmed.await.unwrap();
        assert!(serves(&members, 2).await);
    });
}

#[test]
fn an_alarm_stops_the_reads_only_of_a_store_that_has_differed_and_is_not_confirmed() {
    simulate(async |machine| {
        let members = Members::new(machine, 3).without_repair().ready().await;
        members.propose(arm(0)).await;
        assert!(serves(&members, 3).await);
        members.diverge(3).await;
        check(&members[1]).await.unwrap();
        assert!(serves(&members, 1).await && !serves(&members, 3).await);
        members.converge(3, 1).await;
        check(&members[1]).await.unwrap();
        assert!(serves(&members, 3).await);
    });
}

#[test]
fn stores_whose_difference_blocks_a_repair_are_disputed() {
    simulate(async |machine| {
        let members = Members::new(machine, 3).ready().await;
        members.diverge(2).await;
        let damage = Damage::new(DamageKind::Corrupt, "a block");
        members[3].node().report_damage(damage);
        until(|| members[2].member.store_status.corrupt_alarm()).await;
        assert!(!serves(&members, 1).await && !serves(&members, 2).await);
    });
}
