//! The calls with which the demo's console kills, pauses, isolates, damages and restarts members, and starts a
//! load. They exist only in the demo's gateway. The demo's main loop owns the processes, so orders go to it through
//! a queue.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::cluster::{MemberReport, MemberRequest};
use quorate_admin::repair::{Repairs, RepairsRequest};
use quorate_admin::wire::Failure;
use quorate_client::{Cluster, Error};
use quorate_member::now_millis;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tonic::Code;

use super::damage::{Damage, Unrepaired};
use super::load::Load;
use super::node::Node;
use crate::ui::failure;

/// The longest wait for one member's report.
const REPORT_TIMEOUT: Duration = Duration::from_millis(800);
/// The longest wait for the state of all members, before one is damaged.
const REPAIRS_TIMEOUT: Duration = Duration::from_secs(10);

/// What to do to a member.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Kill,
    Pause,
    Resume,
    Isolate,
    Reconnect,
    Restart,
    Corrupt,
    Wipe,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Order {
    pub member: String,
    pub action: Action,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoadOrder {
    running: bool,
}

/// An order, and where its outcome goes.
pub type Ordered = (Order, oneshot::Sender<Result<(), Failure>>);

/// One member's process.
#[derive(Clone, Debug, Serialize)]
pub struct Process {
    name: String,
    pid: Option<u32>,
    state: &'static str,
    restart_in_seconds: Option<u64>,
    report: Option<MemberReport>,
    /// What was done to its files, until that is repaired.
    damage: Option<Damage>,
    is_witness: bool,
    #[serde(skip)]
    url: String,
}

impl Process {
    pub fn of(node: &Node, restart_after: Duration) -> Process {
        let down_since = node.down_since().filter(|_| !node.must_not_restart());
        let restart_after = if node.restart_requested() {
            Duration::ZERO
        } else {
            restart_after
        };
        Process {
            name: node.plan().name.clone(),
            pid: node.pid(),
            state: node.condition(),
            restart_in_seconds: down_since
                .map(|since| restart_after.saturating_sub(since.elapsed()).as_secs()),
            report: None,
            damage: None,
            is_witness: node.plan().is_witness,
            url: node.plan().client_url.clone(),
        }
    }
}

/// The gateway's end of the controls.
pub struct Controls {
    orders: mpsc::Sender<Ordered>,
    processes: watch::Receiver<Vec<Process>>,
    load: Mutex<Option<Load>>,
    unrepaired: Mutex<Unrepaired>,
}

impl Controls {
    pub fn new(orders: mpsc::Sender<Ordered>, processes: watch::Receiver<Vec<Process>>) -> Controls {
        Controls {
            orders,
            processes,
            load: Mutex::default(),
            unrepaired: Mutex::default(),
        }
    }

    /// Serves a call. `cluster` has the credentials of the page.
    pub async fn call(&self, name: &str, json: &[u8], cluster: &Cluster) -> Result<Value, Failure> {
        let invalid = |error| failure(Code::InvalidArgument, format!("invalid request: {error}"));
        match name {
            "demo/state" => return Ok(self.state(cluster).await),
            "demo/control" => {
                self.control(serde_json::from_slice(json).map_err(invalid)?, cluster)
                    .await?
            }
            "demo/load" => {
                self.set_load(serde_json::from_slice(json).map_err(invalid)?, cluster)
                    .await?
            }
            _ => return Err(failure(Code::Unimplemented, "there is no such call")),
        }
        Ok(json!({}))
    }

    /// Asks each process directly, so that an isolated member shows its own view.
    async fn state(&self, cluster: &Cluster) -> Value {
        let processes = self.processes.borrow().clone();
        let with_report = |mut process: Process| async move {
            if ["running", "isolated"].contains(&process.state) && !process.is_witness {
                let member = cluster.at(std::slice::from_ref(&process.url));
                let report = tokio::time::timeout(REPORT_TIMEOUT, member.admin(&MemberRequest {}, &|_| ()));
                process.report = report.await.ok().and_then(Result::ok);
            }
            process
        };
        let follow_repairs = async {
            let is_needed = !self.unrepaired.lock().await.is_empty();
            if is_needed && let Ok(repairs) = repairs(cluster, REPORT_TIMEOUT).await {
                self.unrepaired.lock().await.update(&repairs);
            }
        };
        let (mut members, ()) =
            tokio::join!(join_all(processes.into_iter().map(with_report)), follow_repairs);
        for member in &mut members {
            member.damage = self.unrepaired.lock().await.of(&member.name);
        }
        json!({ "load": self.load.lock().await.is_some(), "members": members })
    }

    async fn control(&self, order: Order, cluster: &Cluster) -> Result<(), Failure> {
        let damage = match order.action {
            Action::Corrupt => Damage::Corrupted,
            Action::Wipe => Damage::Wiped,
            _ => return self.order(order).await,
        };
        let (member, repairs) = (order.member.clone(), repairs(cluster, REPAIRS_TIMEOUT).await?);
        let has_witness = self.processes.borrow().iter().any(|process| process.is_witness);
        let added = self
            .unrepaired
            .lock()
            .await
            .add(&member, damage, now_millis(), &repairs, has_witness);
        added.map_err(|refusal| failure(Code::FailedPrecondition, refusal.to_string()))?;
        let outcome = self.order(order).await;
        if outcome.is_err() {
            self.unrepaired.lock().await.remove(&member);
        }
        outcome
    }

    async fn order(&self, order: Order) -> Result<(), Failure> {
        let ending = || failure(Code::Unavailable, "the demo is shutting down");
        let (reply, outcome) = oneshot::channel();
        self.orders.send((order, reply)).await.map_err(|_| ending())?;
        outcome.await.map_err(|_| ending())?
    }

    async fn set_load(&self, order: LoadOrder, cluster: &Cluster) -> Result<(), Failure> {
        let load = if order.running {
            Some(Load::start(cluster).await.map_err(failed_call)?)
        } else {
            None
        };
        *self.load.lock().await = load;
        Ok(())
    }
}

async fn repairs(cluster: &Cluster, limit: Duration) -> Result<Repairs, Failure> {
    let repairs = tokio::time::timeout(limit, cluster.admin(&RepairsRequest {}, &|_| ())).await;
    let repairs = repairs.map_err(|_| failure(Code::Unavailable, "no member has responded"))?;
    repairs.map_err(failed_call)
}

fn failed_call(error: Error) -> Failure {
    match error {
        Error::Rejected(status) => failure(status.code(), status.message()),
        error => failure(Code::Unavailable, error.to_string()),
    }
}

/// Carries out an order.
pub async fn obey(order: &Order, nodes: &mut [Node]) -> Result<(), Failure> {
    let node = nodes.iter_mut().find(|node| node.plan().name == order.member);
    let node = node.ok_or_else(|| failure(Code::NotFound, "the demo has no member of this name"))?;
    let done = match order.action {
        Action::Corrupt | Action::Wipe | Action::Isolate if node.plan().is_witness => Err(
            std::io::Error::other("it can only be killed, paused and restarted"),
        ),
        Action::Kill => node.kill().await,
        Action::Pause => node.set_paused(true),
        Action::Resume => node.set_paused(false),
        Action::Restart => node.request_restart(),
        Action::Corrupt => node.corrupt(),
        Action::Wipe => node.wipe().await,
        Action::Isolate | Action::Reconnect => {
            node.isolated = matches!(order.action, Action::Isolate);
            update_partitions(nodes).await;
            Ok(())
        }
    };
    done.map_err(|error| failure(Code::FailedPrecondition, format!("{}: {error}", order.member)))
}

/// Tells each member which others it cannot reach.
async fn update_partitions(nodes: &mut [Node]) {
    let peers: Vec<_> = nodes
        .iter()
        .map(|node| (node.plan().peer_port, node.isolated))
        .collect();
    for node in nodes {
        let blocked = peers.iter().filter(|(_, isolated)| *isolated || node.isolated);
        let ports: Vec<String> = blocked.map(|(port, _)| port.to_string()).collect();
        node.block(ports.join(" ")).await;
    }
}
