//! What the files in `shipped.rs` import from the rest of their crates, and from tokio's runtime.
#![allow(dead_code, reason = "some only have to compile")]

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::oneshot;

pub(crate) use crate::env::thread;

pub struct DirLock;
pub struct Envelope;
pub struct Event;
pub struct Placement;
pub struct RepairEvent;
pub struct Space;

pub enum Fatal {
    Panic(String),
}

#[derive(Debug)]
pub enum Error {
    Internal(String),
}

pub fn is_simulated() -> bool {
    false
}

pub fn lower_thread_priority() {}

/// Like tokio's current-thread runtime, it runs its tasks only while a thread is in `block_on`.
#[derive(Debug, Default)]
pub struct Runtime(Handle);

#[derive(Clone, Default)]
pub struct Handle(Arc<Mutex<Tasks>>);

#[derive(Default)]
struct Tasks {
    ready: Vec<Box<dyn FnOnce() + Send>>,
    driver: Option<Waker>,
    is_shut_down: bool,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}

impl Handle {
    pub fn current() -> Handle {
        unreachable!("only a simulation asks")
    }

    pub fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        self.0.lock().unwrap().ready.push(Box::new(task));
        let driver = self.0.lock().unwrap().driver.take();
        driver.into_iter().for_each(Waker::wake);
    }

    pub fn is_shut_down(&self) -> bool {
        self.0.lock().unwrap().is_shut_down
    }
}

impl Runtime {
    pub fn handle(&self) -> &Handle {
        &self.0
    }

    /// Polls `future` only when it was woken, so that a task does not make up for a lost wake-up.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut future = std::pin::pin!(crate::host::wakers::when_woken(future));
        block_on(std::future::poll_fn(|context| {
            let result = future.as_mut().poll(context);
            if result.is_pending() {
                let mut tasks = self.0.0.lock().unwrap();
                tasks.driver = Some(context.waker().clone());
                let ready = std::mem::take(&mut tasks.ready);
                drop(tasks);
                ready.into_iter().for_each(|task| task());
            }
            result
        }))
    }

    pub fn shutdown_background(self) {
        scheduled::point();
        self.0.0.lock().unwrap().is_shut_down = true;
    }
}

/// Runs a future on this thread. Waking it is a scheduling point.
pub fn block_on<F: Future>(future: F) -> F::Output {
    #[derive(Default)]
    struct Signal(scheduled::sync::Mutex<bool>, scheduled::sync::Condvar);

    impl std::task::Wake for Signal {
        fn wake(self: Arc<Self>) {
            *self.0.lock().unwrap() = true;
            self.1.notify_one();
        }
    }

    let (mut future, signal) = (std::pin::pin!(future), Arc::new(Signal::default()));
    let waker = Waker::from(signal.clone());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        *signal
            .1
            .wait_while(signal.0.lock().unwrap(), |is_woken| !*is_woken)
            .unwrap() = false;
    }
}

pub struct Builder;

impl Builder {
    pub fn new_current_thread() -> Builder {
        Builder
    }

    pub fn enable_all(self) -> Builder {
        self
    }

    pub fn thread_name(self, _: &str) -> Builder {
        self
    }

    pub fn thread_keep_alive(self, _: Duration) -> Builder {
        self
    }

    pub fn on_thread_start(self, _: fn()) -> Builder {
        self
    }

    pub fn build(self) -> io::Result<Runtime> {
        Ok(Runtime::default())
    }
}

pub struct JoinHandle<T>(oneshot::Receiver<T>);

/// A panic ends the check, so no task fails.
pub struct JoinError(std::convert::Infallible);

impl JoinError {
    pub fn is_panic(&self) -> bool {
        match self.0 {}
    }

    pub fn into_panic(self) -> Box<dyn std::any::Any + Send> {
        match self.0 {}
    }
}

impl std::fmt::Display for JoinError {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {}
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|result| Ok(result.unwrap()))
    }
}

pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let (sender, receiver) = oneshot::channel();
    scheduled::thread::spawn(move || drop(sender.send(work())));
    JoinHandle(receiver)
}

pub fn spawn_blocking_on<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    _: &Handle,
) -> JoinHandle<T> {
    spawn_blocking(work)
}
