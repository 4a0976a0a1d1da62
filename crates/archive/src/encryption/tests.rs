//! When a writer may write clear text.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures_util::FutureExt;

use super::*;
use crate::manifest::MANIFEST;
use crate::tests::{Archive, done};
use crate::{Applied, Cause, Entry, Hash, Limits, LogRead, Millis, Parent, Position, Report, Writer};

/// A leader that applies one command between two rounds, which are a minute apart.
struct Leader<'a> {
    archive: &'a Archive,
    applied: Cell<u64>,
    has_encrypting_peer: Cell<bool>,
    is_upload_stalled: Cell<bool>,
    /// The entry that marks the backup as encrypted.
    marker: Cell<u64>,
    failure: RefCell<Option<Error>>,
}

impl<'a> Leader<'a> {
    fn new(archive: &'a Archive, applied: u64) -> Leader<'a> {
        Leader {
            archive,
            applied: applied.into(),
            has_encrypting_peer: false.into(),
            is_upload_stalled: false.into(),
            marker: u64::MAX.into(),
            failure: None.into(),
        }
    }

    fn writer(&self) -> Writer<'_, Archive, Self> {
        Writer::new(self.archive, self, Limits::new(Millis::MAX))
    }

    /// Runs some rounds. Returns whether they have changed the archive, and the last failure.
    fn run(&self, writer: &mut Writer<'_, Archive, Self>) -> (bool, Option<Error>) {
        let before = self.archive.objects.clone();
        let mut running = pin!(writer.run());
        for _ in 0..4 {
            assert!(running.as_mut().now_or_never().is_none());
        }
        (self.archive.objects != before, self.failure.take())
    }

    fn state(&self) -> Applied {
        let index = self.applied.get();
        Applied {
            index,
            revision: index as i64,
            history: 7,
        }
    }
}

impl Member for Leader<'_> {
    type View = ();

    fn now(&self) -> Millis {
        self.applied.get() * 60_000
    }
    fn random(&self) -> Result<u64, Error> {
        Ok(100 + self.applied.get())
    }
    fn cluster(&self) -> u64 {
        1
    }
    fn restored_from(&self) -> Option<Parent> {
        None
    }
    fn encrypting_peer(&self) -> Option<(String, String)> {
        self.has_encrypting_peer
            .get()
            .then(|| ("n2".into(), "key".into()))
    }
    fn encryption_record_holder(&self) -> Option<String> {
        (self.applied >= self.marker).then(|| "the cluster".into())
    }
    fn position(&self) -> Option<Position> {
        None
    }
    fn applied(&self) -> u64 {
        self.applied.get()
    }
    fn report(&self, report: Report) {
        if let Report::Failed(error) = report {
            self.failure.replace(Some(error));
        }
    }
    async fn pause(&self) {
        self.applied.update(|index| index + 1);
        let mut is_over = false;
        poll_fn(|_| ready_if(std::mem::replace(&mut is_over, true))).await;
    }
    async fn catch_up(&self) -> Result<Applied, Error> {
        if self.applied.get() + 1 == self.marker.get() {
            self.applied.set(self.marker.get());
        }
        Ok(self.state())
    }
    async fn confirm_leadership(&self) -> Result<(), Error> {
        Ok(())
    }
    async fn mark(&self, _: u64) -> Result<u64, Error> {
        self.applied.update(|index| index + 1);
        Ok(self.applied.get())
    }
    async fn read_log(&self, index: u64, _: u64) -> Result<LogRead, Error> {
        Ok(LogRead::Entries(vec![Entry {
            index,
            time: index * 60_000,
            revision: index as i64,
            command: "command".into(),
            ..Entry::default()
        }]))
    }
    async fn view(&self) -> Result<((), Applied), Error> {
        Ok(((), self.state()))
    }
    async fn hash(&self, (): &()) -> Result<Hash, Error> {
        Ok(Hash(0))
    }
    async fn upload(&self, (): (), path: &str) -> Result<(), Error> {
        poll_fn(|_| ready_if(!self.is_upload_stalled.get())).await;
        write(self.archive, path, "state".into()).await
    }
}

fn ready_if(condition: bool) -> Poll<()> {
    if condition { Poll::Ready(()) } else { Poll::Pending }
}

/// Whether a writer has a key, and whether encryption is turned off.
const SETTINGS: [(bool, bool); 4] = [(false, false), (false, true), (true, false), (true, true)];

fn archive((has_key, is_off): (bool, bool)) -> Archive {
    Archive {
        has_key,
        is_off,
        ..Archive::default()
    }
}

#[test]
fn only_a_writer_that_encrypts_starts_while_another_member_does() {
    for settings in SETTINGS {
        let archive = archive(settings);
        let leader = Leader::new(&archive, 1);
        leader.has_encrypting_peer.set(true);
        match leader.run(&mut leader.writer()) {
            (true, None) => assert_eq!(settings, (true, false)),
            (false, Some(Error::PeerEncrypts { .. })) => assert_ne!(settings, (true, false)),
            other => panic!("{settings:?}: {other:?}"),
        }
    }
}

#[test]
fn a_running_writer_pauses_its_pieces_and_its_snapshot_while_another_member_encrypts() {
    let archive = Archive::default();
    let leader = Leader::new(&archive, 1);
    let mut writer = leader.writer();
    leader.is_upload_stalled.set(true);
    assert!(matches!(leader.run(&mut writer), (true, None)));
    leader.has_encrypting_peer.set(true);
    assert!(matches!(leader.run(&mut writer), (false, Some(_))));
    leader.is_upload_stalled.set(false);
    assert!(matches!(leader.run(&mut writer), (false, Some(_))));

    leader.has_encrypting_peer.set(false);
    assert!(matches!(leader.run(&mut writer), (true, None)));
    let all = archive.timelines();
    assert!(all.len() == 1 && all[0].gaps().is_empty() && all[0].snapshots() > 0);

    leader.has_encrypting_peer.set(true);
    let before = archive.objects.clone();
    assert!(matches!(done(writer.finish()), Err(Error::PeerEncrypts { .. })));
    assert_eq!(archive.objects, before);
}

#[test]
fn a_writer_without_keys_stops_beside_an_encrypted_timeline_even_if_its_manifest_is_lost() {
    for (is_off, has_manifest) in [(false, true), (true, true), (false, false)] {
        let encrypted = archive((true, false));
        let earlier = Leader::new(&encrypted, 100);
        earlier.run(&mut earlier.writer());
        if !has_manifest {
            encrypted.lose(encrypted.timelines()[0].id, MANIFEST);
        }
        let archive = archive((false, is_off));
        let leader = Leader::new(&archive, 1);
        let mut writer = leader.writer();
        assert!(matches!(leader.run(&mut writer), (true, None)));
        archive.objects.borrow_mut().extend(encrypted.objects.take());
        // The next audit finds it.
        leader.run(&mut writer);
        for writer in [&mut writer, &mut leader.writer()] {
            let result = leader.run(writer);
            assert!(matches!(result, (false, Some(Error::NoKey(_)))), "{result:?}");
        }
    }
}

#[test]
fn only_a_writer_that_encrypts_starts_in_a_cluster_with_the_marker() {
    for settings in SETTINGS {
        let archive = archive(settings);
        let leader = Leader::new(&archive, 1);
        leader.marker.set(1);
        match leader.run(&mut leader.writer()) {
            (true, None) => assert_eq!(settings, (true, false)),
            (false, Some(Error::WasEncrypted { .. })) => assert_ne!(settings, (true, false)),
            other => panic!("{settings:?}: {other:?}"),
        }
    }
}

#[test]
fn a_writer_that_catches_up_past_the_marker_does_not_archive_it_in_clear_text() {
    let archive = Archive::default();
    let leader = Leader::new(&archive, 1);
    let mut writer = leader.writer();
    assert!(matches!(leader.run(&mut writer), (true, None)));
    let before = archive.objects.clone();
    leader.marker.set(leader.applied() + 1);
    let (_, failure) = leader.run(&mut writer);
    assert!(matches!(failure, Some(Error::WasEncrypted { .. })), "{failure:?}");
    assert_eq!(archive.objects, before);
}

#[test]
fn turning_encryption_off_and_on_again_continues_the_history() {
    let (mut archive, mut applied) = (archive((true, false)), 1);
    for is_off in [false, true, true, false] {
        archive.is_off = is_off;
        let leader = Leader::new(&archive, applied);
        assert!(matches!(leader.run(&mut leader.writer()), (true, None)));
        applied = leader.applied();
    }
    let all = archive.timelines();
    let summary = all
        .iter()
        .map(|it| (it.key(), it.parent().map(Parent::cause), it.gaps().len()));
    let rekeyed = Some(Cause::Rekeyed);
    assert_eq!(
        Vec::from_iter(summary),
        [
            (Some("key"), None, 0),
            (None, rekeyed, 0),
            (Some("key"), rekeyed, 0)
        ]
    );
}
