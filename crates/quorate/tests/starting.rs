//! A start does not block the caller's runtime.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Waker};
use std::thread::{self, ThreadId};

use quorate::tls::TlsOptions;
use quorate::{Builder, Disk, DiskFile};
use quorate_conformance::MemDisk;
use quorate_testkit::hooked;

use crate::common::{Sum, TempDir, add, alone, stop, within};

/// The thread and the file of each call.
#[derive(Clone, Debug, Default)]
struct Calls(Arc<Mutex<Vec<(ThreadId, String)>>>);

impl Calls {
    fn note(&self, name: &str) {
        let call = (thread::current().id(), name.to_owned());
        self.0.lock().unwrap().push(call);
    }

    /// Takes the calls so far, and returns the files of those that this thread has made.
    fn take_own(&self) -> Vec<String> {
        let calls = std::mem::take(&mut *self.0.lock().unwrap());
        assert!(calls.iter().any(|(_, name)| name.starts_with("wal-")));
        let own = calls.into_iter().filter(|(id, _)| *id == thread::current().id());
        own.map(|(_, name)| name).collect()
    }
}

/// Records the calls to a directory and the changes to its files.
#[derive(Debug)]
struct Watched(Arc<dyn Disk>, Calls);

impl Watched {
    fn over(disk: MemDisk, calls: &Calls) -> Arc<dyn Disk> {
        let noted = calls.clone();
        let disk = hooked(disk, move |name, _| {
            noted.note(name);
            Ok(())
        });
        Arc::new(Watched(disk, calls.clone()))
    }
}

impl Disk for Watched {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(name, create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.1.note(".");
        self.0.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.1.note(from);
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.1.note(name);
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

#[tokio::test]
async fn only_the_state_machine_is_opened_on_the_callers_thread() {
    let (dir, calls) = (TempDir::new(), Calls::default());
    let disk = Watched::over(MemDisk::new(), &calls);
    for sum in 1..=2 {
        let builder = Builder::from(alone(dir.path())).disk(disk.clone());
        let node = within(builder.start(Sum::open)).await.unwrap();
        assert_eq!(within(node.0.propose(add(1))).await, Ok(sum));
        stop(node).await;
        assert_eq!(calls.take_own(), ["sum"]);
    }
}

#[tokio::test]
async fn a_start_in_the_background_opens_nothing_on_the_callers_thread() {
    let (dir, calls) = (TempDir::new(), Calls::default());
    let disk = Watched::over(MemDisk::new(), &calls);
    for sum in 1..=2 {
        let builder = Builder::from(alone(dir.path())).disk(disk.clone());
        let node = within(builder.start_in_background(Sum::open)).await.unwrap();
        assert_eq!(within(node.0.propose(add(1))).await, Ok(sum));
        stop(node).await;
        assert_eq!(calls.take_own(), [""; 0]);
    }
}

/// While the blocking pool is occupied, a start neither creates its directory nor misses its certificates.
#[test]
fn the_directory_and_the_certificates_are_opened_on_the_blocking_pool() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.max_blocking_threads(1).enable_all().build().unwrap();
    let _entered = runtime.enter();
    let parent = TempDir::new();
    let (dir, absent) = (parent.path().join("data"), parent.path().join("absent"));
    let (release, hold) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || hold.recv());

    let tls = TlsOptions::mutual(&absent, &absent, &absent);
    let mut secure = Box::pin(Builder::from(alone(&dir)).tls(tls).start(Sum::open));
    let mut plain = Box::pin(Builder::from(alone(&dir)).start(Sum::open));
    let context = &mut Context::from_waker(Waker::noop());
    assert!(secure.as_mut().poll(context).is_pending());
    assert!(plain.as_mut().poll(context).is_pending());
    assert!(!dir.exists());

    drop(release);
    runtime.block_on(async {
        assert!(within(secure).await.is_err());
        stop(within(plain).await.unwrap()).await;
    });
}
