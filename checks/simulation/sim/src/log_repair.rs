//! What the driver and the disk thread do about damage in the log: they record checkpoints, scrub, let reads wait
//! for a repair, and pass the repair to the node.

use quorate_base::NodeId;
use quorate_node::stored::checkpoint_mark;
use quorate_wal::{Record, ScrubPosition};

use crate::coverage::Kind;
use crate::effects::{DiskWork, LogRead};
use crate::failure::{Failure, catch};
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::plan::{Fault, Strike, When};
use crate::scenario::Scenario;
use crate::world::{Happening, World};

/// The state of a process.
#[derive(Default)]
pub struct LogRepair {
    /// Reads that have met damage.
    pub waiting: Vec<LogRead>,
    /// The node needs the store to flush.
    pub wants_flush: bool,
    scrubbed: ScrubPosition,
}

/// Whether this batch only records a checkpoint, although it has a truncation and a mark.
pub(crate) fn is_checkpoint(batch: &[Record]) -> bool {
    batch.iter().any(
        |record| matches!(record, Record::Mark { index, body } if checkpoint_mark(*index, body).is_some()),
    )
}

impl World {
    pub(crate) fn plan_log_upkeep(&mut self, id: NodeId) {
        let (run, delay) = (self.hosts[&id].run, self.rng.within(200 * MS..SEC));
        self.after(delay, Happening::LogUpkeep { id, run });
    }

    pub(crate) fn log_upkeep(&mut self, id: NodeId) -> Result<(), Failure> {
        self.plan_log_upkeep(id);
        if self.hosts[&id].stalled_until <= self.now && self.rng.below(4) == 0 {
            self.scrub_log(id)?;
        }
        let Some(process) = self.process(id) else {
            return Ok(());
        };
        let waiting = std::mem::take(&mut process.log_repair.waiting);
        let has_waited = !waiting.is_empty();
        process.disk_queue.extend(waiting.into_iter().map(DiskWork::Read));
        let repaired = process.wal.finish_repair();
        let repair = process.wal.repair();
        if has_waited {
            self.coverage.hit(Kind::DamageRead);
        }
        if let Some(damage) = repaired {
            self.coverage.hit(Kind::LogRepaired);
            let file = damage.file;
            self.trace.mark(
                Topic::Disk,
                self.now,
                Some(id),
                format_args!("has dropped the damage in {file}"),
            );
        }
        let mut wants_flush = false;
        self.step_node_by(id, |node, now| {
            wants_flush = repair.is_some_and(|repair| node.repair_log(now, &repair));
            node.record_checkpoint(now);
        })?;
        if let Some(process) = self.process(id) {
            process.log_repair.wants_flush = wants_flush;
            self.disk_start(id);
        }
        if wants_flush { self.job_start(id) } else { Ok(()) }
    }

    /// One step of a scrub. It may find damage only if a disk can have some.
    fn scrub_log(&mut self, id: NodeId) -> Result<(), Failure> {
        let max_bytes = u64::from(self.params.segment_bytes);
        let process = self.process(id).expect("it is running");
        let result = catch(|| {
            let scrubbed = process.wal.scrub(process.log_repair.scrubbed).run(max_bytes);
            process.log_repair.scrubbed = scrubbed.next.unwrap_or_default();
            Ok(scrubbed.finding.and_then(|finding| process.wal.confirm(finding)))
        });
        let Some(damage) = self.settle(id, result)?.flatten() else {
            return Ok(());
        };
        self.coverage.hit(Kind::DamageRead);
        let corrupts = self
            .params
            .plan
            .iter()
            .any(|strike| strike.fault.wants_dispensable());
        if !corrupts && !self.params.lying_disks && !self.hosts[&id].disk.has_faulted() {
            return Err(Failure::Correctness(format!(
                "S20: n{id} scrubs an intact log and finds: {damage}"
            )));
        }
        Ok(())
    }
}

impl Scenario {
    /// Waits until a node's store has all that it has applied, and its log says so.
    pub fn checkpoint(&mut self, id: NodeId) -> Result<(), Failure> {
        self.run(SEC)?;
        self.world
            .process(id)
            .expect("it is running")
            .log_repair
            .wants_flush = true;
        self.world.job_start(id)?;
        self.run(3 * SEC)
    }

    /// Flips a bit where `bytes` first occur in a node's log. The node is not told.
    pub fn damage_log(&mut self, id: NodeId, bytes: &[u8]) {
        let (at, when, fault) = (self.world.now, When::Now, Fault::RotInUse { flips: 1 });
        self.world.params.plan.push(Strike { at, when, fault });
        self.world.doubt(id, self.world.params.plan.len() - 1);
        self.world.checker.distrust(id);
        let disk = self.world.hosts[&id].disk.mount();
        let flip = |name: &String| {
            let file = disk.open(name, false).ok()?;
            let mut all = vec![0; file.len().ok()? as usize];
            file.read_at(0, &mut all).ok()?;
            let at = all.windows(bytes.len()).position(|window| window == bytes)?;
            file.write_at(at as u64, &[all[at] ^ 1])
                .and_then(|()| file.sync())
                .ok()
        };
        let names = disk.list().expect("the disk works");
        let mut segments = names.iter().filter(|name| name.starts_with("wal-0"));
        segments.find_map(flip).expect("the bytes are in the log");
    }
}
