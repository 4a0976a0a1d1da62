//! A run from its beginning to its report. After the time of faults, a part of the cluster is healed
//! (`healed_core`), then all of it (`healing`). The verdict is in `judge`.

use std::collections::BTreeMap;

use quorate_base::{NodeId, StateMachine};

use crate::coverage::Coverage;
use crate::failure::{Failure, catch};
use crate::healed_core::Excuse;
use crate::history::Call;
use crate::host::Host;
use crate::model::Change;
use crate::operator::show;
use crate::params::{MS, Params, SEC};
use crate::picture::{Picture, Topic};
use crate::trace::{Nanos, View};
use crate::world::World;
use crate::zookeeper;

/// The report of a run that has passed.
#[derive(Clone, Debug)]
pub struct Report {
    /// The parameters.
    pub params: Params,
    /// The faults and rare events of the run.
    pub coverage: Coverage,
    /// The hash of the trace. Equal runs have equal hashes.
    pub trace_hash: u64,
    /// Virtual time.
    pub elapsed: Nanos,
    /// The calls of all clients.
    pub calls: Vec<Call>,
    /// The committed changes by revision.
    pub changes: BTreeMap<i64, Change>,
    /// The number of terms with a leader.
    pub elections: usize,
    /// The proof that nothing could be demanded of the healed core.
    pub excused: Option<Excuse>,
    /// The number of watchers created. A watcher counts again after each change of node.
    pub watch_requests: u64,
    /// The number of responses to watchers: events, progress and cancellations.
    pub watch_responses: u64,
    /// What the ZooKeeper and Consul workloads did, if there were any.
    pub zookeeper: zookeeper::Counts,
}

/// The end of a run: a report, or a failure and the hash of the trace up to it.
pub type Verdict = Result<Report, (Failure, u64)>;

/// Runs a seed's parameters to the end.
pub fn run(params: Params, print: bool) -> Verdict {
    watch(params, if print { View::Lines } else { View::Hash }).0
}

/// Like [`run`], but can also keep a picture.
pub fn watch(params: Params, view: View) -> (Verdict, Option<Box<Picture>>) {
    let mut world = World::new(params, view);
    // A panic of the simulator itself is also a failure with a picture.
    let result = catch(|| world.play())
        .map_err(Failure::Crash)
        .and_then(|played| played);
    if let Err(failure) = &result {
        let words = format_args!("FAILURE: {failure}");
        world.trace.mark(Topic::Failure, world.now, None, words);
    }
    let result = match result {
        Ok(()) => Ok(world.report()),
        Err(failure) => Err((failure, world.trace.hash())),
    };
    (result, world.trace.into_picture())
}

impl World {
    fn play(&mut self) -> Result<(), Failure> {
        let (duration, wanted) = (self.params.duration, self.params.operations as usize);
        while self.step(duration)? {}
        let limit = duration + 600 * SEC;
        while self.operations() < wanted {
            if !self.step(limit)? {
                let made = self.operations();
                return Err(Failure::Liveness(format!(
                    "only {made} requests in {} s",
                    self.now / SEC
                )));
            }
        }
        while !self.coverage.missing(&self.wanted).is_empty() && self.step(limit)? {}
        self.conclude()
    }

    /// Heals a part of the cluster and then all of it, and checks each time what must be true then.
    pub(crate) fn conclude(&mut self) -> Result<(), Failure> {
        self.healing = true;
        self.remove_impostor()?;
        self.settle_doubts()?;
        if !self.silent {
            // Scenarios decide themselves which nodes are cut off.
            self.check_core_liveness()?;
        }
        self.heal();
        self.await_replacements()?;
        self.await_leader()?;
        self.await_answers()?;
        self.await_lasting_leader()?;
        self.conclude_zookeeper()?;
        self.await_expiry()?;
        let members = self.members();
        self.last_requests(&members)?;
        self.await_convergence(&members)?;
        self.await_watchers()?;
        self.judge()
    }

    /// The report of this run.
    pub(crate) fn report(&mut self) -> Report {
        let mut counts = self.zookeeper.take().map(|load| load.counts).unwrap_or_default();
        counts.append(&mut self.consul.counts);
        Report {
            trace_hash: self.trace.hash(),
            elapsed: self.now,
            changes: self.checker.machines.model().changes().clone(),
            elections: self.checker.elections(),
            excused: self.excused.take(),
            coverage: std::mem::take(&mut self.coverage),
            calls: std::mem::take(&mut self.calls),
            params: self.params.clone(),
            watch_requests: self.watch_requests,
            watch_responses: self.watch_responses,
            zookeeper: counts,
        }
    }

    /// Handles events until `done` is true, for at most `time`.
    pub(crate) fn until(
        &mut self,
        time: Nanos,
        what: &str,
        done: impl Fn(&World) -> bool,
    ) -> Result<(), Failure> {
        let end = self.now + time;
        while !done(self) {
            if !self.step(end)? {
                return Err(self.missing(what, time));
            }
        }
        Ok(())
    }

    /// The failure of a condition that did not become true in time.
    pub(crate) fn missing(&self, what: &str, time: Nanos) -> Failure {
        let mut states: Vec<String> = self.hosts.values().map(describe).collect();
        states.push(show(self.checker.commits().config()));
        let millis = time / MS;
        Failure::Liveness(format!("no {what} within {millis} ms: {}", states.join("; ")))
    }

    /// The members of the committed configuration. All demands at the end of a run are on them.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.checker.commits().config().members().into_iter().collect()
    }

    fn await_answers(&mut self) -> Result<(), Failure> {
        // The operator's requests have long deadlines, and may wait for each other.
        self.until(30 * SEC, "answers to all requests", |world| {
            world.pending.is_empty() && world.operator.is_idle()
        })
    }
}

fn describe(host: &Host) -> String {
    match &host.process {
        None => format!("n{} is down", host.id),
        Some(process) => {
            let raft = process.node.raft();
            let (term, commit, last, applied) =
                (raft.term(), raft.commit(), raft.last(), process.kv.applied());
            format!(
                "n{} {:?} t{term}, log {last}, commit {commit}, applied {applied}",
                host.id,
                raft.role()
            )
        }
    }
}
