//! The whole store, with a cache that is smaller than its data. One thread applies a [`History`], one runs the jobs,
//! one scrubs, and the others read. Every result is checked. So are crash images, snapshots and a restart at the end.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::{Digest, Index, Job, LogId, SnapshotReader, StateMachine};
use quorate_kv::{
    Error, Kv, Options, RangeRequest, RangeResponse, ReadLimits, ReadView, ResponseOp, ScrubPosition,
    ScrubStep, Scrubber, StreamedResponse, Workers,
};
use quorate_marks::reached;
use scheduled::sync::mpsc;
use scheduled::thread;

use super::history::{Batch, History, Shape, read_to_end};
use super::{Progress, on_threads};
use crate::disk::ScheduledDisk;
use crate::member::gate::list_threads::ListThreads;
use crate::member::store::shared_kv::SharedKv;
use crate::random::{below, magnitude, one_in, pause, pick};
use crate::scheduler::without_waiting;

const READS: usize = 24;

struct Member {
    history: History,
    disk: Arc<ScheduledDisk>,
    kv: SharedKv,
    shape: Shape,
    /// The longest pause of a thread, in microseconds.
    pace: usize,
    jobs_begun: AtomicUsize,
    jobs_ended: Progress,
    is_job_running: AtomicBool,
    restores: AtomicUsize,
    /// Reads that may still begin. Each job and batch adds some, so that long stalls do not multiply the work.
    reads: AtomicUsize,
    is_done: AtomicBool,
    has_reader_written: AtomicBool,
    /// Crash images, each with what `durable` had claimed before it.
    images: Mutex<Vec<(Index, Arc<ScheduledDisk>)>>,
    snapshots: Mutex<Vec<(LogId, Vec<u8>)>>,
}

/// What a reader keeps open while the store moves on.
enum Held {
    View(Arc<ReadView>),
    Stream(Box<dyn SnapshotReader>, Vec<u8>),
    Digest(Digest),
}

fn options() -> Options {
    let flush_bytes = pick(&[2, 12, 40]) << 10;
    Options {
        flush_bytes,
        backlog_bytes: 4 * flush_bytes,
        cache_bytes: pick(&[16, 64, 128, 256]) << 10,
        recent_bytes: pick(&[2, 64]) << 10,
        recent_share: pick(&[2, 16]),
        recent_from: pick(&[4, 20, 1000]),
        compact_chunk: pick(&[3, 1000]),
        slack_bytes: pick(&[64, 256]) << 10,
        ..Options::default()
    }
}

impl Member {
    /// Takes a crash image whenever a thread is the first to see a new durable index, and at some other times.
    fn observe(&self, kv: &Kv) {
        let durable = kv.durable();
        assert!(durable <= kv.applied().index, "more is durable than applied");
        let mut images = self.images.lock().unwrap();
        let is_new = images.iter().all(|(claimed, _)| *claimed < durable);
        reached!(
            "schedules.store.durable_before_job_ended",
            is_new && self.is_job_running.load(Relaxed)
        );
        if is_new || one_in(100) {
            images.push((durable, self.disk.crash_image()));
        }
    }

    /// Returns whether there was a job.
    fn poll(&self, jobs: &mpsc::Sender<Job>, urgent: bool) -> bool {
        let mut kv = self.kv.write();
        let job = kv.job(urgent);
        self.observe(&kv);
        // These compute with counters that the job changes, and must not overflow.
        let _ = (kv.size(), kv.write_pressure());
        drop(kv);
        let Some(job) = job else { return false };
        self.jobs_begun.fetch_add(1, Relaxed);
        jobs.send(job).unwrap();
        true
    }

    /// Takes the result of a job while a reader uses the view that this replaces. Other reads rarely meet that moment.
    fn poll_beside_reads(&self, jobs: &mpsc::Sender<Job>, batch: &Batch) {
        let view = self.kv.read().read_view();
        let read = || {
            for _ in 0..12 {
                let mut request = self.history.request(batch);
                // Long counts fill and use the caches that the next view inherits.
                if one_in(2) {
                    (request.key, request.range_end) = ("!".into(), "~".into());
                    (request.count_only, request.revision) = (true, 0);
                }
                self.history.check_range(batch, &request, view.range(&request));
            }
        };
        read();
        on_threads(2, &|number| match number {
            0 => _ = self.poll(jobs, false),
            _ => read(),
        });
    }

    fn wait_for_jobs(&self) {
        self.jobs_ended.wait_for(self.jobs_begun.load(Relaxed));
    }

    fn restore(&self, at: LogId, mut snapshot: &[u8]) {
        self.disk.device.is_full.store(false, Relaxed);
        let mut kv = self.kv.take().unwrap();
        reached!(
            "schedules.store.restore_during_job",
            self.is_job_running.load(Relaxed)
        );
        kv.restore(at, &mut snapshot).expect("a restore succeeds");
        assert_eq!(kv.durable(), at.index);
        self.observe(&kv);
        self.restores.fetch_add(1, Relaxed);
        self.kv.put(kv);
    }

    fn apply_log(&self, jobs: &mpsc::Sender<Job>) {
        for batch in &self.history.batches[1..] {
            match &batch.snapshot {
                Some(snapshot) => {
                    // A restore may begin at any point of a job, which takes a few thousand steps.
                    if one_in(2) {
                        self.kv.read().defragment();
                        self.poll(jobs, true);
                        thread::sleep(Duration::from_micros(below(10_000) as u64));
                    }
                    self.restore(batch.last, snapshot);
                }
                None => apply(&self.kv, batch),
            }
            self.kv.publish();
            self.reads.store(READS, Relaxed);
            if one_in(self.shape.defragment_odds) {
                self.kv.read().defragment();
            }
            for _ in 0..1 + below(4) {
                self.poll(jobs, one_in(8));
                // A busy driver asks all the time, and so at any point of a job.
                let polls = if one_in(6) { 100 } else { 0 };
                for _ in (0..polls).take_while(|_| self.jobs_ended.get() < self.jobs_begun.load(Relaxed)) {
                    pause(self.pace);
                    self.poll(jobs, false);
                }
                if self.kv.read().backlog() | one_in(4) {
                    self.wait_for_jobs();
                    if one_in(self.shape.keys / 12) {
                        self.poll_beside_reads(jobs, batch);
                    }
                } else {
                    pause(self.pace)
                }
                if self.shape.may_fill && one_in(3) {
                    self.disk.device.is_full.store(one_in(3), Relaxed);
                }
            }
        }
        self.disk.device.is_full.store(false, Relaxed);
        self.is_done.store(true, Relaxed);
    }

    /// Runs the remaining jobs, after the last reader has gone.
    fn settle(&self, jobs: &mpsc::Sender<Job>) {
        let defragmentation = one_in(8).then(|| self.kv.read().defragment());
        self.wait_for_jobs();
        // After a full disk, the store declines once.
        while self.poll(jobs, false) || self.poll(jobs, true) {
            self.wait_for_jobs();
        }
        let kv = self.kv.read();
        assert_eq!(
            kv.durable(),
            kv.applied().index,
            "the jobs ended before everything was durable"
        );
        assert!(
            kv.physically_compacted(kv.compacted_revision()),
            "a compaction never ended"
        );
        assert!(
            !kv.is_defragmenting() && defragmentation.is_none_or(|it| it.end().is_some()),
            "a defragmentation never ended"
        );
        self.history.check_all(&kv);
    }

    fn run_job(&self, job: Job) {
        self.reads.store(READS, Relaxed);
        self.is_job_running.store(true, Relaxed);
        job().expect("a job succeeds");
        self.is_job_running.store(false, Relaxed);
        self.jobs_ended.advance();
    }

    fn scrub_step(&self, scrubber: &Scrubber, position: &ScrubPosition) -> Option<ScrubStep> {
        let (limit, mut first) = (below(100_000) as u64, None);
        let step = scrubber.step(position, |bytes| {
            let first = *first.get_or_insert_with(|| {
                let version = self.disk.version_of("store");
                pause(100_000);
                version
            });
            reached!(
                "schedules.store.write_during_scrub",
                self.disk.version_of("store") != first
            );
            bytes >= limit
        });
        step.expect("a scrub finds no damage")
    }

    fn scrub(&self) {
        let mut position = ScrubPosition::default();
        while !self.is_done.load(Relaxed) {
            let scrubber = self.kv.try_read().map(|kv| kv.scrubber());
            let jobs = self.jobs_begun.load(Relaxed) + below(self.shape.scrub_odds);
            pause(self.pace);
            while self.jobs_begun.load(Relaxed) < jobs && !self.is_done.load(Relaxed) {
                pause(self.pace);
            }
            let Some(scrubber) = scrubber else { continue };
            reached!(
                "schedules.store.scrub_during_job",
                self.is_job_running.load(Relaxed)
            );
            match self.scrub_step(&scrubber, &position) {
                Some(step) => position = step.next.unwrap_or_default(),
                None => reached!("schedules.store.scrub_of_replaced_store"),
            }
        }
    }

    fn read(&self) {
        let (mut held, close_odds) = (Vec::new(), pick(&[2, 6]));
        while !self.is_done.load(Relaxed) {
            pause(self.pace);
            if let Some(kv) = self.kv.try_read() {
                self.observe(&kv);
            }
            // The last few are spread out, so that some fall late in a long job.
            let left = self.reads.load(Relaxed);
            if below(READS * READS) > left * left {
                continue;
            }
            self.reads.store(left.saturating_sub(1), Relaxed);
            if held.len() <= below(3) || one_in(4) {
                held.extend(
                    self.open()
                        .map(|(batch, it)| (batch, it, self.restores.load(Relaxed))),
                );
                continue;
            }
            let (batch, mut it, restores) = held.swap_remove(below(held.len()));
            reached!(
                "schedules.store.read_across_restore",
                restores < self.restores.load(Relaxed)
            );
            if one_in(close_odds) {
                self.close(batch, it);
            } else {
                self.advance(batch, &mut it);
                held.push((batch, it, restores));
            }
        }
        held.into_iter().for_each(|(batch, it, _)| self.close(batch, it));
        self.has_reader_written
            .fetch_or(self.disk.was_written_by_this_thread(), Relaxed);
    }

    /// Makes a short read, or begins a long one.
    fn open(&self) -> Option<(&Batch, Held)> {
        let kv = self.kv.try_read()?;
        let batch = self.history.batch_of(&kv);
        let request = self.history.request(batch);
        match below(12) {
            0..4 => return Some((batch, Held::View(kv.read_view().into()))),
            4 if one_in(2) => return Some((batch, Held::Stream(kv.snapshot().unwrap(), Vec::new()))),
            4 => return Some((batch, Held::Stream(kv.snapshot_for_peer().unwrap(), Vec::new()))),
            5 => return Some((batch, Held::Digest(kv.digest().unwrap()))),
            6 => self.history.check_events(&kv),
            7 | 8 => drop(self.history.check_range(batch, &request, kv.range(&request))),
            _ => {
                let view = kv.read_view_for(&request)?;
                drop(kv);
                self.history.check_range(batch, &request, view.range(&request));
            }
        }
        None
    }

    fn advance(&self, batch: &Batch, held: &mut Held) {
        match held {
            Held::View(view) => {
                let mut next = Some(self.history.request(batch));
                while let Some(request) = next {
                    let is_large = one_in(2);
                    let read = || {
                        if is_large {
                            list(view.clone(), &ListThreads::new(), &request)
                        } else {
                            view.range(&request)
                        }
                    };
                    let found = without_waiting("a read", read);
                    next = self
                        .history
                        .check_range(batch, &request, found)
                        .filter(|_| one_in(2));
                }
            }
            Held::Stream(stream, bytes) => bytes.extend_from_slice(
                &stream
                    .read_chunk(magnitude(50_000))
                    .expect("a snapshot is readable"),
            ),
            Held::Digest(_) => {}
        }
    }

    fn close(&self, batch: &Batch, held: Held) {
        reached!(
            "schedules.store.closed_during_job",
            self.is_job_running.load(Relaxed)
        );
        match held {
            Held::Stream(mut stream, bytes) if one_in(3) => {
                let bytes = read_to_end(&mut *stream, bytes);
                self.snapshots.lock().unwrap().push((batch.last, bytes));
            }
            Held::Digest(digest) if one_in(3) => batch.check_digest(digest),
            _ => {}
        }
    }

    /// Opens a disk. With `is_thorough`, it also reads and scrubs everything.
    fn restart(&self, disk: Arc<ScheduledDisk>, durable: Index, is_thorough: bool) {
        let kv = Kv::open(disk, Options::default()).expect("the store opens again");
        assert!(
            kv.applied().index >= durable,
            "{durable} was durable, but a restart finds {}",
            kv.applied()
        );
        assert!(!kv.was_damaged(), "the store was marked as damaged");
        if is_thorough {
            self.history.check_all(&kv);
            let mut next = Some(ScrubPosition::default());
            while let Some(position) = next {
                next = kv
                    .scrubber()
                    .step(&position, |_| false)
                    .expect("a scrub finds no damage")
                    .unwrap()
                    .next;
            }
        }
    }
}

fn apply(kv: &SharedKv, batch: &Batch) {
    for (at, command, expected) in &batch.entries {
        let found = kv.write().apply(*at, command);
        assert!(found == *expected, "entry {at} has the wrong result: {found:?}");
    }
}

/// Up to `count` of the items.
fn sample<T>(items: &Mutex<Vec<T>>, count: usize) -> Vec<T> {
    let mut items = items.lock().unwrap();
    (1..=items.len())
        .rev()
        .take(count)
        .map(|len| items.swap_remove(below(len)))
        .collect()
}

pub fn run() {
    let shape = Shape {
        keys: pick(&[60, 128]),
        max_value: pick(&[1500, 3000]),
        batches: 30,
        readers: 2 + below(2),
        restore_odds: pick(&[12, 1000, 1000]),
        defragment_odds: pick(&[8, 30, 1000]),
        scrub_odds: 8,
        may_fill: one_in(4),
    };
    run_with(shape, options());
}

/// A tiny store, so that many more schedules fit in which jobs, restores, defragmentations and scrubs meet.
pub fn jobs() {
    let shape = Shape {
        keys: 12,
        max_value: 100,
        batches: 8,
        readers: 1,
        restore_odds: pick(&[2, 4, 1000]),
        defragment_odds: pick(&[1, 3, 1000]),
        scrub_odds: 3,
        may_fill: one_in(2),
    };
    run_with(
        shape,
        Options {
            flush_bytes: 100,
            backlog_bytes: 20_000,
            cache_bytes: 1 << 20,
            ..options()
        },
    );
}

fn run_with(shape: Shape, options: Options) {
    let disk = Arc::new(ScheduledDisk::default());
    let mut kv = Kv::open(disk.clone(), options).unwrap();
    kv.level(u32::MAX);
    let member = Member {
        history: History::generate(&shape),
        kv: SharedKv::new(kv),
        disk: disk.clone(),
        shape,
        pace: pick(&[20_000, 50_000, 100_000]),
        jobs_begun: AtomicUsize::new(0),
        jobs_ended: Progress::default(),
        is_job_running: AtomicBool::new(false),
        restores: AtomicUsize::new(0),
        reads: AtomicUsize::new(0),
        is_done: AtomicBool::new(false),
        has_reader_written: AtomicBool::new(false),
        images: Mutex::default(),
        snapshots: Mutex::default(),
    };
    apply(&member.kv, &member.history.batches[0]);
    member.run_job(member.kv.write().job(true).expect("a flush"));
    member.jobs_begun.store(1, Relaxed);
    disk.device.sync_time.store(pick(&[0, 1000, 20_000]), Relaxed);
    thread::scope(|scope| {
        let (jobs, queued) = mpsc::channel();
        scope.spawn(|| queued.into_iter().for_each(|job| member.run_job(job)));
        on_threads(2 + member.shape.readers, &|number| match number {
            0 => member.apply_log(&jobs),
            1 => member.scrub(),
            _ => member.read(),
        });
        member.settle(&jobs);
    });

    // A scrub may outlive the store.
    let (durable, scrubber) = {
        let kv = member.kv.read();
        (kv.durable(), kv.scrubber())
    };
    on_threads(2, &|number| match number {
        0 => drop(member.kv.take()),
        _ => drop(member.scrub_step(&scrubber, &ScrubPosition::default())),
    });
    member.restart(disk, durable, true);
    for (number, (durable, image)) in sample(&member.images, 4).into_iter().enumerate() {
        reached!("schedules.store.crash_image");
        member.restart(image, durable, number == 0);
    }
    for (at, snapshot) in sample(&member.snapshots, 1) {
        reached!("schedules.store.snapshot_restored");
        let mut kv = Kv::open(Arc::new(ScheduledDisk::default()), Options::default()).unwrap();
        kv.restore(at, &mut &snapshot[..])
            .expect("a snapshot can be restored");
        member.history.check_all(&kv);
    }
    // Last, so that any damage that this has caused is reported instead.
    assert!(
        !member.has_reader_written.load(Relaxed),
        "a reader wrote to the disk"
    );
}

/// Reads a range as a member reads a large one.
fn list(view: Arc<ReadView>, workers: &dyn Workers, request: &RangeRequest) -> Result<RangeResponse, Error> {
    let limits = ReadLimits {
        bytes: 1 << 30,
        sort_bytes: 1 << 30,
        cancelled: &Default::default(),
        workers: Some(workers),
    };
    let mut response = StreamedResponse::range(view, request)?;
    let mut parts = std::iter::from_fn(|| response.next_part(limits).expect("a read succeeds"));
    match ResponseOp::from_parts(&mut parts) {
        Some(ResponseOp::Range(found)) => Ok(found),
        other => panic!("{other:?} is no range"),
    }
}
