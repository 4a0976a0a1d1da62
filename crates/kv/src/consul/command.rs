//! What goes through the log, and what applying it reports.

use bytes::Bytes;

use super::{Entry, Session, SessionId};
use crate::auth::Requester;

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The user who sent the command, while authentication is on.
    pub who: Option<Requester>,
    /// Chosen by the proposer, to recognize the [`Outcome`].
    pub id: u64,
    /// The command.
    pub command: Command,
}

/// A change of Consul's state. It makes at most one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Executes all operations or none. A plain write is a transaction of one.
    Txn {
        /// The operations. Each sees the effects of those before it.
        ops: Vec<Op>,
        /// The revision of a [`Delay`] that the proposer has waited out, or 0.
        elapsed_delay: i64,
    },
    /// Creates a session.
    CreateSession(Session),
    /// Ends a session, if it exists.
    DestroySession(SessionId),
    /// Removes the delays of these keys, each unless it has another revision. Only a leader proposes this.
    EndDelays(Vec<(Bytes, i64)>),
}

/// One operation of a transaction. Its verb decides which fields count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// What to do.
    pub verb: Verb,
    /// The key, or the prefix of a tree.
    pub key: Bytes,
    /// The value to write.
    pub value: Bytes,
    /// The flags to write.
    pub flags: u64,
    /// The expected [`modify_index`](Entry::modify_index).
    pub index: u64,
    /// The ID of a session, as the client wrote it.
    pub session: Bytes,
}

/// The kinds of operations. The numbers are their encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Writes a key. It keeps its holder.
    Set = 0,
    /// Writes a key if it has the index, or if the index is 0 and the key does not exist.
    Cas = 1,
    /// Writes and locks a key, unless another session holds it.
    Lock = 2,
    /// Writes and unlocks a key that the session holds.
    Unlock = 3,
    /// Deletes a key.
    Delete = 4,
    /// Deletes a key unless it exists with another index.
    DeleteCas = 5,
    /// Deletes the keys with a prefix.
    DeleteTree = 6,
    /// Reads a key, which must exist.
    Get = 7,
    /// Reads a key. A missing one has an empty entry.
    GetOrEmpty = 8,
    /// Reads the keys with a prefix.
    GetTree = 9,
    /// Requires that a key has the index.
    CheckIndex = 10,
    /// Requires that the session holds a key.
    CheckSession = 11,
    /// Requires that a key does not exist.
    CheckNotExists = 12,
}

impl Verb {
    /// All verbs with their names in Consul's API, in the order of their numbers.
    pub const ALL: [(Verb, &str); 13] = [
        (Verb::Set, "set"),
        (Verb::Cas, "cas"),
        (Verb::Lock, "lock"),
        (Verb::Unlock, "unlock"),
        (Verb::Delete, "delete"),
        (Verb::DeleteCas, "delete-cas"),
        (Verb::DeleteTree, "delete-tree"),
        (Verb::Get, "get"),
        (Verb::GetOrEmpty, "get-or-empty"),
        (Verb::GetTree, "get-tree"),
        (Verb::CheckIndex, "check-index"),
        (Verb::CheckSession, "check-session"),
        (Verb::CheckNotExists, "check-not-exists"),
    ];

    /// Its name in Consul's API.
    pub fn name(self) -> &'static str {
        Verb::ALL[self as usize].1
    }

    /// Whether it can change a key.
    pub fn is_write(self) -> bool {
        self as u8 <= Verb::DeleteTree as u8
    }
}

impl Op {
    /// An operation without value, flags, index or session.
    pub fn new(verb: Verb, key: Bytes) -> Op {
        Op {
            verb,
            key,
            value: Bytes::new(),
            flags: 0,
            index: 0,
            session: Bytes::new(),
        }
    }
}

impl Command {
    /// Whether the NOSPACE alarm refuses it. Locks can still be released.
    pub fn takes_space(&self) -> bool {
        match self {
            Command::Txn { ops, .. } => ops
                .iter()
                .any(|op| matches!(op.verb, Verb::Set | Verb::Cas | Verb::Lock)),
            Command::CreateSession(_) => true,
            Command::DestroySession(_) | Command::EndDelays(_) => false,
        }
    }
}

/// The time after a holder's end in which a key cannot be locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The revision at which it began.
    pub revision: i64,
    /// Its length.
    pub millis: u64,
}

/// Why an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The key is empty.
    MissingKey,
    /// The key does not exist.
    NotFound,
    /// The key exists.
    Exists,
    /// The key has this other index; 0 if it does not exist.
    Index(i64),
    /// The key has this other holder, or none.
    Holder(Option<SessionId>),
    /// The key's last holder has ended recently.
    Delayed(Delay),
    /// The operation names no session.
    MissingSession,
    /// The session's ID is not a UUID.
    MalformedSession,
    /// The session does not exist.
    UnknownSession,
}

/// The entries that a transaction returns, or all its failures with the positions of their operations.
pub type TxnResult = Result<Vec<Entry>, Vec<(usize, Failure)>>;

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of a transaction.
    Txn(TxnResult),
    /// Another command has succeeded.
    Done,
    /// Nothing changed: the transaction exceeds [`MAX_WRITE_TXN_READ_BYTES`](super::MAX_WRITE_TXN_READ_BYTES) or
    /// [`MAX_OVERLAPPING_TREES`](super::MAX_OVERLAPPING_TREES).
    TooLarge,
    /// Nothing changed: a session would exceed [`MAX_HELD_BYTES`](super::MAX_HELD_BYTES).
    HoldsTooMuch,
    /// Nothing changed: the lease of the new session exists.
    IdInUse,
    /// Nothing changed: etcd clients use keys or lease IDs that would become reserved.
    Occupied,
}
