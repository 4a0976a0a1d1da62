//! The test's side of a host: starts and kills its process, and makes blocking calls to it from any thread.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_testkit::Judge;
use rustix::process::{Pid, Signal, kill_process};

use super::host::{REPLY, Reply, Request, Settings};
use super::{HANG, SETTINGS, TEST};

/// The calls that wait for a reply. `None` once the process's output has ended.
type Calls = Arc<Mutex<Option<HashMap<u64, mpsc::Sender<Reply>>>>>;

pub struct Process {
    pub settings: Settings,
    child: Mutex<Option<(Child, Calls)>>,
    next_call: AtomicU64,
    /// It gets the log. The test notices exits by itself.
    judge: Mutex<Judge>,
}

impl Process {
    pub fn new(settings: Settings) -> Process {
        Process {
            judge: Mutex::new(Judge::new(&format!("host {}", settings.id))),
            settings,
            child: Mutex::default(),
            next_call: AtomicU64::default(),
        }
    }

    fn child(&self) -> MutexGuard<'_, Option<(Child, Calls)>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this on the test's own thread: Linux kills the process when that thread ends.
    pub fn start(&self) {
        let mut slot = self.child();
        assert!(slot.is_none(), "the host already runs");
        let log = self.settings.dir.with_extension("log");
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", TEST, "--nocapture"])
            .env(SETTINGS, serde_json::to_string(&self.settings).unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(self.judge.lock().unwrap().follow(&log).unwrap())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let calls: Calls = Arc::new(Mutex::new(Some(HashMap::new())));
        *slot = Some((child, calls.clone()));
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // A kill can truncate the last line.
                let reply = line.split_once(REPLY).map(|(_, text)| serde_json::from_str(text));
                if let Some(Ok((number, reply))) = reply {
                    let caller = calls
                        .lock()
                        .unwrap()
                        .as_mut()
                        .and_then(|calls| calls.remove(&number));
                    drop(caller.map(|caller| caller.send(reply)));
                }
            }
            calls.lock().unwrap().take();
        });
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child().as_ref().unwrap().0), signal).unwrap();
    }

    pub fn has_exited(&self) -> bool {
        let has_exited = |(child, _): &mut (Child, Calls)| child.try_wait().unwrap().is_some();
        self.child().as_mut().is_some_and(has_exited)
    }

    /// Returns [`Reply::Unknown`] if the process ends before it replies.
    pub fn call(&self, request: &Request) -> Reply {
        let (number, (sender, receiver)) = (self.next_call.fetch_add(1, Relaxed), mpsc::channel());
        {
            let mut slot = self.child();
            let Some((child, calls)) = slot.as_mut() else {
                return Reply::NotDone;
            };
            match calls.lock().unwrap().as_mut() {
                Some(calls) => calls.insert(number, sender),
                None => return Reply::NotDone,
            };
            // Each thread has one short call at a time, so this never fills the pipe of a stopped process.
            let line = serde_json::to_string(&(number, request)).unwrap() + "\n";
            // If the process has ended, the reading thread ends the call.
            let _ = child.stdin.as_mut().unwrap().write_all(line.as_bytes());
        }
        let id = self.settings.id;
        match receiver.recv_timeout(HANG) {
            Ok(Reply::Unexpected(error)) => panic!("host {id} rejected {request:?}: {error}"),
            Ok(reply) => reply,
            Err(RecvTimeoutError::Disconnected) => Reply::Unknown,
            Err(RecvTimeoutError::Timeout) => panic!("host {id} does not answer {request:?}"),
        }
    }

    /// The names in its data directory.
    pub fn files(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.settings.dir).unwrap().flatten();
        entries
            .map(|entry| entry.file_name().into_string().unwrap())
            .collect()
    }
}

/// Sends SIGKILL to the running ones among these hosts, all at once. Returns whether that is what ended them.
pub fn kill<'a>(hosts: impl IntoIterator<Item = &'a Process>) -> bool {
    let mut children: Vec<_> = hosts.into_iter().filter_map(|host| host.child().take()).collect();
    children.iter_mut().for_each(|(child, _)| drop(child.kill()));
    let signals: Vec<_> = children
        .iter_mut()
        .map(|(child, _)| child.wait().ok()?.signal())
        .collect();
    signals
        .iter()
        .all(|signal| *signal == Some(Signal::KILL.as_raw()))
}

impl Drop for Process {
    fn drop(&mut self) {
        kill([&*self]);
    }
}
