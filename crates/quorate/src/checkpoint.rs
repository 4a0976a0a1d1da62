//! [`Checkpointed`] makes a durable [`StateMachine`] of any [`State`] that fits in memory. From time to time
//! it saves the whole state to the node's disk. After a restart, the log restores the later commands. An
//! application with its own storage engine implements [`StateMachine`] instead. `file` has the format of the
//! file.

mod body;
mod file;

use std::hash::BuildHasher;
use std::io::{self, Read};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use quorate_base::disk::is_full;
use quorate_base::{Damage, Disk, Index, Job, LogId, SnapshotReader, StateMachine};
use quorate_env::RandomState;

use crate::host::work::explain_panic;
pub(crate) use body::Body;

/// The bytes of commands between two checkpoints, unless the state is larger.
const EVERY: u64 = 16 << 20;

/// An entry counts for this many bytes besides its command, since a restart has to read, check and decode it.
const ENTRY_COST: u64 = 64;

/// The result of [`State::freeze`]. Another thread calls it once, and it returns the bytes of the frozen
/// state.
pub type Frozen = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Completes the body of a frozen state, on another thread.
pub(crate) type Finish = Box<dyn FnOnce(&mut Body) -> io::Result<()> + Send>;

/// The error of a [`Finish`] whose bytes would load as another state. All members have that state, so stopping would
/// stop the cluster. The log keeps the commands instead, until one of them or another release makes it savable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unsavable(pub String);

/// A deterministic state in memory: the same commands in the same order give the same state and the same
/// outputs on every node.
///
/// Only the commands may influence the state: no clock, no randomness, no file, no iteration over a
/// `HashMap`. If a command needs such a value, its proposer puts it into the command. An error of the
/// application is an output like any other. A panic ends the node, and ends it again at every restart, since
/// the command is in the log.
pub trait State: Send + 'static {
    /// The output of a command, returned to its proposer.
    type Output: Send + 'static;

    /// Applies the command of the entry `at`. Each entry has an index of its own, and later ones have larger
    /// indexes. So the index is a good source of unique numbers.
    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Output;

    /// Returns the whole state as bytes. Equal states must give equal bytes, unless there is a
    /// [`state_hash`](State::state_hash): a repair compares the members' states by one or the other.
    fn save(&self) -> Vec<u8>;

    /// Replaces the whole state by one that [`save`](State::save) has returned, here or on another node.
    ///
    /// # Errors
    /// If the bytes are invalid. The node then stops, since it has no valid state.
    fn load(&mut self, saved: &[u8]) -> io::Result<()>;

    /// Freezes the present state. Another thread turns it into bytes while this one continues.
    ///
    /// By default this saves everything at once, and the node does nothing else meanwhile. That takes about a
    /// millisecond for each megabyte, at every checkpoint and for every snapshot that a lagging member needs.
    /// Override this if the state is cheap to clone (behind an [`Arc`], or in persistent collections): clone
    /// it here, and save it in the closure.
    fn freeze(&self) -> Frozen {
        let saved = self.save();
        Box::new(move || saved)
    }

    /// Like [`freeze`](State::freeze), for this crate's states, which stream their bytes.
    #[doc(hidden)]
    fn freeze_into(&self, _body: &mut Body) -> Finish {
        let frozen = self.freeze();
        Box::new(|body| {
            body.push(frozen());
            Ok(())
        })
    }

    /// Like [`load`](State::load), for the bytes from `offset` on.
    #[doc(hidden)]
    fn load_from(&mut self, body: &Body, offset: u64) -> io::Result<()> {
        self.load(&body.bytes(offset)?)
    }

    /// See [`StateMachine::failure`]. A repair calls [`load`](State::load), which must clear the error.
    fn failure(&mut self) -> Option<io::Error> {
        None
    }

    /// See [`StateMachine::state_hash`].
    fn state_hash(&self) -> Option<u64> {
        None
    }

    /// Called when every member supports this feature level. From then on, commands may be proposed in the
    /// formats that it has introduced, see [`StateMachine::level`]. `apply` must not depend on the level.
    fn level(&mut self, level: u32) {
        let _ = level;
    }

    /// Called after each batch of commands, and after [`load`](State::load). This is the time to publish
    /// changes. See [`StateMachine::batch_applied`].
    fn batch_applied(&mut self) {}
}

/// The results of the jobs on the flusher's thread.
#[derive(Debug, Default)]
struct Progress {
    durable: AtomicU64,
    /// Bytes of the last checkpoint.
    size: AtomicU64,
    /// A checkpoint has failed on a full disk or was [`Unsavable`], and urgent requests are refused.
    no_room: AtomicBool,
}

/// A [`StateMachine`] that keeps a [`State`] in memory and saves it whole, in the file `checkpoint` of its
/// disk.
///
/// It makes a checkpoint after 16 MiB of commands ([`every`](Checkpointed::every)), or after as many bytes of
/// commands as the last checkpoint had, whichever is more. So checkpoints at most double the bytes written to
/// disk, and a restart applies at most that many bytes of commands again. It also makes one at an orderly
/// shutdown, [on request](crate::Handle::checkpoint), and on a full disk, so that the log can drop old entries.
/// A new checkpoint is written beside the old one, synced, and renamed. State and applied index have one
/// checksum. So a crash leaves either the old checkpoint or the new one, and never a part.
///
/// It dereferences to the state, so a read is `handle.read(|machine| machine.total)`.
#[derive(Debug)]
pub struct Checkpointed<S> {
    state: S,
    disk: Arc<dyn Disk>,
    applied: LogId,
    /// The bytes of commands applied since the last checkpoint began.
    since: u64,
    every: u64,
    /// The applied entry when an urgent job was last refused because of a full disk.
    refused_at: Option<Index>,
    progress: Arc<Progress>,
}

impl<S: State> Checkpointed<S> {
    /// Opens the state on `disk`: that of the last checkpoint, or `initial` on a new disk. It saves `initial`
    /// there, so a later program with another one continues with the first. One of
    /// [many groups](crate::Groups) saves nothing before its first checkpoint.
    ///
    /// `initial` must be the same on all nodes and in all releases: a member that joins later may begin with
    /// its own `initial` and get every command since the first. To change the state, propose a command.
    ///
    /// ```no_run
    /// # use quorate::{Checkpointed, State};
    /// # async fn open<Counter: State + Default>(config: quorate::Config)
    /// # -> Result<(), quorate::StartError> {
    /// let (node, running) = quorate::start(config, |disk| Checkpointed::open(disk, Counter::default())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the disk fails, or the checkpoint is damaged and the node cannot rebuild it from a peer. The error says
    /// what to do.
    pub fn open(disk: Arc<dyn Disk>, initial: S) -> io::Result<Checkpointed<S>> {
        let mut machine = Checkpointed {
            state: initial,
            disk,
            applied: LogId::ZERO,
            since: 0,
            every: EVERY,
            refused_at: None,
            progress: Arc::default(),
        };
        Body::clean_up(&*machine.disk)?;
        let saved = match file::read(&machine.disk) {
            Ok(saved) => saved,
            Err(error) => match Damage::of(&error) {
                Some(damage) if machine.disk.request_repair(damage) => return Ok(machine),
                Some(damage) if !machine.disk.is_shared() => return Err(beyond_repair(damage)),
                _ => return Err(error),
            },
        };
        let has_commands = saved.as_ref().is_some_and(|(at, _)| *at != LogId::ZERO);
        // Creating thousands of groups must not take thousands of syncs.
        let saves_initial = !has_commands && !machine.disk.is_shared();
        if saves_initial && !quorate_wal::is_written(&*machine.disk).map_err(io::Error::other)? {
            // Otherwise a restart with another program would apply the log to the `initial` of that program.
            let mut body = machine.new_body();
            body.push(machine.state.save());
            file::write(LogId::ZERO, body)?;
        } else if let Some((at, body)) = saved {
            let file = format!("the file `{}`", file::FILE);
            machine
                .state
                .load_from(&body, 0)
                .map_err(|error| unreadable(&file, &error))?;
            machine.applied = at;
            machine.progress.durable.store(at.index.0, Ordering::SeqCst);
            machine.progress.size.store(body.len(), Ordering::SeqCst);
            // There may be no command to apply after the start.
            machine.state.batch_applied();
        }
        // A log without a checkpoint is one of the first release, which did not save `initial`. This may be
        // the wrong program for it, so nothing is saved before its commands are applied.
        Ok(machine)
    }

    /// Makes a checkpoint after this many bytes of commands, or after as many as the last checkpoint had if
    /// that is more. The default is 16 MiB.
    pub fn every(self, bytes: u64) -> Checkpointed<S> {
        Checkpointed { every: bytes, ..self }
    }

    /// The state. The same as dereferencing.
    pub fn state(&self) -> &S {
        &self.state
    }

    fn new_body(&self) -> Body {
        // A snapshot may outlive this machine, so a counter would not make the name unique.
        let suffix = format!("{}-{:x}", self.applied.index, RandomState::default().hash_one(()));
        Body::new(self.disk.clone(), Some(suffix))
    }

    fn advance(&mut self, at: LogId, bytes: usize) {
        self.applied = at;
        self.since += bytes as u64 + ENTRY_COST;
    }

    fn is_due(&mut self, urgent: bool) -> bool {
        let size = self.progress.size.load(Ordering::SeqCst);
        let urgent = self.accepts_urgency(urgent);
        self.applied.index > self.durable() && (urgent || self.since >= self.every.max(size))
    }

    /// While the disk is full, the request after every batch is urgent, and a failed attempt costs as much as a
    /// successful one. So after a failure, urgency counts again only once it has lapsed, or if the request is
    /// repeated without a new entry, as for an explicit checkpoint or a shutdown.
    fn accepts_urgency(&mut self, urgent: bool) -> bool {
        let is_repeated = self.refused_at.take() == Some(self.applied.index);
        if !urgent || is_repeated {
            self.progress.no_room.store(false, Ordering::SeqCst);
        } else if self.progress.no_room.load(Ordering::SeqCst) {
            self.refused_at = Some(self.applied.index);
            return false;
        }
        urgent
    }
}

fn beyond_repair(damage: &Damage) -> io::Error {
    let why = format!(
        "{damage}. The log before it may have been compacted, so this member cannot continue: remove it from the \
         cluster and add it again with an empty data directory"
    );
    Damage::new(damage.kind(), why).into()
}

/// The error for a saved state that [`State::load`] refuses. Its checksum was right.
fn unreadable(what: &str, error: &io::Error) -> io::Error {
    let why = format!(
        "{what} is intact, but this program cannot load the state, which another version saved: {error}. \
         Run a version that can load it"
    );
    io::Error::new(error.kind(), why)
}

impl<S> Deref for Checkpointed<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: State> StateMachine for Checkpointed<S> {
    type Output = S::Output;

    fn apply(&mut self, at: LogId, command: &Bytes) -> S::Output {
        self.advance(at, command.len());
        explain_panic(
            || self.state.apply(at, command),
            |panic| format!("{panic}; fix `apply`, then restart"),
        )
    }

    fn skip(&mut self, at: LogId) {
        self.advance(at, 0);
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.state.failure()
    }

    fn state_hash(&self) -> Option<u64> {
        self.state.state_hash()
    }

    fn needs_polling(&self) -> bool {
        false
    }

    /// A large number of entries never makes a checkpoint urgent. A checkpoint writes the whole state, so it
    /// waits until as many bytes were applied.
    fn hurry_after(&self) -> u64 {
        u64::MAX
    }

    fn level(&mut self, level: u32) {
        self.state.level(level);
    }

    fn batch_applied(&mut self) {
        self.state.batch_applied();
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn durable(&self) -> Index {
        Index(self.progress.durable.load(Ordering::SeqCst))
    }

    fn job(&mut self, urgent: bool) -> Option<Job> {
        if !self.is_due(urgent) {
            return None;
        }
        self.since = 0;
        let mut body = self.new_body();
        let (at, finish) = (self.applied, self.state.freeze_into(&mut body));
        let (disk, progress) = (self.disk.clone(), self.progress.clone());
        Some(Box::new(move || {
            if let Err(error) = finish(&mut body) {
                let why = error.downcast::<Unsavable>()?;
                tracing::error!("skipping a checkpoint, so the log cannot be compacted: {why}");
                progress.no_room.store(true, Ordering::SeqCst);
                return Ok(());
            }
            let size = body.len();
            let written = file::write(at, body);
            let no_room = matches!(&written, Err(error) if is_full(error));
            progress.no_room.store(no_room, Ordering::SeqCst);
            if no_room {
                return file::remove_unfinished(&*disk);
            }
            written?;
            progress.size.store(size, Ordering::SeqCst);
            progress.durable.store(at.index.0, Ordering::SeqCst);
            Ok(())
        }))
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        let mut body = self.new_body();
        let finish = Some(self.state.freeze_into(&mut body));
        Ok(Box::new(Reader {
            body: Some(body),
            finish,
            read: (0, 0),
        }))
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        let mut body = self.new_body();
        let size = io::copy(source, &mut body)?;
        body.verify(body.read_checksum()?)?;
        self.state
            .load_from(&body, 0)
            .map_err(|error| {
// The snapshot may be an application's file, which nothing has checked.
let why = format!("this program cannot load the snapshot, which is incomplete or which another version saved: {error}");
io::Error::new(error.kind(), why)
})?;
        file::write(at, body)?;
        self.applied = at;
        self.since = 0;
        self.progress.size.store(size, Ordering::SeqCst);
        self.progress.durable.store(at.index.0, Ordering::SeqCst);
        Ok(())
    }

    fn rebuild(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        file::move_aside(&*self.disk)?;
        let restored = self.restore(at, source);
        if restored.as_ref().is_err_and(is_full) {
            file::remove_unfinished(&*self.disk)?;
        }
        restored
    }

    fn keep_damaged(&mut self) -> io::Result<()> {
        file::keep_damaged(&*self.disk)
    }

    fn repaired(&mut self) -> io::Result<()> {
        file::remove_damaged(&*self.disk)
    }
}

/// A snapshot. The first read turns the frozen state into bytes, on the reading thread.
struct Reader {
    /// `None` after its end, so that the reading thread deletes its file.
    body: Option<Body>,
    finish: Option<Finish>,
    /// The bytes read so far, and the checksum of those from the file.
    read: (u64, u32),
}

impl SnapshotReader for Reader {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        let Some(body) = &mut self.body else {
            return Ok(Bytes::new());
        };
        if let Some(finish) = self.finish.take() {
            finish(body).inspect_err(|_| {
                self.finish = Some(Box::new(|_| Err(io::Error::other("an earlier read has failed"))))
            })?;
        }
        let offset = self.read.0;
        let mut chunk = vec![0; (body.len() - offset).min(max as u64) as usize];
        let count = body.reader(offset).read(&mut chunk)?;
        chunk.truncate(count);
        self.read.0 += count as u64;
        if offset < body.stored.0 {
            self.read.1 = crc32c::crc32c_append(self.read.1, &chunk);
        }
        if self.read.0 == body.len() {
            body.verify(self.read.1)?;
            self.body = None;
        }
        Ok(chunk.into())
    }
}
