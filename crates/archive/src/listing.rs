//! The objects in the folder of one timeline.

use crate::manifest::{Head, Manifest};
use crate::names::{self, CHECKS, Check, PIECES, Piece, SNAPSHOTS, Snapshot};
use crate::store::Object;
use crate::{Error, Extent, Store};

/// Each list is in the order of the log. Objects with foreign names are left out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub head: Option<Head>,
    pub snapshots: Vec<Snapshot>,
    pub checks: Vec<Check>,
    pub pieces: Vec<Piece>,
    /// When the newest of these objects was written, by the store's clock.
    pub modified: i64,
    /// Snapshots that cannot be whole, or are not authentic. They are not in `snapshots`.
    pub truncated: Vec<Snapshot>,
    pub has_damaged_head: bool,
}

impl Listing {
    /// A writer may be appending. Objects that refer to pieces are read before the pieces, so that the
    /// listing has every piece that they need.
    pub(crate) async fn read(
        store: &impl Store,
        timeline: u64,
        manifest: Option<&Manifest>,
    ) -> Result<Listing, Error> {
        let head = Head::find(store, timeline).await?;
        let snapshots = store.list(&names::path(timeline, SNAPSHOTS)).await?;
        let checks = store.list(&names::path(timeline, CHECKS)).await?;
        let pieces = store.list(&names::path(timeline, PIECES)).await?;
        let all = snapshots.iter().chain(&checks).chain(&pieces);
        let modified = all.map(|object| object.modified).max().unwrap_or(0);
        let snapshots = parse(timeline, &snapshots, Snapshot::parse, |it| (it.at, it.time));
        let is_encrypted = match manifest {
            Some(manifest) => !manifest.key.is_empty(),
            // The manifest is lost, unless this is format 1.
            None => store.cipher().is_some() && snapshots.iter().any(|it| it.state.is_some()),
        };
        let (snapshots, truncated) = if is_encrypted {
            split_encrypted(store, snapshots).await?
        } else {
            snapshots
                .into_iter()
                .partition(|it| store.is_snapshot_size(it.bytes))
        };
        Ok(Listing {
            head: head.flatten(),
            has_damaged_head: head == Some(None),
            modified,
            truncated,
            snapshots,
            checks: parse(timeline, &checks, Check::parse, |it| (it.at, it.state)),
            pieces: parse(timeline, &pieces, Piece::parse, |it| {
                (it.from.index, it.to, it.time)
            }),
        })
    }

    /// The paths of all snapshots that begin before `index`, whole or not.
    pub(crate) fn snapshots_before(&self, index: u64) -> Vec<String> {
        let all = self.snapshots.iter().chain(&self.truncated);
        all.filter(|it| it.at.index < index).map(Snapshot::path).collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.bytes);
        snapshots.chain(self.pieces.iter().map(|piece| piece.bytes)).sum()
    }
}

/// Separates the usable snapshots from the others. Judging one takes a request, so this stops at the latest that is
/// usable. A restore and the retention authenticate an earlier one when they need it.
async fn split_encrypted(
    store: &impl Store,
    mut all: Vec<Snapshot>,
) -> Result<(Vec<Snapshot>, Vec<Snapshot>), Error> {
    let mut unusable = Vec::new();
    while let Some(last) = all.last() {
        match store
            .authenticate_snapshot(&last.path(), last.bytes, Extent::Header)
            .await
        {
            Ok(()) => break,
            Err(Error::NotAuthentic { .. }) => unusable.insert(0, *last),
            // It was deleted after the listing.
            Err(Error::Missing(_)) => {}
            Err(error) => return Err(error),
        }
        all.pop();
    }
    Ok((all, unusable))
}

fn parse<T, K: Ord>(
    timeline: u64,
    objects: &[Object],
    parse: fn(u64, &Object) -> Option<T>,
    order: fn(&T) -> K,
) -> Vec<T> {
    let mut parsed: Vec<T> = objects
        .iter()
        .filter_map(|object| parse(timeline, object))
        .collect();
    parsed.sort_by_key(order);
    parsed
}
