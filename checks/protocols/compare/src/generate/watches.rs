//! Watch streams that stay open while other steps go on.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Fields, Generator, nobody, number};
use crate::step::{Call, Step};

/// What is known of the open streams: for each the highest revision from which one of its watchers watches.
#[derive(Default)]
pub(super) struct Knowledge {
    open: BTreeMap<usize, i64>,
    streams: usize,
}

impl Knowledge {
    pub fn are_open(&self) -> bool {
        !self.open.is_empty()
    }
}

impl Generator {
    pub(super) fn watch(&mut self) -> Step {
        let open: Vec<usize> = self.watches.open.keys().copied().collect();
        if open.len() < 2 || (open.len() < 5 && self.random.one_in(6)) {
            self.watches.streams += 1;
            let stream = self.watches.streams;
            self.watches.open.insert(stream, 0);
            return self.create(stream);
        }
        let stream = self.random.pick(&open);
        match self.random.below(10) {
            0..5 => self.create(stream),
            5..7 => {
                // Whether events come before the end of their watcher depends on time.
                self.queue
                    .push_back(nobody(Call::Settle { stream, close: false }));
                let id = number(self.random.below(6) as i64);
                let cancel = json!({"cancel_request": {"watch_id": id}});
                self.after_queue(nobody(Call::Watch {
                    stream,
                    request: cancel,
                }))
            }
            7 => nobody(Call::Settle { stream, close: false }),
            8 if self.random.one_in(4) => nobody(Call::Watch {
                stream,
                request: json!({}),
            }),
            _ => self.settle(stream, true),
        }
    }

    fn settle(&mut self, stream: usize, close: bool) -> Step {
        if close {
            self.watches.open.remove(&stream);
        }
        nobody(Call::Settle { stream, close })
    }

    /// Lets all streams deliver everything. One that cannot say that it has, since a watcher waits for the
    /// future, is closed.
    pub(super) fn settle_all(&mut self) {
        for (stream, from) in self.watches.open.clone() {
            let settle = self.settle(stream, from > self.revision);
            self.queue.push_back(settle);
        }
    }

    /// Lets all streams end before anything else happens.
    pub(super) fn close_all(&mut self) {
        for stream in std::mem::take(&mut self.watches.open).into_keys() {
            self.queue
                .push_front(nobody(Call::Settle { stream, close: true }));
        }
    }

    fn create(&mut self, stream: usize) -> Step {
        let request = self.create_request(stream);
        let who = self.somebody();
        Step {
            who,
            http: false,
            call: Call::Watch { stream, request },
        }
    }

    fn create_request(&mut self, stream: usize) -> Value {
        let mut create = Fields::new();
        create.set("key", self.key());
        if self.chance(75) {
            create.set("range_end", self.end_after(&create.0["key"]));
        }
        if self.chance(40) {
            let from = match self.random.below(8) {
                0 => -1,
                1 => self.revision + 1 + self.random.below(4) as i64,
                2 => self.compacted,
                3 => self.compacted - 1,
                _ => (self.revision - self.random.below(20) as i64).max(1),
            };
            create.set("start_revision", number(from));
            let highest = self.watches.open.entry(stream).or_default();
            *highest = from.max(*highest);
            if (1..self.compacted).contains(&from) {
                // Compaction ends this watcher. etcd does not free its id then, and Quorate does.
                let settle = self.settle(stream, true);
                self.queue.push_back(settle);
            }
        }
        if self.chance(25) {
            create.set(
                "filters",
                json!(self.random.pick(&[&[0][..], &[1], &[0, 1], &[1, 1], &[7]])),
            );
        }
        if self.chance(25) {
            create.set("watch_id", number(self.random.below(6) as i64));
        }
        for flag in ["prev_kv", "progress_notify", "fragment"] {
            if self.chance(30) {
                create.set(flag, json!(true));
            }
        }
        json!({"create_request": create.done()})
    }
}
