//! `quorate debug log`: prints the log of a data directory without changing a byte. The server may be
//! running.

mod consul;
mod zookeeper;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::{Disk, DiskFile};
use quorate_kv::codec::DecodeError;
use quorate_kv::keyspace;
use quorate_kv::lease::CheckpointCommand;
use quorate_kv::{Command, types};
use quorate_node::entry::{Content, Entry};
use quorate_node::stored;
use quorate_wal::{Item, Located, Record, SharedRecord, inspect_groups};

use crate::client::Failure;
use crate::output;

/// Output is written in pieces of about this size.
const PIECE: usize = 64 << 10;

/// Prints the log in `dir`. It shows damage where it is, and the command then fails.
pub fn run(dir: &Path) -> Result<(), Failure> {
    let dir = &crate::data_dir::node_dir(dir)?;
    let failed = |error: String| Failure::refused(format!("{}: {error}", dir.display()));
    let disk = ReadOnly(dir.to_owned());
    if !disk
        .list()
        .map_err(|error| failed(error.to_string()))?
        .iter()
        .any(|name| name.starts_with("wal-"))
    {
        return Err(failed("no write-ahead log found in this directory".to_owned()));
    }
    let mut text = String::new();
    let verdict = inspect_groups(&disk, &mut |found, shared| {
        text += &line(&found, shared.as_ref());
        if text.len() >= PIECE {
            output::print(std::mem::take(&mut text).as_bytes());
        }
    });
    output::print(text.as_bytes());
    match verdict {
        Err(error) => Err(failed(error.to_string())),
        Ok(Err(_)) if quorate_wal::is_repairable(&disk, stored::checkpoint_mark) => Err(failed(
            "the log is damaged, but only in data that is no longer needed: the member repairs it when it starts"
                .to_owned(),
        )),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Ok(Ok(())) => Ok(()),
    }
}

/// A line with file, offset and item. Records are indented below the frame that made them durable.
fn line(found: &Located, shared: Option<&SharedRecord>) -> String {
    let what = match &found.item {
        Item::Segment {
            identity,
            number,
            length,
        } => {
            format!(
                "SEGMENT {number} of log {identity:016x}, {}",
                output::size(*length as i64)
            )
        }
        Item::Frame {
            sequence,
            length,
            records,
        } => {
            let records = output::counted(records, "record", "records");
            format!("frame {sequence}: {records} in {length} bytes")
        }
        Item::Base { start, last } => {
            format!("  base      entries after {start} up to {last} are in earlier segments")
        }
        Item::Record(record) => format!("  {}{}", stored::describe(record), command(record)),
        Item::OfGroup(group) => match shared.map(describe_shared) {
            Some(what) => format!("  {what}"),
            None => format!("  group {}: record of an unknown kind", group.0),
        },
        Item::Torn => {
            "TORN: incomplete write from a crash; never acknowledged, truncated at startup".to_owned()
        }
        Item::Unused { length } => format!("unused: {}", output::size(*length as i64)),
        Item::Damage(damage) => format!("DAMAGE: {}", damage.why),
    };
    // Membership records contain names and URLs.
    let what = output::readable(what.as_bytes());
    format!("{}+{:<10} {what}\n", found.file, found.offset)
}

/// Describes a record of a log with many groups. Their commands belong to the application and are not decoded.
fn describe_shared(shared: &SharedRecord) -> String {
    match shared {
        SharedRecord::Record { group, record } => format!("group {}: {}", group.0, stored::describe(record)),
        SharedRecord::Base {
            group, start, last, ..
        } => {
            format!("group {}: base      entries after {start} up to {last}", group.0)
        }
        SharedRecord::Remove { group } => format!("group {}: removed", group.0),
        SharedRecord::Floor { segment } => format!("floor     segments before {segment} may be removed"),
    }
}

/// Describes an entry's command, if the key-value store can decode it.
fn command(record: &Record) -> String {
    let Record::Entry { body, .. } = record else {
        return String::new();
    };
    let Ok(Entry {
        content: Content::Command { command, .. },
        ..
    }) = Entry::decode(body)
    else {
        return String::new();
    };
    format!(": {}", describe_encoded(&command))
}

fn describe_keyspace(command: &keyspace::Command) -> String {
    match command {
        keyspace::Command::Compact(keyspace, revision) => format!("{} compact {revision}", keyspace.name()),
        keyspace::Command::Mark(marks) => format!("consul mark {} deletions", marks.len()),
        keyspace::Command::Restore(restore) => format!(
            "{} restore {} objects",
            restore.keyspace.name(),
            restore.writes.len()
        ),
        _ => "separate the keyspaces".to_owned(),
    }
}

/// Describes a command of any protocol.
pub fn describe_encoded(command: &bytes::Bytes) -> String {
    let malformed = |error: DecodeError| quorate_kv::Error::Malformed(error.to_string());
    let described = if quorate_kv::zookeeper::Command::is_encoded_in(command) {
        zookeeper::describe(command).map_err(malformed)
    } else if quorate_kv::consul::Proposal::is_encoded_in(command) {
        consul::describe(command).map_err(malformed)
    } else if quorate_kv::consul::catalog::Proposal::is_encoded_in(command) {
        consul::describe_catalog(command).map_err(malformed)
    } else if keyspace::Command::is_encoded_in(command) {
        keyspace::Command::decode(command)
            .map(|(_, command)| describe_keyspace(&command))
            .map_err(malformed)
    } else if CheckpointCommand::is_encoded_in(command) {
        CheckpointCommand::decode(command)
            .map(|command| describe_checkpoints(&command))
            .map_err(malformed)
    } else {
        Command::decode(command).map(|command| describe(&command))
    };
    described.unwrap_or_else(|error| format!("unreadable command: {error}"))
}

fn describe_checkpoints(command: &CheckpointCommand) -> String {
    match command {
        CheckpointCommand::Save { leases, .. } => format!("lease checkpoints: save {}", leases.len()),
        CheckpointCommand::Reset { ids } => format!("lease checkpoints: reset {}", ids.len()),
    }
}

fn describe(command: &Command) -> String {
    match command {
        Command::Put(put) => describe_put(put),
        Command::DeleteRange(delete) => format!("delete {}", range(&delete.key, &delete.range_end)),
        Command::Txn(txn) => format!(
            "txn with {}, {} on success, {} on failure",
            output::counted(txn.compare.len(), "condition", "conditions"),
            output::counted(txn.success.len(), "operation", "operations"),
            txn.failure.len()
        ),
        Command::Compact { revision, .. } => format!("compact before revision {revision}"),
        Command::LeaseGrant { id, ttl, .. } => format!("grant lease {id:x} for {ttl} s"),
        Command::LeaseRevoke { id, expiry: None } => format!("revoke lease {id:x}"),
        Command::LeaseRevoke {
            id,
            expiry: Some(expiry),
        } => {
            let of = expiry
                .grant
                .map_or(String::new(), |grant| format!(" as granted by entry {grant}"));
            format!("lease {id:x}{of} expired in term {}", expiry.term)
        }
        Command::Alarm { action, member, kind } => format!("alarm {action:?} {kind:?} of member {member:x}"),
        Command::Auth(change) => {
            let (what, user, role) = change.describe();
            let names = [("user", user), ("role", role)].into_iter();
            let names = names.filter(|(_, name)| !name.is_empty());
            let names = names.map(|(kind, name)| format!(", {kind} {}", output::readable(name.as_bytes())));
            format!("{what}{}", names.collect::<String>())
        }
    }
}

fn describe_put(put: &types::PutRequest) -> String {
    let lease = if put.lease == 0 {
        String::new()
    } else {
        format!(" with lease {:x}", put.lease)
    };
    format!(
        "put {} ({}){lease}",
        output::readable(&put.key),
        output::counted(put.value.len(), "byte", "bytes")
    )
}

fn range(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => output::readable(key),
        [0] => format!("{} and all after", output::readable(key)),
        _ => format!("{} up to {}", output::readable(key), output::readable(end)),
    }
}

/// A directory that can only be read.
#[derive(Debug)]
pub struct ReadOnly(pub PathBuf);

#[derive(Debug)]
struct ReadOnlyFile(File);

fn read_only<T>() -> io::Result<T> {
    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        "the directory is opened read-only",
    ))
}

impl Disk for ReadOnly {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        if create {
            return read_only();
        }
        Ok(Arc::new(ReadOnlyFile(File::open(self.0.join(name))?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.0)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self) -> io::Result<()> {
        read_only()
    }
}

impl DiskFile for ReadOnlyFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::{GroupId, Index};

    use super::*;

    #[test]
    fn a_record_of_another_group_is_printed_with_its_content() {
        let group = GroupId(17);
        let found = Located {
            file: "wal-1".into(),
            offset: 512,
            item: Item::OfGroup(group),
        };
        let record = Record::Truncate { after: Index(3) };
        let text = line(&found, Some(&SharedRecord::Record { group, record }));
        assert!(text.ends_with("group 17: truncate  after 3\n"), "{text}");
    }
}
