//! A witness, with which two or four voters survive the loss of half of them. It is a small record in a
//! [`WitnessStore`]. This file has the public types and the requests to the store; `quorate_node` decides when to
//! make them.

mod probe;

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::StateMachine;
use quorate_node::witness::{Operation, Reply, Stored, WITNESS_LEVEL};
pub use quorate_node::witness::{Problem as WitnessProblem, WitnessStatus};
use quorate_raft::Change;
use quorate_raft::witness::Witness;
use thiserror::Error;
use tokio::sync::{oneshot, watch};

use crate::error::{ChangeError, ChangeRefusal, Reason};
use crate::group::handle::Handle;
use crate::group::inbox::Request;

/// A request may take this long, or three election timeouts if that is longer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member waits for the history ID. The leader repeats a lost announcement within this time.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(15);
/// A store's error is cut after this many characters.
const MAX_ERROR: usize = 400;

/// A request to a [`WitnessStore`]. It is polled on a thread of the node, so it must not block. It may be dropped.
pub type WitnessRequest<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// Where a witness's record is kept: any storage outside the cluster with compare-and-swap, which never loses or
/// rolls back a write. A *location* names the record and is replicated, so it must not contain credentials. A
/// *version* is any text that differs whenever the content does.
///
/// The tests of a store also use locations that extend the record's by a suffix. A store that refuses those is not
/// accepted.
pub trait WitnessStore: fmt::Debug + Send + Sync + 'static {
    /// The record's content and version, including every write that has completed. `None` if there is no record.
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>>;

    /// Atomically writes the record if it has the version `expected`, or if that is `None` and there is no record.
    /// Returns the new version, or `None` if the condition was false. After an error the write may still take effect.
    fn write(&self, location: &str, expected: Option<&str>, content: Bytes)
    -> WitnessRequest<Option<String>>;

    /// A well-formed version that no record has.
    #[doc(hidden)]
    fn unused_version(&self) -> &'static str {
        "1987654321"
    }

    /// What `read` would find if the location led to this member's own cluster.
    #[doc(hidden)]
    fn read_own(&self, _location: &str) -> WitnessRequest<Option<Bytes>> {
        Box::pin(async { Ok(None) })
    }
}

/// Why a witness was not added or removed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WitnessError {
    /// The cluster has a witness at this location.
    #[error("the cluster already has a witness at {0}; remove it first")]
    Exists(String),
    /// There is none to remove.
    #[error("the cluster has no witness")]
    Absent,
    /// Members of the previous release would not know of it.
    #[error("a witness needs the upgrade to this version to be finalized")]
    NotFinalized,
    /// The record could not be created.
    #[error("cannot create the witness's record: {0}")]
    Store(#[from] WitnessProblem),
    /// The membership change has failed.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// What the driver and the handles share.
#[derive(Default)]
pub(crate) struct WitnessState {
    pub store: OnceLock<Arc<dyn WitnessStore>>,
    pub status: watch::Sender<Option<WitnessStatus>>,
    retired: Arc<Retired>,
}

/// The locations whose last read has found a record that a recovery has [retired](crate::recover::retire).
#[derive(Default)]
struct Retired(Mutex<BTreeSet<String>>);

impl Retired {
    fn update(&self, location: &str, found: Option<&Stored>) {
        let mut locations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A verdict and a rolled-back record have no identity either, but another nonce.
        if found.is_some_and(|it| it.record.id == 0 && it.nonce == it.history) {
            locations.insert(location.to_owned());
        } else {
            locations.remove(location);
        }
    }

    fn contains(&self, location: &str) -> bool {
        let locations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locations.contains(location)
    }
}

/// The record at one location.
#[derive(Clone)]
pub(crate) struct Place {
    store: Option<Arc<dyn WitnessStore>>,
    location: String,
    timeout: Duration,
    retired: Arc<Retired>,
    /// The cluster's removed IDs, which show whether one of its recoveries has retired a record.
    pub removed: BTreeSet<quorate_base::NodeId>,
    /// The identity of a record that seems lost, and must not be replaced if it turns up.
    pub lost: Option<u64>,
}

impl Place {
    pub(crate) fn new(state: &WitnessState, location: String, election: Duration) -> Place {
        Place {
            store: state.store.get().cloned(),
            location,
            timeout: TIMEOUT.max(3 * election),
            retired: state.retired.clone(),
            removed: Default::default(),
            lost: None,
        }
    }

    pub(crate) async fn carry_out(&self, operation: Operation) -> Reply {
        match operation {
            Operation::Read => self.read().await,
            Operation::Replace(stored, version) => self.write(Some(&version), stored).await,
            Operation::Create(history) => self.create(history).await,
        }
    }

    fn store(&self) -> io::Result<&dyn WitnessStore> {
        let store = self.store.as_deref();
        store.ok_or_else(|| io::Error::other("this member has no witness store"))
    }

    async fn send<T>(&self, request: impl FnOnce(&dyn WitnessStore) -> WitnessRequest<T>) -> io::Result<T> {
        let answer = tokio::time::timeout(self.timeout, request(self.store()?)).await;
        answer.map_err(|_| {
            let why = format!("no response within {:?}", self.timeout);
            io::Error::new(io::ErrorKind::TimedOut, why)
        })?
    }

    /// The inner `None` stands for content that is not a record.
    async fn try_read(&self) -> io::Result<Option<(Option<Stored>, String)>> {
        let found = self.send(|store| store.read(&self.location)).await?;
        Ok(found.map(|(content, version)| (Stored::decode(&content), version)))
    }

    async fn try_write(&self, expected: Option<&str>, stored: &Stored) -> io::Result<Option<String>> {
        let content = Bytes::from(stored.to_string());
        self.send(|store| store.write(&self.location, expected, content))
            .await
    }

    async fn read(&self) -> Reply {
        let found = self.try_read().await.map_err(unreachable)?;
        self.retired
            .update(&self.location, found.as_ref().and_then(|it| it.0.as_ref()));
        let (stored, version) = found.ok_or(WitnessProblem::Missing)?;
        Ok((stored.ok_or(WitnessProblem::Foreign)?, version))
    }

    pub(crate) async fn write(&self, expected: Option<&str>, stored: Stored) -> Reply {
        let version = self.try_write(expected, &stored).await.map_err(unreachable)?;
        Ok((stored, version.ok_or(WitnessProblem::Conflict)?))
    }
}

/// Whether a cluster with these removed IDs, or one that it was recovered from, has retired this record.
pub(crate) fn is_retired_by(found: &Stored, removed: &BTreeSet<quorate_base::NodeId>) -> bool {
    found.record.id == 0 && removed.contains(&quorate_base::NodeId(found.history))
}

fn unreachable(error: io::Error) -> WitnessProblem {
    // The text may come from another server, and goes to logs and terminals.
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    WitnessProblem::Unreachable(error.to_string().chars().take(MAX_ERROR).map(printable).collect())
}

impl<S: StateMachine> Handle<S> {
    /// Creates a record at this location of the [store](crate::Builder::witness_store), verifies that the store honors
    /// conditions, and makes the record the cluster's witness. It has a vote while the number of voters is even. Every
    /// member needs a store that reaches it.
    ///
    /// # Errors
    /// See [`WitnessError`].
    pub async fn add_witness(&self, location: &str) -> Result<(), WitnessError> {
        if let Some(witness) = self.current_witness().await? {
            return Err(WitnessError::Exists(witness.location));
        }
        if self.feature_level() < WITNESS_LEVEL {
            return Err(WitnessError::NotFinalized);
        }
        let history = self.wait_for_history().await?;
        let mut place = Place::new(
            &self.shared().witness,
            location.to_owned(),
            self.shared().election,
        );
        place.removed.clone_from(&self.status().membership.removed);
        let (created, _) = place.create(history).await?;
        let id = Some(created.record.id);
        self.change_witness(Some(Witness { location, id })).await
    }

    /// Removes the witness, which needs a majority of the voters. Its record stays in the store.
    ///
    /// # Errors
    /// See [`WitnessError`].
    pub async fn remove_witness(&self) -> Result<(), WitnessError> {
        self.current_witness().await?.ok_or(WitnessError::Absent)?;
        self.change_witness(None).await
    }

    /// What this member knows about the witness. `None` if the cluster has none.
    pub fn witness(&self) -> Option<WitnessStatus> {
        self.shared().witness.status.borrow().clone()
    }

    /// Whether the [foreign](WitnessProblem::Foreign) record that this member has last read at this location is one that
    /// a recovery has retired. It must not be deleted.
    #[doc(hidden)]
    pub fn is_witness_retired(&self, location: &str) -> bool {
        self.shared().witness.retired.contains(location)
    }

    /// Like [`witness`](Handle::witness), which may be a minute old, but first reads and writes the record.
    pub async fn check_witness(&self, timeout: Duration) -> Option<WitnessStatus> {
        self.witness()?;
        let (reply, checked) = oneshot::channel();
        self.shared().inbox.request(Request::CheckWitness(reply));
        let why = match tokio::time::timeout(timeout, checked).await {
            Ok(Ok(())) => return self.witness(),
            Ok(Err(_)) => "this member has stopped".to_owned(),
            Err(_) => format!("no response within {timeout:?}"),
        };
        let mut status = self.witness()?;
        status.is_ready = false;
        status.problem.get_or_insert(WitnessProblem::Unreachable(why));
        Some(status)
    }

    /// The witness after every change that has been acknowledged.
    async fn current_witness(&self) -> Result<Option<WitnessStatus>, ChangeError> {
        let caught_up = self.catch_up().await;
        caught_up.map_err(|error| ChangeError::NotDone(ChangeRefusal::Request(error.0)))?;
        Ok(self.witness())
    }

    /// The leader chooses the history ID up to a second after the upgrade is finalized.
    async fn wait_for_history(&self) -> Result<u64, ChangeError> {
        let mut status = self.watch_repair();
        let known = tokio::time::timeout(HISTORY_TIMEOUT, status.wait_for(|it| it.history.id.is_some()));
        let id = known.await.ok().and_then(|status| status.ok()?.history.id);
        id.ok_or(ChangeError::NotDone(ChangeRefusal::Request(Reason::Timeout)))
    }

    async fn change_witness(&self, witness: Option<Witness<'_>>) -> Result<(), WitnessError> {
        let (reply, answer) = oneshot::channel();
        self.shared().inbox.request(Request::Reconfigure {
            changes: vec![Change::witness(witness)],
            force: false,
            reply,
        });
        answer
            .await
            .unwrap_or(Err(ChangeError::Unknown(Reason::Stopped)))?;
        Ok(())
    }
}
