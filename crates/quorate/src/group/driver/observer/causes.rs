//! Determines why leadership changes. The core's notes say that a node campaigns, transfers leadership or steps
//! down. The cause follows from what the node was given before: the leader's last message, a refused connection,
//! or a request.

use std::time::Duration;

use quorate_base::{NodeId, Term};
use quorate_node::event::Nanos;
use quorate_raft::{Note, NoteKind, StepDown};

use crate::group::events::{ElectionCause, EventKind, StepDownCause, TransferReason};

/// The input that led to a note.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Trigger {
    /// The driver asked for a transfer.
    Driver(TransferReason),
    /// Messages from a peer.
    Messages,
    /// Timers and completions.
    #[default]
    Other,
}

/// The state of the node when it made a note.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Condition {
    pub trigger: Trigger,
    pub is_removed: bool,
    pub is_stopping: bool,
    pub disk_is_full: bool,
    pub disk_is_stalled: bool,
    pub avoids_leading: bool,
}

impl Condition {
    /// Why a leader in this condition has started a transfer.
    fn transfer_reason(self) -> TransferReason {
        match self.trigger {
            Trigger::Driver(reason) => reason,
            _ if self.is_removed => TransferReason::Removed,
            _ if self.disk_is_full => TransferReason::FullDisk,
            // Of the remaining transfers, only this one starts at a heartbeat response instead of a timer.
            Trigger::Messages => TransferReason::StuckMachine,
            Trigger::Other if self.disk_is_stalled => TransferReason::StalledDisk,
            Trigger::Other if self.avoids_leading => TransferReason::Corrupt,
            Trigger::Other => TransferReason::Priority,
        }
    }
}

/// The last message from a leader.
#[derive(Clone, Copy, Debug)]
struct Contact {
    leader: NodeId,
    term: Term,
    at: Nanos,
}

/// What a node has seen since it last had a leader.
#[derive(Debug, Default)]
pub(super) struct Causes {
    contact: Option<Contact>,
    /// The first sign that the last leader no longer leads. It explains every attempt until there is a new one.
    cause: Option<ElectionCause>,
    /// The loss of that leader needs no further event.
    reported: bool,
    /// The transfer that this leader has under way.
    transfer: Option<(NodeId, TransferReason)>,
}

impl Causes {
    /// A message has arrived from the leader of the current or a later term.
    pub(super) fn heard_leader(&mut self, at: Nanos, leader: NodeId, term: Term) {
        self.contact = Some(Contact { leader, term, at });
        (self.cause, self.reported) = (None, false);
    }

    /// This peer's process has ended.
    pub(super) fn exited(&mut self, peer: NodeId) {
        if self.contact.is_some_and(|contact| contact.leader == peer) {
            self.cause.get_or_insert(ElectionCause::LeaderExited(peer));
        }
    }

    /// This peer, which is in `term`, asks for a pre-vote.
    pub(super) fn pre_vote_requested(&mut self, peer: NodeId, term: Term) {
        let is_leader = |contact: Contact| contact.leader == peer && contact.term <= term;
        if self.contact.is_some_and(is_leader) {
            self.cause.get_or_insert(ElectionCause::LeaderResigned(peer));
        }
    }

    /// Takes a note of the core. Returns the event that it stands for, if any.
    pub(super) fn event_of(&mut self, now: Nanos, note: Note, condition: Condition) -> Option<EventKind> {
        match note.kind {
            NoteKind::PreVoteBegun => {
                let cause = self.election_cause(now);
                let is_news = !std::mem::replace(&mut self.reported, true);
                (is_news && cause != ElectionCause::Startup).then_some(EventKind::LeaderLost(cause))
            }
            NoteKind::ElectionBegun { transfer: true } => {
                // A leader has heard from no other leader since its election.
                self.cause = Some(
                    self.contact
                        .map_or(ElectionCause::Renewal, |it| ElectionCause::Transfer(it.leader)),
                );
                self.reported = true;
                None
            }
            NoteKind::Elected => {
                let cause = self.election_cause(now);
                *self = Causes::default();
                Some(EventKind::Elected(cause))
            }
            NoteKind::TransferBegun => {
                let (to, reason) = (note.peer?, condition.transfer_reason());
                let is_news = self.transfer.replace((to, reason)) != Some((to, reason));
                is_news.then_some(EventKind::TransferStarted { to, reason })
            }
            NoteKind::TransferGivenUp => self.transfer.take().map(|(to, _)| EventKind::TransferFailed(to)),
            NoteKind::SteppedDown(why) => {
                let cause = self.step_down_cause(why, note.peer, condition)?;
                // The message that deposed this leader may have come from its successor.
                if self.contact.is_none_or(|contact| contact.term <= note.term) {
                    (self.cause, self.reported) = (Some(ElectionCause::SteppedDown(cause)), true);
                }
                Some(EventKind::SteppedDown(cause))
            }
            _ => None,
        }
    }

    fn election_cause(&mut self, now: Nanos) -> ElectionCause {
        let timeout = |contact: Contact| ElectionCause::Timeout {
            leader: contact.leader,
            silence: Duration::from_nanos(now.saturating_sub(contact.at)),
        };
        let otherwise = self.contact.map_or(ElectionCause::Startup, timeout);
        *self.cause.get_or_insert(otherwise)
    }

    fn step_down_cause(
        &mut self,
        why: StepDown,
        peer: Option<NodeId>,
        condition: Condition,
    ) -> Option<StepDownCause> {
        Some(match (why, self.transfer.take()) {
            (StepDown::NewerTerm, Some((to, reason))) if peer == Some(to) => {
                StepDownCause::Transfer { to, reason }
            }
            (StepDown::NewerTerm, _) => peer.map_or(StepDownCause::Witness, StepDownCause::HigherTerm),
            (StepDown::QuorumLost, _) if condition.is_stopping => StepDownCause::Shutdown,
            (StepDown::QuorumLost, _) => StepDownCause::QuorumLost,
            (StepDown::DiskStalled, _) => StepDownCause::StalledDisk,
            (StepDown::Removed, _) => StepDownCause::Removed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn note(causes: &mut Causes, now: Nanos, peer: Option<NodeId>, kind: NoteKind) -> Option<EventKind> {
        let term = Term(3);
        causes.event_of(now, Note { term, peer, kind }, Condition::default())
    }

    fn follower_of_a() -> Causes {
        let mut causes = Causes::default();
        causes.heard_leader(100, A, Term(3));
        causes
    }

    /// Campaigns twice from time 700 on and wins. Returns the events.
    fn win(causes: &mut Causes) -> Vec<EventKind> {
        let notes = [
            (700, NoteKind::PreVoteBegun),
            (1500, NoteKind::PreVoteBegun),
            (1501, NoteKind::ElectionBegun { transfer: false }),
            (1502, NoteKind::Elected),
        ];
        let events = notes.map(|(now, kind)| note(causes, now, None, kind));
        events.into_iter().flatten().collect()
    }

    fn lost_and_elected(cause: ElectionCause) -> [EventKind; 2] {
        [EventKind::LeaderLost(cause), EventKind::Elected(cause)]
    }

    #[test]
    fn an_election_is_explained_by_the_first_sign_since_the_leaders_last_message() {
        let startup = EventKind::Elected(ElectionCause::Startup);
        assert_eq!(win(&mut Causes::default()), [startup]);

        let mut causes = follower_of_a();
        causes.exited(A);
        causes.pre_vote_requested(A, Term(3));
        assert_eq!(win(&mut causes), lost_and_elected(ElectionCause::LeaderExited(A)));

        let mut causes = follower_of_a();
        causes.pre_vote_requested(A, Term(3));
        assert_eq!(
            win(&mut causes),
            lost_and_elected(ElectionCause::LeaderResigned(A))
        );

        // Signs that a later heartbeat refutes, that concern another member or that are stale do not count.
        let mut causes = follower_of_a();
        causes.exited(A);
        causes.heard_leader(200, A, Term(3));
        causes.exited(B);
        causes.pre_vote_requested(B, Term(3));
        causes.pre_vote_requested(A, Term(2));
        let (leader, silence) = (A, Duration::from_nanos(500));
        assert_eq!(
            win(&mut causes),
            lost_and_elected(ElectionCause::Timeout { leader, silence })
        );
    }

    #[test]
    fn a_transfer_remains_the_cause_if_its_first_election_fails() {
        let mut causes = follower_of_a();
        note(&mut causes, 101, None, NoteKind::ElectionBegun { transfer: true });
        causes.exited(A);
        assert_eq!(win(&mut causes), [EventKind::Elected(ElectionCause::Transfer(A))]);
    }

    #[test]
    fn a_step_down_is_a_transfer_only_while_one_is_under_way() {
        let deposed = NoteKind::SteppedDown(StepDown::NewerTerm);
        let (to, reason) = (B, TransferReason::Priority);
        let mut causes = Causes::default();
        let started = note(&mut causes, 1, Some(B), NoteKind::TransferBegun);
        assert_eq!(started, Some(EventKind::TransferStarted { to, reason }));
        assert_eq!(note(&mut causes, 2, Some(B), NoteKind::TransferBegun), None);
        let transferred = EventKind::SteppedDown(StepDownCause::Transfer { to, reason });
        assert_eq!(note(&mut causes, 3, Some(B), deposed), Some(transferred));

        win(&mut causes);
        note(&mut causes, 2000, Some(B), NoteKind::TransferBegun);
        let failed = note(&mut causes, 2001, Some(B), NoteKind::TransferGivenUp);
        assert_eq!(failed, Some(EventKind::TransferFailed(B)));
        let higher_term = EventKind::SteppedDown(StepDownCause::HigherTerm(B));
        assert_eq!(note(&mut causes, 2002, Some(B), deposed), Some(higher_term));
    }

    #[test]
    fn a_step_down_explains_a_reelection_unless_another_member_has_led_since() {
        let mut causes = Causes::default();
        note(&mut causes, 1, None, NoteKind::SteppedDown(StepDown::QuorumLost));
        let cause = ElectionCause::SteppedDown(StepDownCause::QuorumLost);
        assert_eq!(win(&mut causes), [EventKind::Elected(cause)]);

        causes.heard_leader(600, B, Term(4));
        note(
            &mut causes,
            600,
            Some(B),
            NoteKind::SteppedDown(StepDown::NewerTerm),
        );
        let (leader, silence) = (B, Duration::from_nanos(100));
        assert_eq!(
            win(&mut causes),
            lost_and_elected(ElectionCause::Timeout { leader, silence })
        );
    }

    #[test]
    fn each_transfer_reason_takes_precedence_over_those_before_it() {
        let mut condition = Condition::default();
        assert_eq!(condition.transfer_reason(), TransferReason::Priority);
        condition.avoids_leading = true;
        assert_eq!(condition.transfer_reason(), TransferReason::Corrupt);
        condition.disk_is_stalled = true;
        assert_eq!(condition.transfer_reason(), TransferReason::StalledDisk);
        condition.trigger = Trigger::Messages;
        assert_eq!(condition.transfer_reason(), TransferReason::StuckMachine);
        condition.disk_is_full = true;
        assert_eq!(condition.transfer_reason(), TransferReason::FullDisk);
        condition.is_removed = true;
        assert_eq!(condition.transfer_reason(), TransferReason::Removed);
        condition.trigger = Trigger::Driver(TransferReason::Shutdown);
        assert_eq!(condition.transfer_reason(), TransferReason::Shutdown);
    }
}
