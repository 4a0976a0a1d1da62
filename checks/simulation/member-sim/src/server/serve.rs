//! The body of a simulated `quorate serve`. It makes the calls that the command makes once it has parsed its flags, and
//! has no front ends. Every decision is taken by the shipped [`Rejoin`] and [`Replica`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use quorate::recover::Recovery;
use quorate::rejoin::{Admission, Rejoin, RejoinError};
use quorate::{Config, Fatal, JoinError, Joined, Member, NodeId, StartError, Transport};
use quorate_base::Shrink;
use quorate_replica::{MemoryLimit, Options, Replica, files, ids, peer_url, recover};
use tokio::sync::Notify;

use crate::world::{Access, lock};

/// The data directory on every machine.
pub const DATA: &str = "/data";

/// The IDs of a cluster and of its member.
pub type Identity = (u64, NodeId);

/// The flags of a member.
#[derive(Clone, Debug)]
pub struct Flags {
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

/// Why a process has ended by itself.
#[derive(Clone, Debug)]
pub struct Exit {
    pub message: String,
    /// The command would add: start it with `--auto-rejoin`.
    pub suggests_rejoin: bool,
}

/// What a process shares with the scenario.
#[derive(Default)]
pub struct Shared {
    pub replica: Mutex<Option<Arc<Replica>>>,
    pub exit: Mutex<Option<Exit>>,
    /// The identities under which its node has started.
    pub started_as: Mutex<Vec<Identity>>,
    /// The identity whose data was rejected or lost while the node ran, and that other voters could replace.
    pub rejected_as: Mutex<Option<Identity>>,
    /// Requests a clean shutdown.
    pub stop: Notify,
}

fn exit(error: impl ToString, suggests_rejoin: bool) -> Exit {
    Exit {
        message: error.to_string(),
        suggests_rejoin,
    }
}

impl Flags {
    pub fn address(&self) -> &str {
        &self.members[&self.name]
    }

    fn config(&self, joined: Option<Joined>, transport: &Arc<dyn Transport>) -> Config {
        let id = |address: &str| ids::member_id(&[peer_url(address)], &self.token);
        let members = self
            .members
            .iter()
            .map(|(name, address)| (id(address), Member::new(name, address)));
        let members: BTreeMap<NodeId, Member> = members.collect();
        let cluster = ids::cluster_id(members.keys().copied());
        let mut config = Config::new(id(self.address()), cluster, &self.name, members, DATA);
        if let Some(joined) = joined {
            (config.id, config.cluster, config.members, config.join) =
                (joined.id, joined.cluster, joined.members, true);
        }
        (config.token, config.features) = (Some(self.token.clone()), self.features);
        config.transport = Some(transport.clone());
        config
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        options.memory_limit = Some(MemoryLimit::MIN);
        options.shrink = self.shrink;
        options.log_retention = self.has_short_log.then_some((4, 1 << 10));
        if let Some(access) = &self.witness {
            options.witness_store = Some(Arc::new(access.clone()));
            options.initial_witness = Some("bucket".into());
        }
        options
    }

    /// The policy, after `--recover-from` has been carried out.
    async fn policy(&self, config: &Config, transport: &Arc<dyn Transport>) -> Result<Rejoin, Exit> {
        let is_automatic = self.auto_rejoin || self.recover_from.is_some();
        let rejoin = if is_automatic {
            Rejoin::automatic()
        } else {
            Rejoin::manual()
        };
        let mut rejoin = rejoin
            .files(files::is_member_state)
            .recovery_advice(|name, cluster| {
                format!("restart the members with --recover-from {name}/{cluster:x} ")
            });
        let Some((name, cluster)) = &self.recover_from else {
            return Ok(rejoin);
        };
        let is_interrupted = quorate::recover::is_interrupted(Path::new(DATA));
        match quorate::owner(Path::new(DATA)).ok().flatten() {
            Some(owner) if owner.cluster != *cluster && !is_interrupted => {}
            Some(owner) if owner.name != *name => return Ok(rejoin.await_recovery(name, *cluster)),
            Some(_) => {
                let failed = |error| exit(format!("--recover-from: {error}"), false);
                if is_interrupted
                    || rejoin
                        .needs_recovery(config, transport.clone())
                        .await
                        .map_err(failed)?
                {
                    let recovery = Recovery::of(*cluster).keep_members(true);
                    recover::recover_with(Path::new(DATA), recovery).map_err(failed)?;
                    tracing::warn!("recovered the cluster from this member");
                }
            }
            None => {}
        }
        Ok(rejoin)
    }
}

/// Runs until the member is shut down or fails.
pub async fn serve(flags: Flags, transport: Arc<dyn Transport>, shared: &Shared) -> Result<(), Exit> {
    let mut configured = flags.config(None, &transport);
    configured.join = flags.joins;
    let mut rejoin = flags.policy(&configured, &transport).await?;
    let mut joined = first_admission(&flags, &configured, &mut rejoin, &transport).await?;
    loop {
        let config = flags.config(joined, &transport);
        let earlier = match run(config, flags.options(), &mut rejoin, &transport, shared).await? {
            Ended::Stopped => return Ok(()),
            Ended::Rejoins(earlier) => earlier,
        };
        joined = admit(&configured, &mut rejoin, &transport, earlier).await?;
    }
}

async fn first_admission(
    flags: &Flags,
    configured: &Config,
    rejoin: &mut Rejoin,
    transport: &Arc<dyn Transport>,
) -> Result<Option<Joined>, Exit> {
    if !rejoin.is_automatic() {
        let unreadable = |error: StartError| exit(error, true);
        if quorate::owner(Path::new(DATA)).map_err(unreadable)?.is_none() {
            if flags.joins {
                let (others, own) = (
                    Vec::from_iter(flags.members.values().cloned()),
                    [flags.address().to_owned()],
                );
                let joined = quorate::join_over(transport.clone(), &others, &own).await;
                return joined
                    .map(Some)
                    .map_err(|error| exit(&error, matches!(error, JoinError::Votes(_))));
            }
        } else if !quorate::awaits_founding(Path::new(DATA)).map_err(unreadable)? {
            return Ok(None);
        }
    }
    admit(configured, rejoin, transport, None).await
}

/// `earlier` is the failure of the last start in this process.
async fn admit(
    configured: &Config,
    rejoin: &mut Rejoin,
    transport: &Arc<dyn Transport>,
    earlier: Option<Exit>,
) -> Result<Option<Joined>, Exit> {
    match (rejoin.admit(configured, transport.clone()).await, earlier) {
        (Ok(Admission::Joined(joined)), _) => Ok(Some(joined)),
        (Ok(_), _) => Ok(None),
        (Err(error @ RejoinError::OtherHistory(_)), _) => Err(exit(error, false)),
        (Err(error), Some(earlier)) if !rejoin.is_automatic() => {
            tracing::warn!("{error}");
            Err(earlier)
        }
        (Err(error), _) => Err(exit(
            &error,
            matches!(error, RejoinError::Refused(_)) && !rejoin.is_automatic(),
        )),
    }
}

/// How one start has ended.
enum Ended {
    Stopped,
    /// The member may come back under another ID. Otherwise the process ends with this failure.
    Rejoins(Option<Exit>),
}

async fn run(
    config: Config,
    options: Options,
    rejoin: &mut Rejoin,
    transport: &Arc<dyn Transport>,
    shared: &Shared,
) -> Result<Ended, Exit> {
    let (replica, mut running) = match Replica::start(config, options).await {
        Ok(started) => started,
        Err(error) if rejoin.start_failed(&error) => {
            return Ok(Ended::Rejoins(Some(exit(error, !rejoin.is_automatic()))));
        }
        Err(error) => return Err(exit(error, false)),
    };
    let (node, mut had_leader) = (replica.node().clone(), false);
    lock(&shared.started_as).push((node.status().cluster, replica.common().id()));
    quorate_env::spawn(super::doctor::answer_peers(replica.clone()));
    *lock(&shared.replica) = Some(replica);
    let ended = tokio::select! {
        biased;
        ended = running.ended(std::future::pending()) => Err(ended),
        () = shared.stop.notified() => Ok(Ended::Stopped),
        () = rejoin.watch(&node, transport.clone(), &mut had_leader) => Ok(Ended::Rejoins(None)),
    };
    lock(&shared.replica).take();
    let fatal = match ended {
        Ok(ended) => {
            node.shutdown().await;
            return running
                .join()
                .await
                .map(|()| ended)
                .map_err(|fatal| exit(fatal, false));
        }
        Err(Ok(())) => return Ok(Ended::Stopped),
        Err(Err(fatal)) => fatal,
    };
    let status = node.status();
    let is_rejected = matches!(fatal, Fatal::Refused(_)) && status.membership.voters.len() > 1;
    *lock(&shared.rejected_as) = is_rejected.then_some((status.cluster, status.id));
    let has_no_conflict = node.repair_status().history.conflicts.is_empty();
    let failure = exit(&fatal, is_rejected && has_no_conflict && !rejoin.is_automatic());
    if rejoin.ended(&fatal, status, had_leader) {
        Ok(Ended::Rejoins(Some(failure)))
    } else {
        Err(failure)
    }
}
