//! Scripted runs of the backup simulator. Each returns a [`Failure`] if the archive or its writer does not
//! behave as its description says.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_archive::{Error, Limits, Millis, Target, Timeline, check_destination, choose, delete_timeline};
use quorate_base::NodeId;

use super::cluster::{Cluster, Input};
use super::oracle::{complete, wrong};
use super::store::{Bucket, Client};
use super::{EPOCH, Run};
use crate::failure::Failure;
use crate::rng::Rng;

const SHORT_RETENTION: Millis = 20_000;
const LONG_RETENTION: Millis = 3_600_000;

fn require(holds: bool, what: &str) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(wrong(format!("expected that {what}")))
    }
}

/// The leader's clock is wrong by `error` for a while, first within one process and then across a restart.
/// Every time restores the right state or is refused, and times outside of these periods are not refused.
pub fn clock_step(error: i64) -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    run.steps = Some(Rng::new(0));
    let mut undisturbed = Vec::new();
    for restarts in [false, true, false] {
        run.work(6_000)?;
        undisturbed.push(run.now.get());
        run.work(6_000)?;
        for error in [error, 0] {
            run.set_clocks(error)?;
            if restarts {
                run.apply(0, Input::Restart { salt: 1 << 10 })?;
            }
            run.work(6_000)?;
        }
    }
    for time in (EPOCH..run.now.get()).step_by(1_000) {
        run.check_time(time)?;
    }
    for time in undisturbed {
        require(run.check_time(time)?, "a time with the right clock is restored")?;
    }
    Ok(())
}

/// The clock of an idle cluster is wrong by `error` for more than a minute before clients write, and is
/// corrected in the same way. Every time restores the right state or is refused. If `is_copy`, the restores
/// read a copy of the archive, so the store's clock does not help.
pub fn idle_clock_step(error: i64, is_copy: bool) -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    run.steps = Some(Rng::new(0));
    let revision = |run: &Run| run.clusters[0].borrow().revision();
    let before = revision(&run);
    for error in [error, 0] {
        run.set_clocks(error)?;
        run.idle(25_000)?;
    }
    require(revision(&run) == before, "a brief step commits nothing")?;
    for error in [error, 0] {
        run.set_clocks(error)?;
        run.idle(68_000)?;
        run.work(4_000)?;
        run.idle(1_000)?;
        let before = revision(&run);
        run.idle(14_000)?;
        require(revision(&run) == before, "a settled step commits nothing")?;
        run.bucket.is_copy.set(is_copy);
        for time in (EPOCH..run.now.get()).step_by(3_000) {
            run.check_time(time)?;
        }
        run.bucket.is_copy.set(false);
    }
    require(
        run.check_time(run.now.get() - 12_000)?,
        "a time after the correction is restored",
    )
}

/// The store is unavailable for a while, and returns just before the cluster shuts down. The times of the
/// outage can be restored.
pub fn shutdown_after_outage() -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    let began = run.now.get();
    run.bucket.fail(Millis::MAX, 1_000_000);
    run.work(40_000)?;
    run.bucket.heal();
    run.is_stopping.set(true);
    run.idle(2_000)?;
    for time in (began..run.now.get()).step_by(5_000) {
        require(run.check_time(time)?, "a time of the outage is restored")?;
    }
    Ok(())
}

/// A cluster is recovered or rolled back to an earlier state, so its former timeline has higher indexes than
/// its new one. The store loses the end of the new timeline, and later all of it. The writer reports both.
pub fn loss_after_fork(is_recovery: bool) -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    let parent = format!("{:016x}", run.timelines()?[0].id());
    run.burst_until = run.now.get() + 1_000;
    run.work(4_000)?;
    let mut copy = run.clusters[0].borrow().copy(4_000, run.now.get())?;
    copy.apply(Input::Restart { salt: 1 << 10 })?;
    copy.id += u64::from(is_recovery);
    run.clusters.push(Rc::new(RefCell::new(copy)));
    run.live = [1].into();
    let own = |run: &Run, part: &str| {
        let mut paths = run.bucket.paths(part);
        paths.retain(|path| !path.starts_with(&parent));
        paths
    };
    run.wait_for("the fork has a snapshot", 20_000, |run| {
        !own(run, "/snapshots/").is_empty()
    })?;
    run.work(4_000)?;
    run.idle(3_000)?;
    require(run.clusters[1].borrow().losses == 0, "a fork is no loss")?;

    let mut end = [own(&run, "/complete-until"), own(&run, "/hashes/")].concat();
    end.extend(own(&run, "/changes/").pop());
    end.iter().for_each(|path| run.bucket.lose(path));
    run.wait_for("the lost end is reported", 20_000, |run| {
        run.clusters[1].borrow().losses > 0
    })?;
    run.idle(10_000)?;
    let losses = run.clusters[1].borrow().losses;
    own(&run, "/").iter().for_each(|path| run.bucket.lose(path));
    run.wait_for("the lost timeline is reported", 20_000, |run| {
        run.clusters[1].borrow().losses > losses
    })
}

/// The store loses a piece, and later corrupts one. Each time the writer reports it, and the latest state is
/// restorable again from a new snapshot. An idle writer's audits take few requests.
pub fn damaged_pieces() -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    for damage in [Bucket::lose, Bucket::corrupt] {
        let (losses, snapshots) = (
            run.clusters[0].borrow().losses,
            run.bucket.paths("/snapshots/").len(),
        );
        run.work(6_000)?;
        let piece = run
            .bucket
            .paths("/changes/")
            .into_iter()
            .max_by_key(|path| path[17..].to_owned());
        run.work(4_000)?;
        damage(&run.bucket, &piece.expect("a piece"));
        run.wait_for("a new snapshot follows the damage", 120_000, |run| {
            run.bucket.paths("/snapshots/").len() > snapshots
        })?;
        require(run.clusters[0].borrow().losses > losses, "the damage is reported")?;
        let all = run.timelines()?;
        let latest = choose(&all, None, Target::Latest).map_err(|error| wrong(error.to_string()))?;
        let revision = run.restore(latest, Target::Latest)?.1.revision;
        require(
            revision == run.clusters[0].borrow().revision(),
            "the latest state is restored",
        )?;
    }
    run.idle(5_000)?;
    let before = run.bucket.requests.get();
    run.idle(60_000)?;
    // The rounds and heads take 48 a minute, and the audits 20 on average.
    require(
        run.bucket.requests.get() - before <= 80,
        "audits take few requests",
    )
}

/// Each member has a store of its own. The followers notice before they lead, and so does a new leader.
pub fn unshared_stores() -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    let (leader, follower) = run.leader_and_follower();
    let position = run.clusters[0]
        .borrow()
        .position(follower)
        .expect("it was passed on");
    let check =
        |bucket: &Rc<Bucket>| complete(check_destination(&Client::reliable(bucket.clone()), position));
    let own = Rc::new(Bucket::new(run.rng.fork(), run.now.clone()));
    require(matches!(check(&run.bucket), Ok(None)), "the shared store passes")?;
    require(
        matches!(check(&own), Err(Error::NotShared(_))),
        "another store does not",
    )?;

    run.unshared.insert(follower, own.clone());
    run.apply(0, Input::Transfer(leader, follower))?;
    run.wait_for("the new leader takes a snapshot", 20_000, |_| {
        !own.paths("/snapshots/").is_empty()
    })?;
    require(
        run.clusters[0].borrow().losses > 0,
        "it reports the missing timeline",
    )
}

/// All disks are lost, and the cluster is bootstrapped again. Its leaders report the former timeline, also
/// after a restart, until that is deleted.
pub fn empty_start() -> Result<(), Failure> {
    let mut run = Run::scripted(LONG_RETENTION, false)?;
    require(
        run.clusters[0].borrow().abandoned.is_none(),
        "a first start is no problem",
    )?;
    let former = run.timelines()?[0].id();
    let mut empty = Cluster::new(2, u64::MAX);
    empty.apply(Input::Clock(run.now.get()))?;
    run.clusters.push(Rc::new(RefCell::new(empty)));
    run.live = [1].into();
    let reports = |timeline| move |run: &Run| run.clusters[1].borrow().abandoned == timeline;
    run.wait_for("the former timeline is reported", 20_000, reports(Some(former)))?;
    run.work(6_000)?;
    run.apply(1, Input::Restart { salt: 1 << 10 })?;
    run.clusters[1].borrow_mut().abandoned = None;
    run.wait_for("it is reported after a restart", 20_000, reports(Some(former)))?;
    run.delete(former)?.map_err(|error| wrong(error.to_string()))?;
    run.wait_for("deleting it ends the report", 60_000, reports(None))
}

/// The cluster has only elections for longer than the retention, and then restarts. The archive must still
/// have its last command, or the new writer cannot prove that it may continue the timeline.
pub fn idle_pruning() -> Result<(), Failure> {
    let mut run = Run::scripted(SHORT_RETENTION, false)?;
    for _ in 0..6 {
        let (leader, follower) = run.leader_and_follower();
        run.apply(0, Input::Transfer(leader, follower))?;
        run.idle(12_000)?;
    }
    let first = run.timelines()?[0].spans()[0].first_revision;
    require(
        first == run.clusters[0].borrow().revision(),
        "all earlier revisions are pruned",
    )?;
    run.apply(0, Input::Restart { salt: 1 << 10 })?;
    run.work(10_000)?;
    require(run.timelines()?.len() == 1, "the timeline is continued")
}

/// A recovered copy is lost before its first snapshot, so only its parent makes it restorable. The original
/// cluster leaves that parent after a gap. The parent may expire only once the copy's timeline is deleted.
pub fn dependent_fork() -> Result<(), Failure> {
    let mut run = Run::scripted(SHORT_RETENTION, true)?;
    let parent = run.timelines()?[0].id();
    let mut copy = run.clusters[0].borrow().copy(0, run.now.get())?;
    copy.apply(Input::Restart { salt: 1 << 10 })?;
    copy.id += 1;
    run.clusters.push(Rc::new(RefCell::new(copy)));
    run.bucket.stalled.set(Some(1));
    run.live.insert(1);
    run.work(8_000)?;
    run.live.remove(&1);
    let fork = run.timelines()?.into_iter().find(|it| it.id() != parent);
    let fork = fork
        .filter(|it| it.snapshots() == 0)
        .expect("a fork without a snapshot")
        .id();

    run.bucket.fail(run.now.get() + 10_000, 1_000_000);
    run.burst_until = run.now.get() + 5_000;
    run.work(70_000)?;
    let all = run.timelines()?;
    let fork = all
        .iter()
        .find(|it| it.id() == fork)
        .expect("it is not the writer's to delete");
    run.restore(fork, Target::Latest)?;
    require(
        matches!(run.delete(parent)?, Err(Error::NeededBy(_))),
        "an operator cannot delete the parent",
    )?;

    run.delete(fork.id())?.map_err(|error| wrong(error.to_string()))?;
    run.work(16_000)?;
    let remaining: Vec<u64> = run.timelines()?.iter().map(Timeline::id).collect();
    require(
        !remaining.contains(&parent),
        "the parent expires without the fork",
    )
}

impl Run {
    /// A cluster with a first snapshot and a few changes in its archive.
    fn scripted(retention: Millis, is_tight: bool) -> Result<Run, Failure> {
        let mut run = Run::new(1, Rng::new(1), Limits::new(retention), is_tight);
        run.wait_for("there is a snapshot", 20_000, |run| {
            !run.bucket.paths("/snapshots/").is_empty()
        })?;
        run.work(3_000)?;
        run.idle(3_000)?;
        Ok(run)
    }

    fn apply(&self, cluster: usize, input: Input) -> Result<(), Failure> {
        self.clusters[cluster].borrow_mut().apply(input).map(drop)
    }

    fn set_clocks(&self, error: i64) -> Result<(), Failure> {
        let mut nodes = Cluster::NODES.into_iter();
        nodes.try_for_each(|node| self.apply(0, Input::Step(node, error)))
    }

    fn leader_and_follower(&self) -> (NodeId, NodeId) {
        let leader = self.clusters[0].borrow().world.leader().expect("a leader");
        (leader, NodeId(leader.0 % 3 + 1))
    }

    /// Lets time pass while clients write.
    fn work(&mut self, lasts: Millis) -> Result<(), Failure> {
        let end = self.now.get() + lasts;
        while self.now.get() < end {
            self.write()?;
            self.tick()?;
        }
        Ok(())
    }

    fn idle(&mut self, lasts: Millis) -> Result<(), Failure> {
        let end = self.now.get() + lasts;
        self.wait_for("time passes", lasts, |run| run.now.get() >= end)
    }

    fn wait_for(&mut self, what: &str, limit: Millis, holds: impl Fn(&Run) -> bool) -> Result<(), Failure> {
        let end = self.now.get() + limit;
        while !holds(self) {
            require(self.now.get() < end, what)?;
            self.tick()?;
        }
        Ok(())
    }

    /// Deletes a timeline as an operator would, long after it was written.
    fn delete(&self, id: u64) -> Result<Result<(), Error>, Failure> {
        let (store, all) = (Client::reliable(self.bucket.clone()), self.timelines()?);
        Ok(complete(delete_timeline(&store, &all, id, Millis::MAX, false)))
    }
}
