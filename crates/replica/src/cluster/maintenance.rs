//! Maintenance requests: a member's status, alarms, defragmentation, hashes, snapshots and leadership transfer.

use std::time::Duration;

use quorate::TransferError;
use quorate_base::NodeId;
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Command, HashKv, Kv, NoRoom, ReadView, Response, Size};
use tokio::sync::OwnedSemaphorePermit;

use super::space;
use crate::replica::{Rows, blocking_read};
use crate::{Caller, Code, Error, Lifecycle, MemberInfo, Replica, Reply};

/// How often a defragmentation is tried. A full disk may have room for the copy a moment later, since the log
/// removes what the last flush made durable.
const DEFRAGMENTATIONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// The state of one member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The state of its Raft node.
    pub node: quorate::Status,
    /// The size of its store.
    pub size: Size,
    /// The size that the store can reach: its quota, or what the disk has space for. `None` if unknown.
    pub max_size: Option<u64>,
    /// The cluster's active alarms.
    pub alarms: Vec<Alarm>,
    /// Whether it serves requests.
    pub lifecycle: Lifecycle,
}

/// Everything that a snapshot contains.
#[non_exhaustive]
pub struct SnapshotView {
    /// The store.
    pub view: ReadView,
    /// The members.
    pub members: Vec<MemberInfo>,
    /// Hold this until the snapshot is sent. It limits the number of concurrent snapshots.
    pub permit: OwnedSemaphorePermit,
    /// No leader has confirmed the view, so it may lack acknowledged writes.
    pub is_stale: bool,
}

impl Replica {
    /// The state of this member. Learners answer too, and so does a member without a leader. It does not wait for
    /// the member to serve: one that does not know yet whether authentication is on answers anybody, since this is its
    /// own health, as in its metrics.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, caller: &Caller) -> Result<MemberStatus, Error> {
        let lifecycle = self.lifecycle();
        if lifecycle != Lifecycle::Joining {
            self.check_user_without_waiting(caller).await?;
        }
        let (size, alarms) = self.size_and_alarms().await?;
        Ok(MemberStatus {
            node: self.handle.status(),
            max_size: space::largest_size(self, size.total),
            size,
            alarms: self.with_pending_alarms(alarms),
            lifecycle,
        })
    }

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
        self.admit(caller).await?;
        match action {
            AlarmAction::Get => self.check_user(caller).await?,
            AlarmAction::Activate | AlarmAction::Deactivate => {
                self.check_root(caller).await?;
                self.confirm_root(caller).await?;
            }
        }
        if action == AlarmAction::Get && self.is_stalled() {
            // The list would never be committed.
            let mut value = self.with_pending_alarms(self.read_unchecked(true, Kv::alarms).await?);
            value.retain(|alarm| kind.is_none_or(|kind| kind == alarm.kind));
            let revision = self.revision();
            return Ok(Reply { revision, value });
        }
        let applied = self
            .propose(&Command::Alarm { action, member, kind }, caller)
            .await?;
        match applied.response {
            Response::Alarm(value) => Ok(Reply {
                revision: applied.revision,
                value,
            }),
            _ => Err(Error::mismatched_response()),
        }
    }

    /// Returns the store's unused space to the file system. The member keeps serving meanwhile. Needs the `root`
    /// role.
    ///
    /// # Errors
    /// [`Error::Defragment`] if the disk has no space for the copy.
    pub async fn defragment(&self, caller: &Caller) -> Result<(), Error> {
        self.ready_as_voter().await?;
        self.check_root(caller).await?;
        for _ in 1..DEFRAGMENTATIONS {
            if self.defragment_once().await?.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.defragment_once().await?.map_err(Error::Defragment)
    }

    /// A hash of this member's whole store. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash(&self, caller: &Caller) -> Result<u32, Error> {
        self.ready_as_voter().await?;
        let view = self.view_for_root(caller).await?;
        blocking_read(move || view.hash()).await
    }

    /// A hash of this member's keys up to a revision; 0 means the latest. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash_kv(&self, caller: &Caller, revision: i64) -> Result<HashKv, Error> {
        self.ready_as_voter().await?;
        let view = self.view_for_root(caller).await?;
        blocking_read(move || view.hash_kv(revision)).await
    }

    /// This member's state for a snapshot. Waits while too many snapshots are in progress. Learners serve
    /// snapshots too. Needs the `root` role.
    ///
    /// # Errors
    /// See [`Error`]. A member refuses if it has restarted without a quorum and may lack writes that it had served.
    pub async fn snapshot(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        let snapshot = self.snapshot_even_if_incomplete(caller).await?;
        // The log does not record that its last entries were committed. Only a leader can tell.
        let node = self.handle.status();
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
        Ok(snapshot)
    }

    /// Like [`snapshot`](Replica::snapshot), for a caller that tells its user if the view
    /// [is stale](SnapshotView::is_stale).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn snapshot_even_if_incomplete(&self, caller: &Caller) -> Result<SnapshotView, Error> {
        self.check_root(caller).await?;
        let permit = self.snapshots.clone().acquire_owned().await;
        // Waiting longer would make the client time out, although a stale snapshot may be all that is left.
        let synced = tokio::time::timeout(self.cut_off_after(), self.sync_if_led()).await;
        let is_stale = !matches!(synced, Ok(Ok(true)));
        if is_stale {
            tracing::warn!("a snapshot was requested that no leader confirms: it may lack recent writes");
        }
        Ok(SnapshotView {
            permit: permit.map_err(|_| Error::Stopped)?,
            view: self.view_for_root(caller).await?,
            members: self.members_unchecked(),
            is_stale,
        })
    }

    /// Transfers leadership from this member to a voter. Needs the `root` role.
    ///
    /// # Errors
    /// [`Error::Transfer`] if this member is not the leader, or the target does not take over.
    pub async fn transfer_leadership(&self, caller: &Caller, target: NodeId) -> Result<(), Error> {
        self.admit_root(caller).await?;
        let now = self.handle.status();
        if !now.is_leader() {
            return Err(TransferError::NotLeader(now.leader).into());
        }
        if !now.membership.voters.contains(&target) {
            return Err(TransferError::NotMember.into());
        }
        self.handle.transfer(Some(target)).await?;
        Ok(())
    }

    /// A view of the whole store, if the users in that same view give the caller the `root` role.
    async fn view_for_root(&self, caller: &Caller) -> Result<ReadView, Error> {
        let view = self.read_for(caller, true, Rows::InMemory, |kv, who| {
            kv.auth().check_root(who)?;
            Ok(kv.read_view())
        });
        view.await
    }

    async fn defragment_once(&self) -> Result<Result<(), NoRoom>, Error> {
        let started = self.handle.local(|machine| machine.kv().defragment()).await?;
        let mut status = self.status.clone();
        loop {
            // This registers before the check, so that no work that ends in between is missed.
            let work_done = self.store_status.work_done.notified();
            tokio::pin!(work_done);
            work_done.as_mut().enable();
            if let Some(end) = started.end() {
                return Ok(end);
            }
            tokio::select! {
                () = work_done => {}
                _ = status.wait_for(|now| now.stopping) => return Err(Error::Stopped),
            }
        }
    }
}
