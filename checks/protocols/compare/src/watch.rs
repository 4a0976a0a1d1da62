//! A watch stream that stays open while other requests go on. Servers are free in how they cut events into
//! messages, so what is kept is the order of events for each watcher.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tonic::Status;

use crate::client::{Client, Credential, PATIENCE};
use crate::schema;

const METHOD: &str = "Watch/Watch";

/// How often a server is asked for its progress. etcd answers only when all watchers have caught up.
const AGAIN: Duration = Duration::from_millis(30);

pub struct WatchStream {
    requests: mpsc::Sender<Bytes>,
    said: mpsc::Receiver<Result<Bytes, Status>>,
    /// What was said of each watcher and not compared yet. Failed creations are under −1.
    pub log: BTreeMap<i64, Vec<Value>>,
    /// Creations that were answered.
    created: usize,
    /// The watchers that live, with the revision from which they watch.
    live: BTreeMap<i64, i64>,
    /// The revision up to which everything was delivered, as the server said last.
    progress: i64,
    /// Creations that were asked for, with their revisions.
    asked: Vec<i64>,
    /// Whether compaction ended a watcher. From then on etcd does not tell this stream its progress.
    pub mute: bool,
    ended: bool,
}

impl WatchStream {
    pub fn open(client: &Client, who: Option<&Credential>) -> Self {
        let (requests, from_us) = mpsc::channel(16);
        let (to_us, said) = mpsc::channel(16);
        let opened = client.watch(from_us, who.cloned());
        tokio::spawn(async move {
            let mut stream = match opened.await {
                Ok(stream) => stream,
                Err(status) => return drop(to_us.send(Err(status)).await),
            };
            loop {
                let message = match stream.message().await {
                    Ok(Some(message)) => Ok(message),
                    Ok(None) => Err(Status::ok("")),
                    Err(status) => Err(status),
                };
                let last = message.is_err();
                if to_us.send(message).await.is_err() || last {
                    return;
                }
            }
        });
        WatchStream {
            requests,
            said,
            log: BTreeMap::new(),
            created: 0,
            live: BTreeMap::new(),
            progress: 0,
            asked: Vec::new(),
            mute: false,
            ended: false,
        }
    }

    /// Sends a request, and waits for the answer if there must be one.
    pub async fn send(&mut self, request: &Value) -> Result<()> {
        // The server may have ended the stream; then the log says so.
        let _ = self.requests.send(schema::encode(METHOD, request)?).await;
        if let Some(create) = request.get("create_request") {
            self.asked.push(
                create["start_revision"]
                    .as_str()
                    .and_then(|n| n.parse().ok())
                    .unwrap_or(0),
            );
            let expected = self.asked.len();
            self.hear_until(PATIENCE, |stream| stream.created >= expected)
                .await?;
        }
        if let Some(cancel) = request.get("cancel_request") {
            let id = cancel["watch_id"]
                .as_str()
                .and_then(|n| n.parse().ok())
                .unwrap_or(0);
            self.hear_until(PATIENCE, |stream| !stream.live.contains_key(&id))
                .await?;
        }
        Ok(())
    }

    /// Waits until everything up to `revision` is delivered, as far as the server can say so: it does not
    /// while a watcher waits for a revision to come.
    pub async fn catch_up(&mut self, revision: i64) -> Result<()> {
        let begun = tokio::time::Instant::now();
        let mut asked = 0;
        // What was said before does not count for watchers that were created since.
        self.progress = 0;
        while !self.ended
            && !self.mute
            && self.progress < revision
            && !self.live.is_empty()
            && self.live.values().all(|from| *from <= revision)
            && begun.elapsed() < PATIENCE
        {
            let request = schema::encode(METHOD, &json!({"progress_request": {}}))?;
            let _ = self.requests.send(request).await;
            asked += 1;
            self.hear_until(AGAIN, |stream| stream.progress >= revision)
                .await?;
        }
        if asked > 1 {
            // Several answers may come, and the next time must not take them for its own.
            self.hear_until(AGAIN, |_| false).await?;
        }
        Ok(())
    }

    /// Takes in what the server says until `enough` holds, the stream ends or `patience` is over.
    pub async fn hear_until(&mut self, patience: Duration, enough: impl Fn(&Self) -> bool) -> Result<()> {
        let deadline = tokio::time::Instant::now() + patience;
        while !self.ended && !enough(self) {
            match tokio::time::timeout_at(deadline, self.said.recv()).await {
                Ok(Some(Ok(message))) => self.take_in(schema::decode(METHOD, message)?),
                Ok(Some(Err(status))) => {
                    let end = json!({"end": format!("{:?}", status.code()), "text": status.message()});
                    self.log.entry(-1).or_default().push(end);
                    self.ended = true;
                }
                Ok(None) => self.ended = true,
                Err(_) => return Ok(()),
            }
        }
        Ok(())
    }

    fn take_in(&mut self, mut message: Value) {
        let id = number(&message["watch_id"]);
        let revision = number(&message["header"]["revision"]);
        let events = message["events"].take();
        let (created, canceled) = (message["created"] == true, message["canceled"] == true);
        self.mute |= message.get("compact_revision").is_some();
        if let Value::Array(events) = events {
            self.log.entry(id).or_default().extend(events);
        } else if created || canceled {
            if created && !canceled {
                self.live
                    .insert(id, self.asked.get(self.created).copied().unwrap_or(0));
            }
            self.created += usize::from(created);
            if let Value::Object(fields) = &mut message {
                // Whether it is null or absent depends on what was taken above.
                fields.remove("events");
                // A watcher that compaction cancels hears of it sooner or later.
                if !created {
                    fields.remove("header");
                }
            }
            self.log.entry(id).or_default().push(message);
        } else {
            self.progress = self.progress.max(revision);
        }
        if canceled {
            self.live.remove(&id);
        }
    }
}

fn number(value: &Value) -> i64 {
    value.as_str().and_then(|n| n.parse().ok()).unwrap_or(0)
}
