//! The two small objects of a timeline: the manifest, written once, says where the timeline comes from. The
//! head, rewritten regularly, says how far it went.

use bytes::Bytes;
use prost::Message;

use crate::hash::{Hash, Hasher};
use crate::names::{self, Point};
use crate::piece::{seal, unseal};
use crate::{Error, Millis, Rejection, Store, encryption};

const FORMAT: u32 = 2;
/// An encrypted timeline. Earlier releases recognize its manifest as one of a later format.
const ENCRYPTED_FORMAT: u32 = 3;
pub(crate) const MANIFEST: &str = "timeline";
pub(crate) const HEAD: &str = "complete-until";

/// Why a timeline was started instead of continuing its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Cause {
    /// The parent has entries that this cluster does not, as after a rollback or a clone of its disks.
    Diverged = 0,
    /// `quorate recover` made this cluster from a member of the parent's.
    Recovered = 1,
    /// This cluster was restored from the parent.
    Restored = 2,
    /// The log no longer had the entries to continue the parent.
    Gap = 3,
    /// The parent has format 1.
    Upgraded = 4,
    /// Encryption was turned on or off, or the key has changed.
    Rekeyed = 5,
}

impl Cause {
    /// Whether the two timelines are known to belong to different histories.
    pub fn is_fork(self) -> bool {
        !matches!(self, Cause::Gap | Cause::Upgraded | Cause::Rekeyed)
    }
}

/// The timeline from which another one descends.
#[derive(Clone, PartialEq, Message)]
pub struct Parent {
    /// Its id.
    #[prost(fixed64, tag = "1")]
    pub timeline: u64,
    /// See [`cause`](Parent::cause()).
    #[prost(enumeration = "Cause", tag = "2")]
    pub(crate) cause: i32,
    /// The last revision that both timelines are known to share; zero if none is known.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The last entry that both share, if the child's pieces continue from there. Otherwise zero.
    #[prost(uint64, tag = "4")]
    pub(crate) index: u64,
    /// The chain hash of the parent's piece with that entry. Empty if the parent has format 1.
    #[prost(string, tag = "5")]
    pub(crate) piece: String,
    /// All of the parent is proven to be in the child's history.
    #[prost(bool, tag = "6")]
    pub(crate) is_prefix: bool,
    /// A recovery has raised the revision from this one to `raised_to`. Both are zero if none is known.
    #[prost(int64, tag = "7")]
    pub(crate) raised_from: i64,
    #[prost(int64, tag = "8")]
    pub(crate) raised_to: i64,
}

impl Parent {
    pub(crate) fn new(timeline: u64, cause: Cause) -> Parent {
        Parent {
            timeline,
            cause: cause.into(),
            ..Parent::default()
        }
    }

    /// The parent of a cluster that was restored from `timeline` at `revision`.
    pub fn restored(timeline: u64, revision: i64) -> Parent {
        Parent {
            revision,
            ..Parent::new(timeline, Cause::Restored)
        }
    }

    /// Adds to a member's `origin` that a recovery has raised its revision. The writer finds the parent timeline itself.
    pub fn raised(origin: Option<Parent>, from: i64, to: i64) -> Parent {
        Parent {
            raised_from: from,
            raised_to: to,
            ..origin.unwrap_or_else(|| Parent::new(0, Cause::Recovered))
        }
    }

    /// The bytes that a restored or recovered member keeps until it starts its first timeline.
    pub fn to_bytes(&self) -> Bytes {
        seal(self)
    }

    /// The reverse of [`to_bytes`](Parent::to_bytes). `None` if the bytes are damaged.
    pub fn from_bytes(bytes: &Bytes) -> Option<Parent> {
        unseal(bytes)
    }

    pub(crate) fn piece(&self) -> Option<Hash> {
        Hash::parse(&self.piece)
    }
}

/// Where a timeline comes from.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(fixed64, tag = "2")]
    pub id: u64,
    /// The random id in the cluster's replicated state. Copies of a cluster share it.
    #[prost(fixed64, tag = "3")]
    pub history: u64,
    /// The cluster's id, which `quorate recover` changes.
    #[prost(fixed64, tag = "4")]
    pub cluster: u64,
    /// Shared by timelines that follow each other without a known fork.
    #[prost(fixed64, tag = "5")]
    pub branch: u64,
    /// The first piece begins after this index.
    #[prost(uint64, tag = "6")]
    pub origin: u64,
    /// When the timeline's own history began.
    #[prost(uint64, tag = "7")]
    pub began: Millis,
    #[prost(message, optional, tag = "8")]
    pub parent: Option<Parent>,
    /// The forks in its ancestry, oldest first. They outlive the timelines in between.
    #[prost(message, repeated, tag = "9")]
    pub forks: Vec<Fork>,
    /// What [`timelines_of_cluster`](crate::timelines_of_cluster) found when this cluster was bootstrapped empty.
    #[prost(fixed64, repeated, tag = "10")]
    pub abandoned: Vec<u64>,
    /// See [`Member::bootstrap_cluster`](crate::Member::bootstrap_cluster). Zero up to version 0.1.2.
    #[prost(fixed64, tag = "11")]
    pub bootstrap_cluster: u64,
    /// The ID of the key that encrypts the timeline, or empty.
    #[prost(string, tag = "12")]
    pub key: String,
    /// In format 3, the real manifest. The outer one has only this, the format and the ID.
    #[prost(bytes = "bytes", tag = "13")]
    encrypted: Bytes,
}

/// A history left a branch at this time.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Fork {
    #[prost(fixed64, tag = "1")]
    pub branch: u64,
    #[prost(uint64, tag = "2")]
    pub time: Millis,
}

impl Manifest {
    pub(crate) fn new(id: u64) -> Manifest {
        Manifest {
            format: FORMAT,
            id,
            ..Manifest::default()
        }
    }

    /// Records the ancestry. `parent` is the manifest of the timeline `id`, if that has one.
    pub(crate) fn descend_from(&mut self, id: u64, parent: Option<&Manifest>, is_fork: bool) {
        let branch = parent.map_or(id, |parent| parent.branch);
        self.forks = parent.map(|parent| parent.forks.clone()).unwrap_or_default();
        if is_fork {
            self.forks.push(Fork {
                branch,
                time: self.began,
            });
        }
        self.branch = if is_fork { self.id } else { branch };
    }

    /// The start of the hash chain.
    pub(crate) fn origin(&self) -> Point {
        let mut hash = Hasher::new();
        hash.number(self.id);
        Point {
            index: self.origin,
            hash: Some(hash.finish()),
        }
    }

    /// `None` for a timeline of format 1.
    pub(crate) async fn read(store: &impl Store, timeline: u64) -> Result<Option<Manifest>, Error> {
        let path = names::path(timeline, MANIFEST);
        let Some(content) = store.get(&path).await? else {
            return Ok(None);
        };
        match unseal::<Manifest>(&content) {
            Some(Manifest { format, .. }) if format > ENCRYPTED_FORMAT => {
                Err(Error::Format { timeline, format })
            }
            Some(outer) if outer.format == ENCRYPTED_FORMAT => {
                let cipher = store
                    .cipher()
                    .ok_or_else(|| Error::NoKey(names::folder(timeline)))?;
                match cipher.decrypt(&path, &outer.encrypted) {
                    Ok(inner) => unseal(&inner).map(Some).ok_or(Error::Damaged(path)),
                    Err(Rejection::Key(key)) => Err(Error::WrongKey { timeline, key }),
                    Err(_) => Err(Error::Damaged(path)),
                }
            }
            // Clear text must not pass for the manifest of an encrypted timeline.
            Some(manifest) if manifest.id == timeline && manifest.key.is_empty() => Ok(Some(manifest)),
            _ => Err(Error::Damaged(path)),
        }
    }

    pub(crate) async fn write(&self, store: &impl Store) -> Result<(), Error> {
        let path = names::path(self.id, MANIFEST);
        let outer = encryption::for_writing(store).map(|cipher| Manifest {
            format: ENCRYPTED_FORMAT,
            encrypted: cipher.encrypt(&path, &seal(self)),
            ..Manifest::new(self.id)
        });
        store.put(&path, seal(outer.as_ref().unwrap_or(self))).await
    }
}

/// How far a timeline went. Without it, a reader could not notice that the last pieces are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// Every entry that was committed before this time is in the pieces.
    pub time: Millis,
    /// The end of the last piece.
    pub last: Point,
}

impl Head {
    /// `None` if there is no head, or it is damaged. The writer replaces it then.
    pub(crate) async fn read(store: &impl Store, timeline: u64) -> Result<Option<Head>, Error> {
        Ok(Head::find(store, timeline).await?.flatten())
    }

    /// `None` if there is no head, and `Some(None)` if it is damaged.
    pub(crate) async fn find(store: &impl Store, timeline: u64) -> Result<Option<Option<Head>>, Error> {
        match encryption::read(store, timeline, &names::path(timeline, HEAD), true).await {
            Err(Error::NotAuthentic { .. }) => Ok(Some(None)),
            content => Ok(content?.map(|content| Head::parse(&content))),
        }
    }

    /// `None` if the content is damaged.
    pub(crate) fn parse(content: &[u8]) -> Option<Head> {
        let text = str::from_utf8(content).ok()?;
        let (time, index, hash) = match text.split(' ').collect::<Vec<_>>()[..] {
            [time, index, hash, _checksum] => (time, index, Some(Hash::parse(hash)?)),
            [time, applied, index] if applied.parse::<u64>().is_ok() => (time, index, None),
            _ => return None,
        };
        let last = Point {
            index: index.parse().ok()?,
            hash,
        };
        let head = Head {
            time: time.parse().ok()?,
            last,
        };
        hash.is_none_or(|hash| head.text(hash) == text).then_some(head)
    }

    fn text(&self, hash: Hash) -> String {
        let text = format!("{} {} {hash}", self.time, self.last.index);
        format!("{text} {:08x}", crc32c::crc32c(text.as_bytes()))
    }

    pub(crate) async fn write(&self, store: &impl Store, timeline: u64) -> Result<(), Error> {
        let text = self.text(self.last.hash.expect("only format 2 is written"));
        encryption::write(store, &names::path(timeline, HEAD), text.into()).await
    }
}
