//! Runs the backup on a thread of its own, so that hashing, TLS and a slow store never delay Raft. The leader
//! writes the archive. A follower only learns from the leader how far the archive is, and keeps the later
//! entries in its log in case it has to take over. It also checks that it could: that it sees the same archive.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate::{LogReader, MetricsText, Status};
use quorate_archive::{Error, Limits, Position, Writer, check_destination};
use quorate_member::supervise::supervise;
use quorate_member::{Archiver, Replica, Unchecked};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::member::{Failures, Leader, PAUSE};
use super::objects::{Archive, ArchiveError, LocationRecord, Objects, Place};
use super::peer_keys::PeerKeys;
use super::peers::PeerLogs;
use super::state::{BackupState, MAX_RETAINED_BYTES, SLOW, now};

/// The feature level from which all members can read an encrypted timeline.
const ENCRYPTION_LEVEL: u32 = 6;
/// How long a stopped member tries to archive its last entries. The node closes its log a second later.
const LAST_ENTRIES: Duration = Duration::from_secs(4);
/// How long it then waits for cancelled uploads to be aborted.
const LAST_ABORTS: Duration = Duration::from_millis(900);
/// The interval at which a follower checks its destination, unless the timeline changes.
const DESTINATION_CHECK: Duration = Duration::from_secs(20);

/// How a server keeps an archive.
#[derive(Clone, Debug)]
pub struct BackupOptions {
    /// Where it is.
    pub place: Place,
    /// Every moment of this time can be restored.
    pub retention: Duration,
}

/// The continuous backup of one member. Clones share their state.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) options: BackupOptions,
    pub(super) state: Arc<BackupState>,
}

impl Backup {
    /// A backup that has not started yet.
    pub fn new(options: BackupOptions) -> Backup {
        let state = Arc::new(BackupState::new(&options.place));
        Backup { options, state }
    }

    /// Sets the cluster ID that the member's configuration gives a new cluster. A restored cluster has another
    /// ID, so the archive records both, to recognize a bootstrap after the data was lost.
    #[must_use]
    pub fn with_bootstrap_cluster(self, id: u64) -> Backup {
        self.state.bootstrap_cluster.get_or_init(|| id);
        self
    }

    /// The value for `quorate_member::Options::archiver`.
    pub fn archiver(&self) -> Arc<dyn Archiver> {
        self.state.clone()
    }

    /// Keeps the archive of the replica that was started with [`archiver`](Backup::archiver), until its node has
    /// stopped or this future is dropped. It restarts itself after a panic.
    // Boxed so that the writer is compiled in this crate, which is optimized less than the server.
    #[inline(never)]
    pub fn run(self, replica: Arc<Replica>) -> BoxFuture<'static, ()> {
        Box::pin(keep(replica.unchecked().clone(), self.options, self.state))
    }

    /// Adds the backup's series.
    pub fn render_metrics(&self, page: &mut MetricsText) {
        self.state.render(page);
    }
}

async fn keep(handle: Arc<Unchecked>, options: BackupOptions, state: Arc<BackupState>) {
    let log = handle.node().log_reader();
    let (mut ended, cancel) = oneshot::channel::<()>();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let keeper = Keeper {
        record: LocationRecord::new(handle.data_dir(), &options.place),
        handle,
        options,
        state: state.clone(),
        log,
        peer_keys: PeerKeys::default(),
    };
    let thread = runtime.and_then(|runtime| {
        std::thread::Builder::new()
            .name("quorate-backup".into())
            .spawn(move || {
                runtime.block_on(async {
                    tokio::select! {
                        () = supervise("backup", || keeper.run()) => {}
                        _ = cancel => {}
                    }
                });
                drop(keeper);
                // A hung file system must not keep this thread alive.
                runtime.shutdown_background();
            })
    });
    match thread {
        Ok(_) => ended.closed().await,
        Err(error) => Failures::default().add(&state, &error),
    }
}

struct Keeper {
    handle: Arc<Unchecked>,
    options: BackupOptions,
    state: Arc<BackupState>,
    log: LogReader,
    peer_keys: PeerKeys,
    record: LocationRecord,
}

/// Counts a panic as a failed attempt.
struct CountPanic<'a>(&'a BackupState);

impl Drop for CountPanic<'_> {
    fn drop(&mut self) {
        self.0
            .failures
            .fetch_add(std::thread::panicking().into(), Relaxed);
    }
}

/// Whether a member that has led continues to write. A member that is stopping does, since its successor may
/// be stopping too.
fn is_in_charge(status: &Status) -> bool {
    status.is_leader() || status.stopping
}

impl Keeper {
    async fn run(&self) {
        let _panics = CountPanic(&self.state);
        let (uploads, mut uploads_done) = mpsc::channel(1);
        tokio::select! {
            () = self.take_turns(uploads) => {}
            () = self.monitor() => {}
            () = self.confirm_current() => {}
        }
        // Aborts that take longer are left to the bucket's lifecycle rule.
        let _ = timeout(LAST_ABORTS, uploads_done.recv()).await;
    }

    /// Follows and leads in turn, until the node has stopped.
    async fn take_turns(&self, uploads: mpsc::Sender<()>) {
        let failures = Failures::default();
        let mut status = self.handle.node().subscribe();
        loop {
            tokio::select! {
                biased;
                _ = status.wait_for(Status::is_leader) => {}
                () = self.log.stopped() => return,
                () = self.follow(&failures) => {}
            }
            // After a panic, the age counts on from before it.
            let _ = self
                .state
                .leading_since
                .compare_exchange(0, now(), Relaxed, Relaxed);
            tokio::select! {
                () = self.lead(&failures, uploads.clone()) => return,
                _ = status.wait_for(|now| !is_in_charge(now)) => {}
            }
        }
    }

    async fn open(&self) -> Result<Archive, ArchiveError> {
        let (place, record) = (self.options.place.clone(), self.record.clone());
        // A directory on another machine may take its time.
        let archive = tokio::task::spawn_blocking(move || place.open_recorded(record));
        archive.await.map_err(std::io::Error::other)?
    }

    async fn follow(&self, failures: &Failures) {
        self.state.leading_since.store(0, Relaxed);
        self.state.saved.store(0, Relaxed);
        self.state.gaps.store(0, Relaxed);
        let poll = async {
            loop {
                // A leader of an earlier release refuses the request. The log then keeps up to its limit.
                if let Some(leader) = self.handle.leader()
                    && let Some(position) = self.handle.archive_position_at(leader).await
                    && let Some(position) = Position::from_bytes(&position)
                {
                    self.state.set_position(position);
                }
                sleep(PAUSE).await;
            }
        };
        tokio::join!(self.check_destination(failures), poll);
    }

    /// Without this, a mistake would show only when this member leads.
    async fn check_destination(&self, failures: &Failures) -> ! {
        let mut archive = None;
        let mut checked: Option<(Option<u64>, Instant)> = None;
        loop {
            let position = self.state.position();
            let timeline = position.map(|it| it.timeline());
            if checked.is_none_or(|(last, at)| last != timeline || at.elapsed() >= DESTINATION_CHECK) {
                let check = async {
                    // Without the share, the check below fails. This member must then begin no backup when it leads.
                    if let Some((timeline, leader)) = timeline.zip(self.handle.leader())
                        && let Some(location) = self.handle.archive_location_at(leader).await
                    {
                        self.record.save_leaders(&location, timeline).map_err(Error::io)?;
                    }
                    let archive = match &mut archive {
                        Some(archive) => archive,
                        none => none.insert(self.open().await.map_err(Error::io)?),
                    };
                    if let Some(position) = position {
                        let abandoned = check_destination(&Objects(archive), position).await?;
                        self.state.set_abandoned(abandoned);
                        self.record.save(position.timeline()).map_err(Error::io)?;
                    }
                    Ok(())
                };
                if let Err(error) = check.await {
                    failures.report(&self.state, &error);
                }
                checked = Some((timeline, Instant::now()));
            }
            sleep(PAUSE).await;
        }
    }

    fn encrypts(&self) -> bool {
        self.options.place.key_in_use().is_some()
    }

    /// Releases up to 0.2.0 cannot read an encrypted timeline, and clear text is not wanted. The log keeps the entries.
    async fn wait_for_format(&self, failures: &Failures) {
        let began = Instant::now();
        while self.encrypts() && self.handle.node().feature_level() < ENCRYPTION_LEVEL {
            // A new cluster finalizes itself within moments.
            if began.elapsed() > PAUSE {
                let reason =
                    "encrypted backups start once the upgrade is finalized: see `quorate upgrade status`";
                failures.add(&self.state, &reason);
            }
            sleep(PAUSE).await;
        }
    }

    /// Opens the archive once the cluster's record of encryption is up to date. So the marker is committed before the
    /// first encrypted object is written, and every later leader has applied it before it writes.
    async fn prepare(&self) -> Result<Archive, Error> {
        self.handle.node().catch_up().await.map_err(Error::io)?;
        self.update_marker().await?;
        self.open().await.map_err(Error::io)
    }

    /// Writes the archive until the node has stopped.
    async fn lead(&self, failures: &Failures, uploads: mpsc::Sender<()>) {
        let open = async {
            self.wait_for_format(failures).await;
            loop {
                match self.prepare().await {
                    Ok(archive) => return archive,
                    Err(error) => failures.add(&self.state, &error),
                }
                sleep(PAUSE).await;
            }
        };
        let archive = tokio::select! {
            archive = open => archive,
            () = self.log.stopped() => return,
        };
        let member = Leader {
            handle: &self.handle,
            state: &self.state,
            log: &self.log,
            peers: PeerLogs::default(),
            peer_keys: &self.peer_keys,
            archive: &archive,
            record: &self.record,
            failures,
            uploads,
        };
        let retention = u64::try_from(self.options.retention.as_millis()).unwrap_or(u64::MAX);
        let store = Objects(&archive);
        let mut writer = Writer::new(&store, &member, Limits::new(retention));
        let keep_marker = async {
            loop {
                sleep(PAUSE).await;
                if let Err(error) = self.update_marker().await {
                    failures.add(&self.state, &error);
                }
            }
        };
        tokio::select! {
            never = writer.run() => match never {},
            () = keep_marker => {}
            () = self.log.stopped() => {}
        }
        match timeout(LAST_ENTRIES, writer.finish()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the latest changes were not backed up before shutdown"),
            Err(_) => tracing::warn!(
                "the latest changes were not backed up before shutdown: the backup destination timed out"
            ),
        }
    }

    /// Brings the cluster's record of encryption up to date. A key or a record on any member sets it. Only a leader
    /// with `--backup-unencrypted` clears it, once all members have answered that they have neither.
    async fn update_marker(&self) -> Result<(), Error> {
        if !self.encrypts() {
            self.peer_keys.refresh(&self.handle).await;
        }
        let is_marked = self.state.is_marked.load(Relaxed);
        let may_clear = self.options.place.is_encryption_off() && self.peer_keys.is_complete(&self.handle);
        let is_encrypted =
            self.state.keys.exists() || self.peer_keys.has_objection() || (is_marked && !may_clear);
        if is_encrypted == is_marked {
            return Ok(());
        }
        match self.handle.mark_backup_encrypted(is_encrypted).await {
            Ok(()) if is_encrypted => tracing::info!("marked the backup as encrypted"),
            Ok(()) => tracing::warn!("turned backup encryption off"),
            // Until the upgrade is finalized, each member has only its own record.
            Err(quorate_member::Error::UpgradeRequired) if is_encrypted => {}
            // A salvage can keep the store and lose the feature level.
            Err(quorate_member::Error::UpgradeRequired) => {
                return Err(Error::io(
                    "encryption ends once the upgrade is finalized: see `quorate upgrade status`",
                ));
            }
            Err(error) => return Err(Error::io(error)),
        }
        Ok(())
    }

    /// Tells the journal that this member applies entries as they are committed, so that its times hold.
    async fn confirm_current(&self) {
        loop {
            let began = self.state.clock().time();
            if self.handle.node().catch_up().await.is_ok() {
                self.state.journal().confirm_current(began);
            }
            sleep(PAUSE).await;
        }
    }

    /// Limits the retained log to half of the disk space that it could use, and reports a backup that lags.
    async fn monitor(&self) {
        let mut was_slow = false;
        loop {
            let retained = self.log.retained_bytes();
            self.state.retained_bytes.store(retained, Relaxed);
            if let Ok(disk) = rustix::fs::statvfs(self.handle.data_dir()) {
                let usable = disk
                    .f_bavail
                    .saturating_mul(disk.f_frsize)
                    .saturating_add(retained);
                self.state
                    .retain_bytes
                    .store(MAX_RETAINED_BYTES.min(usable / 2), Relaxed);
            }
            let behind = self.state.behind();
            let is_slow = behind.is_some_and(|behind| behind > SLOW);
            match (std::mem::replace(&mut was_slow, is_slow), is_slow) {
                (false, true) => tracing::warn!("the backup is falling behind; writes are not affected"),
                (true, false) if behind.is_some() => tracing::info!("the backup has caught up"),
                _ => {}
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}
