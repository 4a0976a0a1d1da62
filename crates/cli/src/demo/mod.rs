//! `quorate demo`: a cluster of real server processes on this machine, and a live view of it.
//!
//! This file runs the demo from start to end. [`node`] has the processes, [`certs`] their certificates, and
//! [`view`] the output. [`controls`], [`damage`], [`load`] and [`partition`] are behind the buttons of its
//! web console.

mod certs;
mod controls;
mod damage;
mod load;
mod node;
pub mod partition;
mod view;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::args::DemoArgs;
use crate::client::Failure;
use crate::ui::{self, Gateway, Mode};
use certs::Certs;
pub use controls::Controls;
use controls::{Ordered, Process};
use node::{Node, Plan};
use view::View;

/// The time between two status requests to the nodes.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// How long the console's gateway waits for a connection to a node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's port for ZooKeeper clients follows those for etcd clients, peers and the console.
const ZOOKEEPER_OFFSET: u16 = 3;

/// The server with the witness's record uses the next two ports after those of the first node.
const WITNESS_OFFSET: u16 = 4;

/// Runs the demo until Ctrl-C.
pub async fn run(args: DemoArgs) -> Result<(), Failure> {
    let plans = plan(&args)?;
    let members = &plans[..args.nodes.into()];
    prepare_directory(&args)?;
    if let Some(certs) = Certs::of(&args) {
        let made = certs.make(plans.iter().map(|plan| plan.name.as_str()));
        made.map_err(|error| Failure::refused(format!("demo: {}: {error}", certs.dir().display())))?;
    }
    let (listener, console) = listen_for_console(&args).await?;
    let (orders, ordered) = mpsc::channel(16);
    let (processes, published) = watch::channel(Vec::new());
    let cluster = node::cluster_of(members, DIAL_TIMEOUT, None)?;
    let gateway = Gateway::new(&cluster, Mode::Demo(Controls::new(orders, published)));
    let gateway = tokio::spawn(gateway.serve(listener));
    let mut nodes = Vec::new();
    for plan in &plans {
        nodes.push(Node::start(plan.clone()).map_err(|error| cannot_start(plan, &error))?);
    }
    let mut view = View::new(&args, members, &console);
    let result = run_until_signal(&args, &mut nodes, &mut view, ordered, &processes).await;
    gateway.abort();
    view.ending();
    node::stop_all(&mut nodes).await;
    if result.is_ok() {
        view.ended();
    }
    result
}

/// The default port is only a preference, so that a demo that ran before it had a console still runs.
async fn listen_for_console(args: &DemoArgs) -> Result<(tokio::net::TcpListener, String), Failure> {
    let port = args.console_port.unwrap_or(args.base_port + 2);
    let listening = match ui::listen(port).await {
        Err(_) if args.console_port.is_none() => ui::listen(0).await,
        listening => listening,
    };
    listening
        .map_err(|error| Failure::refused(format!("demo: cannot use port {port} for the console: {error}")))
}

fn cannot_start(plan: &Plan, error: &std::io::Error) -> Failure {
    Failure::refused(format!("demo: cannot start {}: {error}", plan.name))
}

/// Polls the nodes and shows them until a signal comes. A node that never starts is an error.
async fn run_until_signal(
    args: &DemoArgs,
    nodes: &mut [Node],
    view: &mut View,
    mut orders: mpsc::Receiver<Ordered>,
    processes: &watch::Sender<Vec<Process>>,
) -> Result<(), Failure> {
    let handler = |kind| signal(kind).map_err(|error| Failure::refused(format!("demo: signals: {error}")));
    let mut interrupt = handler(SignalKind::interrupt())?;
    let mut terminate = handler(SignalKind::terminate())?;
    let mut hangup = handler(SignalKind::hangup())?;
    let mut ticks = interval(POLL_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let restart_after = Duration::from_secs(args.restart_after);
    let publish = |nodes: &[Node]| {
        processes.send_replace(
            nodes
                .iter()
                .map(|node| Process::of(node, restart_after))
                .collect(),
        );
    };
    loop {
        publish(nodes);
        tokio::select! {
            _ = interrupt.recv() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
            _ = hangup.recv() => return Ok(()),
            Some((order, reply)) = orders.recv() => {
                let outcome = controls::obey(&order, nodes).await;
                publish(nodes);
                // The page may have been closed.
                let _ = reply.send(outcome);
            }
            _ = ticks.tick() => {}
        }
        node::poll_all(nodes).await;
        for node in nodes.iter_mut() {
            let Some(since) = node.down_since().filter(|_| !node.must_not_restart()) else {
                continue;
            };
            if !node.ever_served() {
                return Err(Failure::refused(format!("demo: {}", node.start_error())));
            }
            if since.elapsed() >= restart_after || node.restart_requested() {
                let name = node.plan().name.clone();
                node.restart()
                    .map_err(|error| Failure::refused(format!("demo: {name}: {error}")))?;
            }
        }
        view.show(nodes, Instant::now());
    }
}

/// Names, ports and directories of all nodes. If a port is taken, it fails before any node starts.
fn plan(args: &DemoArgs) -> Result<Vec<Plan>, Failure> {
    let client_port = |k: u16| args.base_port + 100 * k;
    let url = |port: u16| format!("{}://127.0.0.1:{port}", args.scheme());
    let peer_url = |k: u16| url(client_port(k) + 1);
    let cluster: Vec<String> = (0..args.nodes)
        .map(|k| format!("n{}={}", k + 1, peer_url(k)))
        .collect();
    let witness_port = args.base_port + WITNESS_OFFSET;
    let mut plans = Vec::new();
    for k in 0..args.nodes {
        let name = format!("n{}", k + 1);
        for (port, whom) in [(client_port(k), "clients"), (client_port(k) + 1, "peers")] {
            check_port(port, &format!("{name} needs it for {whom}"), args)?;
        }
        let zookeeper_port = args.zookeeper.then(|| client_port(k) + ZOOKEEPER_OFFSET);
        if let Some(port) = zookeeper_port {
            check_port(port, &format!("{name} needs it for ZooKeeper clients"), args)?;
        }
        let consul_port = args.consul.map(|first| first + k);
        if let Some(port) = consul_port {
            check_consul_port(port, &name)?;
        }
        plans.push(Plan {
            zookeeper_address: zookeeper_port.map(|port| format!("127.0.0.1:{port}")),
            consul_url: consul_port.map(url),
            client_url: url(client_port(k)),
            peer_url: peer_url(k),
            peer_port: client_port(k) + 1,
            cluster: cluster.join(","),
            data_dir: args.data_dir.join(&name),
            log: args.data_dir.join(format!("{name}.log")),
            certs: Certs::of(args),
            name,
            witness: args.witness.then(|| format!("{}/witness", url(witness_port))),
            is_witness: false,
        });
    }
    if args.witness {
        if args.nodes % 2 == 1 {
            return Err(Failure::usage("demo: --witness needs an even number of --nodes"));
        }
        for port in [witness_port, witness_port + 1] {
            check_port(port, "the witness needs it", args)?;
        }
        plans.push(Plan {
            name: "witness".to_owned(),
            client_url: url(witness_port),
            peer_url: url(witness_port + 1),
            peer_port: witness_port + 1,
            zookeeper_address: None,
            consul_url: None,
            cluster: format!("witness={}", url(witness_port + 1)),
            data_dir: args.data_dir.join("witness"),
            log: args.data_dir.join("witness.log"),
            certs: Certs::of(args),
            witness: None,
            is_witness: true,
        });
    }
    Ok(plans)
}

fn check_port(port: u16, why: &str, args: &DemoArgs) -> Result<(), Failure> {
    // The listener is closed at once. Without connections it leaves nothing behind on its port.
    match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
        Ok(_) => Ok(()),
        Err(error) => {
            let last = 100 * (args.nodes - 1) + if args.zookeeper { ZOOKEEPER_OFFSET } else { 1 };
            let other = if args.base_port == 12_379 { 22_379 } else { 12_379 };
            Err(Failure::refused(format!(
                "demo: cannot use port {port} ({error}); {why}. The demo uses ports from --base-port \
                 to --base-port + {last}; try --base-port {other}"
            )))
        }
    }
}

fn check_consul_port(port: u16, node: &str) -> Result<(), Failure> {
    let other = if port < 18_500 { 18_500 } else { 8_500 };
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    bound.map(drop).map_err(|error| {
        Failure::refused(format!(
            "demo: cannot use port {port} ({error}); {node} needs it for Consul clients. Try --consul {other}"
        ))
    })
}

/// Makes the directory, or checks that it belongs to a demo with the same options. A node's id follows from
/// its addresses, so other options could not use the data.
fn prepare_directory(args: &DemoArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let failed = |error: std::io::Error| Failure::refused(format!("demo: {}: {error}", dir.display()));
    let tls = if args.tls { " --tls" } else { "" };
    let witness = if args.witness { " --witness" } else { "" };
    let shape = format!(
        "--nodes {} --base-port {}{tls}{witness}\n",
        args.nodes, args.base_port
    );
    let marker = dir.join("demo");
    if is_used(dir).map_err(failed)? {
        match std::fs::read_to_string(&marker) {
            Ok(found) if found == shape => return Ok(()),
            Ok(found) => {
                return Err(Failure::refused(format!(
                    "demo: {} contains a demo created with {}; use those options, choose another \
                     --data-dir, or delete the directory",
                    dir.display(),
                    found.trim()
                )));
            }
            Err(_) => {
                return Err(Failure::refused(format!(
                    "demo: {} is not empty and was not created by the demo; choose another --data-dir",
                    dir.display()
                )));
            }
        }
    }
    std::fs::create_dir_all(dir).map_err(failed)?;
    std::fs::write(&marker, shape).map_err(failed)
}

fn is_used(dir: &Path) -> std::io::Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
