//! A process of another [history](crate::history) is a stranger, whatever its IDs say. It is refused before anything
//! else is checked or recorded, so neither side's memory of the other can end a member.

use bytes::Bytes;
use thiserror::Error;

use super::{ANSWER_HEAD, Answer, Verdict};
use crate::history::{History, Relation};

const FORKED: u8 = 7;
const UNRELATED: u8 = 8;

/// The refusal of a dialler whose history conflicts with the listener's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Stranger {
    /// See [`Relation::Forked`].
    #[error(
        "the two members have committed entries that contradict each other: a majority has probably lost data, or was \
         restored from older copies. Keep the data of both"
    )]
    Forked,
    /// See [`Relation::Unrelated`].
    #[error(
        "the two processes have the same cluster ID, but belong to different clusters: their histories are unrelated. \
         Check which process the peer address leads to, and which data directory is mounted"
    )]
    Unrelated,
}

impl Stranger {
    /// Compares the history in a greeting with the listener's `own`.
    pub fn of(shown: &History, own: &History) -> Option<Stranger> {
        match shown.relation_to(own) {
            Relation::Forked => Some(Stranger::Forked),
            Relation::Unrelated => Some(Stranger::Unrelated),
            _ => None,
        }
    }

    /// Whether the listener may end the dialler with a [final](Verdict::is_final) refusal. One that cannot show that
    /// it has the dialler's history may remember another cluster's member with the same ID.
    pub fn may_end(shown: &History, own: &History) -> bool {
        shown.id().is_none() || shown.id() == own.id()
    }

    /// The relation between the two histories.
    pub fn relation(self) -> Relation {
        match self {
            Stranger::Forked => Relation::Forked,
            Stranger::Unrelated => Relation::Unrelated,
        }
    }

    /// The answer to send. [`Answer::decode`] reads it as a refusal with [`Verdict::Retry`].
    pub fn encode(self) -> Bytes {
        let (verdict, why) = (Verdict::Retry, self.to_string());
        let mut bytes = Answer::Refused { verdict, why }.encode().to_vec();
        bytes[0] = match self {
            Stranger::Forked => FORKED,
            Stranger::Unrelated => UNRELATED,
        };
        bytes.into()
    }

    /// The refusal that begins like this, if it is one.
    pub fn decode(head: &[u8; ANSWER_HEAD]) -> Option<Stranger> {
        match head[0] {
            FORKED => Some(Stranger::Forked),
            UNRELATED => Some(Stranger::Unrelated),
            _ => None,
        }
    }
}
