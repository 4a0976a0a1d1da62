//! Measures the operations whose cost grows with the size of the store.

use std::fs;
use std::io::{self, Read};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::{Buf, Bytes};
use quorate_base::{LogId, SnapshotReader, StateMachine};
use quorate_kv::{Command, DeleteRangeRequest, RangeRequest};

use crate::{Load, Result, cpu, memory, open};

/// A snapshot as the receiver reads it.
struct Received(Box<dyn SnapshotReader>, Bytes);

impl Read for Received {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.read_chunk(256 << 10)?;
        }
        (&mut self.1).reader().read(out)
    }
}

impl Load {
    /// Copies, hashes, counts, defragments, empties and compacts the store.
    pub(crate) fn whole_store(&mut self) -> Result<()> {
        self.measure("snapshot and restore", |load| {
            let dir = load.args.dir.join("copy");
            fs::create_dir_all(&dir)?;
            let mut copy = open(&dir, &load.counts, &load.args.options)?;
            let mut snapshot = Received(load.kv.snapshot()?, Bytes::new());
            copy.restore(load.kv.applied(), &mut snapshot)?;
            Ok(fs::remove_dir_all(dir)?)
        })?;
        self.measure("digest", |load| Ok(load.kv.hash().map(drop)?))?;
        let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        let count = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            count_only: true,
            revision: self.kv.revision() / 2,
            ..RangeRequest::default()
        };
        self.measure("count at an old revision", |load| {
            Ok(load.kv.range(&count).map(drop)?)
        })?;
        self.measure("defragmentation", |load| {
            load.kv.defragment();
            load.run_jobs(true)
        })?;
        let delete = DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        self.measure("delete of all keys", |load| {
            load.apply(&Command::DeleteRange(delete))
        })?;
        self.measure("its flush", |load| load.run_jobs(true))?;
        self.measure("compaction", |load| {
            load.put(Bytes::from_static(b"last"));
            let (revision, physical) = (load.kv.revision(), true);
            load.apply(&Command::Compact { revision, physical })?;
            load.run_jobs(true)
        })
    }

    fn apply(&mut self, command: &Command) -> Result<()> {
        let next = LogId::new(1, self.kv.applied().index.next().get());
        self.kv.apply(next, &command.encode())?;
        Ok(())
    }

    fn measure(&mut self, what: &str, work: impl FnOnce(&mut Load) -> Result<()>) -> Result<()> {
        self.reset();
        // This resets the peak of the resident memory.
        fs::write("/proc/self/clear_refs", "5")?;
        let (began, cpu_before) = (Instant::now(), cpu()?);
        work(self)?;
        println!(
            "{what}: {:.2} s, {:.2} s of CPU, {} MiB read, {} MiB written, {} syncs, {:.0} MiB resident at the peak",
            began.elapsed().as_secs_f64(),
            (cpu()? - cpu_before) as f64 / 1e9,
            self.counts.read.load(Relaxed) >> 20,
            self.counts.written.load(Relaxed) >> 20,
            self.counts.syncs.load(Relaxed),
            memory("VmHWM")?
        );
        Ok(())
    }
}
