//! Maintenance requests: alarms, defragmentation, hashes, snapshots and leadership transfer.

use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate::TransferError;
use quorate_base::NodeId;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command, HashKv, Kv, NoRoom, ReadView, Response};
use tokio::sync::OwnedSemaphorePermit;
use tracing::field::display;

use crate::gate::audit::Protocol;
use crate::gate::permit::{Permit, Rows};
use crate::gate::workers::Work;
use crate::{Caller, Cluster, Code, Error, Lifecycle, MemberInfo, Reply, alarm_name};

/// How often a defragmentation is tried. A full disk may have room for the copy a moment later, since the log
/// removes what the last flush made durable.
const DEFRAGMENTATIONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// Everything that a snapshot contains.
pub struct SnapshotView {
    /// The store.
    pub view: ReadView,
    /// Completes if the view must be dropped before it has been sent.
    pub outgrown: BoxFuture<'static, Error>,
    /// The members.
    pub members: Vec<MemberInfo>,
    /// Hold this until the snapshot is sent. It limits the number of concurrent snapshots.
    pub permit: OwnedSemaphorePermit,
    /// No leader has confirmed the view, so it may lack acknowledged writes.
    pub is_stale: bool,
}

impl Cluster {
    /// Lists, raises or clears alarms, and returns those concerned. Changes need the `root` role. The arguments
    /// are those of [`Command::Alarm`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn alarm(
        &self,
        caller: &Caller,
        action: AlarmAction,
        member: u64,
        kind: Option<AlarmKind>,
    ) -> Result<Reply<Vec<Alarm>>, Error> {
        let audit = self.audit(
            Protocol::Etcd.operation("Alarm", action == AlarmAction::Get),
            caller,
            |line| {
                line.text("action", &format!("{action:?}").to_lowercase());
                line.text("alarm", kind.map_or("", alarm_name));
                line.member(member);
            },
        );
        let request = async move {
            let permit = self.gate.admit(caller).await?;
            match action {
                AlarmAction::Get => permit.check_user().await?,
                AlarmAction::Activate | AlarmAction::Deactivate => {
                    permit.check_root().await?;
                    permit.confirm_root().await?;
                }
            }
            if action == AlarmAction::Get && self.gate.is_stalled() {
                // The list would never be committed.
                let mut value = self.with_pending_alarms(self.read_unchecked(true, Kv::alarms).await?);
                value.retain(|alarm| kind.is_none_or(|kind| kind == alarm.kind));
                let revision = self.revision();
                return Ok(Reply { revision, value });
            }
            let applied = permit.propose(&Command::Alarm { action, member, kind }).await?;
            match applied.response {
                Response::Alarm(value) => Ok(Reply {
                    revision: applied.revision,
                    value,
                }),
                _ => Err(Error::mismatched_response()),
            }
        };
        audit.around(request).await
    }

    /// Returns the store's unused space to the file system. The member keeps serving meanwhile. Needs the `root`
    /// role.
    ///
    /// # Errors
    /// [`Error::Defragment`] if the disk has no space for the copy.
    pub async fn defragment(&self, caller: &Caller) -> Result<(), Error> {
        let audit = self.audit(Protocol::Etcd.logged("Defragment"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit_on_voter(caller).await?;
            permit.check_root().await?;
            for _ in 1..DEFRAGMENTATIONS {
                if self.defragment_once().await?.is_ok() {
                    return Ok(());
                }
                tokio::time::sleep(PAUSE).await;
            }
            self.defragment_once().await?.map_err(Error::Defragment)
        };
        audit.around(request).await
    }

    /// A hash of this member's whole store. It does not depend on the log, so restarts and elections leave it
    /// unchanged. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash(&self, caller: &Caller) -> Result<u32, Error> {
        let audit = self.audit(Protocol::Etcd.logged("Hash"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit_on_voter(caller).await?;
            permit.check_root().await?;
            permit
                .read_view(Work::Hash, move |view| view.content_hash())
                .await
        };
        audit.around(request).await
    }

    /// A hash of this member's keys up to a revision; 0 means the latest. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash_kv(&self, caller: &Caller, revision: i64) -> Result<HashKv, Error> {
        let audit = self.audit(Protocol::Etcd.logged("HashKV"), caller, |_| ());
        let request = async move {
            let permit = self.gate.admit_on_voter(caller).await?;
            permit.check_root().await?;
            permit
                .read_view(Work::Hash, move |view| view.hash_kv(revision))
                .await
        };
        audit.around(request).await
    }

    /// This member's state for a snapshot. Waits while too many snapshots are in progress. Learners serve
    /// snapshots too. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`]. A member refuses if it has restarted without a quorum and may lack writes that it had served.
    pub async fn snapshot(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        self.begin_snapshot(caller, |snapshot| self.check_complete(snapshot))
            .await
    }

    fn check_complete(&self, snapshot: &SnapshotView) -> Result<(), Error> {
        // The log does not record that its last entries were committed. Only a leader can tell.
        let node = self.node().status();
        if snapshot.is_stale && self.lifecycle() == Lifecycle::Stale && node.last_log.index > node.applied {
            if node.leader.is_some() {
                return Err(Error::Joining);
            }
            return Err(Error::Refused {
                code: Code::Unavailable,
                message: "etcdserver: this member restarted without a quorum and may lack its last writes; \
                          use `quorate snapshot save` to accept that, or `quorate recover` to keep them"
                    .into(),
            });
        }
        Ok(())
    }

    /// Like [`snapshot`](Cluster::snapshot), for a caller that tells its user if the view
    /// [is stale](SnapshotView::is_stale).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn snapshot_even_if_incomplete(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        self.begin_snapshot(caller, |_| Ok(())).await
    }

    /// A snapshot has every key and password hash, so even the server's own log names its user.
    async fn begin_snapshot(
        &self,
        caller: &Caller,
        check: impl FnOnce(&SnapshotView) -> Result<(), Error>,
    ) -> Result<SnapshotView, Error> {
        let mut audit = self.audit(Protocol::Etcd.logged("Snapshot"), caller, |_| ());
        let snapshot = self.snapshot_view(caller).await.and_then(|(snapshot, revision)| {
            check(&snapshot)?;
            let (by, from) = (self.client(caller).user(), caller.address.map(display));
            tracing::info!(by, from, revision, "sending a snapshot to a client");
            audit.note(|line| line.revision = Some(revision));
            Ok(snapshot)
        });
        audit.end(snapshot)
    }

    async fn snapshot_view(&self, caller: &Caller) -> Result<(SnapshotView, i64), Error> {
        let permit = self.gate.admit_local(caller).await?;
        permit.check_root().await?;
        let turn = self.state.snapshots.clone().acquire_owned();
        let turn = self.gate.budget.await_snapshot_turn(turn).await;
        // Waiting longer would make the client time out, although a stale snapshot may be all that is left.
        let synced = tokio::time::timeout(self.member.cut_off_after(), permit.store().sync_if_led()).await;
        let is_stale = !matches!(synced, Ok(Ok(true)));
        if is_stale {
            tracing::warn!("a snapshot was requested that no leader confirms: it may lack recent writes");
        }
        let turn = turn.map_err(|_| Error::Stopped)?;
        let (view, revision) = view_for_root(permit).await?;
        let snapshot = SnapshotView {
            permit: turn,
            outgrown: Box::pin(self.gate.view_outgrown(&view)),
            view,
            members: self.members_unchecked(),
            is_stale,
        };
        Ok((snapshot, revision))
    }

    /// Transfers leadership from this member to a voter. Needs the `root` role.
    ///
    /// # Errors
    /// [`Error::Transfer`] if this member is not the leader, or the target does not take over.
    pub async fn transfer_leadership(&self, caller: &Caller, target: NodeId) -> Result<(), Error> {
        let audit = self.audit(Protocol::Etcd.logged("MoveLeader"), caller, |line| {
            line.member(target.0)
        });
        let request = async move {
            self.admit_root(caller).await?;
            let now = self.node().status();
            if !now.is_leader() {
                return Err(TransferError::NotLeader(now.leader).into());
            }
            if !now.membership.voters.contains(&target) {
                return Err(TransferError::NotMember.into());
            }
            self.node().transfer(Some(target)).await?;
            Ok(())
        };
        audit.around(request).await
    }

    async fn defragment_once(&self) -> Result<Result<(), NoRoom>, Error> {
        let started = self.node().local(|machine| machine.kv().defragment()).await?;
        let mut status = self.member.status.clone();
        loop {
            // This registers before the check, so that no work that ends in between is missed.
            let work_done = self.member.store_status.work_done.notified();
            tokio::pin!(work_done);
            work_done.as_mut().enable();
            if let Some(end) = started.end() {
                return Ok(end);
            }
            quorate_env::select! {
                () = work_done => {}
                _ = status.wait_for(|now| now.stopping) => return Err(Error::Stopped),
            }
        }
    }
}

/// A view of the whole store with its revision, if the users in that same view give the caller the `root` role.
async fn view_for_root(permit: Permit<'_>) -> Result<(ReadView, i64), Error> {
    let view = permit.read(true, Rows::InMemory, |kv, who| {
        kv.auth().check_root(who)?;
        Ok((kv.read_view(), kv.revision()))
    });
    view.await
}
