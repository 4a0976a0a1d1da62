//! Describes ZooKeeper's commands in the log, without their data, identities or password hashes.

use bytes::Bytes;
use quorate_kv::codec::DecodeError;
use quorate_kv::zookeeper::{Command, Mode, Op};

use crate::output::{counted, readable};

/// A line lists this many requests of a batch.
const MAX_LISTED: usize = 5;

pub fn describe(entry: &Bytes) -> Result<String, DecodeError> {
    let (session, what) = match Command::decode(entry)? {
        Command::Attach(attach) => {
            let verb = if attach.is_new { "open" } else { "resume" };
            (
                attach.session,
                format!("{verb} with a timeout of {} ms", attach.timeout_ms),
            )
        }
        Command::Fence(writer) => (
            writer.session,
            format!("void the writes before epoch {}", writer.epoch),
        ),
        Command::Write(batch) | Command::AnonymousWrite(batch) => {
            (batch.writer.session, describe_requests(&batch.requests))
        }
        Command::Close(writer) => (writer.session, "close".to_owned()),
        Command::Sweep { paths, .. } => {
            let nodes = counted(paths.len(), "container or TTL node", "containers or TTL nodes");
            return Ok(format!("ZooKeeper: delete {nodes} if unused"));
        }
    };
    Ok(format!("ZooKeeper session {session:#x}: {what}"))
}

fn describe_requests(requests: &[Vec<Op>]) -> String {
    let describe = |ops: &Vec<Op>| match &ops[..] {
        [op] => describe_op(op),
        _ => format!("multi with {}", counted(ops.len(), "operation", "operations")),
    };
    let mut parts: Vec<String> = requests.iter().take(MAX_LISTED).map(describe).collect();
    if requests.len() > MAX_LISTED {
        parts.push(format!("and {} more", requests.len() - MAX_LISTED));
    }
    parts.join(", ")
}

fn describe_op(op: &Op) -> String {
    let size = |data: &Option<Bytes>| counted(data.as_ref().map_or(0, Bytes::len), "byte", "bytes");
    match op {
        Op::Create {
            path,
            data,
            mode,
            sequential,
            ..
        } => {
            let mode = match mode {
                Mode::Persistent => "",
                Mode::Ephemeral(_) => "ephemeral ",
                Mode::Container => "container ",
                Mode::Ttl(_) => "TTL ",
            };
            let sequential = if *sequential { "sequential " } else { "" };
            format!("create {mode}{sequential}{} ({})", readable(path), size(data))
        }
        Op::Delete { path, .. } => format!("delete {}", readable(path)),
        Op::SetData { path, data, .. } => format!("setData {} ({})", readable(path), size(data)),
        Op::SetAcl { path, .. } => format!("setACL {}", readable(path)),
        Op::Check { path, .. } => format!("check {}", readable(path)),
        Op::Invalid(code) => format!("invalid request ({code:?})"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::zookeeper::{Batch, Id, Writer};

    use super::*;

    #[test]
    fn a_batch_is_one_line_without_secrets() {
        let create = Op::Create {
            path: "/a\x1b\n".into(),
            data: Some("secret".into()),
            acl: Vec::new(),
            mode: Mode::Ephemeral(0),
            sequential: true,
        };
        let delete = Op::Delete {
            path: "/b".into(),
            version: -1,
        };
        let mut requests = vec![vec![create], vec![delete.clone(); 2]];
        requests.extend(vec![vec![delete]; 5]);
        let batch = Command::Write(Batch {
            writer: Writer {
                session: 0x1f,
                connection: 1,
                epoch: 0,
            },
            time: 0,
            identities: vec![Id::new("digest", "ann:secret")],
            requests,
        });
        assert_eq!(
            describe(&batch.encode()).unwrap(),
            "ZooKeeper session 0x1f: create ephemeral sequential /a\\u{1b}\\n (6 bytes), multi with 2 operations, \
             delete /b, delete /b, delete /b, and 2 more"
        );
        assert!(describe(&batch.encode().slice(..9)).is_err());
    }
}
