//! Admission: whether this member serves a request now. The order of the checks is etcd's, and decides which
//! error a client gets when several apply.

use std::sync::Arc;
use std::time::Duration;

use quorate::Reason;
use tokio::sync::watch;

use crate::{Caller, Error, Lifecycle, Replica};

/// How often a member that refuses requests checks whether it still does.
const REFUSAL_POLL: Duration = Duration::from_millis(100);

/// Ends ZooKeeper's connections and wakes Consul's blocking queries while this member refuses requests, so that their
/// clients move to another member. Other streams follow [`Replica::refusing`] themselves.
pub(crate) async fn end_waits_when_refusing(replica: Arc<Replica>) {
    let follow = async {
        loop {
            replica.refusing().await;
            if let Some(tree) = replica.tree_observer.get() {
                tree.store_replaced();
            }
            replica.consul.waiters.wake_all();
            tokio::time::sleep(REFUSAL_POLL).await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = replica.stopping() => {}
    }
}

impl Replica {
    /// Why this member refuses to serve data, if it does. A member under repair gives the error of a joining one,
    /// which tells clients of all versions that the request was not executed.
    pub fn refusal(&self) -> Option<Error> {
        let repairing = (self.lifecycle() == Lifecycle::Repairing).then_some(Error::Joining);
        repairing.or_else(|| self.check_withdrawn().err())
    }

    /// Completes when this member has a [`refusal`](Replica::refusal).
    pub async fn refusing(&self) -> Error {
        let mut lifecycle = self.lifecycle.clone();
        tokio::select! {
            // This fails when the member is stopping.
            Ok(()) = async { lifecycle.wait_for(|now| *now == Lifecycle::Repairing).await.map(drop) } => Error::Joining,
            () = self.withdrawn() => Error::DiskFull,
        }
    }

    /// Checks that this member is not a learner and knows a leader if the caller requires one, then waits until
    /// it has caught up after its start.
    ///
    /// The request methods do this themselves. A front end needs it only before an error of its own, or for an
    /// operation that it composes of several requests.
    ///
    /// # Errors
    /// If this member does not serve the request.
    pub async fn admit(&self, caller: &Caller) -> Result<(), Error> {
        self.admit_read(caller, false).await
    }

    /// Like [`admit`](Replica::admit), but learners serve a read that is `serializable`.
    ///
    /// # Errors
    /// If this member does not serve the request.
    pub async fn admit_read(&self, caller: &Caller, serializable: bool) -> Result<(), Error> {
        self.check_withdrawn()?;
        if !serializable {
            self.check_learner()?;
        }
        self.check_leader(caller).await?;
        if self.lifecycle().is_serving() {
            return Ok(());
        }
        // A request that needs a leader may wait for the election of a cluster that is just starting.
        self.until_serving(!serializable).await?;
        if serializable {
            Ok(())
        } else {
            self.check_learner()
        }
    }

    /// Like [`admit`](Replica::admit), for a request that needs the `root` role.
    ///
    /// # Errors
    /// If this member does not serve the request, or the user lacks the role.
    pub async fn admit_root(&self, caller: &Caller) -> Result<(), Error> {
        self.admit(caller).await?;
        self.check_root(caller).await
    }

    /// Fails if the caller requires a leader and none is known. A member that has just started waits for one
    /// first: etcd accepts no clients before that, and its clients give up a watch that is refused this way.
    ///
    /// # Errors
    /// If there is no leader.
    pub async fn check_leader(&self, caller: &Caller) -> Result<(), Error> {
        if !caller.require_leader || self.leader().is_some() {
            return Ok(());
        }
        if self.lifecycle().is_serving() {
            return Err(Error::NO_LEADER);
        }
        let led = self.wait_for(&self.status, |now| now.leader.is_some() || now.stopping);
        Box::pin(self.unless_joining_without_leader(led)).await
    }

    /// Completes when a stream of this caller must end, with the reason.
    pub async fn interruption(&self, caller: &Caller) -> Error {
        tokio::select! {
            () = self.leaderless(), if caller.require_leader => Error::NO_LEADER,
            error = self.refusing() => error,
            () = self.stopping() => Error::Stopped,
        }
    }

    /// Like [`ready`](Replica::ready), for a request that learners do not serve. A joining member may learn its role
    /// only during the wait.
    pub(crate) async fn ready_as_voter(&self) -> Result<(), Error> {
        self.check_learner()?;
        self.ready().await?;
        self.check_learner()
    }

    fn check_learner(&self) -> Result<(), Error> {
        if self.is_learner() {
            Err(Error::Learner)
        } else {
            Ok(())
        }
    }

    /// Fails until every member supports this feature level.
    pub(crate) fn check_level(&self, level: u32) -> Result<(), Error> {
        if self.status.borrow().membership.level >= level {
            Ok(())
        } else {
            Err(Error::UpgradeRequired)
        }
    }

    /// For requests that would grow the stores. Refuses them while this member's disk is full, or while the
    /// NOSPACE alarm of any member is on. As in etcd, an invalid token is refused first.
    pub(crate) async fn check_space(&self, caller: &Caller) -> Result<(), Error> {
        if let Err(error) = self.check_room() {
            self.requester(caller).await?;
            return Err(error);
        }
        Ok(())
    }

    /// Waits until this member [serves](Lifecycle::is_serving), but no longer than a request may take.
    ///
    /// # Errors
    /// If it does not serve by then.
    pub async fn ready(&self) -> Result<(), Error> {
        self.until_serving(false).await
    }

    async fn until_serving(&self, awaits_election: bool) -> Result<(), Error> {
        if self.lifecycle().is_serving() {
            return Ok(());
        }
        // Boxed to keep the future of every request small.
        let waited = Box::pin(async {
            // A repair takes too long to wait for.
            let is_decided = |now: &Lifecycle| now.is_serving() || *now == Lifecycle::Repairing;
            let decided = self.wait_for(&self.lifecycle, is_decided);
            if awaits_election {
                decided.await
            } else {
                self.unless_joining_without_leader(decided).await
            }
        });
        match waited.await {
            Err(Error::NotExecuted(Reason::Timeout)) if self.lifecycle() == Lifecycle::Joining => {
                Err(Error::Joining)
            }
            Ok(()) if !self.lifecycle().is_serving() => Err(Error::Joining),
            waited => waited,
        }
    }

    /// Ends a wait early on a joining member that finds no leader, so that the client learns the reason before its
    /// own timeout.
    async fn unless_joining_without_leader(
        &self,
        wait: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        tokio::select! {
            waited = wait => waited,
            () = self.leaderless(), if self.lifecycle() == Lifecycle::Joining => Err(Error::NO_LEADER),
        }
    }

    /// For health checks: fails unless this member has the cluster's state. A joining member with a leader may be
    /// about to get it, so the check then waits as a request would.
    ///
    /// # Errors
    /// If this member is [joining](Lifecycle::Joining) or [being repaired](Lifecycle::Repairing).
    pub async fn check_joined(&self) -> Result<(), Error> {
        self.check_withdrawn()?;
        match (self.lifecycle(), self.leader()) {
            (Lifecycle::Joining, None) | (Lifecycle::Repairing, _) => Err(Error::Joining),
            (Lifecycle::Joining, Some(_)) => self.ready().await,
            _ => Ok(()),
        }
    }

    /// Waits for a condition, but no longer than a request may take.
    async fn wait_for<T>(
        &self,
        value: &watch::Receiver<T>,
        condition: impl FnMut(&T) -> bool,
    ) -> Result<(), Error> {
        let mut value = value.clone();
        match tokio::time::timeout(self.config.timeout, value.wait_for(condition)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::NotExecuted(Reason::Stopped)),
            Err(_) if self.leader().is_none() => Err(Error::NO_LEADER),
            Err(_) => Err(Error::NotExecuted(Reason::Timeout)),
        }
    }
}
