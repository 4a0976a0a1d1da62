//! One server process of the demo: it is started, polled, restarted and ended.

use std::fs::OpenOptions;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorate_client::metrics_page;
use quorate_proto::etcdserverpb::{ResponseHeader, StatusResponse};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::certs::Certs;
use super::{damage, partition};
use crate::args::ServerArgs;
use crate::client::{Cluster, Failure, members};
use crate::notify;

/// The longest wait for one answer. It is shorter than the time between two polls, so that a stopped process
/// does not stop the view.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a node may take to hand leadership over and flush before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings that a node is started with.
#[derive(Clone, Debug)]
pub struct Plan {
    /// `n1`, `n2`, …
    pub name: String,
    /// Its client URL.
    pub client_url: String,
    /// Its peer URL.
    pub peer_url: String,
    /// The port of that URL.
    pub peer_port: u16,
    /// `host:port` for ZooKeeper clients, if it serves them.
    pub zookeeper_address: Option<String>,
    /// Its URL for Consul clients, if it serves them.
    pub consul_url: Option<String>,
    /// `--initial-cluster`.
    pub cluster: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// The file of its log.
    pub log: PathBuf,
    /// With TLS, the certificates.
    pub certs: Option<Certs>,
    /// `--initial-witness`.
    pub witness: Option<String>,
    /// It is no member, but the server that has the witness's record.
    pub is_witness: bool,
}

impl Plan {
    /// `host:port` of its client URL.
    pub fn client_address(&self) -> &str {
        self.client_url.rsplit('/').next().unwrap_or_default()
    }
}

/// A node of the demo.
pub struct Node {
    plan: Plan,
    child: Option<Child>,
    status: Option<StatusResponse>,
    served: bool,
    down: Option<(Instant, ExitStatus)>,
    /// Whether the console has cut it off from the others.
    pub isolated: bool,
    /// The peer ports that it cannot reach, in the form of [`partition`].
    blocked: String,
    paused: bool,
    restart_requested: bool,
}

impl Node {
    /// Starts the process.
    pub fn start(plan: Plan) -> io::Result<Node> {
        let child = spawn(&plan, "")?;
        Ok(Node {
            plan,
            child: Some(child),
            status: None,
            served: false,
            down: None,
            isolated: false,
            blocked: String::new(),
            paused: false,
            restart_requested: false,
        })
    }

    /// Starts the process again after it ended.
    pub fn restart(&mut self) -> io::Result<()> {
        assert!(self.child.is_none(), "only a node that is down is started again");
        self.child = Some(spawn(&self.plan, &self.blocked)?);
        (self.down, self.restart_requested) = (None, false);
        Ok(())
    }

    /// Kills the process, and waits until it has ended.
    pub async fn kill(&mut self) -> io::Result<()> {
        self.child.as_mut().ok_or_else(not_running)?.kill().await?;
        // This end is no failure to start.
        (self.served, self.restart_requested) = (true, false);
        self.check_exit();
        Ok(())
    }

    /// Flips bits in its store, whether or not it is running.
    pub fn corrupt(&self) -> io::Result<()> {
        self.check_member()?;
        damage::corrupt(&self.plan.data_dir)
    }

    /// Gives it an empty disk. If it is running, it is killed for that and then started again.
    pub async fn wipe(&mut self) -> io::Result<()> {
        self.check_member()?;
        if self.child.is_some() {
            self.kill().await?;
            self.request_restart()?;
        }
        damage::wipe(&self.plan.data_dir)
    }

    fn check_member(&self) -> io::Result<()> {
        if self.must_not_restart() {
            return Err(io::Error::other("it is no longer a member"));
        }
        Ok(())
    }

    /// Stops or continues the process.
    pub fn set_paused(&mut self, paused: bool) -> io::Result<()> {
        self.signal(if paused { Signal::STOP } else { Signal::CONT })?;
        self.paused = paused;
        Ok(())
    }

    /// Has the node started again without the usual delay. If it is running, it shuts down cleanly first.
    pub fn request_restart(&mut self) -> io::Result<()> {
        self.check_member()?;
        // A second SIGTERM would end the shutdown abruptly.
        if self.child.is_some() && !self.restart_requested {
            self.signal(Signal::TERM)?;
            self.set_paused(false)?;
        }
        (self.served, self.restart_requested) = (true, true);
        Ok(())
    }

    /// Whether it is to be started again as soon as it is down.
    pub fn restart_requested(&self) -> bool {
        self.restart_requested
    }

    /// Sets the peer ports that it cannot reach, now and after a restart.
    pub async fn block(&mut self, ports: String) {
        if let Some(input) = self.child.as_mut().and_then(|child| child.stdin.as_mut()) {
            // A process that has just ended gets the ports at its next start.
            let _ = timeout(ANSWER_TIMEOUT, input.write_all(format!("{ports}\n").as_bytes())).await;
        }
        self.blocked = ports;
    }

    /// `running`, `paused`, `isolated` or `down`.
    pub fn condition(&self) -> &'static str {
        match &self.child {
            None => "down",
            Some(_) if self.paused => "paused",
            Some(_) if self.isolated => "isolated",
            Some(_) => "running",
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        // Nobody has waited for this child yet, so its id cannot belong to another process.
        let pid = self.pid().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        Ok(kill_process(pid.ok_or_else(not_running)?, signal)?)
    }

    /// The settings that it was started with.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Its process, while there is one.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// The answer to the last status request, if there was one.
    pub fn status(&self) -> Option<&StatusResponse> {
        self.status.as_ref()
    }

    /// Whether it has ever answered.
    pub fn ever_served(&self) -> bool {
        self.served
    }

    /// Since when the process is gone.
    pub fn down_since(&self) -> Option<Instant> {
        self.down.map(|(since, _)| since)
    }

    /// Whether it was removed from the cluster, or must not run again for another reason.
    pub fn must_not_restart(&self) -> bool {
        let never_again = i32::from(Failure::must_not_restart("").code);
        self.down
            .is_some_and(|(_, status)| status.code() == Some(never_again))
    }

    /// How the process ended.
    pub fn how_it_ended(&self) -> String {
        match self.down {
            None => "running".to_owned(),
            Some((_, status)) => match (status.code(), status.signal()) {
                (Some(code), _) => format!("exit code {code}"),
                (None, Some(signal)) => format!("killed by signal {signal}"),
                (None, None) => "ended".to_owned(),
            },
        }
    }

    /// How the process ended, and the end of its log.
    pub fn start_error(&self) -> String {
        let log_end = tail(&self.plan.log).unwrap_or_default();
        format!(
            "{} did not start ({})\n{}",
            self.plan.name,
            self.how_it_ended(),
            log_end.trim_end()
        )
    }

    /// Notes the end of the process.
    fn check_exit(&mut self) {
        let Some(child) = &mut self.child else { return };
        if let Ok(Some(status)) = child.try_wait() {
            self.child = None;
            (self.status, self.paused) = (None, false);
            self.down = Some((Instant::now(), status));
        }
    }
}

fn not_running() -> io::Error {
    io::Error::other("it is not running")
}

/// Requests the status of all nodes at the same time.
pub async fn poll_all(nodes: &mut [Node]) {
    let mut questions = JoinSet::new();
    for (at, node) in nodes.iter_mut().enumerate() {
        node.check_exit();
        if node.child.is_some() {
            let plan = node.plan.clone();
            questions.spawn(async move { (at, ask(&plan).await) });
        }
    }
    while let Some(answer) = questions.join_next().await {
        if let Ok((at, status)) = answer {
            nodes[at].served |= status.is_some();
            nodes[at].status = status;
        }
    }
}

/// A client of these nodes.
pub fn cluster_of(
    plans: &[Plan],
    dial_timeout: Duration,
    request_timeout: Option<Duration>,
) -> Result<Cluster, Failure> {
    let servers = ServerArgs {
        endpoints: plans.iter().map(|plan| plan.client_url.clone()).collect(),
        dial_timeout,
    };
    let certs = plans.first().and_then(|plan| plan.certs.as_ref());
    Cluster::with_servers(
        &servers,
        &certs.map(Certs::of_client).unwrap_or_default(),
        request_timeout,
    )
}

async fn ask(plan: &Plan) -> Option<StatusResponse> {
    let url = &plan.client_url;
    let cluster = cluster_of(std::slice::from_ref(plan), ANSWER_TIMEOUT, Some(ANSWER_TIMEOUT)).ok()?;
    let status = async {
        match members::status_at(&cluster, url).await {
            // Once authentication is enabled, the status needs a user. The metrics do not.
            Err(fault) if fault.is_answer() => {
                status_from_metrics(&metrics_page(cluster.client().dialer(), url).await.ok()?)
            }
            status => status.ok(),
        }
    };
    timeout(ANSWER_TIMEOUT, status).await.ok()?
}

/// The parts of a status that the view shows.
fn status_from_metrics(page: &str) -> Option<StatusResponse> {
    let after = |prefix: &str| page.lines().find_map(|line| line.strip_prefix(prefix));
    let number = |name: &str| after(&format!("{name} "))?.parse::<u64>().ok();
    let id = |prefix: &str| u64::from_str_radix(after(prefix)?.split('"').next()?, 16).ok();
    Some(StatusResponse {
        header: Some(ResponseHeader {
            member_id: id("etcd_server_id{server_id=\"")?,
            ..ResponseHeader::default()
        }),
        leader: id("quorate_leader{member=\"").unwrap_or(0),
        is_learner: number("etcd_server_is_learner")? == 1,
        raft_term: number("quorate_term")?,
        raft_index: number("quorate_commit_index")?,
        raft_applied_index: number("quorate_applied_index")?,
        ..StatusResponse::default()
    })
}

/// Ends all nodes at once with SIGTERM, and kills those that do not end in time.
pub async fn stop_all(nodes: &mut [Node]) {
    for node in nodes.iter() {
        // An error means that it has ended already.
        let _ = node.signal(Signal::TERM).and_then(|()| node.signal(Signal::CONT));
    }
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    for node in nodes.iter_mut() {
        if let Some(mut child) = node.child.take()
            && tokio::time::timeout_at(deadline, child.wait()).await.is_err()
        {
            eprintln!(
                "quorate: {} did not stop within {} s; killing it",
                node.plan.name,
                SHUTDOWN_TIMEOUT.as_secs()
            );
            let _ = child.kill().await;
        }
    }
}

/// Starts a server in its own process group. So the terminal's Ctrl-C does not reach it, and the demo ends
/// it. Its standard input is a pipe, which closes however this process ends.
fn spawn(plan: &Plan, blocked: &str) -> io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(&plan.log)?;
    let scheme = if plan.certs.is_some() { "tls" } else { "tcp" };
    let zookeeper = plan
        .zookeeper_address
        .iter()
        .map(|address| format!("--listen-zookeeper-urls={scheme}://{address}"));
    Command::new(std::env::current_exe()?)
        .arg("serve")
        .arg(format!("--name={}", plan.name))
        .arg(format!("--data-dir={}", plan.data_dir.display()))
        .arg(format!("--listen-client-urls={}", plan.client_url))
        .arg(format!("--listen-peer-urls={}", plan.peer_url))
        .arg(format!("--initial-cluster={}", plan.cluster))
        .arg("--initial-cluster-token=quorate-demo")
        .args(repair_flags(plan))
        .args(witness_flags(plan))
        .args(plan.certs.iter().flat_map(|certs| certs.of_server(&plan.name)))
        .args(zookeeper)
        .args(
            plan.consul_url
                .iter()
                .map(|url| format!("--listen-consul-urls={url}")),
        )
        .arg("--log-format=console")
        .arg("--exit-with-parent")
        .env_clear()
        .envs(
            std::env::vars_os()
                .filter(|(name, _)| !name.to_string_lossy().starts_with("ETCD_") && name != notify::VARIABLE),
        )
        .env(partition::VARIABLE, blocked)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

/// A single node has no peer to repair it from.
fn repair_flags(plan: &Plan) -> Vec<String> {
    if !plan.cluster.contains(',') {
        return Vec::new();
    }
    vec![
        "--auto-rejoin".to_owned(),
        // The default limits would take a person's clicks for failing hardware.
        "--auto-rejoin-limit=1000000".to_owned(),
        "--store-repair-limit=1000000".to_owned(),
        format!("--scrub-interval={}ms", damage::SCRUB_INTERVAL_MS),
    ]
}

fn witness_flags(plan: &Plan) -> Vec<String> {
    let Some(url) = &plan.witness else {
        return Vec::new();
    };
    let tls = plan.certs.as_ref().map(Certs::of_client).unwrap_or_default();
    let files = [("trusted-ca", tls.cacert), ("cert", tls.cert), ("key", tls.key)];
    let flag =
        |(name, file): (_, Option<PathBuf>)| Some(format!("--witness-{name}-file={}", file?.display()));
    files
        .into_iter()
        .filter_map(flag)
        .chain([format!("--initial-witness={url}")])
        .collect()
}

/// The last lines of a file.
fn tail(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(2_000)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    Ok(lines[lines.len().saturating_sub(5)..].join("\n"))
}
