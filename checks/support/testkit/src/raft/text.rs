//! Messages and configurations as readable text.

use quorate_base::{LogId, NodeId};
use quorate_raft::{Body, EntryShape, Membership};

fn entries(prev: LogId, entries: &[EntryShape]) -> String {
    if entries.is_empty() {
        return "no entries".into();
    }
    let ids = (prev.index.0 + 1..).zip(entries).map(|(index, entry)| {
        let config = entry.config.as_deref().map_or(String::new(), config);
        format!("{index}@{}{config}", entry.term)
    });
    ids.collect::<Vec<_>>().join(" ")
}

/// A configuration: the voters, those of the old half, the learners and the removed members.
pub fn config(config: &Membership) -> String {
    let list = |ids: &std::collections::BTreeSet<NodeId>| {
        ids.iter()
            .map(|id| format!("n{id}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    let learners = config.learners.keys().copied().collect();
    let mut more = String::new();
    for (word, ids) in [(" learning ", &learners), (" removed ", &config.removed)] {
        if !ids.is_empty() {
            more = format!("{more}{word}{}", list(ids));
        }
    }
    format!("({}/{}{more})", list(&config.voters), list(&config.outgoing))
}

/// A message without its term. Ids of reads are left out, since each start of a node has others.
pub fn body(body: &Body) -> String {
    let granted = |yes: &bool| if *yes { "granted" } else { "refused" };
    match body {
        Body::PreVote { next, last } => format!("PreVote for term {next}, log ends {last}"),
        Body::PreVoteResponse { next, granted: yes } => {
            format!("PreVoteResponse for term {next}: {}", granted(yes))
        }
        Body::Vote { last, transfer } => {
            let why = if *transfer { ", transfer" } else { "" };
            format!("Vote, log ends {last}{why}")
        }
        Body::VoteResponse { granted: yes } => format!("VoteResponse: {}", granted(yes)),
        Body::Append {
            prev,
            entries: shapes,
            commit,
        } => format!("Append after {prev}: {}, commit {commit}", entries(*prev, shapes)),
        Body::Appended { upto } => format!("Appended up to {upto}"),
        Body::Conflict { prev, hint } => format!("Conflict at {prev}, try {hint}"),
        Body::Heartbeat { commit, round } => format!("Heartbeat, round {round}, commit {commit}"),
        Body::HeartbeatResponse {
            round,
            verified,
            matched,
            ..
        } => format!("HeartbeatResponse, round {round}, verified {verified}, matched {matched}"),
        Body::Commit { index } => format!("Commit {index}"),
        Body::InstallSnapshot { last } => format!("InstallSnapshot {last}"),
        Body::TimeoutNow => "TimeoutNow".into(),
        Body::ReadIndex { .. } => "ReadIndex".into(),
        Body::ReadIndexResponse { index, .. } => format!("ReadIndexResponse: {index}"),
        Body::NewerTerm => "NewerTerm".into(),
    }
}
