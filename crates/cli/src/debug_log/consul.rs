//! Describes Consul's commands in the log, without their values.

use bytes::Bytes;
use quorate_kv::codec::DecodeError;
use quorate_kv::consul::{Command, Op, Proposal, Verb, catalog};

use crate::output::{counted, readable};

/// A line lists this many operations of a transaction.
const MAX_LISTED: usize = 5;

pub fn describe(entry: &Bytes) -> Result<String, DecodeError> {
    Ok(match Proposal::decode(entry)?.command {
        Command::Txn { ops, .. } => {
            let mut parts: Vec<String> = ops.iter().take(MAX_LISTED).map(describe_op).collect();
            if ops.len() > MAX_LISTED {
                parts.push(format!("and {} more", ops.len() - MAX_LISTED));
            }
            format!("Consul: {}", parts.join(", "))
        }
        Command::CreateSession(session) if session.ttl.is_zero() => {
            format!("Consul session {}: create without a TTL", session.id)
        }
        Command::CreateSession(session) => {
            format!(
                "Consul session {}: create with a TTL of {:?}",
                session.id, session.ttl
            )
        }
        Command::DestroySession(id) => format!("Consul session {id}: destroy"),
        Command::EndDelays(delays) => {
            format!(
                "Consul: end {}",
                counted(delays.len(), "lock-delay", "lock-delays")
            )
        }
    })
}

pub fn describe_catalog(entry: &Bytes) -> Result<String, DecodeError> {
    let text = match catalog::Proposal::from_entry(entry)?.1 {
        catalog::Command::Register(register) => {
            let service = register
                .service
                .map(|service| format!("service {} and ", service.id));
            format!(
                "register {}{} on {}",
                service.unwrap_or_default(),
                counted(register.checks.len(), "check", "checks"),
                register.node
            )
        }
        catalog::Command::Deregister(gone) => match (&gone.service_id[..], &gone.check_id[..]) {
            ("", "") => format!("deregister node {}", gone.node),
            ("", id) => format!("deregister check {id} on {}", gone.node),
            (id, _) => format!("deregister service {id} on {}", gone.node),
        },
        catalog::Command::Report(report) => {
            format!("update {}", counted(report.updates.len(), "check", "checks"))
        }
    };
    Ok(format!("Consul: {}", readable(text.as_bytes())))
}

fn describe_op(op: &Op) -> String {
    let mut text = format!("{} {}", op.verb.name(), readable(&op.key));
    if matches!(op.verb, Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock) {
        text += &format!(" ({})", counted(op.value.len(), "byte", "bytes"));
    }
    match op.verb {
        Verb::Cas | Verb::DeleteCas | Verb::CheckIndex => format!("{text} at index {}", op.index),
        Verb::Lock | Verb::Unlock | Verb::CheckSession => {
            format!("{text} for session {}", readable(&op.session))
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_one_line_without_values() {
        let op = |verb, key: &'static str| Op {
            value: "secret".into(),
            index: 7,
            session: "s\n".into(),
            ..Op::new(verb, key.into())
        };
        let mut ops = vec![op(Verb::Lock, "a\x1b"), op(Verb::Cas, "b")];
        ops.extend(vec![op(Verb::Delete, "c"); 5]);
        let proposal = Proposal {
            who: None,
            id: 1,
            command: Command::Txn {
                ops,
                elapsed_delay: 0,
            },
        };
        assert_eq!(
            describe(&proposal.encode()).unwrap(),
            "Consul: lock a\\u{1b} (6 bytes) for session s\\n, cas b (6 bytes) at index 7, delete c, delete c, \
             delete c, and 2 more"
        );
        assert!(describe(&proposal.encode().slice(..14)).is_err());
    }
}
