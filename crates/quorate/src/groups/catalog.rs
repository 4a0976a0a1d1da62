//! The catalog as the state of group 0, shared with the host's tasks.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_base::{GroupId, LogId};
use quorate_node::groups::{Catalog, CatalogError, Command};
use tokio::sync::Notify;

use crate::checkpoint::{Checkpointed, State};
use crate::group::handle::Handle;

/// The handle of group 0.
pub(crate) type Root = Handle<Checkpointed<CatalogState>>;

/// Begins each command. A member that was started with `start` by mistake can commit other commands in group 0,
/// and those must not stop the hosts.
const PREFIX: &[u8] = b"QCAT";

/// A command as group 0's log has it.
pub(crate) fn proposal(command: &Command) -> Bytes {
    [PREFIX, &command.encode()].concat().into()
}

/// This host's copy of the catalog.
#[derive(Debug, Default)]
pub(crate) struct SharedCatalog {
    catalog: Mutex<Catalog>,
    changes: Mutex<Changes>,
    changed: Notify,
}

/// The groups whose placement may have changed.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub groups: BTreeSet<GroupId>,
    /// A snapshot has replaced the catalog.
    pub all: bool,
}

impl SharedCatalog {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next batch of commands. Cancel-safe.
    pub(crate) async fn next_changes(&self) -> Changes {
        self.changed.notified().await;
        std::mem::take(&mut self.changes())
    }
}

/// The [`State`] of group 0.
#[derive(Debug)]
pub(crate) struct CatalogState {
    shared: Arc<SharedCatalog>,
    failure: Option<io::Error>,
}

impl CatalogState {
    pub(crate) fn new(shared: Arc<SharedCatalog>) -> CatalogState {
        CatalogState {
            shared,
            failure: None,
        }
    }
}

impl State for CatalogState {
    type Output = Result<(), CatalogError>;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Output {
        if !command.starts_with(PREFIX) {
            tracing::error!(
                entry = %at,
                "skipping a command that is not for the catalog of groups: a member was started without \
                 `start_groups`"
            );
            return Ok(());
        }
        match Command::decode(command.slice(PREFIX.len()..)) {
            Ok(command) => {
                self.shared.lock().apply(&command)?;
                self.shared.changes().groups.extend(command.group());
                self.shared.changes().all |= command == Command::SkipIds;
            }
            Err(error) => {
                let why = format!(
                    "cannot decode a command of the catalog of groups ({error}): another host runs a newer \
                     release"
                );
                self.failure = Some(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        Ok(())
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.failure.take()
    }

    fn save(&self) -> Vec<u8> {
        self.shared.lock().encode()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        *self.shared.lock() = Catalog::decode(Bytes::copy_from_slice(saved)).map_err(io::Error::other)?;
        self.shared.changes().all = true;
        Ok(())
    }

    fn batch_applied(&mut self) {
        self.shared.changed.notify_one();
    }
}
