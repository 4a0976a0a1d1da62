//! Rebuilds the last state of a member's files in a scratch directory, from as much of them as is intact. Opening a
//! store or an identity writes to it, so only copies are opened; the originals are read through [`ReadOnly`].

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::{DirDisk, Disk, Index, LogId, Owner, StateMachine};
use quorate_base::disk::is_full;
use quorate_dir::names::{KEPT_SEGMENT, LOCK, SPARE_SEGMENT, STORE, is_held_segment, is_segment};
use quorate_kv::{Kv, Options, ReadView, ScrubPosition, StoreSalvage};
use quorate_node::entry::{Content, Entry};
use quorate_node::salvage::{Salvage, Salvaged};
use quorate_node::stored::decode_state;
use quorate_wal::{Intact, Item, Record, inspect, read_intact};
use rustix::fs::{FlockOperation, flock};

use crate::client::Failure;
use crate::debug_log::{ReadOnly, describe_encoded};
use crate::output::{readable, shell_word};

/// The last state of the data.
pub(super) struct Source {
    pub kv: Kv,
    /// The state after the last entry that is known to be committed, and its revision.
    pub committed: (ReadView, i64),
    /// The number of entries that were only in the log.
    pub replayed: u64,
    /// How many of them are not known to be committed.
    pub uncommitted: u64,
    pub owner: Option<Owner>,
    pub findings: Findings,
}

/// What is wrong with the data, one clause each.
#[derive(Default)]
pub(super) struct Findings {
    /// Damage, which need not have cost anything.
    pub damage: Vec<String>,
    /// What the state therefore lacks.
    pub unread: Vec<String>,
}

/// The intact part of a log after some entry.
struct Log {
    salvaged: Salvaged,
    /// The highest commit index that it has recorded.
    commit: Index,
    damage: Vec<String>,
}

impl Source {
    /// Reads a member's directory, a store's file, or the log that a kept segment belongs to.
    pub fn open(path: &Path, scratch: &Path) -> Result<Source, Failure> {
        let failed = |error: io::Error| {
            Failure::refused(if is_full(&error) {
                format!(
                    "cannot copy the store to {}: {error}; set TMPDIR",
                    shell_word(scratch)
                )
            } else {
                format!("{}: {error}", shell_word(path))
            })
        };
        if !fs::metadata(path).map_err(failed)?.is_dir() {
            let source = match as_log(path, scratch.join("log")).map_err(failed)? {
                Some(dir) => Source::read(&dir.join(STORE), Some(&dir), scratch),
                None => Source::read(path, None, scratch),
            };
            return source.map_err(failed);
        }
        // Without its identity, a directory has no recognizable layout.
        let nested = Some(path.join("member/quorate")).filter(|nested| nested.is_dir());
        let dir = match crate::data_dir::node_dir(path)? {
            dir if dir.join(STORE).exists() => dir,
            dir => nested.unwrap_or(dir),
        };
        let _lock = lock(&dir).map_err(failed)?;
        // A crash may have interrupted its replacement.
        let store = [STORE, "store.displaced"]
            .into_iter()
            .find(|name| dir.join(name).exists());
        Source::read(&dir.join(store.unwrap_or(STORE)), Some(&dir), scratch).map_err(failed)
    }

    fn read(store: &Path, dir: Option<&Path>, scratch: &Path) -> io::Result<Source> {
        let mut findings = Findings::default();
        let log_id = dir.map(log_id).transpose()?.flatten();
        let read_log = |base| {
            let log = dir.zip(log_id).map(|(dir, id)| Log::read(dir, id, base));
            log.transpose()
        };
        let kv = match open_copy(store, &scratch.join("copy")) {
            Ok(kv) => kv,
            Err(error) if is_full(&error) || error.kind() == ErrorKind::PermissionDenied => {
                return Err(error);
            }
            Err(error) if error.kind() == ErrorKind::NotFound && log_id.is_none() => {
                return Err(io::Error::other("it contains neither a store nor a readable log"));
            }
            Err(error) => {
                findings.damage.push(format!("the store: {error}"));
                let _ = fs::remove_dir_all(scratch.join("copy"));
                replace_store(store, read_log(LogId::ZERO)?, scratch, &mut findings)?
            }
        };
        let log = read_log(kv.applied())?;
        let owner = dir.and_then(|dir| owner(dir, scratch, &mut findings));
        let mut source = Source {
            committed: (kv.read_view(), kv.revision()),
            kv,
            replayed: 0,
            uncommitted: 0,
            owner,
            findings,
        };
        match log {
            Some(log) => source.replay(log)?,
            None if dir.is_some() => source.findings.unread.push(format!(
                "any writes after revision {}, because no segment of the log has an intact header",
                source.kv.revision()
            )),
            None => {}
        }
        Ok(source)
    }

    /// Applies the entries that follow the store's last one, and notes those that cannot be applied.
    fn replay(&mut self, log: Log) -> io::Result<()> {
        let Log {
            salvaged,
            commit,
            damage,
        } = log;
        let (kv, unread) = (&mut self.kv, &mut self.findings.unread);
        self.findings.damage.extend(damage);
        let base = kv.applied().index;
        for record in &salvaged.records {
            let Record::Entry { body, .. } = record else {
                continue;
            };
            let Entry { at, content } = Entry::decode(body).map_err(io::Error::other)?;
            if at.index > commit && self.uncommitted == 0 {
                self.committed = (kv.read_view(), kv.revision());
            }
            self.replayed += 1;
            self.uncommitted += u64::from(at.index > commit);
            if let Content::Command { command, .. } = content {
                // Other errors are results that the client got too.
                if let Err(quorate_kv::Error::Malformed(why)) = kv.apply_without_keys(at, &command) {
                    unread.push(format!("entry {}: {why}", at.index));
                }
            } else {
                kv.skip(at);
            }
            kv.batch_applied();
            kv.take_events();
            while kv.backlog() {
                match kv.job(true) {
                    Some(job) => job()?,
                    None if kv.space_low() => return Err(ErrorKind::StorageFull.into()),
                    None => {}
                }
            }
        }
        if self.uncommitted == 0 {
            self.committed = (kv.read_view(), kv.revision());
        }
        let (next, last) = (salvaged.kept.index.next(), salvaged.last);
        if next <= last {
            unread.push(format!(
                "entries {next} to {last}, because entry {next} is missing or damaged"
            ));
        }
        for entry in salvaged
            .stranded
            .iter()
            .filter_map(|body| Entry::decode(body).ok())
        {
            if let Content::Command { command, .. } = entry.content {
                unread.push(format!(
                    "entry {} is intact: {}",
                    entry.at.index,
                    describe_encoded(&command)
                ));
            }
        }
        if salvaged.may_continue || last < base {
            let last = last.max(base);
            unread.push(format!(
                "any writes after entry {last}, because the end of the log is damaged"
            ));
        }
        Ok(())
    }
}

impl Log {
    fn read(dir: &Path, id: u64, base: LogId) -> io::Result<Log> {
        let (mut salvage, mut commit, mut damage) = (Salvage::new(base), Index::ZERO, Vec::new());
        let visit = &mut |intact| {
            match &intact {
                Intact::Damage(it) => damage.push(format!("{} at offset {}: {}", it.file, it.offset, it.why)),
                Intact::Record(Record::State(body)) => {
                    commit = decode_state(body).map_or(commit, |state| commit.max(state.commit));
                }
                _ => {}
            }
            salvage.take(intact);
        };
        read_intact(&ReadOnly(dir.to_owned()), id, visit).map_err(io::Error::other)?;
        Ok(Log {
            salvaged: salvage.finish(Default::default()),
            commit,
            damage,
        })
    }
}

/// Keeps a member from starting on the directory while it is read, and fails if one runs there.
fn lock(dir: &Path) -> io::Result<Option<File>> {
    let Ok(file) = File::open(dir.join(LOCK)) else {
        return Ok(None);
    };
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(io::Error::other(
            "a member is running on this directory; stop it, or give the path of the kept data in it",
        )),
        _ => Ok(Some(file)),
    }
}

/// The ID that the log's checksums depend on. It comes from a segment, since the identity file may be damaged.
fn log_id(dir: &Path) -> io::Result<Option<u64>> {
    let mut id = None;
    let _verdict = inspect(&ReadOnly(dir.to_owned()), &mut |found| {
        if let Item::Segment { identity, .. } = found.item {
            id = Some(identity);
        }
    })
    .map_err(io::Error::other)?;
    Ok(id)
}

fn owner(dir: &Path, scratch: &Path, findings: &mut Findings) -> Option<Owner> {
    let copy = scratch.join("owner");
    let read = || {
        fs::create_dir(&copy)?;
        for name in ["identity", "boots"] {
            let content =
                fs::read(dir.join(name)).map_err(|error| io::Error::other(format!("{name}: {error}")));
            fs::write(copy.join(name), content?)?;
        }
        // The library's message names the copy, and gives advice for starting a member.
        quorate::owner(&copy).map_err(|_| io::Error::other("the file `identity` or `boots` is corrupt"))
    };
    read().unwrap_or_else(|error| {
        findings.damage.push(format!("the member is unknown: {error}"));
        None
    })
}

/// Opens a copy of the store, if all of its blocks are intact.
fn open_copy(store: &Path, dir: &Path) -> io::Result<Kv> {
    let disk = DirDisk::open(dir)?;
    let mut original = File::open(store)?;
    // A member that deletes the file meanwhile then does not truncate it. Where locks fail, it never does.
    let _ = original.try_lock_shared();
    // Unlike `fs::copy`, this does not carry over a read-only mode.
    io::copy(&mut original, &mut File::create(dir.join(STORE))?)?;
    let kv = Kv::open(Arc::new(disk), Options::default())?;
    kv.scrubber().step(&ScrubPosition::default(), |_| false)?;
    Ok(kv)
}

/// Opens what stands in for a damaged store: an empty one if the `log` from its first entry gives as much, and
/// otherwise the intact part.
fn replace_store(store: &Path, log: Option<Log>, scratch: &Path, findings: &mut Findings) -> io::Result<Kv> {
    let disk = Arc::new(DirDisk::open(scratch.join("intact"))?);
    let has_log = log.is_some();
    let by_log = log.map_or(Index::ZERO, |log| log.salvaged.kept.index);
    let damaged = as_store(store, scratch.join("damaged"))?;
    match StoreSalvage::inspect(damaged.clone()) {
        Ok(salvage) if salvage.applied().index > by_log => {
            salvage.write(damaged, &*disk, &Options::default())?;
            let loss = salvage.loss();
            let keys = loss
                .keys
                .iter()
                .map(|key| format!("the value of {}", readable(key)));
            let unconfirmed = loss
                .unconfirmed
                .iter()
                .map(|key| format!("any deletion of {}", readable(key)));
            findings.unread.extend(keys.chain(unconfirmed));
            for (after, before) in &loss.uncertain {
                let after = after.as_ref().map_or("the first key".into(), |key| readable(key));
                let before = before.as_ref().map_or("the last key".into(), |key| readable(key));
                findings
                    .unread
                    .push(format!("some keys between {after} and {before}"));
            }
            if loss.history {
                findings
                    .unread
                    .push("the store's history, and with it its deletions".to_owned());
            }
        }
        Err(error) if !has_log => return Err(error),
        Err(error) if by_log == Index::ZERO => findings.unread.push(format!("the whole store: {error}")),
        _ => {}
    }
    Kv::open(disk, Options::default())
}

/// A read-only disk on which `file` is the store, whatever its name.
fn as_store(file: &Path, dir: PathBuf) -> io::Result<Arc<dyn Disk>> {
    fs::create_dir(&dir)?;
    std::os::unix::fs::symlink(std::path::absolute(file)?, dir.join(STORE))?;
    Ok(Arc::new(ReadOnly(dir)))
}

/// If a recovery has kept the segment `file`, makes `dir` a directory with all segments that it has kept.
fn as_log(file: &Path, dir: PathBuf) -> io::Result<Option<PathBuf>> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_held = [KEPT_SEGMENT, SPARE_SEGMENT]
        .iter()
        .any(|suffix| is_held_segment(&name, suffix));
    let Some(suffix) = name.find('.').filter(|_| is_held).map(|at| &name[at..]) else {
        return Ok(None);
    };
    let data = std::path::absolute(file)?.with_file_name("");
    let link = |target: &str, name: &str| std::os::unix::fs::symlink(data.join(target), dir.join(name));
    fs::create_dir(&dir)?;
    for name in ReadOnly(data.clone()).list()? {
        match name.strip_suffix(suffix).filter(|segment| is_segment(segment)) {
            Some(segment) if fs::metadata(data.join(&name))?.len() > 0 => link(&name, segment)?,
            // The member's log still uses it.
            Some(segment) if data.join(segment).exists() => link(segment, segment)?,
            None if name == "identity" || name == "boots" => link(&name, &name)?,
            None if name == format!("{STORE}{suffix}") && fs::metadata(data.join(&name))?.len() > 0 => {
                link(&name, STORE)?
            }
            _ => {}
        }
    }
    Ok(Some(dir))
}
