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
    /// The number of events.
    pub steps: u64,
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
        let before = (answered(&self.world), self.world.trace.lines(), self.world.steps);
        let end = self.world.now + time;
        while self.world.step(end)? {}
        Ok(Measured {
            time,
            operations: answered(&self.world) - before.0,
            lines: self.world.trace.lines() - before.1,
            steps: self.world.steps - before.2,
        })
    }
}
