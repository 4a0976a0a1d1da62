//! Applies archived entries to a restored snapshot, and checks the result against what the cluster recorded.

use quorate_base::{LogId, StateMachine};
use quorate_kv::{Command, Kv, zookeeper};

use crate::Error;
use crate::choose::Target;
use crate::hash::{Hash, state_hash};
use crate::names::{Check, Snapshot};
use crate::piece::Entry;

/// Format 1 omits entries without commands. More than this many in a row are damage.
const MAX_OMITTED: u64 = 1 << 20;

/// What a restore has proven about its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The restored revision.
    pub revision: i64,
    /// The last revision at which the whole state matched a hash that the cluster had recorded.
    pub state_hash_at: Option<i64>,
    /// The commands that were applied after that state, or after the snapshot if there is none.
    pub later_commands: u64,
    /// Whether a hash chain ties all entries to the snapshot. If not, they may come from two histories.
    pub is_chained: bool,
    /// Whether damage or a gap right after the target revision may hide changes of users that preceded the next one.
    pub may_lack_users: bool,
}

/// See the module. Call [`begin`](Replay::begin), [`apply`](Replay::apply) for every fetched entry, and
/// [`finish`](Replay::finish).
#[derive(Clone, Debug)]
pub struct Replay {
    target: Target,
    snapshot: Snapshot,
    /// Only the last state hash before the target is compared, since each comparison reads the whole store.
    check: Option<Check>,
    compares_hashes: bool,
    /// The last entry whose recorded revision is the target, or 0.
    last_at_target: u64,
    /// The cluster may have made the revision after the target by now.
    is_past_target: bool,
    proof: Proof,
}

impl Replay {
    pub(crate) fn new(
        target: Target,
        snapshot: Snapshot,
        check: Option<Check>,
        is_chained: bool,
        last_at_target: u64,
    ) -> Replay {
        let proof = Proof {
            revision: snapshot.revision,
            state_hash_at: None,
            later_commands: 0,
            is_chained,
            may_lack_users: false,
        };
        Replay {
            target,
            snapshot,
            check,
            compares_hashes: true,
            last_at_target,
            is_past_target: false,
            proof,
        }
    }

    /// Does not compare state hashes, for an operator who prefers doubtful data to none.
    pub fn skip_state_hashes(&mut self) {
        self.compares_hashes = false;
    }

    /// Checks a store that was made from the snapshot.
    ///
    /// # Errors
    /// If it does not have the recorded state.
    pub fn begin(&mut self, kv: &Kv) -> Result<(), Error> {
        self.snapshot
            .state
            .map_or(Ok(()), |state| self.compare(kv, state))
    }

    pub(crate) fn set_may_lack_users(&mut self, may_lack: bool) {
        self.proof.may_lack_users = may_lack;
    }

    /// Applies an entry. Of a batch of ZooKeeper writes, it applies only those up to the target revision. From
    /// there to the next revision, it applies only changes of users, roles and authentication.
    ///
    /// # Errors
    /// If the entry does not fit, or leads to another state than it did in the cluster.
    pub fn apply(&mut self, kv: &mut Kv, entry: &Entry) -> Result<(), Error> {
        let until = match self.target {
            Target::Revision(wanted) => wanted,
            Target::Latest | Target::Time(_) => i64::MAX,
        };
        if kv.revision() >= until {
            self.apply_after_target(kv, entry);
            return Ok(());
        }
        let (before, revision) = (kv.applied(), kv.revision());
        let mixed = || Error::Interrupted {
            cause: Box::new(Error::Mixed { index: entry.index }),
            revision,
        };
        let distance = entry.index.saturating_sub(before.index.0);
        // A snapshot of format 1 may include entries without commands after the index in its name.
        if distance == 0 && !entry.has_command() {
            return Ok(());
        }
        if distance == 0 || distance > MAX_OMITTED || entry.term < before.term.0 {
            return Err(mixed());
        }
        for omitted in before.index.0 + 1..entry.index {
            kv.skip(LogId::new(entry.term, omitted));
        }
        let at = LogId::new(entry.term, entry.index);
        if entry.has_command() {
            // A command that is refused changes nothing, as when the cluster applied it.
            let _ = kv.apply_until(at, &entry.command, until);
            self.proof.later_commands += 1;
        } else {
            kv.skip(at);
        }
        // The cluster recorded its revision and its hash after the whole entry.
        if kv.revision() == until && may_continue_after(entry, until) {
            self.is_past_target = entry.index > self.last_at_target;
            return Ok(());
        }
        if entry.revision != 0 && entry.revision != kv.revision() {
            return Err(mixed());
        }
        match self.check {
            Some(check) if check.at.index == entry.index => self.compare(kv, check.state),
            _ => Ok(()),
        }
    }

    /// Access control changes without a revision. Without these changes, a restore to the last revision could serve
    /// protected keys to everyone. Other commands are left out: a compaction would take the target's history.
    fn apply_after_target(&mut self, kv: &mut Kv, entry: &Entry) {
        if self.is_past_target || !entry.has_command() {
            return;
        }
        let command = Command::decode(&entry.command);
        let makes_no_revision = matches!(
            command,
            Ok(Command::Auth(_)
                | Command::Compact { .. }
                | Command::LeaseGrant { .. }
                | Command::Alarm { .. })
        );
        // A write whose revision was not recorded counts as successful, unless a later entry shows otherwise.
        self.is_past_target =
            entry.index > self.last_at_target && (entry.revision != 0 || !makes_no_revision);
        if !self.is_past_target && matches!(&command, Ok(Command::Auth(change)) if !change.is_login()) {
            let before = kv.applied();
            let at = LogId {
                index: before.index.next(),
                ..before
            };
            // A command that is refused changes nothing, as when the cluster applied it.
            let _ = kv.apply_without_keys(at, &entry.command);
            self.proof.later_commands += 1;
        }
    }

    /// Checks that the target was reached.
    ///
    /// # Errors
    /// If the entries did not lead to the target revision.
    pub fn finish(&self, kv: &Kv) -> Result<Proof, Error> {
        let revision = kv.revision();
        match self.target {
            Target::Revision(wanted) if wanted != revision => Err(Error::RevisionNotSaved {
                wanted,
                nearest: revision,
            }),
            _ => Ok(Proof {
                revision,
                ..self.proof
            }),
        }
    }

    fn compare(&mut self, kv: &Kv, recorded: Hash) -> Result<(), Error> {
        if !self.compares_hashes {
            return Ok(());
        }
        let revision = kv.revision();
        if state_hash(&kv.read_view())? != recorded {
            return Err(Error::StateMismatch { revision });
        }
        (self.proof.state_hash_at, self.proof.later_commands) = (Some(revision), 0);
        Ok(())
    }
}

/// Whether an entry that has reached `revision` may have made later ones in the cluster.
fn may_continue_after(entry: &Entry, revision: i64) -> bool {
    zookeeper::Command::is_encoded_in(&entry.command) && (entry.revision == 0 || entry.revision > revision)
}
