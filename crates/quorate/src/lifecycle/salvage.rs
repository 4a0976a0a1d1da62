//! Saves what is intact in a data directory with a damaged log, state machine or identity, if no other member has a copy.
//! Nothing here happens by itself: an operator reads the result of [`inspect`] and decides.
//!
//! A salvage keeps the state machine and the intact entries that follow its last one. If the state machine is
//! damaged, it starts from an empty one if the log still has its first entry, or from its [intact part](Partial). Votes and
//! acknowledged entries may be lost, so the result is a new cluster with one member, as after a [recovery](crate::recover). The
//! damaged files stay in the directory, with the prefix [`SET_ASIDE`].
//!
//! ```no_run
//! use quorate::salvage;
//! # use quorate::{Checkpointed, State};
//! # fn run<Counter: State + Default>() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = std::path::Path::new("data/n1");
//! let open = |disk| Checkpointed::open(disk, Counter::default());
//! let report = salvage::inspect(dir, open)?;
//! if report.lost().is_none() && !report.may_continue {
//!     salvage::salvage(dir, report.cluster, &["checkpoint"], open)?;
//! }
//! # Ok(())
//! # }
//! ```

mod owner;

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use quorate_base::disk::is_full;
use quorate_base::{Disk, Index, LogId, NodeId, StateMachine};
use quorate_dir::displaced::state::{put_back, set_spare_aside};
use quorate_dir::identity::boots::Boots;
use quorate_dir::identity::{Identity, is_bad_sector};
use quorate_dir::kind::Kind;
use quorate_dir::lock::open_directory;
use quorate_dir::log::unusable;
pub use quorate_dir::names::SET_ASIDE;
use quorate_dir::operation::Operation;
use quorate_dir::operation::salvage::{Marker, SetAside};
use quorate_dir::{StartError, former_witness, random};
use quorate_env::fs;
use quorate_node::repair::{LEDGER, Ledger};
use quorate_node::salvage::Salvage;
use quorate_node::stored::checkpoint_mark;
use quorate_node::{Boot, Survey};
use quorate_wal::{Intact, Options, Record, Wal, is_repairable, read_intact};
use thiserror::Error;

use crate::error::Fatal;
use crate::group::log_reader::{self, CommittedEntry};
use crate::host::log_damage::LogDamage;
use crate::host::work::catch_panic;
use crate::membership::Membership;
use owner::{Owner, damaged_records};

/// What a salvage keeps, and what is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The cluster to which the directory belongs. If that was lost with the `identity` file, the ID of the log stands
    /// in for it, or else a number that depends on the last entry.
    pub cluster: u64,
    /// The member. If neither the `identity` file nor the log names it, it gets the ID 1.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The members, as far as the intact records tell. If there are others, they may have all the data.
    pub membership: Membership,
    /// What is damaged, one sentence each.
    pub damage: Vec<String>,
    /// The last entry in the state machine, or `None` if it is damaged and the log replaces it.
    pub applied: Option<LogId>,
    /// The state machine is damaged, and only its [intact part](Partial) is kept.
    pub is_partial: bool,
    /// The last entry whose effect is kept.
    pub kept: LogId,
    /// The last entry that is known to have existed.
    pub last: Index,
    /// The end of the log is damaged, so further entries may have existed.
    pub may_continue: bool,
    /// The lost entries that are still readable. They cannot be applied without the damaged ones before them.
    pub stranded: Vec<CommittedEntry>,
}

impl Report {
    /// The entries that are known to be lost.
    pub fn lost(&self) -> Option<RangeInclusive<Index>> {
        (self.kept.index < self.last).then(|| self.kept.index.next()..=self.last)
    }
}

/// Keeps the intact part of a damaged state machine, when the log cannot replace it. The application knows what
/// that part lacks, and must tell the operator.
pub trait Partial {
    /// Reads the damaged files, and returns the last entry that they had applied.
    ///
    /// # Errors
    /// If nothing usable is left.
    fn inspect(&mut self, damaged: Arc<dyn Disk>) -> io::Result<LogId>;

    /// Durably writes a state machine with the part that [`inspect`](Partial::inspect) has found. `disk` has none.
    ///
    /// # Errors
    /// Errors of the disks.
    fn write(&mut self, damaged: Arc<dyn Disk>, disk: &dyn Disk) -> io::Result<()>;
}

/// The result of a [`salvage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Salvaged {
    /// The ID of the new cluster.
    pub cluster: u64,
    /// What was kept.
    pub report: Report,
}

/// Why nothing was salvaged.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The directory is in use, or cannot be read or written.
    #[error(transparent)]
    Open(#[from] StartError),
    /// No node was ever started on the directory.
    #[error("the directory contains no member data")]
    Nothing,
    /// A node can start on the directory without losing anything.
    #[error("nothing that the member needs is damaged: start it as usual")]
    NotNeeded,
    /// The state machine is damaged or empty, and the log no longer has its first entry.
    #[error(
        "nothing can be salvaged, because the log no longer has its first entry and {0}; restore a backup"
    )]
    NothingIntact(String),
    /// The data belongs to another cluster than the caller has named.
    #[error("not confirmed: the data belongs to cluster {found:x}, not to {named:x}")]
    NotConfirmed {
        /// The cluster that it belongs to.
        found: u64,
        /// The cluster that the caller has named.
        named: u64,
    },
}

/// Reports what a salvage would keep. It reads the whole log and a whole [snapshot](StateMachine::snapshot), and
/// changes no data.
///
/// # Errors
/// If the directory cannot be read, needs no salvage, or has nothing to salvage.
pub fn inspect<S: StateMachine>(
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Report, SalvageError> {
    inspect_with(dir, open, None)
}

/// Like [`inspect`], for a state machine that can be kept in part.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_with<S: StateMachine>(
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    partial: Option<&mut (dyn Partial + '_)>,
) -> Result<Report, SalvageError> {
    if !fs::is_dir(dir) {
        return Err(SalvageError::Nothing);
    }
    let (disk, _lock) = open_directory(dir)?;
    inspect_on(disk, dir, open, partial)
}

/// Like [`inspect_with`], for the application's own disk. `dir` only appears in errors.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_on<S: StateMachine>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    partial: Option<&mut (dyn Partial + '_)>,
) -> Result<Report, SalvageError> {
    examine(&disk, dir, open, partial).map(|examined| examined.report)
}

/// Makes what is intact of a member of `cluster` the only member of a new cluster. `machine_files` are the files
/// without which the state machine opens empty; they are set aside if it is damaged.
///
/// After a crash or an error while writing, no node starts on the directory until this function has succeeded.
///
/// # Errors
/// As [`inspect`], and if the directory does not belong to that cluster or cannot be written.
pub fn salvage<S: StateMachine>(
    dir: &Path,
    cluster: u64,
    machine_files: &[&str],
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Salvaged, SalvageError> {
    salvage_with(dir, cluster, machine_files, open, None)
}

/// Like [`salvage`], for a state machine that can be kept in part.
///
/// # Errors
/// As [`salvage`].
pub fn salvage_with<S: StateMachine>(
    dir: &Path,
    cluster: u64,
    machine_files: &[&str],
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    partial: Option<&mut (dyn Partial + '_)>,
) -> Result<Salvaged, SalvageError> {
    if !fs::is_dir(dir) {
        return Err(SalvageError::Nothing);
    }
    let (disk, _lock) = open_directory(dir)?;
    salvage_on(disk, dir, cluster, machine_files, open, partial)
}

/// Like [`salvage_with`], for the application's own disk, which must not be in use. `dir` only appears in errors.
///
/// # Errors
/// As [`salvage`].
pub fn salvage_on<S: StateMachine>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: u64,
    machine_files: &[&str],
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    mut partial: Option<&mut (dyn Partial + '_)>,
) -> Result<Salvaged, SalvageError> {
    let Examined {
        mut identity,
        marker,
        records,
        mut survey,
        report,
    } = examine(&disk, dir, open, partial.as_deref_mut())?;
    if cluster != report.cluster {
        let (found, named) = (report.cluster, cluster);
        return Err(SalvageError::NotConfirmed { found, named });
    }
    let cannot_write = || StartError::io(format!("write to {}", dir.display()));
    set_spare_aside(disk.clone()).map_err(cannot_write())?;
    let marker = marker.unwrap_or(Marker::new(
        cluster,
        report.applied.is_none() || report.is_partial,
    ));
    // The record of the damage goes with the damaged state machine.
    let machine_files: Vec<&str> = machine_files.iter().copied().chain([LEDGER]).collect();
    let marker = Some(marker.set_aside(&*disk, &machine_files).map_err(cannot_write())?);
    if let Some(partial) = partial.filter(|_| report.is_partial) {
        let damaged = Arc::new(SetAside {
            disk: disk.clone(),
            marker,
        });
        partial.write(damaged, &*disk).map_err(cannot_write())?;
    }

    let cluster = random().map_err(StartError::io("generate a random number"))?;
    former_witness::note(&*disk, dir, &identity, &survey.config, cluster).map_err(cannot_write())?;
    if survey.config.witness().is_some() {
        survey.config.removed.insert(NodeId(cluster));
    }
    let (first, alone) = survey.begin_alone(report.id);
    let batches: Vec<Vec<Record>> = records
        .into_iter()
        .map(|record| vec![record])
        .chain([alone])
        .collect();
    // The disk now holds two logs, so the new one begins with little unused space.
    let options = Options {
        segment_bytes: 1 << 20,
        ..Options::new(identity.log())
    };
    let mut wal = Wal::open(disk.clone(), options, &mut drop).map_err(StartError::Log)?;
    wal.append(&batches)
        .map_err(io::Error::other)
        .map_err(cannot_write())?;
    let mut finish = || {
        damaged_records(&*disk, dir)
            .into_iter()
            .try_for_each(|name| disk.remove(name))?;
        Boots::make(&*disk, identity.incarnation())?;
        identity.replace_cluster(&*disk, cluster, first, &mut random)?;
        Operation::Salvage.finish(&*disk)
    };
    finish().map_err(cannot_write())?;
    Ok(Salvaged { cluster, report })
}

struct Examined {
    identity: Identity,
    /// That of an interrupted salvage.
    marker: Option<Marker>,
    /// The new log, before the first entry of the new cluster.
    records: Vec<Record>,
    survey: Survey,
    report: Report,
}

fn examine<S: StateMachine>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    partial: Option<&mut (dyn Partial + '_)>,
) -> Result<Examined, SalvageError> {
    put_back(&**disk)?;
    let marker = Marker::read(&**disk, dir)?;
    let damaged = Arc::new(SetAside {
        disk: disk.clone(),
        marker,
    });
    let (owner, identity_damage) = Owner::read(&**disk, &*damaged, dir)?;
    Kind::OneGroup.claim(&**disk, dir, false)?;
    let recorded = match Ledger::load(&**disk) {
        Ok(ledger) => ledger.damage().map(ToString::to_string),
        // As with a corrupt file: it may have recorded damage.
        Err(error) if is_bad_sector(&error) => Some(format!("the file `{LEDGER}` cannot be read: {error}")),
        Err(error) => {
            return Err(StartError::io(format!("read {}", dir.join(LEDGER).display()))(error).into());
        }
    };
    let machine = match (marker, recorded) {
        (Some(marker), _) if marker.replaces_machine => {
            Err("an interrupted salvage has found that".to_owned())
        }
        // Checksums do not show that a state has diverged.
        (_, Some(damage)) => Err(damage),
        (_, None) => verify_machine(disk, open)?,
    };
    let mut applied = machine.as_ref().ok().copied();
    let mut machine_damage = machine
        .err()
        .map(|why| format!("the state machine is damaged: {why}"));
    let mut damage: Vec<String> = identity_damage.into_iter().collect();
    damage.extend(machine_damage.clone());
    for name in damaged_records(&**disk, dir) {
        damage.push(format!("`{name}` is corrupt or unreadable"));
    }
    let is_otherwise_intact = marker.is_none() && damage.is_empty();

    let read_log = |base: Option<LogId>| {
        let (mut salvage, mut damage) = (Salvage::new(base.unwrap_or(LogId::ZERO)), Vec::new());
        let visit = &mut |intact| match intact {
            Intact::Damage(found) => damage.push(LogDamage::of(found).to_string()),
            intact => salvage.take(intact),
        };
        read_intact(&*damaged, owner.log(), visit).map_err(StartError::Log)?;
        Ok::<_, StartError>((salvage.finish(owner.alone()), damage))
    };
    let (mut log, mut log_damage) = read_log(applied)?;
    let mut is_partial = false;
    // Even a log that looks complete may have lost its end, which only the state machine shows.
    if let (Some(partial), Some(why)) = (partial, &mut machine_damage) {
        match partial.inspect(damaged.clone()) {
            Ok(at) if at.index > log.kept.index => {
                (applied, is_partial) = (Some(at), true);
                (log, log_damage) = read_log(applied)?;
            }
            Ok(_) => {}
            Err(error) if !may_be_damage(&error) => return Err(StartError::Machine(error).into()),
            Err(error) => *why = format!("the state machine is damaged: {error}"),
        }
    }
    damage.extend(log_damage);
    let base = applied.unwrap_or(LogId::ZERO);
    if !(log.start..=log.last).contains(&base.index) {
        damage.extend(applied.map(|_| {
            format!(
                "the log has the entries after {} up to {}, but the state machine is at entry {}",
                log.start, log.last, base.index
            )
        }));
    } else if is_otherwise_intact && log.kept.index == log.last && is_repairable(&**disk, checkpoint_mark) {
        return Err(SalvageError::NotNeeded);
    }
    if log.kept == LogId::ZERO {
        let why = machine_damage.unwrap_or_else(|| "the state machine is empty".to_owned());
        return Err(SalvageError::NothingIntact(why));
    }

    let mut boot = Boot::new();
    log.records.iter().for_each(|record| boot.record(record.clone()));
    let survey = boot.survey().map_err(unusable(dir))?;
    let identity = owner.into_identity(&**disk, dir, &survey)?;
    let report = Report {
        cluster: marker.map_or(identity.cluster(), |marker| marker.cluster),
        id: identity.member(),
        name: identity.name().to_owned(),
        membership: Membership::of(&survey.config),
        damage,
        applied,
        is_partial,
        kept: log.kept,
        last: log.last.max(log.kept.index),
        // A log that ends before the state machine has lost its end.
        may_continue: log.may_continue || log.last < base.index,
        stranded: log.stranded.iter().map(log_reader::decode).collect(),
    };
    Ok(Examined {
        identity,
        marker,
        records: log.records,
        survey,
        report,
    })
}

/// Reads all of the state machine. Returns its last entry, or its damage. The outer error says nothing about its data.
fn verify_machine<S: StateMachine>(
    disk: &Arc<dyn Disk>,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Result<LogId, String>, StartError> {
    match read_whole(disk.clone(), open) {
        Ok(machine) => Ok(Ok(machine.applied())),
        Err(error) if may_be_damage(&error) => Ok(Err(error.to_string())),
        Err(error) => Err(StartError::Machine(error)),
    }
}

/// Opens the state machine and reads a whole snapshot of it. A panic counts as invalid data.
pub(crate) fn read_whole<S: StateMachine>(
    disk: Arc<dyn Disk>,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> io::Result<S> {
    let read = || {
        let mut machine = open(disk)?;
        let mut snapshot = machine.snapshot()?;
        while !snapshot.read_chunk(1 << 20)?.is_empty() {}
        quorate_dir::machine_failure::check(&mut machine)?;
        Ok(machine)
    };
    let why = match catch_panic(|| Ok(read())) {
        Ok(read) => return read,
        Err(Fatal::Panic(why)) => why,
        Err(other) => other.to_string(),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

fn may_be_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    use rustix::io::Errno;
    match Errno::from_io_error(error) {
        Some(errno) => is_bad_sector(error) || errno == Errno::NOENT,
        None => {
            let kind = error.kind();
            !is_full(error)
                && !matches!(
                    kind,
                    OutOfMemory | PermissionDenied | ReadOnlyFilesystem | Unsupported
                )
        }
    }
}
