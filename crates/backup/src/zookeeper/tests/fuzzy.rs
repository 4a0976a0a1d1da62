//! A model of a ZooKeeper server takes a snapshot while random transactions change its tree. Recovery must give
//! the tree that the server had at the end. The paths are few, so that nodes are often deleted and created again.

use std::collections::BTreeMap;
use std::fs;

use quorate_testkit::campaign::short_or_full;
use quorate_testkit::{Random, TempDir};

use super::encode::Writer;
use super::recover;
use crate::zookeeper::node::{self, Acl, Node};
use crate::zookeeper::snapshot::Sessions;

struct Server {
    random: Random,
    nodes: BTreeMap<String, Node>,
    sessions: Sessions,
    acls: Vec<Acl>,
    zxid: i64,
    logs: Vec<(i64, Writer)>,
}

impl Server {
    fn new(seed: u64) -> Server {
        let mut server = Server {
            random: Random(seed),
            nodes: BTreeMap::new(),
            sessions: Sessions::new(),
            acls: vec![node::world(node::ALL), node::world(node::READ)],
            zxid: 0,
            logs: Vec::new(),
        };
        for (path, children) in [("/", 1), ("/zookeeper", 2), ("/zookeeper/quota", 0)] {
            let node = Node::built_in(node::ALL);
            server.nodes.insert(path.to_owned(), Node { children, ..node });
        }
        let config = Node {
            aversion: -1,
            ..Node::built_in(node::READ)
        };
        server.nodes.insert("/zookeeper/config".to_owned(), config);
        server
    }

    fn run(&mut self, at_most: u64) {
        (0..self.random.below(at_most + 1)).for_each(|_| self.transaction());
    }

    fn transaction(&mut self) {
        let new_epoch = self.random.one_in(100);
        self.zxid = if new_epoch {
            (self.zxid | 0xffff_ffff) + 2
        } else {
            self.zxid + 1
        };
        if new_epoch || self.logs.is_empty() || self.random.one_in(40) {
            self.logs.push((self.zxid, Writer::file(b"ZKLG")));
        }
        let open: Vec<i64> = self.sessions.keys().copied().collect();
        let session = if open.len() < 2 {
            self.zxid
        } else {
            self.random.pick(&open)
        };
        let txn = if open.len() < 2 {
            self.sessions.insert(session, 4000);
            Writer::txn(session, self.zxid, -10).int(4000)
        } else if self.random.one_in(15) {
            self.close(session)
        } else if self.random.one_in(3) {
            self.multi(session)
        } else {
            let (kind, body) = self.operation(session);
            Writer::txn(session, self.zxid, kind).raw(&body.0)
        };
        let digest: u64 = self.nodes.iter().map(|(path, node)| node.digest(path)).sum();
        let (_, log) = self.logs.last_mut().unwrap();
        *log = std::mem::take(log).record(&txn.int(2).long(digest as i64));
        if self.random.one_in(10) {
            self.zxid += 1;
            *log = std::mem::take(log).record(&Writer::txn(session, self.zxid, -1).int(-101));
        }
    }

    fn close(&mut self, session: i64) -> Writer {
        self.sessions.remove(&session);
        let owned = self.nodes.iter().filter(|(_, node)| node.owner == session);
        let paths: Vec<String> = owned.map(|(path, _)| path.clone()).collect();
        paths.iter().for_each(|path| self.delete(path));
        let txn = Writer::txn(session, self.zxid, -11).int(paths.len() as i32);
        paths.iter().fold(txn, Writer::buffer)
    }

    fn multi(&mut self, session: i64) -> Writer {
        let before = self.nodes.clone();
        let mut operations: Vec<_> = (0..3).map(|_| self.operation(session)).collect();
        if self.random.one_in(4) {
            operations.push((-1, Writer::default().int(-101)));
            self.nodes = before;
        }
        let txn = Writer::txn(session, self.zxid, 14).int(operations.len() as i32);
        operations
            .iter()
            .fold(txn, |txn, (kind, body)| txn.int(*kind).buffer(&body.0))
    }

    /// Applies a valid operation. Returns its type and body.
    fn operation(&mut self, session: i64) -> (i32, Writer) {
        let mut path = String::new();
        loop {
            // "a-" sorts between "a" and its children.
            path += self.random.pick(&["/a", "/a-"]);
            let can_descend = self.nodes.get(&path).is_some_and(|node| node.session().is_none());
            if !can_descend || path.matches('/').count() == 3 || self.random.one_in(2) {
                break;
            }
        }
        let (zxid, data, body) = (
            self.zxid,
            self.random.bytes(2).to_vec(),
            Writer::default().buffer(&path),
        );
        let acl = node::world(self.random.below(32) as i32);
        if !self.acls.contains(&acl) {
            self.acls.push(acl.clone());
        }
        match self.nodes.get_mut(&path) {
            None => self.create(session, path, data, acl),
            Some(node) if node.children == 0 && !self.random.one_in(3) => {
                self.delete(&path);
                (self.random.pick(&[2, 20]), body)
            }
            Some(node) if self.random.one_in(2) => {
                (node.data, node.mzxid, node.mtime) = (Some(data.clone()), zxid, zxid);
                node.version += 1;
                (5, body.buffer(data).int(node.version))
            }
            Some(node) => {
                node.acl = Some(acl.clone());
                node.aversion += 1;
                (7, body.acl(&acl).int(node.aversion))
            }
        }
    }

    fn create(&mut self, session: i64, path: String, data: Vec<u8>, acl: Acl) -> (i32, Writer) {
        let zxid = self.zxid;
        let parent = self.nodes.get_mut(node::parent(&path).unwrap()).unwrap();
        (parent.created, parent.children, parent.pzxid) = (parent.created + 1, parent.children + 1, zxid);
        let body = Writer::default().buffer(&path).buffer(&data).acl(&acl);
        let kind = self.random.pick(&[1, 15, 19, 21]);
        let (owner, body) = match kind {
            19 => (node::CONTAINER, body.int(parent.created)),
            21 => (node::TTL | 7, body.int(parent.created).long(7)),
            _ if self.random.one_in(2) => (session, body.raw(&[1]).int(parent.created)),
            _ => (0, body.raw(&[0]).int(parent.created)),
        };
        let node = Node {
            data: Some(data),
            acl: Some(acl),
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: zxid,
            mtime: zxid,
            owner,
            ..Node::default()
        };
        self.nodes.insert(path, node);
        (kind, body)
    }

    fn delete(&mut self, path: &str) {
        self.nodes.remove(path);
        let parent = self.nodes.get_mut(node::parent(path).unwrap()).unwrap();
        (parent.children, parent.pzxid) = (parent.children - 1, self.zxid);
    }

    /// Like ZooKeeper, reads a node together with the names of its children, and skips those that disappear.
    fn write_subtree(&mut self, out: Writer, path: &str, acls: &[Acl], pace: u64) -> Writer {
        self.run(pace);
        let Some(node) = self.nodes.get(path) else {
            return out;
        };
        let out = out.node(path, node, acls);
        let children = self
            .nodes
            .keys()
            .filter(|child| node::parent(child) == Some(path));
        let children: Vec<String> = children.cloned().collect();
        children
            .iter()
            .fold(out, |out, child| self.write_subtree(out, child, acls, pace))
    }
}

#[test]
fn a_fuzzy_snapshot_and_the_logs_give_the_servers_tree() {
    for seed in 0..short_or_full(200, 1000) {
        let (mut server, dir) = (Server::new(seed), TempDir::new());
        server.run(40);
        let (name, pace) = (
            format!("snapshot.{:x}", server.zxid),
            server.random.pick(&[0, 1, 3, 20]),
        );
        server.run(pace);
        let acls = server.acls.clone();
        let snapshot = server.write_subtree(Writer::snapshot(&server.sessions, &acls), "/", &acls, pace);
        fs::write(
            dir.0.join(name),
            snapshot.buffer("/").seal().long(server.zxid).seal().0,
        )
        .unwrap();
        server.transaction();
        for (zxid, log) in server.logs {
            fs::write(dir.0.join(format!("log.{zxid:x}")), log.raw(&[0; 100]).0).unwrap();
        }

        let (state, summary) = recover(&dir.0).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(state, (server.nodes, server.sessions), "seed {seed}");
        assert_eq!(
            (summary.zxid, summary.matches_digest),
            (server.zxid, true),
            "seed {seed}"
        );
        assert_eq!(summary.warnings, [], "seed {seed}");
    }
}
