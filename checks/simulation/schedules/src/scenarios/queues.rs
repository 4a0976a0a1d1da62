//! The disk thread's queue, the flushers' pool, and the member's workers. Work runs once, in order, on no more threads
//! than allowed, and without needing a later call or a timeout to wake a thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Waker};
use std::time::Duration;

use quorate_kv::Workers as _;
use quorate_marks::reached;
use scheduled::{point, thread};

use super::{Progress, on_threads};
use crate::env::thread::cores;
use crate::host::pool::Pool;
use crate::host::work::{Work, WorkQueue};
use crate::member::gate::list_threads::ListThreads;
use crate::member::gate::workers::{self, Workers};
use crate::random::{below, one_in, pause, pick};
use crate::scheduler::without_waiting;
use crate::stand_ins::block_on;

/// Counts the threads in a section.
#[derive(Default)]
struct Section(AtomicUsize);

impl Section {
    fn enter(&self, limit: usize, work: impl FnOnce()) {
        assert!(
            self.0.fetch_add(1, Relaxed) < limit,
            "more than {limit} threads do this work at once"
        );
        point();
        work();
        self.0.fetch_sub(1, Relaxed);
    }
}

pub fn work_queue() {
    let queue = Arc::new(WorkQueue::new());
    let done: Vec<_> = (0..1 + below(3)).map(|_| Progress::default()).collect();
    let (count, section, has_timeouts) = (1 + below(8), Section::default(), one_in(2));
    let carry_out = &|items: Vec<(usize, usize)>| {
        section.enter(1, || {
            for (producer, number) in items {
                assert_eq!(done[producer].advance(), number, "an item is out of order");
            }
        });
    };
    let consume = || {
        loop {
            let timeout = (has_timeouts && one_in(2)).then(|| Duration::from_micros(pick(&[0, 10, 1000])));
            match block_on(queue.wait(timeout)) {
                Work::Items(items) => carry_out(items),
                Work::Idle => assert!(timeout.is_some(), "a wait without a timeout ended without work"),
                Work::Closed => break,
            }
        }
        assert!(
            done.iter().all(|done| done.get() == count),
            "the queue closed before its items were done"
        );
    };
    thread::scope(|scope| {
        scope.spawn(consume);
        on_threads(done.len(), &|producer| {
            for number in 0..count {
                let item = [(producer, number)];
                match below(3) {
                    0 => queue.put(item),
                    1 => {
                        if queue.put_quietly(item) {
                            queue.put([]);
                        }
                    }
                    _ => {
                        if let Some(loan) = queue.put_or_lend(item) {
                            reached!("schedules.queue.lent");
                            scope.spawn(move || (0..below(3)).for_each(|_| carry_out(loan.take())));
                        }
                    }
                }
                match below(3) {
                    0 => without_waiting("a queued item", || done[producer].wait_for(number + 1)),
                    1 => pause(200),
                    _ => {}
                }
            }
        });
        queue.close();
    });
}

pub fn pool() {
    let (threads, count) = (1 + below(3), 1 + below(5));
    let (pool, gone) = Pool::spawn(threads, None).unwrap();
    let lanes = [(); 2].map(|()| (pool.lane(), Arc::new(Section::default())));
    let done = [(); 3].map(|()| Arc::new(Progress::default()));
    // Tasks that block until the end. If they take all threads, only relief threads make progress.
    let (stuck, begun, release) = (
        below(threads + 1),
        Arc::new(Progress::default()),
        Arc::new(Progress::default()),
    );
    for _ in 0..stuck {
        let (begun, release) = (begun.clone(), release.clone());
        pool.lane().put(move || {
            begun.advance();
            release.wait_for(1);
        });
    }
    begun.wait_for(stuck);
    on_threads(done.len(), &|producer| {
        let (lane, section) = &lanes[below(2)];
        for number in 0..count {
            let (section, progress) = (section.clone(), done[producer].clone());
            lane.put(move || {
                section.enter(1, || {
                    assert_eq!(progress.advance(), number, "a task is out of order")
                })
            });
            if one_in(2) {
                while stuck == threads && done[producer].get() <= number {
                    reached!("schedules.pool.all_stuck");
                    pool.relieve();
                    pause(20_000);
                }
                done[producer].wait_for(number + 1);
            }
        }
    });
    // Beside the drop, a task is either run or dropped.
    let lane = pool.lane();
    let late = thread::spawn(move || block_on(lane.run(|| ())));
    release.advance();
    drop(pool);
    block_on(gone).unwrap_err();
    assert!(
        done.iter().all(|done| done.get() == count),
        "the pool ended before its tasks"
    );
    reached!("schedules.pool.task_after_close", late.join().unwrap().is_none());
}

pub fn workers() {
    let (workers, section) = (Workers::new(), Arc::new(Section::default()));
    let (kind, turns) = pick(&[(workers::Work::Hash, 1), (workers::Work::Whole, cores())]);
    let (list_threads, helpers) = (ListThreads::new(), Arc::new(Section::default()));
    on_threads(2 + below(4), &|_| {
        for _ in 0..2 {
            let (section, list_threads, helpers) = (section.clone(), list_threads.clone(), helpers.clone());
            let mut request = Box::pin(workers.run(kind, move || {
                section.enter(turns, || list(&list_threads, &helpers))
            }));
            if one_in(3) {
                let polled = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                reached!("schedules.workers.abandoned", polled.is_pending());
                pause(50);
            } else {
                block_on(request).unwrap();
            }
        }
    });
}

fn list(threads: &ListThreads, helpers: &Section) {
    let calls: Vec<_> = (0..1 + below(5)).map(|_| AtomicUsize::new(0)).collect();
    let owner = thread::current().id();
    threads.run(calls.len(), &|part| {
        if thread::current().id() != owner {
            helpers.enter(cores() - 1, || reached!("schedules.workers.helped"));
        }
        calls[part].fetch_add(1, Relaxed);
    });
    assert!(
        calls.iter().all(|calls| calls.load(Relaxed) == 1),
        "parts were read {calls:?} times"
    );
}
