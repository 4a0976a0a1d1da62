//! A simulated machine. Its disk stays, and processes run on it one after the other. A process has a node, a
//! log, a store, and queues, which threads serve in production. This file starts processes and carries out
//! disk work. [`world`](crate::world) decides when things happen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, Job, LogId, NodeId, SnapshotReader, StateMachine};
use quorate_kv::Kv;
use quorate_node::event::{Event, StreamId};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::known_peers::KnownPeers;
use quorate_node::session::SessionTable;
use quorate_node::staging;
use quorate_node::stored::checkpoint_mark;
use quorate_node::{Boot, Node, NodeConfig, Staging};
use quorate_raft::{Limits, Membership, Priority, WriteId};
use quorate_wal::{OpenError, Options, Wal};

use crate::backups::BackupProcess;
use crate::checker::log::Recovered;
use crate::clock::Clock;
use crate::disk::SimDisk;
use crate::effects::{DiskWork, LogRead, MachineWork};
use crate::fanout::Fanout;
use crate::identity::Identity;
use crate::leases::LeaseDriver;
use crate::log_repair::LogRepair;
use crate::params::{MS, Params};
use crate::rng::mix;
use crate::sessions;
use crate::trace::Nanos;
use crate::turn::{is_disk_error, is_full};
use crate::zookeeper;

/// The cluster that all members belong to.
pub const CLUSTER: u64 = 7;

/// A machine.
pub struct Host {
    /// Its number. It is also the id of the member that runs here, unless this machine is an impostor.
    pub id: NodeId,
    /// The member that it claims to be.
    pub member: NodeId,
    /// It runs on other data than the member's latest, and every peer must notice that.
    pub impostor: bool,
    /// It was there when the cluster was founded. Other machines join.
    pub founder: bool,
    /// The members that it was told to join through. They are stored beside its identity.
    pub join_contacts: BTreeSet<NodeId>,
    /// Whether it should lead rather than others.
    pub priority: Priority,
    /// Its feature level.
    pub features: u32,
    /// Its process has ended for good.
    pub expelled: bool,
    /// Its disk has lost or changed data, or may have.
    pub rotten: bool,
    /// The planned fault that did so, until it is known whether the damage is noticed.
    pub rotted_by: Option<usize>,
    /// The damage is in its store, not in its log.
    pub in_store: bool,
    /// The last index that its store had reported as durable.
    pub stored: Index,
    /// The last entry of the last snapshot that it has restored.
    pub installed: Index,
    /// Its disk is damaged, so it does not start.
    pub broken: bool,
    /// It will be destroyed.
    pub doomed: bool,
    /// Its disk.
    pub disk: SimDisk,
    /// Counts processes. Events for earlier ones are ignored.
    pub run: u64,
    /// The process, if one runs.
    pub process: Option<Process>,
    /// Its clock.
    pub clock: Clock,
    /// Disk operations take this many times as long as usual.
    pub slowness: u64,
    /// When `slowness` ends, unless something else slows the disk down.
    pub slow_until: Nanos,
    /// Its disk is full until then.
    pub full_until: Nanos,
    /// The process is paused until then.
    pub paused_until: Nanos,
    /// No operation of its disk returns before then.
    pub stalled_until: Nanos,
    /// The machine has no power, so connections to it time out.
    pub unpowered: bool,
    /// The planned fault for the next start: power fails in one of its disk operations.
    pub trap: Option<usize>,
    /// The planned fault that its disk will show.
    pub armed: Option<usize>,
}

/// A running process.
pub struct Process {
    /// Its identity.
    pub identity: Identity,
    /// What it has seen of its peers' data directories.
    pub known_peers: KnownPeers,
    /// `known_peers` will be saved soon.
    pub peers_save_due: bool,
    /// The peers that it connects to: the members that it knows, and those that it was told to join through.
    pub contacts: BTreeSet<NodeId>,
    /// The peers that have connected to it.
    pub inbound: BTreeSet<NodeId>,
    /// When it started, on its own clock.
    pub started: Nanos,
    /// The node.
    pub node: Node,
    /// The node has effects that nobody has taken.
    pub undrained: bool,
    /// The log.
    pub wal: Wal,
    /// The repair of the log.
    pub log_repair: LogRepair,
    /// The store.
    pub kv: Kv,
    /// The queue of the disk thread.
    pub disk_queue: VecDeque<DiskWork>,
    /// The disk thread is working.
    pub disk_busy: bool,
    /// Writes that the disk has not reported as durable, and when the disk got them.
    pub outstanding: VecDeque<(WriteId, Nanos)>,
    /// It was the leader when its disk stalled.
    pub led_in_stall: bool,
    /// This leader's disk has not finished a write whose entries are durable on others, and since when that
    /// is known.
    pub overtaken: Option<(WriteId, Nanos)>,
    /// The queue of the state machine.
    pub machine_queue: VecDeque<MachineWork>,
    /// The state machine will serve its queue.
    pub machine_due: bool,
    /// The state machine does no work before this time.
    pub machine_stalled_until: Nanos,
    /// The flusher's work.
    pub job: Option<Job>,
    /// It has known a leader, perhaps itself, since it started.
    pub has_been_led: bool,
    /// A snapshot is being received.
    pub installing: bool,
    /// Reads of the log that the node has no answer to yet.
    pub cold_reads: BTreeSet<u64>,
    /// The write that truncates the end of the log, until it is durable.
    pub truncating: Option<WriteId>,
    /// The write that drops the beginning of the log, until it is durable.
    pub compacting: Option<WriteId>,
    /// The views of outgoing snapshots.
    pub views: BTreeMap<StreamId, Box<dyn SnapshotReader>>,
    /// The watchers and their events.
    pub fanout: Fanout,
    /// What a leading node does about leases.
    pub lease_driver: LeaseDriver,
    /// The client sessions and their last commands, as in the store.
    pub sessions: SessionTable,
    /// When the node will next be woken.
    pub wake_at: Option<Nanos>,
    /// The last durable index that the node knows of.
    pub reported_durable: u64,
    /// The room for the log that the node knows of.
    pub reported_space: quorate_node::Space,
    /// A read has found damage in the store, so the next job must end the process.
    pub met_damage: bool,
    /// The current job is the one that must end the process.
    pub last_job: bool,
    /// Present if the cluster keeps a backup.
    pub(crate) backup: Option<BackupProcess>,
    /// Present if the cluster has ZooKeeper clients.
    pub(crate) zookeeper: Option<Box<zookeeper::Member>>,
    /// The staging file of an incoming snapshot.
    pub staging: Staging,
    mounted: Arc<dyn Disk>,
}

/// Why a process did not start.
pub enum StartFailure {
    /// Power failed, or the disk is full. The start is tried again.
    Disk(String),
    /// The process refused its data. Either the data is wrong, or the refusal is.
    Refused(String),
}

impl Host {
    /// A machine of a founder, with a perfect clock.
    pub fn new(id: NodeId, disk: SimDisk) -> Host {
        Host {
            id,
            member: id,
            impostor: false,
            founder: true,
            join_contacts: BTreeSet::new(),
            priority: Priority::Normal,
            features: FEATURE_LEVEL,
            expelled: false,
            rotten: false,
            rotted_by: None,
            in_store: false,
            stored: Index::ZERO,
            installed: Index::ZERO,
            broken: false,
            doomed: false,
            disk,
            run: 0,
            process: None,
            clock: Clock::default(),
            slowness: 1,
            slow_until: 0,
            full_until: 0,
            paused_until: 0,
            stalled_until: 0,
            unpowered: false,
            trap: None,
            armed: None,
        }
    }

    /// Whether its log may differ from what was written.
    pub fn has_log_in_doubt(&self) -> bool {
        self.rotten && !self.in_store
    }

    /// The machine's clock at this moment.
    pub fn local(&self, now: Nanos) -> Nanos {
        self.clock.local(now)
    }

    /// The first moment at which the machine's clock shows `local`.
    pub fn global(&self, local: Nanos) -> Nanos {
        self.clock.global(local)
    }

    /// Starts a process with the data on the disk. Returns it together with the records of its log.
    pub fn boot(&self, params: &Params, founding: Option<Membership>) -> Result<Booted, StartFailure> {
        let disk = self.disk.mount();
        let nonce = mix(params.seed ^ mix(self.id.0 << 32 | self.run));
        let mut identity =
            Identity::begin(&*disk, CLUSTER, nonce).map_err(|error| self.start_failure(error))?;
        let known_peers =
            KnownPeers::load(&*disk, CLUSTER, self.member).map_err(|error| self.start_failure(error))?;
        let kv = Kv::open(disk.clone(), kv_options(params)).map_err(|error| self.start_failure(error))?;
        let mut boot = Boot::new();
        let mut found = Recovered::default();
        let mut wrong = None;
        let wal = Wal::open_repairing(
            disk.clone(),
            wal_options(params, self.member),
            checkpoint_mark,
            &mut |record| {
                wrong = wrong.take().or(found.record(&record).err());
                boot.record(record);
            },
        );
        let wal = match wal {
            Ok(wal) => wal,
            Err(OpenError::Disk(error)) => return Err(self.start_failure(error)),
            Err(error) => return Err(StartFailure::Refused(error.to_string())),
        };
        if let Some(violation) = wrong {
            return Err(StartFailure::Refused(violation.to_string()));
        }
        let config = self.node_config(params, nonce);
        let (mut node, first) = boot
            .finish(config, founding, kv.applied(), kv.durable())
            .map_err(|error| StartFailure::Refused(error.to_string()))?;
        node.set_conflict_key(quorate_kv::Command::conflict_key);
        node.set_finalize_after(Some(params.election));
        identity.start = (node.raft().term(), node.raft().last().index);
        let contacts = node.raft().config().members();
        let reported_durable = kv.durable().0;
        let sessions = sessions::load(&kv).map_err(|error| self.start_failure(error))?;
        let fanout = Fanout::new(&kv, params.hub.clone());
        let process = Process {
            undrained: false,
            identity,
            known_peers,
            peers_save_due: false,
            contacts,
            inbound: BTreeSet::new(),
            started: 0,
            node,
            wal,
            log_repair: LogRepair::default(),
            kv,
            disk_queue: VecDeque::new(),
            disk_busy: false,
            outstanding: VecDeque::new(),
            led_in_stall: false,
            overtaken: None,
            machine_queue: first.into_iter().map(MachineWork::Op).collect(),
            machine_due: false,
            machine_stalled_until: 0,
            job: None,
            has_been_led: false,
            installing: false,
            cold_reads: BTreeSet::new(),
            truncating: None,
            compacting: None,
            views: BTreeMap::new(),
            fanout,
            lease_driver: LeaseDriver::default(),
            sessions,
            wake_at: None,
            reported_durable,
            reported_space: quorate_node::Space::Ok,
            met_damage: false,
            last_job: false,
            backup: None,
            zookeeper: None,
            staging: Staging::new(disk.clone()),
            mounted: disk,
        };
        Ok(Booted { process, found })
    }

    fn node_config(&self, params: &Params, nonce: u64) -> NodeConfig {
        let (usual, shrink) = (NodeConfig::new(self.member, nonce, nonce), params.shrink);
        NodeConfig {
            heartbeat: params.heartbeat,
            election: params.election,
            priority: self.priority,
            leases: params.leases,
            features: self.features,
            limits: Limits {
                max_append_bytes: params.max_append_bytes,
                max_inflight: params.max_inflight,
                max_inflight_bytes: params.max_append_bytes * params.max_inflight as u64,
                max_uncommitted_bytes: params.max_uncommitted,
            },
            cache_bytes: params.tail_bytes,
            apply_bytes: params.max_append_bytes as usize * 4,
            frame_bytes: params.max_append_bytes as usize,
            max_held: params.max_held,
            max_held_bytes: 16 << 10,
            keep_entries: params.keep_entries,
            keep_bytes: params.keep_bytes,
            lag_bytes: 4 * params.keep_bytes,
            chunk_bytes: params.chunk_bytes,
            chunk_window: shrink.limit("node.chunk_window", usual.chunk_window, 1..=8),
            hold_bytes: shrink.limit("node.hold", usual.hold_bytes, 16 << 10..=1 << 20),
            ..usual
        }
    }

    fn start_failure(&self, error: impl std::error::Error) -> StartFailure {
        let why = error.to_string();
        if self.disk.is_dead()
            || (self.disk.has_faulted() && is_disk_error(&why))
            || (self.disk.has_run_full() && is_full(&why))
        {
            return StartFailure::Disk(why);
        }
        StartFailure::Refused(why)
    }
}

/// A started process.
pub struct Booted {
    /// The process.
    pub process: Process,
    /// The records in its log.
    pub found: Recovered,
}

/// Reads the log on a disk without starting a node.
pub fn read_log(disk: &SimDisk, params: &Params, id: NodeId) -> Result<Recovered, String> {
    let mut found = Recovered::default();
    let mut wrong = None;
    Wal::open_repairing(
        disk.mount(),
        wal_options(params, id),
        checkpoint_mark,
        &mut |record| {
            wrong = wrong.take().or(found.record(&record).err());
        },
    )
    .map_err(|error| error.to_string())?;
    match wrong {
        None => Ok(found),
        Some(violation) => Err(violation.to_string()),
    }
}

fn wal_options(params: &Params, id: NodeId) -> Options {
    Options {
        segment_bytes: params.segment_bytes,
        ..Options::new(mix(params.seed ^ id.0))
    }
}

/// The settings of a store.
pub fn kv_options(params: &Params) -> quorate_kv::Options {
    let Params {
        flush_bytes, shrink, ..
    } = *params;
    quorate_kv::Options {
        flush_bytes,
        log_bytes: shrink.limit("store.log", flush_bytes, 1 << 10..=128 << 10),
        backlog_bytes: flush_bytes * shrink.limit("store.backlog", 8, 2..=8),
        cache_bytes: shrink.limit("store.cache", 64 << 10, 4 << 10..=64 << 10),
        recent_bytes: shrink.limit("store.recent", flush_bytes, 128..=16 << 10),
        recent_share: 1,
        recent_from: 0,
        compact_chunk: shrink.limit("store.compact_chunk", 50, 2..=50),
        event_bytes: shrink.limit("store.events", 1 << 20, 256..=64 << 10),
        slack_bytes: flush_bytes as u64 * shrink.limit("store.slack", 64, 8..=64),
    }
}

impl Process {
    /// Saves `known_peers` durably.
    pub fn save_known_peers(&self) -> Result<(), String> {
        let saved = self.known_peers.save(&*self.mounted);
        saved.map_err(|error| format!("saving the known peers: {error}"))
    }

    /// Reads entries for the node. A read that meets damage waits for the log's repair, and has no answer yet.
    pub fn read_entries(&mut self, read: LogRead) -> Result<Option<Event>, String> {
        let result = self.wal.read_or_repair(read.first, read.last, read.max_bytes);
        let Some(result) = result.transpose() else {
            self.log_repair.waiting.push(read);
            return Ok(None);
        };
        read.answer(result).map(Some).map_err(|error| error.to_string())
    }

    /// Replaces the store's content by the staged snapshot.
    pub fn restore(&mut self, at: LogId) -> io::Result<()> {
        staging::restore(&*self.mounted, |staged| self.kv.restore(at, staged))
    }

    /// The next piece of an outgoing snapshot.
    pub fn read_view(&mut self, stream: StreamId, max: usize) -> Result<Option<Bytes>, String> {
        let Some(view) = self.views.get_mut(&stream) else {
            return Ok(None);
        };
        view.read_chunk(max).map(Some).map_err(|error| error.to_string())
    }
}

impl Params {
    /// A random duration of one disk operation, on a disk that is `slowness` times as slow as usual.
    pub fn disk_delay(&self, rng: &mut crate::rng::Rng, slowness: u64) -> Nanos {
        let usual = rng.within(self.min_disk..self.max_disk);
        (usual * slowness).min(3_000 * MS).max(usual)
    }
}
