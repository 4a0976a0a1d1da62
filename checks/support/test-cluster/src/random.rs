//! The faults of a random run. Every seed goes through all episodes, so none depends on luck to occur. The
//! seed decides their order, their victims and their timing. Commands are proposed throughout.

use std::rc::Rc;

use bytes::Bytes;
use quorate_base::{NodeId, StateMachine};
use quorate_node::Event;

use crate::failure::Failure;
use crate::machine::Trap;
use crate::parts::disk::Blow;
use crate::parts::rng::Rng;
use crate::parts::{MS, Nanos};
use crate::setup::Open;
use crate::world::World;

/// How long an episode waits for the best moment to inject its fault.
const PATIENCE: Nanos = 3_000 * MS;

#[derive(Clone, Copy)]
enum Episode {
    CrashLeader,
    /// Power fails on one member while it writes, and then on all others.
    CrashAll,
    /// Power fails on each member during a checkpoint, and perhaps again on one during its restart.
    InterruptCheckpoint,
    CrashAfterCheckpoint,
    /// The leader and a random minority are cut off.
    Partition,
    InstallSnapshot,
    /// Power fails while a snapshot is restored.
    InterruptSnapshot,
    Join,
}

pub(crate) struct Run<'a, S: StateMachine> {
    pub world: &'a mut World<S>,
    pub open: Rc<Open<S>>,
    pub command: &'a mut dyn FnMut(&mut Rng) -> Bytes,
    /// The generator's own, so that its draws do not shift the faults.
    pub command_rng: Rng,
}

impl<S: StateMachine> Run<'_, S> {
    pub(crate) fn run(&mut self, rounds: usize) -> Result<(), Failure> {
        self.world.settle()?;
        for round in 0..rounds {
            let mut episodes = vec![
                Episode::CrashLeader,
                Episode::CrashAll,
                Episode::InterruptCheckpoint,
                Episode::CrashAfterCheckpoint,
                Episode::Partition,
                Episode::InstallSnapshot,
                Episode::InterruptSnapshot,
            ];
            episodes.extend((round == 0).then_some(Episode::Join));
            self.rng().shuffle(&mut episodes);
            for episode in episodes {
                self.world.wait_for_leader()?;
                self.traffic()?;
                self.play(episode)?;
                self.world.recover()?;
            }
        }
        self.world.wait_for_leader()?;
        self.traffic()?;
        self.world.settle()
    }

    fn rng(&mut self) -> &mut Rng {
        &mut self.world.cx.rng
    }

    fn any_member(&mut self) -> NodeId {
        let ids = self.world.ids();
        self.rng().pick(&ids)
    }

    /// Proposes a few bursts of commands on random members. The last ones may still be in flight afterwards.
    fn traffic(&mut self) -> Result<(), Failure> {
        for _ in 0..self.rng().within(1..3) {
            for _ in 0..self.rng().within(1..6) {
                let (id, command) = (self.any_member(), (self.command)(&mut self.command_rng));
                self.world.request(id, |token, deadline| Event::Propose {
                    token,
                    command,
                    deadline,
                });
            }
            let pause = self.rng().within(MS..50 * MS);
            self.world.run_for(pause)?;
        }
        Ok(())
    }

    /// Makes power fail in one of the member's next `operations` disk operations.
    fn arm(&mut self, id: NodeId, operations: u64) -> Result<(), Failure> {
        let after = self.rng().within(0..operations);
        self.world.member(id)?.disk.arm(after, Blow::PowerLoss);
        Ok(())
    }

    fn wait_for_checkpoints(&mut self) -> Result<(), Failure> {
        self.world.wait("urgent jobs to make the state durable", |world| {
            let mut processes = world.members.values().flat_map(|member| &member.process);
            processes.all(|process| process.machine.flush_to.is_none())
        })
    }

    fn crash_if_running(&mut self, id: NodeId) {
        if self.world.process(id).is_some() {
            self.world.crash(id);
        }
    }

    fn play(&mut self, episode: Episode) -> Result<(), Failure> {
        let id = self.any_member();
        match episode {
            Episode::CrashLeader => {
                let leader = self.world.wait_for_leader()?;
                self.world.crash(leader);
                self.world.wait_for_leader()?;
                self.traffic()?;
            }
            Episode::CrashAll => {
                self.arm(id, 4)?;
                self.traffic()?;
                self.world
                    .ids()
                    .into_iter()
                    .for_each(|id| self.crash_if_running(id));
            }
            Episode::InterruptCheckpoint => {
                let ids = self.world.ids();
                for &id in &ids {
                    self.world.running(id)?.machine.trap = Some(Trap::Job);
                    self.world.request_checkpoint(id)?;
                }
                self.wait_for_checkpoints()?;
                ids.into_iter().for_each(|id| self.crash_if_running(id));
                self.arm(id, 6)?;
                self.world.start(id)?;
            }
            Episode::CrashAfterCheckpoint => {
                self.world.request_checkpoint(id)?;
                // The job runs while later commands are applied.
                self.traffic()?;
                self.wait_for_checkpoints()?;
                self.world.crash(id);
            }
            Episode::Partition => {
                let (leader, mut side) = (self.world.wait_for_leader()?, self.world.ids());
                let minority = (side.len() - 1) / 2;
                side.retain(|id| *id != leader);
                self.rng().shuffle(&mut side);
                side.truncate(self.rng().below(minority));
                side.push(leader);
                self.world.partition(&side);
                self.traffic()?;
                self.world.wait_for_leader()?;
                self.traffic()?;
            }
            Episode::InstallSnapshot => self.install_snapshot(id, false)?,
            Episode::InterruptSnapshot => self.install_snapshot(id, true)?,
            Episode::Join => drop(self.world.join(self.open.clone())?),
        }
        Ok(())
    }

    fn install_snapshot(&mut self, id: NodeId, interrupt: bool) -> Result<(), Failure> {
        self.world.partition(&[id]);
        self.world.wait_for_leader()?;
        self.traffic()?;
        let Some(index) = self.world.leave_behind(id)? else {
            return Ok(());
        };
        if interrupt {
            self.world.running(id)?.machine.trap = Some(Trap::Restore);
        }
        self.world.heal();
        // Commands are applied on the leader while its snapshot is being read.
        self.world.run_until(PATIENCE, |world| {
            let leader = world.leader().and_then(|leader| world.process(leader));
            world.has_applied(id, index) || leader.is_some_and(|leader| leader.machine.is_sending())
        })?;
        self.traffic()?;
        self.world.wait("the snapshot install", |world| {
            world.process(id).is_none() || world.has_applied(id, index)
        })?;
        if interrupt || self.rng().coin() {
            self.crash_if_running(id);
        }
        Ok(())
    }
}
