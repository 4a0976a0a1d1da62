//! `/debug/vars`, which Go programs have, and which agents collect from etcd.

use std::fs;

use quorate_member::Replica;
use rustix::process::{Resource, getrlimit};
use serde_json::json;

/// The variables of etcd that mean something here, under its names.
pub(super) fn render(replica: &Replica) -> String {
    // This page needs no login, and any argument may be a secret.
    let program = std::env::args_os().next().unwrap_or_default();
    let (status, resident) = (replica.node().status(), resident_bytes());
    let id = |id: u64| format!("{id:x}");
    let page = json!({
        "cmdline": [program.to_string_lossy()],
        "file_descriptor_limit": getrlimit(Resource::Nofile).current,
        "memstats": { "Alloc": resident, "HeapAlloc": resident, "Sys": resident },
        "raft.status": {
            "id": id(status.id.0),
            "term": status.term.0,
            "commit": status.commit.0,
            "applied": status.applied.0,
            "lead": id(status.leader.map_or(0, |leader| leader.0)),
            "raftState": match status.role {
                quorate::Role::Leader => "StateLeader",
                quorate::Role::Candidate => "StateCandidate",
                quorate::Role::PreCandidate => "StatePreCandidate",
                quorate::Role::Follower => "StateFollower",
            },
        },
    });
    page.to_string()
}

/// The memory that this process takes; 0 where the system does not say.
fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = pages
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}
