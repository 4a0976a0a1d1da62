//! What follows from the members' reports: who is running, who leads, and whether there is a quorum. A member
//! without a report still counts if there is evidence that it runs, as in a rolling upgrade.

use quorate_admin::Id;
use quorate_admin::cluster::{Cluster, Contact, Member, MemberReport, Role};

/// Puts the members' answers together. A member stays [`Contact::Indirect`] only if another is connected to it.
/// `is_covered` says that the leader counts the witness in its quorums.
pub(crate) fn assess(id: Id, responder: Id, mut members: Vec<Member>, is_covered: bool) -> Cluster {
    let reported = members.iter().filter_map(|member| member.report.as_ref());
    let others = reported.filter(|report| report.id != responder);
    let connected: Vec<Id> = others.flat_map(|it| it.raft.connected.clone()).collect();
    for member in &mut members {
        if member.contact == Contact::Indirect && !connected.contains(&member.id) {
            member.contact = Contact::None;
        }
    }
    members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let mut cluster = Cluster {
        id,
        responder,
        members,
        ..Cluster::default()
    };
    cluster.leader = leader(&cluster);
    cluster.has_quorum = has_quorum(&cluster, is_covered);
    cluster.summary = summary(&cluster);
    cluster
}

/// The members that have sent a report.
pub(crate) fn reports(cluster: &Cluster) -> impl Iterator<Item = (&Member, &MemberReport)> {
    let members = cluster.members.iter();
    members.filter_map(|member| Some((member, member.report.as_ref()?)))
}

fn find(cluster: &Cluster, id: Id) -> Option<&Member> {
    cluster.members.iter().find(|member| member.id == id)
}

pub(crate) fn is_running(cluster: &Cluster, id: Id) -> bool {
    find(cluster, id).is_some_and(|member| member.contact != Contact::None)
}

pub(crate) fn name(cluster: &Cluster, id: Id) -> String {
    find(cluster, id).map_or_else(|| id.to_string(), |member| member.name.clone())
}

/// The names of the members that meet a condition, separated by commas. `None` if there are none.
pub(crate) fn names(cluster: &Cluster, condition: impl Fn(&Member) -> bool) -> Option<String> {
    let members = cluster.members.iter().filter(|member| condition(member));
    let names: Vec<&str> = members.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

pub(crate) fn leaders_report(cluster: &Cluster) -> Option<&MemberReport> {
    find(cluster, cluster.leader?)?.report.as_ref()
}

/// The leader of the highest term. Its followers' word counts only if it has sent no report itself.
fn leader(cluster: &Cluster) -> Option<Id> {
    let term = reports(cluster).map(|(_, report)| report.raft.term).max()?;
    let current = || reports(cluster).filter(move |(_, report)| report.raft.term == term);
    let leading = current().find(|(_, report)| report.raft.role == Role::Leader);
    let mut followed = current().filter_map(|(_, report)| report.raft.leader);
    let is_silent = |id: &Id| find(cluster, *id).is_none_or(|member| member.report.is_none());
    leading
        .map(|(member, _)| member.id)
        .or_else(|| followed.find(is_silent))
}

/// The sets of voters that must each have a majority: two during joint consensus, and otherwise one.
pub(crate) fn voter_sets(cluster: &Cluster) -> Vec<Vec<Id>> {
    let newest = || {
        reports(cluster)
            .map(|(_, it)| it)
            .max_by_key(|it| it.raft.config_index)
    };
    let Some(MemberReport { raft, .. }) = leaders_report(cluster).or_else(newest) else {
        let voters = cluster.members.iter().filter(|member| !member.learner);
        return vec![voters.map(|member| member.id).collect()];
    };
    let outgoing = Some(raft.outgoing_voters.clone()).filter(|voters| !voters.is_empty());
    [raft.voters.clone()].into_iter().chain(outgoing).collect()
}

/// Whether a member runs, and the leader does not report that it lacks a connection to it.
pub(crate) fn is_with_leader(cluster: &Cluster, id: Id) -> bool {
    let leader = leaders_report(cluster);
    is_running(cluster, id) && leader.is_none_or(|it| it.id == id || it.raft.connected.contains(&id))
}

/// How many more voters can fail before the quorum is lost. It is negative if too many have failed. If the
/// leader has reported, a voter counts only while the leader is connected to it.
pub(crate) fn margin(cluster: &Cluster) -> isize {
    margin_without(cluster, |_| false)
}

/// Like [`margin`], if some running members do not count.
pub(crate) fn margin_without(cluster: &Cluster, is_excluded: impl Fn(Id) -> bool) -> isize {
    let margins = voter_sets(cluster).into_iter().map(|voters| {
        let running = voters
            .iter()
            .filter(|id| is_with_leader(cluster, **id) && !is_excluded(**id))
            .count();
        running.cast_signed() - (voters.len() / 2 + 1).cast_signed()
    });
    margins.min().unwrap_or(-1)
}

fn has_quorum(cluster: &Cluster, is_covered: bool) -> bool {
    cluster.leader.is_some_and(|leader| is_running(cluster, leader))
        && margin(cluster) + isize::from(is_covered) >= 0
}

/// The cluster's alarms, as the leader knows them. A follower's may be out of date.
pub(crate) fn alarms(cluster: &Cluster) -> &[String] {
    let furthest = || {
        reports(cluster)
            .map(|(_, it)| it)
            .max_by_key(|it| it.raft.applied)
    };
    let report = leaders_report(cluster).or_else(furthest);
    report.map_or(&[], |report| &report.store.alarms)
}

fn summary(cluster: &Cluster) -> String {
    let down = names(cluster, |member| member.contact == Contact::None);
    let Some(leader) = cluster.leader.filter(|_| cluster.has_quorum) else {
        let responder = name(cluster, cluster.responder);
        return match down {
            Some(down) if margin(cluster) < 0 => {
                format!("No quorum: {responder} gets no response from {down}.")
            }
            Some(down) => format!("No leader: {responder} gets no response from {down}."),
            None => "No leader has a majority, although all members respond.".to_owned(),
        };
    };
    let leader = name(cluster, leader);
    if let alarms @ [_, ..] = alarms(cluster) {
        return format!("Writes are rejected because of an alarm: {}.", alarms.join(", "));
    }
    if let Some(down) = down {
        return format!("Degraded: {leader} leads with a quorum, but there is no response from {down}.");
    }
    match cluster.members.len() {
        1 => format!("{leader} is running as the only member."),
        members => format!("All {members} members are running, and {leader} leads."),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_admin::cluster::{Raft, Store};

    use super::*;

    /// The time of all reports.
    pub const NOW: u64 = 1_800_000_000_000;

    /// The members n1, n2 and so on, all healthy. n1 leads and responds.
    pub fn healthy(size: u64) -> Vec<Member> {
        let member = |id: u64| {
            let others = || (1..=size).filter(move |other| *other != id).map(Id);
            let report = MemberReport {
                id: Id(id),
                version: "0.1.2".into(),
                time: NOW,
                raft: Raft {
                    role: if id == 1 { Role::Leader } else { Role::Follower },
                    term: 2,
                    leader: Some(Id(1)),
                    voters: (1..=size).map(Id).collect(),
                    connected: others().collect(),
                    ..Raft::default()
                },
                store: Store {
                    disk_free_bytes: Some(100_000_000_000),
                    ..Store::default()
                },
                heartbeat_ms: 100,
                election_timeout_ms: 1000,
                sync_p99_ms: Some(2.0),
                round_trips_ms: others().map(|other| (other, 0.2)).collect(),
                ..MemberReport::default()
            };
            Member {
                id: Id(id),
                name: format!("n{id}"),
                contact: Contact::Reported,
                clock_offset_ms: Some(0),
                report: Some(report),
                ..Member::default()
            }
        };
        (1..=size).map(member).collect()
    }

    /// The report of the member n`id`.
    pub fn report(members: &mut [Member], id: usize) -> &mut MemberReport {
        members[id - 1].report.as_mut().unwrap()
    }

    /// Takes away the report of the member n`id`.
    pub fn silence(members: &mut [Member], id: usize, contact: Contact) {
        let member = &mut members[id - 1];
        (member.contact, member.report, member.clock_offset_ms) = (contact, None, None);
    }

    fn verdict(members: &[Member], responder: u64) -> (Option<u64>, bool, String) {
        let cluster = assess(Id(7), Id(responder), members.to_vec(), false);
        (cluster.leader.map(|id| id.0), cluster.has_quorum, cluster.summary)
    }

    #[test]
    fn a_leader_that_only_the_responder_cannot_reach_keeps_its_quorum() {
        let mut members = healthy(3);
        silence(&mut members, 1, Contact::Indirect);
        assert!(verdict(&members, 3).1);
        report(&mut members, 2).raft.connected = vec![Id(3)];
        let summary = "No leader: n3 gets no response from n1.";
        assert_eq!(verdict(&members, 3), (Some(1), false, summary.into()));
    }

    #[test]
    fn a_leader_needs_the_highest_term_and_a_majority() {
        let mut members = healthy(3);
        silence(&mut members, 3, Contact::None);
        assert!(verdict(&members, 1).2.starts_with("Degraded"));
        let follower = &mut report(&mut members, 2).raft;
        (follower.term, follower.leader) = (3, None);
        assert_eq!(verdict(&members, 1).0, None);
        silence(&mut members, 2, Contact::None);
        let summary = "No quorum: n1 gets no response from n2, n3.";
        assert_eq!(verdict(&members, 1), (Some(1), false, summary.into()));
    }

    #[test]
    fn joint_consensus_needs_both_majorities() {
        let mut members = healthy(4);
        let raft = &mut report(&mut members, 1).raft;
        (raft.voters, raft.outgoing_voters) = (vec![Id(1), Id(2), Id(3)], vec![Id(1), Id(4)]);
        assert!(verdict(&members, 1).1);
        silence(&mut members, 4, Contact::None);
        assert!(!verdict(&members, 1).1);
    }
}
