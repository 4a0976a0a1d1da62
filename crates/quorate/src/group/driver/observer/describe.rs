//! Describes events in sentences that name the members, for the log and for operators.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{NodeId, Term};

use crate::Remedy;
use crate::config::Config;
use crate::group::events::{ElectionCause, EventKind, StepDownCause, TransferReason, WitnessEvent};
use crate::group::repair::RepairObstacle;
use crate::group::witness::WitnessStatus;
use crate::membership::{Member, Membership};

/// Descriptions of members that the current membership may lack.
pub(super) struct Names {
    id: NodeId,
    name: String,
    configured: BTreeMap<NodeId, Member>,
    /// The members before the last change. A leader that was removed is still the cause of the next election.
    previous: BTreeMap<NodeId, Member>,
}

impl Names {
    pub(super) fn new(config: &Config) -> Names {
        Names {
            id: config.id,
            name: config.name.clone(),
            configured: config.members.clone(),
            previous: BTreeMap::new(),
        }
    }

    pub(super) fn remember(&mut self, previous: &Membership) {
        self.previous = previous.members.clone();
    }

    pub(super) fn describe(
        &self,
        current: [&Membership; 2],
        witness: Option<&WitnessStatus>,
        term: Term,
        kind: EventKind,
    ) -> String {
        let [first, second] = current;
        let sources = [&first.members, &second.members, &self.previous, &self.configured];
        Describer {
            names: self,
            sources,
            witness,
        }
        .event(term, kind)
    }
}

/// Keeps a name from adding a line, or hiding or reordering the text around it. [`str::escape_debug`] would also escape
/// combining marks, which scripts such as Devanagari and Thai need.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let is_format = matches!(c,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}');
        if c.is_ascii() || c.is_control() || c.is_whitespace() || is_format {
            escaped.extend(c.escape_debug());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

struct Describer<'a> {
    names: &'a Names,
    /// In order of preference.
    sources: [&'a BTreeMap<NodeId, Member>; 4],
    witness: Option<&'a WitnessStatus>,
}

impl Describer<'_> {
    fn descriptions(&self, id: NodeId) -> impl Iterator<Item = &Member> {
        self.sources.iter().filter_map(move |source| source.get(&id))
    }

    /// A member that has never started has no name, and goes by its ID.
    fn name(&self, id: NodeId) -> String {
        let own = (id == self.names.id).then_some(&self.names.name);
        let mut names = self.descriptions(id).map(|member| &member.name).chain(own);
        match names.find(|name| !name.is_empty()) {
            Some(name) => escape(name),
            None => format!("member {:x}", id.0),
        }
    }

    fn addresses(&self, id: NodeId) -> String {
        let addresses = self
            .descriptions(id)
            .next()
            .map(|member| member.addresses.join(", "));
        escape(&addresses.unwrap_or_default())
    }

    fn event(&self, term: Term, kind: EventKind) -> String {
        let (this, term) = (self.name(self.names.id), term.0);
        match kind {
            EventKind::LeaderLost(cause) => format!("{this} started an election: {}", self.election(cause)),
            EventKind::Elected(cause) => {
                format!("{this} became leader in term {term}: {}", self.election(cause))
            }
            EventKind::SteppedDown(cause) => {
                format!("{this} stepped down in term {term}: {}", self.step_down(cause))
            }
            EventKind::TransferStarted { to, reason } => {
                let (to, reason) = (self.name(to), transfer(reason));
                format!("{this} is transferring leadership to {to}: {reason}")
            }
            EventKind::TransferFailed(to) => {
                format!(
                    "{this} remains leader: the transfer to {} timed out",
                    self.name(to)
                )
            }
            EventKind::MemberAdded(id) => format!("{} was added at {}", self.name(id), self.addresses(id)),
            EventKind::MemberPromoted(id) => format!("{} became a voter", self.name(id)),
            EventKind::MemberRemoved(id) => format!("{} was removed from the cluster", self.name(id)),
            EventKind::MemberMoved(id) => format!("{} moved to {}", self.name(id), self.addresses(id)),
            EventKind::SnapshotSent { to, bytes } => {
                let mebibytes = bytes as f64 / 1_048_576.0;
                format!(
                    "{this} sent a snapshot of {mebibytes:.1} MiB to {}",
                    self.name(to)
                )
            }
            EventKind::SnapshotFailed(to) => format!("{this} failed to send a snapshot to {}", self.name(to)),
            EventKind::SnapshotInstalled(last) => {
                format!("{this} installed a snapshot up to index {}", last.index.0)
            }
            EventKind::RepairStarted(kind) => {
                format!("{this} is rebuilding its {} state from a peer", kind.as_str())
            }
            EventKind::RepairBlocked(obstacle) => {
                format!(
                    "{this} cannot rebuild its state yet: {}",
                    repair_obstacle(obstacle)
                )
            }
            EventKind::RepairFinished { source, bytes, took } => {
                let (source, mebibytes, seconds) =
                    (self.name(source), bytes as f64 / 1_048_576.0, took.as_secs_f64());
                format!("{this} rebuilt its state from {source}: {mebibytes:.1} MiB in {seconds:.1} s")
            }
            EventKind::Witness(event) => self.witness(&this, event),
            EventKind::Diverged { member, index } => {
                format!(
                    "the states of {this} and {} differ after entry {index}",
                    self.name(member)
                )
            }
        }
    }

    fn witness(&self, this: &str, event: WitnessEvent) -> String {
        let status = self.witness.cloned().unwrap_or_default();
        let names = |ids: Option<BTreeSet<NodeId>>| {
            let names: Vec<_> = ids.into_iter().flatten().map(|id| self.name(id)).collect();
            names.join(" and ")
        };
        match event {
            WitnessEvent::Added => format!("a witness was added at {}", escape(&status.location)),
            WitnessEvent::Removed => "the witness was removed".to_owned(),
            WitnessEvent::Unusable => {
                let why = status.problem.map(|problem| problem.to_string());
                format!("{this} cannot use the witness: {}", why.unwrap_or_default())
            }
            WitnessEvent::Usable => format!("{this} can use the witness again"),
            WitnessEvent::InUse => format!("new writes are stored only on {}", names(status.copies)),
            WitnessEvent::Outdated if status.outdated_by.iter().flatten().any(|id| *id == self.names.id) => {
                format!(
                    "{this} cannot lead: the witness says that its data directory is an older copy. Start the other \
                     voters, or put the newest copy back; a recovery from {this} would lose every write since the copy"
                )
            }
            WitnessEvent::Outdated => {
                let others = names(status.outdated_by);
                format!(
                    "{this} cannot lead: the witness says that {others} went on without it. Start {others}; a \
                     recovery from {this} would lose every write since they lost contact"
                )
            }
        }
    }

    fn election(&self, cause: ElectionCause) -> String {
        match cause {
            ElectionCause::Startup => "first election after its start".to_owned(),
            ElectionCause::Transfer(leader) => format!("leadership transfer from {}", self.name(leader)),
            ElectionCause::LeaderExited(leader) => {
                format!("the process of leader {} has ended", self.name(leader))
            }
            ElectionCause::LeaderResigned(leader) => {
                format!("leader {} has stepped down or restarted", self.name(leader))
            }
            ElectionCause::Timeout { leader, silence } => {
                format!(
                    "no heartbeat from leader {} for {} ms",
                    self.name(leader),
                    silence.as_millis()
                )
            }
            ElectionCause::Renewal => {
                "other voters have caught up since it took over with the witness".to_owned()
            }
            ElectionCause::SteppedDown(cause) => format!("it had stepped down ({})", self.step_down(cause)),
        }
    }

    fn step_down(&self, cause: StepDownCause) -> String {
        match cause {
            StepDownCause::Transfer { to, reason } => {
                format!("leadership transfer to {}, {}", self.name(to), transfer(reason))
            }
            StepDownCause::QuorumLost => "lost contact with a majority".to_owned(),
            StepDownCause::HigherTerm(peer) => format!("saw a higher term from {}", self.name(peer)),
            StepDownCause::Witness => "the witness has voted for another member".to_owned(),
            StepDownCause::StalledDisk => transfer(TransferReason::StalledDisk).to_owned(),
            StepDownCause::Shutdown => transfer(TransferReason::Shutdown).to_owned(),
            StepDownCause::Removed => transfer(TransferReason::Removed).to_owned(),
        }
    }
}

/// The obstacle, and a sentence for each of its remedies.
fn repair_obstacle(obstacle: RepairObstacle) -> String {
    let mut sentences = vec![match obstacle {
        RepairObstacle::Disagreement => "the other voters' states differ, and no majority agrees on one",
        RepairObstacle::NoIntactMajority => "too few of the other voters have an intact state",
        RepairObstacle::NoSpace => "its disk is full",
        // Nothing is known about those voters, so the remedies that lose data must not look like the next step.
        _ => {
            return "it is waiting for a leader, or for answers from enough healthy and upgraded voters. They may \
                    only be slow. Start any that are down, and see the manual if they are lost permanently"
                .to_owned();
        }
    }];
    sentences.extend(Remedy::for_repair(obstacle).iter().map(|remedy| match remedy {
        Remedy::FreeSpace => "Free some space",
        Remedy::ChooseStore => {
            "Recover from an intact member, preferably a voter; writes that it lacks are lost"
        }
        Remedy::RestoreBackup => "If no member is intact, restore a backup",
        other => unreachable!("no obstacle has the remedy {other:?}"),
    }));
    sentences.join(". ")
}

fn transfer(reason: TransferReason) -> &'static str {
    match reason {
        TransferReason::Requested => "requested by an operator",
        TransferReason::Shutdown => "shutting down",
        TransferReason::Priority => "the successor has a higher election priority",
        TransferReason::StalledDisk => "stalled disk",
        TransferReason::StuckMachine => "stuck state machine",
        TransferReason::FullDisk => "full disk",
        TransferReason::Corrupt => "its data may be corrupt",
        TransferReason::Removed => "removed from the cluster",
    }
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn a_name_keeps_its_combining_marks_but_cannot_change_other_text() {
        for name in ["n 1", "नमस्ते", "น้ำ", "e\u{301}"] {
            assert_eq!(escape(name), name);
        }
        for c in "\n\x1b\\\u{85}\u{9b}\u{61c}\u{200b}\u{2028}\u{202e}\u{2066}\u{e0041}".chars() {
            assert_eq!(escape(&format!("a{c}")), format!("a{}", c.escape_default()));
        }
    }
}
