//! The disk of one machine: a tree of directories and files. A power failure keeps what was synced, and a random part
//! of the other sectors and directory entries. This file has the medium and what faults do to it; `mount` has the
//! operations of a process.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::{Deref, DerefMut, RangeInclusive};
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use quorate_test_cluster::parts::disk::{Contents, Crash, Drive, Inode, Order, ROOT};
use quorate_test_cluster::parts::rng::Rng;

use super::process::Life;
use super::{Journal, World, lock};
use crate::marker::{self, Markers};

/// The size of a disk that is not limited.
pub(super) const CAPACITY: u64 = 100 << 30;

/// A copy of a file or a directory.
#[derive(Clone, Debug)]
pub enum Tree {
    File(Contents),
    Dir(BTreeMap<String, Tree>),
}

impl Tree {
    /// The writes in the entries of this directory that `includes` accepts, at any depth.
    pub fn markers(&self, includes: &dyn Fn(&str) -> bool) -> Markers {
        match self {
            Tree::File(contents) => marker::find(contents),
            Tree::Dir(entries) => {
                let included = entries.iter().filter(|(name, _)| includes(name));
                included.flat_map(|(_, entry)| entry.markers(&|_| true)).collect()
            }
        }
    }
}

/// When the power fails.
#[derive(Clone, Copy, Debug)]
pub struct Countdown {
    /// So many operations still succeed.
    pub operations: u64,
    /// Writes to files do not count.
    pub only_names: bool,
}

impl Countdown {
    pub fn draw(world: &World) -> Countdown {
        let rng = &mut *world.rng();
        Countdown {
            operations: rng.log_within(1..48) - 1,
            only_names: rng.coin(),
        }
    }
}

/// A file that a process has removed.
#[derive(Debug, Default)]
pub struct Erased {
    pub file: String,
    pub at: Duration,
    pub markers: Markers,
    /// Those that the disk no longer has.
    pub last_copies: Markers,
    /// Another file has taken its name.
    pub was_replaced: bool,
    /// If a filled disk has lost its last copies: the other disks, and which of those writes they had at that moment.
    pub elsewhere: Vec<(Volume, Markers)>,
}

#[derive(Debug)]
pub(super) struct Medium {
    drive: Drive,
    pub capacity: u64,
    pub locks: BTreeMap<Inode, Weak<Arc<Life>>>,
    pub countdown: Option<Countdown>,
    /// When a process gave which name to a file.
    pub named: Vec<(Duration, String)>,
    pub erased: Vec<Erased>,
    /// When the capacity was set.
    resized: Vec<Duration>,
    pub journal: Arc<Journal>,
    /// All disks of the world.
    all: Weak<Mutex<Vec<Volume>>>,
    rng: Rng,
}

impl Deref for Medium {
    type Target = Drive;

    fn deref(&self) -> &Drive {
        &self.drive
    }
}

impl DerefMut for Medium {
    fn deref_mut(&mut self) -> &mut Drive {
        &mut self.drive
    }
}

impl Medium {
    pub fn resolve(&self, path: &Path) -> io::Result<Inode> {
        let mut names = path.components().filter(|part| *part != Component::RootDir);
        names.try_fold(ROOT, |dir, name| {
            self.child(dir, &name.as_os_str().to_string_lossy())
        })
    }

    /// The directory that has `path`, and its name there.
    pub fn entry(&self, path: &Path) -> io::Result<(Inode, String)> {
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(ErrorKind::InvalidInput)?;
        Ok((self.resolve(parent)?, name.to_string_lossy().into_owned()))
    }

    /// Stores a tree durably, without a name.
    pub fn insert(&mut self, tree: Tree) -> Inode {
        match tree {
            Tree::File(mut contents) => {
                contents.sync();
                self.add_file(contents)
            }
            Tree::Dir(entries) => {
                let entries = entries.into_iter().map(|(name, tree)| (name, self.insert(tree)));
                let names = entries.collect();
                self.add_dir(names)
            }
        }
    }

    pub fn copy(&self, inode: Inode) -> Tree {
        let Some(dir) = self.dir(inode) else {
            return Tree::File(self.files[&inode].clone());
        };
        Tree::Dir(
            dir.iter()
                .map(|(name, entry)| (name.clone(), self.copy(*entry)))
                .collect(),
        )
    }

    pub fn markers(&self) -> Markers {
        self.copy(ROOT).markers(&|_| true)
    }

    pub fn lose_power(&mut self) {
        let crash = &mut Crash::draw(3, &mut self.rng);
        self.drive.crash_dirs(Order::Journaled, crash);
        self.drive.crash_files(crash);
        self.countdown = None;
    }

    pub fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.size(ROOT))
    }
}

/// A disk, which outlives the processes that use it. Clones share it.
#[derive(Clone, Debug)]
pub struct Volume(Arc<Mutex<Medium>>);

impl PartialEq for Volume {
    fn eq(&self, other: &Volume) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Volume {
    pub(super) fn new(rng: Rng, journal: Arc<Journal>, all: Weak<Mutex<Vec<Volume>>>) -> Volume {
        Volume(Arc::new(Mutex::new(Medium {
            drive: Drive::default(),
            capacity: CAPACITY,
            locks: BTreeMap::new(),
            countdown: None,
            named: Vec::new(),
            erased: Vec::new(),
            resized: Vec::new(),
            journal,
            all,
            rng,
        })))
    }

    /// The other disks of the world, and which of these writes they have.
    pub(super) fn find_elsewhere(&self, writes: &Markers) -> Vec<(Volume, Markers)> {
        let all = self
            .medium()
            .all
            .upgrade()
            .expect("the world outlives its processes");
        let others = lock(&all).clone().into_iter().filter(|it| it != self);
        others.map(|it| (it.clone(), writes & &it.markers())).collect()
    }

    pub(super) fn medium(&self) -> MutexGuard<'_, Medium> {
        lock(&self.0)
    }

    /// A copy of what is at `path` now, as a snapshot of the volume would have it.
    pub fn copy(&self, path: impl AsRef<Path>) -> Option<Tree> {
        let medium = self.medium();
        medium.resolve(path.as_ref()).ok().map(|inode| medium.copy(inode))
    }

    /// Durably replaces or removes what is at `path`, and returns that. A running process keeps its open files.
    pub fn replace(&self, path: impl AsRef<Path>, tree: Option<Tree>) -> Option<Tree> {
        let (former, mut medium) = (self.copy(&path), self.medium());
        let (dir, name) = medium.entry(path.as_ref()).ok()?;
        let inode = tree.map(|tree| medium.insert(tree));
        medium.change(vec![(dir, name, inode)]);
        medium.sync_dir(dir);
        former
    }

    /// The names in a directory.
    pub fn list(&self, path: &str) -> Vec<String> {
        let medium = self.medium();
        let dir = medium
            .resolve(Path::new(path))
            .ok()
            .and_then(|inode| medium.dir(inode));
        dir.into_iter().flat_map(|dir| dir.keys().cloned()).collect()
    }

    /// Flips this many bits among the used bytes of a file, if it exists.
    pub fn corrupt(&self, path: impl AsRef<Path>, bits: u64) {
        let medium = &mut *self.medium();
        let inode = medium.resolve(path.as_ref()).ok();
        if let Some(contents) = inode.and_then(|inode| medium.drive.files.get_mut(&inode)) {
            (0..bits).for_each(|_| contents.flip(&mut medium.rng));
        }
    }

    /// Leaves only this many bytes free. `None` ends the shortage.
    pub fn fill(&self, free: Option<u64>) {
        let mut medium = self.medium();
        medium.capacity = free.map_or(CAPACITY, |free| medium.size(ROOT) + free);
        let now = medium.journal.now();
        medium.resized.push(now);
    }

    pub fn was_resized(&self, during: RangeInclusive<Duration>) -> bool {
        self.medium().resized.iter().any(|at| during.contains(at))
    }

    pub fn is_filled(&self) -> bool {
        self.medium().capacity != CAPACITY
    }

    /// Makes the power fail during a later operation.
    pub fn arm(&self, countdown: Countdown) {
        self.medium().countdown = Some(countdown);
    }

    /// Decides what survives a power failure now. The caller ends the process.
    pub fn lose_power(&self) {
        self.medium().lose_power();
    }

    /// The writes that some file has.
    pub fn markers(&self) -> Markers {
        self.medium().markers()
    }

    /// Records that a process has given this name to a file.
    #[cfg(test)]
    pub fn note_name(&self, name: &str) {
        let mut medium = self.medium();
        let now = medium.journal.now();
        medium.named.push((now, name.into()));
    }

    /// When a process first gave this name to a file, after `since`.
    pub fn named_after(&self, name: &str, since: Duration) -> Option<Duration> {
        let medium = self.medium();
        let found = medium.named.iter().find(|it| it.0 > since && it.1 == name);
        found.map(|it| it.0)
    }

    /// The files that were erased since the last call.
    pub fn take_erased(&self) -> Vec<Erased> {
        std::mem::take(&mut self.medium().erased)
    }
}
