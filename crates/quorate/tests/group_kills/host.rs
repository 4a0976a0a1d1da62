//! The child process: one host, which executes the requests on its standard input concurrently. It exits when that
//! input ends, and as soon as the host or one of its replicas fails.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use quorate::{
    Builder, CatalogError, Checkpointed, GroupError, GroupEvent, GroupId, Groups, LogId, NodeId,
    ProposeError, State,
};
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Precedes each reply, since the test harness writes to the same stream.
pub const REPLY: &str = "reply: ";

#[derive(Clone, Serialize, Deserialize)]
pub struct Settings {
    pub id: u64,
    pub dir: PathBuf,
    pub addresses: BTreeMap<u64, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Create { group: u64, hosts: BTreeSet<u64> },
    Move { group: u64, from: u64, to: u64 },
    Remove(u64),
    Write { group: u64, key: u64 },
    Read(u64),
    Checkpoint(u64),
    Inventory,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The position in the group's [`Ledger`].
    Written(usize),
    /// `voters` is `None` while the configuration is joint or has learners.
    Read {
        records: Vec<Record>,
        voters: Option<BTreeSet<u64>>,
    },
    Inventory {
        catalog: BTreeMap<u64, BTreeSet<u64>>,
        local: BTreeSet<u64>,
    },
    Removed,
    NotDone,
    Unknown,
    /// No fault explains this error.
    Unexpected(String),
}

/// A write's key, and the checksum of its command as the replica received it.
pub type Record = (u64, u32);

/// The command of a write: 1 to 64 KiB, or a few bytes for an odd key. The state keeps little of it, so the log grows
/// much faster than the checkpoints.
pub fn command(key: u64) -> Bytes {
    let words = if key % 2 == 1 { 1 } else { 128 * (1 + key / 2 % 64) };
    key.to_le_bytes().repeat(words as usize).into()
}

/// The writes of a group, in order.
#[derive(Default)]
struct Ledger(Vec<Record>);

impl State for Ledger {
    type Output = usize;

    fn apply(&mut self, _: LogId, command: &Bytes) -> usize {
        let key = u64::from_le_bytes(command[..8].try_into().unwrap());
        self.0.push((key, crc32c::crc32c(command)));
        self.0.len() - 1
    }

    fn save(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).unwrap()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = serde_json::from_slice(saved)?;
        Ok(())
    }
}

type Host = Groups<Checkpointed<Ledger>>;

#[tokio::main(flavor = "current_thread")]
pub async fn serve(settings: Settings) {
    // A stopped process would not notice the end of its input if the test is killed.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL)).unwrap();
    let subscriber = tracing_subscriber::registry().with(Log).with(LevelFilter::WARN);
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in io::stdin().lines() {
            sender.send(line.unwrap()).unwrap();
        }
        std::process::exit(0);
    });
    let Settings { id, dir, addresses } = settings;
    let mut builder = Builder::new(NodeId(id), 0x6b11, dir).listen(addresses[&id].parse().unwrap());
    for (id, address) in addresses {
        builder = builder.member(NodeId(id), address);
    }
    let started = builder
        .configure(|config| {
            config.heartbeat = Duration::from_millis(50);
            config.election = Duration::from_millis(500);
            config.timeout = Duration::from_secs(3);
        })
        .log_budget(64 << 20)
        .start_groups(|_, disk| Checkpointed::open(disk, Ledger::default()));
    let (host, mut running) = started.await.unwrap_or_else(|error| fail(id, error));
    let mut events = host.events();
    if host.stats().failed > 0 {
        let failure = host.ids().into_iter().find_map(|group| host.failure(group));
        fail(id, format!("a replica failed at the start: {failure:?}"));
    }
    loop {
        tokio::select! {
            ended = &mut running => fail(id, format!("{ended:?}")),
            Some(event) = events.recv() => if let GroupEvent::Failed(group, fatal) = event {
                fail(id, format!("group {group}: {fatal}"));
            },
            Some(line) = lines.recv() => {
                let (number, request): (u64, Request) = serde_json::from_str(&line).unwrap();
                let host = host.clone();
                tokio::spawn(async move {
                    let reply = (number, execute(host, request).await.unwrap_or(Reply::NotDone));
                    println!("{REPLY}{}", serde_json::to_string(&reply).unwrap());
                });
            }
        }
    }
}

/// Writes events to the standard error, in the server's format.
struct Log;

impl<S: tracing::Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        event.record(
            &mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                message += &format!("{field}={value:?} ");
            },
        );
        let level = event.metadata().level().as_str().to_lowercase();
        eprintln!("{}", serde_json::json!({ "level": level, "msg": message }));
    }
}

fn fail(id: u64, why: impl std::fmt::Display) -> ! {
    tracing::error!("host {id} failed: {why}");
    std::process::exit(1)
}

/// `None` if this host has no such replica, or a read fails.
async fn execute(host: Host, request: Request) -> Option<Reply> {
    let changed = |result| match result {
        Ok(()) => Reply::Done,
        Err(GroupError::Refused(CatalogError::Removed(_))) => Reply::Removed,
        Err(GroupError::Unavailable(_)) => Reply::Unknown,
        Err(error) => Reply::Unexpected(error.to_string()),
    };
    Some(match request {
        Request::Create { group, hosts } => {
            changed(host.create(GroupId(group), hosts.into_iter().map(NodeId)).await)
        }
        Request::Move { group, from, to } => {
            changed(host.relocate(GroupId(group), NodeId(from), NodeId(to)).await)
        }
        Request::Remove(group) => changed(host.remove(GroupId(group)).await),
        Request::Write { group, key } => match host.get(GroupId(group))?.propose(command(key)).await {
            Ok(position) => Reply::Written(position),
            Err(ProposeError::NotDone(_)) => Reply::NotDone,
            Err(ProposeError::Unknown(_)) => Reply::Unknown,
        },
        Request::Read(group) => {
            let replica = host.get(GroupId(group))?;
            let records = replica.read(|ledger| ledger.0.clone()).await.ok()?;
            let members = replica.status().membership;
            let is_settled = !members.is_joint() && members.learners.is_empty();
            let voters = is_settled.then(|| members.voters.iter().map(|id| id.0).collect());
            Reply::Read { records, voters }
        }
        Request::Checkpoint(group) => {
            host.get(GroupId(group))?.checkpoint().await.ok()?;
            Reply::Done
        }
        Request::Inventory => {
            host.catch_up().await.ok()?;
            let entry = |group: GroupId| Some((group.0, host.hosts(group)?.iter().map(|id| id.0).collect()));
            Reply::Inventory {
                catalog: host.ids().into_iter().filter_map(entry).collect(),
                local: host.local().iter().map(|group| group.0).collect(),
            }
        }
    })
}
