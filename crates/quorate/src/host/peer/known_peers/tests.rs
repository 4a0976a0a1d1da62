//! Which peers are accepted, on a real directory and on disks that fail, fill up or hang.

use std::sync::{Condvar, mpsc};

use quorate_dir::DirDisk;
use quorate_node::handshake::NodeInfo;
use quorate_testkit::{Call, hooked};

use super::*;
use crate::testing::TempDir;

fn hello(boot: u64) -> Hello {
    Hello {
        features: 2,
        cluster: 9,
        from: NodeId(1),
        to: NodeId(2),
        boot,
        lane: 0,
        info: NodeInfo {
            nonces: (1..=boot).collect(),
            ..NodeInfo::default()
        },
    }
}

fn file_in(dir: &TempDir) -> KnownPeersFile {
    let disk = DirDisk::open(dir.path()).unwrap();
    let peers = KnownPeers::load(&disk, 9, NodeId(2)).unwrap();
    let reports: Reports = Arc::new(|_| panic!("this disk does not fail"));
    KnownPeersFile::new(peers, Arc::new(disk), None, reports)
}

#[tokio::test]
async fn accepted_peers_are_known_after_a_restart() {
    let dir = TempDir::new();
    file_in(&dir).admit(NodeId(1), &hello(3)).await.unwrap();
    let again = file_in(&dir);
    assert!(again.admit(NodeId(1), &hello(2)).await.is_err());
    again.admit(NodeId(1), &hello(3)).await.unwrap();
    again.note(NodeId(1), Term(5), Index(7));
    again.close().await;
    let known = *file_in(&dir).state().peers.known(NodeId(1)).unwrap();
    assert_eq!((known.boot, known.term, known.matched), (3, Term(5), Index(7)));
}

/// The faults of a disk.
#[derive(Debug, Default)]
struct Faults {
    /// Which call fails, if one does, and how.
    fails: Mutex<Option<(Call, io::ErrorKind)>>,
    /// Syncs do not come back while this is set.
    stalled: Mutex<bool>,
    released: Condvar,
    /// One for every sync that was begun.
    syncs: tokio::sync::Notify,
}

impl Faults {
    fn set(&self, fails: Option<(Call, io::ErrorKind)>) {
        *self.fails.lock().unwrap() = fails;
    }

    fn check(&self, call: Call) -> io::Result<()> {
        if call == Call::Sync {
            self.syncs.notify_one();
            let stalled = self.stalled.lock().unwrap();
            drop(self.released.wait_while(stalled, |stalled| *stalled).unwrap());
        }
        match *self.fails.lock().unwrap() {
            Some((bad, error)) if bad == call => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn stall(&self, stalled: bool) {
        *self.stalled.lock().unwrap() = stalled;
        self.released.notify_all();
    }
}

/// The file on such a disk, and why the node has to end.
fn bad(
    dir: &TempDir,
    call: Call,
    error: io::ErrorKind,
) -> (KnownPeersFile, Arc<Faults>, mpsc::Receiver<Fatal>) {
    let faults = Arc::new(Faults::default());
    faults.set(Some((call, error)));
    let disk = DirDisk::open(dir.path()).unwrap();
    let disk = hooked(disk, {
        let faults = faults.clone();
        move |_, call| faults.check(call)
    });
    let (sender, reported) = mpsc::channel();
    let reports: Reports = Arc::new(move |report| match report {
        Report::Failed(fatal) => sender.send(fatal).unwrap(),
        _ => panic!("nothing else is said"),
    });
    let file = KnownPeersFile::new(KnownPeers::new(9, NodeId(2)), disk, None, reports);
    (file, faults, reported)
}

#[tokio::test]
async fn peers_are_accepted_on_a_full_disk() {
    let dir = TempDir::new();
    let (bad, faults, reported) = bad(&dir, Call::Create, io::ErrorKind::StorageFull);
    bad.admit(NodeId(1), &hello(3)).await.unwrap();
    assert!(
        bad.admit(NodeId(1), &hello(2)).await.is_err(),
        "it is known all the same"
    );
    assert!(!dir.path().join("peers").exists());
    faults.set(None);
    bad.admit(NodeId(1), &hello(3)).await.unwrap();
    let good = file_in(&dir);
    assert!(good.admit(NodeId(1), &hello(2)).await.is_err(), "now it is saved");
    assert!(reported.try_recv().is_err());
}

/// No peer is accepted that could not be recorded. Nor is the save tried again: a sync that succeeds after
/// one that failed says nothing.
#[tokio::test]
async fn a_failed_save_refuses_the_peer_and_ends_the_node() {
    for call in [Call::Create, Call::Sync, Call::SyncDir] {
        let dir = TempDir::new();
        let (bad, faults, reported) = bad(&dir, call, io::ErrorKind::Other);
        assert_eq!(bad.admit(NodeId(1), &hello(3)).await, Err(Refusal::NotRecorded));
        assert!(matches!(reported.try_recv(), Ok(Fatal::Peers(_))), "{call:?}");
        faults.set(None);
        let before = std::fs::read(dir.path().join("peers")).ok();
        for boot in [3, 4] {
            let again = bad.admit(NodeId(1), &hello(boot)).await;
            assert_eq!(again, Err(Refusal::NotRecorded), "{call:?}");
        }
        bad.close().await;
        assert_eq!(std::fs::read(dir.path().join("peers")).ok(), before);
        assert!(reported.try_recv().is_err(), "once is enough");
    }
}

/// No greeting waits for such a save, but its failure ends the node all the same.
#[tokio::test]
async fn a_failed_regular_save_ends_the_node() {
    let dir = TempDir::new();
    let (bad, faults, reported) = bad(&dir, Call::Sync, io::ErrorKind::Other);
    faults.set(None);
    bad.admit(NodeId(1), &hello(3)).await.unwrap();
    faults.set(Some((Call::Sync, io::ErrorKind::Other)));
    bad.note(NodeId(1), Term(5), Index(7));
    Arc::new(bad).save_regularly().await;
    assert!(matches!(reported.try_recv(), Ok(Fatal::Peers(_))));
}

#[tokio::test]
async fn nothing_is_written_after_closing() {
    let dir = TempDir::new();
    let file = file_in(&dir);
    file.close().await;
    assert_eq!(file.admit(NodeId(1), &hello(1)).await, Err(Refusal::NotRecorded));
    assert!(!dir.path().join("peers").exists());
}

/// A greeting runs out of time while the disk does not answer. Its save is still under way.
async fn cut_off(file: &Arc<KnownPeersFile>, faults: &Faults) {
    faults.set(None);
    faults.stall(true);
    let greeting = tokio::spawn({
        let file = file.clone();
        async move { file.admit(NodeId(1), &hello(3)).await }
    });
    faults.syncs.notified().await;
    greeting.abort();
    assert!(greeting.await.unwrap_err().is_cancelled());
    let free = file.saving.try_lock().is_ok();
    if free {
        // Otherwise the runtime would wait for its thread for ever.
        faults.stall(false);
    }
    assert!(!free, "the disk is still at it, and nobody else may begin");
}

#[tokio::test]
async fn an_abandoned_save_still_excludes_other_saves() {
    let dir = TempDir::new();
    let (bad, faults, reported) = bad(&dir, Call::Sync, io::ErrorKind::Other);
    let bad = Arc::new(bad);
    cut_off(&bad, &faults).await;
    let again = tokio::spawn({
        let bad = bad.clone();
        async move { bad.admit(NodeId(1), &hello(3)).await }
    });
    faults.stall(false);
    assert_eq!(again.await.unwrap(), Ok(()));
    bad.close().await;
    assert!(reported.try_recv().is_err(), "a slow disk is no broken one");
    let known = *file_in(&dir).state().peers.known(NodeId(1)).unwrap();
    assert_eq!(known.boot, 3);
}

#[tokio::test]
async fn an_abandoned_save_still_ends_the_node_if_it_fails() {
    let dir = TempDir::new();
    let (bad, faults, reported) = bad(&dir, Call::Sync, io::ErrorKind::Other);
    let bad = Arc::new(bad);
    cut_off(&bad, &faults).await;
    faults.set(Some((Call::Sync, io::ErrorKind::Other)));
    faults.stall(false);
    // Until that one is done.
    drop(bad.saving.lock().await);
    assert!(matches!(reported.try_recv(), Ok(Fatal::Peers(_))));
    faults.set(None);
    let again = bad.admit(NodeId(1), &hello(3)).await;
    assert_eq!(again, Err(Refusal::NotRecorded), "nor is it tried again");
    bad.close().await;
    assert!(!dir.path().join("peers").exists());
}

/// When a node has ended, others may use its directory. Nobody may be writing there any more.
#[tokio::test]
async fn closing_waits_for_an_abandoned_save() {
    let dir = TempDir::new();
    let (bad, faults, _told) = bad(&dir, Call::Sync, io::ErrorKind::Other);
    let bad = Arc::new(bad);
    cut_off(&bad, &faults).await;
    let closing = tokio::spawn({
        let bad = bad.clone();
        async move { bad.close().await }
    });
    faults.stall(false);
    closing.await.unwrap();
    let (saved, version) = {
        let state = bad.state();
        (state.saved, state.version)
    };
    assert_eq!(saved, version);
    assert!(!dir.path().join("peers.new").exists());
}
