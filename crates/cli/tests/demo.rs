//! `quorate demo` without a terminal. The cluster starts, a killed node returns, and nothing is left running,
//! however the demo ends.

use crate::common;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use common::admin::http;
use common::ports::free_pairs;
use common::{Process, WAIT_LIMIT, ends, fresh_dir, quorate, quorate_ok, says};
use quorate_testkit::{Judge, TempDir};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::{Value, json};

struct Demo {
    process: Process,
    lines: Receiver<String>,
    seen: Vec<String>,
    errors: std::path::PathBuf,
    data: std::path::PathBuf,
    /// The members that the test has killed.
    killed: Vec<String>,
}

impl Demo {
    fn start(dir: &TempDir, base_port: u16, more: &[&str]) -> Demo {
        let errors = dir.path().join("demo.stderr");
        let mut child = Command::new(common::QUORATE)
            .arg("demo")
            .arg(format!("--base-port={base_port}"))
            .arg(format!("--data-dir={}", dir.path().join("demo").display()))
            .arg("--console-port=0")
            .args(more)
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(&errors).expect("a file"))
            .spawn()
            .expect("the demo starts");
        let (send, lines) = channel();
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if send.send(line).is_err() {
                    break;
                }
            }
        });
        Demo {
            process: Process(child),
            lines,
            seen: Vec::new(),
            errors,
            data: dir.path().join("demo"),
            killed: Vec::new(),
        }
    }

    /// Reads lines until `wanted` accepts one.
    fn line(&mut self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left);
            let Ok(line) = line else {
                let errors = std::fs::read_to_string(&self.errors).unwrap_or_default();
                panic!("waited for {what}; so far:\n{}\n{errors}", self.seen.join("\n"))
            };
            self.seen.push(line.clone());
            if wanted(&line) {
                return line;
            }
        }
    }

    fn all_serve(&mut self, nodes: usize) -> String {
        self.line("all nodes to serve", |line| {
            line.matches(" term ").count() == nodes
                && line.contains(" leader ")
                && !line.contains("no leader")
        })
    }

    fn kill(&mut self, name: &str, pids: &BTreeMap<String, i32>) {
        self.killed.push(name.to_owned());
        kill_process(Pid::from_raw(pids[name]).expect("an id"), Signal::KILL).expect("it runs");
    }

    fn wait(&mut self) -> Option<i32> {
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            if let Some(status) = self.process.0.try_wait().expect("try_wait") {
                return status.code();
            }
            assert!(Instant::now() < deadline, "the demo does not end");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The members are the demo's children, so their exits show only in its output.
impl Drop for Demo {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        self.seen.extend(self.lines.try_iter());
        let states = self.seen.iter().flat_map(|line| line.split("; "));
        for (name, how) in states.filter_map(|state| state.split_once(" down (")) {
            let is_killed = self.killed.iter().any(|it| it == name) && how.contains("signal 9)");
            assert!(is_killed, "{name} has exited ({how}");
        }
        for file in std::fs::read_dir(&self.data).expect("the demo's directory") {
            let path = file.expect("an entry").path();
            if path.extension().is_some_and(|it| it == "log") {
                Judge::new(&path.to_string_lossy()).read(&std::fs::read_to_string(&path).expect("a log"));
            }
        }
    }
}

/// Turns `n1 pid 4711 leader term 2 …; n2 pid …` into process ids by name.
fn pids(line: &str) -> BTreeMap<String, i32> {
    line.split("; ")
        .filter_map(|part| {
            let mut words = part.split(' ');
            let name = words.next()?.to_owned();
            let pid = words.skip_while(|word| *word != "pid").nth(1)?.parse().ok()?;
            Some((name, pid))
        })
        .collect()
}

fn wait_until_gone(pids: &BTreeMap<String, i32>) {
    let deadline = Instant::now() + WAIT_LIMIT;
    for (name, pid) in pids {
        while !is_gone(*pid) {
            assert!(Instant::now() < deadline, "{name} is still running");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Whether the process has ended. A zombie that its new parent has not collected yet counts too.
fn is_gone(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    test_kill_process(Pid::from_raw(pid).expect("an id")).is_err() || stat.contains(") Z")
}

#[test]
fn the_printed_connection_string_reaches_a_zookeeper_port() {
    use std::io::{Read, Write};

    let (dir, base) = (fresh_dir("demo-zookeeper"), free_pairs(1));
    let mut demo = Demo::start(&dir, base, &["--nodes=1", "--zookeeper"]);
    let line = demo.line("the connection string", |line| line.starts_with("ZooKeeper: "));
    let pids = pids(&demo.all_serve(1));
    let mut stream = std::net::TcpStream::connect(&line["ZooKeeper: ".len()..]).expect("a connection");
    stream.write_all(b"srvr").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    says(
        &answer,
        &["Zookeeper version: 3.9.0-quorate-", "Mode: standalone"],
    );
    drop(demo);
    wait_until_gone(&pids);
}

#[test]
fn the_printed_consul_url_reaches_a_consul_port() {
    let (dir, base, port) = (fresh_dir("demo-consul"), free_pairs(1), common::free_port());
    let mut demo = Demo::start(&dir, base, &["--nodes=1", &format!("--consul={port}")]);
    let line = demo.line("the Consul URL", |line| line.starts_with("Consul: "));
    assert_eq!(line, format!("Consul:    http://127.0.0.1:{port}"));
    let pids = pids(&demo.all_serve(1));
    let datacenters = common::http_get(port, "/v1/catalog/datacenters");
    says(&datacenters.expect("a response"), &["dc1"]);
    drop(demo);
    wait_until_gone(&pids);
}

#[test]
fn with_a_witness_one_of_two_nodes_is_killed_and_the_other_serves() {
    let (dir, base) = (fresh_dir("demo-witness"), free_pairs(2));
    let mut demo = Demo::start(&dir, base, &["--witness", "--restart-after=3600"]);
    let pids = pids(&demo.all_serve(2));
    let second = format!("127.0.0.1:{}", base + 100);
    let deadline = Instant::now() + WAIT_LIMIT;
    let until_success = |words: &[&str], wanted: &str| loop {
        let output = quorate(&[words, &["--endpoints", &second]].concat(), None);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() && text.contains(wanted) {
            return text;
        }
        assert!(Instant::now() < deadline, "{output:?}");
        std::thread::sleep(Duration::from_millis(100));
    };
    until_success(&["witness", "status"], "is ready");
    let own = quorate(
        &[
            "witness",
            "add",
            &format!("http://{second}/key"),
            "--endpoints",
            &second,
        ],
        None,
    );
    ends(&own, 1, &["its own witness"]);

    demo.kill("n1", &pids);
    until_success(&["put", "greeting", "hello"], "OK");
    let status = |parts: &[&str]| {
        let output = quorate(&["witness", "status", "--endpoints", &second], None);
        says(&String::from_utf8_lossy(&output.stdout), parts);
        assert_eq!(output.status.code(), Some(1));
    };
    status(&["stands in", "Running on one copy", "n1 does not respond"]);
    demo.kill("witness", &pids);
    until_success(&["put", "greeting", "again"], "OK");
    status(&["n2 cannot use it"]);
    ends(
        &quorate(&["witness", "remove", "--endpoints", &second], None),
        1,
        &["no majority"],
    );
    drop(demo);
    wait_until_gone(&pids);
}

#[test]
fn three_nodes_come_up_one_is_killed_and_comes_back_and_ctrl_c_ends_all() {
    let dir = fresh_dir("demo");
    let base = free_pairs(3);
    let mut demo = Demo::start(&dir, base, &["--restart-after=1"]);
    let line = demo.all_serve(3);
    let introduction = demo.seen.join("\n");
    let first = format!("127.0.0.1:{base}");
    says(
        &introduction,
        &["ETCDCTL_ENDPOINTS", "/ui/", "kill -9", "Ctrl-C", &first],
    );
    let endpoints = format!("{first},127.0.0.1:{},127.0.0.1:{}", base + 100, base + 200);
    quorate_ok(&["put", "greeting", "hello", "--endpoints", &endpoints]);

    let before = pids(&line);
    let leader = line
        .split("; ")
        .find(|part| part.contains(" leader "))
        .expect("a leader")
        .split(' ')
        .next();
    let leader = leader.expect("a name").to_owned();
    demo.kill(&leader, &before);
    demo.line("the killed node to be shown as down", |line| {
        line.contains(&format!("{leader} down (killed by signal 9)"))
    });
    let line = demo.all_serve(3);
    let after = pids(&line);
    assert_ne!(after[&leader], before[&leader], "it was started again");
    assert_eq!(
        quorate_ok(&["get", "greeting", "--print-value-only", "--endpoints", &endpoints]),
        "hello"
    );

    demo.process.signal(Signal::INT);
    assert_eq!(demo.wait(), Some(0), "Ctrl-C is the way to end it");
    wait_until_gone(&after);

    // The next demo continues with the data.
    let mut demo = Demo::start(&dir, base, &[]);
    let line = demo.all_serve(3);
    assert_eq!(
        quorate_ok(&["get", "greeting", "--print-value-only", "--endpoints", &endpoints]),
        "hello"
    );
    demo.process.signal(Signal::KILL);
    demo.wait();
    wait_until_gone(&pids(&line));
}

/// The demo's console, as its page uses it.
struct Console(String);

impl Console {
    fn post(&self, path: &str, request: Value) -> (u16, Value) {
        let (status, _, body) = http(&self.0, &format!("POST {path}"), &[], &request.to_string());
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    fn control(&self, member: &Value, action: &str) {
        let order = json!({ "member": member["name"], "action": action });
        assert_eq!(self.post("/local/v1/demo/control", order), (200, json!({})));
    }

    /// Polls the members until `find` returns something.
    fn until<T>(&self, what: &str, find: impl Fn(&[Value]) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            let (_, state) = self.post("/local/v1/demo/state", json!({}));
            if let Some(found) = find(state["members"].as_array().expect("members")) {
                return found;
            }
            assert!(Instant::now() < deadline, "waited for {what}: {state}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn leader_except(&self, other: &Value) -> Value {
        let leads =
            |member: &&Value| member["report"]["raft"]["role"] == "leader" && member["name"] != other["name"];
        self.until("a leader", |members| members.iter().find(leads).cloned())
    }

    fn until_member(&self, member: &Value, what: &str, holds: impl Fn(&Value) -> bool) {
        let is_wanted = |now: &Value| now["name"] == member["name"] && holds(now);
        self.until(what, |members| members.iter().any(is_wanted).then_some(()));
    }
}

#[test]
fn the_console_isolates_pauses_kills_and_restarts_members() {
    let dir = fresh_dir("demo-console");
    let mut demo = Demo::start(&dir, free_pairs(3), &["--restart-after=3600"]);
    let line = demo.line("the console's address", |line| line.starts_with("Console:"));
    let console = Console(line.split('/').nth(2).expect("an address").to_owned());
    let commit = |member: &Value| member["report"]["raft"]["commit"].as_u64();

    let first = console.leader_except(&Value::Null);
    let start_load = || console.post("/local/v1/demo/load", json!({ "running": true })).0 == 200;
    console.until("the load to start", |_| start_load().then_some(()));
    console.control(&first, "isolate");
    let second = console.leader_except(&first);
    console.until_member(&first, "the isolated member to lose its leader", |now| {
        now["state"] == "isolated" && now["report"]["raft"].get("leader") == Some(&Value::Null)
    });
    let target = commit(&second).map(|commit| commit + 10);
    console.until("the load to continue", |members| {
        members.iter().find(|now| commit(now) > target).map(drop)
    });
    console.control(&first, "reconnect");
    console.until_member(&first, "it to catch up", |now| commit(now) > target);

    console.control(&second, "pause");
    let third = console.leader_except(&second);
    console.control(&second, "resume");
    demo.killed.extend(third["name"].as_str().map(str::to_owned));
    console.control(&third, "kill");
    console.until_member(&third, "it to be down", |now| now["state"] == "down");
    console.until("the console to show a quorum", |_| {
        let (_, cluster) = console.post("/admin/v1/cluster", json!({}));
        (cluster["has_quorum"] == true).then_some(())
    });
    let order = json!({ "member": third["name"], "action": "pause" });
    assert_eq!(console.post("/local/v1/demo/control", order).0, 400);
    console.control(&third, "restart");
    console.until_member(&third, "it to return", |now| {
        commit(now) > target && now["pid"] != third["pid"]
    });

    let order = json!({ "member": "n1", "action": "kill" }).to_string();
    for header in ["Origin: http://other.example", "Host: rebound.example"] {
        assert_eq!(
            http(&console.0, "POST /local/v1/demo/control", &[header], &order).0,
            403
        );
    }
    // A paused member must not delay the end.
    console.control(&first, "pause");
    demo.process.signal(Signal::INT);
    assert_eq!(demo.wait(), Some(0));
    assert_eq!(std::fs::read_to_string(&demo.errors).expect("its errors"), "");
}

#[test]
fn with_tls_the_printed_commands_have_the_certificates() {
    let dir = fresh_dir("demo-tls");
    let base = free_pairs(3);
    for _ in 0..2 {
        // The second demo renews the certificates of the first.
        let mut demo = Demo::start(&dir, base, &["--tls"]);
        let serving = pids(&demo.all_serve(3));
        let wanted = ["export ", "quorate put greeting hello", "quorate get greeting"];
        let printed = demo
            .seen
            .iter()
            .filter(|line| wanted.iter().any(|part| line.contains(part)));
        let script = printed.cloned().collect::<Vec<_>>().join("\n");
        let mut shell = common::without_settings(Command::new("sh"));
        shell.args(["-ec", &script]).env_remove("QUORATE_ENDPOINTS");
        // The machine may be slow.
        shell.envs([
            ("ETCDCTL_DIAL_TIMEOUT", "60s"),
            ("ETCDCTL_COMMAND_TIMEOUT", "100s"),
        ]);
        let ran = shell.output().expect("a shell");
        assert!(ran.status.success(), "{script}\n{ran:?}");
        says(&String::from_utf8_lossy(&ran.stdout), &["hello"]);
        says(&script, &["ETCDCTL_CACERT", "https://"]);
        demo.process.signal(Signal::INT);
        assert_eq!(demo.wait(), Some(0));
        wait_until_gone(&serving);
    }
}

#[test]
fn a_taken_port_and_a_foreign_directory_are_reported() {
    let dir = fresh_dir("demo-errors");
    let base = free_pairs(3);
    let data = dir.path().join("demo").display().to_string();
    let refuses = |said: &[&str]| {
        let args = [
            "demo",
            "--base-port",
            &base.to_string(),
            "--data-dir",
            &data,
            "--console-port=0",
        ];
        ends(&quorate(&args, None), 1, said);
    };
    std::fs::create_dir_all(dir.path().join("demo")).expect("a directory");
    std::fs::write(dir.path().join("demo/thesis.txt"), "mine").expect("a file");
    refuses(&["was not created by the demo"]);
    std::fs::write(dir.path().join("demo/demo"), "--nodes 5 --base-port 1\n").expect("a file");
    refuses(&["--nodes 5 --base-port 1"]);

    // This comes last, since processes that other tests are starting may keep the port open.
    let _taken = std::net::TcpListener::bind(("127.0.0.1", base + 101)).expect("a port to take");
    refuses(&[&format!("port {}", base + 101), "--base-port"]);
}

#[test]
fn the_nodes_are_still_shown_once_authentication_is_enabled() {
    let (dir, base) = (fresh_dir("demo-auth"), free_pairs(1));
    let mut demo = Demo::start(&dir, base, &["--nodes=1"]);
    demo.all_serve(1);
    let endpoint = format!("127.0.0.1:{base}");
    quorate_ok(&["user", "add", "root:secret", "--endpoints", &endpoint]);
    quorate_ok(&["auth", "enable", "--endpoints", &endpoint]);
    quorate_ok(&["put", "a", "b", "--user=root:secret", "--endpoints", &endpoint]);
    let status = [
        "status",
        "-w",
        "json",
        "--user=root:secret",
        "--endpoints",
        &endpoint,
    ];
    let status: Value = serde_json::from_str(&quorate_ok(&status)).expect("JSON");
    let index = &status[0]["Status"]["raftIndex"];
    let line = demo.line("the write to be shown", |line| {
        line.contains(" leader term ") && line.ends_with(&format!("commit {index} applied {index}"))
    });
    drop(demo);
    wait_until_gone(&pids(&line));
}
