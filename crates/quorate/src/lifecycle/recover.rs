//! Makes a new cluster from one member's data, after the majority of the old cluster is lost for good.
//! Nothing here happens by itself. An operator has to read the result of [`inspect()`] and decide.
//!
//! The new cluster has only that member, with its old id. It keeps the member's whole log, including the end
//! that was never known to be committed: the lost members may have acknowledged it. If they had acknowledged
//! entries *after* the end of this log, these are lost for good, and nobody can say whether there were any.
//! If one of the other members comes back, the new cluster refuses it, since it has another id.
//!
//! The lost entries' indexes may be in use as fencing tokens. So a recovery applies the whole log to the state machine,
//! and begins the new log 1,000,000,000 indexes later, as a [restore](crate::backup::restore) does.
//!
//! The new cluster has no second copy to repair from, so a recovery first [verifies](verify) the state machine.
//! Later members get that state, even if it has diverged from the log. If a comparison has disputed it, the log is kept:
//! its segments are later renamed to `wal-N.kept` instead of being deleted.
//!
//! If the old cluster had a witness, the new one retires its record through the [store](crate::Builder::witness_store),
//! once the member runs at its old address or [a request](crate::rejoin::Rejoin::await_recovery) names it.
//!
//! ```no_run
//! use quorate::recover;
//! # use quorate::{Checkpointed, State};
//! # fn recover<Counter: State + Default>(ask: fn(&str) -> bool) -> Result<(), Box<dyn std::error::Error>> {
//! let dir = std::path::Path::new("data/n1");
//! let open = |disk| Checkpointed::open(disk, Counter::default());
//! let remains = recover::inspect(dir, open)?;
//! if ask(&format!("{remains}\nBegin a new cluster with this?")) {
//!     let recovered = recover::recover(dir, remains.cluster, open)?;
//!     println!("cluster {:x} begins with entry {}", recovered.cluster, recovered.first);
//! }
//! # Ok(())
//! # }
//! ```

mod amend;
mod catalog;
mod former_log;
mod intact;
pub(crate) mod retire;

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use quorate_base::{Disk, Index, LogId, NodeId, StateMachine, Term};
use quorate_dir::displaced::state::StateDisk;
#[doc(hidden)]
pub use quorate_dir::former_witness::witness_to_retire;
use quorate_dir::identity::Identity;
use quorate_dir::kind::Kind;
use quorate_dir::lock::open_directory;
use quorate_dir::log::{open_log, unusable};
use quorate_dir::names::SPARE_SEGMENT;
use quorate_dir::operation::Operation;
use quorate_dir::{StartError, former_witness, history, inspect, places, random};
use quorate_env::fs;
use quorate_node::event::MachineOp;
use quorate_node::{NodeConfig, Survey};
use thiserror::Error;

use crate::membership::Membership;
pub use amend::{is_interrupted, require};
pub use catalog::{CatalogRecoveryError, RecoveredCatalog, recover_catalog, recover_catalog_on};
use former_log::{Empty, Replayable};

/// The data that one member still has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remains {
    /// The cluster to which the member belongs.
    pub cluster: u64,
    /// The member.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The term that it had reached.
    pub term: Term,
    /// The end of its log.
    pub last_log: LogId,
    /// Up to here the member knew its log to be committed.
    pub commit: Index,
    /// The last entry in its state machine. The next start applies the rest of the log.
    pub applied: LogId,
    /// The members at the end of its log.
    pub membership: Membership,
}

/// A new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Its id.
    pub cluster: u64,
    /// Its only member.
    pub id: NodeId,
    /// Its first own entry, after the end of the old log. The skipped indexes follow it.
    pub first: LogId,
    /// The data from which it was made.
    pub before: Remains,
}

/// Why no new cluster was made. Nothing has changed then, except perhaps after an error while writing, see
/// [`recover`].
#[derive(Debug, Error)]
pub enum RecoverError {
    /// The directory is in use or damaged, or cannot be read.
    #[error(transparent)]
    Open(#[from] StartError),
    /// No node was ever started on the directory.
    #[error("the directory contains no member data: check the path, or recover from another survivor")]
    Nothing,
    /// The directory belongs to a member that was added to a cluster and never received anything from it.
    #[error("member {:x} was added to a cluster but never received any data: there is nothing to recover", .0.0)]
    NeverJoined(NodeId),
    /// The data belongs to another cluster than the caller has named.
    #[error("not confirmed: the data belongs to cluster {found:x}, not to {named:x}")]
    NotConfirmed {
        /// The cluster that it belongs to.
        found: u64,
        /// The cluster that the caller has named.
        named: u64,
    },
}

impl Remains {
    /// The number of entries that are not known to be committed.
    pub fn uncommitted(&self) -> u64 {
        self.last_log.index.0.saturating_sub(self.commit.0)
    }
}

/// Several lines for the person who has to decide. The last ones say what is lost.
impl fmt::Display for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, cluster, last) = (self.id.0, self.cluster, self.last_log);
        writeln!(f, "member {id:x} ({}) of cluster {cluster:x}", self.name)?;
        let (commit, applied) = (self.commit, self.applied.index);
        writeln!(
            f,
            "its log ends at entry {last}, is committed up to at least {commit} and applied up to \
             {applied}; its term is {}",
            self.term
        )?;
        let membership = &self.membership;
        for (id, member) in &membership.members {
            let role = match membership.is_voter(*id) {
                true => "voter",
                false => "learner",
            };
            writeln!(
                f,
                "{role} {:x} {} {}",
                id.0,
                member.name,
                member.addresses.join(" ")
            )?;
        }
        if !membership.members.contains_key(&self.id) {
            writeln!(
                f,
                "its own log shows that it is no longer a member: its data is out of date"
            )?;
        }
        let unsure = "may never have been acknowledged to a client";
        match self.uncommitted() {
            0 => {}
            1 => writeln!(f, "its last entry {unsure}: it is kept")?,
            count => writeln!(f, "its last {count} entries {unsure}: they are kept")?,
        }
        write!(
            f,
            "anything that the other members acknowledged after entry {last} is lost permanently, and the \
             new cluster rejects these members if they return"
        )
    }
}

/// Reports what is left in a data directory. The member's data stays the same.
///
/// # Errors
/// If the directory cannot be read, or has no data.
pub fn inspect<S: StateMachine>(
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Remains, RecoverError> {
    with_directory(dir, |disk| inspect_on(disk, dir, open))
}

/// Like [`inspect()`], for the application's own disk. `dir` only appears in errors.
///
/// # Errors
/// As [`inspect()`].
pub fn inspect_on<S: StateMachine>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Remains, RecoverError> {
    examine(&disk, dir, open).map(|examined| examined.remains)
}

/// Like [`inspect()`], and also checks the state machine as a recovery does: no unfinished repair may be recorded, and
/// a whole [snapshot](StateMachine::snapshot) must be readable. `open` should verify whatever a snapshot does not read.
///
/// # Errors
/// As [`inspect()`]. [`StartError::Machine`] with a [`Damage`](quorate_base::Damage) if the state machine is damaged.
pub fn verify<S: StateMachine>(
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Remains, RecoverError> {
    inspect(dir, |disk| intact::open(disk, open))
}

/// Makes a member of `cluster` the only member of a new cluster, in its data directory. It touches neither
/// the directory of a running node nor a damaged one. The state machine applies the whole log, and then gets one
/// call of [`skip`](StateMachine::skip) for all indexes that the lost members may have used.
///
/// After a crash or an error while writing ([`StartError::Io`]), no node starts on a half-changed directory. Call this
/// function again, with the same `cluster`.
///
/// # Errors
/// As [`verify`], if the directory does not belong to that cluster, and if the state machine fails or cannot save its
/// state. [`Recovery::reuse_indexes`] works without saving it.
pub fn recover<S: StateMachine>(
    dir: &Path,
    cluster: u64,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Recovered, RecoverError> {
    Recovery::of(cluster).run(dir, open)
}

/// Like [`recover`], for the application's own disk, which must not be in use. `dir` only appears in errors.
///
/// # Errors
/// As [`recover`].
pub fn recover_on<S: StateMachine>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: u64,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Recovered, RecoverError> {
    Recovery::of(cluster).run_on(disk, dir, open, None)
}

/// Like [`recover`], and also changes the state with which the new cluster begins. For example, it may raise a
/// counter beyond the values that the lost members may have handed out.
///
/// `amend` gets the state machine after it has applied the whole log and skipped the lost indexes. It records its change
/// as the effect of one or more entries after [`applied`](StateMachine::applied), in the same term, makes them durable,
/// and returns the last of them. The log then starts after that entry.
///
/// After a crash or an error while writing, no node starts on the directory until this function or [`recover`]
/// has been called again, with the same `cluster`. `amend` may then find its earlier change.
///
/// # Errors
/// As [`recover`], and those of `amend`.
pub fn recover_and_amend<S: StateMachine>(
    dir: &Path,
    cluster: u64,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    amend: impl FnOnce(S) -> io::Result<LogId>,
) -> Result<Recovered, RecoverError> {
    Recovery::of(cluster).run_and_amend(dir, open, amend)
}

/// Like [`recover_and_amend`], for the application's own disk, which must not be in use. `dir` only appears in
/// errors.
///
/// # Errors
/// As [`recover_and_amend`].
pub fn recover_and_amend_on<S: StateMachine>(
    disk: Arc<dyn Disk>,
    dir: &Path,
    cluster: u64,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    amend: impl FnOnce(S) -> io::Result<LogId>,
) -> Result<Recovered, RecoverError> {
    Recovery::of(cluster).run_and_amend_on(disk, dir, open, amend, None)
}

/// A recovery with options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    cluster: u64,
    keeps_members: bool,
    reuses_indexes: bool,
}

impl Recovery {
    /// The recovery of a member of `cluster`, as [`recover`] does it.
    pub fn of(cluster: u64) -> Recovery {
        Recovery {
            cluster,
            keeps_members: false,
            reuses_indexes: false,
        }
    }

    /// Adds each other member to the new cluster as a learner, with a new ID and the same name and addresses.
    /// Former voters are promoted when they have caught up. Members that [rejoin](crate::rejoin) take these
    /// places by themselves, whether they are empty or still have data of the former cluster.
    pub fn keep_members(mut self, keep: bool) -> Recovery {
        self.keeps_members = keep;
        self
    }

    /// Continues the log directly after its last entry, so that **new entries get the indexes of lost ones**. This is
    /// only safe if no client keeps an index, such as a fencing token or the position of a subscription.
    ///
    /// [`run`](Recovery::run) then leaves the log in place and does not save the state, so it also recovers a state that
    /// cannot be saved. An amending recovery then refuses a member that was stopped while it installed a snapshot.
    pub fn reuse_indexes(mut self, reuse: bool) -> Recovery {
        self.reuses_indexes = reuse;
        self
    }

    /// See [`recover`].
    ///
    /// # Errors
    /// As that function.
    pub fn run<S: StateMachine>(
        self,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
    ) -> Result<Recovered, RecoverError> {
        with_directory(dir, |disk| self.run_on(disk, dir, open, None))
    }

    /// Like [`run`](Recovery::run), for the server. With an `empty` machine to replay the log into, this also keeps the
    /// log after a divergence that no comparison has found. It reuses indexes, since the server's clients see only
    /// revisions, and its backup continues by index.
    #[doc(hidden)]
    pub fn run_checked<S: StateMachine>(
        self,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
        empty: Option<Empty<S>>,
    ) -> Result<Recovered, RecoverError> {
        with_directory(dir, |disk| {
            self.reuse_indexes(true).run_on(disk, dir, open, empty)
        })
    }

    /// See [`recover_and_amend`].
    ///
    /// # Errors
    /// As that function.
    pub fn run_and_amend<S: StateMachine>(
        self,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
        amend: impl FnOnce(S) -> io::Result<LogId>,
    ) -> Result<Recovered, RecoverError> {
        with_directory(dir, |disk| self.run_and_amend_on(disk, dir, open, amend, None))
    }

    /// See [`run_checked`](Recovery::run_checked).
    #[doc(hidden)]
    pub fn run_checked_and_amend<S: StateMachine>(
        self,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
        empty: Option<Empty<S>>,
        amend: impl FnOnce(S) -> io::Result<LogId>,
    ) -> Result<Recovered, RecoverError> {
        with_directory(dir, |disk| {
            self.reuse_indexes(true)
                .run_and_amend_on(disk, dir, open, amend, empty)
        })
    }

    fn run_on<S: StateMachine>(
        self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
        empty: Option<Empty<S>>,
    ) -> Result<Recovered, RecoverError> {
        if !self.reuses_indexes {
            return self.run_and_amend_on(disk, dir, open, |machine| Ok(machine.applied()), empty);
        }
        let disk: Arc<dyn Disk> = StateDisk::offline(disk);
        let mut examined = examine(&disk, dir, |disk| intact::open(disk, open))?;
        examined.confirm(self.cluster)?;
        examined.choose_state(&disk, dir, empty)?;
        let recovered = examined.replace_cluster(&*disk, dir, self)?;
        open_log(&mut examined.identity, &disk, dir)?;
        if examined.interrupted.is_some() {
            Operation::Recovery.finish(&*disk).map_err(cannot_write(dir))?;
        }
        Ok(recovered)
    }

    fn run_and_amend_on<S: StateMachine>(
        self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
        amend: impl FnOnce(S) -> io::Result<LogId>,
        empty: Option<Empty<S>>,
    ) -> Result<Recovered, RecoverError> {
        let states = StateDisk::offline(disk);
        let disk: Arc<dyn Disk> = states.clone();
        let mut examined = examine(&disk, dir, |disk| intact::open(disk, open))?;
        examined.confirm(self.cluster)?;
        let level = match &examined.first_ops[..] {
            [MachineOp::Level(level)] => *level,
            [MachineOp::Restore(meta), MachineOp::Level(level)] if !self.reuses_indexes => {
                amend::finish_install(&states, &mut examined.machine, meta.last).map_err(StartError::io(
                    format!("install the staged snapshot in {}", dir.display()),
                ))?;
                *level
            }
            _ => {
                let why = "the member was stopped while it installed a snapshot: start it so that it finishes, \
                           stop it, and run the recovery again";
                let (dir, why) = (dir.to_owned(), why.into());
                return Err(StartError::Boot { dir, why }.into());
            }
        };
        examined.choose_state(&disk, dir, empty)?;
        amend::mark(&*disk, self.cluster).map_err(cannot_write(dir))?;
        let recovered = examined.replace_cluster(&*disk, dir, self)?;
        let (mut wal, log) = open_log(&mut examined.identity, &disk, dir)?;
        let mut log = log.survey().map_err(unusable(dir))?;
        let mut machine = examined.machine;
        let cannot_change = || StartError::io(format!("change the state in {}", dir.display()));
        if self.reuses_indexes {
            amend::apply_log(&mut machine, &wal, log.last, level).map_err(cannot_change())?;
        } else {
            log.last = amend::apply_and_skip(&mut machine, &wal, log.last, level).map_err(cannot_change())?;
        }
        let amended = amend(machine).map_err(cannot_change())?;
        amend::compact(&mut wal, &log, amended)
            .and_then(|()| Operation::Recovery.finish(&*disk))
            .map_err(cannot_write(dir))?;
        Ok(recovered)
    }
}

/// Runs `work` while the directory is locked. It does not create a missing one.
fn with_directory<T>(
    dir: &Path,
    work: impl FnOnce(Arc<dyn Disk>) -> Result<T, RecoverError>,
) -> Result<T, RecoverError> {
    if !fs::is_dir(dir) {
        return Err(RecoverError::Nothing);
    }
    let (disk, _lock) = open_directory(dir)?;
    work(disk)
}

fn cannot_write(dir: &Path) -> impl FnOnce(io::Error) -> StartError {
    StartError::io(format!("write to {}", dir.display()))
}

struct Examined<S> {
    identity: Identity,
    survey: Survey,
    remains: Remains,
    machine: S,
    /// What a start would ask of the state machine before it applies entries.
    first_ops: Vec<MachineOp>,
    interrupted: Option<amend::Interrupted>,
    replayable: Option<Replayable>,
}

impl<S: StateMachine> Examined<S> {
    /// See [`former_log`].
    fn choose_state(
        &mut self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        empty: Option<Empty<S>>,
    ) -> Result<(), StartError> {
        let keep = || former_log::keep(&**disk).map_err(cannot_write(dir));
        let is_disputed = history::load(&**disk, dir, &self.identity).is_disputed;
        let Some(log) = self.replayable.take() else {
            return if is_disputed { keep() } else { Ok(()) };
        };
        let (mut wal, _) = open_log(&mut self.identity, disk, dir)?;
        let agrees = empty.map(|empty| log.yields(&wal, &mut self.machine, empty));
        match agrees
            .transpose()
            .map_err(StartError::io("compare the state with its log"))?
        {
            Some(Some(true)) => return Ok(()),
            Some(Some(false)) => keep()?,
            _ if is_disputed => keep()?,
            // Nothing speaks against the state, so the log must not take space that the new cluster needs.
            Some(None) => former_log::hold(&**disk, SPARE_SEGMENT).map_err(cannot_write(dir))?,
            None => {}
        }
        log.drop_first_entry(&mut wal).map_err(cannot_write(dir))
    }

    fn confirm(&self, named: u64) -> Result<(), RecoverError> {
        let found = self.remains.cluster;
        let earlier = self.interrupted.as_ref().and_then(|earlier| earlier.cluster);
        if named != found && Some(named) != earlier {
            return Err(RecoverError::NotConfirmed { found, named });
        }
        Ok(())
    }

    /// From this write on, the directory belongs to the new cluster. The records of peers name the old one, so
    /// the next start ignores them.
    fn replace_cluster(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        how: Recovery,
    ) -> Result<Recovered, StartError> {
        let id = self.remains.id;
        let (first, _) = self.survey.begin_alone(id);
        let cluster = random().map_err(StartError::io("generate a random number"))?;
        former_witness::note(disk, dir, &self.identity, &self.survey.config, cluster)
            .map_err(cannot_write(dir))?;
        if how.keeps_members {
            places::write(disk, cluster, how.cluster).map_err(cannot_write(dir))?;
        }
        self.identity
            .replace_cluster(disk, cluster, first, &mut random)
            .map_err(StartError::io(format!(
                "write the identity file in {}",
                dir.display()
            )))?;
        Ok(Recovered {
            cluster,
            id,
            first,
            before: self.remains.clone(),
        })
    }
}

/// Opens everything as a start would, and checks that it fits together.
fn examine<S: StateMachine>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<Examined<S>, RecoverError> {
    let mut identity = inspect::inspect(&**disk, dir, &[Operation::Recovery])?
        .into_identity(dir)?
        .filter(Identity::founded)
        .ok_or(RecoverError::Nothing)?;
    Kind::OneGroup.claim(&**disk, dir, false)?;
    let id = identity.member();
    let (mut wal, mut boot) = open_log(&mut identity, disk, dir)?;
    let mut survey = boot.survey().map_err(unusable(dir))?;
    if survey.config.voters.is_empty() {
        return Err(match identity.joins() {
            true => RecoverError::NeverJoined(id),
            false => RecoverError::Nothing,
        });
    }
    quorate_dir::displaced::state::put_back(&**disk)?;
    let machine = open(disk.clone()).map_err(StartError::Machine)?;
    let applied = machine.applied();
    let interrupted = amend::interrupted(&**disk, dir)?;
    if interrupted.is_some() && applied.index > survey.last.index {
        // The state was amended, but the log does not show that yet.
        amend::compact(&mut wal, &survey, applied).map_err(cannot_write(dir))?;
        drop(wal);
        boot = open_log(&mut identity, disk, dir)?.1;
        survey = boot.survey().map_err(unusable(dir))?;
    }
    // The node never runs. This is only for the checks.
    let config = NodeConfig::new(id, 1, 1);
    let (node, first_ops) = boot
        .finish(config, None, applied, machine.durable())
        .map_err(unusable(dir))?;
    let remains = Remains {
        cluster: identity.cluster(),
        id,
        name: identity.name().to_owned(),
        term: survey.term,
        last_log: survey.last,
        // Only what is committed is applied.
        commit: survey.commit.max(applied.index),
        applied,
        membership: Membership::of(&survey.config),
    };
    Ok(Examined {
        replayable: Replayable::of(node.raft(), &machine),
        identity,
        survey,
        remains,
        machine,
        first_ops,
        interrupted,
    })
}
