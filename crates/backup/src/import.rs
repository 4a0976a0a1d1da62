//! Reads a snapshot, or the database in a data directory of etcd, and makes a new member's data directory
//! from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate::{Disk, LogId, NodeId, StartError};
use quorate_kv::keyspace::raise_horizon;
use quorate_kv::{Alarm, AlarmKind, Contents, Event, EventKind, Kv, Options};
use quorate_proto::authpb;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::AuthState;
use ring::digest;
use rustix::fs::{FlockOperation, flock};
use thiserror::Error;

use super::archive::key_record;
use super::bbolt::Reader;
use super::buckets::*;
use super::hash::Marker;
use super::live::LiveCopy;
use super::log::{self, End, Founding, Rest};
use super::replay::{self, ClusterVersion, Replay};
use super::wrapping::Wrapping;
use super::{invalid, tree_check, unreadable};
use crate::NodeConfigSource;
use quorate_member::Member;

/// There must be room for further revisions.
pub(super) const MAX_REVISION: i64 = 1 << 62;

/// The checksum behind the database.
const DIGEST: u64 = 32;
/// The length of a database is a multiple of this. So the rest tells whether there is a checksum.
const SECTOR: u64 = 512;

/// Progress is shown after so many changes.
const PROGRESS_EVERY: u64 = 10_000;

/// The file in the new data directory to which the snapshot of a running cluster is copied.
const FETCHED: &str = "store.fetched";

/// Why a snapshot cannot be used.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The file cannot be read, or is damaged.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: io::Error,
    },
    /// The file has no checksum.
    #[error(
        "{}: the file has no checksum, which is normal for a database copied from a data directory: use \
         --skip-hash-check to accept it",
        .0.display()
    )]
    NoChecksum(PathBuf),
    /// The file ends in the middle of a page.
    #[error("{}: the file size is not valid for a snapshot: it was truncated, or data was appended", .0.display())]
    Cut(PathBuf),
    /// The data directory cannot be made.
    #[error(transparent)]
    Directory(#[from] StartError),
}

/// A snapshot, or the data directory of a member of etcd.
pub struct Snapshot {
    path: PathBuf,
    reader: Reader<File>,
    newer: Newer,
    progress: Option<Progress>,
    unstarted: Option<Founding>,
    scanned: Option<Scanned>,
    /// How many of the scanned keys are rows of ZooKeeper and Consul clients.
    pub(crate) reserved_keys: usize,
    /// The last revision marker that was left out of the store.
    marker: Option<Marker>,
    warnings: Vec<String>,
    /// The operator prefers a doubtful ZooKeeper tree to no restore.
    accepts_damaged_tree: bool,
    was_encrypted: bool,
}

/// The result of reading the whole database.
#[derive(Clone, Copy)]
struct Scanned {
    revision: i64,
    compacted: i64,
    changes: u64,
    /// The bytes of all keys and values.
    bytes: u64,
}

/// Gets how many changes of keys are restored, and how many there are.
type Progress = Box<dyn FnMut(u64, u64) + Send>;

/// Applies the archived log entries after a snapshot, to the store on this disk.
pub(super) type ApplyArchive = Box<dyn FnMut(&mut Replay, &dyn Disk) -> io::Result<()> + Send>;

/// What the database does not have yet.
enum Newer {
    Nothing,
    /// Requests in etcd's log.
    Requests(Vec<Bytes>),
    /// Log entries in an archive.
    Archive(ApplyArchive),
}

/// What is in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The CRC32C of all rows, as etcd computes it.
    pub hash: u32,
    /// The latest revision.
    pub revision: i64,
    /// The compacted revision, −1 for none.
    pub compacted: i64,
    /// How many keys there are at the latest revision.
    pub keys: usize,
    /// How many changes of keys there are.
    pub changes: u64,
    /// The length of the database in bytes.
    pub size: u64,
    /// The version of etcd whose format this is; empty before 3.6.
    pub version: String,
}

/// A member that was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The cluster's id. Members that were made from other states have another.
    pub cluster: u64,
    /// The latest revision.
    pub revision: i64,
}

/// How the restored store differs from the state that was saved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bump {
    /// The latest revision rises by this much. Before that, ZooKeeper and Consul sessions end, each in a revision.
    pub revisions: i64,
    /// All revisions before the new latest one count as compacted, so that watchers notice.
    pub mark_compacted: bool,
}

impl Bump {
    /// The usual amount. It is a constant, so that members which restore the same state separately agree.
    pub const AMOUNT: i64 = 1_000_000_000;

    /// Raises the revision and compacts the earlier ones. With zero, it changes nothing.
    pub fn by(revisions: i64) -> Bump {
        Bump {
            revisions,
            mark_compacted: revisions > 0,
        }
    }
}

impl Snapshot {
    /// Opens a file and compares it with its checksum, unless that is to be skipped.
    ///
    /// # Errors
    /// If the file is damaged or has no checksum.
    pub fn open(path: &Path, skip_checksum: bool) -> Result<Snapshot, SnapshotError> {
        let failed = |source| SnapshotError::File {
            path: path.to_owned(),
            source,
        };
        let mut file = File::open(path).map_err(failed)?;
        let len = file.metadata().map_err(failed)?.len();
        if let Some(wrapping) = Wrapping::of(&file) {
            return Err(failed(invalid(&format!("the snapshot {wrapping}"))));
        }
        if !skip_checksum {
            // This comes first, so that another file is not called a snapshot without a checksum.
            Reader::open(&mut file).map_err(failed)?;
            match len % SECTOR {
                DIGEST => {}
                0 => return Err(SnapshotError::NoChecksum(path.to_owned())),
                _ => return Err(SnapshotError::Cut(path.to_owned())),
            }
            if !has_checksum(&mut file, len - DIGEST).map_err(failed)? {
                return Err(failed(damage(&mut file)));
            }
        }
        let reader = Reader::open(file).map_err(failed)?;
        Ok(Snapshot {
            path: path.to_owned(),
            reader,
            newer: Newer::Nothing,
            progress: None,
            unstarted: None,
            scanned: None,
            reserved_keys: 0,
            marker: None,
            warnings: Vec::new(),
            accepts_damaged_tree: skip_checksum,
            was_encrypted: false,
        })
    }

    /// Says that the file is a decrypted copy. The restored member then refuses to write a backup in clear text, as
    /// after a restore from an encrypted archive.
    pub fn mark_encrypted(&mut self) {
        self.was_encrypted = true;
    }

    /// Calls `show` with how many changes of keys are restored, and how many there are.
    pub fn show_progress(&mut self, show: impl FnMut(u64, u64) + Send + 'static) {
        self.progress = Some(Box::new(show));
    }

    /// Opens the data directory of a member of etcd that has stopped, and changes nothing there. `wal_dir` is
    /// where its log is, if a flag has moved that.
    ///
    /// # Errors
    /// If etcd still runs there, or something in the directory is damaged or missing.
    pub fn of_data_dir(dir: &Path, wal_dir: Option<&Path>) -> Result<Snapshot, SnapshotError> {
        Ok(Snapshot::of_member(dir, wal_dir)?.0)
    }

    /// Opens the data directories of members of one cluster, and takes the one whose log goes furthest. Also
    /// returns its position in `dirs`.
    ///
    /// # Errors
    /// As [`of_data_dir`](Snapshot::of_data_dir), and if they are of different clusters.
    pub fn of_furthest(dirs: &[PathBuf]) -> Result<(Snapshot, usize), SnapshotError> {
        let mut furthest: Option<(Snapshot, End, usize)> = None;
        let mut cluster = None;
        for (at, dir) in dirs.iter().enumerate() {
            let (snapshot, end, id) = Snapshot::of_member(dir, None)?;
            if *cluster.get_or_insert(id) != id {
                return Err(SnapshotError::File {
                    path: dir.clone(),
                    source: invalid(&format!(
                        "it belongs to a different cluster than {}",
                        dirs[0].display()
                    )),
                });
            }
            if furthest.as_ref().is_none_or(|(_, last, _)| *last < end) {
                furthest = Some((snapshot, end, at));
            }
        }
        let (snapshot, _, at) = furthest.expect("there is at least one directory");
        Ok((snapshot, at))
    }

    /// Also returns the end of the log and the cluster's id.
    fn of_member(dir: &Path, wal_dir: Option<&Path>) -> Result<(Snapshot, End, u64), SnapshotError> {
        // `dir` may be the data directory, or the folder `member` in it, where etcd keeps everything.
        let inner = dir.join("member");
        let data = if inner.is_dir() { &inner } else { dir };
        let database = data.join("snap/db");
        let wal_dir = wal_dir.map_or_else(|| data.join("wal"), Path::to_owned);
        let mut snapshot = Snapshot::open(&database, true)?;
        let Rest {
            requests,
            end,
            cluster,
            unstarted,
        } = snapshot
            .read_log(&wal_dir)
            .map_err(|source| SnapshotError::File {
                path: dir.to_owned(),
                source,
            })?;
        snapshot.newer = Newer::Requests(requests);
        snapshot.unstarted = unstarted;
        snapshot.accepts_damaged_tree = false;
        Ok((snapshot, end, cluster))
    }

    /// For a data directory that etcd's `snapshot restore` made and on which etcd has not run since: the id of
    /// its member, the id of the new cluster, and all members. Every member of such a cluster has the same
    /// state.
    pub fn unstarted_cluster(&self) -> Option<(NodeId, u64, BTreeMap<NodeId, Member>)> {
        self.unstarted.clone()
    }

    /// After [`restore`](Snapshot::restore), the requests from etcd's log that were applied although etcd may
    /// have rejected them, one sentence for each. If the checksum was skipped, also an inconsistent ZooKeeper tree.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The snapshot with the archived log entries after it.
    pub(super) fn followed_by_archive(self, apply: ApplyArchive) -> Snapshot {
        let newer = Newer::Archive(apply);
        Snapshot { newer, ..self }
    }

    fn read_log(&mut self, wal_dir: &Path) -> io::Result<Rest> {
        let file = self.reader.file();
        if flock(file, FlockOperation::NonBlockingLockShared).is_err() {
            return Err(invalid("etcd is still using this directory: stop it first"));
        }
        let applied = contents(&mut self.reader)?.applied;
        let applied = End {
            term: applied.term.0,
            index: applied.index.0,
        };
        log::read_after(wal_dir, applied)
    }

    fn failed(&self, source: io::Error) -> SnapshotError {
        let path = self.path.clone();
        SnapshotError::File { path, source }
    }

    /// Reads everything.
    ///
    /// # Errors
    /// If something in the file is not as etcd writes it.
    pub fn summary(&mut self) -> Result<Summary, SnapshotError> {
        self.summarize().map_err(|source| self.failed(source))
    }

    /// Checks everything that [`restore`](Snapshot::restore) will read. Returns the bytes of all keys and
    /// values, which the new data directory needs at least.
    ///
    /// # Errors
    /// If something in the database or the log is not as etcd writes it.
    pub fn check(&mut self) -> Result<u64, SnapshotError> {
        if let Newer::Requests(requests) = &self.newer {
            let checked = requests.iter().try_for_each(replay::check_request);
            checked.map_err(|source| self.failed(source))?;
        }
        Ok(self.scanned()?.bytes)
    }

    fn scanned(&mut self) -> Result<Scanned, SnapshotError> {
        let scanned = self.scanned.map_or_else(|| self.scan(|_| {}, |_| {}), Ok);
        scanned.map_err(|source| self.failed(source))
    }

    /// Reads and decodes everything, in constant memory. `each_field` gets every bucket name, key and value.
    fn scan(
        &mut self,
        mut each_field: impl FnMut(&[u8]),
        mut each_event: impl FnMut(&Event),
    ) -> io::Result<Scanned> {
        let compacted = contents(&mut self.reader)?.compacted;
        let mut scanned = Scanned {
            revision: compacted.max(1),
            compacted,
            changes: 0,
            bytes: 0,
        };
        for bucket in self.reader.buckets()? {
            each_field(&bucket);
            let has_events = bucket == KEYS.as_bytes();
            for row in self.reader.rows(&bucket)? {
                let (key, value) = row?;
                each_field(&key);
                each_field(&value);
                if has_events {
                    let event = event(&key, &value)?;
                    scanned.changes += 1;
                    scanned.revision = scanned.revision.max(event.kv.mod_revision);
                    scanned.bytes += (event.kv.key.len() + event.kv.value.len()) as u64;
                    each_event(&event);
                }
            }
        }
        self.scanned = Some(scanned);
        Ok(scanned)
    }

    fn summarize(&mut self) -> io::Result<Summary> {
        let mut hash = 0;
        // The keys are only counted, so fingerprints of 128 bits stand in for them.
        let hashers = [RandomState::new(), RandomState::new()];
        let (mut ordinary, mut reserved) = (BTreeSet::new(), BTreeSet::new());
        let count = |Event { kind, kv, .. }: &Event| {
            let keys = if quorate_kv::reserved::is_key(&kv.key) {
                &mut reserved
            } else {
                &mut ordinary
            };
            let fingerprint = hashers.each_ref().map(|hasher| hasher.hash_one(&kv.key));
            match kind {
                EventKind::Put => keys.insert(fingerprint),
                EventKind::Delete => keys.remove(&fingerprint),
            };
        };
        let scanned = self.scan(|field| hash = crc32c::crc32c_append(hash, field), count)?;
        self.reserved_keys = reserved.len();
        Ok(Summary {
            hash,
            revision: scanned.revision,
            compacted: scanned.compacted,
            keys: ordinary.len() + reserved.len(),
            changes: scanned.changes,
            size: self.reader.len(),
            version: self.text(META, STORAGE_VERSION)?,
        })
    }

    /// A value in a small bucket; empty if the key is absent.
    fn text(&mut self, bucket: &str, wanted: &[u8]) -> io::Result<String> {
        for row in self.reader.rows(bucket.as_bytes())? {
            let (key, value) = row?;
            if key == wanted {
                return Ok(String::from_utf8_lossy(&value).into_owned());
            }
        }
        Ok(String::new())
    }

    fn cluster_version(&mut self) -> io::Result<ClusterVersion> {
        let version = self.text(CLUSTER, VERSION_OF_CLUSTER)?;
        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        Ok(numbers.next().zip(numbers.next()))
    }

    /// Makes the data directory of a founding member whose cluster begins with this state.
    ///
    /// # Errors
    /// If the snapshot is damaged, the moment is not saved, or the directory cannot be made.
    pub fn restore(&mut self, config: &dyn NodeConfigSource, bump: Bump) -> Result<Restored, SnapshotError> {
        // A damaged snapshot is refused before anything is created.
        let scanned = self.scanned()?;
        if scanned.revision > MAX_REVISION - bump.revisions {
            return Err(self.failed(invalid("its revisions are too large")));
        }
        let mut contents = contents(&mut self.reader).map_err(|source| self.failed(source))?;
        contents.revision = scanned.revision;
        let config = config.node_config();
        let options = Options::of_member(config.id.0);
        let mut revision = contents.revision;
        let version = self.cluster_version().map_err(|source| self.failed(source))?;
        self.warnings.clear();
        let cluster = quorate::found(config, |disk, first| {
            // The commands name entries of the old log, so the new one goes on from there.
            if !matches!(self.newer, Newer::Archive(_)) {
                contents.applied = first;
                drop_empty_key_permissions(&mut contents.auth);
                contents
                    .leases
                    .iter_mut()
                    .for_each(|lease| lease.grant = quorate::Index::ZERO);
            }
            let mut replay = self.create(disk.clone(), &options, &contents, scanned.changes)?;
            match &mut self.newer {
                Newer::Nothing => {}
                Newer::Archive(apply) => apply(&mut replay, &*disk)?,
                Newer::Requests(requests) => {
                    for request in requests {
                        self.warnings.extend(replay.apply_request(version, request)?);
                    }
                }
            }
            // Only Quorate writes archives, and their hashes cover the tree.
            if !matches!(self.newer, Newer::Archive(_)) {
                match tree_check::check(&replay.0).map_err(io::Error::from) {
                    Err(damage) if self.accepts_damaged_tree => self.warnings.push(damage.to_string()),
                    checked => checked?,
                }
            }
            if self.was_encrypted {
                key_record::write(&*disk)?;
            }
            replay.bump(bump)?;
            revision = replay.revision();
            replay.finish()
        })?;
        Ok(Restored { cluster, revision })
    }

    /// Makes the data directory of a founding member from a cluster that still takes writes. `fetch` saves a
    /// snapshot of that cluster in a file and verifies its checksum. `follow` adds the later changes, and
    /// returns when the new cluster is to begin.
    ///
    /// # Errors
    /// If the directory cannot be made, and those of `fetch` and `follow`.
    pub fn follow(
        config: &dyn NodeConfigSource,
        fetch: impl FnOnce(&Path) -> io::Result<Summary>,
        follow: impl FnOnce(&mut LiveCopy) -> io::Result<()>,
    ) -> Result<Restored, SnapshotError> {
        let mut revision = 0;
        let config = config.node_config();
        let (file, options) = (config.data_dir.join(FETCHED), Options::of_member(config.id.0));
        let cluster = quorate::found(config, |disk, first| {
            // The next attempt deletes only the files that were created through the disk.
            for name in [FETCHED, &format!("{FETCHED}.part")] {
                disk.open(name, true)?;
                disk.remove(name)?;
            }
            let summary = fetch(&file)?;
            let opened = Snapshot::open(&file, true);
            // The disk gets its space back when the snapshot is dropped.
            fs::remove_file(&file)?;
            let mut snapshot = opened.map_err(io::Error::other)?;
            let mut contents = contents(&mut snapshot.reader)?;
            (contents.revision, contents.applied) = (summary.revision, first);
            // These alarms are about members of the other cluster.
            contents.alarms.clear();
            let mut auth = std::mem::take(&mut contents.auth);
            drop_empty_key_permissions(&mut auth);
            contents
                .leases
                .iter_mut()
                .for_each(|lease| lease.grant = quorate::Index::ZERO);
            let replay = snapshot.create(disk, &options, &contents, summary.changes)?;
            tree_check::check(&replay.0)?;
            let marker = snapshot.marker.take();
            drop(snapshot);
            let mut copy = LiveCopy::new(replay, auth, marker)?;
            follow(&mut copy)?;
            revision = copy.revision();
            copy.finish()
        })?;
        Ok(Restored { cluster, revision })
    }

    /// Makes a store with everything that the database has.
    fn create(
        &mut self,
        disk: Arc<dyn Disk>,
        options: &Options,
        contents: &Contents,
        changes: u64,
    ) -> io::Result<Replay> {
        let mut last = (0, 0);
        let mut done = 0;
        let Snapshot {
            reader,
            progress,
            marker,
            ..
        } = self;
        // Only etcd records a finished compaction, and it compacts all keyspaces alike.
        let mut lost_before = -1;
        for row in reader.rows(META.as_bytes())? {
            if row?.0 == COMPACTED {
                lost_before = contents.compacted;
            }
        }
        let rows = reader.rows(KEYS.as_bytes())?;
        let events = rows.map(|row| {
            done += 1;
            if let Some(show) = progress
                && (done % PROGRESS_EVERY == 0 || done == changes)
            {
                show(done, changes);
            }
            let (key, value) = row?;
            let event = event(&key, &value)?;
            let at = (event.kv.mod_revision, event.sub);
            if at <= last {
                return Err(invalid("its revisions are out of order"));
            }
            last = at;
            if !is_marker(&event) {
                return Ok(Some(raise_horizon(event, lost_before)));
            }
            *marker = (event.kind == EventKind::Put).then_some(Marker {
                revision: at.0,
                key: key.into(),
                value: value.into(),
            });
            Ok(None)
        });
        let mut events = events.filter_map(Result::transpose);
        Kv::create(&*disk, options, contents, &mut events)?;
        Replay::open(disk, options)
    }
}

/// Whether the first `len` bytes of a file have the checksum that stands behind them.
fn has_checksum(file: &mut File, len: u64) -> io::Result<bool> {
    file.seek(SeekFrom::Start(0))?;
    let mut digest = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; 128 << 10];
    let mut rest = file.take(len);
    loop {
        match rest.read(&mut buffer)? {
            0 => break,
            read => digest.update(&buffer[..read]),
        }
    }
    let mut expected = [0; DIGEST as usize];
    file.read_exact(&mut expected)?;
    Ok(digest.finish().as_ref() == expected)
}

/// Says where a file with a wrong checksum is damaged, if its pages show that.
fn damage(file: &mut File) -> io::Error {
    match first_damage(file) {
        Ok(()) => invalid("checksum mismatch; the corrupt page could not be located"),
        Err(damage) => invalid(&format!("checksum mismatch: {damage}")),
    }
}

fn first_damage(file: &mut File) -> io::Result<()> {
    let mut reader = Reader::open(file)?;
    for bucket in reader.buckets()? {
        for row in reader.rows(&bucket)? {
            row?;
        }
    }
    Ok(())
}

/// Everything but the keys and the latest revision.
fn contents<R: Read + Seek>(reader: &mut Reader<R>) -> io::Result<Contents> {
    let mut contents = Contents {
        compacted: -1,
        applied: LogId::ZERO,
        ..Contents::default()
    };
    for row in reader.rows(META.as_bytes())? {
        let (key, value) = row?;
        let number = |value: Bytes| value[..].try_into().map(u64::from_be_bytes);
        if key == APPLIED_INDEX {
            let index = number(value).map_err(|_| unreadable("applied index"))?;
            contents.applied.index = quorate::Index(index);
        } else if key == TERM {
            contents.applied.term = quorate::Term(number(value).map_err(|_| unreadable("term"))?);
        } else if key == COMPACTED || key == TO_COMPACT {
            let (revision, ..) = parse_revision(&value).ok_or_else(|| unreadable("compacted revision"))?;
            contents.compacted = contents.compacted.max(revision);
        }
    }
    for row in reader.rows(LEASES.as_bytes())? {
        let lease = Lease::decode(&*row?.1).map_err(|_| unreadable("lease"))?;
        contents.leases.push(quorate_kv::Lease {
            id: lease.id,
            ttl: lease.ttl,
            grant: quorate::Index(lease.grant),
        });
    }
    for row in reader.rows(ALARMS.as_bytes())? {
        let alarm = pb::AlarmMember::decode(&*row?.0).map_err(|_| unreadable("alarm"))?;
        let kind = AlarmKind::from_wire(alarm.alarm).ok_or_else(|| unreadable("alarm"))?;
        let member = alarm.member_id;
        contents.alarms.push(Alarm { member, kind });
    }
    contents.auth = auth(reader)?;
    Ok(contents)
}

fn auth<R: Read + Seek>(reader: &mut Reader<R>) -> io::Result<AuthState> {
    // etcd's value before anything has changed.
    let mut auth = AuthState {
        revision: 1,
        ..AuthState::default()
    };
    for row in reader.rows(AUTH.as_bytes())? {
        let (key, value) = row?;
        if key == AUTH_ENABLED {
            auth.enabled = value[..] == [1];
        } else if key == AUTH_REVISION {
            let revision = value[..].try_into().map_err(|_| unreadable("auth revision"))?;
            auth.revision = u64::from_be_bytes(revision);
        }
    }
    for row in reader.rows(USERS.as_bytes())? {
        auth.users
            .push(authpb::User::decode(&*row?.1).map_err(|_| unreadable("user"))?);
    }
    for row in reader.rows(ROLES.as_bytes())? {
        auth.roles
            .push(authpb::Role::decode(&*row?.1).map_err(|_| unreadable("role"))?);
    }
    Ok(auth)
}

/// Older releases of etcd store a permission whose range begins with the empty key. It allows nothing there,
/// since etcd sorts that key last. Here it would allow every key before the range's end.
fn drop_empty_key_permissions(auth: &mut AuthState) {
    for role in &mut auth.roles {
        role.key_permission
            .retain(|permission| !permission.key.is_empty());
    }
}

fn event(key: &[u8], value: &Bytes) -> io::Result<Event> {
    parse_event(key, value).ok_or_else(|| unreadable("key change"))
}
