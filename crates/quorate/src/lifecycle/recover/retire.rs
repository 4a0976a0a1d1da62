//! Retires the witness's record of the cluster that this one was recovered from. With that record, half of the former
//! members could serve beside their successor.
//!
//! A retired record has the identity 0, so no release gets a vote from it. In place of the history ID it has the
//! successor's cluster ID, so a former majority does not replace it, while a cluster that lists that ID as removed does.
//!
//! A copy that was recovered for a test must not touch the record, and may have the original's settings. So a member
//! first checks that its registered address leads to itself.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Backoff, Disk, StateMachine};
use quorate_dir::former_witness::{self, FormerWitness};
use quorate_dir::lock::DirLock;
use quorate_env::JoinSet;
use quorate_net::Transport;
use quorate_node::witness::{Operation, Problem, Stored};
use quorate_raft::witness::Record;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::group::handle::Shared;
use crate::group::witness::Place;
use crate::host::peer::inquire::runs_at;
use crate::host::work::blocking;

/// The longest pause between two attempts, in election timeouts.
const MAX_PAUSE: u32 = 5;
/// The former cluster may still write its record, so an attempt makes up to this many writes.
const WRITES: usize = 3;

#[derive(Debug, Error)]
enum Obstacle {
    #[error(
        "this member is not reached at its registered address, so it may be a copy for a test. If it has moved, delete \
         the record"
    )]
    Elsewhere,
    #[error(transparent)]
    Store(#[from] Problem),
}

/// The work of a node that has former witnesses.
pub(crate) struct Retirement<S: StateMachine> {
    pub pending: Vec<FormerWitness>,
    pub shared: Arc<Shared<S>>,
    /// The nonce of this start, and the member's addresses in its settings.
    pub nonce: Option<u64>,
    pub configured: Vec<String>,
    pub disk: Arc<dyn Disk>,
    pub _lock: Option<Arc<DirLock>>,
    /// It is dropped last, because the end of the node waits for that.
    pub transport: Arc<dyn Transport>,
}

impl<S: StateMachine> Retirement<S> {
    /// Waits at most `limit` for the first attempt. Retries continue until the result is dropped.
    pub async fn start(self, limit: Duration) -> JoinSet<()> {
        let (mut task, (tried, first_attempt)) = (JoinSet::new(), oneshot::channel());
        task.spawn(self.run(Some(tried)).in_current_span());
        let _ = timeout(limit, first_attempt).await;
        task
    }

    async fn run(mut self, mut tried: Option<oneshot::Sender<()>>) {
        let election = self.shared.election;
        let (mut backoff, mut logged) = (Backoff::new(election / 10, election * MAX_PAUSE), Vec::new());
        while !self.pending.is_empty() {
            let count = self.pending.len();
            for former in std::mem::take(&mut self.pending) {
                let Err(why) = self.attempt(&former).await else {
                    continue;
                };
                let kind = (former.successor, std::mem::discriminant(&why));
                if !logged.contains(&kind) {
                    logged.push(kind);
                    tracing::warn!(
                        location = former.location, %why,
                        "the former cluster's witness is not retired yet, so half of its members can still serve: retrying"
                    );
                }
                self.pending.push(former);
            }
            tried.take();
            if self.pending.len() < count {
                self = blocking(move || self.save()).await;
            } else {
                sleep(backoff.advance()).await;
            }
        }
    }

    /// After a failure, the next start only repeats the work.
    fn save(self) -> Self {
        if let Err(error) = former_witness::save(&*self.disk, &self.pending) {
            tracing::warn!(%error, file = former_witness::NAME, "cannot record that the former witness is retired");
        }
        self
    }

    async fn attempt(&self, former: &FormerWitness) -> Result<(), Obstacle> {
        if !former.is_requested && !self.runs_at(&former.addresses).await {
            return Err(Obstacle::Elsewhere);
        }
        let place = Place::new(
            &self.shared.witness,
            former.location.clone(),
            self.shared.election,
        );
        for _ in 0..WRITES {
            match retire(&place, former).await {
                Err(Problem::Conflict) => {}
                result => return Ok(result?),
            }
        }
        Err(Problem::Conflict.into())
    }

    async fn runs_at(&self, addresses: &[String]) -> bool {
        // A firewall that keeps the former members out may block this connection too.
        let listens = |address: &String| self.configured.contains(address) && has_local_listener(address);
        let is_there = runs_at(&*self.transport, self.nonce, addresses).await;
        is_there.unwrap_or_else(|| addresses.iter().any(listens))
    }
}

/// A copy on the original's machine listens elsewhere, so this is false for it while the original is stopped.
#[allow(clippy::disallowed_methods, reason = "a simulation binds no socket")]
fn has_local_listener(address: &str) -> bool {
    let address = address.rsplit_once("//").map_or(address, |(_, rest)| rest);
    let is_taken =
        |it: SocketAddr| TcpListener::bind(it).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    !quorate_env::is_simulated() && address.parse().is_ok_and(is_taken)
}

async fn retire(place: &Place, former: &FormerWitness) -> Result<(), Problem> {
    let is_former = |it: &Stored| Some(it.history) == former.history || Some(it.record.id) == former.id;
    let version = match place.carry_out(Operation::Read).await {
        Ok((found, version)) if is_former(&found) => Some(version),
        // It is retired already, or another cluster's record has taken its place.
        Ok(_) => return Ok(()),
        // A former majority would create it again.
        Err(Problem::Missing) => None,
        Err(problem) => return Err(problem),
    };
    let mut retired = Stored::new(former.successor, former.successor);
    retired.record = Record::default();
    place.write(version.as_deref(), retired).await?;
    tracing::info!(location = former.location, "retired the former cluster's witness");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "this is about real sockets")]
    fn a_local_address_is_not_enough_without_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(has_local_listener(&listener.local_addr().unwrap().to_string()));
        assert!(!has_local_listener("127.0.0.1:0"));
    }
}
