//! Runs the shipped `quorate doctor` in the simulated processes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate::{NodeId, Remedy};
use quorate_backup::archive::Backup;
use quorate_console::endpoints::{self, View};
use quorate_console::{Console, Environment, Examination};
use quorate_member::{Caller, Replica};

use super::cluster::report;
use super::machine::Machine;

/// Longer than `doctor` waits for silent members and for the witness.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A server with the default timing, and without front ends, certificates or a backup.
struct Server;

impl Environment for Server {
    fn started(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn connections(&self) -> usize {
        0
    }

    fn heartbeat(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }

    fn certificates(&self) -> Vec<quorate_admin::cluster::Certificate> {
        Vec::new()
    }

    fn backup(&self) -> Option<&Backup> {
        None
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

fn console(replica: Arc<Replica>) -> Console {
    Console::new(replica, Arc::new(Server))
}

/// Answers the questions of `doctor` at the other members. It keeps the replica alive, so it ends with the node.
pub async fn answer_peers(replica: Arc<Replica>) {
    tokio::select! {
        biased;
        () = replica.common().stopping() => {}
        () = console(replica.clone()).answer_peers() => {}
    }
}

/// What `doctor` finds at this member. `None` if the member runs no node or refuses the call.
pub async fn examine(machine: &Machine<'_>) -> Option<Examination> {
    let examine = |replica| Box::pin(console(replica).examine(Caller::default()));
    machine.call(TIMEOUT, examine).await?.ok()
}

/// The remedies of `doctor` at this member, the harmless ones first. Each has the name of its member, if the finding
/// gives one. A member that the responder does not list goes by its ID in hexadecimal.
pub async fn advice(machine: &Machine<'_>) -> Vec<(Remedy, Option<String>)> {
    let mut remedies = match examine(machine).await {
        Some(found) => found.advice.into_iter().flat_map(|it| it.remedies).collect(),
        None => machine.replica().map(|it| own_advice(&it)).unwrap_or_default(),
    };
    remedies.sort();
    remedies.dedup();
    remedies
}

/// A member without state cannot authorize anyone, so it refuses `doctor`. The operator then has its status, which
/// reports a full disk, and its log, which gives the remedies for the obstacle to its repair.
fn own_advice(replica: &Replica) -> Vec<(Remedy, Option<String>)> {
    let obstacle = replica.node().repair_status().current.and_then(|it| it.obstacle);
    let remedies = obstacle.map_or(&[][..], Remedy::for_repair).iter().cloned();
    let space = replica.common().is_disk_full().then_some(Remedy::FreeSpace);
    remedies.chain(space).map(|it| (it, None)).collect()
}

/// The remedies that `doctor` adds if it gets all these endpoints, and they are not of one cluster. They name no
/// member, because the operator chooses the cluster to keep.
pub async fn compare_endpoints(machines: &[Rc<Machine<'_>>]) -> Vec<Remedy> {
    let mut views = Vec::new();
    for machine in machines {
        let Some(status) = machine.replica().map(|replica| replica.node().status()) else {
            continue;
        };
        let mut view = View {
            cluster: status.cluster,
            member: status.id.0,
            leader: status.leader.map(|leader| (status.term.0, leader.0)),
            ..View::default()
        };
        if let Some(report) = report(machine).await {
            let members = status.membership.members.iter();
            view.members = members.map(|(id, it)| (id.0, it.name.clone())).collect();
            view.history = report.history_id;
        }
        if views
            .iter()
            .any(|other| endpoints::difference(other, &view).is_some())
        {
            return endpoints::REMEDIES.into();
        }
        views.push(view);
    }
    Vec::new()
}
