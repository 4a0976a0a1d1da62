//! A simulated server: a [`Replica`] without front ends, under the shipped inspection of its directory and the
//! shipped supervisor.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use quorate::rejoin::{Advisor, Exit, Rejoin, Service};
use quorate::{Config, Fatal, Handle, Joined, Member, NodeId, StartError, Transport};
use quorate_backup::member_policy;
use quorate_base::Shrink;
use quorate_dir::layout::Program;
use quorate_dir::layout::guard::try_guard_against_etcd;
use quorate_dir::server::{self, DataDir};
use quorate_member::{KvMachine, MemoryLimit, Options, Replica, Running, ids, peer_url};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::world::{Access, Bucket, lock};

/// The data directory on every machine.
pub const DATA: &str = "/data";

/// The applied entries that a short log keeps.
pub const SHORT_LOG: u64 = 4;

/// The IDs of a cluster and of its member.
pub type Identity = (u64, NodeId);

/// The flags of a member.
#[derive(Clone, Debug)]
pub struct Flags {
    /// The name under which it runs. Only scripts change this, since the faults expect the flat layout.
    pub program: Program,
    pub name: String,
    /// The names and peer addresses of `--initial-cluster`.
    pub members: BTreeMap<String, String>,
    pub token: String,
    pub joins: bool,
    pub auto_rejoin: bool,
    pub recover_from: Option<(String, u64)>,
    /// The feature level of its release.
    pub features: u32,
    /// It keeps so few entries that a lagging member needs a snapshot.
    pub has_short_log: bool,
    /// Lowers its caches, buffers and thresholds.
    pub shrink: Shrink,
    /// The number of members that found the cluster.
    pub voters: usize,
    /// The store of `--initial-witness`.
    pub witness: Option<Access>,
}

impl Default for Flags {
    fn default() -> Flags {
        Flags {
            program: Program::Quorate,
            name: String::new(),
            members: BTreeMap::new(),
            token: "token".into(),
            joins: false,
            auto_rejoin: false,
            recover_from: None,
            features: super::CURRENT_LEVEL,
            has_short_log: false,
            shrink: Shrink::default(),
            voters: super::cluster::VOTERS,
            witness: None,
        }
    }
}

/// What a process shares with the scenario.
#[derive(Default)]
pub struct Shared {
    pub replica: Mutex<Option<Arc<Replica>>>,
    pub advisor: Mutex<Advisor>,
    /// The identities under which its node has started.
    pub started_as: Mutex<Vec<Identity>>,
    /// The identity whose data was rejected or lost while the node ran, and that other voters could replace.
    pub rejected_as: Mutex<Option<Identity>>,
    /// When its node first ran.
    pub running_since: OnceLock<Instant>,
    /// Requests a clean shutdown.
    pub stop: Notify,
}

impl Flags {
    pub fn address(&self) -> &str {
        &self.members[&self.name]
    }

    fn config(&self, node_dir: &Path, transport: &Arc<dyn Transport>) -> Config {
        let id = |address: &str| ids::member_id(&[peer_url(address)], &self.token);
        let members = self
            .members
            .iter()
            .map(|(name, address)| (id(address), Member::new(name, address)));
        let members: BTreeMap<NodeId, Member> = members.collect();
        let cluster = ids::cluster_id(members.keys().copied());
        let mut config = Config::new(id(self.address()), cluster, &self.name, members, node_dir);
        (config.token, config.features) = (Some(self.token.clone()), self.features);
        config.transport = Some(transport.clone());
        config
    }

    /// What `quorate serve` does with the directory before the supervisor. Returns the directory of the node's files.
    fn prepare(&self) -> Result<PathBuf, StartError> {
        let flags = server::Flags {
            program: self.program,
            joins: self.joins,
            rejoins: self.auto_rejoin || self.recover_from.is_some(),
            ..server::Flags::default()
        };
        let prepared = DataDir::resume(Path::new(DATA), flags).and_then(|dir| dir.prepare(|| Ok(())));
        prepared.map(|it| it.node_dir).map_err(|error| match error {
            quorate_dir::DirError::Node(error) => error,
            error => StartError::Config(error.to_string()),
        })
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        options.memory_limit = Some(MemoryLimit::MIN);
        options.shrink = self.shrink;
        options.log_retention = self.has_short_log.then_some((SHORT_LOG, 1 << 10));
        if let Some(access) = &self.witness {
            options.witness_store = Some(Arc::new(access.clone()));
            options.initial_witness = Some(Bucket::RECORD.into());
        }
        options
    }

    fn policy(&self) -> Rejoin {
        let policy = member_policy(if self.auto_rejoin {
            Rejoin::automatic()
        } else {
            Rejoin::manual()
        });
        match &self.recover_from {
            Some((name, cluster)) => policy.await_recovery(name, *cluster),
            None => policy,
        }
    }
}

/// Runs until the member is shut down or fails.
pub async fn serve(flags: Flags, transport: Arc<dyn Transport>, shared: &Shared) -> Result<(), Box<Exit>> {
    let policy = flags.policy();
    *lock(&shared.advisor) = policy.advisor();
    policy
        .supervise(
            Server {
                flags,
                transport,
                shared,
                node_dir: None,
                node: None,
            },
            shared.stop.notified(),
        )
        .await
}

struct Server<'a> {
    flags: Flags,
    transport: Arc<dyn Transport>,
    shared: &'a Shared,
    /// Known once the process has prepared its directory.
    node_dir: Option<PathBuf>,
    node: Option<(Handle<KvMachine>, Running)>,
}

impl Server<'_> {
    fn take_node(&mut self) -> (Handle<KvMachine>, Running) {
        lock(&self.shared.replica).take();
        self.node.take().expect("the node has started")
    }
}

impl Service for Server<'_> {
    type Machine = KvMachine;

    fn config(&mut self) -> Result<Config, StartError> {
        let node_dir = match &self.node_dir {
            Some(known) => known,
            None => self.node_dir.insert(self.flags.prepare()?),
        };
        let mut config = self.flags.config(node_dir, &self.transport);
        config.join = self.flags.joins;
        Ok(config)
    }

    async fn transport(&mut self, _: bool) -> Result<Arc<dyn Transport>, StartError> {
        Ok(self.transport.clone())
    }

    async fn start(&mut self, joined: Option<Joined>) -> Result<Handle<KvMachine>, StartError> {
        let node_dir = self.node_dir.as_ref().expect("`config` comes first");
        let mut config = self.flags.config(node_dir, &self.transport);
        config.admit(joined);
        let (replica, running) = Replica::start(config, self.flags.options()).await?;
        try_guard_against_etcd(Path::new(DATA));
        let (node, _) = self.node.insert((replica.node().clone(), running));
        lock(&self.shared.started_as).push((node.status().cluster, replica.common().id()));
        self.shared.running_since.get_or_init(Instant::now);
        quorate_env::spawn(super::doctor::answer_peers(replica.clone()));
        *lock(&self.shared.replica) = Some(replica);
        Ok(node.clone())
    }

    async fn ended(&mut self) -> Result<(), Fatal> {
        let (_, running) = self.node.as_mut().expect("the node has started");
        let ended = running.ended(std::future::pending()).await;
        let status = self.take_node().0.status();
        let is_rejected = matches!(ended, Err(Fatal::Refused(_))) && status.membership.voters.len() > 1;
        *lock(&self.shared.rejected_as) = is_rejected.then_some((status.cluster, status.id));
        ended
    }

    async fn shutdown(&mut self) -> Result<(), Fatal> {
        let (node, running) = self.take_node();
        node.shutdown().await;
        running.join().await
    }
}
