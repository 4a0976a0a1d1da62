//! A state machine with its own file, which can be given one of the usual bugs. It sums its commands.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate::{Disk, DiskFile, Index, Job, LogId, SnapshotReader, StateMachine, Term};
use quorate_test_cluster::TestCluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    None,
    /// Correct: nothing is ever durable, so the log keeps everything.
    Volatile,
    /// Correct: `restore` destroys the old state first.
    WipesBeforeRestore,
    NoSync,
    DurableWhenApplied,
    RestoreWithoutSync,
    /// The index and the sum are separate writes, so a crash can keep one of them.
    TornRecord,
    /// A snapshot reads the live sum.
    LiveSnapshot,
    SkipIgnored,
    WithoutOutputDiffers,
}

pub struct Journal {
    flaw: Flaw,
    file: Arc<dyn DiskFile>,
    applied: LogId,
    durable: Arc<AtomicU64>,
    sum: Arc<AtomicU64>,
}

pub fn cluster(flaw: Flaw) -> TestCluster<Journal> {
    TestCluster::new(move |disk| Journal::open(&*disk, flaw))
}

/// The record is within one sector, so one write of it is atomic.
fn write(file: &dyn DiskFile, at: LogId, sum: u64, torn: bool) -> io::Result<()> {
    let record = [at.term.0, at.index.0, sum].map(u64::to_le_bytes);
    if torn {
        file.write_at(0, record[..2].as_flattened())?;
    }
    file.write_at(0, record.as_flattened())
}

impl Journal {
    fn open(disk: &dyn Disk, flaw: Flaw) -> io::Result<Journal> {
        let file = disk.open("journal", true)?;
        file.set_len(24)?;
        file.sync()?;
        disk.sync_dir()?;
        let mut record = [[0; 8]; 3];
        file.read_at(0, record.as_flattened_mut())?;
        let [term, index, sum] = record.map(u64::from_le_bytes);
        Ok(Journal {
            flaw,
            file,
            applied: LogId {
                term: Term(term),
                index: Index(index),
            },
            durable: Arc::new(index.into()),
            sum: Arc::new(sum.into()),
        })
    }

    fn sum(&self) -> u64 {
        self.sum.load(Ordering::SeqCst)
    }
}

impl StateMachine for Journal {
    type Output = ();

    fn apply(&mut self, at: LogId, command: &Bytes) {
        self.applied = at;
        self.sum.fetch_add(u64::from(command[0]) + 1, Ordering::SeqCst);
    }

    fn apply_without_output(&mut self, at: LogId, command: &Bytes) {
        match self.flaw {
            Flaw::WithoutOutputDiffers => self.applied = at,
            _ => self.apply(at, command),
        }
    }

    fn skip(&mut self, at: LogId) {
        if self.flaw != Flaw::SkipIgnored {
            self.applied = at;
        }
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn durable(&self) -> Index {
        match self.flaw {
            Flaw::DurableWhenApplied => self.applied.index,
            _ => Index(self.durable.load(Ordering::SeqCst)),
        }
    }

    fn job(&mut self, urgent: bool) -> Option<Job> {
        let unflushed = self.applied.index.0 - self.durable.load(Ordering::SeqCst);
        if self.flaw == Flaw::Volatile || unflushed < if urgent { 1 } else { 20 } {
            return None;
        }
        let (flaw, at, sum) = (self.flaw, self.applied, self.sum());
        let (file, durable) = (self.file.clone(), self.durable.clone());
        Some(Box::new(move || {
            write(&*file, at, sum, flaw == Flaw::TornRecord)?;
            if flaw != Flaw::NoSync {
                file.sync()?;
            }
            durable.store(at.index.0, Ordering::SeqCst);
            Ok(())
        }))
    }

    fn backlog(&self) -> bool {
        self.applied.index.0 > self.durable().0 + 22
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        let sum = match self.flaw {
            Flaw::LiveSnapshot => self.sum.clone(),
            _ => Arc::new(self.sum().into()),
        };
        Ok(Box::new(Reader { sum, offset: 0 }))
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        if self.flaw == Flaw::WipesBeforeRestore {
            write(&*self.file, LogId::ZERO, 0, false)?;
            self.file.sync()?;
        }
        let mut sum = [0; 8];
        source.read_exact(&mut sum)?;
        let sum = u64::from_le_bytes(sum);
        write(&*self.file, at, sum, false)?;
        if self.flaw != Flaw::RestoreWithoutSync {
            self.file.sync()?;
        }
        self.applied = at;
        self.sum.store(sum, Ordering::SeqCst);
        self.durable.store(at.index.0, Ordering::SeqCst);
        Ok(())
    }
}

struct Reader {
    sum: Arc<AtomicU64>,
    offset: usize,
}

impl SnapshotReader for Reader {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        let bytes = self.sum.load(Ordering::SeqCst).to_le_bytes();
        let start = self.offset;
        self.offset = bytes.len().min(start + max);
        Ok(Bytes::copy_from_slice(&bytes[start..self.offset]))
    }
}
