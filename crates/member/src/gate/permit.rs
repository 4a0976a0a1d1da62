//! [`Permit`]: a request's access to the store.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_kv::{Applied, Command, Kv, Requester};

use super::Gate;
use crate::store::Store;
use crate::store::output::{Kept, Output};
use crate::{Caller, Error};

/// Proof that the gate has admitted a caller. Until then a member may not even know whether authentication is on, so
/// every authorization needs one.
#[derive(Clone, Copy)]
pub struct Permit<'a> {
    pub(super) gate: &'a Gate,
    pub caller: &'a Caller,
}

/// Where a read finds its rows.
#[derive(Clone, Copy)]
pub enum Rows {
    InMemory,
    /// Some rows may be on the disk. Such a read waits for its turn on the node's thread. On a client's
    /// thread, it would hold the store's lock while it reads the disk, and the node would wait for the lock.
    OnDisk,
}

impl<'a> Permit<'a> {
    /// The store, for a request that is authorized already, or when its command is applied.
    pub fn store(&self) -> &'a Store {
        &self.gate.store
    }

    /// Reads for a client. `look` checks that the user may read this.
    pub async fn read<R: Send + 'static>(
        &self,
        serializable: bool,
        rows: Rows,
        look: impl FnOnce(&Kv, Option<&Requester>) -> Result<R, quorate_kv::Error> + Send + 'static,
    ) -> Result<R, Error> {
        // A repair may have begun while the request waited.
        self.gate.ready().await?;
        let signer = if self.gate.auth.is_enabled() {
            self.gate.await_token(&self.caller.credentials).await?
        } else {
            None
        };
        let (auth, credentials) = (self.gate.auth.clone(), self.caller.credentials.clone());
        let look = move |kv: &Kv| {
            let who = auth.requester(&credentials, signer, kv.auth())?;
            look(kv, who.as_ref())
        };
        let found = match rows {
            Rows::InMemory => self.store().read(serializable, look).await?,
            Rows::OnDisk => self.store().read_on_node(serializable, look).await?,
        };
        Ok(found?)
    }

    /// Replicates the command of a client, if its response has at most one key.
    pub async fn propose(&self, command: &Command) -> Result<Applied, Error> {
        let who = self.requester().await?;
        self.store().propose(command.encode_from(who.as_ref())).await
    }

    /// Replicates an encoded command, and returns its detail too.
    ///
    /// `on_applied` runs after the command was applied, even if the caller is canceled meanwhile.
    pub(crate) async fn propose_detailed(
        &self,
        command: Bytes,
        on_applied: impl FnOnce(&Applied, Option<&Kept>) + Send + 'static,
    ) -> Result<(Applied, Option<Kept>), Error> {
        let handle = self.store().handle.clone();
        let proposal = Box::pin(async move {
            let Output { applied, detail } = handle.propose(command).await??;
            on_applied(&applied, detail.as_deref());
            Ok((applied, detail.map(|detail| *detail)))
        });
        uncancellable(proposal).await
    }

    /// For requests that would grow the stores. Refuses them while this member's disk is full, or while the
    /// NOSPACE alarm of any member is on. As in etcd, an invalid token is refused first.
    pub async fn check_space(&self) -> Result<(), Error> {
        if let Err(error) = self.gate.check_room() {
            self.requester().await?;
            return Err(error);
        }
        Ok(())
    }
}

/// Awaits a future, and lets a task finish it if the caller is canceled.
async fn uncancellable<T: Send + 'static>(future: BoxFuture<'static, T>) -> T {
    struct Finish<T: Send + 'static>(Option<BoxFuture<'static, T>>);

    impl<T: Send + 'static> Drop for Finish<T> {
        fn drop(&mut self) {
            if let Some(future) = self.0.take()
                && !std::thread::panicking()
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                quorate_env::spawn_on(future, &runtime);
            }
        }
    }

    let mut finish = Finish(Some(future));
    let output = finish.0.as_mut().expect("set above").await;
    finish.0 = None;
    output
}
