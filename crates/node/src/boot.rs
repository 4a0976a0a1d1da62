//! Starts a node from its disk. The log's records become the restored state of the core, and are checked
//! against the state machine. Nothing is written here; a fresh log gets its first mark with the first write.

use bytes::Bytes;
use quorate_base::{Damage, DamageKind, Index, LogId, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{EntryShape, HardState, Membership, Raft, Restored, SnapMeta};
use quorate_wal::Record;
use thiserror::Error;

use crate::codec::DecodeError;
use crate::config::NodeConfig;
use crate::entry;
use crate::event::MachineOp;
use crate::node::{Node, Start};
use crate::repair::{RepairSetup, other_voters};
use crate::stored::{LogStart, Origin, decode_state};
use crate::upgrade::MEMBERSHIP_LEVEL;

mod begun;
mod survey;

pub use begun::begun;
pub use survey::Survey;

/// Why a node cannot start with what is on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BootError {
    /// A record is not understood.
    #[error("cannot decode a log record ({what}): {why}")]
    Unreadable {
        /// The kind of record, and where.
        what: String,
        /// What is wrong with it.
        why: DecodeError,
    },
    /// Entries do not follow each other.
    #[error("the log has a gap: found entry {found}, expected entry {expected}")]
    Gap {
        /// The index that should come.
        expected: Index,
        /// The index that came.
        found: Index,
    },
    /// The terms of the log are impossible.
    #[error("the log is invalid: the term of entry {at} is {why}")]
    Terms {
        /// The entry.
        at: LogId,
        /// What it contradicts.
        why: &'static str,
    },
    /// The recorded commit index is beyond the end.
    #[error("the log ends at entry {last}, but entry {commit} was committed: the end of the log is missing")]
    CommitLost {
        /// The commit index.
        commit: Index,
        /// The last entry.
        last: Index,
    },
    /// The store is ahead of the log.
    #[error(
        "the store has applied entry {machine}, but the log ends at entry {last}: one of them was replaced \
         or lost"
    )]
    MachineAhead {
        /// What the state machine has.
        machine: LogId,
        /// The last entry of the log.
        last: LogId,
    },
    /// The store lacks entries that the log no longer has.
    #[error(
        "the store has applied entry {machine}, but the log starts after entry {base}: the store was \
         replaced or lost"
    )]
    MachineBehind {
        /// What the state machine has.
        machine: LogId,
        /// Where the log starts.
        base: LogId,
    },
    /// The store and the log have different histories.
    #[error(
        "the store does not match the log: it has applied entry {machine}, but entry {index} in the log has \
         term {term}"
    )]
    Diverged {
        /// What the state machine has.
        machine: LogId,
        /// The index in question.
        index: Index,
        /// The log's term there.
        term: Term,
    },
    /// The log was written by a later release.
    #[error(
        "the cluster's feature level is {level}, but this release supports only level {features}: upgrade \
         this member"
    )]
    Level {
        /// The level in the log.
        level: u32,
        /// What this node understands.
        features: u32,
    },
    /// The initial configuration has no voter.
    #[error("the initial configuration has no voters")]
    NoVoters,
}

/// Gathers the log's records.
#[derive(Debug, Default)]
pub struct Boot {
    mark: Option<LogStart>,
    hard: HardState,
    entries: Vec<EntryShape>,
    failed: Option<BootError>,
    repair: Option<RepairSetup>,
}

impl Boot {
    /// Starts without records.
    pub fn new() -> Boot {
        Boot::default()
    }

    /// Takes a record from `Wal::open`. [`Boot::finish`] reports what is wrong with it.
    pub fn record(&mut self, record: Record) {
        if self.failed.is_none() {
            self.failed = self.take(record).err();
        }
    }

    fn take(&mut self, record: Record) -> Result<(), BootError> {
        match record {
            Record::Mark { index, body } => self.take_mark(index, &body),
            Record::State(body) => {
                self.hard = decode_state(&body).map_err(|why| unreadable("hard state", why))?;
                Ok(())
            }
            Record::Entry { index, body } => self.take_entry(index, &body),
            Record::Truncate { after } => {
                let keep = after.0.saturating_sub(self.base().0);
                self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
                Ok(())
            }
        }
    }

    fn take_mark(&mut self, index: Index, body: &Bytes) -> Result<(), BootError> {
        let mark =
            LogStart::decode(index, body).map_err(|why| unreadable(&format!("mark at {index}"), why))?;
        let gone = index.0.saturating_sub(self.base().0);
        let gone = usize::try_from(gone)
            .unwrap_or(usize::MAX)
            .min(self.entries.len());
        self.entries.drain(..gone);
        self.mark = Some(mark);
        Ok(())
    }

    fn take_entry(&mut self, index: Index, body: &Bytes) -> Result<(), BootError> {
        let (named, shape) = entry::shape(body).map_err(|why| unreadable(&format!("entry {index}"), why))?;
        let expected = Index(self.base().0 + self.entries.len() as u64).next();
        if index != expected || named != expected {
            reached!("node.boot.gap");
            let found = if index == expected { named } else { index };
            return Err(BootError::Gap { expected, found });
        }
        self.entries.push(shape);
        Ok(())
    }

    /// The last entry that the log has dropped.
    pub fn base(&self) -> Index {
        self.mark
            .as_ref()
            .map_or(Index::ZERO, |mark| mark.meta.last.index)
    }

    /// Whether the log is empty, so that this node starts for the first time.
    pub fn is_fresh(&self) -> bool {
        self.failed.is_none()
            && self.mark.is_none()
            && self.entries.is_empty()
            && self.hard == HardState::default()
    }

    /// Whether the log names a voter besides `me`, which a repair needs.
    pub fn has_other_voter(&self, me: NodeId) -> bool {
        let latest = self
            .entries
            .iter()
            .rev()
            .find_map(|entry| entry.config.as_deref());
        let config = latest.or(self.mark.as_ref().map(|mark| &mark.meta.config));
        config.is_some_and(|config| other_voters(config, me).next().is_some())
    }

    /// Lets the node [repair](crate::repair) its state machine. With another voter, a machine that lacks
    /// compacted entries is then no error.
    pub fn enable_repair(&mut self, setup: RepairSetup) {
        self.repair = Some(setup);
    }

    /// Makes the node. The driver carries out the returned operations before all others.
    ///
    /// With a fresh log, `initial` founds the cluster at this node's feature level. Without `initial` the
    /// node joins: it knows no configuration until the cluster's leader contacts it. With any other log,
    /// `initial` is ignored.
    ///
    /// `applied` is the last entry that the state machine has applied, `durable` the last one that it keeps
    /// in a crash.
    pub fn finish(
        self,
        config: NodeConfig,
        initial: Option<Membership>,
        applied: LogId,
        durable: Index,
    ) -> Result<(Node, Vec<MachineOp>), BootError> {
        let has_other_voter = self.has_other_voter(config.id);
        if let Some(failed) = self.failed {
            return Err(failed);
        }
        let founded = self.mark.is_none();
        if founded && initial.as_ref().is_some_and(|initial| initial.voters.is_empty()) {
            reached!("node.boot.no_voters");
            return Err(BootError::NoVoters);
        }
        let mut founding = initial.unwrap_or_default();
        if config.features >= MEMBERSHIP_LEVEL && !founding.voters.is_empty() {
            founding.level = config.features;
        }
        let meta = SnapMeta {
            last: LogId::ZERO,
            config: founding,
        };
        let mark = self.mark.unwrap_or(LogStart {
            origin: Origin::Founded,
            meta,
        });
        let last = check_terms(&mark.meta, &self.entries, &self.hard)?;
        if self.hard.commit > last.index {
            reached!("node.boot.commit_lost");
            return Err(BootError::CommitLost {
                commit: self.hard.commit,
                last: last.index,
            });
        }
        let mut repair = self.repair;
        let mut restore = check_machine(&mark, &self.entries, applied, last);
        if let Some(setup) = repair.as_mut().filter(|_| has_other_voter) {
            restore = check_for_repair(restore, setup, applied, mark.meta.last);
        }
        let restore = restore?;
        let raft = Raft::new(Restored {
            id: config.id,
            hard: self.hard,
            base: mark.meta.clone(),
            entries: self.entries,
            applied: applied.index.max(mark.meta.last.index),
            nonce: config.nonce,
            priority: config.priority,
            leases: config.leases,
            limits: config.limits.clone(),
        });
        let level = raft.config().level;
        if level > config.features {
            let features = config.features;
            reached!("node.boot.level_beyond_this_release");
            return Err(BootError::Level { level, features });
        }
        let start = Start {
            first_mark: founded.then(|| mark.record()),
            restore: restore.then(|| mark.meta.clone()),
            // A machine that is before the log's base is restored or rebuilt.
            applied: if restore {
                applied.index
            } else {
                applied.index.max(mark.meta.last.index)
            },
            durable,
        };
        let ops = match &start.restore {
            Some(meta) => {
                let level = meta.config.level;
                vec![MachineOp::Restore(meta.clone()), MachineOp::Level(level)]
            }
            None => vec![MachineOp::Level(raft.log().config_at(start.applied).level)],
        };
        let mut node = Node::new(config, raft, start);
        repair.into_iter().for_each(|setup| node.enable_repair(setup));
        let ops = if node.is_machine_stopped() {
            Vec::new()
        } else {
            ops
        };
        Ok((node, ops))
    }
}

/// Amends the result of [`check_machine`]: a machine that is behind the log is repaired, unless the staging file
/// has what it lacks. One that is ahead of the log or has another history shows that the log has lost entries, so
/// those errors remain.
fn check_for_repair(
    checked: Result<bool, BootError>,
    setup: &mut RepairSetup,
    machine: LogId,
    base: LogId,
) -> Result<bool, BootError> {
    let is_damaged = setup.damage.is_some() || setup.ledger.damage().is_some();
    match checked {
        Ok(true) if !is_damaged && setup.staged == Some(base) => Ok(true),
        Ok(true) | Err(BootError::MachineBehind { .. }) => {
            reached!("node.boot.repairs_missing_state");
            let why = format!(
                "the state was lost or replaced: it ends at entry {}, but the log starts after entry {}",
                machine.index, base.index
            );
            setup.damage.get_or_insert(Damage::new(DamageKind::Missing, why));
            Ok(false)
        }
        checked => checked,
    }
}

/// Terms never fall along the log and never pass the current one (S10). Returns the last entry.
fn check_terms(base: &SnapMeta, entries: &[EntryShape], hard: &HardState) -> Result<LogId, BootError> {
    let mut last = base.last;
    for entry in entries {
        let at = LogId {
            term: entry.term,
            index: last.index.next(),
        };
        if entry.term < last.term {
            reached!("node.boot.term_falls");
            return Err(BootError::Terms {
                at,
                why: "lower than that of the previous entry",
            });
        }
        last = at;
    }
    if last.term > hard.term {
        reached!("node.boot.term_above_recorded");
        return Err(BootError::Terms {
            at: last,
            why: "higher than the recorded current term",
        });
    }
    Ok(last)
}

/// Compares the log with the state machine. Returns whether the state machine still has to restore the
/// snapshot that the log starts with.
fn check_machine(
    mark: &LogStart,
    entries: &[EntryShape],
    machine: LogId,
    last: LogId,
) -> Result<bool, BootError> {
    let base = mark.meta.last;
    if machine.index > last.index {
        reached!("node.boot.machine_ahead");
        return Err(BootError::MachineAhead { machine, last });
    }
    if machine.index < base.index {
        return match mark.origin {
            Origin::Installed => {
                reached!("node.boot.restores_staged_snapshot");
                Ok(true)
            }
            Origin::Founded | Origin::Compacted => {
                reached!("node.boot.machine_behind");
                Err(BootError::MachineBehind { machine, base })
            }
        };
    }
    let term = match machine.index.0 - base.index.0 {
        0 => base.term,
        n => entries[n as usize - 1].term,
    };
    if term != machine.term {
        reached!("node.boot.machine_diverged");
        return Err(BootError::Diverged {
            machine,
            index: machine.index,
            term,
        });
    }
    Ok(false)
}

fn unreadable(what: &str, why: DecodeError) -> BootError {
    reached!("node.boot.unreadable");
    BootError::Unreadable {
        what: what.to_owned(),
        why,
    }
}
