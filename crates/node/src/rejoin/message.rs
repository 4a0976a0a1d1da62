//! The questions of an applicant, the replies, and their bytes.
//!
//! A question is an [inquiry](Hello::inquiry) with a lane of its own and a nonce in place of the boot. Releases up
//! to 0.1.2 ignore both and reply with the membership. A reply is a handshake answer with the first byte 6. Its
//! body is the kind of reply (1), the fields in the order of their declaration, and a CRC32C (4). Readers ignore
//! further fields.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::{LogId, NodeId};
use quorate_raft::Membership;

use super::Denial;
use crate::codec::{DecodeError, Put, Reader, length};
use crate::handshake::{ANSWER_HEAD, FEATURE_LEVEL, Hello};
use crate::history::History;

const TAG: u8 = 6;
const MAX_LEN: usize = 4 << 20;

/// The denials in the order of their codes.
const DENIALS: [Denial; 9] = [
    Denial::Busy,
    Denial::NotMember,
    Denial::Ambiguous,
    Denial::Unconfirmed,
    Denial::Connected,
    Denial::Certificate,
    Denial::Features,
    Denial::Limit,
    Denial::WouldLoseQuorum,
];

/// What a process asks at a peer address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// What is running there?
    Survey,
    /// To the leader: give an ID to the applicant with this nonce.
    Admit(u64),
    /// To the applicant with this nonce: every initial member was empty.
    Bootstrap(u64),
}

impl Question {
    /// The greeting of a process with these addresses.
    pub fn greeting(self, addresses: Vec<String>) -> Hello {
        let (lane, boot) = match self {
            Question::Survey => (2, 0),
            Question::Admit(nonce) => (3, nonce),
            Question::Bootstrap(nonce) => (4, nonce),
        };
        Hello {
            lane,
            boot,
            ..Hello::inquiry(FEATURE_LEVEL, addresses)
        }
    }

    /// The question in a greeting, if it has one.
    pub fn of(hello: &Hello) -> Option<Question> {
        match hello.lane {
            _ if !hello.is_inquiry() => None,
            2 => Some(Question::Survey),
            3 => Some(Question::Admit(hello.boot)),
            4 => Some(Question::Bootstrap(hello.boot)),
            _ => None,
        }
    }
}

/// What an applicant's data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Data {
    /// No log entry, and no sign that it ever had one.
    #[default]
    Empty,
    /// Data that is corrupt, incomplete or rejected, or that belongs to a removed member.
    Unusable,
    /// Data on which a node can start.
    Intact,
}

/// A process whose node has not started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applicant {
    /// A random number that identifies this attempt to start.
    pub nonce: u64,
    /// Its feature level.
    pub features: u32,
    /// Its name.
    pub name: String,
    /// Its peer addresses, in order of preference.
    pub addresses: Vec<String>,
    /// Its data.
    pub data: Data,
    /// The cluster of its data, or else the one that it would bootstrap.
    pub cluster: u64,
    /// The member that its data belongs to, if that is known.
    pub former: Option<NodeId>,
    /// The end of its log, if that can be read and its state is not known to be damaged.
    pub last: LogId,
    /// Its ID as an initial member.
    pub id: NodeId,
    /// The initial members. Empty if it only joins.
    pub founders: BTreeSet<NodeId>,
    /// How many new IDs it may get within [`LIMIT_PERIOD`](super::LIMIT_PERIOD). `None`: it asks for none.
    pub limit: Option<u32>,
    /// It does not start on its data, although that is intact, because an operator has requested a recovery.
    pub awaits_recovery: bool,
    /// The history of its data, which is empty if it has none. Releases up to 0.3.0 do not send it.
    pub history: History,
}

/// A running member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Its cluster.
    pub cluster: u64,
    /// Its ID.
    pub member: NodeId,
    /// The configuration in force there.
    pub config: Membership,
    /// The end of its log.
    pub last: LogId,
    /// It has had a leader.
    pub has_served: bool,
    /// It is the leader.
    pub leads: bool,
    /// It has a record of a data directory of the member at the asker's address.
    pub knows_asker: bool,
    /// The nonce of its start. Release 0.2.0 sends none.
    pub nonce: Option<u64>,
    /// Its history. Release 0.2.0 sends none.
    pub history: History,
    /// Its state is under repair, so no cluster can be recovered from it. Releases up to 0.3.0 do not say.
    pub is_damaged: bool,
}

/// The reply to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A member is running there.
    Member(View),
    /// A process is waiting there.
    Waiting(Applicant),
    /// The applicant may start with this ID, which the leader's committed configuration has.
    Granted(NodeId, View),
    /// The applicant gets no ID.
    Denied(Denial),
}

impl Reply {
    /// The member that replied to a survey, if it is running.
    pub fn view(&self) -> Option<&View> {
        match self {
            Reply::Member(view) => Some(view),
            _ => None,
        }
    }

    /// The bytes to send.
    pub fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        match self {
            Reply::Member(view) => {
                body.put_u8(0);
                view.write(&mut body);
            }
            Reply::Waiting(applicant) => {
                body.put_u8(1);
                applicant.write(&mut body);
            }
            Reply::Granted(id, view) => {
                body.put_u8(2);
                body.put_u64(id.0);
                view.write(&mut body);
            }
            Reply::Denied(denial) => {
                let code = DENIALS.iter().position(|listed| listed == denial);
                body.extend([3, code.expect("every denial has a code") as u8]);
            }
        }
        body.put_u32(crc32c::crc32c(&body));
        let mut bytes = vec![TAG];
        bytes.put_u32(length(body.len()));
        bytes.extend(body);
        bytes.into()
    }

    /// The length of the body, if this is the head of a reply and not of another handshake answer.
    pub fn body_len(head: &[u8; ANSWER_HEAD]) -> Option<usize> {
        let len = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
        (head[0] == TAG && len <= MAX_LEN).then_some(len)
    }

    /// Reads a body.
    pub fn decode(body: Bytes) -> Result<Reply, DecodeError> {
        let (covered, crc) = body.split_last_chunk::<4>().ok_or(DecodeError::Short)?;
        if crc32c::crc32c(covered) != u32::from_le_bytes(*crc) {
            return Err(DecodeError::Invalid(
                "checksum mismatch in the handshake response",
            ));
        }
        let reader = &mut Reader::new(body.slice(..covered.len()));
        Ok(match reader.u8()? {
            0 => Reply::Member(View::read(reader)?),
            1 => Reply::Waiting(Applicant::read(reader)?),
            2 => Reply::Granted(NodeId(reader.u64()?), View::read(reader)?),
            // A later release may have more reasons.
            3 => Reply::Denied(*DENIALS.get(usize::from(reader.u8()?)).unwrap_or(&Denial::Busy)),
            other => return Err(DecodeError::Tag(other, "a reply")),
        })
    }
}

impl View {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.put_u64(self.cluster);
        bytes.put_u64(self.member.0);
        bytes.put_config(&self.config);
        bytes.put_log_id(self.last);
        bytes.extend([self.has_served, self.leads, self.knows_asker].map(u8::from));
        bytes.put_u64(self.nonce.unwrap_or(0));
        self.history.write(bytes);
        bytes.put_u8(self.is_damaged.into());
    }

    fn read(reader: &mut Reader) -> Result<View, DecodeError> {
        let mut view = View {
            cluster: reader.u64()?,
            member: NodeId(reader.u64()?),
            config: reader.config()?,
            last: reader.log_id()?,
            has_served: reader.bool()?,
            leads: reader.bool()?,
            knows_asker: reader.bool()?,
            ..View::default()
        };
        if !reader.is_empty() {
            view.nonce = Some(reader.u64()?).filter(|nonce| *nonce != 0);
            view.history = History::read(reader)?;
        }
        view.is_damaged = !reader.is_empty() && reader.bool()?;
        Ok(view)
    }
}

impl Applicant {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.put_u64(self.nonce);
        bytes.put_u32(self.features);
        write_text(bytes, &self.name);
        bytes.put_u32(length(self.addresses.len()));
        self.addresses
            .iter()
            .for_each(|address| write_text(bytes, address));
        bytes.put_u8(self.data as u8);
        bytes.put_u64(self.cluster);
        bytes.put_u64(self.former.map_or(0, |id| id.0));
        bytes.put_log_id(self.last);
        bytes.put_u64(self.id.0);
        bytes.put_u32(length(self.founders.len()));
        self.founders.iter().for_each(|id| bytes.put_u64(id.0));
        bytes.put_u8(self.limit.is_some().into());
        bytes.put_u32(self.limit.unwrap_or(0));
        bytes.put_u8(self.awaits_recovery.into());
        self.history.write(bytes);
    }

    fn read(reader: &mut Reader) -> Result<Applicant, DecodeError> {
        Ok(Applicant {
            nonce: reader.u64()?,
            features: reader.u32()?,
            name: read_text(reader)?,
            addresses: (0..reader.count(4)?)
                .map(|_| read_text(reader))
                .collect::<Result<_, _>>()?,
            data: match reader.u8()? {
                0 => Data::Empty,
                1 => Data::Unusable,
                2 => Data::Intact,
                other => return Err(DecodeError::Tag(other, "the state of a data directory")),
            },
            cluster: reader.u64()?,
            former: Some(NodeId(reader.u64()?)).filter(|id| *id != NodeId::ZERO),
            last: reader.log_id()?,
            id: NodeId(reader.u64()?),
            founders: (0..reader.count(8)?)
                .map(|_| reader.u64().map(NodeId))
                .collect::<Result<_, _>>()?,
            limit: reader.bool()?.then_some(reader.u32()?),
            awaits_recovery: reader.bool()?,
            history: if reader.is_empty() {
                History::default()
            } else {
                History::read(reader)?
            },
        })
    }
}

fn write_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.put_u32(length(text.len()));
    bytes.extend_from_slice(text.as_bytes());
}

fn read_text(reader: &mut Reader) -> Result<String, DecodeError> {
    let len = reader.u32()? as usize;
    String::from_utf8(reader.bytes(len)?.into())
        .map_err(|_| DecodeError::Invalid("a name or address is not UTF-8"))
}
