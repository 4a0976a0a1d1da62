//! What the store assumes of redb, and what it promises to readers on other threads.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use quorate_base::{Disk, StateMachine};
use quorate_kv::*;
use quorate_testkit::disk::MemDisk;
use quorate_testkit::{Call, hooked};

use crate::support::{apply, jobs, put, read, snapshot};

/// The keys take several times the cache.
const KEYS: usize = 120;

fn options() -> Options {
    Options {
        cache_bytes: 64 << 10,
        slack_bytes: 1 << 19,
        ..Options::default()
    }
}

type Hook = Arc<dyn Fn(Call) -> io::Result<()> + Send + Sync>;

/// A flushed store, and a function that runs before each call to its file.
struct Store {
    kv: Kv,
    disk: MemDisk,
    hook: Arc<Mutex<Hook>>,
}

impl Store {
    fn new() -> Store {
        let hook = Arc::new(Mutex::new(Arc::new(|_| Ok(())) as Hook));
        let (disk, current) = (MemDisk::default(), hook.clone());
        let hooked = hooked(disk.clone(), move |name, call| {
            let hook = current.lock().unwrap().clone();
            if name == "store" { hook(call) } else { Ok(()) }
        });
        let kv = Kv::open(hooked, options()).unwrap();
        let mut store = Store { kv, disk, hook };
        store.put(KEYS);
        store.flush();
        store
    }

    fn on_call(&self, hook: impl Fn(Call) -> io::Result<()> + Send + Sync + 'static) {
        *self.hook.lock().unwrap() = Arc::new(hook);
    }

    fn put(&mut self, keys: usize) {
        for key in 0..keys {
            let value = vec![self.kv.revision() as u8; 1500];
            apply(&mut self.kv, &Command::Put(put(format!("{key:04}"), value))).unwrap();
        }
    }

    fn flush(&mut self) {
        jobs(&mut self.kv, true);
    }

    /// Tempts redb into a non-durable commit.
    fn close_an_old_view_during_a_commit(&mut self) {
        let old = Mutex::new(Some(self.kv.read_view()));
        self.put(KEYS);
        self.flush();
        self.on_call(move |call| {
            if matches!(call, Call::Write { end, .. } if end == layout::header().end) {
                old.lock().unwrap().take();
            }
            Ok(())
        });
        self.put(1);
        self.flush();
    }

    /// Flushes while each sync waits until another thread has read the whole store.
    fn flush_beside_readers(&mut self) {
        let (view, hash) = (Arc::new(self.kv.read_view()), self.kv.hash());
        let (flusher, reads) = (thread::current().id(), Arc::new(AtomicUsize::new(0)));
        let counted = reads.clone();
        self.on_call(move |call| {
            assert_eq!(thread::current().id(), flusher, "a reader calls {call:?}");
            if call == Call::Sync {
                let ((sender, receiver), view) = (mpsc::channel(), view.clone());
                thread::spawn(move || sender.send(view.hash()));
                let read = receiver.recv_timeout(Duration::from_secs(60));
                assert_eq!(read.expect("a read ends during a sync"), hash);
                counted.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        self.flush();
        self.on_call(|_| Ok(()));
        assert!(reads.load(Relaxed) >= 2);
        assert_eq!(self.kv.durable(), self.kv.applied().index);
    }
}

#[test]
fn readers_neither_write_nor_wait_for_a_sync() {
    let mut store = Store::new();
    store.close_an_old_view_during_a_commit();
    store.put(KEYS);
    store.flush_beside_readers();
}

#[test]
fn readers_do_not_wait_for_the_syncs_after_a_full_disk() {
    let mut store = Store::new();
    store.put(KEYS);
    store.disk.full_after(Some(1));
    store.flush();
    assert!(store.kv.waits_for_room());
    store.disk.full_after(None);
    store.flush_beside_readers();
}

/// A scrub, and the decision that a commit is durable, rely on this.
#[test]
fn the_file_is_synced_and_unchanged_between_jobs() {
    let mut store = Store::new();
    store.close_an_old_view_during_a_commit();
    let calls = store.disk.calls();
    store.kv.hash().unwrap();
    assert_eq!((store.disk.calls(), store.disk.unsynced()), (calls, 0));
}

/// After a one-phase commit, redb would read torn pages to choose between its two roots, and they would look corrupt.
#[test]
fn every_commit_has_two_phases_even_while_the_file_is_opened_or_closed() {
    const FLAGS: u64 = 9;
    const TWO_PHASE: u8 = 4;
    let mut store = Store::new();
    store.close_an_old_view_during_a_commit();
    let disk = store.disk.after_crash(&mut || false);
    let file = disk.open("store", false).unwrap();
    let checked = hooked(disk, move |_, _| {
        let mut flags = [0];
        file.read_at(layout::header().start + FLAGS, &mut flags)?;
        assert_ne!(flags[0] & TWO_PHASE, 0);
        Ok(())
    });
    for _ in 0..2 {
        let mut kv = Kv::open(checked.clone(), options()).unwrap();
        apply(&mut kv, &Command::Put(put("a", "b"))).unwrap();
        jobs(&mut kv, true);
    }
}

/// The header is overwritten in place, so it still fits when the pages or checksums that it commits do not.
#[test]
fn the_header_waits_for_all_that_a_full_disk_has_deferred() {
    for fitting in 0.. {
        let mut store = Store::new();
        let before = store.kv.hash().unwrap();
        store.put(5);
        let writes = AtomicUsize::new(0);
        store.on_call(move |call| match call {
            Call::Write { end, .. }
                if end != layout::header().end && writes.fetch_add(1, Relaxed) >= fitting =>
            {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        });
        store.flush();
        if !store.kv.waits_for_room() {
            assert!(fitting > 2);
            break;
        }
        let killed = store.disk.after_crash(&mut || true);
        let kv = Kv::open_verified(killed.shared(), options()).unwrap();
        assert_eq!(kv.hash(), Ok(before), "after {fitting} writes");
    }
}

#[test]
fn readers_outlive_a_defragmentation_and_any_number_of_restores() {
    let (mut store, mut source) = (Store::new(), Store::new());
    let mut readers = Vec::new();
    for round in 0..3 {
        let kv = &store.kv;
        readers.push((
            kv.digest().unwrap(),
            kv.hash().unwrap(),
            kv.snapshot().unwrap(),
            snapshot(kv),
        ));
        source.put(KEYS);
        if round == 0 {
            store.kv.defragment();
        } else {
            store
                .kv
                .restore(source.kv.applied(), &mut &snapshot(&source.kv)[..])
                .unwrap();
        }
        store.flush();
    }
    let defragmentation = store.kv.defragment();
    store.flush();
    assert_eq!(
        defragmentation.end(),
        Some(Ok(())),
        "it does not wait for readers"
    );
    for (digest, hash, stream, bytes) in readers {
        assert_eq!(digest().unwrap(), u64::from(hash));
        assert!(read(stream) == bytes);
    }
    assert!(
        store.kv.job(false).is_some(),
        "the old files are closed afterwards"
    );
}

#[test]
fn the_job_of_a_replaced_store_leaves_the_directory_alone() {
    let mut store = Store::new();
    store.put(KEYS);
    store.disk.full_after(Some(1));
    store.flush();
    let retry = (0..2).find_map(|_| store.kv.job(true)).unwrap();
    store.disk.full_after(None);
    store
        .kv
        .restore(store.kv.applied(), &mut &snapshot(&store.kv)[..])
        .unwrap();
    // As a rewrite of the new store would.
    store.disk.open("store.new", true).unwrap();
    store.disk.full_after(Some(1));
    retry().unwrap();
    assert!(store.disk.files().contains_key("store.new"));
}

#[test]
fn a_read_of_a_closed_store_is_not_damage() {
    let Store { mut kv, .. } = Store::new();
    let (digest, mut stream) = (kv.digest().unwrap(), kv.snapshot().unwrap());
    let view = kv.read_view();
    kv.rebuild(kv.applied(), &mut &snapshot(&kv)[..]).unwrap();
    assert_eq!(view.hash().err(), Some(quorate_kv::Error::Closed));
    for error in [digest().unwrap_err(), stream.read_chunk(1 << 20).unwrap_err()] {
        assert!(quorate_base::Damage::of(&error).is_none(), "{error}");
    }
}

#[test]
fn a_panic_in_the_flush_of_an_intact_store_is_not_damage() {
    let mut store = Store::new();
    store.put(1);
    store.on_call(|call| {
        if call == Call::Sync {
            panic!("a bug")
        } else {
            Ok(())
        }
    });
    let error = store.kv.job(true).unwrap()().unwrap_err();
    assert_eq!(error.to_string(), "a flush panicked: a bug");
    store.on_call(|_| Ok(()));
    drop(store.kv);
    Kv::open_verified(store.disk.shared(), options()).unwrap();
}
