//! Sessions and the history of the tree according to the committed log. The checker applies each entry here
//! once. zxids and leases are shared with etcd's data, so this model takes both from the model of the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{LogId, Term};
use quorate_kv::zookeeper::{Attach, Batch, Command, Failure, Op, OpResult, Writer, lease_id, lease_seconds};
use quorate_kv::{Applied, Command as StoreCommand, PutRequest, Response, TxnResponse};

use super::tree::{Change, Transaction, Tree};
use crate::model::Model as Store;

/// A write request that a committed entry has executed, successfully or not.
#[derive(Clone, Debug)]
pub(super) struct Execution {
    pub ops: Vec<Op>,
    pub zxid: i64,
    pub is_change: bool,
    pub result: Result<Vec<OpResult>, Failure>,
}

/// What an entry did, for the checks that also need the clients' side.
#[derive(Clone, Debug)]
pub(super) enum News {
    Count(&'static str),
    /// `number` counts the executions of this connection from 0.
    Executed {
        connection: u64,
        number: usize,
    },
    Fenced {
        connection: u64,
    },
    Expired {
        session: i64,
        term: Term,
    },
}

/// A connection that has been attached to a session.
#[derive(Clone, Debug)]
pub(super) struct Attachment {
    pub session: i64,
    pub zxid: i64,
    pub timeout_ms: u32,
    executions: Vec<Execution>,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    /// The tree after each zxid that changed it.
    trees: BTreeMap<i64, Tree>,
    pub(super) changes: Vec<Change>,
    /// The live sessions, each with the only writer that may use it.
    pub(super) sessions: BTreeMap<i64, Writer>,
    /// The zxid at which each session ended.
    pub(super) ended: BTreeMap<i64, i64>,
    pub(super) attachments: BTreeMap<u64, Attachment>,
    pub(super) news: Vec<News>,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            trees: [(0, Tree::default())].into(),
            changes: Vec::new(),
            sessions: BTreeMap::new(),
            ended: BTreeMap::new(),
            attachments: BTreeMap::new(),
            news: Vec::new(),
        }
    }
}

impl Model {
    pub(super) fn tree(&self, zxid: i64) -> &Tree {
        self.trees
            .range(..=zxid)
            .next_back()
            .expect("zxids are not negative")
            .1
    }

    pub(super) fn executions(&self, connection: u64) -> &[Execution] {
        self.attachments
            .get(&connection)
            .map_or(&[], |attachment| &attachment.executions)
    }

    /// Applies a command. Returns what the state machine must answer.
    pub fn apply(&mut self, store: &mut Store, at: LogId, command: &Command) -> Applied {
        let mut response = None;
        match command {
            Command::Attach(attach) => response = self.attach(store, at, attach),
            Command::Fence(writer) => {
                let current = self.sessions.get_mut(&writer.session);
                let is_new = |current: &&mut Writer| {
                    current.connection == writer.connection && current.epoch < writer.epoch
                };
                if let Some(current) = current.filter(is_new) {
                    *current = *writer;
                    use_revision(store, at);
                    self.news.push(News::Fenced {
                        connection: writer.connection,
                    });
                }
            }
            Command::Write(batch) => self.write(store, at, batch),
            Command::Close(writer) => {
                if self.sessions.get(&writer.session) == Some(writer) {
                    self.news.push(News::Count("sessions closed"));
                    revoke(store, at, writer.session);
                    self.end(store, at, writer.session);
                    response = Some(Response::LeaseRevoke { void: false });
                }
            }
            other => panic!("no simulated member proposes {other:?}"),
        }
        let revision = store.revision();
        let response = response.unwrap_or(Response::Txn(TxnResponse {
            revision,
            succeeded: true,
            responses: Vec::new(),
        }));
        Applied { revision, response }
    }

    /// The store's model has revoked a lease. If that was a session's, the session has expired.
    pub fn lease_revoked(&mut self, store: &mut Store, at: LogId, lease: i64) {
        if let Some(session) = self
            .sessions
            .keys()
            .copied()
            .find(|session| lease_id(*session) == lease)
        {
            self.end(store, at, session);
            self.news.push(News::Expired {
                session,
                term: at.term,
            });
        }
    }

    /// Simulated clients send the right password, and a zxid that exists.
    fn attach(&mut self, store: &mut Store, at: LogId, attach: &Attach) -> Option<Response> {
        let Attach {
            session,
            connection,
            timeout_ms,
            ..
        } = *attach;
        match self.sessions.get(&session) {
            None if attach.is_new => self.news.push(News::Count("sessions created")),
            Some(current) if !attach.is_new => {
                self.news.push(News::Count(if current.connection < connection {
                    "sessions moved"
                } else {
                    "handshakes committed after a later one"
                }));
                revoke(store, at, session);
            }
            _ => return None,
        }
        let (id, ttl) = (lease_id(session), lease_seconds(timeout_ms));
        let granted = store.apply(at, &StoreCommand::grant(id, ttl));
        self.sessions.insert(
            session,
            Writer {
                session,
                connection,
                epoch: 0,
            },
        );
        let (zxid, executions) = (use_revision(store, at), Vec::new());
        let previous = self.attachments.insert(
            connection,
            Attachment {
                session,
                zxid,
                timeout_ms,
                executions,
            },
        );
        assert!(
            previous.is_none(),
            "S21: connection {connection} is attached twice"
        );
        Some(granted.expect("a session has no other lease").response)
    }

    fn write(&mut self, store: &mut Store, at: LogId, batch: &Batch) {
        let Writer {
            session, connection, ..
        } = batch.writer;
        let current = self.sessions.get(&session);
        if current != Some(&batch.writer) {
            return self.news.push(News::Count(match current {
                None => "batches committed after their session ended",
                Some(current) if current.connection != connection => {
                    "batches committed after their session moved"
                }
                Some(_) => "batches committed after their fence",
            }));
        }
        if batch.requests.len() > 1 {
            self.news.push(News::Count("batches of several writes"));
        }
        for ops in &batch.requests {
            let mut transaction = self.begin(store);
            let results = ops.iter().enumerate().map(|(at, op)| {
                let result = transaction.execute(op, session, batch.time);
                result.map_err(|code| Failure { at, code })
            });
            let result: Result<Vec<_>, _> = results.collect();
            let is_change = result.is_ok() && !transaction.changes.is_empty();
            if is_change {
                self.commit(store, at, transaction);
            }
            let executions = &mut self
                .attachments
                .get_mut(&connection)
                .expect("it is current")
                .executions;
            self.news.push(News::Executed {
                connection,
                number: executions.len(),
            });
            executions.push(Execution {
                ops: ops.clone(),
                zxid: store.revision(),
                is_change,
                result,
            });
        }
    }

    fn end(&mut self, store: &mut Store, at: LogId, session: i64) {
        let mut transaction = self.begin(store);
        transaction.delete_ephemerals(session);
        if !transaction.changes.is_empty() {
            self.news.push(News::Count("sessions ended with ephemeral nodes"));
        }
        self.sessions.remove(&session);
        self.ended.insert(session, transaction.zxid);
        self.commit(store, at, transaction);
    }

    fn begin(&self, store: &Store) -> Transaction {
        Transaction {
            tree: self.tree(i64::MAX).clone(),
            zxid: store.revision() + 1,
            changes: Vec::new(),
        }
    }

    fn commit(&mut self, store: &mut Store, at: LogId, transaction: Transaction) {
        self.trees.insert(use_revision(store, at), transaction.tree);
        self.changes.extend(transaction.changes);
    }
}

fn revoke(store: &mut Store, at: LogId, session: i64) {
    let command = StoreCommand::LeaseRevoke {
        id: lease_id(session),
        expiry: None,
    };
    store.apply(at, &command).expect("a session has a lease");
}

/// Takes the store's next revision, by writing a key outside the ranges that are compared with real stores.
pub(crate) fn use_revision(store: &mut Store, at: LogId) -> i64 {
    let put = PutRequest {
        key: Bytes::from_static(b"_zxid"),
        ..PutRequest::default()
    };
    store
        .apply(at, &StoreCommand::Put(put))
        .expect("no alarm is raised")
        .revision
}
