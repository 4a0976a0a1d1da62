//! `SharedKv`, with an owner that calls it as the member's state machine does. Readers see only published states, never
//! an older one than before, and never wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quorate_base::{LogId, StateMachine};
use quorate_kv::{Kv, Options};
use quorate_marks::reached;

use super::on_threads;
use crate::disk::ScheduledDisk;
use crate::member::store::shared_kv::SharedKv;
use crate::random::{below, one_in, pause};
use crate::scheduler::without_waiting;

pub fn run() {
    let shared = SharedKv::new(Kv::open(Arc::new(ScheduledDisk::default()), Options::default()).unwrap());
    // The index that watchers know of, and a count that is odd during a repair.
    let (announced, repairs, is_done) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    let advance = |kv: &mut Kv| {
        kv.skip(LogId::new(1, kv.applied().index.get() + 1));
        pause(30);
    };
    let own = || {
        for _ in 0..40 {
            let is_repair = one_in(4);
            if is_repair {
                shared.unpublish();
                repairs.fetch_add(1, Relaxed);
                pause(100);
            }
            if one_in(3) {
                let mut kv = shared.take().expect("the owner has the store");
                (0..below(2)).for_each(|_| advance(&mut kv));
                shared.put(kv);
            } else {
                (0..below(4)).for_each(|_| advance(&mut shared.write()));
            }
            pause(30);
            announced.store(shared.read().applied().index.get(), Relaxed);
            repairs.fetch_add(is_repair.into(), Relaxed);
            shared.publish();
            assert!(shared.try_read().is_some(), "a published store cannot be read");
            pause(100);
        }
        drop(shared.take());
        is_done.store(true, Relaxed);
    };
    let read = || {
        while !is_done.load(Relaxed) {
            let repair = repairs.load(Relaxed);
            if let Some(kv) = without_waiting("a client's thread", || shared.try_read()) {
                reached!("schedules.shared_kv.read");
                assert_eq!(
                    kv.applied().index.get(),
                    announced.load(Relaxed),
                    "a reader sees an unpublished state"
                );
                assert!(
                    repair % 2 == 0 || repair != repairs.load(Relaxed),
                    "a read during a repair"
                );
            } else {
                reached!("schedules.shared_kv.refused");
            }
            pause(30_000);
        }
    };
    on_threads(3, &|number| if number == 0 { own() } else { read() });
}
