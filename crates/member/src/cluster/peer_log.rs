//! Reads applied entries from another member's log. They are committed, so every member has the same ones.

use bytes::Bytes;
use prost::Message;
use quorate::LogReadError;
use quorate_base::{Index, LogId, NodeId, Term};

use crate::Common;
use crate::store::peer_requests::{self, Refusal, Request};
use crate::{Error, Unchecked};

/// The size of a response, unless its only entry is larger. Heartbeats share its connection.
const RESPONSE_BYTES: usize = 256 << 10;

/// An entry from another member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerEntry {
    /// Its term and index.
    pub at: LogId,
    /// The command and its [proposal ID](quorate::CommittedEntry::proposal), if it has one.
    pub command: Option<(Bytes, [u64; 3])>,
}

/// The result of [`Unchecked::read_log_at`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerLog {
    /// At least one entry, from the first that was requested.
    Entries(Vec<PeerEntry>),
    /// The member's log starts at this later entry.
    StartsAt(Index),
    /// The member did not answer, or has not applied the entry yet.
    Unavailable,
}

#[derive(Message)]
struct WireResponse {
    /// The index of the first entry. Without entries, the start of the log.
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<WireEntry>,
}

#[derive(Message)]
struct WireEntry {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(bytes = "bytes", optional, tag = "2")]
    command: Option<Bytes>,
    #[prost(fixed64, repeated, tag = "3")]
    proposal: Vec<u64>,
}

impl Unchecked {
    /// Reads the entries from `first` to at most `last` from another member's log.
    pub async fn read_log_at(&self, member: NodeId, first: Index, last: Index) -> PeerLog {
        match peer_requests::send(self.own_store(), member, &Request::ReadLog { first, last }).await {
            Ok(response) => decode(response, first, last).unwrap_or(PeerLog::Unavailable),
            Err(_) => PeerLog::Unavailable,
        }
    }
}

pub(crate) async fn answer(cluster: &Common, first: Index, last: Index) -> Result<Bytes, Refusal> {
    let (first, entries) = match cluster
        .node()
        .log_reader()
        .read(first, last, RESPONSE_BYTES)
        .await
    {
        Ok(entries) => (first, entries),
        Err(LogReadError::Compacted { first }) => (first, Vec::new()),
        Err(error) => return Err(Refusal::Failed(Error::Internal(error.to_string()))),
    };
    let entries = entries.into_iter().map(|entry| WireEntry {
        term: entry.at.term.0,
        command: entry.command,
        proposal: entry.proposal.to_vec(),
    });
    let response = WireResponse {
        first: first.0,
        entries: entries.collect(),
    };
    Ok(response.encode_to_vec().into())
}

/// `None` if the response does not fit the request.
fn decode(response: Bytes, first: Index, last: Index) -> Option<PeerLog> {
    let response = WireResponse::decode(response).ok()?;
    if response.first > first.0 {
        return Some(PeerLog::StartsAt(Index(response.first)));
    }
    let mut entries = Vec::new();
    for (index, entry) in (first.0..=last.0).zip(response.entries) {
        let proposal = entry.proposal.try_into().ok()?;
        entries.push(PeerEntry {
            at: LogId {
                term: Term(entry.term),
                index: Index(index),
            },
            command: entry.command.map(|command| (command, proposal)),
        });
    }
    (response.first == first.0 && !entries.is_empty()).then_some(PeerLog::Entries(entries))
}
