//! Migrates from a running etcd cluster while its clients keep working. The engine creates a new member's data
//! directory from a snapshot, replicates the source's changes into it, and switches over on request.
//!
//! A caller checks the source with [`check_source`], runs a [`Migration`] beside a [`Monitor`], and then starts a
//! server on the data directory. The engine prints nothing: it reports [`Event`]s, and takes requests from an
//! [`Operator`].
//!
//! | Module | Job |
//! | --- | --- |
//! | `preflight` | Checks before the copy |
//! | `old` | Requests to the source cluster, and how its writes are paused |
//! | `monitor`, `probe` | Which source members receive the new member's clients |
//! | `download` | Saves a snapshot of a running member |
//! | `following` | Replicates changes, and compares hashes |
//! | `switch`, `majority` | The switchover, and whether enough new members are ready for it |

mod download;
mod error;
mod event;
mod following;
mod majority;
mod monitor;
mod old;
mod preflight;
mod probe;
mod switch;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use quorate::{NodeId, UnixSocket};
use quorate_client::proxy::ClientForwarder;
use quorate_net::Resolver;
use tokio::runtime::Runtime;

use crate::{NodeConfigSource, Snapshot, Summary};
pub use download::{
    DownloadError, Downloaded, Received, STALE_SNAPSHOT_HEADER, download_snapshot, receive_best_snapshot,
};
pub use error::{Aborted, Error, StorageProblem};
pub use event::{Event, Reporter, SourceWrites};
use following::Contents;
pub use majority::NoMajority;
pub use monitor::Monitor;
pub use old::SourceCluster;
use old::{Member, State};
pub use preflight::{SourceTraits, check_source, check_storage};
pub use probe::{CertificateProblem, is_quorate};
use switch::SwitchRequest;

/// The new member, and the cluster that it bootstraps.
#[derive(Clone, Debug)]
pub struct Target {
    /// The member's ID.
    pub id: NodeId,
    /// The new cluster's ID.
    pub cluster: u64,
    /// All members of the new cluster, including this one.
    pub members: BTreeMap<NodeId, Peer>,
    /// The data directory to create.
    pub data_dir: PathBuf,
    /// The new member's storage quota in bytes.
    pub quota: Option<u64>,
}

/// A member of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its peer URLs: `scheme://host:port`, or `unix://path` and `unixs://path`.
    pub urls: Vec<String>,
}

/// Listening TCP ports and Unix sockets.
pub type PeerListeners = (Vec<TcpListener>, Vec<UnixSocket>);

/// What the engine needs from the program that runs it.
pub trait Operator {
    /// Invites a request to switch over. Requests from before this call must be discarded.
    fn prompt(&mut self) -> io::Result<()>;

    /// Completes with the next request to switch over.
    fn switch_requested(&mut self) -> LocalBoxFuture<'_, ()>;

    /// Completes when the migration is to be aborted.
    fn interrupted(&self) -> LocalBoxFuture<'static, io::Result<()>>;

    /// Binds the new member's peer addresses, which tells the other new members that this one is ready.
    fn listen_for_peers(&self) -> io::Result<PeerListeners>;
}

/// A migration that has passed its preflight checks.
pub struct Migration<'a> {
    /// The etcd cluster to copy.
    pub source: &'a SourceCluster,
    /// The result of [`check_source`].
    pub traits: SourceTraits,
    /// The new member.
    pub target: &'a Target,
    /// The configuration with which the new member's data directory is created.
    pub node: &'a dyn NodeConfigSource,
    /// Forwards the new member's clients to the source until the switchover.
    pub forwarder: ClientForwarder,
    /// Whether to switch over as soon as possible, without a request from the operator.
    pub switch_when_ready: bool,
}

/// A completed switchover. The data directory is complete, and the source rejects writes.
pub struct Switchover {
    last: Contents,
    /// How long writes have been paused, if this process paused them.
    pub paused_for: Option<Duration>,
}

impl Switchover {
    /// The last revision of the source.
    pub fn revision(&self) -> i64 {
        self.last.revision
    }

    /// Whether the hashes were compared at that revision. Writes do not wait for the hash of a large store.
    pub fn is_verified(&self) -> bool {
        self.last.is_confirmed
    }

    /// Compares the hashes now. Returns false if the source can no longer compute that revision's hash.
    pub async fn verify(&self, source: &SourceCluster) -> Result<bool, Error> {
        source.ask(async |member| self.last.compare(member).await).await
    }
}

impl Migration<'_> {
    /// Blocks until the switchover is complete. `runtime` drives the network I/O on this thread.
    pub fn run(self, runtime: &Runtime, operator: &mut dyn Operator) -> Result<Switchover, Box<Aborted>> {
        let mut request = SwitchRequest::new(operator, self.switch_when_ready);
        let running = Move {
            config: self.target,
            old: self.source,
            detour: RefCell::new(self.forwarder),
            paused: Cell::new(None),
            peer_ports: RefCell::default(),
            source: self.traits,
            resolver: Resolver::default(),
        };
        let abort = |error, writes| Box::new(Aborted { error, writes });
        let begun = runtime.block_on(running.begin());
        begun.map_err(|error| abort(error, SourceWrites::Unchanged))?;
        self.source.report(Event::Started);
        match running.copy(runtime, self.node, &mut request) {
            Ok(last) => Ok(Switchover {
                last,
                paused_for: running.paused.get().map(|paused| paused.elapsed()),
            }),
            Err(error) => Err(abort(error, runtime.block_on(running.give_back()))),
        }
    }
}

/// The state of a running migration.
struct Move<'a> {
    config: &'a Target,
    old: &'a SourceCluster,
    detour: RefCell<ClientForwarder>,
    /// When this process began to pause the old cluster.
    paused: Cell<Option<Instant>>,
    /// Open from the moment when the copy is ready, so that the others know.
    peer_ports: RefCell<PeerListeners>,
    source: SourceTraits,
    resolver: Resolver,
}

impl Move<'_> {
    /// Passes clients on to the old cluster, unless a new member may have switched over.
    async fn begin(&self) -> Result<(), Error> {
        match self.old.ask(Member::status).await?.state {
            State::Serving => {}
            State::Corrupt => return Err(Error::Corrupt),
            State::Paused if self.config.members.len() > 1 => {
                self.old.report(Event::FoundPaused(self.give_back().await));
                return Ok(());
            }
            // An earlier run of this command was killed before it had switched over.
            State::Paused if quorate::is_unfinished(&self.config.data_dir) => {
                self.paused.set(Some(Instant::now()));
                self.old.report(Event::FoundPaused(self.give_back().await));
            }
            State::Paused | State::Taken => return Err(Error::PausedByAnother),
        }
        self.forward()
    }

    fn forward(&self) -> Result<(), Error> {
        self.detour.borrow_mut().pass_on().map_err(Error::Forward)
    }

    /// Creates the data directory, and returns its contents at the switchover.
    fn copy(
        &self,
        runtime: &Runtime,
        node: &dyn NodeConfigSource,
        request: &mut SwitchRequest<'_>,
    ) -> Result<Contents, Error> {
        // The callbacks can only return I/O errors, so the typed error is kept here.
        let (failed, mut last) = (Cell::new(None), None);
        let keep = |error| {
            failed.set(Some(error));
            io::Error::other("the migration was aborted")
        };
        let made = Snapshot::follow(
            node,
            |file| runtime.block_on(self.fetch(file)).map_err(keep),
            |copy| {
                last = Some(runtime.block_on(self.follow(copy, request)).map_err(keep)?);
                Ok(())
            },
        );
        made.map_err(|error| failed.take().unwrap_or(Error::Restore(error)))?;
        Ok(last.expect("it was followed"))
    }

    async fn fetch(&self, file: &Path) -> Result<Summary, Error> {
        let fetch = async |member: &Member| {
            let mut progress = |received, total| self.old.report(Event::Downloading { received, total });
            match download_snapshot(&member.cluster.waiting(), file, &mut progress).await {
                Ok(downloaded) => Ok(downloaded.summary),
                Err(DownloadError::Request(error)) => Err(Error::Request(error)),
                Err(error) => Err(Error::Download(error)),
            }
        };
        self.old.insist(fetch).await
    }
}
