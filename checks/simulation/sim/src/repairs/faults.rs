//! Damages stores and changes the membership, at random or as a test chooses. Random damage always leaves a
//! healthy majority in every configuration, so every repair must end.

use quorate_base::{Index, NodeId};
use quorate_node::handshake::FEATURE_LEVEL;
use quorate_node::repair::{RepairLimit, RepairProgress};
use quorate_raft::{Change, Promote};

use super::{Event, Settings};
use crate::disk::STORE;
use crate::failure::Failure;
use crate::operator::about;
use crate::params::{MS, Params, SEC};
use crate::picture::Topic;
use crate::plan::{Fault, When};
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// The parameters of a seed in which stores are repaired. The other faults are those of [`Params::draw`], except
/// the ones that end with the replacement of a member.
pub fn draw(seed: u64) -> Params {
    let mut rng = Rng::new(seed ^ 0x7265_7061_6972);
    let mut params = Params::draw(seed);
    params.nodes = params.nodes.max(rng.pick(&[3, 3, 5]));
    (params.features, params.churn) = (FEATURE_LEVEL, None);
    params.plan.retain(|strike| {
        let is_kept = !matches!(
            strike.fault,
            Fault::Impostor(_)
                | Fault::BitRot { .. }
                | Fault::RotInUse { .. }
                | Fault::LostWrite { .. }
                | Fault::MisdirectedWrite { .. }
                | Fault::StoreRot { .. }
                | Fault::StoreLostWrite { .. }
        );
        is_kept && !matches!(strike.when, When::Only(_))
    });
    params.repairs = Some(Settings {
        limit: RepairLimit::new(rng.pick(&[1, 2, 100]), 30),
        pause: Some(rng.log_within(500 * MS..3 * SEC)),
    });
    params
}

impl World {
    pub(crate) fn start_repairs(&mut self) {
        if self
            .params
            .repairs
            .is_some_and(|settings| settings.pause.is_some())
        {
            self.after(3 * SEC, Happening::Repair(Event::Strike));
        }
    }

    fn is_healthy(&self, id: NodeId) -> bool {
        let host = self.hosts.get(&id);
        host.is_none_or(|host| host.health.taint == 0 && !host.health.is_suspect)
    }

    /// Waits until every member has a sound store.
    pub(crate) fn await_repairs(&mut self) -> Result<(), Failure> {
        self.until(200 * SEC, "end of all repairs", |world| {
            world.members().into_iter().all(|id| world.is_healthy(id))
        })
    }

    pub(super) fn strike_store(&mut self) -> Result<(), Failure> {
        let pause = self.params.repairs.and_then(|settings| settings.pause);
        let Some(pause) = pause.filter(|_| !self.healing) else {
            return Ok(());
        };
        let pause = self.rng.log_within(pause / 20..pause * 3);
        self.after(pause, Happening::Repair(Event::Strike));
        let running = self.running();
        if running.is_empty() {
            return Ok(());
        }
        let (any, is_leaders_turn) = (self.rng.pick(&running), self.rng.below(3) == 0);
        if self.rng.below(4) == 0 {
            self.change_members(any);
            return Ok(());
        }
        let id = self.leader().filter(|_| is_leaders_turn).unwrap_or(any);
        let config = self.checker.commits().config().clone();
        // There are never fewer voters than founders.
        let may_vote =
            |id: &NodeId| config.is_member(*id) && config.learners.get(id) != Some(&Promote::Never);
        let others = self.hosts.keys().filter(|other| **other != id && may_vote(other));
        let damaged = others.filter(|other| !self.is_healthy(**other)).count() as u64;
        if (may_vote(&id) && damaged >= (self.params.nodes - 1) / 2) || self.is_machine_stopped(id) {
            return Ok(());
        }
        for (is_met, what) in [
            (self.leader() == Some(id), "damaged leaders"),
            (config.learners.contains_key(&id), "damaged learners"),
            (damaged > 0, "damages during another repair"),
            (!self.operator.is_idle(), "damages during a membership change"),
        ] {
            if is_met {
                self.count_repair(what);
            }
        }
        self.host(id).health.spoils_rebuild = self.rng.below(8) == 0;
        if self.rng.below(4) == 0 {
            let down = self.rng.log_within(MS..8 * SEC);
            self.delete_store(id, down);
        } else {
            let unnoticed = self.rng.log_within(MS..20 * SEC);
            self.taint(id, unnoticed);
        }
        Ok(())
    }

    /// Adds a member, or removes one if the founders' number of voters remains.
    fn change_members(&mut self, at: NodeId) {
        let config = self.checker.commits().config().clone();
        let founders = self.params.nodes as usize;
        self.repairs.leaving.take_if(|id| !config.is_member(*id));
        if self.repairs.leaving.is_none() && config.members().len() > founders + 1 && !config.is_joint() {
            let members = config.members().into_iter();
            let is_spare = |id: &NodeId| {
                config.voters.len() > founders || config.learners.get(id) == Some(&Promote::Never)
            };
            let spare: Vec<NodeId> = members.filter(is_spare).collect();
            self.repairs.leaving = (!spare.is_empty()).then(|| self.rng.pick(&spare));
        }
        let change = match self.repairs.leaving {
            Some(id) => Change::Remove(id),
            None if config.members().len() > founders + 1 || !self.operator.is_idle() => return,
            None => {
                let id = self.operator.new_member();
                let promote = self.rng.pick(&[Promote::Never, Promote::WhenCaughtUp]);
                let about = about(id);
                Change::AddLearner { id, promote, about }
            }
        };
        self.reconfigure(at, vec![change], false);
    }

    /// A taint that no other store has.
    pub(super) fn new_taint(&mut self) -> u64 {
        self.repairs.last_taint += 1;
        self.repairs.last_taint
    }

    fn taint(&mut self, id: NodeId, unnoticed: Nanos) {
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(id),
            format_args!("ITS STORE IS TAINTED"),
        );
        self.host(id).health.taint = self.new_taint();
        self.after(unnoticed, Happening::Repair(Event::Scrub(id)));
    }

    pub(super) fn scrub(&mut self, id: NodeId) -> Result<(), Failure> {
        let Some(host) = self.hosts.get(&id).filter(|host| host.health.taint != 0) else {
            return Ok(());
        };
        let is_running = host.paused_until <= self.now && !self.gatherings.contains_key(&id);
        let node = host.process.as_ref().map(|process| &process.node);
        let notices = is_running && node.is_some_and(|node| node.can_repair() && !node.is_machine_stopped());
        // A crash may make it forget the damage before that is recorded.
        self.after(2 * SEC, Happening::Repair(Event::Scrub(id)));
        if notices { self.report_damage(id) } else { Ok(()) }
    }

    fn delete_store(&mut self, id: NodeId, down: Nanos) {
        self.end(id, true, down);
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(id),
            format_args!("ITS STORE IS DELETED"),
        );
        let host = self.host(id);
        let disk = host.disk.mount();
        // A planned error of the disk may leave the store in place.
        let _ = disk.remove(STORE).and_then(|()| disk.sync_dir());
        (host.stored, host.health.is_suspect) = (Index::ZERO, true);
    }
}

impl Scenario {
    /// A cluster whose members repair their stores, at most `limit` times in ten minutes. Their logs retain nothing.
    pub fn with_repairs(nodes: u64, seed: u64, limit: u32) -> Scenario {
        Scenario::with(nodes, seed, |params| {
            (params.keep_entries, params.keep_bytes, params.flush_bytes) = (0, 1 << 10, 1);
            params.repairs = Some(Settings {
                limit: RepairLimit::new(limit, 600),
                pause: None,
            });
        })
    }

    /// Makes a member's store wrong. It notices that after `unnoticed`.
    pub fn taint(&mut self, id: NodeId, unnoticed: Nanos) {
        self.world.taint(id, unnoticed);
    }

    /// Cuts a member's power, and deletes its store.
    pub fn delete_store(&mut self, id: NodeId, down: Nanos) {
        self.world.delete_store(id, down);
    }

    /// The member's next rebuild gives a wrong state.
    pub fn spoil_rebuild(&mut self, id: NodeId) {
        self.world.host(id).health.spoils_rebuild = true;
    }

    /// Replaces a member's wrong store by a right one while the member has not noticed, as a backup would.
    pub fn untaint(&mut self, id: NodeId) {
        self.world.host(id).health.taint = 0;
    }

    /// The repair of a running member.
    pub fn repair(&self, id: NodeId) -> Option<&RepairProgress> {
        self.world.hosts[&id].process.as_ref()?.node.repair()
    }

    /// The first entry in the log of a running member.
    pub fn first_index(&self, id: NodeId) -> Index {
        let process = self.world.hosts[&id].process.as_ref();
        process.expect("it is running").node.raft().log().first()
    }

    /// Whether a member runs with a sound store.
    pub fn is_sound(&self, id: NodeId) -> bool {
        self.is_running(id) && self.world.is_healthy(id)
    }

    /// How often this has happened in repairs.
    pub fn repairs(&self, what: &str) -> u64 {
        self.world.repairs.counts.get(what).copied().unwrap_or(0)
    }
}
