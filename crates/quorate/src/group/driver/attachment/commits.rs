//! Leaves out the messages that only tell a follower the commit index, for a group that shares its host. Each would
//! cost that follower a turn, and the next entries, heartbeat or notice to sleep carry the index too. Followers whose
//! clients may be waiting get it at once. To Raft this is a lost message.

use quorate_base::NodeId;
use quorate_node::PeerMessage;
use quorate_node::event::Nanos;
use quorate_raft::{Body, Message};

use crate::host::peer::is_commit;

/// How long after its last request a follower gets each commit index. Its next request renews that.
const EAGER_FOR: Nanos = 10_000_000_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Commits(Vec<Follower>);

#[derive(Debug)]
struct Follower {
    id: NodeId,
    eager_until: Nanos,
    /// The last message that was left out.
    omitted: Option<Message>,
}

impl Commits {
    /// Returns the messages to send in place of this one.
    pub(super) fn filter(
        &mut self,
        now: Nanos,
        to: NodeId,
        message: PeerMessage,
    ) -> [Option<PeerMessage>; 2] {
        let answers_request = match &message {
            PeerMessage::Accept { .. } | PeerMessage::Reconfigured { .. } => true,
            PeerMessage::Raft(message) => matches!(message.body, Body::ReadIndexResponse { .. }),
            _ => false,
        };
        if answers_request {
            let follower = self.follower(to);
            follower.eager_until = now + EAGER_FOR;
            return [follower.omitted.take().map(PeerMessage::Raft), Some(message)];
        }
        if is_commit(&message)
            && now >= self.follower(to).eager_until
            && let PeerMessage::Raft(message) = message
        {
            self.follower(to).omitted = Some(message);
            return [None, None];
        }
        [None, Some(message)]
    }

    /// Forgets everything, when all followers have been told the commit index.
    pub(super) fn clear(&mut self) {
        self.0 = Vec::new();
    }

    fn follower(&mut self, id: NodeId) -> &mut Follower {
        let position = self.0.iter().position(|follower| follower.id == id);
        let position = position.unwrap_or_else(|| {
            let (eager_until, omitted) = (0, None);
            self.0.push(Follower {
                id,
                eager_until,
                omitted,
            });
            self.0.len() - 1
        });
        &mut self.0[position]
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::{Index, Term};

    use super::*;

    fn raft(body: Body) -> PeerMessage {
        PeerMessage::Raft(Message { term: Term(1), body })
    }

    #[test]
    fn a_follower_gets_the_commit_index_only_while_it_has_clients() {
        let commit = |index| raft(Body::Commit { index: Index(index) });
        let read = raft(Body::ReadIndexResponse {
            id: 1,
            index: Index(6),
        });
        let (reader, other) = (NodeId(2), NodeId(3));
        let mut commits = Commits::default();
        assert_eq!(commits.filter(0, reader, commit(5)), [None, None]);
        assert_eq!(commits.filter(0, reader, commit(6)), [None, None]);
        assert_eq!(
            commits.filter(0, reader, read.clone()),
            [Some(commit(6)), Some(read)]
        );
        assert_eq!(commits.filter(1, reader, commit(7)), [None, Some(commit(7))]);
        assert_eq!(commits.filter(1, other, commit(7)), [None, None]);
        assert_eq!(commits.filter(EAGER_FOR, reader, commit(8)), [None, None]);
    }
}
