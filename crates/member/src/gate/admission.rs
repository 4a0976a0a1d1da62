//! Admission: whether this member serves a request now. The order of the checks is etcd's, and decides which
//! error a client gets when several apply.

use quorate::Reason;
use tokio::sync::watch;

use super::Gate;
use super::permit::Permit;
use crate::{Caller, Error, Lifecycle};

impl Gate {
    /// Why this member refuses to serve data, if it does. A member under repair gives the error of a joining one,
    /// which tells clients of all versions that the request was not executed.
    pub fn refusal(&self) -> Option<Error> {
        let repairing = (self.lifecycle() == Lifecycle::Repairing).then_some(Error::Joining);
        repairing.or_else(|| {
            self.check_withdrawn()
                .and_then(|()| self.check_undisputed())
                .err()
        })
    }

    /// Completes when this member has a [`refusal`](Self::refusal).
    pub async fn refusing(&self) -> Error {
        let mut lifecycle = self.lifecycle.clone();
        quorate_env::select! {
            // This fails when the member is stopping.
            Ok(()) = async { lifecycle.wait_for(|now| *now == Lifecycle::Repairing).await.map(drop) } => Error::Joining,
            () = self.withdrawn() => Error::DiskFull,
            error = self.disputed() => error,
        }
    }

    /// Admits a request that needs a voter. It waits until this member has caught up after its start.
    pub fn admit<'a>(&'a self, caller: &'a Caller) -> impl Future<Output = Result<Permit<'a>, Error>> {
        self.admit_read(caller, false)
    }

    /// Like [`admit`](Gate::admit), but learners serve a read that is `serializable`.
    pub async fn admit_read<'a>(
        &'a self,
        caller: &'a Caller,
        serializable: bool,
    ) -> Result<Permit<'a>, Error> {
        self.check_withdrawn()?;
        if !serializable {
            self.check_learner()?;
        }
        if caller.require_leader {
            self.check_leader(caller).await?;
        }
        if !self.lifecycle().is_serving() {
            // A request that needs a leader may wait for the election of a cluster that is just starting.
            self.until_serving(!serializable).await?;
            if !serializable {
                self.check_learner()?;
            }
        }
        self.check_undisputed()?;
        Ok(Permit { gate: self, caller })
    }

    /// Like [`admit`](Gate::admit), for a request that needs the `root` role.
    pub async fn admit_root<'a>(&'a self, caller: &'a Caller) -> Result<Permit<'a>, Error> {
        let permit = self.admit(caller).await?;
        permit.check_root().await?;
        Ok(permit)
    }

    /// Admits a request that any member with the cluster's state serves, even a learner or one with a full disk.
    pub async fn admit_local<'a>(&'a self, caller: &'a Caller) -> Result<Permit<'a>, Error> {
        self.ready().await?;
        Ok(Permit { gate: self, caller })
    }

    /// Like [`admit_local`](Gate::admit_local), except on a learner. A joining member may learn its role only during the wait.
    pub async fn admit_on_voter<'a>(&'a self, caller: &'a Caller) -> Result<Permit<'a>, Error> {
        self.check_learner()?;
        let permit = self.admit_local(caller).await?;
        self.check_learner()?;
        Ok(permit)
    }

    /// Fails if the caller requires a leader and none is known. A member that has just started waits for one
    /// first: etcd accepts no clients before that, and its clients give up a watch that is refused this way.
    pub async fn check_leader(&self, caller: &Caller) -> Result<(), Error> {
        if !caller.require_leader || self.member.leader().is_some() {
            return Ok(());
        }
        if self.lifecycle().is_serving() {
            return Err(Error::NO_LEADER);
        }
        let led = self.wait_for(&self.member.status, |now| now.leader.is_some() || now.stopping);
        Box::pin(self.unless_joining_without_leader(led)).await
    }

    /// Completes when a stream of this caller must end, with the reason.
    pub async fn interruption(&self, caller: &Caller) -> Error {
        quorate_env::select! {
            () = self.member.leaderless(), if caller.require_leader => Error::NO_LEADER,
            error = self.refusing() => error,
            () = self.member.stopping() => Error::Stopped,
        }
    }

    fn check_learner(&self) -> Result<(), Error> {
        if self.member.is_learner() {
            Err(Error::Learner)
        } else {
            Ok(())
        }
    }

    /// Waits until this member [serves](Lifecycle::is_serving), but no longer than a request may take. Fails
    /// if its store is disputed.
    pub async fn ready(&self) -> Result<(), Error> {
        self.until_serving(false).await?;
        self.check_undisputed()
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
        quorate_env::select! {
            waited = wait => waited,
            () = self.member.leaderless(), if self.lifecycle() == Lifecycle::Joining => Err(Error::NO_LEADER),
        }
    }

    /// For health checks: fails unless this member has the cluster's state. A joining member with a leader may be
    /// about to get it, so the check then waits as a request would.
    pub async fn check_joined(&self) -> Result<(), Error> {
        self.check_withdrawn()?;
        match (self.lifecycle(), self.member.leader()) {
            (Lifecycle::Joining, None) | (Lifecycle::Repairing, _) => Err(Error::Joining),
            (Lifecycle::Joining, Some(_)) => self.ready().await,
            _ => self.check_undisputed(),
        }
    }

    /// Waits for a condition, but no longer than a request may take.
    async fn wait_for<T>(
        &self,
        value: &watch::Receiver<T>,
        condition: impl FnMut(&T) -> bool,
    ) -> Result<(), Error> {
        let mut value = value.clone();
        match tokio::time::timeout(self.member.config.timeout, value.wait_for(condition)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::NotExecuted(Reason::Stopped)),
            Err(_) if self.member.leader().is_none() => Err(Error::NO_LEADER),
            Err(_) => Err(Error::NotExecuted(Reason::Timeout)),
        }
    }
}
