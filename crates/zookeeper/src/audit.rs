//! Passes the summaries of a connection's requests to the audit log.

use std::net::IpAddr;

use quorate_member::audit::{Outcome, Protocol};
use quorate_member::{Caller, ZooKeeper};
use quorate_zookeeper_proto::{Ending, Summary};

fn caller(address: Option<IpAddr>) -> Caller {
    Caller {
        address,
        ..Caller::default()
    }
}

pub(crate) fn requests(handle: &ZooKeeper, address: Option<IpAddr>, summaries: Vec<Summary>) {
    for summary in summaries {
        let operation = Protocol::ZooKeeper.operation(summary.operation, summary.is_read);
        let mut audit = handle.audit(operation, &caller(address), |line| {
            line.user = summary.user();
            line.text("acl", &summary.acl.join(","));
            for (action, path) in &summary.paths {
                line.key(action, path);
            }
        });
        let (outcome, error) = match summary.ending {
            Ending::Done(zxid) => {
                audit.note(|line| line.revision = zxid);
                (Outcome::Ok, None)
            }
            Ending::Denied(code) => (Outcome::Denied, Some(format!("{code:?}").into())),
            Ending::Failed(code) => (Outcome::Failed, Some(format!("{code:?}").into())),
            Ending::Refused(why) => (Outcome::Failed, Some(why.into())),
            Ending::Unknown => (Outcome::Unknown, Some("canceled".into())),
        };
        audit.end_as(outcome, error);
    }
}

/// A four-letter word. Some of them list sessions and paths.
pub(crate) fn word(handle: &ZooKeeper, address: Option<IpAddr>, word: &str) {
    let operation = Protocol::ZooKeeper.read("word");
    let audit = handle.audit(operation, &caller(address), |line| line.text("word", word));
    audit.end_as(Outcome::Ok, None);
}
