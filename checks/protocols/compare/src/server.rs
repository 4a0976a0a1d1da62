//! One server: the process, its addresses and its data directory; and the ids that it chose, under names that
//! both servers share.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_testkit::Judge;
use serde_json::{Value, json};
use tonic::transport::Endpoint;

use crate::client::Client;

/// How long a server may take to serve.
const START: Duration = Duration::from_secs(60);

pub struct Server {
    /// `None` for a server that somebody else started.
    process: Option<Child>,
    /// Only Quorate has one.
    judge: Option<Judge>,
    directory: Option<PathBuf>,
    pub client: Client,
    pub names: Names,
}

impl Server {
    /// Starts `what` with an empty data directory under `directory`, on free ports of loopback. `what` is a
    /// command that takes etcd's flags, or the address of a server that runs already.
    pub fn start(what: &str, directory: &Path, ports: &mut Ports) -> Result<Self> {
        let is_address = what.parse::<std::net::SocketAddr>().is_ok();
        let mut judge = what
            .split_whitespace()
            .any(|word| word == "serve")
            .then(|| Judge::new(what));
        let (process, address, urls) = match is_address {
            true => (None, what.to_owned(), Vec::new()),
            false => {
                let (client, peer) = (ports.free()?, ports.free()?);
                let urls = vec![
                    format!("http://127.0.0.1:{client}"),
                    format!("http://127.0.0.1:{peer}"),
                ];
                (
                    Some(spawn(what, directory, &urls, judge.as_mut())?),
                    format!("127.0.0.1:{client}"),
                    urls,
                )
            }
        };
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
        let mut server = Server {
            process,
            judge,
            directory: (!is_address).then(|| directory.to_owned()),
            client: Client::new(channel, address),
            names: Names::default(),
        };
        if let [client, peer] = &urls[..] {
            server.names.add("@client-url", client);
            server.names.add("@peer-url", peer);
        }
        Ok(server)
    }

    /// Waits until the server has published itself, and learns its ids.
    pub async fn wait_until_it_serves(&mut self) -> Result<()> {
        let begun = Instant::now();
        loop {
            let answer = self
                .client
                .unary("Cluster/MemberList", &json!({"linearizable": true}), None)
                .await?;
            if let Some(list) = answer.messages.first()
                && list["members"][0]["clientURLs"].is_array()
                && self.client.version_is_known().await
            {
                self.names.add("@cluster", text(&list["header"]["cluster_id"]));
                self.names.add("@self", text(&list["header"]["member_id"]));
                return Ok(());
            }
            if begun.elapsed() > START || !self.is_alive() {
                bail!(
                    "{} does not serve; its last answer is {answer:?}",
                    self.client.address
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Whether the process has ended. A connection may break a moment before.
    pub async fn has_ended(&mut self) -> bool {
        let begun = Instant::now();
        while self.is_alive() && begun.elapsed() < Duration::from_secs(2) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        !self.is_alive()
    }

    /// Whether the process still runs. One that somebody else started counts as running.
    pub fn is_alive(&mut self) -> bool {
        self.process
            .as_mut()
            .is_none_or(|process| matches!(process.try_wait(), Ok(None)))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let (Some(process), Some(judge)) = (&mut self.process, &mut self.judge) {
            judge.kill(process);
        } else if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
        if let Some(directory) = &self.directory {
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn spawn(command: &str, directory: &Path, urls: &[String], judge: Option<&mut Judge>) -> Result<Child> {
    let (client, peer) = (&urls[0], &urls[1]);
    let _ = std::fs::remove_dir_all(directory);
    std::fs::create_dir_all(directory)?;
    let path = directory.with_extension("log");
    let empty = File::create(&path)?;
    let (log, level) = match judge {
        Some(judge) => (judge.follow(&path)?, "--log-level=info"),
        None => (empty, "--log-level=error"),
    };
    let mut words = command.split_whitespace();
    let program = words.next().context("an empty command")?;
    Command::new(program)
        .args(words)
        .args(["--name=m", level, "--bcrypt-cost=4"])
        .arg("--quota-backend-bytes=2147483648")
        .arg(format!("--data-dir={}", directory.join("data").display()))
        .arg(format!("--listen-client-urls={client}"))
        .arg(format!("--advertise-client-urls={client}"))
        .arg(format!("--listen-peer-urls={peer}"))
        .arg(format!("--initial-advertise-peer-urls={peer}"))
        .arg(format!("--initial-cluster=m={peer}"))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .with_context(|| format!("cannot start {program}"))
}

/// Ports of loopback, each given out once until the range is used up.
pub struct Ports {
    first: u16,
    next: u16,
}

impl Ports {
    /// How many ports one run uses.
    const COUNT: u16 = 200;

    pub fn from(first: u16) -> Self {
        Ports { first, next: first }
    }

    /// The next port that nobody listens on.
    fn free(&mut self) -> Result<u16> {
        for _ in 0..Self::COUNT {
            let port = self.next;
            self.next = if port + 1 < self.first + Self::COUNT {
                port + 1
            } else {
                self.first
            };
            if TcpListener::bind(("127.0.0.1", port)).is_ok() {
                return Ok(port);
            }
        }
        bail!("no free port from {} on", self.first);
    }
}

/// The values that a server chose for itself, with the names that stand for them in steps and in answers.
#[derive(Debug, Default)]
pub struct Names {
    values: BTreeMap<String, String>,
    names: BTreeMap<String, String>,
}

impl Names {
    pub fn add(&mut self, name: &str, value: &str) {
        self.values.insert(name.to_owned(), value.to_owned());
        self.names.insert(value.to_owned(), name.to_owned());
    }

    /// The request with this server's values in place of names.
    pub fn fill_in(&self, request: &mut Value) {
        each_string(request, &mut |text| {
            if text.starts_with('@') {
                // No server has this id.
                *text = self.values.get(text).cloned().unwrap_or_else(|| "77".to_owned());
            }
        });
    }

    /// The answer with names in place of this server's values.
    pub fn hide(&self, answer: &mut Value) {
        each_string(answer, &mut |text| {
            if let Some(name) = self.names.get(text) {
                name.clone_into(text);
            } else if let Some(alarm) = text.strip_prefix("memberID:") {
                // An alarm in the status' errors.
                let (id, rest) = alarm.split_once(' ').unwrap_or((alarm, ""));
                *text = format!(
                    "memberID:{} {rest}",
                    self.names.get(id).map_or(id, String::as_str)
                );
            }
        });
    }
}

fn each_string(value: &mut Value, change: &mut impl FnMut(&mut String)) {
    match value {
        Value::String(text) => change(text),
        Value::Array(items) => items.iter_mut().for_each(|item| each_string(item, change)),
        Value::Object(fields) => fields.values_mut().for_each(|field| each_string(field, change)),
        _ => {}
    }
}
