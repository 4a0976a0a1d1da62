//! Counts requests, and chooses the sample that is recorded.
//!
//! Each request draws a pseudo-random number and is chosen with a known probability `p`; it then stands for `1 / p`
//! requests. That estimate is unbiased for any pattern of requests, whereas every n-th request would not be for a
//! periodic one. `p` is 1 at low rates and falls as the rate rises. It also grows with a request's size, so that a
//! rare large request is neither missed nor multiplied.
//!
//! A request that is not chosen costs two relaxed additions, and reads no clock.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use super::lock;

/// How often the probability is set from the request rate.
pub(crate) const PERIOD: Duration = Duration::from_secs(1);
/// The intended number of samples of each kind in a period. In a burst, the probability halves whenever twice as many
/// have been taken.
const TARGET: u64 = 100;
/// The limit for the lowest probability, 1 in 65,536.
const MIN_LIMIT: u32 = u32::MAX >> 16;
/// A request of this size is always chosen.
const CERTAIN_BYTES: u64 = 512 << 10;
/// The number of different draws.
const DRAWS: u64 = 1 << 32;
const SHARDS: usize = 16;

/// The kinds are sampled separately, so that a flood of one does not hide the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Write,
    Failure,
}

const KINDS: [Kind; 3] = [Kind::Read, Kind::Write, Kind::Failure];

#[derive(Debug)]
pub struct Sampler {
    shards: [Shard; SHARDS],
    /// For each kind, the highest draw that is chosen.
    limits: [AtomicU32; KINDS.len()],
    samples: Mutex<[Samples; KINDS.len()]>,
}

/// Counters on a cache line of their own, which threads seldom share.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    draws: AtomicU64,
    served: [AtomicU64; KINDS.len()],
}

#[derive(Debug, Default)]
struct Samples {
    in_period: u64,
    served_before_period: u64,
    /// The estimated total time of the first `timed` requests.
    seconds: f64,
    timed: u64,
    latest: Duration,
}

impl Samples {
    /// Assumes that the requests since the previous sample took as long as the latest one.
    fn extrapolate(&mut self, served: u64) {
        self.seconds += self.latest.as_secs_f64() * served.saturating_sub(self.timed) as f64;
        self.timed = served;
    }
}

/// The draw of a request in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) kind: Kind,
    shard: u8,
    draw: u32,
    limit: u32,
    /// Set if the request is chosen whatever its size.
    begun: Option<Instant>,
}

impl Ticket {
    /// The same draw, for a request that began earlier.
    pub(crate) fn backdated(self, begun: Instant) -> Ticket {
        let begun = self.begun.map(|_| begun);
        Ticket { begun, ..self }
    }

    /// How many requests this one stands for if it has this size. `None` if it is not chosen.
    #[inline]
    pub(crate) fn weight(&self, bytes: usize) -> Option<f64> {
        let by_size = (bytes as u64).min(CERTAIN_BYTES) * (DRAWS / CERTAIN_BYTES);
        let chosen = by_size.max(u64::from(self.limit) + 1);
        (u64::from(self.draw) < chosen).then(|| DRAWS as f64 / chosen as f64)
    }
}

/// The finalizer of SplitMix64.
#[inline]
fn mix(n: u64) -> u64 {
    let n = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

impl Default for Sampler {
    fn default() -> Sampler {
        Sampler {
            shards: Default::default(),
            limits: KINDS.map(|_| AtomicU32::new(u32::MAX)),
            samples: Mutex::default(),
        }
    }
}

impl Sampler {
    /// A request begins. `thread` is any number that differs between threads.
    #[inline]
    pub(crate) fn begin(&self, kind: Kind, thread: usize) -> Ticket {
        let shard = mix(thread as u64) as usize % SHARDS;
        let number = self.shards[shard].draws.fetch_add(1, Relaxed);
        let draw = (mix(number ^ ((shard as u64) << 56)) >> 32) as u32;
        let limit = self.limits[kind as usize].load(Relaxed);
        Ticket {
            kind,
            shard: shard as u8,
            draw,
            limit,
            begun: (draw <= limit).then(Instant::now),
        }
    }

    /// A request has ended as its kind says.
    #[inline]
    pub(crate) fn finish(&self, ticket: &Ticket) {
        self.shards[usize::from(ticket.shard)].served[ticket.kind as usize].fetch_add(1, Relaxed);
        if let Some(begun) = ticket.begun {
            self.add_sample(ticket.kind, begun.elapsed());
        }
    }

    #[cold]
    fn add_sample(&self, kind: Kind, took: Duration) {
        let samples = &mut lock(&self.samples)[kind as usize];
        samples.latest = took;
        samples.extrapolate(self.served(kind));
        samples.in_period += 1;
        if samples.in_period.is_multiple_of(2 * TARGET) {
            let limit = &self.limits[kind as usize];
            limit.store((limit.load(Relaxed) / 2).max(MIN_LIMIT), Relaxed);
        }
    }

    fn served(&self, kind: Kind) -> u64 {
        let of_shard = |shard: &Shard| shard.served[kind as usize].load(Relaxed);
        self.shards.iter().map(of_shard).sum()
    }

    /// The number of requests that have succeeded, and an estimate of their total time in seconds.
    pub fn totals(&self, kind: Kind) -> (u64, f64) {
        let samples = &mut lock(&self.samples)[kind as usize];
        samples.extrapolate(self.served(kind));
        (samples.timed, samples.seconds)
    }

    /// Sets the probabilities for the rates of the period that ends.
    pub fn next_period(&self) {
        for kind in KINDS {
            let samples = &mut lock(&self.samples)[kind as usize];
            let served = self.served(kind);
            samples.extrapolate(served);
            let one_in = (served.saturating_sub(samples.served_before_period) / TARGET).max(1);
            (samples.in_period, samples.served_before_period) = (0, served);
            let limit = (u64::from(u32::MAX) / one_in) as u32;
            self.limits[kind as usize].store(limit.max(MIN_LIMIT), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(sampler: &Sampler, kind: Kind, bytes: usize) -> Option<f64> {
        let ticket = sampler.begin(kind, 1);
        sampler.finish(&ticket);
        ticket.weight(bytes)
    }

    #[test]
    fn low_rates_are_exact_before_during_and_after_a_flood_of_the_other_kind() {
        let sampler = Sampler::default();
        let is_exact = |kind| (0..150).all(|_| serve(&sampler, kind, 10) == Some(1.0));
        assert!(is_exact(Kind::Read));
        let chosen = (0..200_000)
            .filter_map(|_| serve(&sampler, Kind::Read, 10))
            .count();
        assert!(chosen < 2500, "a burst lowers the probability at once: {chosen}");
        assert!(is_exact(Kind::Write));
        sampler.next_period();
        assert!(!is_exact(Kind::Read));
        sampler.next_period();
        sampler.next_period();
        assert!(is_exact(Kind::Read));
        assert!(sampler.totals(Kind::Read).0 > 200_300);
        assert_eq!(sampler.totals(Kind::Write).0, 150);
    }

    #[test]
    fn periodic_patterns_and_rare_large_requests_are_estimated_without_bias() {
        const RATE: usize = 12_800;
        let sampler = Sampler::default();
        let (mut by_phase, mut medium, mut huge, mut chosen) = ([0.0; 4], 0.0, 0.0, 0);
        for _ in 0..60 {
            for n in 0..RATE {
                let weight = serve(&sampler, Kind::Write, 100);
                by_phase[n % 4] += weight.unwrap_or(0.0);
                chosen += usize::from(weight.is_some());
            }
            medium += (0..20)
                .filter_map(|_| serve(&sampler, Kind::Write, 200_000))
                .sum::<f64>();
            huge += serve(&sampler, Kind::Write, 1 << 20).unwrap_or(0.0);
            sampler.next_period();
        }
        for estimate in by_phase {
            assert!((estimate / (15 * RATE) as f64 - 1.0).abs() < 0.1, "{by_phase:?}");
        }
        assert!((medium / 1200.0 - 1.0).abs() < 0.15, "{medium}");
        assert_eq!(huge, 60.0);
        assert!(chosen < 8000, "{chosen}");
        assert_eq!(sampler.totals(Kind::Write).0, 60 * (RATE as u64 + 21));
    }

    #[test]
    fn a_sample_gives_its_time_to_the_requests_since_the_previous_one() {
        let sampler = Sampler::default();
        let served = &sampler.shards[3].served[Kind::Read as usize];
        served.store(10, Relaxed);
        sampler.add_sample(Kind::Read, Duration::from_secs(2));
        served.store(15, Relaxed);
        sampler.next_period();
        served.store(16, Relaxed);
        sampler.add_sample(Kind::Read, Duration::from_secs(100));
        assert_eq!(sampler.totals(Kind::Read), (16, 130.0));
    }
}
