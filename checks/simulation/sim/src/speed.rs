//! How much work the simulator makes of virtual time. The cluster has five healthy nodes with the server's
//! default timing. All checks are on, and the cluster is idle or under load.

use crate::failure::Failure;
use crate::params::{MS, Params, SEC};
use crate::scenario::Scenario;
use crate::trace::Nanos;
use crate::world::World;

/// A cluster to measure.
pub struct Benchmark {
    world: World,
}

/// What happened during a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measured {
    /// Virtual time.
    pub time: Nanos,
    /// The number of answered requests.
    pub operations: u64,
    /// The number of lines in the trace.
    pub lines: u64,
}

impl Benchmark {
    /// Five nodes without faults, and a leader. If `loaded`, clients send about a hundred requests a second.
    pub fn new(loaded: bool) -> Result<Benchmark, Failure> {
        let mut scenario = Scenario::with(5, 1, |params: &mut Params| {
            params.clients = if loaded { 22 } else { 1 };
            params.think = 400 * MS;
            params.keys = 40;
        });
        scenario.elect()?;
        scenario.run(2 * SEC)?;
        let mut world = scenario.world;
        world.silent = !loaded;
        if loaded {
            for client in 0..world.clients.len() {
                world.client_turn(client);
            }
        }
        Ok(Benchmark { world })
    }

    /// Lets this much virtual time pass.
    pub fn run(&mut self, time: Nanos) -> Result<Measured, Failure> {
        let answered = |world: &World| (world.calls.len() - world.pending.len()) as u64;
        let before = (answered(&self.world), self.world.trace.lines());
        let end = self.world.now + time;
        while self.world.step(end)? {}
        Ok(Measured {
            time,
            operations: answered(&self.world) - before.0,
            lines: self.world.trace.lines() - before.1,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a deadline moves, its old wake event must not schedule another one, and so on for ever.
    #[test]
    fn the_number_of_events_stays_in_proportion_to_the_work() {
        let mut benchmark = Benchmark::new(true).unwrap();
        let before = benchmark.world.steps;
        let covered = benchmark.run(60 * SEC).unwrap();
        let steps = benchmark.world.steps - before;
        assert!(steps < 2 * covered.lines, "{steps} steps, {covered:?}");
    }

    #[test]
    fn the_load_is_a_hundred_requests_a_second_and_idle_is_none() {
        let covered = Benchmark::new(true).unwrap().run(20 * SEC).unwrap();
        assert!((2_000..2_600).contains(&covered.operations), "{covered:?}");
        let covered = Benchmark::new(false).unwrap().run(20 * SEC).unwrap();
        assert_eq!(covered.operations, 0);
        assert!(covered.lines > 100, "heartbeats go on: {covered:?}");
    }
}
