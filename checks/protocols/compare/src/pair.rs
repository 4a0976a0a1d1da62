//! Two servers that get the same steps. Each step ends when both have answered, so that both see all steps in
//! the same order.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::client::{Answer, Credential};
use crate::normal::{self, Difference};
use crate::order;
use crate::paths;
use crate::series;
use crate::server::{Ports, Server};
use crate::step::{Call, Step, Who};
use crate::waiting::Waiting;
use crate::watch::WatchStream;

/// How long two watch streams may take to say the same.
const WATCH_PATIENCE: Duration = Duration::from_secs(10);

pub struct Pair {
    left: Side,
    right: Side,
    /// The newest revision that an answer had.
    revision: i64,
}

/// What came of a step.
pub enum Outcome {
    Same(Answer),
    Different(Difference),
    /// The server that is right has ended by itself, as etcd does on some requests.
    NoJudge,
}

struct Side {
    server: Server,
    tokens: BTreeMap<usize, String>,
    streams: BTreeMap<usize, WatchStream>,
    waiting: VecDeque<Waiting>,
    /// Leases whose ids this server chose.
    own_leases: usize,
}

impl Pair {
    /// Starts both servers with empty data directories.
    pub async fn start(commands: [&str; 2], directory: &Path, ports: &mut Ports) -> Result<Self> {
        let mut left = Server::start(commands[0], &directory.join("left"), ports)?;
        let mut right = Server::start(commands[1], &directory.join("right"), ports)?;
        let (l, r) = tokio::join!(left.wait_until_it_serves(), right.wait_until_it_serves());
        l.and(r)?;
        Ok(Pair {
            left: Side::new(left),
            right: Side::new(right),
            revision: 1,
        })
    }

    /// What differs in `/metrics`.
    pub async fn compare_metrics(&mut self) -> Result<Vec<Difference>> {
        let left = self.left.server.client.metrics().await?;
        let right = self.right.server.client.metrics().await?;
        Ok(series::differences(&left, &right))
    }

    pub async fn run(&mut self, step: &Step) -> Result<Outcome> {
        if let Call::Settle { stream, close } = step.call {
            return self.settle(stream, close).await;
        }
        let (left, right) = tokio::join!(self.left.run(step), self.right.run(step));
        if left.is_err() && self.left.server.has_ended().await {
            return Ok(Outcome::NoJudge);
        }
        let (left, right) = (left?, right?);
        for (name, side) in [("left", &mut self.left), ("right", &mut self.right)] {
            if !side.server.is_alive() {
                return Ok(Outcome::Different(Difference::new(
                    "process",
                    format!("the {name} server has ended"),
                    "",
                )));
            }
        }
        let revision = left
            .messages
            .first()
            .and_then(|message| message["header"]["revision"].as_str());
        self.revision = self
            .revision
            .max(revision.and_then(|n| n.parse().ok()).unwrap_or(0));
        Ok(match normal::compare(&left, &right) {
            None => Outcome::Same(left),
            Some(difference) => Outcome::Different(difference),
        })
    }

    /// Compares what two watch streams said since the last time. Events may be on their way, so a difference
    /// is one that lasts.
    async fn settle(&mut self, stream: usize, close: bool) -> Result<Outcome> {
        let both = (
            self.left.streams.get_mut(&stream),
            self.right.streams.get_mut(&stream),
        );
        if let (Some(left), Some(right)) = both {
            let (l, r) = tokio::join!(left.catch_up(self.revision), right.catch_up(self.revision));
            l.and(r)?;
            let begun = Instant::now();
            loop {
                let said = (self.left.said(stream), self.right.said(stream));
                let Some(difference) = normal::first_difference("watcher ", &said.0, &said.1) else {
                    break;
                };
                if begun.elapsed() > WATCH_PATIENCE {
                    return Ok(Outcome::Different(difference));
                }
                for side in [&mut self.left, &mut self.right] {
                    if let Some(stream) = side.streams.get_mut(&stream) {
                        stream.hear_until(Duration::from_millis(5), |_| false).await?;
                    }
                }
            }
            // Nobody could say when a mute stream has delivered everything. The next request opens another.
            let close = close || self.left.streams.get(&stream).is_some_and(|stream| stream.mute);
            for side in [&mut self.left, &mut self.right] {
                match close {
                    true => drop(side.streams.remove(&stream)),
                    false => side
                        .streams
                        .get_mut(&stream)
                        .into_iter()
                        .for_each(|s| s.log.clear()),
                }
            }
        }
        Ok(Outcome::Same(Answer::nothing()))
    }
}

impl Side {
    fn new(server: Server) -> Self {
        Side {
            server,
            tokens: BTreeMap::new(),
            streams: BTreeMap::new(),
            waiting: VecDeque::new(),
            own_leases: 0,
        }
    }

    async fn run(&mut self, step: &Step) -> Result<Answer> {
        let who = self.credential(&step.who);
        let who = who.as_ref();
        let client = &mut self.server.client;
        let (method, mut answer) = match &step.call {
            Call::Unary { method, request } => {
                let mut request = request.clone();
                self.server.names.fill_in(&mut request);
                let mut answer = match step.http {
                    true => {
                        client
                            .post(
                                paths::of(method).context("no such path")?,
                                &request.to_string(),
                                who,
                            )
                            .await?
                    }
                    false => client.unary(method, &request, who).await?,
                };
                self.learn(method, &request, &answer);
                for message in &mut answer.messages {
                    order::settle(&request, message);
                }
                (method.as_str(), answer)
            }
            Call::Login {
                token,
                name,
                password,
            } => {
                let method = "Auth/Authenticate";
                let answer = client
                    .unary(method, &json!({"name": name, "password": password}), who)
                    .await?;
                if let Some(given) = answer
                    .messages
                    .first()
                    .and_then(|message| message["token"].as_str())
                {
                    self.tokens.insert(*token, given.to_owned());
                }
                (method, answer)
            }
            Call::Post { path, body } => {
                let answer = client.post(path, body, who).await?;
                (paths::method(path).unwrap_or_default(), answer)
            }
            Call::Raw { method, message } => {
                let message = BASE64.decode(message)?.into();
                (method.as_str(), client.send(method, message, who).await?)
            }
            Call::Stream {
                method,
                requests,
                enough,
            } => {
                let mut requests = requests.clone();
                requests
                    .iter_mut()
                    .for_each(|request| self.server.names.fill_in(request));
                let answer = client.collect(method, &requests, *enough, who).await?;
                (method.as_str(), answer)
            }
            Call::Begin { method, request } => {
                self.waiting
                    .push_back(Waiting::begin(client, method, request, who).await?);
                ("", Answer::nothing())
            }
            Call::End => match self.waiting.pop_front() {
                Some(waiting) => ("", waiting.answer.await??),
                None => ("", Answer::nothing()),
            },
            Call::Watch { stream, request } => {
                let stream = self
                    .streams
                    .entry(*stream)
                    .or_insert_with(|| WatchStream::open(client, who));
                stream.send(request).await?;
                ("", Answer::nothing())
            }
            Call::Settle { .. } => unreachable!("a pair settles streams"),
        };
        normal::normalize(method, &self.server.names, &mut answer);
        Ok(answer)
    }

    fn credential(&self, who: &Who) -> Option<Credential> {
        let (header, value) = match who {
            Who::Nobody => return None,
            // A login that failed gave no token.
            Who::Token(n) => (
                "token",
                self.tokens.get(n).map_or("none", String::as_str).to_owned(),
            ),
            Who::Bearer(n) => {
                let token = self.tokens.get(n).map_or("none", String::as_str);
                ("authorization", format!("Bearer {token}"))
            }
            Who::Text(text) => ("token", text.clone()),
        };
        Some(Credential { header, value })
    }

    /// Remembers the ids that the server chose.
    fn learn(&mut self, method: &str, request: &Value, answer: &Answer) {
        let Some(message) = answer.messages.first() else {
            return;
        };
        let names = &mut self.server.names;
        if let ("Cluster/MemberAdd", Some(id)) = (method, message["member"]["ID"].as_str()) {
            names.add("@learner", id);
        }
        if let ("Lease/LeaseGrant", Some(id)) = (method, message["ID"].as_str())
            && request["ID"].as_str().is_none_or(|asked| asked == "0")
        {
            self.own_leases += 1;
            names.add(&format!("@lease{}", self.own_leases), id);
        }
    }

    /// What a watch stream said, in the form that is compared.
    fn said(&self, stream: usize) -> Value {
        let mut said = json!(self.streams.get(&stream).map(|stream| &stream.log));
        self.server.names.hide(&mut said);
        if let Value::Object(watchers) = &mut said {
            for message in watchers.values_mut().filter_map(Value::as_array_mut).flatten() {
                normal::hide_term(message);
            }
        }
        said
    }
}
