//! What the writer needs from the cluster member that it runs on.

use crate::clock::Reading;
use crate::hash::Hash;
use crate::manifest::Parent;
use crate::names::Point;
use crate::piece::Entry;
use crate::{Error, Millis};

/// The state of a member's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The last applied entry.
    pub index: u64,
    /// The revision after it.
    pub revision: i64,
    /// The id that the cluster's first marker has set; zero before that.
    pub history: u64,
}

/// The result of reading the log.
#[derive(Debug)]
pub enum LogRead {
    /// At least one entry, from the first that was asked for.
    Entries(Vec<Entry>),
    /// The log begins later.
    Compacted {
        /// The first index in the log.
        first: u64,
    },
}

/// How far the cluster's own history is archived. The leader passes it to the followers, so that they retain
/// the entries that a successor would need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub(crate) timeline: u64,
    pub(crate) tip: Point,
    pub(crate) retain_after: u64,
}

impl Position {
    /// The timeline that is being written.
    pub fn timeline(&self) -> u64 {
        self.timeline
    }

    /// The log must keep the entries after this index. They include the last archived command, with which a
    /// successor proves that the archive is a prefix of its log.
    pub fn retain_after(&self) -> u64 {
        self.retain_after
    }

    /// The bytes for another member.
    pub fn to_bytes(&self) -> Vec<u8> {
        let hash = self.tip.hash.map_or(0, |hash| hash.0);
        let numbers = [self.timeline, self.tip.index, self.retain_after];
        [numbers.map(u64::to_be_bytes).as_flattened(), &hash.to_be_bytes()].concat()
    }

    /// The reverse of [`to_bytes`](Position::to_bytes).
    pub fn from_bytes(bytes: &[u8]) -> Option<Position> {
        let (numbers, hash) = bytes.split_last_chunk()?;
        let (&[timeline, index, retain_after], []) = numbers.as_chunks() else {
            return None;
        };
        let hash = Some(Hash(u128::from_be_bytes(*hash)));
        Some(Position {
            timeline: u64::from_be_bytes(timeline),
            tip: Point {
                index: u64::from_be_bytes(index),
                hash,
            },
            retain_after: u64::from_be_bytes(retain_after),
        })
    }
}

/// What the writer tells its member.
#[derive(Debug)]
pub enum Report {
    /// The archive has advanced.
    Position(Position),
    /// Everything that was committed before this time can be restored.
    Complete(Millis),
    /// The number of gaps in this cluster's timelines.
    Gaps(usize),
    /// An attempt failed. The writer will retry.
    Failed(Error),
}

/// A member that leads, or did until recently. The writer stays safe if another member leads already.
pub trait Member {
    /// The state at one entry, which stays readable while the member applies more.
    type View;

    /// The wall clock.
    fn now(&self) -> Millis;

    /// The clocks, [as the journal reads them](crate::Journal::read_clock). The default suits a wall clock that
    /// is never stepped.
    fn clock(&self) -> Reading {
        Reading::exact(self.now())
    }

    /// A random number.
    fn random(&self) -> Result<u64, Error>;

    /// The cluster's id.
    fn cluster(&self) -> u64;

    /// The ID that the cluster would get if it were bootstrapped again with this member's configuration. A
    /// restore or a recovery gives the cluster another ID.
    fn bootstrap_cluster(&self) -> u64 {
        self.cluster()
    }

    /// The timeline from which this cluster was restored, and [how a recovery raised](Parent::raised) its revision,
    /// if the member knows.
    fn restored_from(&self) -> Option<Parent>;

    /// The name of another member that encrypts the backup when it leads, and the ID of its key.
    fn encrypting_peer(&self) -> Option<(String, String)> {
        None
    }

    /// Who has recorded that the backup is encrypted: the cluster, as of [`applied`](Member::applied), or a member.
    fn encryption_record_holder(&self) -> Option<String> {
        None
    }

    /// The last position that this member reported, or that a leader of its cluster passed on since it
    /// started.
    fn position(&self) -> Option<Position>;

    /// The last applied entry.
    fn applied(&self) -> u64;

    /// Takes a report.
    fn report(&self, report: Report);

    /// Learns whether the cluster was bootstrapped empty although the archive had a history with its ID.
    /// `timeline` is the one most likely to have the lost data, until the operator has removed them all.
    fn report_abandoned(&self, _timeline: Option<u64>) {}

    /// Waits between two rounds.
    fn pause(&self) -> impl Future<Output = ()>;

    /// A linearizable read of the state.
    fn catch_up(&self) -> impl Future<Output = Result<Applied, Error>>;

    /// Succeeds only if a majority still follows this member.
    fn confirm_leadership(&self) -> impl Future<Output = Result<(), Error>>;

    /// Commits a marker and returns its index. The first marker of a cluster sets its history to `id`.
    fn mark(&self, id: u64) -> impl Future<Output = Result<u64, Error>>;

    /// Reads applied entries from `first` to at most `last`, [annotated](crate::Journal::annotate).
    fn read_log(&self, first: u64, last: u64) -> impl Future<Output = Result<LogRead, Error>>;

    /// The present state.
    fn view(&self) -> impl Future<Output = Result<(Self::View, Applied), Error>>;

    /// The [`state_hash`](crate::state_hash) of a view.
    fn hash(&self, view: &Self::View) -> impl Future<Output = Result<Hash, Error>>;

    /// Writes a view to the store as a snapshot.
    fn upload(&self, view: Self::View, path: &str) -> impl Future<Output = Result<(), Error>>;
}
