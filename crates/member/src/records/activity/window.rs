//! [`Window`]: the load of about the last minute. Time is divided into slots, each with its own sketches, and the
//! oldest slot is dropped whole.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_admin::activity::Activity as Report;
use quorate_env::HashMap;
use tokio::time::Instant;

use super::sketch::{self, Sketch, Tally};
use super::{Client, MAX_MEMBER_ROWS, MAX_ROWS, failures, prefix};

const SLOT_SECONDS: u64 = 10;
/// Including the slot that is being filled.
const SLOTS: u64 = 6;

/// A clone shares the slots, so a report is computed without holding a lock.
#[derive(Clone, Debug)]
pub struct Window {
    start: Instant,
    /// Oldest first. Slots without requests are missing.
    slots: VecDeque<Arc<Slot>>,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    number: u64,
    total: Tally,
    prefixes: Sketch,
    clients: Sketch,
    users: Sketch,
    errors: Sketch,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            start: Instant::now(),
            slots: VecDeque::new(),
        }
    }
}

impl Window {
    fn slot_at(&self, now: Instant) -> u64 {
        now.duration_since(self.start).as_secs() / SLOT_SECONDS
    }

    /// Drops the slots that have left the window, and returns the number of the first that has not.
    pub fn expire(&mut self, now: Instant) -> u64 {
        let first = self.slot_at(now).saturating_sub(SLOTS - 1);
        self.slots.retain(|slot| slot.number >= first);
        first
    }

    fn slot(&mut self, now: Instant) -> &mut Slot {
        let number = self.slot_at(now);
        if self.slots.back().is_none_or(|slot| slot.number < number) {
            self.expire(now);
            self.slots.push_back(Arc::new(Slot {
                number,
                ..Slot::default()
            }));
        }
        Arc::make_mut(self.slots.back_mut().expect("a slot was just added"))
    }

    /// Adds failures under the name of their error and client.
    pub fn add_error(&mut self, now: Instant, name: &[u8], tally: Tally) {
        self.slot(now).errors.add(name, tally, |_| None);
    }

    /// Adds the load of a request, and its share for each prefix.
    pub fn add(&mut self, now: Instant, client: &Client, total: Tally, prefixes: &[(&[u8], Tally)]) {
        let slot = self.slot(now);
        slot.total += total;
        for (name, tally) in prefixes {
            slot.prefixes.add(name, *tally, prefix::parent);
        }
        if let Some(address) = client.address() {
            slot.clients.add(address.as_bytes(), total, |_| None);
        }
        if let Some(user) = &client.user {
            slot.users.add(user.as_bytes(), total, |_| None);
        }
    }

    /// The average rates. In the first minute, the window reaches back only to the start.
    pub fn report(mut self, now: Instant) -> Report {
        let skipped = self.expire(now) * SLOT_SECONDS;
        let seconds = (now.duration_since(self.start).as_secs_f64() - skipped as f64).max(1.0);
        let busiest = |sketch: fn(&Slot) -> &Sketch| {
            let mut sums: HashMap<&[u8], Tally> = HashMap::default();
            for (name, tally) in self.slots.iter().flat_map(|slot| sketch(slot).iter()) {
                *sums.entry(name).or_default() += tally;
            }
            sketch::busiest(sums, MAX_ROWS, seconds)
        };
        let mut total = Tally::default();
        self.slots.iter().for_each(|slot| total += slot.total);
        let errors = busiest(|slot| &slot.errors).into_iter().take(MAX_MEMBER_ROWS);
        Report {
            window_seconds: seconds,
            total: total.over(seconds, b""),
            prefixes: busiest(|slot| &slot.prefixes),
            clients: busiest(|slot| &slot.clients),
            users: busiest(|slot| &slot.users),
            errors: errors.map(failures::error_row).collect(),
            ..Report::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_steady_rate_is_reported_from_the_start_and_is_gone_a_minute_after_it_ends() {
        let mut window = Window::default();
        let start = window.start;
        let at = |millis| start + Duration::from_millis(millis);
        let client = Client::new(Some([10, 0, 0, 1].into()), Some("ann"));
        let tally = Tally {
            reads: 7.0,
            ..Tally::default()
        };
        for second in 0..200 {
            window.add(at(second * 1000 + 500), &client, tally, &[(b"/a/", tally)]);
            let top = window.clone().report(at(second * 1000 + 1000));
            for row in [&top.total, &top.prefixes[0], &top.clients[0], &top.users[0]] {
                assert_eq!(row.load.reads, 7.0, "after {second} s");
            }
            assert!(top.window_seconds >= (second + 1).min(50) as f64 && top.window_seconds <= 60.0);
            assert!(window.slots.len() <= SLOTS as usize);
        }
        assert!(window.clone().report(at(249_000)).total.load.reads > 0.0);
        let top = window.report(at(260_000));
        assert!(top.total.load.reads == 0.0 && top.prefixes.is_empty());
    }
}
