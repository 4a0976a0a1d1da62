//! Checks that the archive still has what was written. The leader audits its timelines regularly, and each
//! follower checks that its own destination is the archive that the leader writes.

use std::cell::Cell;

use bytes::Bytes;

use crate::manifest::Manifest;
use crate::member::{Member, Position, Report};
use crate::names::Snapshot;
use crate::store::Object;
use crate::timeline::{Scope, Timeline, read_timelines};
use crate::{Cipher, Error, Extent, Millis, Store, abandoned, prune};

/// After an audit, the next one waits this long for each request that it made. This bounds their cost.
const PAUSE_PER_REQUEST: Millis = 3_000;
/// The objects in one page of an S3 listing.
const OBJECTS_PER_REQUEST: u64 = 1_000;
/// Downloading this much counts as a request.
const BYTES_PER_REQUEST: u64 = 256 << 10;
/// Each audit reads this many of the pieces that the latest state needs, in rotation.
const PIECES_READ: usize = 2;

/// Checks that a follower can see the timeline that its leader writes. Returns the latest timeline that the
/// cluster has [abandoned](Member::report_abandoned), if there is one.
///
/// # Errors
/// [`Error::NotShared`] if the store lacks the timeline, and those of the store.
pub async fn check_destination(store: &impl Store, position: Position) -> Result<Option<u64>, Error> {
    let manifest = Manifest::read(store, position.timeline).await?;
    abandoned::remaining(store, &manifest.ok_or(Error::NotShared(position.timeline))?).await
}

/// What to audit.
#[derive(Clone, Copy)]
pub(crate) struct Audit {
    pub history: u64,
    pub position: Position,
    /// The pieces up to this index were read by the last audits.
    pub read_until: u64,
    /// Set if the audit also prunes.
    pub retention: Option<Millis>,
}

/// The result of an audit that has found the writer's position in the archive.
pub(crate) struct Audited {
    /// The snapshot from which the latest state can be restored.
    pub base: Option<Snapshot>,
    pub read_until: u64,
    /// How long the next audit has to wait.
    pub pause: Millis,
}

impl Audit {
    /// `None` if the restorable chain does not lead to the writer's position.
    pub(crate) async fn run(
        self,
        store: &impl Store,
        member: &impl Member,
    ) -> Result<Option<Audited>, Error> {
        let requests = Cell::new(0);
        let store = &Metered(store, &requests);
        let (position, scope) = (self.position, Scope::History(self.history));
        let all = read_timelines(store, scope).await?;
        let has_position = |it: &&Timeline| it.chain.iter().any(|piece| piece.to == position.tip);
        let Some(own) = all
            .iter()
            .filter(|it| it.id == position.timeline)
            .find(has_position)
        else {
            return Ok(None);
        };
        let report_gaps = |all: &[Timeline]| {
            let related = all.iter().filter(|it| it.branch() == own.branch());
            member.report(Report::Gaps(related.map(|it| it.gaps().len()).sum()));
        };
        report_gaps(&all);
        if let Some(manifest) = &own.manifest {
            member.report_abandoned(abandoned::remaining(store, manifest).await?);
        }

        let base = own.runs.last().map(|run| *run.last_snapshot());
        let mut base = base.filter(|it| it.timeline == own.id);
        // The writer itself notices a truncated snapshot only if that is not encrypted.
        if let Some(latest) = own.listing.truncated.last().filter(|_| own.key().is_some())
            && base.is_none_or(|base| base.at < latest.at)
        {
            member.report(Report::Failed(Error::Damaged(latest.path())));
            base = None;
        }
        let after = base.map_or(u64::MAX, |base| base.at.index.max(self.read_until));
        let mut read_until = 0;
        for piece in own
            .chain
            .iter()
            .filter(|it| it.to.index > after)
            .take(PIECES_READ)
        {
            match piece.read(store).await {
                Ok(_) => read_until = piece.to.index,
                Err(error @ (Error::Damaged(_) | Error::NotAuthentic { .. })) => {
                    member.report(Report::Failed(error));
                    base = None;
                }
                Err(error) => return Err(error),
            }
        }
        let pause = requests.get() * PAUSE_PER_REQUEST;

        if let Some(retention) = self.retention {
            match prune::expire(store, &all, own, &position, retention).await {
                Ok(true) => report_gaps(&read_timelines(store, scope).await?),
                Ok(false) => {}
                // A store that refuses deletions must not keep the writer from its other jobs.
                Err(error) => member.report(Report::Failed(error)),
            }
        }
        Ok(Some(Audited {
            base,
            read_until,
            pause,
        }))
    }
}

/// Counts the requests that reading takes in an object store.
struct Metered<'a, S>(&'a S, &'a Cell<u64>);

impl<S> Metered<'_, S> {
    fn count(&self, amount: usize, per_request: u64) {
        self.1.set(self.1.get() + 1 + amount as u64 / per_request);
    }
}

impl<S: Store> Store for Metered<'_, S> {
    async fn folders(&self) -> Result<Vec<String>, Error> {
        let folders = self.0.folders().await?;
        self.count(folders.len(), OBJECTS_PER_REQUEST);
        Ok(folders)
    }

    async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let objects = self.0.list(folder).await?;
        self.count(objects.len(), OBJECTS_PER_REQUEST);
        Ok(objects)
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        let content = self.0.get(path).await?;
        self.count(content.as_ref().map_or(0, Bytes::len), BYTES_PER_REQUEST);
        Ok(content)
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.0.put(path, content).await
    }

    fn is_snapshot_size(&self, bytes: u64) -> bool {
        self.0.is_snapshot_size(bytes)
    }

    fn cipher(&self) -> Option<&dyn Cipher> {
        self.0.cipher()
    }

    async fn authenticate_snapshot(&self, path: &str, bytes: u64, extent: Extent) -> Result<(), Error> {
        self.count(0, BYTES_PER_REQUEST);
        self.0.authenticate_snapshot(path, bytes, extent).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.0.delete(paths).await
    }
}
