//! What an application implements to be replicated.

use std::io;

use bytes::Bytes;

use crate::{Index, LogId};

/// Work that a state machine wants done on another thread, such as flushing to disk. The driver runs one job
/// at a time, in the order in which it got them; the simulator runs it at any later step. The job reports
/// through state that it shares with its machine. An error ends the node, unless it reports
/// [`Damage`](crate::Damage) that can be repaired.
pub type Job = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Hashes a view of a state, on another thread. See [`StateMachine::digest`].
pub type Digest = Box<dyn FnOnce() -> io::Result<u64> + Send>;

/// What the node must do to bound the changes that a full disk keeps in a machine's memory. Each level includes the
/// earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub enum Overflow {
    None,
    /// The next job must not be delayed, as when the [log is out of space](StateMachine::log_is_out_of_room).
    Flush,
    /// No further commands may enter the log. Those in it are applied, so that reads continue.
    RefuseCommands,
    StopApplying,
}

/// Entries that the log keeps although the state machine has made them durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRetention {
    /// The log keeps the entries after this one.
    pub after: Index,
    /// If those have more bytes, the log drops the oldest.
    pub max_bytes: u64,
}

impl LogRetention {
    /// Keeps the entries after `after`, up to `max_bytes`.
    pub fn new(after: Index, max_bytes: u64) -> LogRetention {
        LogRetention { after, max_bytes }
    }
}

/// A deterministic state machine. The same commands in the same order give the same state and the same
/// outputs on every node (Raft paper §2). Errors of the application are outputs. The clock, randomness and
/// results of I/O must not influence the state.
///
/// After a restart the machine gets every committed entry after [`durable`](StateMachine::durable) again. So
/// it may keep recent state in memory: the replicated log is its write-ahead log.
///
/// The methods are called one at a time, but not always on the same thread. They may block: elections,
/// heartbeats and replication do not wait for them.
///
/// **If the state fits in memory, you do not need this trait.** Implement the three methods of `quorate::State`, and
/// wrap it in `quorate::Checkpointed`.
///
/// # Which methods to implement
///
/// A machine with its own storage needs these six:
///
/// | Purpose | Methods |
/// | --- | --- |
/// | Apply the log's entries | [`apply`](Self::apply), [`skip`](Self::skip) |
/// | Say how far it has come | [`applied`](Self::applied), [`durable`](Self::durable) |
/// | Copy the state to another member | [`snapshot`](Self::snapshot), [`restore`](Self::restore) |
///
/// The others have defaults:
///
/// | Purpose | Methods |
/// | --- | --- |
/// | Write to disk in the background; most machines do | [`job`](Self::job), [`needs_polling`](Self::needs_polling), [`hurry_after`](Self::hurry_after), [`backlog`](Self::backlog) |
/// | Report an error of the storage | [`failure`](Self::failure) |
/// | Survive a full disk | [`waits_for_room`](Self::waits_for_room), [`log_is_out_of_room`](Self::log_is_out_of_room) |
/// | Detect and repair damage | [`state_hash`](Self::state_hash), [`digest`](Self::digest), [`rebuild`](Self::rebuild), [`keep_damaged`](Self::keep_damaged), [`repaired`](Self::repaired) |
/// | Avoid work and waiting | [`apply_without_output`](Self::apply_without_output), [`batch_applied`](Self::batch_applied), [`conflict_key`](Self::conflict_key) |
/// | Support upgrades and backups | [`level`](Self::level), [`log_retention`](Self::log_retention) |
pub trait StateMachine: Send + 'static {
    /// The answer to one command.
    type Output: Send + 'static;

    /// Applies the command of the entry `at`, which is always the one after
    /// [`applied`](StateMachine::applied).
    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Output;

    /// Applies a command whose output nobody on this node waits for: another node proposed it, or the log is
    /// being replayed. The state must change exactly as with [`apply`](StateMachine::apply). Override this if
    /// an output is expensive to build.
    fn apply_without_output(&mut self, at: LogId, command: &Bytes) {
        self.apply(at, command);
    }

    /// Reports that the machine cannot continue, for example after an error of its own storage. The driver asks
    /// after each command and each [batch](StateMachine::batch_applied), and before it reads or saves the state, so
    /// this must be quick. If there is an error, it discards the outputs of the whole batch and stops the node. The
    /// commands are applied again after a restart, so the machine must not count a failed one as durable.
    ///
    /// If the error reports [`Damage`](crate::Damage) and there is another voter, the node continues, and
    /// [rebuilds](StateMachine::rebuild) the state from a peer.
    fn failure(&mut self) -> Option<io::Error> {
        None
    }

    /// A hash of the state at [`applied`](StateMachine::applied), if members should compare their states. Equal
    /// states must have equal hashes, also in different releases of the application. The driver asks about once
    /// a second while entries are applied, and less often if the answer takes long.
    fn state_hash(&self) -> Option<u64> {
        None
    }

    /// Marks the commands that some requests depend on, such as those that grant or revoke one lease. A
    /// confirmation of leadership for some keys waits only for the commands that have one of them, and so is
    /// not delayed by unrelated slow commands. The leader calls this for every command, on the thread that
    /// runs Raft, so it must be quick.
    fn conflict_key(command: &Bytes) -> Option<u64>
    where
        Self: Sized,
    {
        let _ = command;
        None
    }

    /// Takes note of an entry without a command (no-op, configuration). Only the applied index changes.
    /// A restore or a recovery skips a billion indexes with one call.
    fn skip(&mut self, at: LogId);

    /// Every member supports this feature level from here on, also during a rolling upgrade. So commands in
    /// the forms of this level may be *proposed*. The effect of `apply` must depend on the command alone,
    /// since a member that joined gets old entries before it knows of any level.
    ///
    /// The driver calls this in log order, before the [`skip`](StateMachine::skip) of the entry that raised
    /// the level. It also calls this at the start and after [`restore`](StateMachine::restore), with the
    /// level at [`applied`](StateMachine::applied). It may repeat a level.
    fn level(&mut self, level: u32) {
        let _ = level;
    }

    /// Called after each run of `apply` and `skip` calls, so that the machine can publish events in bulk.
    /// Also called after [`restore`](StateMachine::restore).
    ///
    /// A storage engine can commit its transaction here, and report an error from [`failure`](StateMachine::failure).
    /// The batch's outputs are released, and the state is read, only after both calls.
    fn batch_applied(&mut self) {}

    /// The last applied entry. It is zero for a new machine. After a restart it is the last entry whose
    /// effects are durable.
    fn applied(&self) -> LogId;

    /// The last entry whose effects are durable. The log may drop the entries up to it.
    fn durable(&self) -> Index;

    /// Work for another thread, if there is any. The driver asks after every batch and after every finished
    /// job, and about once a second. If `urgent`, the machine should make everything durable, since the node
    /// is stopping or the log waits for compaction.
    fn job(&mut self, urgent: bool) -> Option<Job> {
        let _ = urgent;
        None
    }

    /// Whether the driver must ask for a [`job`](StateMachine::job) every second. Return `false` if only
    /// entries and finished jobs can make one due: an idle group then costs no CPU time.
    fn needs_polling(&self) -> bool {
        true
    }

    /// If more entries than this are applied and not durable, the next [`job`](StateMachine::job) is urgent.
    /// The log cannot drop these entries, and a restart has to apply them again.
    fn hurry_after(&self) -> u64 {
        100_000
    }

    /// Whether the machine holds too much in memory while a [`job`](StateMachine::job) runs. If so, nothing
    /// is applied until it holds less or the job is done. The driver asks every few milliseconds. A machine
    /// that counts the finished part of the job therefore slows its clients down to the speed of the disk,
    /// and does not stop them until the whole job is done.
    fn backlog(&self) -> bool {
        false
    }

    /// Whether a [`job`](StateMachine::job) found the disk full and must be repeated. Until then the log
    /// prepares no new segments, so that the next job can use the free space.
    fn waits_for_room(&self) -> bool {
        false
    }

    /// The driver asks before every entry, so this must be quick.
    #[doc(hidden)]
    fn overflow(&self) -> Overflow {
        Overflow::None
    }

    /// Tells the machine whether the log is nearly out of space. If it is, the node takes no commands until a
    /// [`job`](StateMachine::job) has made the state durable, so the machine must not delay that job.
    fn log_is_out_of_room(&mut self, out: bool) {
        let _ = out;
    }

    /// Entries that the log should keep for a reader, such as a backup. The driver asks before the first
    /// compaction, then after every batch and about once a second, so this must be quick. A full disk and a
    /// snapshot from the leader override the retention.
    fn log_retention(&self) -> Option<LogRetention> {
        None
    }

    /// A consistent view of the state at [`applied`](StateMachine::applied). It is sent to another node while
    /// this machine continues.
    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>>;

    /// Like [`snapshot`](StateMachine::snapshot), for a member of the same cluster. It is not kept, so it may use any
    /// format of the current [level](StateMachine::level).
    #[doc(hidden)]
    fn snapshot_for_peer(&self) -> io::Result<Box<dyn SnapshotReader>> {
        self.snapshot()
    }

    /// Takes the bulk of incoming snapshots, which then need not be staged. The driver asks only at the start.
    #[doc(hidden)]
    fn snapshot_sink(&self) -> Option<Box<dyn SnapshotSink>> {
        None
    }

    /// Replaces the whole state by a snapshot taken at `at`, durably. After a crash this may be called again
    /// with the same snapshot, and must then end in the same state. That also happens after an error that says that
    /// the disk is full; nothing else is called in between.
    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()>;

    /// Takes a view of the state at [`applied`](StateMachine::applied), and returns the work of hashing it. A
    /// repair uses only a state whose digest a majority of the voters has. So equal states must have equal
    /// digests, whatever was flushed, and also in different releases of the application.
    ///
    /// The default is the [`state_hash`](StateMachine::state_hash), or else a hash of the
    /// [`snapshot`](StateMachine::snapshot)'s bytes.
    fn digest(&self) -> io::Result<Digest> {
        if let Some(hash) = self.state_hash() {
            return Ok(Box::new(move || Ok(hash)));
        }
        let mut snapshot = self.snapshot()?;
        Ok(Box::new(move || fnv1a(&mut *snapshot)))
    }

    /// Like [`restore`](StateMachine::restore), which is the default, but for a damaged machine. It must not
    /// depend on the old state, and must clear its [`failure`](StateMachine::failure). It should move its damaged
    /// files aside, unless it has such a copy already: this is called again, with another snapshot, after a crash
    /// or a failed attempt.
    fn rebuild(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        self.restore(at, source)
    }

    /// Called before and after [`rebuild`](StateMachine::rebuild) if the damaged state is intact and was only outvoted,
    /// so that it may be the only right copy. Rename any files that were moved aside, so that neither
    /// [`repaired`](StateMachine::repaired) nor a later repair deletes them; [`keep_outvoted`](crate::disk::keep_outvoted)
    /// does that for one file. An error ends the node, unless it says that the disk is full.
    fn keep_damaged(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// The rebuilt state is verified and has caught up, so the damaged copy can be deleted. An error is only
    /// logged.
    fn repaired(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The 64-bit FNV-1a hash, which does not depend on where the pieces end.
fn fnv1a(snapshot: &mut dyn SnapshotReader) -> io::Result<u64> {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = 0xcbf2_9ce4_8422_2325;
    loop {
        let piece = snapshot.read_chunk(256 << 10)?;
        if piece.is_empty() {
            return Ok(hash);
        }
        hash = piece.iter().fold(hash, mix);
    }
}

/// Reads a snapshot piece by piece.
pub trait SnapshotReader: Send {
    /// The next piece, at most `max` bytes long. It is empty at the end.
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes>;
}

/// Writes the first chunks of a snapshot where the state machine needs them, without changing its state. In place of
/// these chunks, [`restore`](StateMachine::restore) and [`rebuild`](StateMachine::rebuild) read the last checkpoint.
///
/// A full disk ends the transfer, and any other error ends the node. So the restore is what reports a malformed snapshot.
#[doc(hidden)]
pub trait SnapshotSink: Send {
    /// Takes the next chunk, or returns false. The rest of that snapshot is then staged.
    fn write(&mut self, chunk: &[u8]) -> io::Result<bool>;

    /// Makes the chunks durable, and returns a checkpoint.
    fn sync(&mut self) -> io::Result<Vec<u8>>;

    /// Continues at a checkpoint after a restart. Later chunks may be written again. After any error, the transfer starts over.
    fn resume(&mut self, checkpoint: &[u8]) -> io::Result<()>;

    /// Deletes what this or an earlier process has received and not restored. The next chunk begins a snapshot.
    fn discard(&mut self) -> io::Result<()>;
}

impl std::fmt::Debug for dyn SnapshotSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotSink")
    }
}
