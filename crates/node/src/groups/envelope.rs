//! The frames that name a group, a sender and a receiver: all traffic of groups other than 0, and what hosts
//! tell each other beside group 0's Raft messages. Releases that do not know them skip them.

use bytes::Bytes;
use quorate_base::{GroupId, Index, NodeId, Term};

use super::presence::Beat;
use super::report::ReplicaReport;
use crate::codec::{DecodeError, Put, Reader};
use crate::history::Provenance;
use crate::message::PeerMessage;
use crate::repair::RepairMessage;
use crate::wire::{self, Frame};

/// The group of envelopes for a host itself and for its group 0. An unknown frame of group 0 closes the connection, but an
/// unknown envelope is skipped.
pub const HOST: GroupId = GroupId(u64::MAX);

const MESSAGE: u8 = 1;
const SLEEP: u8 = 2;
const WAKE: u8 = 3;
const STOPPED: u8 = 4;
const BEAT: u8 = 5;
const TRANSFER: u8 = 6;
const STATE_HASH: u8 = 7;
const PIN: u8 = 8;
const DURABLE: u8 = 9;
const PROBE: u8 = 10;
const HEALTH: u8 = 11;
const INQUIRY: u8 = 12;
const REPORT: u8 = 13;
const REPAIR: u8 = 32;
const PROVENANCE: u8 = 33;

/// A frame from one member of a group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The group, or [`HOST`].
    pub group: GroupId,
    /// The sender's ID in the group.
    pub from: NodeId,
    /// The receiver's ID in the group. A host drops envelopes for a replica that it does not have.
    pub to: NodeId,
    /// What it says.
    pub content: Content,
}

/// What an [`Envelope`] carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A message for the receiver's node.
    Message(PeerMessage),
    /// The leader stops sending heartbeats. The receiver's log equals its own.
    Sleep {
        /// The leader's term.
        term: Term,
        /// Its last entry, which is committed.
        last: Index,
    },
    /// A follower has restarted its election timer, and needs a heartbeat or another `Sleep`.
    Wake,
    /// The sender has stopped, although its host runs.
    Stopped,
    /// The sending host is alive.
    Beat(Beat),
    /// A follower asks the leader to transfer leadership.
    Transfer {
        /// The term of that leader.
        term: Term,
        /// The successor, or `None` for the best one.
        to: Option<NodeId>,
    },
    /// The leader transfers leadership on request, so its successor does not hand over to the preferred replica.
    Pin {
        /// The successor's term.
        term: Term,
    },
    /// The hash of the sender's state after an entry.
    StateHash {
        /// The entry.
        index: Index,
        /// The hash.
        hash: u64,
        /// Whether the sender wants the receiver's hash for that entry.
        asks: bool,
    },
    /// From the leader: a voter has these committed entries on its disk, so it is [rejected](crate::known_peers) if it
    /// returns without them. Followers see no acknowledgements, and the commit index does not say who has an entry.
    Durable {
        /// The voter, which may be the leader.
        member: NodeId,
        /// The nonce of its latest start that the leader knows; 0 for the leader itself.
        nonce: u64,
        /// The last of these entries.
        index: Index,
    },
    /// A message of a [repair](crate::repair).
    Repair(RepairMessage),
    /// Content of a later release, which is ignored.
    Unknown,
    /// Asks for [`Content::Health`], as soon as the receiver is healthy and has applied this entry.
    Probe(Index),
    /// The condition of the sender's state machine.
    Health {
        /// The last entry that it has applied.
        applied: Index,
        /// Whether it is neither blocked nor under repair.
        is_healthy: bool,
    },
    /// Asks a host for a [`Content::Report`].
    Inquiry {
        /// The number that the report repeats.
        number: u64,
        /// The group.
        group: GroupId,
        /// The replica's ID.
        replica: NodeId,
    },
    /// The answer to the inquiry with this number.
    Report(u64, Box<ReplicaReport>),
    /// Where the sender's data comes from.
    Provenance(Provenance),
}

impl Envelope {
    /// An envelope with these fields.
    pub fn new(group: GroupId, from: NodeId, to: NodeId, content: Content) -> Envelope {
        Envelope {
            group,
            from,
            to,
            content,
        }
    }

    /// The bytes, beginning with the group's ID.
    pub fn encode(&self) -> Frame {
        let mut head = Vec::with_capacity(96);
        let mut parts = Vec::new();
        for number in [self.group.0, self.from.0, self.to.0] {
            head.put_u64(number);
        }
        let mut put = |kind, numbers: &[u64]| {
            head.put_u8(kind);
            numbers.iter().for_each(|number| head.put_u64(*number));
        };
        match &self.content {
            Content::Message(message) => {
                put(MESSAGE, &[]);
                wire::encode_into(message, &mut head, &mut parts);
            }
            Content::Sleep { term, last } => put(SLEEP, &[term.0, last.0]),
            Content::Wake => put(WAKE, &[]),
            Content::Pin { term } => put(PIN, &[term.0]),
            Content::Stopped => put(STOPPED, &[]),
            Content::Beat(beat) => {
                put(BEAT, &[beat.epoch, beat.leaders]);
                head.put_u8(beat.is_healthy.into());
                // Without this flag, 0.4.0 assumes that the host answers no probes and inquiries.
                head.put_u8(true.into());
            }
            Content::Transfer { term, to } => put(TRANSFER, &[term.0, to.map_or(0, |to| to.0)]),
            Content::StateHash { index, hash, asks } => {
                put(STATE_HASH, &[index.0, *hash]);
                head.put_u8((*asks).into());
            }
            Content::Durable { member, nonce, index } => put(DURABLE, &[member.0, *nonce, index.0]),
            Content::Repair(message) => {
                put(REPAIR, &[]);
                message.encode(&mut head);
            }
            Content::Probe(index) => put(PROBE, &[index.0]),
            Content::Health { applied, is_healthy } => {
                put(HEALTH, &[applied.0]);
                head.put_u8((*is_healthy).into());
            }
            Content::Inquiry {
                number,
                group,
                replica,
            } => put(INQUIRY, &[*number, group.0, replica.0]),
            Content::Report(number, report) => {
                put(REPORT, &[*number]);
                report.encode(&mut head);
            }
            Content::Provenance(provenance) => {
                put(PROVENANCE, &[]);
                provenance.write(&mut head);
            }
            Content::Unknown => put(0, &[]),
        }
        let head = head.into();
        Frame { head, parts }
    }

    /// The inverse of [`encode`](Envelope::encode). Fields that a later release has appended are ignored.
    pub fn decode(bytes: Bytes) -> Result<Envelope, DecodeError> {
        let mut reader = Reader::new(bytes);
        let group = GroupId(reader.u64()?);
        let (from, to) = (NodeId(reader.u64()?), NodeId(reader.u64()?));
        let content = match reader.u8()? {
            MESSAGE => Content::Message(wire::decode(reader.rest())?),
            SLEEP => Content::Sleep {
                term: reader.term()?,
                last: reader.index()?,
            },
            WAKE => Content::Wake,
            PIN => Content::Pin { term: reader.term()? },
            STOPPED => Content::Stopped,
            BEAT => Content::Beat(Beat {
                epoch: reader.u64()?,
                leaders: reader.u64()?,
                is_healthy: reader.bool()?,
            }),
            TRANSFER => Content::Transfer {
                term: reader.term()?,
                to: Some(NodeId(reader.u64()?)).filter(|to| *to != NodeId::ZERO),
            },
            STATE_HASH => Content::StateHash {
                index: reader.index()?,
                hash: reader.u64()?,
                asks: reader.bool()?,
            },
            DURABLE => Content::Durable {
                member: NodeId(reader.u64()?),
                nonce: reader.u64()?,
                index: reader.index()?,
            },
            REPAIR => RepairMessage::decode(&mut reader)?.map_or(Content::Unknown, Content::Repair),
            PROBE => Content::Probe(reader.index()?),
            HEALTH => Content::Health {
                applied: reader.index()?,
                is_healthy: reader.bool()?,
            },
            INQUIRY => Content::Inquiry {
                number: reader.u64()?,
                group: GroupId(reader.u64()?),
                replica: NodeId(reader.u64()?),
            },
            REPORT => Content::Report(reader.u64()?, Box::new(ReplicaReport::decode(&mut reader)?)),
            PROVENANCE => Content::Provenance(Provenance::read(&mut reader)?),
            _ => Content::Unknown,
        };
        Ok(Envelope::new(group, from, to, content))
    }
}
