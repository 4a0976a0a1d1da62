//! Checks the source cluster and the storage before anything is copied. A copy can take long, so the checks
//! collect all problems instead of stopping at the first.

use std::path::Path;

use rustix::fs::{Access, access, statvfs};

use super::old::{Member, Seen, SourceCluster, State};
use super::{Error, Event, StorageProblem, Target};

/// Before this release, a member's status does not show the alarm that pauses writes.
const OLDEST: [u32; 3] = [3, 4, 0];

/// What the checks have learned about the old cluster.
pub struct SourceTraits {
    /// Whether a compaction keeps the deletions of the compacted revision at every member.
    pub(super) keeps_deletions: bool,
    /// Whether the switchover to a new cluster of several members has already begun.
    pub is_switching: bool,
}

/// Checks every member of the source, and appends what is wrong to `problems`. `config` is `None` if the new
/// member has problems of its own. Returns `None`, with a problem, if no member reports its status.
pub async fn check_source(
    old: &SourceCluster,
    config: Option<&Target>,
    problems: &mut Vec<Error>,
) -> Option<SourceTraits> {
    let (mut answers, mut failures) = (Vec::new(), Vec::new());
    // The copy begins at the first member that responds, even with an error.
    let mut responsive = None;
    for member in &old.members {
        let status = member.before_copy(Member::status).await;
        if !status.as_ref().is_err_and(Error::is_unreachable) {
            responsive.get_or_insert(member);
        }
        match status {
            Ok(seen) => answers.push((member, seen)),
            Err(failure) => failures.push(failure),
        }
    }
    let Some((first, seen)) = answers.first() else {
        let (silent, refusals): (Vec<_>, Vec<_>) = failures.into_iter().partition(Error::is_unreachable);
        problems.extend(refusals);
        if !silent.is_empty() {
            problems.push(Error::Unreachable(silent));
        }
        return None;
    };
    for failure in failures {
        old.report(Event::MemberUnusable(&failure));
    }
    for (member, other) in &answers {
        check_member(member, other, (first, seen), problems);
        if other.is_learner {
            old.report(Event::Learner(&member.endpoint));
        }
    }
    if first.is_quorate().await {
        problems.push(Error::SourceIsQuorate);
    }
    // A cluster without a leader is asked again during the copy.
    if let Some(member) = responsive
        && let Err(failure) = member.before_copy(Member::check_root).await
        && !failure.is_unreachable()
    {
        problems.push(Error::NotRoot(Box::new(failure)));
    }
    if seen.state == State::Corrupt {
        problems.push(Error::Corrupt);
    }
    if let Some(config) = config {
        check_destination(old, seen, config, problems);
    }
    let keeps_deletions = answers.iter().all(|(_, seen)| keeps_deletions(&seen.version));
    let is_switching = seen.state == State::Paused && config.is_some_and(|config| config.members.len() > 1);
    Some(SourceTraits {
        keeps_deletions,
        is_switching,
    })
}

fn check_member(member: &Member, seen: &Seen, first: (&Member, &Seen), problems: &mut Vec<Error>) {
    if seen.cluster != first.1.cluster {
        problems.push(Error::MixedClusters {
            first: (first.0.endpoint.clone(), first.1.cluster),
            other: (member.endpoint.clone(), seen.cluster),
        });
    }
    if release(&seen.version) < OLDEST {
        problems.push(Error::UnsupportedVersion {
            endpoint: member.endpoint.clone(),
            version: seen.version.clone(),
        });
    }
}

fn check_destination(old: &SourceCluster, seen: &Seen, config: &Target, problems: &mut Vec<Error>) {
    // Another new member may have paused the old cluster, or an earlier run of this command.
    let may_be_paused = config.members.len() > 1 || quorate::is_unfinished(&config.data_dir);
    if seen.state == State::Taken || (seen.state == State::Paused && !may_be_paused) {
        problems.push(Error::PausedByAnother);
    }
    // The snapshot and the store exist side by side. etcd's pages may be only half full.
    let used = seen.size_in_use;
    problems.extend(check_storage(
        &config.data_dir,
        seen.size.saturating_add(used / 2),
    ));
    if let Some(quota) = config.quota.filter(|quota| *quota < used) {
        old.report(Event::OverQuota { used, quota });
    }
}

/// Checks that the data directory can be created, and that its file system has `needed` free bytes.
pub fn check_storage(data_dir: &Path, needed: u64) -> Vec<Error> {
    let existing = data_dir.ancestors().find(|dir| dir.exists());
    let existing = existing.unwrap_or(Path::new("."));
    let cannot = |problem| Error::Storage {
        data_dir: data_dir.to_owned(),
        existing: existing.to_owned(),
        problem,
    };
    if !existing.is_dir() {
        return vec![cannot(StorageProblem::NotADirectory)];
    }
    let mut problems = Vec::new();
    if let Err(error) = access(existing, Access::WRITE_OK | Access::EXEC_OK) {
        problems.push(cannot(StorageProblem::Access(error.into())));
    }
    // The files of an interrupted attempt will be removed. Some file systems report no size.
    if !quorate::is_unfinished(data_dir)
        && let Ok(space) = statvfs(existing)
        && space.f_blocks > 0
        && let free = space.f_bfree.saturating_mul(space.f_frsize)
        && free < needed
    {
        problems.push(cannot(StorageProblem::NoSpace { free, needed }));
    }
    problems
}

/// The numbers of a version such as `3.6.0-rc.1`.
fn release(version: &str) -> [u32; 3] {
    let mut numbers = version
        .split(['.', '-', '+'])
        .map_while(|number| number.parse().ok());
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

fn keeps_deletions(version: &str) -> bool {
    match release(version) {
        [3, 4, patch] => patch >= 34,
        other => other >= [3, 5, 16],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(release("3.3.27") < OLDEST && release("3.10.0-rc.1") > OLDEST);
        let versions = ["3.4.33", "3.4.34", "3.5.9", "3.5.16", "3.6.0-rc.1"];
        assert_eq!(versions.map(keeps_deletions), [false, true, false, true, true]);
    }
}
