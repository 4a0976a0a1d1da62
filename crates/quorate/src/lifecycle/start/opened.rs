//! Opens the data on a node's disk: identity, log and state machine, and checks that they fit together.
//! Threads and sockets follow in `start`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::disk::is_full;
use quorate_base::{Disk, Index, NodeId, Shrink, StateMachine};
use quorate_dir::former_witness::{self, FormerWitness};
use quorate_dir::identity::{Claim, Identity};
use quorate_dir::inspect::inspect;
use quorate_dir::kind::Kind;
use quorate_dir::log::{open_log_with, unusable};
use quorate_dir::{StartError, random, refused};
use quorate_node::event::MachineOp;
use quorate_node::handshake::{NodeInfo, Served};
use quorate_node::known_peers::KnownPeers;
use quorate_node::repair::RepairSetup;
use quorate_node::{Boot, MEMBERSHIP_LEVEL, Node, NodeConfig};
use quorate_wal::Wal;

use crate::config::tuning::{Tuning, node_config};
use crate::config::{Config, nanos};
use crate::host::peer::Myself;
use crate::membership::Member;

/// The opened data of a node.
pub(crate) struct Opened<S> {
    pub wal: Wal,
    pub node: Node,
    pub machine: S,
    /// The state machine's first operations.
    pub first: Vec<MachineOp>,
    pub myself: Myself,
    pub known_peers: KnownPeers,
    /// The members' addresses from other sources than the log.
    pub known_addresses: BTreeMap<NodeId, Vec<String>>,
    pub former_witnesses: Vec<FormerWitness>,
}

/// The node's own files, before its state machine is opened.
pub(crate) struct Stored {
    kind: Kind,
    identity: Identity,
    known_peers: KnownPeers,
    wal: Wal,
    log: Boot,
    seed: u64,
    nonce: u64,
}

impl Stored {
    pub(crate) fn has_other_voter(&self, me: NodeId) -> bool {
        self.log.has_other_voter(me)
    }

    pub(crate) fn enable_repair(&mut self, setup: RepairSetup) {
        self.log.enable_repair(setup);
    }
}

/// Opens the node's own files, and sets cluster and id in `config` to those of the directory. `listens` says
/// whether other members can connect over TCP.
pub(crate) fn open_stored(
    config: &mut Config,
    disk: &Arc<dyn Disk>,
    kind: Kind,
    listens: bool,
    shrink: Shrink,
) -> Result<Stored, StartError> {
    let dir = config.data_dir.clone();
    let drawn = || StartError::io("generate a random number");
    let asked = (config.cluster, config.id);
    let mut identity = claim_directory(config, &**disk, kind, listens)?;
    list_under_own_id(config);
    let known_peers =
        KnownPeers::load(&**disk, config.cluster, config.id).map_err(|source| StartError::Roster {
            dir: dir.clone(),
            source,
        })?;
    let (seed, nonce) = (random().map_err(drawn())?, random().map_err(drawn())?);
    let (wal, log) = open_log_with(&mut identity, disk, &dir, shrink)?;
    if kind == Kind::OneGroup
        && let Some((group, _)) = wal.groups().next()
    {
        let why = format!("it has records of group {group}, and only `start_groups` opens such a log");
        return Err(StartError::Boot { dir, why });
    }
    if log.is_fresh() && !identity.joins() && asked != (config.cluster, config.id) {
        return Err(StartError::Boot {
            dir,
            why: "it is empty, and this member was first started with a different initial member list: \
                 start it with that list. If that list was wrong and no member has data yet, empty the \
                 data directories of all initial members. If the others have data, add this one as a new \
                 member"
                .into(),
        });
    }
    Ok(Stored {
        kind,
        identity,
        known_peers,
        wal,
        log,
        seed,
        nonce,
    })
}

/// Checks the state machine against the log, and records this start.
pub(crate) fn open_node<S: StateMachine>(
    config: &Config,
    tuning: Tuning,
    disk: &Arc<dyn Disk>,
    stored: Stored,
    machine: S,
) -> Result<Opened<S>, StartError> {
    let Stored {
        kind,
        mut identity,
        mut known_peers,
        wal,
        log,
        seed,
        nonce,
    } = stored;
    let dir = config.data_dir.clone();
    let refounds = log.is_fresh() && !identity.joins();
    let node = node_config(config, tuning, NodeConfig::new(config.id, nonce, seed));
    let initial = (!identity.joins()).then(|| founding(config));
    let (mut node, first) = log
        .finish(node, initial, machine.applied(), machine.durable())
        .map_err(unusable(&dir))?;
    node.enable_history(quorate_dir::history::load(&**disk, &dir, &identity));
    node.set_finalize_after(tuning.finalize_after.map(nanos));
    if refounds {
        // If the node was started before, its log was empty. So the present configuration counts.
        identity
            .found_with(&**disk, &addresses(config))
            .map_err(StartError::io(format!(
                "write the identity file in {}",
                dir.display()
            )))?;
    }
    let served = Served::new(node.raft().last().index > Index::ZERO);
    known_peers.begin(identity.founding(), served.clone(), node.raft().config());
    warn_about_unknown_members(config, &identity, &node);
    match refused::reserve(&**disk) {
        // A full disk must not prevent the start.
        Err(error) if is_full(&error) => {
            tracing::warn!(
                "the disk is full: if the cluster rejects this node, the rejection cannot be recorded"
            )
        }
        reserved => reserved.map_err(StartError::io(format!("write refused.new in {}", dir.display())))?,
    }
    // This comes last, so that failed starts do not count. Peers remember only a limited number of starts.
    identity
        .begin(&**disk, nonce)
        .map_err(StartError::io(format!("record this start in {}", dir.display())))?;
    Ok(Opened {
        wal,
        myself: own_greeting(config, kind, &identity, &node, served),
        known_addresses: known_addresses(config, &identity, &node),
        former_witnesses: identity.recovered().map_or_else(Vec::new, |_| {
            former_witness::pending(&**disk, node.raft().config())
        }),
        node,
        machine,
        first,
        known_peers,
    })
}

/// Reads the directory's identity, or claims the directory for this node.
fn claim_directory(
    config: &mut Config,
    disk: &dyn Disk,
    kind: Kind,
    listens: bool,
) -> Result<Identity, StartError> {
    let dir = &config.data_dir;
    let known = inspect(disk, dir, &[])?.into_identity(dir)?;
    let is_new = known.is_none();
    if known.is_none_or(|known| !known.founded())
        && let Some(problem) = config
            .founding_problem()
            .or_else(|| config.connection_problem(listens))
    {
        return Err(StartError::Config(problem));
    }
    kind.claim(disk, dir, is_new)?;
    let claim = Claim {
        cluster: config.cluster,
        member: config.id,
        name: &config.name,
        token: config.token.as_deref(),
        joins: config.join,
    };
    let mut identity = Identity::open_or_create(disk, dir, &claim, &mut random)?;
    if !identity.founded() {
        identity.set_members(&addresses(config));
    }
    (config.cluster, config.id) = (identity.cluster(), identity.member());
    Ok(identity)
}

/// Lists this member under its own id. Ids may be computed from addresses, as `quorate serve` does. After a
/// move the configuration then lists this member under a new id, perhaps under that of another member which
/// had the address before. In that case the two swap their ids here.
fn list_under_own_id(config: &mut Config) {
    let (members, own) = (&mut config.members, config.id);
    let is_own = |member: &Member| !member.name.is_empty() && member.name == config.name;
    // A member that joins has no name in the cluster yet, and its id is right.
    if members
        .get(&own)
        .is_some_and(|member| member.name.is_empty() || is_own(member))
    {
        return;
    }
    let Some(listed) = members
        .iter()
        .find(|(_, member)| is_own(member))
        .map(|(id, _)| *id)
    else {
        return;
    };
    let moved = members.remove(&listed).expect("it was found");
    if let Some(other) = members.insert(own, moved) {
        members.insert(listed, other);
    }
}

pub(crate) fn addresses(config: &Config) -> BTreeMap<NodeId, Vec<String>> {
    let members = config.members.iter();
    members
        .map(|(id, member)| (*id, member.addresses.clone()))
        .collect()
}

/// Warns if the configuration names members that the cluster never had. The node starts all the same. A
/// program may name a member before it is added. And if the unknown nodes have founded a cluster of their
/// own, they learn that from this node, which refuses them. With a token there is no warning: then, as in
/// etcd, the list only serves to found the cluster and may be out of date.
fn warn_about_unknown_members(config: &Config, identity: &Identity, node: &Node) {
    let (known, now) = (identity.members(), node.raft().config());
    let is_unknown =
        |id: &&NodeId| !known.contains_key(id) && !now.is_member(**id) && !now.removed.contains(id);
    let unknown: Vec<String> = config
        .members
        .keys()
        .filter(is_unknown)
        .map(|id| format!("{:x}", id.0))
        .collect();
    if !unknown.is_empty() && identity.token().is_none() {
        tracing::warn!(
            strangers = unknown.join(" "),
            "ignoring configured members that are not in the cluster: the initial member list only \
             bootstraps a cluster and never changes it. Add them with `change_membership` and let them \
             `join` with empty data directories"
        );
    }
}

/// The first configuration of a new cluster.
pub(crate) fn founding(config: &Config) -> quorate_raft::Membership {
    let mut founding = quorate_raft::Membership::of(config.members.keys().copied());
    // Below this level the log has no descriptions of members.
    if config.features >= MEMBERSHIP_LEVEL {
        let members = config.members.iter();
        founding.about = members.map(|(id, member)| (*id, member.encode())).collect();
    }
    founding
}

/// The members' addresses from other sources than the log. This start's configuration overrides that of the
/// first start: in a cluster without descriptions, that is how a member gets another address. It may also
/// name nodes that are no members, and these are left out.
fn known_addresses(config: &Config, identity: &Identity, node: &Node) -> BTreeMap<NodeId, Vec<String>> {
    let mut known = identity.members();
    for (id, member) in &config.members {
        if known.contains_key(id) || node.raft().config().is_member(*id) {
            known.insert(*id, member.addresses.clone());
        }
    }
    known
}

/// The node's part of every greeting.
fn own_greeting(config: &Config, kind: Kind, identity: &Identity, node: &Node, served: Served) -> Myself {
    let raft = node.raft();
    let logged = raft.config().about.get(&config.id);
    let logged = logged.map(|about| Member::decode(config.id, about).addresses);
    let configured = config
        .members
        .get(&config.id)
        .map(|member| member.addresses.clone());
    let recorded = identity.members().remove(&config.id);
    // The greeting names every known address, since a member may move before or after the log has the new
    // one. Peers try them in order.
    let mut addresses: Vec<String> = Vec::new();
    for address in [logged, configured, recorded].into_iter().flatten().flatten() {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let election = u32::try_from(config.election.as_millis()).unwrap_or(u32::MAX);
    Myself {
        kind,
        id: config.id,
        cluster: config.cluster,
        features: config.features,
        boot: identity.boot(),
        info: NodeInfo {
            incarnation: identity.incarnation(),
            nonces: identity.nonces().to_vec(),
            term: raft.term(),
            last: raft.last().index,
            leases: config.leases.then_some(election),
            founding: identity.founding(),
            served,
            addresses,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_has_moved_is_listed_under_its_own_id() {
        let listed = |members: &[(u64, &str)]| {
            let members = members.iter().map(|(id, name)| {
                let member = Member {
                    name: (*name).to_owned(),
                    ..Member::default()
                };
                (NodeId(*id), member)
            });
            let mut config = Config::new(NodeId(1), 7, "a", members.collect::<BTreeMap<_, _>>(), "");
            list_under_own_id(&mut config);
            let names = config.members.into_iter().map(|(id, member)| (id.0, member.name));
            names.collect::<Vec<_>>()
        };
        let expect = |members: &[(u64, &str)]| -> Vec<(u64, String)> {
            members
                .iter()
                .map(|(id, name)| (*id, (*name).to_owned()))
                .collect()
        };
        for (given, expected) in [
            (&[(1, "a"), (2, "b")][..], &[(1, "a"), (2, "b")][..]),
            (&[(2, "b"), (9, "a")], &[(1, "a"), (2, "b")]),
            (&[(1, "b"), (2, "a")], &[(1, "a"), (2, "b")]),
            (&[(1, ""), (2, "a")], &[(1, ""), (2, "a")]),
        ] {
            assert_eq!(listed(given), expect(expected), "{given:?}");
        }
    }
}
