//! The names of pieces, snapshots and state hashes. A name carries everything that planning needs, so a
//! listing shows what a timeline can restore.
//!
//! Format 2 separates fields with `_`. Format 1 used `-` and has no hashes. A format 1 reader cannot parse the
//! newer names and ignores them.

use crate::Millis;
use crate::hash::Hash;
use crate::store::Object;

pub(crate) const PIECES: &str = "changes";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const CHECKS: &str = "hashes";

pub(crate) fn folder(timeline: u64) -> String {
    format!("{timeline:016x}")
}

pub(crate) fn path(timeline: u64, name: &str) -> String {
    format!("{timeline:016x}/{name}")
}

/// A place in the hash chain: the end of a piece, or the origin of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Point {
    pub index: u64,
    /// `None` in format 1.
    pub hash: Option<Hash>,
}

/// The log entries after `from`, up to `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub timeline: u64,
    pub from: Point,
    pub to: Point,
    /// The pieces up to this index were durable before this one was uploaded. Those between may have been in
    /// flight, so their absence is no loss.
    pub durable: u64,
    /// A revision that the store has reached after the last entry. Zero in format 1.
    pub revision: i64,
    /// When the last entry was applied.
    pub time: Millis,
    pub bytes: u64,
    /// By the store's clock.
    pub modified: i64,
}

/// The state after an entry, as a database of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub timeline: u64,
    pub at: Point,
    pub revision: i64,
    pub time: Millis,
    /// `None` in format 1.
    pub state: Option<Hash>,
    pub bytes: u64,
    /// By the store's clock.
    pub modified: i64,
}

/// The hash of the state after an entry. The object is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub timeline: u64,
    pub at: Point,
    pub state: Hash,
}

fn point(index: &str, hash: Option<&str>) -> Option<Point> {
    let hash = match hash {
        Some(hash) => Some(Hash::parse(hash)?),
        None => None,
    };
    let index = index.parse().ok()?;
    Some(Point { index, hash })
}

fn fields(object: &Object, suffix: &str) -> Option<Vec<String>> {
    let name = object.path.rsplit('/').next()?.strip_suffix(suffix)?;
    Some(name.split(['_', '-']).map(str::to_owned).collect())
}

impl Piece {
    pub(crate) fn path(&self) -> String {
        let (after, last, revision, time) = (self.from.index, self.to.index, self.revision, self.time);
        let durable = self.durable;
        let name = match (self.from.hash, self.to.hash) {
            (Some(from), Some(to)) => {
                format!("{after:020}_{last:020}_{durable}_{revision}_{time}_{from}_{to}")
            }
            _ => format!("{after:020}-{last:020}-{time:013}"),
        };
        path(self.timeline, &format!("{PIECES}/{name}"))
    }

    /// `None` for an object that is no piece.
    pub(crate) fn parse(timeline: u64, object: &Object) -> Option<Piece> {
        let fields = fields(object, "")?;
        let (from, to, durable, revision, time) = match &fields[..] {
            [after, last, time] => (point(after, None)?, point(last, None)?, after, 0, time),
            [after, last, durable, revision, time, from, to] => {
                let (from, to) = (point(after, Some(from))?, point(last, Some(to))?);
                (from, to, durable, revision.parse().ok()?, time)
            }
            _ => return None,
        };
        let piece = Piece {
            timeline,
            from,
            to,
            durable: durable.parse().ok()?,
            revision,
            time: time.parse().ok()?,
            bytes: object.bytes,
            modified: object.modified,
        };
        (from.index < to.index && piece.path() == object.path).then_some(piece)
    }
}

impl Snapshot {
    pub(crate) fn path(&self) -> String {
        let (index, revision, time) = (self.at.index, self.revision, self.time);
        let name = match (self.at.hash, self.state) {
            (Some(chain), Some(state)) => format!("{index:020}_{revision}_{time}_{chain}_{state}"),
            _ => format!("{index:020}-{revision:020}-{time:013}"),
        };
        path(self.timeline, &format!("{SNAPSHOTS}/{name}.db"))
    }

    /// `None` for an object that is no snapshot.
    pub(crate) fn parse(timeline: u64, object: &Object) -> Option<Snapshot> {
        let fields = fields(object, ".db")?;
        let ([index, revision, time], hashes) = fields.split_first_chunk()?;
        let (at, state) = match hashes {
            [] => (point(index, None)?, None),
            [chain, state] => (point(index, Some(chain))?, Some(Hash::parse(state)?)),
            _ => return None,
        };
        let snapshot = Snapshot {
            timeline,
            at,
            revision: revision.parse().ok()?,
            time: time.parse().ok()?,
            state,
            bytes: object.bytes,
            modified: object.modified,
        };
        (snapshot.path() == object.path).then_some(snapshot)
    }
}

impl Check {
    pub(crate) fn path(&self) -> String {
        let chain = self.at.hash.expect("only format 2 has state hashes");
        let (index, state) = (self.at.index, self.state);
        path(self.timeline, &format!("{CHECKS}/{index:020}_{chain}_{state}"))
    }

    /// `None` for an object that is no state hash.
    pub(crate) fn parse(timeline: u64, object: &Object) -> Option<Check> {
        let [index, chain, state] = &fields(object, "")?[..] else {
            return None;
        };
        let (at, state) = (point(index, Some(chain))?, Hash::parse(state)?);
        let check = Check { timeline, at, state };
        (check.path() == object.path).then_some(check)
    }
}
