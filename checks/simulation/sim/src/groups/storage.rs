//! A host's disk thread. It serves the shared log and the files of all groups from one queue, and cleans the log
//! between appends. Its results reach the replicas a moment later, so a crash can come in between.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::io::Read;

use quorate_base::{GroupId, NodeId};
use quorate_node::groups::{Label, Recovery};
use quorate_node::{Boot, Event, Staging, staging};
use quorate_wal::GroupOp;

use super::files::{self, GroupDisk};
use super::host::Process;
use super::machine::State;
use super::replica::Input;
use super::world::{Local, World};
use crate::effects::DiskWork;
use crate::failure::Failure;
use crate::params::{MS, US};
use crate::trace::Nanos;

pub(super) enum Work {
    Create(Label),
    Node(DiskWork),
    Checkpoint(State),
    /// Replaces the checkpoint by the staged snapshot.
    Restore,
    Recover(Recovery),
    RemoveLog,
    RemoveFiles,
}

pub(super) enum Done {
    Created(Label),
    Recovered(Box<Boot>),
    Input(Input),
    LogRemoved,
    FilesRemoved,
}

pub(super) type Results = Vec<(GroupId, NodeId, Done)>;

/// Work and results name the group and the replica.
#[derive(Default)]
pub(super) struct DiskThread {
    queue: VecDeque<(GroupId, NodeId, Work)>,
    stagings: BTreeMap<GroupId, Staging>,
    pub is_busy: bool,
    /// When the oldest pending write to the log was queued.
    pub writing_since: Option<Nanos>,
}

impl World {
    pub fn queue(&mut self, host: NodeId, group: GroupId, replica: NodeId, work: Work) {
        let now = self.now;
        let thread = &mut self.process(host).thread;
        if matches!(
            work,
            Work::Create(_) | Work::Node(DiskWork::Write(..)) | Work::RemoveLog
        ) {
            thread.writing_since.get_or_insert(now);
        }
        thread.queue.push_back((group, replica, work));
        self.wake_disk_thread(host);
    }

    fn wake_disk_thread(&mut self, host: NodeId) {
        let process = self.process(host);
        let has_work = !process.thread.queue.is_empty() || process.wal.needs_maintenance();
        if has_work && !std::mem::replace(&mut process.thread.is_busy, true) {
            let delay = self.rng.within(50 * US..self.params.disk_delay);
            self.locally(delay, host, Local::DiskTurn);
        }
    }

    pub fn disk_turn(&mut self, host: NodeId) -> Result<(), Failure> {
        if self.now < self.hosts[&host].hangs_until {
            self.locally(50 * MS, host, Local::DiskTurn);
            return Ok(());
        }
        let process = self.process(host);
        let cleans = process.wal.needs_cleaning();
        match process.serve_queue() {
            Ok(results) => {
                let delay = self.rng.within(0..200 * US);
                self.locally(delay, host, Local::DiskDone(results));
            }
            Err(error) => return self.disk_failed(host, &*error),
        }
        if cleans {
            self.count("cleaning steps");
            let size = self.process(host).wal.size();
            self.trace(host, format_args!("cleans its log, which has {size} bytes"));
        }
        for group in self.process(host).wal.take_compaction_requests() {
            self.count("compaction requests");
            self.trace(host, format_args!("g{group} is asked to compact"));
            self.post(host, group, Input::Compact);
        }
        Ok(())
    }

    pub fn disk_done(&mut self, host: NodeId, results: Results) -> Result<(), Failure> {
        self.process(host).thread.is_busy = false;
        for (group, id, done) in results {
            match done {
                Done::Created(label) => self.replica_created(host, group, &label)?,
                Done::Recovered(boot) => self.replica_recovered(host, group, id, *boot)?,
                Done::Input(input) => self.post(host, group, input),
                Done::LogRemoved => {
                    self.oracle.replica_deleted(host, group);
                    self.queue(host, group, id, Work::RemoveFiles);
                }
                Done::FilesRemoved => self.replica_deleted(host, group)?,
            }
        }
        self.wake_disk_thread(host);
        Ok(())
    }
}

impl Process {
    /// Makes all queued writes to the log in one append, and then does the other work.
    fn serve_queue(&mut self) -> Result<Results, Box<dyn Error>> {
        let is_idle = self.thread.queue.is_empty();
        let (mut ops, mut others, mut results) = (Vec::new(), Vec::new(), Vec::new());
        for (group, id, work) in std::mem::take(&mut self.thread.queue) {
            let (op, done) = match work {
                Work::Create(label) => {
                    let op = GroupOp::Create {
                        group,
                        label: label.encode(),
                    };
                    (op, Done::Created(label))
                }
                Work::Node(DiskWork::Write(id, records)) => {
                    let written = Done::Input(Input::Event(Event::Written(id)));
                    (GroupOp::Write { group, records }, written)
                }
                Work::RemoveLog => (GroupOp::Remove { group }, Done::LogRemoved),
                other => {
                    others.push((group, id, other));
                    continue;
                }
            };
            ops.push(op);
            results.push((group, id, done));
        }
        if !ops.is_empty() {
            self.wal.append_groups(&ops)?;
        }
        self.thread.writing_since = None;
        for (group, id, work) in others {
            results.extend(self.serve(group, work)?.map(|done| (group, id, done)));
        }
        if self.wal.needs_cleaning() || (is_idle && self.wal.needs_maintenance()) {
            self.wal.maintain()?;
        }
        Ok(results)
    }

    fn serve(&mut self, group: GroupId, work: Work) -> Result<Option<Done>, Box<dyn Error>> {
        let disk = GroupDisk::of(&self.disk, group);
        let event = match work {
            Work::Node(DiskWork::Read(read)) => {
                Some(read.answer(self.wal.read_group(group, read.first, read.last, read.max_bytes))?)
            }
            Work::Node(DiskWork::Stage(op)) => {
                let staging = self.thread.stagings.entry(group);
                staging.or_insert_with(|| Staging::new(disk)).carry_out(op)?
            }
            Work::Checkpoint(state) => {
                state.save(&*disk)?;
                Some(Event::MachineDurable(state.applied.index))
            }
            Work::Restore => {
                let mut state = State::default();
                staging::restore(&*disk, |staged| {
                    let mut bytes = Vec::new();
                    staged.read_to_end(&mut bytes)?;
                    state = State::decode(bytes.into())?;
                    state.save(&*disk)
                })?;
                return Ok(Some(Done::Input(Input::Restored(state))));
            }
            Work::Recover(recovery) => {
                self.thread.stagings.remove(&group);
                let mut boot = Box::<Boot>::default();
                self.wal.visit_group(group, &mut |record| boot.record(record))?;
                let records = recovery.continue_log(&boot.survey()?);
                records.iter().for_each(|record| boot.record(record.clone()));
                self.wal.append_groups(&[GroupOp::Write { group, records }])?;
                return Ok(Some(Done::Recovered(boot)));
            }
            Work::RemoveFiles => {
                self.thread.stagings.remove(&group);
                files::remove(&*self.disk, |owner| owner == group)?;
                return Ok(Some(Done::FilesRemoved));
            }
            Work::Create(_) | Work::Node(DiskWork::Write(..)) | Work::RemoveLog => {
                unreachable!("writes to the log are made together")
            }
        };
        Ok(event.map(|event| Done::Input(Input::Event(event))))
    }
}
