//! The executor and its standby thread. However much work blocks, the runtime's tasks and all other work continue within
//! a bounded time, each completion and postponed wake-up arrives, and dropping the executor ends all its threads.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use quorate_marks::reached;

use super::{Progress, on_threads};
use crate::host::executor::{Executor, Placement, Spawner};
use crate::host::wakers::wake_after_work;
use crate::random::{below, one_in, pause, pick};
use crate::scheduler::idle_time;

/// The longest delay that one piece of work may cause: the standby thread's interval and its grace period.
const HANDOVER: Duration = Duration::from_millis(26);
const PLACEMENTS: [Placement; 3] = [Placement::Inline, Placement::Inline, Placement::Parallel];

#[derive(Default)]
struct Ticket {
    begun: Progress,
    released: Progress,
    completed: Progress,
    woken: Progress,
}

impl Wake for Ticket {
    fn wake(self: Arc<Self>) {
        self.woken.advance();
    }
}

struct Clients {
    spawner: Spawner,
    /// How much work has begun that sleeps or blocks.
    slow: Arc<AtomicU32>,
    tickets: Mutex<Vec<Arc<Ticket>>>,
}

impl Clients {
    fn submit(&self, blocks: bool) -> Arc<Ticket> {
        self.submit_to(pick(&PLACEMENTS), one_in(3), blocks)
    }

    fn submit_to(&self, placement: Placement, is_pooled: bool, blocks: bool) -> Arc<Ticket> {
        let (ticket, slow) = (Arc::new(Ticket::default()), self.slow.clone());
        let own = ticket.clone();
        let work = move || {
            assert_eq!(own.begun.advance(), 0, "work ran twice");
            if blocks {
                slow.fetch_add(1, Relaxed);
                own.released.wait_for(1);
            } else if one_in(5) {
                slow.fetch_add(1, Relaxed);
                pause(25_000);
            }
            // A batch would postpone this until its later work has ended.
            if is_pooled {
                own.woken.advance();
            } else {
                wake_after_work(&own.clone().into());
            }
            own
        };
        let done = |own: Arc<Ticket>| assert_eq!(own.completed.advance(), 0, "work completed twice");
        let spawner = self.spawner.clone();
        let run = move || {
            if is_pooled {
                spawner.run_pooled(placement, work, done)
            } else {
                spawner.run(placement, work, done)
            }
        };
        if one_in(2) {
            self.spawner.runtime().spawn(run)
        } else {
            run()
        }
        self.tickets.lock().unwrap().push(ticket.clone());
        ticket
    }

    /// Allows one handover for earlier work, and one for each piece of slow work that begins meanwhile.
    #[track_caller]
    fn promptly(&self, wait: impl FnOnce()) {
        let (before, earlier) = (idle_time(), self.slow.load(Relaxed));
        wait();
        let (waited, limit) = (
            idle_time() - before,
            HANDOVER * (self.slow.load(Relaxed) - earlier + earlier.min(1)),
        );
        assert!(
            waited <= limit,
            "the executor was idle for {waited:?}, and at most {limit:?} is explained"
        );
    }

    fn finish(&self, ticket: &Ticket) {
        ticket.released.advance();
        self.promptly(|| ticket.completed.wait_for(1));
        self.promptly(|| ticket.woken.wait_for(1));
    }

    /// Blocks all four threads of a pooled queue. Further work must run as soon as one of them is free.
    fn saturate(&self) {
        let placement = pick(&PLACEMENTS);
        let blocked = [(); 4].map(|()| self.submit_to(placement, true, true));
        blocked.iter().for_each(|ticket| ticket.begun.wait_for(1));
        let waiting = self.submit_to(placement, true, false);
        pause(100_000);
        blocked[below(4)].released.advance();
        self.finish(&waiting);
        blocked.iter().for_each(|ticket| self.finish(ticket));
    }

    fn step(&self) {
        match below(8) {
            0 => pause(200_000),
            // Spare threads exit after ten seconds.
            1 => scheduled::thread::sleep(Duration::from_micros(10_000_000 - below(100) as u64)),
            2 => (0..below(8)).for_each(|_| drop(self.submit(false))),
            3 | 4 => self.finish(&self.submit(false)),
            5 if one_in(3) => self.spawner.relieve(),
            _ => {
                let blocked = self.submit(true);
                self.promptly(|| blocked.begun.wait_for(1));
                if one_in(2) {
                    self.finish(&self.submit(false));
                } else {
                    // It ends at about the time of the handover.
                    scheduled::thread::sleep(Duration::from_micros(pick(&[950, 24_950]) + below(100) as u64));
                }
                self.finish(&blocked);
            }
        }
    }
}

pub fn run() {
    let executor = Executor::start().unwrap();
    let clients = Clients {
        spawner: executor.spawner(),
        slow: Arc::default(),
        tickets: Mutex::default(),
    };
    let taken_over = std::pin::pin!(clients.spawner.taken_over());
    if one_in(2) {
        clients.spawner.limit_delay(Duration::ZERO);
    }
    if one_in(4) {
        clients.saturate();
    }
    // Each blocks at most one thread, and pooled work has four.
    on_threads(1 + below(3), &|_| (0..below(7)).for_each(|_| clients.step()));
    let tickets = clients.tickets.lock().unwrap().clone();
    tickets.iter().for_each(|ticket| clients.finish(ticket));
    reached!(
        "schedules.executor.taken_over",
        taken_over
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    );

    let unfinished: Vec<_> = (0..below(3)).map(|_| clients.submit(one_in(2))).collect();
    pause(2000);
    clients.promptly(|| drop(executor));
    assert!(
        clients.spawner.runtime().is_shut_down(),
        "the runtime outlives its executor"
    );
    for ticket in unfinished {
        reached!(
            "schedules.executor.dropped_during_work",
            ticket.begun.get() > ticket.completed.get()
        );
        ticket.released.advance();
    }
}
