//! Keeps the archive up to date, on the leader. Each round appends the entries that were applied since the
//! last one. Snapshots, state hashes and audits are background jobs, one at a time, which never delay the
//! pieces.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::audit::{Audit, Audited};
use crate::clock::Reading;
use crate::manifest::{Head, Manifest};
use crate::member::{Applied, LogRead, Member, Position, Report};
use crate::names::{self, Check, Piece, SNAPSHOTS, Snapshot};
use crate::piece::Entry;
use crate::takeover::{Takeover, take_over};
use crate::{Error, Millis, Store, encryption};

/// Pieces that are uploaded at the same time.
const UPLOADS: usize = 4;
/// The interval between two heads, and the shortest one between two state hashes.
const HEAD_INTERVAL: Millis = 10_000;
/// After a state hash, the next one waits this many times as long as it took.
const HASH_PAUSE_FACTOR: u64 = 50;
/// The pause after a failed job.
const JOB_RETRY: Millis = 5_000;
/// The pause before an audit after any failed job.
const AUDIT_RETRY: Millis = 20_000;
/// The longest pause between two audits, and the interval at which they prune unless there is a new snapshot.
const PRUNE_INTERVAL: Millis = 3_600_000;

/// Sizes and times of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Every state of this period stays restorable.
    pub retention: Millis,
    /// A piece is closed when it has this many bytes.
    pub piece_bytes: usize,
    /// A snapshot is due when the pieces since the last one are as large as it is, but at least this large.
    pub snapshot_after_bytes: u64,
}

impl Limits {
    /// The limits of a server.
    pub fn new(retention: Millis) -> Limits {
        Limits {
            retention,
            piece_bytes: 8 << 20,
            snapshot_after_bytes: 64 << 20,
        }
    }
}

/// What the writer knows about the timeline that it appends to.
struct Session {
    position: Position,
    history: u64,
    /// A revision that was reached at the tip.
    revision: i64,
    /// The time of the piece that ends at the tip, or 0.
    time: Millis,
    /// The head as last read or written. Any other head is from another writer.
    head: Option<Head>,
    has_written_head: bool,
    /// The last snapshot on the chain.
    snapshot: Option<Snapshot>,
    /// Bytes of pieces since that snapshot, or since the one that is being uploaded.
    bytes: u64,
    /// The last entry with a state hash.
    hashed: u64,
    /// See [`Audit::read_until`].
    read_until: u64,
}

impl Session {
    fn new(takeover: Takeover) -> Session {
        let Takeover {
            position,
            history,
            continued,
            ..
        } = takeover;
        let run = continued.as_ref().and_then(|timeline| timeline.runs.last());
        let snapshot = run.map(|run| *run.last_snapshot());
        let snapshot = snapshot.filter(|snapshot| snapshot.timeline == position.timeline);
        let start = snapshot.map_or(0, |snapshot| snapshot.at.index);
        let steps = run.into_iter().flat_map(|run| &run.steps);
        let last = continued.as_ref().and_then(|timeline| timeline.chain.last());
        Session {
            position,
            history,
            revision: run.map_or(0, |run| run.last_revision),
            time: last.map_or(0, |piece| piece.time),
            head: continued.as_ref().and_then(|timeline| timeline.listing.head),
            has_written_head: false,
            snapshot,
            bytes: steps
                .filter(|step| step.last > start)
                .map(|step| step.piece.bytes)
                .sum(),
            hashed: run
                .and_then(|run| run.checks.last())
                .map_or(0, |it| it.at.index)
                .max(start),
            read_until: 0,
        }
    }
}

/// The result of a background job.
enum Done {
    /// The snapshot is uploaded. The session had counted `bytes` when it began.
    Snapshot {
        snapshot: Snapshot,
        bytes: u64,
    },
    Hash {
        check: Check,
        took: Millis,
    },
    Audit(Audit, Option<Audited>),
}

type Job<'a> = Pin<Box<dyn Future<Output = Result<Done, Error>> + 'a>>;

/// The slot for the one background job.
#[derive(Default)]
struct Background<'a> {
    job: Option<Job<'a>>,
    result: Option<Result<Done, Error>>,
}

impl Background<'_> {
    fn poll(&mut self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        if let Some(job) = &mut self.job {
            self.result = Some(std::task::ready!(job.as_mut().poll(cx)));
            self.job = None;
        }
        Poll::Ready(())
    }

    /// Runs `work`, and the job beside it.
    async fn beside<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _ = self.poll(cx);
            work.as_mut().poll(cx)
        })
        .await
    }
}

/// See the module. Dropping the writer cancels its work.
pub struct Writer<'a, S, M> {
    appender: Appender<'a, S, M>,
    background: Background<'a>,
}

struct Appender<'a, S, M> {
    store: &'a S,
    member: &'a M,
    limits: Limits,
    session: Option<Session>,
    /// The last marker was committed while a clock step was about to settle.
    is_marking_step: bool,
    // These are by the monotonic clock.
    next_job: Millis,
    next_hash: Millis,
    next_audit: Millis,
    next_prune: Millis,
}

impl<'a, S: Store, M: Member> Writer<'a, S, M> {
    /// A writer that has not looked at the archive yet.
    pub fn new(store: &'a S, member: &'a M, limits: Limits) -> Self {
        let appender = Appender {
            store,
            member,
            limits,
            session: None,
            is_marking_step: false,
            next_job: 0,
            next_hash: 0,
            next_audit: 0,
            next_prune: 0,
        };
        Writer {
            appender,
            background: Background::default(),
        }
    }

    /// Writes until the future is dropped.
    pub async fn run(&mut self) -> std::convert::Infallible {
        let member = self.appender.member;
        loop {
            if let Some(result) = self.background.result.take() {
                self.appender.finish_job(result);
            }
            let is_idle = self.background.job.is_none();
            let is_busy = match self.background.beside(self.appender.round(is_idle)).await {
                Ok((job, is_busy)) => {
                    self.background.job = self.background.job.take().or(job);
                    is_busy
                }
                Err(error) => {
                    // A failed request may take effect later, but only as a branch of the chain or as another
                    // head, which the next round notices.
                    if !matches!(error, Error::Io(_) | Error::Denied(_)) {
                        self.appender.session = None;
                    }
                    // A snapshot in clear text must not be completed.
                    if matches!(error, Error::PeerEncrypts { .. } | Error::WasEncrypted { .. }) {
                        self.background.job = None;
                    }
                    member.report(Report::Failed(error));
                    false
                }
            };
            if !is_busy {
                self.background.beside(member.pause()).await;
            }
        }
    }

    /// Archives the last entries of a member that has stopped, after [`run`](Writer::run) was dropped.
    ///
    /// # Errors
    /// If the store fails, or the log is closed.
    pub async fn finish(mut self) -> Result<(), Error> {
        self.background.beside(self.appender.append_last()).await?;
        // Without a first snapshot nothing could be restored. Any other job can be left to the next writer.
        if self
            .appender
            .session
            .is_some_and(|session| session.snapshot.is_none())
        {
            poll_fn(|cx| self.background.poll(cx)).await;
            self.background.result.transpose()?;
        }
        Ok(())
    }
}

impl<'a, S: Store, M: Member> Appender<'a, S, M> {
    /// Returns a new job if `is_idle`, and whether the next round should follow at once.
    async fn round(&mut self, is_idle: bool) -> Result<(Option<Job<'a>>, bool), Error> {
        let (store, member) = (self.store, self.member);
        encryption::check_members(store, member)?;
        self.mark_clock_step().await;
        if let Some(session) = &self.session
            && Head::read(store, session.position.timeline).await? != session.head
        {
            tracing::debug!("the head of the backup has changed: rescanning the archive");
            self.session = None;
        }
        let session = match &mut self.session {
            Some(session) => session,
            None => {
                let mut takeover = take_over(store, member).await?;
                member.report(Report::Position(takeover.position));
                (self.next_audit, self.next_prune) = (0, 0);
                let loss = takeover.loss.take();
                let session = self.session.insert(Session::new(takeover));
                if let Some(loss) = loss {
                    member.report(Report::Failed(loss));
                    // A store that has lost one object gets a new base, even if the log can fill the hole.
                    session.snapshot = None;
                }
                session
            }
        };
        let (began, clock) = (member.now(), member.clock());
        // A deposed leader lacks what its successor commits. It may append, but must not claim completeness.
        let is_current = member.catch_up().await.is_ok();

        let may_start = is_idle && clock.steady >= self.next_job;
        let wants_audit = may_start && clock.steady >= self.next_audit && session.snapshot.is_some();
        let wants_snapshot = may_start && !wants_audit && is_snapshot_due(session, &self.limits, clock);
        let wants_hash = may_start && clock.steady >= self.next_hash && member.applied() > session.hashed;
        let view = if wants_snapshot || (wants_hash && !wants_audit) {
            Some((member.view().await?, member.clock().latest))
        } else {
            None
        };
        // A view must be at the end of a piece, so that the chain hash says which history it is from.
        let goal = view
            .as_ref()
            .map_or(member.applied(), |((_, state), _)| state.index);
        // An entry that was applied during this round may have marked the backup as encrypted.
        encryption::check_members(store, member)?;
        let bytes = append(store, member, session, goal, self.limits.piece_bytes).await?;

        let head_is_due = session
            .head
            .is_none_or(|head| clock.time.abs_diff(head.time) >= HEAD_INTERVAL);
        if is_current && (head_is_due || !session.has_written_head) {
            write_head(store, session, clock.time).await?;
        }
        if is_current && session.snapshot.is_some() {
            member.report(Report::Complete(began));
        }
        let position = session.position;
        let job: Option<Job<'a>> = match view {
            Some(((view, state), time)) if wants_snapshot => Some(Box::pin(save_snapshot(
                member,
                view,
                state,
                time,
                position,
                session.bytes,
            ))),
            Some(((view, _), _)) => Some(Box::pin(save_hash(store, member, view, position))),
            None if wants_audit => {
                let audit = Audit {
                    history: session.history,
                    position,
                    read_until: session.read_until,
                    retention: (clock.steady >= self.next_prune).then_some(self.limits.retention),
                };
                Some(Box::pin(async move {
                    Ok(Done::Audit(audit, audit.run(store, member).await?))
                }))
            }
            None => None,
        };
        Ok((job, bytes >= self.limits.piece_bytes as u64))
    }

    /// A reader sees a clock step only in the times of entries, and an idle cluster has none. So this commits
    /// a marker in each round shortly before a step settles, and one more after it.
    async fn mark_clock_step(&mut self) {
        let is_settling = self.member.clock().is_settling;
        if let Some(session) = &self.session
            && (is_settling || self.is_marking_step)
        {
            match self.member.mark(session.history).await {
                Ok(_) => self.is_marking_step = is_settling,
                // Entries that are already committed must be archived even without a quorum.
                Err(error) => self.member.report(Report::Failed(error)),
            }
        }
    }

    async fn append_last(&mut self) -> Result<(), Error> {
        let (store, member) = (self.store, self.member);
        encryption::check_members(store, member)?;
        let Some(session) = &mut self.session else {
            let archived = member.position().map_or(0, |position| position.tip.index);
            return if archived < member.applied() {
                Err(Error::NotStarted)
            } else {
                Ok(())
            };
        };
        append(store, member, session, member.applied(), self.limits.piece_bytes).await?;
        // Without a quorum the present time cannot be claimed. But a head that is much older than its last
        // piece would look like a clock that went back. A successor's head stays.
        let head = Head::read(store, session.position.timeline).await?;
        match head.filter(|head| head.last.index < session.position.tip.index) {
            Some(head) => write_head(store, session, head.time.max(session.time)).await,
            None => Ok(()),
        }
    }

    fn finish_job(&mut self, result: Result<Done, Error>) {
        let now = self.member.clock().steady;
        let done = match result {
            Ok(done) => done,
            Err(error) => {
                // An audit has found an encrypted timeline. The takeover refuses to write beside it.
                if matches!(error, Error::NoKey(_)) {
                    self.session = None;
                }
                self.next_job = now + JOB_RETRY;
                // An audit that keeps failing must leave turns for snapshots and state hashes.
                self.next_audit = self.next_audit.max(now + AUDIT_RETRY);
                return self.member.report(Report::Failed(error));
            }
        };
        let timeline = match &done {
            Done::Snapshot { snapshot, .. } => snapshot.timeline,
            Done::Hash { check, .. } => check.timeline,
            Done::Audit(audit, _) => audit.position.timeline,
        };
        let Some(session) = self
            .session
            .as_mut()
            .filter(|it| it.position.timeline == timeline)
        else {
            return;
        };
        match done {
            Done::Snapshot { snapshot, bytes } => {
                (session.snapshot, session.hashed) = (Some(snapshot), snapshot.at.index);
                session.bytes = session.bytes.saturating_sub(bytes);
                // The audit finds out the snapshot's size, and whether it is on the chain that counts.
                (self.next_audit, self.next_prune) = (0, 0);
            }
            Done::Hash { check, took } => {
                session.hashed = check.at.index;
                self.next_hash = now + HEAD_INTERVAL.max(took * HASH_PAUSE_FACTOR);
            }
            Done::Audit(audit, Some(audited)) => {
                // A new base that became due during the audit stays due.
                session.snapshot = session.snapshot.and(audited.base);
                session.read_until = audited.read_until;
                self.next_audit = now + audited.pause.min(PRUNE_INTERVAL);
                if audit.retention.is_some() {
                    self.next_prune = now + PRUNE_INTERVAL;
                }
            }
            // The takeover tells a loss from another writer's longer chain.
            Done::Audit(_, None) => {
                tracing::debug!("the backup does not end with this member's pieces: rescanning the archive");
                self.session = None;
            }
        }
    }
}

/// Replaying many entries takes long, and old ones can only be deleted after a later snapshot.
fn is_snapshot_due(session: &Session, limits: &Limits, now: Reading) -> bool {
    session.snapshot.is_none_or(|snapshot| {
        let is_outgrown = session.bytes >= snapshot.bytes.max(limits.snapshot_after_bytes);
        // A snapshot with a time in the future must not put off the next one until then.
        let is_old = session.bytes > 0 && now.time.abs_diff(snapshot.time) >= limits.retention / 2;
        now.is_settled && (is_outgrown || is_old)
    })
}

/// Appends the entries up to `goal`. Returns the bytes written. The session advances only over pieces that
/// are durable, so the future may be dropped at any point.
async fn append(
    store: &impl Store,
    member: &impl Member,
    session: &mut Session,
    goal: u64,
    piece_bytes: usize,
) -> Result<u64, Error> {
    let mut written = 0;
    while session.position.tip.index < goal {
        let (mut position, mut revision, mut time) = (session.position, session.revision, session.time);
        let durable = position.tip.index;
        let mut pieces: Vec<(String, Bytes)> = Vec::new();
        while pieces.len() < UPLOADS && position.tip.index < goal {
            let entries = read_piece(member, position.tip.index + 1, goal, piece_bytes).await?;
            if entries.is_empty() {
                break;
            }
            if let Some(last) = entries.iter().rfind(|entry| entry.has_command()) {
                position.retain_after = last.index - 1;
            }
            let now = member.clock().time;
            let (piece, content) =
                Piece::build(position.timeline, position.tip, durable, revision, now, entries);
            (position.tip, revision, time) = (piece.to, piece.revision, piece.time);
            pieces.push((piece.path(), content));
        }
        // The members' logs can have a hole between them. A takeover sees it only if the archive ends there.
        if pieces.is_empty() {
            return Err(Error::Compacted(durable + 1));
        }
        let uploads = pieces
            .iter()
            .map(|(path, content)| encryption::write(store, path, content.clone()));
        join_all(uploads).await.into_iter().collect::<Result<(), _>>()?;
        let bytes: u64 = pieces.iter().map(|(_, content)| content.len() as u64).sum();
        (session.position, session.revision, session.time) = (position, revision, time);
        session.bytes += bytes;
        written += bytes;
        member.report(Report::Position(position));
    }
    Ok(written)
}

/// Stops before an entry that is compacted.
async fn read_piece(
    member: &impl Member,
    first: u64,
    last: u64,
    piece_bytes: usize,
) -> Result<Vec<Entry>, Error> {
    let (mut piece, mut bytes) = (Vec::new(), 0);
    loop {
        let next = first + piece.len() as u64;
        if next > last || bytes >= piece_bytes {
            return Ok(piece);
        }
        let LogRead::Entries(entries) = member.read_log(next, last).await? else {
            return Ok(piece);
        };
        bytes += entries.iter().map(Entry::size).sum::<usize>();
        piece.extend(entries);
    }
}

async fn write_head(store: &impl Store, session: &mut Session, time: Millis) -> Result<(), Error> {
    let timeline = session.position.timeline;
    let head = Head {
        time,
        last: session.position.tip,
    };
    head.write(store, timeline).await?;
    (session.head, session.has_written_head) = (Some(head), true);
    // The directory may have been unmounted since the round began, or objects deleted.
    if Manifest::read(store, timeline).await?.is_none() {
        return Err(Error::Missing(names::folder(timeline)));
    }
    if let Some(path) = session.snapshot.map(|snapshot| snapshot.path()) {
        let snapshots = store.list(&names::path(timeline, SNAPSHOTS)).await?;
        // The size of an encrypted snapshot says nothing without its header, which an audit reads.
        let is_whole = |bytes| encryption::for_writing(store).is_some() || store.is_snapshot_size(bytes);
        if !snapshots.iter().any(|it| it.path == path && is_whole(it.bytes)) {
            return Err(Error::Missing(path));
        }
    }
    Ok(())
}

async fn save_snapshot<M: Member>(
    member: &M,
    view: M::View,
    state: Applied,
    time: Millis,
    position: Position,
    bytes: u64,
) -> Result<Done, Error> {
    let snapshot = Snapshot {
        timeline: position.timeline,
        at: position.tip,
        revision: state.revision,
        time,
        state: Some(member.hash(&view).await?),
        bytes: 0,
        modified: 0,
    };
    member.upload(view, &snapshot.path()).await?;
    Ok(Done::Snapshot { snapshot, bytes })
}

async fn save_hash<M: Member>(
    store: &impl Store,
    member: &M,
    view: M::View,
    position: Position,
) -> Result<Done, Error> {
    let began = member.clock().steady;
    let state = member.hash(&view).await?;
    drop(view);
    let took = member.clock().steady.saturating_sub(began);
    let check = Check {
        timeline: position.timeline,
        at: position.tip,
        state,
    };
    encryption::write(store, &check.path(), Bytes::new()).await?;
    Ok(Done::Hash { check, took })
}

#[cfg(test)]
mod tests;
