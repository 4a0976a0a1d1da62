//! The commands of the catalog. An entry has the header of [`crate::codec`], a tag, and a protobuf [`Proposal`].

use bytes::Bytes;
use prost::{Message, Oneof};

use super::{Check, Host, Kind, Service, Status};
use crate::auth::Requester;
use crate::codec::{CATALOG, DecodeError, Reader, put_header, split_tag, undefined};

/// A log entry.
#[derive(Clone, PartialEq, Message)]
pub struct Proposal {
    /// Makes the entry differ from every other, so that its proposer recognizes it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The command.
    #[prost(oneof = "Command", tags = "2, 3, 4")]
    pub command: Option<Command>,
}

/// Further fields of a [`Proposal`] that registers or deregisters. They follow it in the entry, and need at least
/// [`HOSTS_LEVEL`](super::HOSTS_LEVEL).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Extension {
    /// Whether the maintenance of a node covers the host of that name.
    #[prost(bool, tag = "5")]
    pub knows_hosts: bool,
    /// Whether the instance replaces the one that its host has registered with the same ID on another node.
    #[prost(bool, tag = "6")]
    pub may_move: bool,
    /// Whether the rules of `HOST_CHECKS_LEVEL` apply.
    #[prost(bool, tag = "7")]
    pub knows_host_checks: bool,
    /// Whether the origin is known not to be a load balancer, so that its checks may cover instances at all addresses.
    #[prost(bool, tag = "8")]
    pub is_single_host: bool,
}

/// A change of the catalog. It makes at most one revision.
#[derive(Clone, PartialEq, Oneof)]
pub enum Command {
    /// Adds or replaces.
    #[prost(message, tag = "2")]
    Register(Box<Register>),
    /// Removes.
    #[prost(message, tag = "3")]
    Deregister(Deregister),
    /// Changes statuses.
    #[prost(message, tag = "4")]
    Report(Report),
}

/// Adds or replaces a node, an instance on it, and checks.
#[derive(Clone, PartialEq, Message)]
pub struct Register {
    /// The name of the node.
    #[prost(string, tag = "1")]
    pub node: String,
    /// See [`Record::origin`](super::Record::origin).
    #[prost(string, tag = "2")]
    pub origin: String,
    /// The attributes of the node.
    #[prost(message, required, tag = "3")]
    pub host: Host,
    /// Whether an existing node keeps its attributes.
    #[prost(bool, tag = "4")]
    pub skip_node_update: bool,
    /// The instance.
    #[prost(message, optional, tag = "5")]
    pub service: Option<Service>,
    /// Checks of the node or of any instance on it. A monitored one that exists keeps its status.
    #[prost(message, repeated, tag = "6")]
    pub checks: Vec<Check>,
    /// Whether the instance loses its other checks.
    #[prost(bool, tag = "7")]
    pub replace_checks: bool,
    /// The memory that the proposer could give to all monitored checks, if it became the leader.
    #[prost(uint64, tag = "8")]
    pub max_monitored_bytes: u64,
}

/// Removes an instance, or else a check, or else a node with all its instances, if that exists.
#[derive(Clone, PartialEq, Message)]
pub struct Deregister {
    /// The name of the node.
    #[prost(string, tag = "1")]
    pub node: String,
    /// The ID of the instance, or empty.
    #[prost(string, tag = "2")]
    pub service_id: String,
    /// The ID of the check, or empty.
    #[prost(string, tag = "3")]
    pub check_id: String,
}

/// The results of checks.
#[derive(Clone, PartialEq, Message)]
pub struct Report {
    /// The term of the leader that found them; they are void in any other. 0 if they are a client's.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The results.
    #[prost(message, repeated, tag = "2")]
    pub updates: Vec<Update>,
}

/// The result of one check.
#[derive(Clone, PartialEq, Message)]
pub struct Update {
    /// The [row](super::Record::row) of its record.
    #[prost(bytes = "bytes", tag = "1")]
    pub row: Bytes,
    /// Its ID.
    #[prost(string, tag = "2")]
    pub check_id: String,
    /// The [epoch](Check::epoch) that the leader knew.
    #[prost(int64, tag = "3")]
    pub epoch: i64,
    /// The new status.
    #[prost(enumeration = "Status", tag = "4")]
    pub status: i32,
    /// The new output.
    #[prost(string, tag = "5")]
    pub output: String,
    /// Whether to remove the instance instead.
    #[prost(bool, tag = "6")]
    pub deregister: bool,
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// A check names an instance that is not on this node.
    #[error("failed inserting check: Missing service registration on node {0:?}")]
    UnknownService(String),
    /// A client has reported on something other than a TTL check. Clients recognize this text.
    #[error("CheckID {0:?} does not have associated TTL")]
    NoTtl(String),
    /// A name is not allowed.
    #[error("names and IDs must have 1 to {0} bytes and no control characters")]
    InvalidName(usize),
    /// There would be more than this many of something.
    #[error("the registration is too large: the limit is {0} {1}")]
    TooLarge(usize, &'static str),
    /// See [`Register::max_monitored_bytes`].
    #[error("there is no memory for more checks; raise --memory-limit")]
    NoMemory,
    /// The rows cannot be reserved.
    #[error("etcd clients use keys under __quorate/ or reserved lease IDs; remove them first")]
    Occupied,
}

impl Command {
    /// Whether the NOSPACE alarm refuses it. An instance can still be taken out of service.
    pub fn takes_space(&self) -> bool {
        let Command::Register(register) = self else {
            return false;
        };
        !matches!(&register.checks[..], [check] if check.definition.kind() == Kind::Maintenance)
    }
}

impl Proposal {
    /// Whether a log entry holds such a proposal.
    pub fn is_encoded_in(entry: &[u8]) -> bool {
        matches!(split_tag(entry), Some((CATALOG, _)))
    }

    /// Encodes it for the log.
    pub fn to_entry(&self, who: Option<&Requester>, extension: Extension) -> Bytes {
        let mut out = Vec::new();
        put_header(&mut out, who);
        out.push(CATALOG);
        self.encode_raw(&mut out);
        extension.encode_raw(&mut out);
        out.into()
    }

    /// Decodes a log entry, with its user. Garbage is an error and never a panic.
    pub fn from_entry(entry: &Bytes) -> Result<(Option<Requester>, Command), DecodeError> {
        Proposal::from_extended_entry(entry).map(|(who, command, _)| (who, command))
    }

    pub(super) fn from_extended_entry(
        entry: &Bytes,
    ) -> Result<(Option<Requester>, Command, Extension), DecodeError> {
        let mut input = Reader(entry.clone());
        let (who, tag) = input.header()?;
        if tag != CATALOG {
            return undefined("command tag", tag);
        }
        let command = Proposal::decode(&input.0[..])?.command;
        let command = command.ok_or(DecodeError::Short("catalog command"))?;
        Ok((who, command, Extension::decode(&input.0[..])?))
    }
}
