//! The four-letter words: monitoring commands that a client sends in place of its first frame.
//!
//! The formats are those of ZooKeeper 3.9, which programs parse. A figure that has no counterpart here is left out.
//! A word cannot carry a login, so none reveals a path or data of the tree. Where anonymous clients are refused, the
//! words tell them no more than the metrics do.

mod dump;
pub(crate) mod resources;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Instant;

use quorate::{NodeId, Status};
use quorate_zookeeper_proto::{MIN_TIMEOUT_MS, Statistics};

use crate::{Frontend, Peer, node_count};

/// Clients choose their features by the leading number. A reproducible build has no date.
const VERSION: &str = concat!(
    "3.9.0-quorate-",
    env!("CARGO_PKG_VERSION"),
    ", built on unknown date"
);

const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// The response to a word.
pub(crate) async fn answer(frontend: &Frontend, peer: &Peer, word: &str) -> String {
    match word {
        "ruok" => return "imok".into(),
        "envi" => return environment(),
        _ => {}
    }
    let has_state = frontend.handle.check_joined().await.is_ok();
    let status = frontend.shared.member.status.borrow().clone();
    let is_serving = has_state && status.leader.is_some() && !status.stopping;
    match word {
        "isro" => if is_serving { "rw" } else { "null" }.into(),
        "srvr" | "stat" | "mntr" | "conf" | "cons" | "wchs" | "dump" if !is_serving => NOT_SERVING.into(),
        "srvr" | "stat" | "mntr" => match node_count::get(frontend).await {
            Ok(nodes) if word == "mntr" => monitor(frontend, &status, nodes).await,
            Ok(nodes) => {
                let lists_clients = word == "stat" && may_see_clients(frontend, peer).await;
                summary(frontend, &status, nodes, lists_clients)
            }
            Err(_) => NOT_SERVING.into(),
        },
        "cons" | "dump" if !may_see_clients(frontend, peer).await => {
            format!(
                "{word} is not executed because it needs a client certificate, or --zookeeper-require-auth=false.\n"
            )
        }
        "dump" => dump::answer(frontend)
            .await
            .unwrap_or_else(|error| format!("{error}\n")),
        "conf" => configuration(frontend),
        "cons" => connections(frontend, true),
        "wchs" => {
            let now = statistics(frontend);
            format!(
                "{} connections watching {} paths\nTotal watches:{}\n",
                now.watchers, now.watched_paths, now.watches
            )
        }
        _ => format!("{word} is not executed because it is not in the whitelist.\n"),
    }
}

/// Whether the sender of a word may learn the addresses and sessions of other clients.
async fn may_see_clients(frontend: &Frontend, peer: &Peer) -> bool {
    let may_have_auth = frontend.handle.admit_anonymous().await.is_err();
    peer.subject.is_some() || !frontend.shared.identity.applies(may_have_auth)
}

/// Lines of a name, a separator and a value.
struct Lines {
    text: String,
    separator: &'static str,
}

impl Lines {
    fn new(separator: &'static str) -> Lines {
        Lines {
            text: String::new(),
            separator,
        }
    }

    fn add(&mut self, name: &str, value: impl Display) {
        self.text += &format!("{name}{}{value}\n", self.separator);
    }
}

fn statistics(frontend: &Frontend) -> Statistics {
    frontend.shared.lock().sessions.statistics()
}

fn average_latency(now: &Statistics) -> String {
    format!("{:.4}", now.total_latency_ms as f64 / now.requests.max(1) as f64)
}

fn mode(status: &Status) -> &'static str {
    if status.membership.learners.contains_key(&status.id) {
        "observer"
    } else if !status.is_leader() {
        "follower"
    } else if status.peers.is_empty() {
        "standalone"
    } else {
        "leader"
    }
}

fn environment() -> String {
    let mut lines = Lines::new("=");
    lines.add("zookeeper.version", VERSION);
    lines.add("os.name", std::env::consts::OS);
    lines.add("os.arch", std::env::consts::ARCH);
    format!("Environment:\n{}", lines.text)
}

fn summary(frontend: &Frontend, status: &Status, nodes: i64, lists_clients: bool) -> String {
    let now = statistics(frontend);
    let mut lines = Lines::new(": ");
    lines.add("Zookeeper version", VERSION);
    if lists_clients {
        lines.text += "Clients:\n";
        lines.text += &connections(frontend, false);
    }
    lines.add(
        "Latency min/avg/max",
        format!(
            "{}/{}/{}",
            now.min_latency_ms,
            average_latency(&now),
            now.max_latency_ms
        ),
    );
    lines.add("Received", now.received);
    lines.add("Sent", now.sent);
    lines.add("Connections", now.connections);
    lines.add("Outstanding", now.outstanding);
    lines.add("Zxid", format!("{:#x}", frontend.handle.revision()));
    lines.add("Mode", mode(status));
    lines.add("Node count", nodes);
    lines.text
}

/// Requests that wait together share one round of questions to the peers.
async fn synced_peers(frontend: &Frontend) -> BTreeSet<NodeId> {
    let asked = Instant::now();
    let mut last = frontend.shared.synced.lock().await;
    if let Some((_, peers)) = last.as_ref().filter(|(ended, _)| *ended >= asked) {
        return peers.clone();
    }
    let peers = frontend.handle.synced_peers().await;
    *last = Some((Instant::now(), peers.clone()));
    peers
}

async fn monitor(frontend: &Frontend, status: &Status, nodes: i64) -> String {
    let (totals, resources) = tokio::join!(frontend.shared.totals.get(), frontend.shared.resources.get());
    let now = statistics(frontend);
    let mut lines = Lines::new("\t");
    lines.add("zk_version", VERSION);
    lines.add("zk_server_state", mode(status));
    lines.add("zk_uptime", frontend.shared.now());
    lines.add("zk_avg_latency", average_latency(&now));
    lines.add("zk_max_latency", now.max_latency_ms);
    lines.add("zk_min_latency", now.min_latency_ms);
    lines.add("zk_packets_received", now.received);
    lines.add("zk_packets_sent", now.sent);
    lines.add("zk_num_alive_connections", now.connections);
    lines.add("zk_outstanding_requests", now.outstanding);
    lines.add("zk_watch_count", now.watches);
    lines.add("zk_znode_count", nodes);
    if let Some(resources) = resources {
        lines.add("zk_approximate_data_size", resources.data_bytes);
        if let Some((open, max)) = resources.descriptors {
            lines.add("zk_open_file_descriptor_count", open);
            lines.add("zk_max_file_descriptor_count", max);
        }
    }
    if let Some(totals) = totals {
        lines.add("zk_ephemerals_count", totals.ephemerals);
        lines.add("zk_global_sessions", totals.sessions);
    }
    if mode(status) == "leader" {
        let live = status.peers.iter().filter(|(_, peer)| peer.connected);
        let (observers, followers): (Vec<_>, Vec<_>) =
            live.partition(|(id, _)| status.membership.learners.contains_key(id));
        // ZooKeeper's learners are followers and observers.
        lines.add("zk_learners", followers.len() + observers.len());
        lines.add("zk_followers", followers.len());
        let synced = synced_peers(frontend).await;
        for (name, peers) in [
            ("zk_synced_followers", followers),
            ("zk_synced_observers", observers),
        ] {
            lines.add(name, peers.iter().filter(|(id, _)| synced.contains(id)).count());
        }
        lines.add("zk_pending_syncs", now.pending_syncs);
    }
    lines.text
}

fn configuration(frontend: &Frontend) -> String {
    let member = &frontend.shared.member;
    let port = |port: Option<u16>| port.map_or(-1, i32::from);
    let data_dir = frontend
        .handle
        .data_dir()
        .to_string_lossy()
        .replace(char::is_control, "?");
    let mut lines = Lines::new("=");
    lines.add("clientPort", port(member.plain_port));
    lines.add("secureClientPort", port(member.tls_port));
    lines.add("dataDir", &data_dir);
    lines.add("dataLogDir", &data_dir);
    // There is no limit per client address.
    lines.add("maxClientCnxns", 0);
    lines.add("minSessionTimeout", MIN_TIMEOUT_MS);
    lines.add("maxSessionTimeout", frontend.shared.max_timeout_ms);
    lines.add("serverId", frontend.handle.id().get());
    lines.text
}

/// One line for each connection, then an empty one.
fn connections(frontend: &Frontend, with_sessions: bool) -> String {
    let state = frontend.shared.lock();
    let known = state
        .tasks
        .iter()
        .filter_map(|(id, task)| Some((task.address?, state.sessions.connection_info(*id)?)));
    let mut known: Vec<_> = known.collect();
    drop(state);
    known.sort_unstable_by_key(|(address, _)| *address);
    let mut text = String::new();
    for (address, info) in known {
        // The number in brackets is Java's flag for a socket that is open for reading.
        text += &format!(
            " /{address}[1](queued={},recved={},sent={}",
            info.outstanding, info.received, info.sent
        );
        if with_sessions && info.session != 0 {
            // The password of an imported session follows from its ID.
            if !info.is_imported {
                text += &format!(",sid={:#x}", info.session);
            }
            text += &format!(",to={}", info.timeout_ms);
        }
        text += ")\n";
    }
    text + "\n"
}
