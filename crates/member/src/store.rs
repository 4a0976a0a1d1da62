//! The store: proposals, reads, applied changes and leases. It knows no protocol and no users. Requests reach it
//! through a permit of the gate.

pub(crate) mod leader_job;
pub(crate) mod leases;
pub mod machine;
pub(crate) mod member;
pub(crate) mod observer;
pub(crate) mod output;
pub(crate) mod peer_requests;

pub(crate) mod shared_kv;
pub(crate) mod status;
mod timings;

use std::sync::Arc;

use bytes::Bytes;
use quorate::Handle;
use quorate_kv::{Applied, Kv};
use quorate_marks::reached;
use tokio::runtime::Handle as Runtime;

use crate::Error;
use leases::Leases;
use machine::KvMachine;
use member::MemberState;

use shared_kv::SharedKv;

/// The replicated store, as one thread uses it.
#[derive(Clone)]
pub struct Store {
    pub member: Arc<MemberState>,
    pub handle: Handle<KvMachine>,
    pub(crate) kv: Arc<SharedKv>,
    /// Whether requests run on a thread other than the node's, and so read `kv` directly.
    pub off_thread: bool,
    pub(crate) leases: Arc<Leases>,
}

impl Store {
    /// The same store, for the thread of another runtime.
    pub fn for_thread(&self, runtime: &Runtime) -> Store {
        Store {
            handle: self.handle.for_thread(runtime),
            off_thread: true,
            ..self.clone()
        }
    }

    /// Replicates an encoded command, whose response has at most one key.
    pub async fn propose(&self, command: Bytes) -> Result<Applied, Error> {
        Ok(self.handle.propose(command).await??.applied)
    }

    /// Waits until this member has applied every write that was acknowledged before the call.
    pub async fn sync(&self) -> Result<(), Error> {
        Ok(self.handle.read(|_| ()).await?)
    }

    /// Catches up with the leader. Returns false as soon as this member knows no leader.
    pub async fn sync_if_led(&self) -> Result<bool, Error> {
        let mut status = self.member.status.clone();
        tokio::select! {
            biased;
            _ = status.wait_for(|now| now.leader.is_none()) => Ok(false),
            synced = self.sync() => match synced {
                Ok(()) => Ok(true),
                Err(Error::NotExecuted(quorate::Reason::NoLeader | quorate::Reason::LeaderChanged)) => Ok(false),
                Err(error) => Err(error),
            },
        }
    }

    /// Reads this member's state. The read is linearizable unless
    /// `serializable` allows a stale state. `look` may run on the node's thread and must be quick.
    pub async fn read<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let mut serializable = serializable;
        if self.off_thread {
            if !serializable {
                self.handle.catch_up().await?;
            }
            if let Some(kv) = self.kv.try_read() {
                reached!("member.read.beside_node");
                return Ok(look(&kv));
            }
            reached!("member.read.during_batch");
            // The state here now includes what a linearizable read must see.
            serializable = true;
        }
        self.read_on_node(serializable, look).await
    }

    /// The same on the node's thread.
    pub async fn read_on_node<R: Send + 'static>(
        &self,
        serializable: bool,
        look: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let look = |machine: &KvMachine| look(&machine.kv());
        let looked = if serializable {
            self.handle.local(look).await
        } else {
            self.handle.read(look).await
        };
        Ok(looked?)
    }
}

/// Runs a read on tokio's blocking threads. It may take long, and holds up no other request there.
pub async fn blocking_read<R: Send + 'static>(
    read: impl FnOnce() -> Result<R, quorate_kv::Error> + Send + 'static,
) -> Result<R, Error> {
    match quorate_env::spawn_blocking(read).await {
        Ok(found) => Ok(found?),
        Err(error) => Err(Error::Internal(format!("etcdserver: the read failed: {error}"))),
    }
}

/// Groups items for commands of at most `max_bytes`. A larger item is alone.
pub(crate) fn batches<T>(
    items: Vec<T>,
    max_bytes: usize,
    size: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = items.next()?;
        let (mut bytes, mut batch) = (size(&first), vec![first]);
        while let Some(item) = items.next_if(|item| bytes + size(item) <= max_bytes) {
            bytes += size(&item);
            batch.push(item);
        }
        Some(batch)
    })
}
