//! A member's log: the real one, on a disk in memory.

use bytes::Bytes;
use quorate_base::Index;
use quorate_testkit::disk::MemDisk;
use quorate_wal::{Options, Record, Wal};

/// The log and its disk.
pub struct LogDisk {
    disk: MemDisk,
    wal: Wal,
}

fn open(disk: &MemDisk, visit: &mut dyn FnMut(Record)) -> Wal {
    let options = Options {
        segment_bytes: 1 << 15,
        ..Options::new(1)
    };
    Wal::open(disk.shared(), options, visit).expect("the disk is sound")
}

impl Default for LogDisk {
    fn default() -> LogDisk {
        let disk = MemDisk::default();
        let wal = open(&disk, &mut |_| {});
        LogDisk { disk, wal }
    }
}

impl LogDisk {
    pub fn copy(&self) -> LogDisk {
        let disk = self.disk.copy();
        let wal = open(&disk, &mut |_| {});
        LogDisk { disk, wal }
    }

    pub fn last(&self) -> Index {
        self.wal.last_index()
    }

    pub fn append(&mut self, records: Vec<Record>) {
        assert!(!records.is_empty(), "no empty writes");
        self.wal.append(&[records]).expect("the disk is sound");
    }

    pub fn read(&self, first: Index, last: Index, max_bytes: usize) -> Result<Vec<Bytes>, String> {
        let bodies = self.wal.read(first, last, max_bytes);
        bodies.map_err(|error| error.to_string())
    }

    /// All records that a start finds.
    pub fn records(&mut self) -> Vec<Record> {
        let mut records = Vec::new();
        self.wal = open(&self.disk, &mut |record| records.push(record));
        records
    }
}
