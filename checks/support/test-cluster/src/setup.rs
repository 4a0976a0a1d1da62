//! The settings of a test cluster, and the two ways to run one.

use std::fmt::{self, Debug};
use std::io;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_base::{Disk, StateMachine};
use quorate_node::handshake::FEATURE_LEVEL;

use crate::failure::{Failure, FailureKind};
use crate::history::Projection;
use crate::machine::{Machine, has_sessions};
use crate::parts::rng::Rng;
use crate::random::Run;
use crate::report::Report;
use crate::script::Cluster;
use crate::world::World;

/// With fewer members, no majority remains after a fault.
const MEMBERS: RangeInclusive<usize> = 3..=9;
const DEFAULT_SEEDS: u64 = 20;
const DEFAULT_ROUNDS: usize = 2;
/// Members apply an entry within microseconds of real time, so a clock with a resolution of seconds would
/// show them all the same value. One more member therefore applies the first seed's log this much later.
const REPLAY_DELAY: Duration = Duration::from_secs(1);

pub(crate) type Open<S> = dyn Fn(Arc<dyn Disk>) -> io::Result<S>;

/// The settings of a simulated cluster of `S`.
///
/// By default, states are compared by [`StateMachine::state_hash`], or by the bytes of their snapshots if
/// there is no hash, and outputs are not compared.
pub struct TestCluster<S: StateMachine> {
    pub(crate) open: Rc<Open<S>>,
    pub(crate) members: usize,
    pub(crate) compare_states: Option<Rc<Projection<S>>>,
    pub(crate) compare_outputs: Option<Rc<Projection<S::Output>>>,
    first_seed: u64,
    seeds: u64,
    rounds: usize,
}

impl<S: StateMachine> TestCluster<S> {
    /// `open` opens a member's state machine on its disk, as for `quorate::Builder::start`. It is called at
    /// every start of every member.
    pub fn new(open: impl Fn(Arc<dyn Disk>) -> io::Result<S> + 'static) -> TestCluster<S> {
        TestCluster {
            open: Rc::new(open),
            members: 3,
            compare_states: None,
            compare_outputs: None,
            first_seed: 0,
            seeds: DEFAULT_SEEDS,
            rounds: DEFAULT_ROUNDS,
        }
    }

    /// Sets the number of founding members, from 3 (the default) to 9.
    #[must_use]
    pub fn members(self, members: usize) -> Self {
        TestCluster { members, ..self }
    }

    /// Compares what `projection` returns instead of snapshot bytes. A state hash is still compared.
    #[must_use]
    pub fn compare_by<T: PartialEq + Debug + 'static>(
        mut self,
        projection: impl Fn(&S) -> T + 'static,
    ) -> Self {
        self.compare_states = Some(Rc::new(move |state| Box::new(projection(state))));
        self
    }

    /// Also compares the outputs of commands.
    #[must_use]
    pub fn compare_outputs(self) -> Self
    where
        S::Output: Clone + PartialEq + Debug,
    {
        self.compare_outputs_by(S::Output::clone)
    }

    /// Also compares what `projection` returns for the outputs of commands.
    #[must_use]
    pub fn compare_outputs_by<T: PartialEq + Debug + 'static>(
        mut self,
        projection: impl Fn(&S::Output) -> T + 'static,
    ) -> Self {
        self.compare_outputs = Some(Rc::new(move |output| Box::new(projection(output))));
        self
    }

    /// Makes [`run`](TestCluster::run) use this many seeds. The default is 20. They count up from 0, or from
    /// the one given to [`seed`](TestCluster::seed) before.
    #[must_use]
    pub fn seeds(self, seeds: u64) -> Self {
        TestCluster { seeds, ..self }
    }

    /// Makes [`run`](TestCluster::run) use only this seed, to replay a failure.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        TestCluster {
            first_seed: seed,
            seeds: 1,
            ..self
        }
    }

    /// Makes [`run`](TestCluster::run) go through all faults this many times per seed, for longer histories.
    /// The default is 2.
    #[must_use]
    pub fn rounds(self, rounds: usize) -> Self {
        TestCluster { rounds, ..self }
    }

    /// Runs one cluster per seed through partitions, crashes, checkpoints, snapshot installs and a join,
    /// while proposing the commands that `command` generates. Each seed gets its own clone of the generator,
    /// so that it can be replayed alone.
    ///
    /// A successful run takes at least one second, in order to detect an `apply` that reads the time in
    /// seconds.
    ///
    /// # Errors
    /// The first failure. It is a [`Usage`](FailureKind::Usage) failure if no command has reached `apply`.
    pub fn run<C: Into<Bytes>>(&self, command: impl FnMut(&mut Rng) -> C + Clone) -> Result<Report, Failure> {
        let of_seed = |seed| {
            move |mut failure: Failure| {
                failure.seed = seed;
                failure
            }
        };
        self.check().map_err(of_seed(self.first_seed))?;
        let run = |seed| {
            let mut command = command.clone();
            self.run_seed(seed, &mut |rng| command(rng).into())
                .map_err(of_seed(seed))
        };
        let mut first = run(self.first_seed)?;
        let finished = Instant::now();
        let mut report = Report::default();
        let mut has_executed = first.cx.history.has_executed;
        for offset in 1..self.seeds {
            let world = run(self.first_seed.wrapping_add(offset))?;
            has_executed |= world.cx.history.has_executed;
            report += world.cx.report;
        }
        if has_sessions::<S>() && !has_executed {
            let why = "no command has reached `apply`, so nothing was tested: generate the commands with \
                       `typed::encode_command`, or as `SessionCommand::Plain { command }.encode()`";
            return Err(of_seed(self.first_seed)(Failure::new(
                FailureKind::Usage,
                &[],
                why,
            )));
        }
        std::thread::sleep(REPLAY_DELAY.saturating_sub(finished.elapsed()));
        let id = first.next_id();
        if let Err(stop) = Machine::replay(id, &*self.open, FEATURE_LEVEL, &mut first.cx) {
            first.stop(id, stop).map_err(of_seed(self.first_seed))?;
        }
        report += first.cx.report;
        Ok(report)
    }

    fn run_seed(&self, seed: u64, command: &mut dyn FnMut(&mut Rng) -> Bytes) -> Result<World<S>, Failure> {
        let mut world = World::new(self, seed);
        let mut run = Run {
            command_rng: world.cx.rng.fork(),
            world: &mut world,
            open: self.open.clone(),
            command,
        };
        run.run(self.rounds)?;
        if world.cx.report.commands == 0 {
            let why = "no command was committed: the generated commands may exceed the size limit";
            return Err(Failure::new(FailureKind::Usage, &[], why));
        }
        Ok(world)
    }

    /// Starts one cluster for a script, and waits until it has a leader. The same seed and the same steps
    /// give the same run.
    ///
    /// # Errors
    /// If a setting is invalid, a state machine cannot be opened, or the initial states differ.
    pub fn start(&self, seed: u64) -> Result<Cluster<S>, Failure> {
        self.check().map_err(|mut failure| {
            (failure.seed, failure.scripted) = (seed, true);
            failure
        })?;
        let mut cluster = Cluster {
            world: World::new(self, seed),
            open: self.open.clone(),
            seed,
        };
        cluster.settle()?;
        Ok(cluster)
    }

    fn check(&self) -> Result<(), Failure> {
        let why = if !MEMBERS.contains(&self.members) {
            format!("`members` must be from {} to {}", MEMBERS.start(), MEMBERS.end())
        } else if self.seeds == 0 || self.rounds == 0 {
            "`seeds` and `rounds` must be at least 1".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(FailureKind::Usage, &[], why))
    }
}

impl<S: StateMachine> Debug for TestCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("members", &self.members)
            .field("first_seed", &self.first_seed)
            .field("seeds", &self.seeds)
            .field("rounds", &self.rounds)
            .finish_non_exhaustive()
    }
}
