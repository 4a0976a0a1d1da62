//! Real `quorate serve` processes for the tests. Nothing here sleeps for a guessed time. Every wait polls for
//! its condition, and fails with the logs of the processes if that does not come true.
//! A [`Judge`] follows each server, so a test that injects a fault declares it with [`Server::explain`].

// Each test file uses only some of these items.
#![allow(dead_code)]

pub mod admin;
pub mod certs;
pub mod generated;
pub mod load;
pub mod ports;
pub mod small_disk;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{StatusRequest, StatusResponse};
use quorate_testkit::{Judge, Random, TempDir};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::{Channel, Endpoint};

pub use ports::free_port;

/// The binary under test.
pub const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The longest wait for anything that takes a healthy machine a second or two.
pub const WAIT_LIMIT: Duration = Duration::from_secs(120);

/// A directory for `test` in the build directory.
pub fn fresh_dir(test: &str) -> TempDir {
    TempDir::within(Path::new(env!("CARGO_TARGET_TMPDIR")), test)
}

/// A server of one member that serves, with a directory of its own.
pub async fn single(test: &str, flags: &[&str]) -> Server {
    let dir = fresh_dir(test);
    let mut server = Server::single(dir.path(), flags);
    server.dir = Some(dir);
    server.start_and_serve().await;
    server
}

/// A process that ends with its test, even if that fails.
pub struct Process(pub Child);

impl Process {
    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.0.id() as i32).expect("a process id");
        kill_process(pid, signal).expect("a signal");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until `poll` returns something.
pub async fn wait_for<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_LIMIT;
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "waited {} s for {what}",
            WAIT_LIMIT.as_secs()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// One server: its settings, and its process while there is one.
pub struct Server {
    pub name: String,
    pub client_port: u16,
    pub peer_port: u16,
    pub data_dir: PathBuf,
    pub log: PathBuf,
    flags: Vec<String>,
    child: Option<Child>,
    judge: Mutex<Judge>,
    /// The directory that goes with the server, if that has one of its own.
    dir: Option<TempDir>,
}

impl Server {
    /// A single-node server that is not started.
    pub fn single(dir: &Path, flags: &[&str]) -> Server {
        let ports = (free_port(), free_port());
        let cluster = format!("n1=http://127.0.0.1:{}", ports.1);
        Server::with_ports(dir, "n1", ports, &cluster, flags)
    }

    /// A server with these ports (client, peer) that is not started.
    pub fn with_ports(dir: &Path, name: &str, ports: (u16, u16), cluster: &str, flags: &[&str]) -> Server {
        let data_dir = dir.join(name);
        let mut all = vec![
            format!("--name={name}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-client-urls=http://127.0.0.1:{}", ports.0),
            format!("--listen-peer-urls=http://127.0.0.1:{}", ports.1),
            format!("--initial-cluster={cluster}"),
            "--log-format=console".to_owned(),
        ];
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Server {
            name: name.to_owned(),
            client_port: ports.0,
            peer_port: ports.1,
            data_dir,
            log: dir.join(format!("{name}.log")),
            flags: all,
            child: None,
            judge: Mutex::new(Judge::new(name)),
            dir: None,
        }
    }

    /// The command line, for runs that are expected to fail.
    pub fn flags(&self) -> &[String] {
        &self.flags
    }

    /// Adds or overrides a flag for the next start.
    pub fn add_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// Declares a fault of `checks/support/harness/symptoms.txt`, before the test injects it.
    pub fn explain(&self, fault: &str) {
        self.judge().explain(fault);
    }

    fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Deletes the data directory of the stopped server.
    pub fn wipe(&self) {
        self.explain("lost-data");
        fs::remove_dir_all(&self.data_dir).expect("a data directory");
    }

    /// Starts the process without waiting until it serves.
    pub fn start(&mut self) {
        self.start_by(serve_command(&self.flags));
    }

    /// Starts the process by the test's own command.
    pub fn start_by(&mut self, mut command: Command) {
        assert!(self.child.is_none(), "{} is running", self.name);
        let log = self.judge().follow(&self.log).expect("a log file");
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .spawn()
            .expect("the server starts");
        self.child = Some(child);
    }

    /// Starts the process and waits until it answers and knows a leader.
    pub async fn start_and_serve(&mut self) {
        self.start();
        self.wait_until_led().await;
    }

    /// Waits until the server answers, knows a leader and has the cluster's state.
    pub async fn wait_until_led(&mut self) {
        let what = format!("{} to know a leader", self.name);
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            let is_joining = |error: &String| error.contains("has not caught up");
            let is_led = |status: StatusResponse| status.leader != 0 && !status.errors.iter().any(is_joining);
            if self.status().await.is_some_and(is_led) {
                return;
            }
            if let Some(status) = self.ended() {
                panic!(
                    "{} ended ({status}) while waiting for {what}; log:\n{}",
                    self.name,
                    self.log_text()
                );
            }
            assert!(
                Instant::now() < deadline,
                "waited for {what}; log:\n{}",
                self.log_text()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("a running server").id()
    }

    /// Whether there is a process that nobody has waited for yet.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Kills the process with signal 9.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("a running server");
        self.judge().kill(&mut child);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        let pid = Pid::from_raw(self.pid() as i32).expect("a process id");
        self.judge().signalled(Signal::TERM.as_raw());
        kill_process(pid, Signal::TERM).expect("SIGTERM");
    }

    /// The exit status, if the process has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("try_wait")?;
        self.child = None;
        self.judge().exited(status);
        Some(status)
    }

    /// Waits for the process to end.
    pub async fn wait_for_end(&mut self) -> ExitStatus {
        let name = self.name.clone();
        wait_for(&format!("{name} to end"), async || self.ended()).await
    }

    /// `http://…` for clients.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// `http://…` for the other members.
    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// A connection, if the server accepts one.
    pub async fn try_channel(&self) -> Option<Channel> {
        let endpoint = Endpoint::from_shared(self.url()).expect("a URL");
        endpoint
            .connect_timeout(Duration::from_secs(1))
            .connect()
            .await
            .ok()
    }

    /// A key-value client.
    pub async fn kv(&self) -> KvClient<Channel> {
        let channel = wait_for("a connection", async || self.try_channel().await).await;
        KvClient::new(channel).max_decoding_message_size(usize::MAX)
    }

    /// The server's status, if it answers within a second.
    pub async fn status(&self) -> Option<StatusResponse> {
        let ask = async {
            let mut client = MaintenanceClient::new(self.try_channel().await?);
            client
                .status(StatusRequest {})
                .await
                .ok()
                .map(tonic::Response::into_inner)
        };
        tokio::time::timeout(Duration::from_secs(1), ask)
            .await
            .ok()
            .flatten()
    }

    /// Whether a thread of the log has lines to write. One that has none sleeps.
    fn is_logging(&self) -> bool {
        let threads = self
            .child
            .iter()
            .flat_map(|child| fs::read_dir(format!("/proc/{}/task", child.id())));
        let mut states = threads
            .flatten()
            .flatten()
            .flat_map(|it| fs::read_to_string(it.path().join("stat")));
        states.any(|state| state.contains("(quorate-log) R") || state.contains("(quorate-log) D"))
    }

    /// The whole log, including the lines that the server has queued by now.
    pub fn log_text(&self) -> String {
        let deadline = Instant::now() + WAIT_LIMIT;
        while self.is_logging() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.is_running() {
            self.kill();
        }
        if std::thread::panicking() {
            let text = self.log_text();
            let lines: Vec<&str> = text.lines().collect();
            let last = &lines[lines.len().saturating_sub(30)..];
            eprintln!("--- the end of {}'s log\n{}", self.name, last.join("\n"));
        }
    }
}

/// A cluster of servers.
pub struct Cluster {
    pub servers: Vec<Server>,
    pub dir: TempDir,
}

impl Cluster {
    /// Starts `size` servers with short timeouts and waits for a leader.
    pub async fn start(test: &str, size: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(test, size, flags);
        for server in &mut cluster.servers {
            server.start();
        }
        for server in &mut cluster.servers {
            server.wait_until_led().await;
        }
        cluster
    }

    /// `size` servers, not started.
    pub fn new(test: &str, size: usize, flags: &[&str]) -> Cluster {
        let dir = fresh_dir(test);
        let ports: Vec<(u16, u16)> = (0..size).map(|_| (free_port(), free_port())).collect();
        let members: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(k, p)| format!("n{}=http://127.0.0.1:{}", k + 1, p.1))
            .collect();
        let members = members.join(",");
        let mut all = vec!["--heartbeat-interval=50", "--election-timeout=500"];
        all.extend(flags);
        let servers = ports
            .iter()
            .enumerate()
            .map(|(k, p)| Server::with_ports(dir.path(), &format!("n{}", k + 1), *p, &members, &all))
            .collect();
        Cluster { servers, dir }
    }

    /// A server that will join, not started. Its flags name all first members.
    pub fn newcomer(&self, name: &str) -> Server {
        let ports = (free_port(), free_port());
        let founders = self
            .servers
            .iter()
            .map(|s| format!("{}={}", s.name, s.peer_url()));
        let members: Vec<String> = founders
            .chain([format!("{name}=http://127.0.0.1:{}", ports.1)])
            .collect();
        let flags = [
            "--heartbeat-interval=50",
            "--election-timeout=500",
            "--initial-cluster-state=existing",
        ];
        Server::with_ports(self.dir.path(), name, ports, &members.join(","), &flags)
    }

    /// The clients' endpoints, for `--endpoints`.
    pub fn endpoints(&self) -> String {
        let urls: Vec<String> = self.servers.iter().map(Server::url).collect();
        urls.join(",")
    }

    /// The position of the leader, once a majority names the same one.
    pub async fn leader(&self) -> usize {
        wait_for("a leader that a majority names", async || {
            let mut named = Vec::new();
            let mut members = Vec::new();
            for (at, server) in self.servers.iter().enumerate() {
                if !server.is_running() {
                    continue;
                }
                let Some(status) = server.status().await else {
                    continue;
                };
                members.push((at, status.header.as_ref().expect("a header").member_id));
                named.push((status.raft_term, status.leader));
            }
            let (term, leader) = *named.iter().max()?;
            let votes = named.iter().filter(|&&vote| vote == (term, leader)).count();
            let at = members.iter().find(|(_, id)| *id == leader)?.0;
            (votes > self.servers.len() / 2).then_some(at)
        })
        .await
    }
}

/// `quorate serve` with these flags.
pub fn serve_command(flags: &[String]) -> Command {
    let mut command = Command::new(QUORATE);
    command.arg("serve").args(flags);
    without_settings(command)
}

/// Removes the `ETCD_*` variables that the command would inherit from the test.
pub fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a server that should end by itself, and returns its exit code and its standard error.
pub async fn run_to_end(flags: &[String]) -> (i32, String) {
    let mut child = serve_command(flags)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the server starts");
    let mut stderr = child.stderr.take().expect("piped");
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        stderr.read_to_string(&mut text).map(|_| text)
    });
    let deadline = Instant::now() + WAIT_LIMIT;
    let status = loop {
        if let Some(status) = child.try_wait().expect("try_wait") {
            break status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            panic!("the server was expected to end by itself: {}", flags.join(" "));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let text = reader.join().expect("the reader").expect("standard error");
    let mut judge = Judge::new("a server that must refuse to run");
    judge.explain("refused-start");
    judge.explain("rejected");
    judge.read(&text);
    judge.exited(status);
    (status.code().unwrap_or(-1), text)
}

/// The answer to a plain HTTP request, if one comes.
pub fn http_get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Checks that a text has all these parts.
#[track_caller]
pub fn says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} in {text}");
    }
}

/// Checks that a server ends by itself with this code, and that its standard error has all these parts.
pub async fn refuses(flags: &[String], code: i32, parts: &[&str]) -> String {
    let (ended, text) = run_to_end(flags).await;
    assert_eq!(ended, code, "{text}");
    says(&text, parts);
    text
}

/// Checks that a command ended with this code, and that its standard error has all these parts.
#[track_caller]
pub fn ends(output: &Output, code: i32, parts: &[&str]) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    says(&text, parts);
    text
}

/// The words of a line.
pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a client command.
pub fn quorate(args: &[&str], stdin: Option<&[u8]>) -> Output {
    let mut child = Command::new(QUORATE)
        .args(args)
        .env_remove("QUORATE_ENDPOINTS")
        .env_remove("ETCDCTL_ENDPOINTS")
        .stdin(if stdin.is_some() {
            Stdio::piped()
        } else {
            Stdio::null()
        })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    if let Some(bytes) = stdin {
        let written = child.stdin.take().expect("piped").write_all(bytes);
        // A command that does not read its standard input may have ended already.
        let unread = written
            .as_ref()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe);
        assert!(written.is_ok() || unread, "standard input: {written:?}");
    }
    child.wait_with_output().expect("the command ends")
}

/// Standard output of a command that must succeed.
pub fn quorate_ok(args: &[&str]) -> String {
    // Commands that ask a server get long timeouts, since the machine may be slow.
    let asks = args.contains(&"--endpoints") && args[0] != "bench";
    let patient: &[&str] = if asks {
        &["--dial-timeout=60s", "--command-timeout=100s"]
    } else {
        &[]
    };
    succeeded(args, &quorate(&[args, patient].concat(), None))
}

/// Standard output of a command that must have succeeded.
fn succeeded(args: &[&str], output: &Output) -> String {
    assert!(
        output.status.success(),
        "quorate {}: {}\n{}",
        args.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Standard output of a command that may be repeated. It is repeated until it succeeds, since an election may
/// delay the answer for too long. Any other failure than a missing answer fails the test.
pub async fn quorate_until_ok(args: &[&str]) -> String {
    wait_for(&format!("quorate {}", args.join(" ")), async || {
        let output = quorate(args, None);
        (output.status.code() != Some(3)).then(|| succeeded(args, &output))
    })
    .await
}

/// Adds a member and returns what the command printed. It returns nothing if an earlier attempt had added the
/// member without getting an answer.
pub async fn add_member(name: &str, peer_url: &str, endpoints: &str) -> Option<String> {
    let mut in_doubt = false;
    wait_for(&format!("{name} to be added"), async || {
        let add = ["member", "add", name, "--peer-urls", peer_url];
        let output = quorate(&[&add[..], &["--endpoints", endpoints]].concat(), None);
        if output.status.success() {
            return Some(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
        }
        let said = String::from_utf8_lossy(&output.stderr);
        if in_doubt && said.contains("Peer URLs already exists") {
            return Some(None);
        }
        in_doubt |= output.status.code() == Some(3);
        // The member that was added before may be about to become a voter.
        None
    })
    .await
}

/// Random numbers for choosing moments. The seed comes from the clock or from `QUORATE_TEST_SEED`. It is
/// printed, so that a failure can be reproduced.
pub fn random() -> Random {
    let clock = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("after 1970");
    let given = std::env::var("QUORATE_TEST_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = given.unwrap_or(clock.as_nanos() as u64);
    println!("QUORATE_TEST_SEED={seed}");
    Random(seed)
}

/// Reports that the machine lacks something that a test needs. With `CI` set, that fails the test.
pub fn skip(why: &str) {
    assert!(std::env::var_os("CI").is_none(), "{why}");
    // Unlike `eprintln!`, this is shown for a test that passes.
    let line = format!("\nskipped: {why}\n");
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).expect("standard error");
}
