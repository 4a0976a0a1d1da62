//! The state of the cluster for `member replace`. It tells which step comes next, and whether a majority
//! remains at each one. Nothing is requested or changed here.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb::{Member, StatusResponse};

use crate::client::membership::describe;
use crate::client::{Failure, members};
use crate::output::counted;

/// The cluster at one moment.
pub struct Observed {
    /// The cluster's id.
    pub cluster: u64,
    /// Whether a witness completes half of the voters to a quorum.
    pub has_witness: bool,
    /// All members, with the learners.
    pub members: Vec<Member>,
    /// The member to remove, while it is listed.
    pub old: Option<Member>,
    /// The member to add, once it is listed.
    pub new: Option<Member>,
    /// The status of each member that answers.
    pub answers: BTreeMap<u64, StatusResponse>,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add the new member as a learner.
    Add,
    /// Make it a voter.
    Promote,
    /// Remove the old one.
    Remove,
    /// All is done.
    Nothing,
}

/// Describes how many voters there are, are needed, and answer.
pub fn majority(voters: usize, answering: usize) -> String {
    let quorum = voters / 2 + 1;
    let voters = counted(voters, "voter", "voters");
    format!("{voters}, quorum {quorum}, {answering} reachable")
}

impl Observed {
    /// The next step.
    pub fn step(&self) -> Step {
        match (&self.old, &self.new) {
            (_, None) => Step::Add,
            (_, Some(new)) if new.is_learner => Step::Promote,
            (Some(_), Some(_)) => Step::Remove,
            (None, Some(_)) => Step::Nothing,
        }
    }

    /// Whether the new member is listed as a voter but says that it does not vote yet.
    pub fn new_cannot_vote_yet(&self) -> bool {
        let status = self.new.as_ref().and_then(|new| self.answers.get(&new.id));
        status.is_some_and(|status| status.is_learner)
    }

    /// Members that are listed as voters.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Voters that answer.
    pub fn answering(&self) -> usize {
        self.voters()
            .filter(|member| self.answers.contains_key(&member.id))
            .count()
    }

    /// The highest commit index that any member knows.
    pub fn highest_commit(&self) -> u64 {
        let all = self.answers.values().map(|status| status.raft_index);
        all.max().unwrap_or_default()
    }

    /// Refuses if too few voters would answer now, after the next step, or at the end.
    pub fn check_quorum(&self) -> Result<(), Failure> {
        let votes = |member: &Option<Member>| member.as_ref().is_some_and(|member| !member.is_learner);
        let old_votes = votes(&self.old);
        let old_answers = self
            .old
            .as_ref()
            .is_some_and(|old| self.answers.contains_key(&old.id));
        let (mut voters, mut answering) = (self.voters().count(), self.answering());
        let mut stages = vec![(voters, answering)];
        if !votes(&self.new) {
            // A member is promoted only after it has caught up, so it answers then.
            (voters, answering) = (voters + 1, answering + 1);
            stages.push((voters, answering));
        }
        if old_votes {
            stages.push((voters - 1, answering - usize::from(old_answers)));
        }
        match stages
            .into_iter()
            .find(|(voters, answering)| 2 * answering + usize::from(self.has_witness) <= *voters)
        {
            None => Ok(()),
            Some((voters, answering)) => {
                let silent = self
                    .voters()
                    .filter(|member| !self.answers.contains_key(&member.id));
                let silent: Vec<String> = silent
                    .map(|member| match member.client_ur_ls.join(",") {
                        urls if urls.is_empty() => describe(member),
                        urls => format!("{} at {urls}", describe(member)),
                    })
                    .collect();
                Err(Failure::refused(format!(
                    "cannot continue: the replacement would have no quorum ({}). No response from {}. Bring \
                     these members back first; if the quorum is permanently lost, see 'quorate recover --help'",
                    majority(voters, answering),
                    silent.join("; ")
                )))
            }
        }
    }

    /// A member's line in the table of a dry run.
    pub fn row(&self, member: &Member) -> Vec<String> {
        let now = match self.answers.get(&member.id) {
            Some(status) => {
                let behind = self.highest_commit().saturating_sub(status.raft_applied_index);
                match behind {
                    0 => members::role(status).to_owned(),
                    _ => format!(
                        "{}, {} behind",
                        members::role(status),
                        counted(behind, "entry", "entries")
                    ),
                }
            }
            None if member.name.is_empty() => "not started".to_owned(),
            None => "no answer".to_owned(),
        };
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() {
                "-".to_owned()
            } else {
                member.name.clone()
            },
            if member.is_learner { "no" } else { "yes" }.to_owned(),
            now,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, is_learner: bool) -> Member {
        Member {
            id,
            name: format!("n{id}"),
            is_learner,
            ..Member::default()
        }
    }

    /// A cluster in which 1 is to be replaced by 9.
    fn observed(voters: &[u64], learners: &[u64], silent: &[u64]) -> Observed {
        let voters = voters.iter().map(|id| member(*id, false));
        let members: Vec<Member> = voters
            .chain(learners.iter().map(|id| member(*id, true)))
            .collect();
        let answering = members.iter().filter(|member| !silent.contains(&member.id));
        let answers = answering
            .map(|member| (member.id, StatusResponse::default()))
            .collect();
        let find = |id| members.iter().find(|member| member.id == id).cloned();
        Observed {
            has_witness: false,
            cluster: 7,
            old: find(1),
            new: find(9),
            members,
            answers,
        }
    }

    #[test]
    fn the_next_step_follows_from_the_state() {
        assert_eq!(observed(&[1, 2, 3], &[], &[]).step(), Step::Add);
        assert_eq!(observed(&[1, 2, 3], &[9], &[]).step(), Step::Promote);
        assert_eq!(observed(&[1, 2, 3, 9], &[], &[]).step(), Step::Remove);
        assert_eq!(observed(&[2, 3, 9], &[], &[]).step(), Step::Nothing);
        assert_eq!(
            observed(&[2, 3], &[9], &[]).step(),
            Step::Promote,
            "somebody else removed the old one"
        );
    }

    #[test]
    fn a_majority_is_kept_at_every_step() {
        for (voters, learners, silent, fine) in [
            (&[1, 2, 3][..], &[][..], &[][..], true),
            (&[1, 2, 3], &[], &[1], true),
            (&[1, 2, 3], &[9], &[1, 9], true),
            (&[1], &[], &[], true),
            (&[1, 2, 3], &[], &[1, 2], false),
            (&[1, 2, 3, 9], &[], &[2, 9], false),
            (&[1, 2, 3, 9], &[], &[1], true),
            (&[1, 2, 9], &[], &[9], false),
            (&[1, 2, 3, 4, 5], &[], &[1, 2], true),
        ] {
            let checked = observed(voters, learners, silent).check_quorum();
            assert_eq!(
                checked.is_ok(),
                fine,
                "{voters:?} {learners:?} without {silent:?}: {checked:?}"
            );
        }
        let said = observed(&[1, 2, 3], &[], &[2, 3])
            .check_quorum()
            .unwrap_err()
            .message;
        assert!(
            said.contains("n2 (2)") && said.contains("n3 (3)") && said.contains("quorate recover"),
            "{said}"
        );
    }
}
