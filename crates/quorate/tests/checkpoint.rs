//! Checkpoints: when they are made, on a full disk, and after damage. The conformance suite checks that
//! crashes lose nothing.

use crate::common;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use common::{TempDir, alone, breathe, fate, within};
use quorate::{Checkpointed, Disk, Fatal, Index, LogId, Sessions, StartError, State, StateMachine, start};
use quorate_testkit::disk::MemDisk;

/// Keeps every byte.
#[derive(Default, Debug)]
struct Pile(Vec<u8>, Arc<AtomicUsize>);

impl State for Pile {
    type Output = usize;

    fn apply(&mut self, _at: LogId, command: &Bytes) -> usize {
        self.0.extend_from_slice(command);
        self.0.len()
    }

    fn save(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = saved.to_vec();
        Ok(())
    }

    /// Publishes the length for other threads.
    fn batch_applied(&mut self) {
        self.1.store(self.0.len(), Ordering::SeqCst);
    }
}

fn open(disk: &MemDisk) -> Checkpointed<Pile> {
    Checkpointed::open(Arc::new(disk.clone()), Pile::default())
        .unwrap()
        .every(1000)
}

/// Applies `count` commands of 100 bytes.
fn apply(machine: &mut Checkpointed<Pile>, count: u64) {
    for _ in 0..count {
        let at = LogId::new(1, machine.applied().index.0 + 1);
        machine.apply(at, &Bytes::from_static(&[7; 100]));
    }
}

/// Runs the machine's job. Returns whether there was one.
fn run_job(machine: &mut Checkpointed<Pile>, urgent: bool) -> bool {
    machine.job(urgent).map(|job| job().unwrap()).is_some()
}

#[test]
fn a_state_is_published_when_it_was_loaded() {
    let disk = MemDisk::default();
    let mut machine = open(&disk);
    apply(&mut machine, 3);
    assert!(run_job(&mut machine, true));
    let published = Arc::default();
    let pile = Pile(Vec::new(), Arc::clone(&published));
    Checkpointed::open(Arc::new(disk), pile).unwrap();
    assert_eq!(published.load(Ordering::SeqCst), 300);
}

#[test]
fn checkpoints_follow_the_size_of_the_state() {
    let mut machine = open(&MemDisk::default());
    assert!(!run_job(&mut machine, true), "there is nothing to save");
    apply(&mut machine, 3);
    assert!(!run_job(&mut machine, false), "not yet");
    assert!(run_job(&mut machine, true), "unless it is urgent");
    assert_eq!(machine.durable(), Index(3));
    assert!(!run_job(&mut machine, true), "and only once");
    apply(&mut machine, 20);
    let job = machine.job(false).expect("more than 1000 bytes were applied");
    apply(&mut machine, 1);
    assert_eq!(machine.durable(), Index(3), "while it runs nothing is promised");
    job().unwrap();
    assert_eq!(machine.durable(), Index(23), "what came later is not in it");
    // The state has 2300 bytes now, so the next checkpoint waits for as many bytes of commands.
    apply(&mut machine, 10);
    assert!(!run_job(&mut machine, false));
    apply(&mut machine, 10);
    assert!(run_job(&mut machine, false));
}

#[test]
fn a_checkpoint_on_a_full_disk_is_tried_again_later() {
    let disk = MemDisk::default();
    let mut machine = open(&disk);
    apply(&mut machine, 10);
    assert!(run_job(&mut machine, true));
    disk.full_after(Some(0));
    apply(&mut machine, 10);
    assert!(run_job(&mut machine, true), "it is tried, and ends well");
    assert_eq!(machine.durable(), Index(10), "but nothing more is durable");
    assert_eq!(disk.list().unwrap(), ["checkpoint"], "what it wrote is gone");
    apply(&mut machine, 1);
    assert!(
        !run_job(&mut machine, true),
        "however urgent, it is not tried at every turn"
    );
    disk.full_after(None);
    apply(&mut machine, 20);
    assert!(run_job(&mut machine, false), "later it is, and there is room");
    assert_eq!(machine.durable(), Index(41));
    apply(&mut machine, 1);
    assert!(run_job(&mut machine, true), "and all is as before");
    assert_eq!(open(&disk).applied(), LogId::new(1, 42));
    assert_eq!(open(&disk).state().0.len(), 4200);
}

#[test]
fn the_error_for_a_damaged_checkpoint_says_what_to_do() {
    let disk = MemDisk::default();
    let mut machine = open(&disk);
    apply(&mut machine, 10);
    assert!(run_job(&mut machine, true));
    disk.open("checkpoint", false)
        .unwrap()
        .write_at(500, b"rot")
        .unwrap();
    let error = Checkpointed::open(Arc::new(disk), Pile::default()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    let text = error.to_string();
    assert!(
        text.contains("checksum") && text.contains("add it again with an empty data directory"),
        "{text}"
    );
}

/// A text, to which every command is appended.
#[derive(Default)]
struct Text(String);

impl State for Text {
    type Output = Bytes;

    fn apply(&mut self, _at: LogId, command: &Bytes) -> Bytes {
        self.0 += str::from_utf8(command).expect("a text");
        self.0.clone().into()
    }

    fn save(&self) -> Vec<u8> {
        self.0.clone().into()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = String::from_utf8(saved.to_vec()).map_err(io::Error::other)?;
        Ok(())
    }
}

fn text(text: &str) -> Text {
    Text(text.to_owned())
}

/// Starts a program with this initial state, proposes `!`, and kills it. Returns the answer.
fn exclaim<S: State>(dir: &TempDir, initial: impl Fn() -> S) -> Result<S::Output, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(within(async {
        loop {
            match start(alone(dir.path()), |disk| Checkpointed::open(disk, initial())).await {
                // The threads of the program before release the directory a moment later.
                Err(StartError::Locked { .. }) => breathe().await,
                Err(refused) => return Err(refused),
                Ok((node, _running)) => return Ok(node.propose("!".into()).await.unwrap()),
            }
        }
    }))
}

#[test]
fn a_program_with_another_initial_state_goes_on_with_the_first_one() {
    let dir = TempDir::new();
    assert_eq!(exclaim(&dir, || text("old")).unwrap(), "old!");
    assert_eq!(exclaim(&dir, || text("new")).unwrap(), "old!!");
}

#[test]
fn a_program_that_cannot_read_the_first_state_is_refused() {
    let dir = TempDir::new();
    assert_eq!(exclaim(&dir, || text("old")).unwrap(), "old!");
    let refused = exclaim(&dir, || Sessions::new(text("old"))).unwrap_err();
    assert!(matches!(refused, StartError::Machine(_)), "{refused}");
    for part in ["`checkpoint`", "another version saved"] {
        assert!(refused.to_string().contains(part), "{refused}");
    }
    assert_eq!(exclaim(&dir, || text("old")).unwrap(), "old!!");
}

/// The first release made no checkpoint at the first start.
#[test]
fn a_log_without_a_checkpoint_is_applied_to_the_initial_state() {
    let dir = TempDir::new();
    assert_eq!(exclaim(&dir, || text("old")).unwrap(), "old!");
    let file = dir.path().join("checkpoint");
    let _ = std::fs::remove_file(&file);
    for expected in ["old!!", "old!!!"] {
        assert_eq!(exclaim(&dir, || text("old")).unwrap(), expected);
        assert!(!file.exists(), "a wrong program would fix a wrong state");
    }
}

#[tokio::test]
async fn the_error_for_a_panic_names_the_entry_and_says_what_to_do() {
    let dir = TempDir::new();
    let open = |disk| Checkpointed::open(disk, Text::default());
    let (node, running) = start(alone(dir.path()), open).await.unwrap();
    within(node.propose(Bytes::from_static(&[0xff])))
        .await
        .unwrap_err();
    let Fatal::Panic(why) = fate(running).await else {
        panic!("another end");
    };
    assert!(why.starts_with("applying entry 2: a text"), "{why}");
    assert!(why.ends_with("fix `apply`, then restart"), "{why}");
}
