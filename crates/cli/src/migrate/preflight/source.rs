//! The checks of the cluster that `quorate migrate` copies.

use quorate_server::ServerConfig;

use super::{Problems, size};
use crate::client::Failure;
use crate::migrate::old::{Member, Old, Seen, State, no_answer};
use crate::migrate::{corrupt, of_quorate, say, taken};

/// Before this release, a member's status does not show the alarm that pauses writes.
const OLDEST: [u32; 3] = [3, 4, 0];

/// What the checks have learned about the old cluster.
pub struct Source {
    /// Whether a compaction keeps the deletions of the compacted revision at every member.
    pub keeps_deletions: bool,
}

/// Asks every member that `--from` names. `config` is `None` if the new member has problems of its own.
pub async fn check_source(
    old: &Old,
    config: Option<&ServerConfig>,
    problems: &mut Problems,
) -> Option<Source> {
    let (mut answers, mut failures) = (Vec::new(), Vec::new());
    // The copy begins at the first member that responds, even with an error.
    let mut responsive = None;
    for member in &old.members {
        let status = member.before_copy(Member::status).await;
        if !status.as_ref().is_err_and(Failure::is_unreachable) {
            responsive.get_or_insert(member);
        }
        match status {
            Ok(seen) => answers.push((member, seen)),
            Err(failure) => failures.push(failure),
        }
    }
    let Some((first, seen)) = answers.first() else {
        let (silent, refusals): (Vec<_>, Vec<_>) = failures.into_iter().partition(Failure::is_unreachable);
        refusals.into_iter().for_each(|refusal| problems.add(refusal));
        if !silent.is_empty() {
            problems.add(no_answer(&silent));
        }
        return None;
    };
    for failure in failures {
        say(&format!(
            "Warning: a member cannot be used now: {}",
            failure.message
        ));
    }
    for (member, other) in &answers {
        check_member(member, other, (first, seen), problems);
    }
    if first.is_quorate().await {
        problems.add(of_quorate());
    }
    // A cluster without a leader is asked again during the copy.
    if let Some(member) = responsive
        && let Err(failure) = member.before_copy(Member::check_root).await
        && !failure.is_unreachable()
    {
        problems.add(Failure {
            message: format!(
                "the copy needs a user with the role root (--user): {}",
                failure.message
            ),
            ..failure
        });
    }
    if seen.state == State::Corrupt {
        problems.add(corrupt());
    }
    if let Some(config) = config {
        check_destination(old, seen, config, problems);
    }
    let keeps_deletions = answers.iter().all(|(_, seen)| keeps_deletions(&seen.version));
    Some(Source { keeps_deletions })
}

fn check_member(member: &Member, seen: &Seen, first: (&Member, &Seen), problems: &mut Problems) {
    let endpoint = &member.endpoint;
    if seen.cluster != first.1.cluster {
        problems.add(Failure::refused(format!(
            "--from names more than one cluster: {} is in cluster {:x}, and {endpoint} in {:x}",
            first.0.endpoint, first.1.cluster, seen.cluster
        )));
    }
    if release(&seen.version) < OLDEST {
        problems.add(Failure::refused(format!(
            "{endpoint} runs etcd {}: upgrade it to 3.4 or later first",
            seen.version
        )));
    }
    if seen.is_learner {
        say(&format!(
            "Warning: {endpoint} is a learner, and rejects most requests: leave it out of --from"
        ));
    }
}

fn check_destination(old: &Old, seen: &Seen, config: &ServerConfig, problems: &mut Problems) {
    // Another new member may have paused the old cluster, or an earlier run of this command.
    let may_be_paused = config.members.len() > 1 || quorate::is_unfinished(&config.data_dir);
    if seen.state == State::Taken || (seen.state == State::Paused && !may_be_paused) {
        problems.add(taken(old));
    }
    // The snapshot and the store exist side by side. etcd's pages may be only half full.
    problems.check_storage(&config.data_dir, seen.size.saturating_add(seen.size_in_use / 2));
    if let Some(quota) = config.quota.filter(|quota| *quota < seen.size_in_use) {
        say(&format!(
            "Warning: etcd uses {}, and --quota-backend-bytes allows {}: the new cluster may reject writes",
            size(seen.size_in_use),
            size(quota)
        ));
    }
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
