//! The cluster that a test drives step by step.

use std::fmt;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{Disk, NodeId, StateMachine};
use quorate_node::Event;

use crate::failure::{Failure, FailureKind};
use crate::report::Report;
use crate::setup::Open;
use crate::world::{Reply, World};

/// A simulated cluster, from [`TestCluster::start`](crate::TestCluster::start). Its members are numbered from
/// 1. Time passes only within its methods.
///
/// Every step returns a [`Failure`] if a check fails meanwhile, and all later steps return the same one. A
/// request returns when one member has replied, so end a test with [`settle`](Cluster::settle) to check the
/// others.
pub struct Cluster<S: StateMachine> {
    pub(crate) world: World<S>,
    pub(crate) open: Rc<Open<S>>,
    pub(crate) seed: u64,
}

impl<S: StateMachine> Cluster<S> {
    fn step<T>(&mut self, step: impl FnOnce(&mut World<S>) -> Result<T, Failure>) -> Result<T, Failure> {
        let result = match self.world.failed.clone() {
            Some(failure) => Err(failure),
            None => step(&mut self.world),
        };
        result.map_err(|mut failure| {
            (failure.seed, failure.scripted) = (self.seed, true);
            failure
        })
    }

    /// All members, running or not.
    pub fn members(&self) -> Vec<NodeId> {
        self.world.ids()
    }

    /// What has happened so far.
    pub fn report(&self) -> Report {
        self.world.cx.report
    }

    /// Waits until a connected majority has a leader, and returns it.
    pub fn leader(&mut self) -> Result<NodeId, Failure> {
        self.step(World::wait_for_leader)
    }

    /// Proposes a command on a member and waits for its output. Without a majority, this fails as
    /// [`NotExecuted`](FailureKind::NotExecuted) or [`OutcomeUnknown`](FailureKind::OutcomeUnknown).
    pub fn propose(&mut self, id: NodeId, command: impl Into<Bytes>) -> Result<S::Output, Failure> {
        self.step(|world| {
            world.running(id)?;
            let token = world.request(id, |token, deadline| Event::Propose {
                token,
                command: command.into(),
                deadline,
            });
            match world.wait_for_reply(token)? {
                Reply::Output(output) => Ok(output),
                reply => Err(rejected(id, &reply)),
            }
        })
    }

    /// A linearizable read on a member. Without a majority, this fails.
    pub fn read<T>(&mut self, id: NodeId, read: impl FnOnce(&S) -> T) -> Result<T, Failure> {
        self.step(|world| {
            world.running(id)?;
            let token = world.request(id, |token, deadline| Event::Read {
                token,
                forward: true,
                deadline,
            });
            match world.wait_for_reply(token)? {
                Reply::Readable => Ok(read(&world.running(id)?.machine.state)),
                reply => Err(rejected(id, &reply)),
            }
        })
    }

    /// Reads a member's state as it is, which may be stale.
    pub fn local<T>(&mut self, id: NodeId, read: impl FnOnce(&S) -> T) -> Result<T, Failure> {
        self.step(|world| Ok(read(&world.running(id)?.machine.state)))
    }

    /// Separates these members from the others. This replaces an earlier partition.
    pub fn partition(&mut self, side: &[NodeId]) -> Result<(), Failure> {
        self.step(|world| {
            side.iter().try_for_each(|id| world.member(*id).map(drop))?;
            world.partition(side);
            Ok(())
        })
    }

    /// Ends the partition. Members reconnect as time passes.
    pub fn heal(&mut self) {
        self.world.heal();
    }

    /// Cuts a member's power. The seed decides which of its unsynced writes survive.
    pub fn crash(&mut self, id: NodeId) -> Result<(), Failure> {
        self.step(|world| {
            world.running(id)?;
            world.crash(id);
            Ok(())
        })
    }

    /// Starts a member from its disk. A running member is crashed first.
    pub fn restart(&mut self, id: NodeId) -> Result<(), Failure> {
        self.step(|world| {
            if world.member(id)?.process.is_some() {
                world.crash(id);
            }
            world.start(id)
        })
    }

    /// Like [`restart`](Cluster::restart), but the member uses `open` from now on, as after an upgrade.
    pub fn restart_with(
        &mut self,
        id: NodeId,
        open: impl Fn(Arc<dyn Disk>) -> io::Result<S> + 'static,
    ) -> Result<(), Failure> {
        self.step(|world| world.member(id).map(|member| member.open = Rc::new(open)))?;
        self.restart(id)
    }

    /// [Settles](Cluster::settle) the cluster, adds a member with an empty disk, and waits until it is a
    /// voter.
    pub fn join(&mut self) -> Result<NodeId, Failure> {
        let open = self.open.clone();
        self.step(|world| world.join(open))
    }

    /// Like [`join`](Cluster::join), for a member that uses `open`.
    pub fn join_with(
        &mut self,
        open: impl Fn(Arc<dyn Disk>) -> io::Result<S> + 'static,
    ) -> Result<NodeId, Failure> {
        self.step(|world| world.join(Rc::new(open)))
    }

    /// Runs urgent jobs on a member until what it has applied is durable, or it has no more jobs. Its log
    /// then drops the durable entries.
    pub fn checkpoint(&mut self, id: NodeId) -> Result<(), Failure> {
        self.step(|world| world.checkpoint(&[id]))
    }

    /// Makes a member install a snapshot: isolates it, has the others checkpoint and compact their logs,
    /// heals the partition, and waits for the install. A majority must be running besides this member. It is
    /// a [`Usage`](FailureKind::Usage) failure if the state machine does not let the log be compacted.
    pub fn install_snapshot(&mut self, id: NodeId) -> Result<(), Failure> {
        self.step(|world| {
            world.running(id)?;
            world.partition(&[id]);
            let index = world.leave_behind(id);
            world.heal();
            let Some(index) = index? else {
                let why = "no snapshot is needed, because `durable` or `log_retention` keeps the log";
                return Err(Failure::new(FailureKind::Usage, &[id], why));
            };
            world.wait("the snapshot install", |world| world.has_applied(id, index))
        })
    }

    /// Lets simulated time pass. The election timeout is one second.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failure> {
        self.step(|world| world.run_for(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Heals the partition, restarts crashed members, and waits until every member has applied the whole log.
    pub fn settle(&mut self) -> Result<(), Failure> {
        self.step(World::settle)
    }
}

impl<S: StateMachine> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("seed", &self.seed)
            .field("running", &self.world.cx.running)
            .finish_non_exhaustive()
    }
}

pub(crate) fn rejected<S: StateMachine>(id: NodeId, reply: &Reply<S>) -> Failure {
    let (kind, what, why) = match reply {
        Reply::Failed(quorate_node::Failure::NotDone(why)) => (FailureKind::NotExecuted, "not executed", why),
        Reply::Failed(quorate_node::Failure::Unknown(why)) => {
            (FailureKind::OutcomeUnknown, "outcome unknown", why)
        }
        _ => unreachable!("a request ends with its own kind of reply or with a failure"),
    };
    Failure::new(kind, &[id], format!("request to member {id}: {what}: {why}"))
}
