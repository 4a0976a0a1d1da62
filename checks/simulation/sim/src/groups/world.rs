//! Virtual time and the queue of events. Events of equal time happen in the order in which they were scheduled.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_base::{GroupId, NodeId};

use super::host::{Host, Process};
use super::oracle::Oracle;
use super::storage::Results;
use super::workload::Workload;
use super::{Counts, Params};
use crate::failure::Failure;
use crate::net::Network;
use crate::rng::{Rng, mix};
use crate::trace::Nanos;

/// No correct run comes near this number of events.
const MAX_EVENTS: u64 = 5_000_000;

pub(super) enum Happening {
    /// Something for one run of a host's process. It waits while the process is paused.
    Local(NodeId, u64, Local),
    Start(NodeId),
    Resume(NodeId),
    /// The partition with this name ends.
    Mend(u64),
    Fault,
    Request,
    Operation,
}

pub(super) enum Local {
    Turn(GroupId),
    /// A heartbeat interval has passed.
    Tick,
    /// The transport checks its connections. It does so regularly if `repeats`.
    Dial {
        repeats: bool,
    },
    Frame {
        from: NodeId,
        bytes: Bytes,
        connection: u64,
    },
    DiskTurn,
    DiskDone(Results),
}

pub(super) struct World {
    pub params: Params,
    pub now: Nanos,
    pub rng: Rng,
    pub hosts: BTreeMap<NodeId, Host>,
    pub net: Network,
    pub oracle: Oracle,
    pub workload: Workload,
    /// The end of the current period of faults.
    pub active_until: Nanos,
    /// The time and group of the last envelope other than a beat.
    pub last_envelope: (Nanos, GroupId),
    pub counts: Counts,
    pub hash: u64,
    queue: BTreeMap<(Nanos, u64), Happening>,
    scheduled: u64,
    is_traced: bool,
}

impl World {
    pub fn new(params: Params, is_traced: bool) -> World {
        let mut rng = Rng::new(mix(params.seed));
        let ids: Vec<NodeId> = (1..=params.hosts).map(NodeId).collect();
        let mut world = World {
            now: 0,
            hosts: ids.iter().map(|id| (*id, Host::new(&mut rng))).collect(),
            net: Network::new(&ids, params.net.clone(), rng.fork()),
            oracle: Oracle::default(),
            workload: Workload::default(),
            active_until: 0,
            last_envelope: (0, GroupId::ZERO),
            counts: Counts::new(),
            hash: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            is_traced,
            params,
            rng,
        };
        ids.into_iter()
            .for_each(|id| world.after(0, Happening::Start(id)));
        world
    }

    pub fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).expect("hosts are never removed")
    }

    /// The process of a host that is running.
    pub fn process(&mut self, id: NodeId) -> &mut Process {
        self.host(id).process.as_mut().expect("the host is running")
    }

    pub fn host_ids(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    pub fn random_host(&mut self) -> NodeId {
        NodeId(self.rng.within(1..self.params.hosts + 1))
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn trace(&self, host: NodeId, what: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>11.6} h{host} {what}", self.now as f64 / 1e9);
        }
    }

    pub fn after(&mut self, delay: Nanos, happening: Happening) {
        self.scheduled += 1;
        self.queue.insert((self.now + delay, self.scheduled), happening);
    }

    /// Schedules something for the host's current process.
    pub fn locally(&mut self, delay: Nanos, host: NodeId, local: Local) {
        let run = self.hosts[&host].run;
        self.after(delay, Happening::Local(host, run, local));
    }

    /// Forgets the scheduled faults, their ends, and the clients' next steps.
    pub fn cancel_faults(&mut self) {
        self.queue
            .retain(|_, happening| matches!(happening, Happening::Local(..)));
    }

    pub fn run_for(&mut self, duration: Nanos) -> Result<(), Failure> {
        let end = self.now + duration;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), happening) = next.remove_entry();
            (self.now, self.hash) = (at, mix(self.hash ^ at));
            if self.scheduled > MAX_EVENTS {
                return Err(Failure::Liveness(format!("more than {MAX_EVENTS} events")));
            }
            self.happen(happening)?;
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Failure> {
        match happening {
            Happening::Local(host, run, local) => return self.deliver(host, run, local),
            Happening::Start(host) => return self.start(host),
            Happening::Resume(host) => {
                let reads = self.now < self.active_until && self.rng.coin();
                return self.resume(host, reads);
            }
            Happening::Mend(name) => self.net.mend(name),
            Happening::Fault => self.inject_fault(),
            Happening::Request => self.send_request(),
            Happening::Operation => self.operate(),
        }
        Ok(())
    }

    pub fn deliver(&mut self, id: NodeId, run: u64, local: Local) -> Result<(), Failure> {
        let host = self.host(id);
        let Some(process) = host.process.as_mut().filter(|_| host.run == run) else {
            return Ok(());
        };
        if let Some(waiting) = &mut process.paused {
            waiting.push(local);
            return Ok(());
        }
        match local {
            Local::Turn(group) => self.turn(id, group)?,
            Local::Tick => self.tick(id),
            Local::Dial { repeats } => self.dial(id, repeats),
            Local::Frame {
                from,
                bytes,
                connection,
            } => self.receive((from, id), connection, bytes)?,
            Local::DiskTurn => self.disk_turn(id)?,
            Local::DiskDone(results) => self.disk_done(id, results)?,
        }
        self.spread_view(id);
        Ok(())
    }
}
