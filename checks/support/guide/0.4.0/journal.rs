//! A journal on disk. The state machine has its own file, so the journal may be larger than memory.
//!
//! ```console
//! $ cargo run -p quorate --example journal -- "a line"      # run it again: it continues
//! ```
//!
//! `apply` appends lines without waiting for the disk. From time to time a job on another thread syncs them,
//! and then writes the index of the last synced entry into the file's header. After a crash the log restores
//! the lines that follow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::{error::Error, io, ops::Range, path::Path};

use bytes::Bytes;
use quorate::{Builder, Disk, DiskFile, Index, Job, LogId, NodeId, SnapshotReader, StateMachine};

/// The header has the first sector of its own, since disks write a sector completely or not at all.
const HEADER: u64 = 512;

/// Records, durably, that the file has everything up to the entry `at`, and that its lines end at `end`.
fn write_header(file: &dyn DiskFile, at: LogId, end: u64) -> io::Result<()> {
    let numbers = [at.term.0, at.index.0, end].map(u64::to_le_bytes);
    file.write_at(0, numbers.as_flattened())?;
    file.sync()
}

/// Each command is a line. The answer is the line's offset in the file.
pub struct Journal {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    end: u64,
    applied: LogId,
    durable: Arc<AtomicU64>,
}

impl Journal {
    /// Opens the journal on this disk, or creates one.
    pub fn open(disk: Arc<dyn Disk>) -> io::Result<Journal> {
        let file = disk.open("journal", true)?;
        disk.sync_dir()?;
        if file.len()? < HEADER {
            file.set_len(HEADER)?;
        }
        let mut numbers = [[0; 8]; 3];
        file.read_at(0, numbers.as_flattened_mut())?;
        let [term, index, end] = numbers.map(u64::from_le_bytes);
        Ok(Journal {
            disk,
            file,
            end: end.max(HEADER),
            applied: LogId::new(term, index),
            durable: Arc::new(AtomicU64::new(index)),
        })
    }
}

impl StateMachine for Journal {
    type Output = u64;

    fn apply(&mut self, at: LogId, line: &Bytes) -> u64 {
        let (begin, line) = (self.end, [&line[..], &b"\n"[..]].concat());
        // All members must give equal answers, so a failed disk cannot be an answer. It ends the node.
        self.file
            .write_at(begin, &line)
            .expect("the journal takes a line");
        self.end += line.len() as u64;
        self.applied = at;
        begin
    }

    fn skip(&mut self, at: LogId) {
        self.applied = at;
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn durable(&self) -> Index {
        Index(self.durable.load(SeqCst))
    }

    fn job(&mut self, urgent: bool) -> Option<Job> {
        let (at, end) = (self.applied, self.end);
        let new = at.index.0 - self.durable().0;
        if new == 0 || !(urgent || new >= 10_000) {
            return None;
        }
        let (file, durable) = (self.file.clone(), self.durable.clone());
        Some(Box::new(move || {
            // The lines are synced first: the header must not promise lines that a crash could lose.
            file.sync()?;
            write_header(&*file, at, end)?;
            durable.store(at.index.0, SeqCst);
            Ok(())
        }))
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        Ok(Box::new(Lines(self.file.clone(), HEADER..self.end)))
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        let file = self.disk.open("journal.new", true)?;
        file.set_len(0)?;
        let (mut end, mut piece) = (HEADER, vec![0; 1 << 16]);
        while let read @ 1.. = source.read(&mut piece)? {
            file.write_at(end, &piece[..read])?;
            end += read as u64;
        }
        write_header(&*file, at, end)?;
        self.disk.rename("journal.new", "journal")?;
        *self = Journal::open(self.disk.clone())?;
        Ok(())
    }
}

/// A snapshot of the lines. Later lines come after them, so these can be read while the journal grows.
struct Lines(Arc<dyn DiskFile>, Range<u64>);

impl SnapshotReader for Lines {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        let Lines(file, left) = self;
        let mut chunk = vec![0; max.min((left.end - left.start) as usize)];
        file.read_at(left.start, &mut chunk)?;
        left.start += chunk.len() as u64;
        Ok(chunk.into())
    }
}

/// Adds a line to the journal in `dir`, and returns the whole journal.
pub async fn run(dir: &Path, line: &str) -> Result<String, Box<dyn Error>> {
    let node = Builder::new(NodeId(1), 0x10c5, dir).member(NodeId(1), "127.0.0.1:7001");
    let (node, running) = node.start(Journal::open).await?;
    node.propose(line.to_owned().into()).await?;
    let all = |journal: &Journal| journal.snapshot()?.read_chunk(usize::MAX);
    let lines = node.read(all).await??;
    node.shutdown().await;
    running.await?;
    Ok(String::from_utf8(lines.into())?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let line = std::env::args().nth(1).unwrap_or_else(|| "a line".into());
    print!("{}", run(Path::new("journal.data"), &line).await?);
    Ok(())
}
