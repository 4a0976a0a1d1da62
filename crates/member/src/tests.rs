//! A simulated machine for unit tests. Its clock advances only while all tasks wait, and they run in a fixed order. So a
//! test can assert when something happens, and that it does not happen. `member-sim` explores other orders and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::select;
use futures_util::task::AtomicWaker;
use quorate::{Accepted, Connecting, Stream, Transport};
use quorate_env::fs::{Directory, FileSystem, Lock, Metadata};
use quorate_env::simulation::{self, Process, Task};
use quorate_testkit::Random;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

const BUFFER_BYTES: usize = 16 << 10;

/// Runs a test, which fails after five simulated minutes.
pub(crate) fn simulate(test: impl AsyncFnOnce(Arc<Machine>)) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let _entered = runtime.enter();
    let machine = Arc::new(Machine {
        files: Mutex::default(),
        network: Arc::default(),
        tasks: Mutex::default(),
        ready: Arc::default(),
        random: Mutex::new(Random(1)),
        started: Instant::now(),
    });
    let mut test = Box::pin(timeout(Duration::from_secs(300), test(machine.clone())));
    let run = std::future::poll_fn(|context| {
        machine.run_tasks(context);
        test.as_mut().poll(context)
    });
    simulation::enter(machine.clone(), || runtime.block_on(run)).expect("the test ends");
}

pub(crate) struct Machine {
    /// Empty files that members find by their paths. The log and the store are on a disk of their own.
    pub files: Mutex<BTreeSet<PathBuf>>,
    pub network: Arc<Network>,
    tasks: Mutex<Vec<Option<(Task, Waker)>>>,
    ready: Arc<ReadyTasks>,
    random: Mutex<Random>,
    started: Instant,
}

#[derive(Default)]
struct ReadyTasks {
    ids: Mutex<BTreeSet<usize>>,
    scheduler: AtomicWaker,
}

struct TaskWaker(Arc<ReadyTasks>, usize);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.ids.lock().unwrap().insert(self.1);
        self.0.scheduler.wake();
    }
}

impl Machine {
    /// Polls the ready tasks by age, because tokio wakes the receivers of a `watch` channel in random order.
    fn run_tasks(&self, context: &Context<'_>) {
        self.ready.scheduler.register(context.waker());
        let ready = std::mem::take(&mut *self.ready.ids.lock().unwrap());
        for id in ready {
            let slot = self.tasks.lock().unwrap()[id].take();
            if let Some((mut task, waker)) = slot
                && task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
            {
                self.tasks.lock().unwrap()[id] = Some((task, waker));
            }
        }
    }
}

impl Process for Machine {
    fn schedule(&self, task: Task) -> Box<dyn Send> {
        let (mut tasks, (owner, dropped)) = (self.tasks.lock().unwrap(), oneshot::channel::<()>());
        let waker = Waker::from(Arc::new(TaskWaker(self.ready.clone(), tasks.len())));
        waker.wake_by_ref();
        tasks.push(Some((
            Box::pin(async { drop(select(dropped, task).await) }),
            waker,
        )));
        Box::new(owner)
    }
    fn latency(&self) -> Duration {
        Duration::ZERO
    }
    fn random(&self) -> u64 {
        self.random.lock().unwrap().word()
    }
    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000) + self.started.elapsed()
    }
    fn file_system(&self) -> &dyn FileSystem {
        self
    }
}

impl FileSystem for Machine {
    fn read(&self, path: &Path, _: u64) -> io::Result<Vec<u8>> {
        self.files.lock().unwrap().get(path).ok_or(ErrorKind::NotFound)?;
        Ok(Vec::new())
    }
    fn metadata(&self, path: &Path, _: bool) -> io::Result<Metadata> {
        self.read(path, 0).map(|_| Metadata::default())
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.files.lock().unwrap().take(path).ok_or(ErrorKind::NotFound)?;
        Ok(())
    }
    fn free_space(&self, _: &Path) -> io::Result<u64> {
        Ok(1 << 40)
    }
    fn open_dir(&self, _: &Path) -> io::Result<Box<dyn Directory>> {
        Err(ErrorKind::Unsupported.into())
    }
    fn list(&self, _: &Path) -> io::Result<Vec<OsString>> {
        Err(ErrorKind::Unsupported.into())
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    fn lock(&self, _: &Path) -> io::Result<Lock> {
        Err(ErrorKind::Unsupported.into())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    listeners: Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>,
    lost: Mutex<Option<Bytes>>,
}

impl Network {
    pub fn listen(self: &Arc<Self>, address: &str) -> Arc<dyn Transport> {
        let (listener, incoming) = mpsc::unbounded_channel();
        self.listeners
            .lock()
            .unwrap()
            .insert(address.to_owned(), listener);
        Arc::new(Port(self.clone(), incoming.into()))
    }

    /// From now on, a connection breaks instead of delivering these bytes.
    pub fn lose(&self, bytes: Option<Bytes>) {
        *self.lost.lock().unwrap() = bytes;
    }

    async fn forward(&self, mut from: impl AsyncReadExt + Unpin, mut to: impl AsyncWriteExt + Unpin) {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let (bytes, lost) = (&buffer[..len], self.lost.lock().unwrap().clone());
            let is_lost = lost.is_some_and(|lost| bytes.windows(lost.len()).any(|it| it == lost));
            if is_lost || to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }
}

#[derive(Debug)]
struct Port(
    Arc<Network>,
    tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>,
);

impl Transport for Port {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        let network = self.0.clone();
        Box::pin(async move {
            let ((ours, near), (far, theirs)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
            let listener = network.listeners.lock().unwrap().get(address).cloned();
            if listener.is_none_or(|listener| listener.send(theirs).is_err()) {
                return Err(ErrorKind::ConnectionRefused.into());
            }
            let (near, far) = (split(near), split(far));
            quorate_env::spawn(async move {
                quorate_env::select! {
                    () = network.forward(near.0, far.1) => {}
                    () = network.forward(far.0, near.1) => {}
                }
            });
            Ok(Box::new(ours) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async {
            let stream = Box::new(self.1.lock().await.recv().await.ok_or(ErrorKind::AddrInUse)?);
            let from = "memory".to_owned();
            Ok(Accepted { stream, from })
        })
    }
}
