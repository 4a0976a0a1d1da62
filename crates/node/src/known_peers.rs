//! What this node has seen of its peers' data directories. The record is durable, so that no peer comes back
//! with less data than it had. This module has only the rules and the encoding. The driver saves the record.
//! After [`Changed::MustSave`] it must do so before it answers the greeting.
//!
//! Raft relies on every member to keep its term, its vote and its log. A member that was wiped or restored
//! from an old copy may vote a second time in a term, and elect a leader that lacks committed entries. It
//! cannot notice that itself, but its peers can. So each node records of every peer:
//!
//! | recorded | so that it notices | and refuses |
//! | --- | --- | --- |
//! | incarnation, drawn when a directory is founded | a wiped disk under an old id | [`Refusal::Wiped`] |
//! | boot, counted at each start | a copy from before the last start | [`Refusal::OlderData`] |
//! | the nonce drawn at that boot | two processes from copies of one directory | [`Refusal::Duplicate`] |
//! | the highest term durable there | a copy from before the last vote | [`Refusal::OlderData`] |
//! | the highest index acknowledged and committed | a copy from before that | [`Refusal::OlderData`] |
//!
//! Two clusters may have been given one id. So a founder refuses a new peer with other founders
//! ([`Refusal::Founding`]), but none that has worked with it: the first release let founders with different
//! lists greet each other. A node that joined refuses every founder that its log has never listed.
//!
//! Only committed entries count as acknowledged, since a later leader may truncate the rest. Terms and
//! indexes are compared only at a new boot, since a greeting shows them as of the start of the process. A leader
//! finds the loss of other entries later (`rollback`), and then revokes the peer's start.
//!
//! The file `peers`, all numbers little-endian: "quopeers", format version (4), cluster (8), this member (8),
//! number of peers (4); of each peer id, incarnation, boot, nonce, term and index (8 each); CRC32C of
//! everything before it (4).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use quorate_base::disk::replace_file;
use quorate_base::{Disk, Index, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Body, Membership, Message};
use thiserror::Error;

use crate::codec::{DecodeError, Put, Reader, length};
use crate::handshake::{Founding, Hello, NodeInfo, Older, Refusal, Served};
use crate::message::PeerMessage;

/// The name of the file.
pub const FILE: &str = "peers";
/// The next version of the file, before it is renamed.
const STAGING: &str = "peers.new";
const MAGIC: [u8; 8] = *b"quopeers";
const FORMAT: u32 = 1;
/// Bytes of one record.
const RECORD: usize = 48;
/// The most peers remembered. No cluster has as many.
const MAX_PEERS: usize = 1024;
/// Replaces the nonce of a revoked start. To every release, the peer's own nonce then shows a copy.
const REVOKED: u64 = u64::MAX;

/// What is known of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    /// Which data directory it has.
    pub incarnation: u64,
    /// Its latest start.
    pub boot: u64,
    /// The random number of that start.
    pub nonce: u64,
    /// A term that was durable there.
    pub term: Term,
    /// It has acknowledged the committed entries up to here.
    pub matched: Index,
}

/// What an admission changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// Nothing.
    No,
    /// Something that must be saved before the greeting is answered.
    MustSave,
}

/// Why the file cannot be used.
#[derive(Debug, Error)]
pub enum KnownPeersError {
    /// The disk failed.
    #[error("cannot read the file {FILE:?}: {0}")]
    Io(#[from] io::Error),
    /// The content is invalid.
    #[error(
        "the file {FILE:?}, which records the identities of the other members, is corrupt ({0}). If the \
         disk may be faulty, replace this member. Otherwise delete only that file: the node then trusts \
         each member on its next connection, even one whose data was lost or restored from an old copy"
    )]
    Damaged(String),
}

/// The records of all peers, see the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeers {
    cluster: u64,
    me: NodeId,
    peers: BTreeMap<NodeId, KnownPeer>,
    /// How the cluster began. It is not in the file: the node sets it at each start.
    beginning: Beginning,
}

/// How this node's cluster began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Beginning {
    founding: Founding,
    served: Served,
    /// All present and former members. Empty if the node does not know them yet.
    members_ever: BTreeSet<NodeId>,
}

impl KnownPeers {
    /// The records of a node that no peer has greeted yet.
    pub fn new(cluster: u64, me: NodeId) -> KnownPeers {
        KnownPeers {
            cluster,
            me,
            peers: BTreeMap::new(),
            beginning: Beginning::default(),
        }
    }

    /// Sets how the cluster began: its founders, if this node was one; whether this node has ever had a
    /// leader; and a configuration of its log.
    pub fn begin(&mut self, founding: Founding, served: Served, config: &Membership) {
        self.beginning = Beginning {
            founding,
            served,
            members_ever: BTreeSet::new(),
        };
        self.learn_members(config);
    }

    /// Follows a new configuration of the log.
    pub fn learn_members(&mut self, config: &Membership) {
        let members_ever = &mut self.beginning.members_ever;
        members_ever.extend(config.members());
        members_ever.extend(&config.removed);
    }

    /// The record of a peer.
    pub fn known(&self, peer: NodeId) -> Option<&KnownPeer> {
        self.peers.get(&peer)
    }

    /// Whether a dialler that has passed [`Hello::check`] can be the peer with this id. If so, records what
    /// it shows.
    pub fn admit(&mut self, from: NodeId, hello: &Hello) -> Result<Changed, Refusal> {
        let info = &hello.info;
        let Some(nonce) = info.nonces.last().copied().filter(|_| hello.boot > 0) else {
            reached!("node.known_peers.no_start_shown");
            return Err(Refusal::NotAPeer);
        };
        let shown = KnownPeer {
            incarnation: info.incarnation,
            boot: hello.boot,
            nonce,
            term: info.term,
            matched: Index::ZERO,
        };
        let full = self.peers.len() >= MAX_PEERS;
        let joined = !self.beginning.founding.is_known();
        let unfamiliar = joined || self.peers.get(&from).is_none_or(KnownPeer::is_new);
        let other = unfamiliar && self.beginning.differs(from, info.founding);
        match self.peers.get_mut(&from) {
            // Such a founder may begin another cluster under the same id, and this node could elect it. A
            // founder of this cluster hears of a leader soon.
            _ if self.beginning.knows_nobody() && info.founding.is_known() && !info.served.yet() => {
                reached!("node.known_peers.founder_before_members");
                Err(Refusal::NotJoined)
            }
            _ if other => {
                let late = self.beginning.served.yet() && !info.served.yet();
                reached!("node.known_peers.founded_late", late);
                reached!("node.known_peers.founded_otherwise", !late);
                Err(Refusal::Founding { id: from, late })
            }
            None if full => {
                reached!("node.known_peers.crowded");
                Err(Refusal::Crowded)
            }
            None => {
                self.peers.insert(from, shown);
                Ok(Changed::MustSave)
            }
            Some(known) => {
                known.compare(from, &shown, info)?;
                if known.boot == shown.boot {
                    return Ok(Changed::No);
                }
                *known = KnownPeer {
                    matched: known.matched,
                    ..shown
                };
                Ok(Changed::MustSave)
            }
        }
    }

    /// Whether this greeting shows a start that is not on record, and that does not contradict the record.
    pub fn is_new_start(&self, hello: &Hello) -> bool {
        matches!(self.clone().admit(hello.from, hello), Ok(Changed::MustSave))
    }

    /// Records that `term` is durable at a peer, and that it has acknowledged the committed entries up to
    /// `matched`. Returns whether that is new. Saving it can wait.
    pub fn note(&mut self, peer: NodeId, term: Term, matched: Index) -> bool {
        let Some(known) = self.peers.get_mut(&peer) else {
            return false;
        };
        let news = term > known.term || matched > known.matched;
        known.term = known.term.max(term);
        known.matched = known.matched.max(matched);
        news
    }

    /// Refuses a peer's recorded start, and those that follow from it, as a [`Refusal::Duplicate`]. Returns whether
    /// that is new.
    pub fn revoke(&mut self, peer: NodeId) -> bool {
        let known = self.peers.get_mut(&peer);
        known.is_some_and(|known| std::mem::replace(&mut known.nonce, REVOKED) != REVOKED)
    }

    /// Removes the records of removed members, which are refused anyway. Returns whether there were any.
    pub fn forget(&mut self, removed: &BTreeSet<NodeId>) -> bool {
        let before = self.peers.len();
        self.peers.retain(|id, _| !removed.contains(id));
        self.peers.len() < before
    }

    /// The file's content.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(FORMAT);
        bytes.put_u64(self.cluster);
        bytes.put_u64(self.me.0);
        bytes.put_u32(length(self.peers.len()));
        for (id, known) in &self.peers {
            let KnownPeer {
                incarnation,
                boot,
                nonce,
                term,
                matched,
            } = *known;
            for number in [id.0, incarnation, boot, nonce, term.0, matched.0] {
                bytes.put_u64(number);
            }
        }
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes
    }

    /// Reads a file's content.
    pub fn decode(bytes: &[u8]) -> Result<KnownPeers, KnownPeersError> {
        let damaged = |what: &str| KnownPeersError::Damaged(what.to_owned());
        let (covered, crc) = bytes
            .split_last_chunk::<4>()
            .ok_or_else(|| damaged("the file is truncated"))?;
        if !covered.starts_with(&MAGIC) {
            reached!("node.known_peers.file_begins_otherwise");
            return Err(damaged("invalid file header"));
        }
        if crc32c::crc32c(covered) != u32::from_le_bytes(*crc) {
            reached!("node.known_peers.file_checksum");
            return Err(damaged("checksum mismatch"));
        }
        let mut reader = Reader::new(Bytes::copy_from_slice(&covered[MAGIC.len()..]));
        let read = |error: DecodeError| KnownPeersError::Damaged(error.to_string());
        match reader.u32().map_err(read)? {
            FORMAT => KnownPeers::read(&mut reader)
                .and_then(|peers| reader.end().map(|()| peers))
                .map_err(read),
            other => Err(KnownPeersError::Damaged(format!(
                "format version {other}, but this release supports version {FORMAT}"
            ))),
        }
    }

    fn read(reader: &mut Reader) -> Result<KnownPeers, DecodeError> {
        let mut known = KnownPeers::new(reader.u64()?, NodeId(reader.u64()?));
        for _ in 0..reader.count(RECORD)? {
            let id = NodeId(reader.u64()?);
            let peer = KnownPeer {
                incarnation: reader.u64()?,
                boot: reader.u64()?,
                nonce: reader.u64()?,
                term: reader.term()?,
                matched: reader.index()?,
            };
            known.peers.insert(id, peer);
        }
        Ok(known)
    }

    /// Loads the records of this member. They are empty if there is no file, or if the file belongs to
    /// another cluster: `quorate recover` has made this cluster out of that one.
    pub fn load(disk: &dyn Disk, cluster: u64, me: NodeId) -> Result<KnownPeers, KnownPeersError> {
        let file = match disk.open(FILE, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(KnownPeers::new(cluster, me)),
            Err(error) => return Err(error.into()),
        };
        let most = (64 + MAX_PEERS * RECORD) as u64;
        let len = file.len()?;
        if len > most {
            reached!("node.known_peers.file_too_long");
            return Err(KnownPeersError::Damaged(format!(
                "unexpected length of {len} bytes"
            )));
        }
        let mut bytes = vec![0; len as usize];
        file.read_at(0, &mut bytes)?;
        let peers = KnownPeers::decode(&bytes)?;
        if peers.cluster != cluster {
            reached!("node.known_peers.file_of_another_cluster");
            return Ok(KnownPeers::new(cluster, me));
        }
        if peers.me != me {
            reached!("node.known_peers.file_of_another_member");
            return Err(KnownPeersError::Damaged(format!(
                "it belongs to member {:x}, but this is member {:x}",
                peers.me.0, me.0
            )));
        }
        Ok(peers)
    }

    /// Replaces the file. The new one is durable when this returns.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        replace_file(disk, FILE, STAGING, &self.encode())
    }
}

impl Beginning {
    /// Whether this node has joined and has not heard from a leader yet.
    fn knows_nobody(&self) -> bool {
        !self.founding.is_known() && self.members_ever.is_empty()
    }

    /// Whether `peer`, which names these founders, founded another cluster.
    fn differs(&self, peer: NodeId, founding: Founding) -> bool {
        if !founding.is_known() {
            return false;
        }
        match self.founding.is_known() {
            true => founding != self.founding,
            false => !self.members_ever.is_empty() && !self.members_ever.contains(&peer),
        }
    }
}

impl KnownPeer {
    /// Whether neither a term nor an acknowledged entry of this peer is recorded.
    fn is_new(&self) -> bool {
        self.term == Term::ZERO && self.matched == Index::ZERO
    }

    /// Refuses a peer whose data cannot have become what it shows now.
    fn compare(&self, id: NodeId, shown: &KnownPeer, info: &NodeInfo) -> Result<(), Refusal> {
        let older = |older| Err(Refusal::OlderData { id, older });
        if shown.incarnation != self.incarnation {
            reached!("node.known_peers.wiped");
            let (known, shown) = (self.incarnation, shown.incarnation);
            return Err(Refusal::Wiped { id, known, shown });
        }
        if shown.boot < self.boot {
            reached!("node.known_peers.older_boot");
            let (shown, seen) = (shown.boot, self.boot);
            return older(Older::Boot { shown, seen });
        }
        // The nonce that the peer shows for the recorded start, if its list reaches back that far.
        let since = usize::try_from(shown.boot - self.boot).unwrap_or(usize::MAX);
        let then = info.nonces.iter().rev().nth(since);
        if then.is_some_and(|nonce| *nonce != self.nonce) {
            reached!("node.known_peers.duplicate");
            let boot = self.boot;
            return Err(Refusal::Duplicate { id, boot });
        }
        if shown.boot == self.boot {
            return Ok(());
        }
        if shown.term < self.term {
            reached!("node.known_peers.older_term");
            let (shown, seen) = (shown.term, self.term);
            return older(Older::Term { shown, seen });
        }
        if info.last < self.matched {
            reached!("node.known_peers.older_log");
            let (shown, seen) = (info.last, self.matched);
            return older(Older::Log { shown, seen });
        }
        Ok(())
    }
}

/// A term that is certainly durable at the sender of this message.
pub fn durable_term(message: &PeerMessage) -> Option<Term> {
    match message {
        // A pre-vote promises nothing, so its term may not be durable yet.
        PeerMessage::Raft(Message {
            body: Body::PreVote { .. },
            ..
        }) => None,
        PeerMessage::Raft(Message { term, .. }) => Some(*term),
        // A leader made its term durable before it was elected.
        PeerMessage::Append { term, .. } | PeerMessage::SnapshotBegin { term, .. } => Some(*term),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
