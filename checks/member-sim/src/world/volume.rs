//! The disk of one machine: a tree of directories and files. A power failure keeps what was synced, and a random part
//! of the other sectors and directory entries. This file has the medium and what faults do to it; `mount` has the
//! operations of a process.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use quorate_test_cluster::parts::disk::{Contents, Keep};
use quorate_test_cluster::parts::rng::Rng;

use super::process::Life;
use super::{Journal, World, lock};
use crate::marker::{self, Markers};

pub(super) type Inode = u64;
const ROOT: Inode = 0;

/// The size of a disk that is not limited.
const CAPACITY: u64 = 100 << 30;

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

/// A change of one directory entry.
pub(super) type Edit = (Inode, String, Option<Inode>);

#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub now: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
}

#[derive(Debug)]
pub(super) struct Medium {
    pub files: BTreeMap<Inode, Contents>,
    pub dirs: BTreeMap<Inode, Directory>,
    /// The changes of directories that are not durable yet, in order. Each is atomic.
    pending: Vec<Vec<Edit>>,
    pub capacity: u64,
    pub locks: BTreeMap<Inode, Weak<Arc<Life>>>,
    pub countdown: Option<Countdown>,
    /// The files whose removal by a process took the disk's last copy of some writes.
    pub erased: Vec<(String, Markers)>,
    pub journal: Arc<Journal>,
    rng: Rng,
}

impl Medium {
    pub fn resolve(&self, path: &Path) -> io::Result<Inode> {
        let mut names = path.components().filter(|part| *part != Component::RootDir);
        names.try_fold(ROOT, |dir, name| {
            self.child(dir, &name.as_os_str().to_string_lossy())
        })
    }

    pub fn child(&self, dir: Inode, name: &str) -> io::Result<Inode> {
        let dir = self.dirs.get(&dir).ok_or(ErrorKind::NotADirectory)?;
        Ok(*dir.now.get(name).ok_or(ErrorKind::NotFound)?)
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
        let inode = match tree {
            Tree::File(mut contents) => {
                contents.sync();
                self.files.insert(self.next_inode(), contents);
                self.next_inode()
            }
            Tree::Dir(entries) => {
                let entries = entries.into_iter().map(|(name, tree)| (name, self.insert(tree)));
                let now: BTreeMap<_, _> = entries.collect();
                self.dirs.insert(
                    self.next_inode(),
                    Directory {
                        durable: now.clone(),
                        now,
                    },
                );
                self.next_inode()
            }
        };
        inode - 1
    }

    fn next_inode(&self) -> Inode {
        (self.files.len() + self.dirs.len()) as Inode
    }

    pub fn copy(&self, inode: Inode) -> Tree {
        let Some(dir) = self.dirs.get(&inode) else {
            return Tree::File(self.files[&inode].clone());
        };
        Tree::Dir(
            dir.now
                .iter()
                .map(|(name, entry)| (name.clone(), self.copy(*entry)))
                .collect(),
        )
    }

    pub fn markers(&self) -> Markers {
        self.copy(ROOT).markers(&|_| true)
    }

    pub fn change(&mut self, edits: Vec<Edit>) {
        for (dir, name, target) in &edits {
            let entries = &mut self.dirs.get_mut(dir).expect("a directory").now;
            match target {
                Some(target) => entries.insert(name.clone(), *target),
                None => entries.remove(name),
            };
        }
        self.pending.push(edits);
    }

    /// Makes a directory's entries durable. The changes of a directory persist in order, so a rename between two
    /// directories takes the other one's earlier changes with it.
    pub fn sync_dir(&mut self, dir: Inode) {
        let (mut dirs, mut synced) = (BTreeSet::from([dir]), Vec::new());
        for at in (0..self.pending.len()).rev() {
            if self.pending[at].iter().any(|(dir, ..)| dirs.contains(dir)) {
                dirs.extend(self.pending[at].iter().map(|(dir, ..)| *dir));
                synced.push(self.pending.remove(at));
            }
        }
        synced.into_iter().rev().for_each(|edits| self.persist(edits));
    }

    fn persist(&mut self, edits: Vec<Edit>) {
        for (dir, name, target) in edits {
            let entries = &mut self.dirs.get_mut(&dir).expect("a directory").durable;
            match target {
                Some(target) => entries.insert(name, target),
                None => entries.remove(&name),
            };
        }
    }

    pub fn lose_power(&mut self) {
        let keep = match self.rng.below(3) {
            0 => Keep::Nothing,
            1 => Keep::Everything,
            _ => Keep::Some(self.rng.within(50_000..950_000) as u32),
        };
        let mut behind = BTreeSet::new();
        for edits in std::mem::take(&mut self.pending) {
            if edits.iter().all(|(dir, ..)| !behind.contains(dir)) && keep.draw(&mut self.rng) {
                self.persist(edits);
            } else {
                behind.extend(edits.iter().map(|(dir, ..)| *dir));
            }
        }
        self.dirs
            .values_mut()
            .for_each(|dir| dir.now = dir.durable.clone());
        for contents in self.files.values_mut() {
            contents.crash(keep, &mut self.rng);
        }
        self.countdown = None;
    }

    pub fn size(&self, inode: Inode) -> u64 {
        match self.dirs.get(&inode) {
            Some(dir) => dir.now.values().map(|entry| self.size(*entry)).sum(),
            None => self.files[&inode].len() as u64,
        }
    }

    pub fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.size(ROOT))
    }
}

/// A disk, which outlives the processes that use it. Clones share it.
#[derive(Clone, Debug)]
pub struct Volume(Arc<Mutex<Medium>>);

impl Volume {
    pub(super) fn new(rng: Rng, journal: Arc<Journal>) -> Volume {
        Volume(Arc::new(Mutex::new(Medium {
            files: BTreeMap::new(),
            dirs: BTreeMap::from([(ROOT, Directory::default())]),
            pending: Vec::new(),
            capacity: CAPACITY,
            locks: BTreeMap::new(),
            countdown: None,
            erased: Vec::new(),
            journal,
            rng,
        })))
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
            .and_then(|inode| medium.dirs.get(&inode));
        dir.into_iter().flat_map(|dir| dir.now.keys().cloned()).collect()
    }

    /// Flips this many bits among the used bytes of a file, if it exists.
    pub fn corrupt(&self, path: impl AsRef<Path>, bits: u64) {
        let medium = &mut *self.medium();
        let inode = medium.resolve(path.as_ref()).ok();
        if let Some(contents) = inode.and_then(|inode| medium.files.get_mut(&inode)) {
            (0..bits).for_each(|_| contents.flip(&mut medium.rng));
        }
    }

    /// Leaves only this many bytes free. `None` ends the shortage.
    pub fn fill(&self, free: Option<u64>) {
        let mut medium = self.medium();
        medium.capacity = free.map_or(CAPACITY, |free| medium.size(ROOT) + free);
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

    /// The files whose removal by a process took this disk's last copy of some writes, since the last call.
    pub fn take_erased(&self) -> Vec<(String, Markers)> {
        std::mem::take(&mut self.medium().erased)
    }
}
