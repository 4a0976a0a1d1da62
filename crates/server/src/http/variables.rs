//! `/debug/vars`, which Go programs have, and which agents collect from etcd.

use std::fs;

use quorate_replica::Replica;
use rustix::process::{Resource, getrlimit};
use serde_json::json;

/// The one flag whose value is a secret. This page needs no authentication.
const SECRET_FLAG: &str = "zookeeper-super-digest";

/// The variables of etcd that mean something here, under its names.
pub(super) fn render(replica: &Replica) -> String {
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    let arguments = without_secrets(arguments);
    let (status, resident) = (replica.node().status(), resident_bytes());
    let id = |id: u64| format!("{id:x}");
    let page = json!({
        "cmdline": arguments,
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

fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let is_secret = |flag: &str| flag.trim_start_matches('-') == SECRET_FLAG;
    let mut follows_flag = false;
    let redact = |argument: String| {
        if std::mem::replace(&mut follows_flag, is_secret(&argument)) {
            return "REDACTED".to_owned();
        }
        match argument.split_once('=') {
            Some((flag, _)) if is_secret(flag) => format!("{flag}=REDACTED"),
            _ => argument,
        }
    };
    arguments.map(redact).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_super_digest_is_not_shown() {
        let given = "serve --zookeeper-super-digest=a:b= --name=n -zookeeper-super-digest a:b= --name n";
        let shown =
            "serve --zookeeper-super-digest=REDACTED --name=n -zookeeper-super-digest REDACTED --name n";
        assert_eq!(
            without_secrets(given.split(' ').map(str::to_owned)).join(" "),
            shown
        );
    }
}
