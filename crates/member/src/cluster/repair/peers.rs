//! What members tell each other about damage, and the CORRUPT alarm for a repair that cannot end. A member under
//! repair cannot propose, so it asks another one to raise the alarm. It clears the alarm itself once it is repaired.

use std::time::Duration;

use bytes::Bytes;

use quorate::RepairObstacle;
use quorate_base::NodeId;
use tokio::time::sleep;

use crate::Cluster;
use crate::cluster::consistency;
use crate::store::peer_requests::{self, RepairQuery, Request};

/// How often a repair that makes no progress is looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Asks a member. No answer counts as no.
pub(crate) async fn ask(cluster: &Cluster, to: NodeId, message: RepairQuery) -> bool {
    let answer = peer_requests::send::<Bytes>(cluster.own_store(), to, &Request::Repair(message)).await;
    answer.is_ok_and(|answer| answer[..] == [1])
}

/// Answers another member.
pub(crate) async fn answer(cluster: &Cluster, from: NodeId, message: RepairQuery) -> Bytes {
    let yes = match message {
        RepairQuery::Diverged => {
            // The node has already been told, unless that message was lost. The sender's word is no proof, so this
            // member compares for itself.
            cluster.repairs().accused.notify_one();
            cluster.can_repair_store()
        }
        RepairQuery::Confirmed => {
            consistency::confirmed_by_peer(cluster);
            true
        }
        RepairQuery::Blocked => {
            // A repair tells nobody that the intact stores differ. A comparison does, and so keeps them from serving.
            let node = cluster.node().clone();
            quorate_env::spawn(async move { node.compare_states().await });
            let why = "Its store is damaged, and no majority agrees on a hash to repair it from";
            consistency::raise(cluster, from, why).await
        }
    };
    vec![u8::from(yes)].into()
}

/// What the repair waits for from the other members.
fn obstacle(cluster: &Cluster) -> Option<RepairObstacle> {
    let obstacle = cluster.node().repair_status().current?.obstacle;
    obstacle.filter(|obstacle| *obstacle != RepairObstacle::NoSpace)
}

/// Has the alarm raised while a repair is blocked, and clears it afterwards. Completes when the node has ended.
pub(super) async fn follow_repairs(cluster: &Cluster) {
    let mut status = cluster.node().watch_repair();
    while status.wait_for(|now| now.current.is_some()).await.is_ok() {
        quorate_env::select! {
            () = raise_alarm_if_blocked(cluster) => {}
            () = async { drop(status.wait_for(|now| now.current.is_none()).await) } => {}
        }

        while status.borrow().current.is_none()
            && consistency::clear_alarm(cluster, cluster.id()).await.is_err()
        {
            sleep(POLL_INTERVAL).await;
        }
        if status.has_changed().is_err() {
            return;
        }
    }
}

/// Never completes. The alarm is raised only once, so that an operator can disarm it.
async fn raise_alarm_if_blocked(cluster: &Cluster) {
    let (mut is_raised, mut was_blocked) = (false, false);
    loop {
        sleep(POLL_INTERVAL).await;
        let voters = cluster.member.membership().voters.clone();
        let others = || voters.iter().copied().filter(|id| *id != cluster.id());
        let is_blocked = obstacle(cluster).is_some_and(RepairObstacle::needs_decision);
        if is_blocked && !was_blocked {
            let name = cluster.name();
            cluster.record_repair_event(format!(
                "{name} cannot repair its store: no majority of the voters agrees on a hash"
            ));
        }
        was_blocked = is_blocked;
        for id in others() {
            is_raised = is_raised || is_blocked && ask(cluster, id, RepairQuery::Blocked).await;
        }
    }
}
