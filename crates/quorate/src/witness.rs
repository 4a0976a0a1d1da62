//! A witness, with which two or four voters survive the loss of half of them. It is a small record in a
//! [`WitnessStore`]. This file has the public types and the requests to the store; `quorate_node` decides when to
//! make them.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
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
use crate::opened::random;

/// A request may take this long, or three election timeouts if that is longer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A store's error is cut after this many characters.
const MAX_ERROR: usize = 400;

/// A request to a [`WitnessStore`]. It is polled on a thread of the node, so it must not block. It may be dropped.
pub type WitnessRequest<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// Where a witness's record is kept: any storage outside the cluster with compare-and-swap, which never loses or
/// rolls back a write. A *location* names the record and is replicated, so it must not contain credentials. A
/// *version* is any text that differs whenever the content does.
pub trait WitnessStore: fmt::Debug + Send + Sync + 'static {
    /// The record's content and version, including every write that has completed. `None` if there is no record.
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>>;

    /// Atomically writes the record if it has the version `expected`, or if that is `None` and there is no record.
    /// Returns the new version, or `None` if the condition was false. After an error the write may still take effect.
    fn write(&self, location: &str, expected: Option<&str>, content: Bytes)
    -> WitnessRequest<Option<String>>;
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
}

/// The record at one location.
pub(crate) struct Place {
    store: Option<Arc<dyn WitnessStore>>,
    location: String,
    timeout: Duration,
}

impl Place {
    pub(crate) fn new(state: &WitnessState, location: String, election: Duration) -> Place {
        Place {
            store: state.store.get().cloned(),
            location,
            timeout: TIMEOUT.max(3 * election),
        }
    }

    pub(crate) async fn carry_out(&self, operation: Operation) -> Reply {
        match operation {
            Operation::Read => self.read().await,
            Operation::Replace(stored, version) => self.write(Some(&version), stored).await,
            Operation::Create(history) => self.create(history).await,
        }
    }

    async fn ask<T>(
        &self,
        send: impl FnOnce(&dyn WitnessStore) -> WitnessRequest<T>,
    ) -> Result<T, WitnessProblem> {
        let why = match &self.store {
            None => "this member has no witness store".to_owned(),
            Some(store) => match tokio::time::timeout(self.timeout, send(&**store)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no response within {:?}", self.timeout),
            },
        };
        // The text may come from another server, and goes to logs and terminals.
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        Err(WitnessProblem::Unreachable(
            why.chars().take(MAX_ERROR).map(printable).collect(),
        ))
    }

    async fn read(&self) -> Reply {
        let found = self.ask(|store| store.read(&self.location)).await?;
        let (content, version) = found.ok_or(WitnessProblem::Missing)?;
        Ok((Stored::decode(&content).ok_or(WitnessProblem::Foreign)?, version))
    }

    async fn write(&self, expected: Option<&str>, stored: Stored) -> Reply {
        let content = Bytes::from(stored.to_string());
        let version = self
            .ask(|store| store.write(&self.location, expected, content))
            .await?;
        Ok((stored, version.ok_or(WitnessProblem::Conflict)?))
    }

    /// Writes a record with a new identity. It replaces nothing but an earlier record of this cluster.
    async fn create(&self, history: u64) -> Reply {
        let replaced = match self.read().await {
            Ok((found, version)) if found.history == history => Some(version),
            Ok(_) => return Err(WitnessProblem::Foreign),
            Err(WitnessProblem::Missing) => None,
            Err(problem) => return Err(problem),
        };
        let id = random().map_err(|error| WitnessProblem::Unreachable(error.to_string()))?;
        let (first, outdated) = self.write(replaced.as_deref(), Stored::new(history, id)).await?;
        let next = |nonce| first.followed_by(first.record.clone(), nonce);
        let created = self.write(Some(&outdated), next(1)).await?;
        for expected in [Some(&*outdated), None] {
            match self.write(expected, next(2)).await {
                Err(WitnessProblem::Conflict) => {}
                Ok(_) => return Err(WitnessProblem::Unconditional),
                Err(problem) => return Err(problem),
            }
        }
        // A cache in front of the store would make members take the record for missing or rolled back.
        match self.read().await? {
            found if found.0 == created.0 => Ok(found),
            _ => Err(WitnessProblem::RolledBack),
        }
    }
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
        let history = self.repair_status().history.id;
        let history = history.filter(|_| self.feature_level() >= WITNESS_LEVEL);
        let place = Place::new(
            &self.shared().witness,
            location.to_owned(),
            self.shared().election,
        );
        let (created, _) = place.create(history.ok_or(WitnessError::NotFinalized)?).await?;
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
