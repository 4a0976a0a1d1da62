//! Disposes of a state that a snapshot or a repair replaces, as the node's [`Disposal`] says.
//!
//! The server's store and the library's checkpoint are each one file, which is replaced by a rename. [`StateDisk`] is
//! the disk that the whole node uses. It moves the old file out of the way of that rename, so the machines need no
//! rules of their own, and readers keep their open file. It also sees every write, so the spare gives way before
//! anything finds the disk full. Each replica of many groups has one too, on top of its host's, which frees the space for all.
//!
//! | File | Meaning |
//! | --- | --- |
//! | `NAME.displaced` | The old state between two renames. After a crash it is put back, or becomes the spare. |
//! | `NAME.spare` | No independent copy has confirmed the state that replaced it. It is empty if there was no state. |
//! | `NAME.outvoted-N` | Only an operator deletes it. |
//! | `snapshot-TERM-INDEX.outvoted-N` | The same for a machine with other files: its sealed snapshot of that entry. |
//! | `wal-N.kept`, `wal-N.spare` | A segment from before a recovery, rejoin or repair, or an empty placeholder for it. |
//!
//! Earlier releases ignore the first two. If they find no state, they restore the snapshot that is still staged.

mod disk;

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::disk::{is_full, keep_outvoted};
use quorate_base::{Damage, Disk, LogId, StateMachine};
use quorate_env::fs;
use quorate_node::displaced::Disposal;
use quorate_node::history::HistoryFile;

use super::placeholders::{self, Placeholders};
use crate::flush::{Flush, flush, flush_disputed};
use crate::names::{
    Owner, SET_ASIDE, SPARE_SEGMENT, STORE, is_held_segment, is_segment, prefix, split_owner,
};
use crate::seal::{Origin, Sealer, View};
use crate::{StartError, dispute};

/// The names of one kind of state.
pub(crate) struct Names {
    current: &'static str,
    pub old: &'static str,
    spare: &'static str,
    /// Where [`StateMachine::rebuild`] leaves the damaged state.
    damaged: &'static str,
    /// The first bytes of the file. An application's own machine may use the same name for another format.
    magic: &'static [u8],
}

const CHECKPOINT: &str = "checkpoint";

pub(crate) const STATES: [Names; 2] = [
    Names {
        current: STORE,
        old: "store.displaced",
        spare: "store.spare",
        damaged: "store.corrupt",
        magic: b"QKVSTORE",
    },
    Names {
        current: CHECKPOINT,
        old: "checkpoint.displaced",
        spare: "checkpoint.spare",
        damaged: "checkpoint.damaged",
        magic: b"QCHKPNT",
    },
];

/// See the module. Only the start and then the flusher call its own methods, except those that only note something.
#[derive(Clone, Debug)]
pub struct StateDisk {
    disk: Arc<dyn Disk>,
    own: Arc<Own>,
}

/// What concerns one state.
#[derive(Debug)]
struct Own {
    /// `None` for group 0.
    replica: Option<Owner>,
    placeholders: Placeholders,
    /// What the next rename onto the state's file displaces. At other times, such a rename only updates the state.
    outgoing: Mutex<Option<Outgoing>>,
    /// The spare differs from the state, and has not been renamed yet.
    is_contradicted: AtomicBool,
    /// The machine has looked for [`CHECKPOINT`], so it saves its state there.
    uses_checkpoint: AtomicBool,
    /// There was no checkpoint before this replacement, and the new one is not in place yet. Held during a deletion.
    is_expendable: Mutex<bool>,
    host: Arc<Host>,
}

/// What all states in a directory share.
#[derive(Debug, Default)]
struct Host {
    /// The [`Own::replica`] of each disputed state.
    disputed: Mutex<BTreeSet<Option<Owner>>>,
    /// Held while a spare is deleted.
    deleting: Mutex<()>,
    /// How many spares were deleted.
    deleted: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
enum Outgoing {
    /// A state without entries, which must not take the place of a spare.
    Blank,
    State(Disposal),
}

/// While this exists, the machine may replace its state.
pub struct Replacement<'a>(&'a StateDisk);

impl Drop for Replacement<'_> {
    fn drop(&mut self) {
        *self.0.outgoing() = None;
    }
}

impl StateDisk {
    /// The disk of a single group, or of a host of many.
    pub fn new(disk: Arc<dyn Disk>) -> StateDisk {
        StateDisk::on(Arc::default(), None, disk)
    }

    /// The disk of one of many groups. `files` must write through `self`.
    pub fn for_replica(&self, replica: Owner, files: Arc<dyn Disk>) -> StateDisk {
        StateDisk::on(self.own.host.clone(), Some(replica), files)
    }

    fn on(host: Arc<Host>, replica: Option<Owner>, disk: Arc<dyn Disk>) -> StateDisk {
        let own = Arc::new(Own {
            replica,
            placeholders: Placeholders::new(disk.clone()),
            outgoing: Mutex::default(),
            is_contradicted: AtomicBool::default(),
            uses_checkpoint: AtomicBool::default(),
            is_expendable: Mutex::default(),
            host,
        });
        StateDisk { disk, own }
    }

    /// Whether this is the disk of one of many groups.
    pub fn is_replica(&self) -> bool {
        self.own.replica.is_some()
    }

    /// What may be done with a replaced state, as far as the files tell. If they cannot be read, it is kept.
    pub fn recorded_disposal(&self) -> Disposal {
        let is_disputed = if self.is_replica() {
            dispute::is_recorded(&*self.disk).unwrap_or(true)
        } else {
            HistoryFile::may_be_disputed(&*self.disk)
        };
        Disposal::of(is_disputed, false)
    }

    /// The disk for a tool that writes to the directory of a stopped member.
    pub fn offline(disk: Arc<dyn Disk>) -> Arc<StateDisk> {
        let states = StateDisk::new(disk);
        states.note(states.recorded_disposal());
        Arc::new(states)
    }

    /// Completes or undoes what a crash has interrupted. Call this before anything is written.
    pub fn recover(&self) {
        let disposal = self.recorded_disposal();
        self.note(disposal);
        if let Err(error) = self.tidy(disposal).and_then(|()| self.own.placeholders.recover()) {
            tracing::warn!(%error, "cannot rename the files of an interrupted snapshot or salvage");
        }
    }

    /// Protects the spare from the moment of a dispute, since the flusher may be busy for a long time.
    pub fn note(&self, disposal: Disposal) {
        let mut disputed = lock(&self.own.host.disputed);
        if disposal == Disposal::Keep {
            disputed.insert(self.own.replica);
        } else {
            disputed.remove(&self.own.replica);
        }
    }

    /// Prepares for [`StateMachine::restore`]. Fails while the disk has no space to save a disputed state.
    pub fn replace(
        &self,
        machine: &mut impl StateMachine,
        disposal: Disposal,
        is_damaged: bool,
    ) -> io::Result<Replacement<'_>> {
        let files = self.disk.list()?;
        let becomes_spare = if self.is_replica() {
            // Most small replicas have no file yet. No other file than the checkpoint could give way to the restore.
            self.own.uses_checkpoint.load(SeqCst)
        } else {
            STATES.iter().any(|names| has(&files, names.current))
        };
        *lock(&self.own.is_expendable) = !has(&files, CHECKPOINT);
        if is_damaged {
            // It takes no further job.
        } else if self.keeps(disposal) {
            // A disputed state may have no file yet.
            flush_disputed(machine).permits_restore()?;
        } else if becomes_spare && !machine.waits_for_room() {
            match flush(machine) {
                // A spare gives way to a need for space, so it may be incomplete.
                Flush::NoSpace => {}
                flushed => flushed.permits_restore()?,
            }
        }
        if !is_damaged && self.keeps(disposal) {
            self.keep_snapshot(machine)?;
        }
        let outgoing = if machine.applied() == LogId::ZERO {
            Outgoing::Blank
        } else {
            Outgoing::State(disposal)
        };
        let earlier = self.outgoing().replace(outgoing);
        assert!(earlier.is_none(), "one replacement runs at a time");
        Ok(Replacement(self))
    }

    /// Saves a disputed state whose files are unknown, so that its replacement may overwrite them. Returns whether it did.
    pub fn keep_snapshot(&self, machine: &impl StateMachine) -> io::Result<bool> {
        const STAGING: &str = "quorate-outvoted.new";
        let (at, files) = (machine.applied(), self.disk.list()?);
        let is_known = |names: &Names| has(&files, names.current) || has(&files, names.damaged);
        let is_foreign = |names: &Names| has(&files, names.current) && !self.has_magic(names);
        let keeps_itself = self.own.uses_checkpoint.load(SeqCst) || STATES.iter().any(is_known);
        if at == LogId::ZERO || (keeps_itself && !STATES.iter().any(is_foreign)) {
            return Ok(false);
        }
        let name = format!("snapshot-{}-{}", at.term.0, at.index.0);
        let save = || {
            let mut sealed = Sealer::new(Origin::UNKNOWN, at, View::new(machine.snapshot()?));
            let (file, mut chunk, mut len) = (self.open(STAGING, true)?, vec![0; 256 << 10], 0);
            file.set_len(0)?;
            while let count @ 1.. = sealed.read(&mut chunk)? {
                file.write_at(len, &chunk[..count])?;
                len += count as u64;
            }
            file.sync()?;
            keep_outvoted(self, STAGING, &name)
        };
        if let Err(error) = save() {
            remove_if_present(self, STAGING)?;
            if Damage::of(&error).is_none() {
                return Err(error);
            }
            tracing::error!(%error, "cannot keep the replaced state, which is damaged");
            return Ok(false);
        }
        tracing::warn!(
            "keeping the replaced state as `{name}.outvoted-N`: it may have writes that the cluster lacks"
        );
        Ok(true)
    }

    /// False also for a directory or an unreadable file, since a needless snapshot loses nothing.
    fn has_magic(&self, names: &Names) -> bool {
        let mut head = vec![0; names.magic.len()];
        let file = self.disk.open(names.current, false);
        file.and_then(|file| file.read_at(0, &mut head)).is_ok() && head == names.magic
    }

    /// Renames the complete file `new` to the state's file. After an error this may be repeated.
    fn swap(&self, new: &str, names: &Names, outgoing: Outgoing) -> io::Result<()> {
        let disk = &*self.disk;
        match outgoing {
            Outgoing::State(disposal) if self.keeps(disposal) => self.keep(names.current, names)?,
            Outgoing::State(_) if has(&disk.list()?, names.current) => {
                self.rename_durably(names.current, names.old)?;
            }
            // The empty spare that follows is a place for the state of a former ID, and a replica never has one.
            _ if self.is_replica() => {}
            _ => match disk.open(names.spare, true) {
                Err(error) if !is_full(&error) => return Err(error),
                _ => {}
            },
        }
        self.rename_durably(new, names.current)?;
        *self.outgoing() = None;
        // Nothing can have confirmed the new state yet.
        self.settle(Disposal::Spare)
    }

    /// Deletes the spare, keeps it for the operator, or leaves it.
    pub fn settle(&self, disposal: Disposal) -> io::Result<()> {
        self.keep_contradicted()?;
        let files = self.disk.list()?;
        self.settle_spare(&files, disposal)?;
        self.settle_old(&files, disposal)
    }

    /// Like [`settle`](Self::settle), but leaves the spare of a replica, whose dispute may end without a replacement.
    fn tidy(&self, disposal: Disposal) -> io::Result<()> {
        if self.is_replica() {
            self.settle_old(&self.disk.list()?, disposal)
        } else {
            self.settle(disposal)
        }
    }

    fn settle_old(&self, files: &[String], disposal: Disposal) -> io::Result<()> {
        for names in STATES.iter().filter(|names| has(files, names.old)) {
            if has(files, names.current) {
                self.retire(names.old, names, disposal)?;
            } else {
                self.rename_durably(names.old, names.current)?;
            }
        }
        Ok(())
    }

    /// The segments come first: after a crash, only the spare's state can show again that they must be kept.
    fn settle_spare(&self, files: &[String], disposal: Disposal) -> io::Result<()> {
        for file in files.iter().filter(|file| is_held_segment(file, SPARE_SEGMENT)) {
            if self.keeps(disposal) {
                self.own.placeholders.keep(file)?;
            } else if disposal == Disposal::Delete {
                self.remove_spare(file)?;
            }
        }
        for names in &STATES {
            if has(files, names.spare) {
                if self.keeps(disposal) {
                    self.keep(names.spare, names)?;
                } else if disposal == Disposal::Delete && self.remove_spare(names.spare)? {
                    tracing::info!(file = names.spare, "deleted the spare: the state is confirmed");
                }
            }
        }
        Ok(())
    }

    /// Protects the spare and its segments from now on, also from what the flusher has queued.
    pub fn note_contradiction(&self) {
        self.own.is_contradicted.store(true, SeqCst);
    }

    /// Keeps a contradicted spare for the operator. This runs before anything can replace or delete the spare.
    pub fn keep_contradicted(&self) -> io::Result<()> {
        if self.own.is_contradicted.load(SeqCst) {
            self.settle_spare(&self.disk.list()?, Disposal::Keep)?;
            self.own.is_contradicted.store(false, SeqCst);
        }
        Ok(())
    }

    /// Makes the log a part of the spare. A damaged state cannot flush, so some of its writes may be only there.
    pub fn hold_log(&self) -> io::Result<()> {
        if self.is_replica() {
            // Its log is the host's.
            return Ok(());
        }
        self.own.placeholders.hold_log()
    }

    /// Takes over the damaged state after its repair has ended. A state that `was_missing` is blank or outdated, and so
    /// does not take the place of a spare.
    pub fn retire_damaged(&self, disposal: Disposal, was_missing: bool) -> io::Result<()> {
        self.keep_contradicted()?;
        for names in &STATES {
            let yields = disposal == Disposal::Spare && was_missing && self.has_data(names.spare)?;
            if !yields && self.has_data(names.damaged)? {
                self.retire(names.damaged, names, disposal)?;
            }
        }
        self.tidy(disposal)
    }

    fn retire(&self, file: &str, names: &Names, disposal: Disposal) -> io::Result<()> {
        if self.keeps(disposal) {
            self.keep(file, names)
        } else {
            self.rename_durably(file, names.spare)
        }
    }

    fn keeps(&self, disposal: Disposal) -> bool {
        disposal == Disposal::Keep || self.is_disputed(self.own.replica)
    }

    /// Whether the state of this replica, or with `None` that of group 0, is disputed.
    pub fn is_disputed(&self, replica: Option<Owner>) -> bool {
        lock(&self.own.host.disputed).contains(&replica)
    }

    fn keep(&self, file: &str, names: &Names) -> io::Result<()> {
        // A deletion may have begun before the dispute.
        drop(lock(&self.own.host.deleting));
        if self.has_data(file)? {
            self.with_space(|| keep_outvoted(&*self.disk, file, names.current))?;
            tracing::warn!(
                "keeping the replaced state as `{}.outvoted-N`: it may have writes that the cluster lacks",
                names.current
            );
        }
        Ok(())
    }

    /// Repeats an operation that has found the disk full, after deleting an undisputed spare.
    fn with_space<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        // Another thread may find the disk full too, and delete the spare first.
        let deleted = self.own.host.deleted.load(SeqCst);
        match operation() {
            Err(error) if is_full(&error) && !self.is_replica() && self.give_way()? > deleted => operation(),
            Err(error) if is_full(&error) && self.is_replica() && self.remove_outgoing()? => operation(),
            done => done,
        }
    }

    /// Deletes a checkpoint that was written only to become the spare, since a replica's restore cannot wait for space.
    /// After a crash, the snapshot is still staged.
    #[cold]
    fn remove_outgoing(&self) -> io::Result<bool> {
        let is_expendable = lock(&self.own.is_expendable);
        let is_undisputed = matches!(*self.outgoing(), Some(Outgoing::State(it)) if !self.keeps(it));
        Ok(*is_expendable && is_undisputed && self.remove_spare(CHECKPOINT)?)
    }

    /// Deletes the undisputed spares of all groups. Returns how many have given way so far.
    #[cold]
    fn give_way(&self) -> io::Result<u64> {
        let _deleting = lock(&self.own.host.deleting);
        let files = BTreeSet::from_iter(self.disk.list()?);
        let gives_way = |name: &str| match split_owner(name) {
            // A replica that is not open yet has noted nothing.
            Some((replica, name)) => {
                is_spare(name)
                    && !self.is_disputed(Some(replica))
                    && !files.contains(&(prefix(replica) + dispute::FILE))
            }
            None => {
                (is_spare(name) || is_held_segment(name, SPARE_SEGMENT))
                    && !self.is_disputed(None)
                    && !self.own.is_contradicted.load(SeqCst)
            }
        };
        let mut count = 0;
        for name in files.iter().filter(|name| gives_way(name)) {
            remove_if_present(self, name)?;
            count += 1;
            tracing::info!(file = name, "deleted the spare: its disk space is needed");
        }
        if count > 0 {
            self.disk.sync_dir()?;
        }
        Ok(self.own.host.deleted.fetch_add(count, SeqCst) + count)
    }

    /// Returns false if another thread was first.
    fn remove_spare(&self, name: &str) -> io::Result<bool> {
        let was_present = remove_if_present(self, name)?;
        self.disk.sync_dir().map(|()| was_present)
    }

    fn has_data(&self, name: &str) -> io::Result<bool> {
        Ok(placeholders::len(&*self.disk, name)? > Some(0))
    }

    fn rename_durably(&self, from: &str, to: &str) -> io::Result<()> {
        self.with_space(|| self.disk.rename(from, to))?;
        self.disk.sync_dir()
    }

    fn outgoing(&self) -> MutexGuard<'_, Option<Outgoing>> {
        lock(&self.own.outgoing)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this is the name of a spare state, which any thread may delete at any time.
pub fn is_spare(name: &str) -> bool {
    STATES.iter().any(|names| names.spare == name)
}

/// Keeps the spare of a disputed replica that is not running.
pub fn keep_spare(disk: &dyn Disk) -> io::Result<()> {
    for names in &STATES {
        if placeholders::len(disk, names.spare)?.is_some() {
            keep_outvoted(disk, names.spare, names.current)?;
        }
    }
    Ok(())
}

/// Returns whether the file existed.
pub fn remove_if_present(disk: &dyn Disk, name: &str) -> io::Result<bool> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// The first step of a salvage. The salvaged state need not descend from the spare, so a difference would mean nothing.
/// The spare and its segments may also have what the salvage loses, so they must no longer give way.
pub fn set_spare_aside(disk: Arc<dyn Disk>) -> io::Result<()> {
    let states = StateDisk::new(disk.clone());
    let disposal = states.recorded_disposal();
    states.note(disposal);
    states.settle(disposal)?;
    let mut files = disk.list()?;
    files.retain(|name| is_spare(name) || is_held_segment(name, SPARE_SEGMENT));
    // Placeholders alone stand only for the log that the salvage sets aside anyway.
    if files.iter().any(|name| states.has_data(name).unwrap_or(true)) {
        let mut segments = files.iter().filter(|name| !is_spare(name));
        segments.try_for_each(|name| states.own.placeholders.keep(name))?;
    }
    for names in &STATES {
        if states.has_data(names.spare)? {
            disk.rename(names.spare, &format!("{SET_ASIDE}{}", names.spare))?;
        }
    }
    disk.sync_dir()
}

/// Undoes a replacement that a crash has interrupted, for a tool that opens the state of a stopped member. It also
/// completes the last step of a salvage.
pub fn put_back(disk: &dyn Disk) -> Result<(), StartError> {
    let undo = || {
        let files = disk.list()?;
        placeholders::finish_salvage(disk, &files)?;
        let mut interrupted = STATES
            .iter()
            .filter(|names| has(&files, names.old) && !has(&files, names.current));
        interrupted.try_for_each(|names| {
            disk.rename(names.old, names.current)
                .and_then(|()| disk.sync_dir())
        })
    };
    undo().map_err(StartError::io(
        "rename the files of an interrupted snapshot or salvage",
    ))
}

fn has(files: &[String], name: &str) -> bool {
    files.iter().any(|file| file == name)
}

/// Call this before the data of a former ID in `former` is deleted. If the state in `dir` still needs a spare, the
/// former state becomes that.
pub fn adopt_spare(former: &Path, dir: &Path) -> io::Result<()> {
    for names in &STATES {
        let (state, spare) = (former.join(names.current), dir.join(names.spare));
        if fs::try_exists(&state)? && fs::try_exists(&spare)? {
            fs::rename(&state, &spare)?;
            fs::sync_dir(dir)?;
        }
    }
    Ok(())
}

/// The same for the former log, which has the writes that the former state had not flushed.
pub fn adopt_log(former: &Path, dir: &Path) -> io::Result<()> {
    let files = fs::list(dir)?;
    if !STATES.iter().any(|names| files.contains(&names.spare.into())) {
        return Ok(());
    }
    for name in fs::list(former)? {
        if let Some(name) = name.to_str().filter(|name| is_segment(name)) {
            fs::rename(&former.join(name), &dir.join(format!("{name}{SPARE_SEGMENT}")))?;
        }
    }
    fs::sync_dir(dir)
}

#[cfg(test)]
mod tests;
