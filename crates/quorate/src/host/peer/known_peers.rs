//! The known peers with their file. What a dialler shows is recorded here, durably, before its greeting is
//! answered. The rules are those of `quorate_node::known_peers`.
//!
//! On a full disk peers are accepted all the same: the record stays in memory until there is room, and a
//! restart before that loses it. Any other failed write is final, as it is for the log: no peer is accepted
//! any more, nothing is tried again, and the node ends.

use std::collections::BTreeSet;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_base::disk::is_full;
use quorate_base::{Disk, Index, NodeId, Term};
use quorate_dir::identity::Identity;
use quorate_dir::lock::DirLock;
use quorate_env::thread::panic_text;
use quorate_node::handshake::{Hello, Refusal};
use quorate_node::known_peers::{Changed, KnownPeers};
use quorate_raft::Membership;

use super::own_addresses::{self, OwnAddresses};
use crate::error::Fatal;
use crate::host::work::{Report, Reports, spawn_blocking};

/// How often the file is saved if a term has changed. New log positions alone come all the time: they are
/// saved every tenth time.
const SAVE_EVERY: (Duration, u32) = (Duration::from_secs(1), 10);

/// The known peers with their file, see the module.
pub(crate) struct KnownPeersFile {
    file: Arc<Saver>,
    /// One save at a time. The writing thread holds this lock, not the tasks that wait for the write.
    saving: Arc<tokio::sync::Mutex<()>>,
}

/// What a save needs. It may outlive the tasks that wait for it.
struct Saver {
    disk: Arc<dyn Disk>,
    /// Tells the node that it must end.
    reports: Reports,
    state: Mutex<State>,
}

struct State {
    peers: KnownPeers,
    /// A save holds it, so that no other process writes before it is done.
    lock: Option<Arc<DirLock>>,
    /// Counts changes.
    version: u64,
    /// The last change that should be saved soon: of a term, or of what a greeting shows.
    soon: u64,
    /// The last change that a greeting waits for.
    urgent: u64,
    /// The last change in the file.
    saved: u64,
    /// The disk was full at the last save.
    full: bool,
    closed: bool,
}

impl KnownPeersFile {
    pub(crate) fn new(
        peers: KnownPeers,
        disk: Arc<dyn Disk>,
        lock: Option<Arc<DirLock>>,
        reports: Reports,
    ) -> KnownPeersFile {
        let state = State {
            peers,
            lock,
            version: 0,
            soon: 0,
            urgent: 0,
            saved: 0,
            full: false,
            closed: false,
        };
        KnownPeersFile {
            file: Arc::new(Saver {
                disk,
                reports,
                state: Mutex::new(state),
            }),
            saving: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.file.state()
    }

    /// Whether this dialler is accepted. If so, what it shows is durably recorded.
    pub(crate) async fn admit(&self, from: NodeId, hello: &Hello) -> Result<(), Refusal> {
        let wait_for = {
            let mut state = self.state();
            if state.peers.admit(from, hello)? == Changed::MustSave {
                state.version += 1;
                (state.soon, state.urgent) = (state.version, state.version);
            }
            // Another connection of the same peer may have come first, and its save may still be under way.
            state.urgent
        };
        self.save(wait_for).await.map_err(|error| {
            // This also happens during a clean shutdown. A failed write stops the node with its own error.
            tracing::warn!(%error, "cannot record a peer's identity");
            Refusal::NotRecorded
        })
    }

    /// See [`KnownPeers::is_new_start`].
    pub(crate) fn is_new_start(&self, hello: &Hello) -> bool {
        self.state().peers.is_new_start(hello)
    }

    /// Whether a data directory with this ID has connected here.
    pub(crate) fn knows(&self, peer: NodeId) -> bool {
        self.state().peers.known(peer).is_some()
    }

    /// The nonce of the latest start with which a peer has connected here.
    pub(crate) fn nonce_of(&self, peer: NodeId) -> Option<u64> {
        Some(self.state().peers.known(peer)?.nonce)
    }

    /// See [`KnownPeers::note`].
    pub(crate) fn note(&self, peer: NodeId, term: Term, matched: Index) {
        let mut state = self.state();
        let term_before = state.peers.known(peer).map(|known| known.term);
        if state.peers.note(peer, term, matched) {
            state.version += 1;
            if state.peers.known(peer).map(|known| known.term) != term_before {
                state.soon = state.version;
            }
        }
    }

    /// See [`KnownPeers::revoke`].
    pub(crate) fn revoke(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        let is_new = state.peers.revoke(peer);
        if is_new {
            state.version += 1;
            state.soon = state.version;
        }
        is_new
    }

    /// See [`KnownPeers::learn_members`].
    pub(crate) fn learn_members(&self, config: &Membership) {
        self.state().peers.learn_members(config);
    }

    /// Forgets removed members. The file follows with the next save.
    pub(crate) fn forget(&self, removed: &BTreeSet<NodeId>) {
        let mut state = self.state();
        if state.peers.forget(removed) {
            state.version += 1;
        }
    }

    /// Records, for the next start, which addresses this member (`me`) has in its own configuration. `listed`
    /// are its addresses in the log. The result says whether the member has to correct those.
    pub(crate) async fn record_addresses(
        &self,
        me: NodeId,
        configured: Vec<String>,
        listed: Vec<String>,
    ) -> io::Result<OwnAddresses> {
        // Under the same lock as a save, so that it ends before the directory is released.
        let one = self.saving.clone().lock_owned().await;
        let file = self.file.clone();
        let recorded = spawn_blocking(move || {
            let recorded = file.record_addresses(me, &configured, &listed);
            drop(one);
            recorded
        });
        recorded
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// See [`own_addresses::is_behind_nat`]. False after an error.
    pub(crate) async fn is_behind_nat(&self, listed: &[String], observed: Option<bool>) -> bool {
        let listed = listed.to_vec();
        let (one, file) = (self.saving.clone().lock_owned().await, self.file.clone());
        let found = spawn_blocking(move || {
            let _held = (one, file.directory_lock()?);
            own_addresses::is_behind_nat(&*file.disk, &listed, observed)
        });
        let found = found.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        found.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read or record whether this member is behind NAT");
            false
        })
    }

    /// Makes all changes durable, at least those up to `wait_for`. The task that waits here may be dropped at
    /// any moment: a greeting has a time limit, and connections end with the node. So a save does not depend
    /// on it. It runs to its end before another one begins, and reports its result in any case.
    async fn save(&self, wait_for: u64) -> io::Result<()> {
        if self.state().saved >= wait_for {
            return Ok(());
        }
        let one = self.saving.clone().lock_owned().await;
        let file = self.file.clone();
        let saved = spawn_blocking(move || {
            let saved = file.save(wait_for);
            drop(one);
            saved
        });
        // Only the end of the runtime aborts it, and only before it has begun.
        saved.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// Saves from time to time what no greeting waits for.
    pub(crate) async fn save_regularly(self: Arc<Self>) {
        let mut round = 0_u32;
        loop {
            tokio::time::sleep(SAVE_EVERY.0).await;
            round = round.wrapping_add(1);
            let wanted = {
                let state = self.state();
                if round.is_multiple_of(SAVE_EVERY.1) {
                    state.version
                } else {
                    state.soon
                }
            };
            if self.save(wanted).await.is_err() {
                // The node has the error already, and ends.
                return;
            }
        }
    }

    /// Saves for the last time. If that fails, only changes are lost that no greeting waited for, as after a
    /// crash.
    pub(crate) async fn close(&self) {
        let (version, closed) = {
            let state = self.state();
            (state.version, state.closed)
        };
        if !closed && let Err(error) = self.save(version).await {
            tracing::warn!(%error, "cannot save the peers' identities");
        }
        let _one = self.saving.lock().await;
        let mut state = self.state();
        (state.closed, state.lock) = (true, None);
    }
}

impl Saver {
    fn state(&self) -> MutexGuard<'_, State> {
        // No code runs under this lock that could leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the directory locked, unless the node has released it.
    fn directory_lock(&self) -> io::Result<impl Sized + use<>> {
        let state = self.state();
        if state.closed {
            return Err(io::Error::other("the node has stopped"));
        }
        Ok(state.lock.clone())
    }

    /// See [`KnownPeersFile::record_addresses`]. Runs on one thread at a time.
    fn record_addresses(
        &self,
        me: NodeId,
        configured: &[String],
        listed: &[String],
    ) -> io::Result<OwnAddresses> {
        let lock = self.directory_lock()?;
        let disk = &*self.disk;
        let before = OwnAddresses::load(disk)?;
        // A member that never moved still has the addresses that it was founded with.
        let founded = || -> io::Result<OwnAddresses> {
            let identity = Identity::read(disk, Path::new("")).map_err(io::Error::other)?;
            let recorded = identity.and_then(|identity| identity.members().remove(&me));
            Ok(OwnAddresses {
                // Where the directory does not say, nothing counts as new.
                configured: recorded.unwrap_or_else(|| configured.to_vec()),
                replaces: None,
            })
        };
        let known = before.map_or_else(founded, Ok)?;
        let now = known.next(configured, listed);
        if now != known {
            now.save(disk)?;
        }
        drop(lock);
        Ok(now)
    }

    /// See [`KnownPeersFile::save`]. Runs on one thread at a time.
    fn save(&self, wait_for: u64) -> io::Result<()> {
        let (peers, version, lock) = {
            let state = self.state();
            if state.saved >= wait_for {
                return Ok(());
            }
            if state.closed {
                return Err(io::Error::other("the node has stopped"));
            }
            (state.peers.clone(), state.version, state.lock.clone())
        };
        let written = std::panic::catch_unwind(AssertUnwindSafe(|| peers.save(&*self.disk)));
        let written = written.unwrap_or_else(|panic| Err(io::Error::other(panic_text(&*panic))));
        let mut state = self.state();
        let result = match written {
            Err(error) if is_full(&error) => {
                if !std::mem::replace(&mut state.full, true) {
                    tracing::error!("the disk is full: the peers' identities are kept in memory only");
                }
                Ok(())
            }
            Err(error) => {
                // The name may now belong to the old file or to the new one, and a second attempt could not
                // tell either.
                (state.closed, state.lock) = (true, None);
                drop(state);
                (self.reports)(Report::Failed(Fatal::Peers(error.to_string())));
                Err(error)
            }
            Ok(()) => {
                (state.full, state.saved) = (false, version);
                Ok(())
            }
        };
        drop(lock);
        result
    }
}

#[cfg(test)]
mod tests;
