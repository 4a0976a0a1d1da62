//! What is deleted from a small archive in memory, and what is trusted in it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::FutureExt;

use super::*;
use crate::manifest::{MANIFEST, Manifest};
use crate::names::{CHECKS, Check, PIECES, Piece, SNAPSHOTS, Snapshot};

/// Everything about an entry has its index as its time, by the writer's clock and by the store's.
#[derive(Default)]
pub(crate) struct Archive {
    pub objects: RefCell<BTreeMap<String, (Bytes, i64)>>,
    pub has_key: bool,
    /// The key only decrypts.
    pub is_off: bool,
    /// Only the headers of the snapshots are authentic.
    pub has_modified_snapshots: bool,
}

impl Store for Archive {
    async fn folders(&self) -> Result<Vec<String>, Error> {
        let mut folders = Vec::from_iter(self.objects.borrow().keys().map(|path| path[..16].to_owned()));
        folders.dedup();
        Ok(folders)
    }
    async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let all = self.objects.borrow().clone().into_iter();
        let all = all.map(|(path, (content, modified))| Object {
            path,
            bytes: content.len() as u64,
            modified,
        });
        Ok(all.filter(|it| it.path.starts_with(folder)).collect())
    }
    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.objects.borrow().get(path).map(|it| it.0.clone()))
    }
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.objects.borrow_mut().insert(path.to_owned(), (content, 1));
        Ok(())
    }
    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.objects.borrow_mut().retain(|path, _| !paths.contains(path));
        Ok(())
    }
    fn cipher(&self) -> Option<&dyn Cipher> {
        self.has_key.then_some(if self.is_off {
            &Prefix { is_off: true }
        } else {
            &Prefix { is_off: false }
        })
    }
    async fn authenticate_snapshot(&self, path: &str, _: u64, extent: Extent) -> Result<(), Error> {
        if !self.has_key || (self.has_modified_snapshots && extent == Extent::Whole) {
            return Err(Rejection::Modified.of(path));
        }
        Ok(())
    }
}

/// Only marks objects as encrypted.
struct Prefix {
    is_off: bool,
}

impl Cipher for Prefix {
    fn encrypts(&self) -> bool {
        !self.is_off
    }
    fn key(&self) -> &str {
        "key"
    }
    fn accepts_unencrypted(&self) -> bool {
        false
    }
    fn encrypt(&self, _: &str, content: &[u8]) -> Bytes {
        [ENCRYPTED_PREFIX, content].concat().into()
    }
    fn decrypt(&self, _: &str, object: &[u8]) -> Result<Bytes, Rejection> {
        Ok(object[ENCRYPTED_PREFIX.len()..].to_vec().into())
    }
}

pub(crate) fn done<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("memory does not wait")
}

impl Archive {
    /// Writes a timeline with a piece and a state hash per entry. Returns it as the parent of one that continues it.
    pub fn add(
        &self,
        timeline: u64,
        parent: Option<&Parent>,
        entries: RangeInclusive<u64>,
        snapshots: &[u64],
    ) -> Parent {
        let mut manifest = Manifest::new(timeline);
        (manifest.origin, manifest.parent) = (entries.start() - 1, parent.cloned());
        manifest.key = encryption::key(self).to_owned();
        done(manifest.write(self)).unwrap();
        let (mut at, state) = (manifest.origin(), Hash(0));
        for index in entries {
            let write = |path: String, content| {
                done(encryption::write(self, &path, content)).unwrap();
                self.objects.borrow_mut().get_mut(&path).unwrap().1 = index as i64;
            };
            let entry = Entry {
                index,
                time: index,
                ..Entry::default()
            };
            let (piece, content) = Piece::build(timeline, at, at.index, 1, index, vec![entry]);
            at = piece.to;
            write(piece.path(), content);
            write(Check { timeline, at, state }.path(), Bytes::new());
            if snapshots.contains(&index) {
                let snapshot = Snapshot {
                    timeline,
                    at,
                    revision: 1,
                    time: index,
                    state: Some(state),
                    bytes: 0,
                    modified: 0,
                };
                write(snapshot.path(), "state".into());
            }
        }
        Parent {
            index: at.index,
            piece: at.hash.unwrap().to_string(),
            is_prefix: true,
            ..Parent::new(timeline, Cause::Rekeyed)
        }
    }

    pub fn lose(&self, timeline: u64, name: &str) {
        let prefix = names::path(timeline, name);
        self.objects
            .borrow_mut()
            .retain(|path, _| !path.starts_with(&prefix));
    }

    /// In the order of their IDs.
    pub fn timelines(&self) -> Vec<Timeline> {
        let mut all = done(timelines(self)).unwrap();
        all.sort_by_key(Timeline::id);
        all
    }

    fn ids(&self) -> Vec<u64> {
        done(timeline::timeline_ids(self)).unwrap()
    }

    /// Prunes as the writer of the last timeline.
    fn expire(&self, all: &[Timeline], retention: Millis, retain_after: u64) -> Result<bool, Error> {
        let own = all.last().unwrap();
        let position = Position {
            timeline: own.id,
            tip: own.tip().unwrap(),
            retain_after,
        };
        done(prune::expire(self, all, own, &position, retention))
    }

    fn delete_at(&self, now: Millis, id: u64, dry_run: bool) -> Result<(), Error> {
        done(delete_timeline(self, &self.timelines(), id, now, dry_run))
    }
}

#[test]
fn pruning_keeps_the_retention_period_and_the_last_command() {
    // The period is counted back from 6. Expected are the first snapshot, state hash and piece that stay.
    for (retention, retain_after, expected) in [
        (5, 7, [2, 1, 1]),
        (3, 7, [2, 3, 3]),
        (2, 7, [4, 5, 5]),
        (2, 2, [4, 5, 3]),
    ] {
        let archive = Archive::default();
        archive.add(1, None, 1..=8, &[2, 4, 6, 8]);
        assert!(
            !archive
                .expire(&archive.timelines(), retention, retain_after)
                .unwrap()
        );
        let left = archive.timelines().remove(0).listing;
        let first = [left.snapshots[0].at, left.checks[0].at, left.pieces[0].to];
        assert_eq!(first.map(|at| at.index), expected, "{retention}, {retain_after}");
    }
}

#[test]
fn ancestors_expire_oldest_first_once_they_are_old_by_both_clocks_and_unneeded() {
    // Timeline 9 descends from 3 and 2. Its retention period begins at 6, and so with its snapshot at 5.
    let left = |change: fn(&mut [Timeline])| {
        let archive = Archive::default();
        archive.add(1, None, 1..=1, &[1]);
        let parent = archive.add(2, None, 1..=2, &[2]);
        let parent = archive.add(3, Some(&parent), 3..=4, &[4]);
        archive.add(4, Some(&parent), 5..=5, &[5]);
        archive.add(9, Some(&parent), 5..=8, &[5, 7, 8]);
        let mut all = archive.timelines();
        assert!(
            !archive.expire(&all, 3, 0).unwrap(),
            "this period needs the parent's snapshot"
        );
        change(&mut all);
        let has_deleted = archive.expire(&all, 1, 0).unwrap();
        assert_eq!(has_deleted, archive.ids().len() < all.len());
        archive.ids()
    };
    fn manifest(timeline: &mut Timeline) -> &mut Manifest {
        timeline.manifest.as_mut().unwrap()
    }
    assert_eq!(left(|all| all[2].listing.modified = 6), [1, 4, 9]);
    assert_eq!(left(|all| all[2].listing.modified = 7), [1, 3, 4, 9]);
    assert_eq!(left(|all| all[1].listing.modified = 7), [1, 2, 3, 4, 9]);
    assert_eq!(left(|all| manifest(&mut all[2]).began = 5), [1, 4, 9]);
    assert_eq!(left(|all| manifest(&mut all[2]).began = 6), [1, 3, 4, 9]);
    assert_eq!(left(|all| all[3].listing.snapshots.clear()), [1, 3, 4, 9]);
    assert_eq!(
        left(|all| manifest(&mut all[2]).parent = Some(Parent::restored(2, 1))),
        [1, 2, 4, 9]
    );
}

#[test]
fn a_snapshot_is_authenticated_if_it_would_displace_anything() {
    for (displaced, has_parent, retention, retain_after) in [
        (None, false, 1, 0),
        (Some("a timeline"), true, 1, 0),
        (Some("a snapshot"), false, 0, 0),
        (Some("a piece"), false, 1, 3),
    ] {
        let mut archive = Archive {
            has_key: true,
            has_modified_snapshots: true,
            ..Archive::default()
        };
        let parent = has_parent.then(|| archive.add(1, None, 1..=1, &[1]));
        archive.add(2, parent.as_ref(), 2..=4, &[2, 3, 4]);
        archive.lose(2, CHECKS);
        let (all, before) = (archive.timelines(), archive.objects.clone());
        assert_eq!(
            archive.expire(&all, retention, retain_after).is_err(),
            displaced.is_some(),
            "{displaced:?}"
        );
        assert_eq!(archive.objects, before);
        archive.has_modified_snapshots = false;
        archive.expire(&all, retention, retain_after).unwrap();
        assert_eq!(archive.objects != before, displaced.is_some(), "{displaced:?}");
    }
}

#[test]
fn a_timeline_is_deleted_on_request_a_minute_after_its_last_write() {
    let archive = Archive::default();
    archive.add(1, None, 1..=1, &[1]);
    archive.add(2, None, 1..=5, &[1]);
    let before = archive.objects.clone();
    assert!(matches!(
        archive.delete_at(60_005, 3, false),
        Err(Error::UnknownTimeline { .. })
    ));
    assert!(matches!(
        archive.delete_at(60_004, 2, false),
        Err(Error::Active(2))
    ));
    archive.delete_at(60_005, 2, true).unwrap();
    assert_eq!(archive.objects, before);
    archive.delete_at(60_005, 2, false).unwrap();
    assert_eq!(archive.ids(), [1]);
}

#[test]
fn a_timeline_is_not_deleted_while_a_child_may_need_it() {
    for (lost, needed) in [
        (&[][..], &[][..]),
        (&[MANIFEST], &[]),
        (&[SNAPSHOTS], &[2]),
        (&[SNAPSHOTS, PIECES], &[]),
        (&[SNAPSHOTS, MANIFEST], &[1, 2]),
        (&[SNAPSHOTS, MANIFEST, PIECES], &[]),
    ] {
        let archive = Archive::default();
        archive.add(1, None, 1..=1, &[1]);
        let parent = archive.add(2, None, 1..=2, &[1]);
        archive.add(3, Some(&parent), 3..=4, &[4]);
        lost.iter().for_each(|name| archive.lose(3, name));
        let is_needed =
            |id: &u64| matches!(archive.delete_at(Millis::MAX, *id, true), Err(Error::NeededBy(3)));
        assert_eq!(
            Vec::from_iter((1..=3).filter(is_needed)),
            needed,
            "the child has lost {lost:?}"
        );
    }
}

#[test]
fn a_reader_with_a_key_accepts_clear_text_only_on_request_and_in_a_timeline_without_a_key() {
    let mut archive = Archive::default();
    archive.add(1, None, 1..=1, &[1]);
    archive.has_key = true;
    archive.add(2, None, 1..=1, &[1]);
    for (timeline, accepts, passes) in [
        (1, true, true),
        (1, false, false),
        (2, true, false),
        (2, false, false),
    ] {
        let path = names::path(timeline, "object");
        done(archive.put(&path, "clear".into())).unwrap();
        let read = done(encryption::read(&archive, timeline, &path, accepts));
        assert_eq!(read.is_ok(), passes, "{timeline}, {accepts}");
    }
}
