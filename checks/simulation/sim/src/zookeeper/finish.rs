//! What must hold once the cluster is healed: every client can write and read, pings keep its
//! session, the sessions of silent clients expire, and every member is left with the model's tree.

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_kv::zookeeper::{Limit, Tree};

use super::client::{Client, TIMEOUTS_MS};
use super::{Stage, Workload, tree};
use crate::failure::Failure;
use crate::params::{MS, SEC};
use crate::world::World;

impl World {
    fn workload(&self) -> &Workload {
        self.zookeeper.as_ref().expect("the run has this workload")
    }

    fn enter(&mut self, stage: Stage) {
        self.zookeeper.as_mut().expect("the run has this workload").stage = stage;
    }

    fn zookeeper_clients(&self) -> impl Iterator<Item = &Client> {
        self.workload().clients.iter().flatten()
    }

    /// The clients' connections, if each is intact, leads to a member, and has completed its last requests.
    fn proven_connections(&self) -> Option<Vec<u64>> {
        let proven = self.zookeeper_clients().map(|client| {
            let connection = client.link.as_ref().filter(|_| client.has_proof())?.connection;
            let wire = &self.workload().wires[connection as usize];
            (wire.is_intact() && self.checker.commits().config().is_member(wire.node)).then_some(connection)
        });
        proven.collect()
    }

    pub(crate) fn conclude_zookeeper(&mut self) -> Result<(), Failure> {
        if self.zookeeper.is_none() {
            return Ok(());
        }
        let timeout = u64::from(*TIMEOUTS_MS.iter().max().expect("there are some")) * MS;
        self.enter(Stage::Proving);
        self.until(60 * SEC, "progress of all ZooKeeper clients", |world| {
            world.proven_connections().is_some()
        })?;
        let sessions =
            |world: &World| Vec::from_iter(world.zookeeper_clients().map(|client| client.session.clone()));
        let (before, end) = (sessions(self), self.now + timeout + 3 * SEC);
        while self.step(end)? {}
        // A leader's clock that is much too fast ends sessions early.
        if self.params.clock_error <= 100_000 && sessions(self) != before {
            return Err(Failure::Liveness(
                "a ZooKeeper client loses its session in a healthy cluster".into(),
            ));
        }
        self.enter(Stage::Silent);
        self.until(
            2 * timeout + 10 * SEC,
            "expiry of silent ZooKeeper sessions",
            |world| world.checker.machines.zookeeper.sessions.is_empty(),
        )
    }

    /// A member that has applied everything has the model's tree, and so no ephemeral nodes.
    pub(crate) fn judge_tree(&self, id: NodeId) -> Result<(), Failure> {
        if self.zookeeper.is_none() {
            return Ok(());
        }
        let tree = self.hosts[&id].process.as_ref().expect("converged").kv.tree();
        let model = self.checker.machines.zookeeper.tree(i64::MAX);
        for (path, node) in model.0.iter().filter(|(path, _)| *path != "/zookeeper") {
            if !matches(tree, model, path, node) {
                return Err(Failure::Correctness(format!(
                    "S14: n{id} does not have {node:?} at {path:?}"
                )));
            }
        }
        Ok(())
    }
}

fn matches(tree: Tree<'_>, model: &tree::Tree, path: &Bytes, expected: &tree::Node) -> bool {
    let Ok(Some(node)) = tree.node(path) else {
        return false;
    };
    let children = tree.children(path, &node, &mut { Limit::NONE });
    node.stat() == expected.stat
        && tree.data(path, &node) == Ok(Some(expected.data.clone()))
        && children.is_ok_and(|children| children == model.children(path))
}
