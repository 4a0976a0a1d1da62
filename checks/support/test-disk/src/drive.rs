//! Files and directories by number, and what a crash leaves of the directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use crate::{Contents, Crash, Tally};

/// The number of a file or a directory.
pub type Inode = u64;
/// The directory that every drive has.
pub const ROOT: Inode = 0;
/// The entries of a directory.
pub type Names = BTreeMap<String, Inode>;
/// Sets or removes one entry: its directory, name and target.
pub type Edit = (Inode, String, Option<Inode>);

/// What the file system guarantees about unsynced creations, renames and removals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Each is atomic, and those of one directory survive up to some point.
    Journaled,
    /// Each is atomic, and any subset survives.
    Any,
}

/// The files and directories of one disk. Clones are independent.
#[derive(Clone, Debug)]
pub struct Drive {
    /// Includes files without a name, since they may be open.
    pub files: BTreeMap<Inode, Contents>,
    dirs: BTreeMap<Inode, Names>,
    durable_dirs: BTreeMap<Inode, Names>,
    /// The changes that lead from `durable_dirs` to `dirs`, in order. A rename is one change with two edits.
    pending: Vec<Vec<Edit>>,
    last: Inode,
}

impl Default for Drive {
    fn default() -> Drive {
        Drive::of([])
    }
}

fn apply(dirs: &mut BTreeMap<Inode, Names>, edits: &[Edit]) {
    for (dir, name, target) in edits {
        let names = dirs.get_mut(dir).expect("a directory");
        match target {
            Some(target) => names.insert(name.clone(), *target),
            None => names.remove(name),
        };
    }
}

impl Drive {
    /// A drive with these files under durable names in its root.
    pub fn of(files: impl IntoIterator<Item = (String, Contents)>) -> Drive {
        let numbered = files.into_iter().zip(ROOT + 1..);
        let (names, files): (Names, BTreeMap<_, _>) =
            numbered.map(|((name, file), n)| ((name, n), (n, file))).unzip();
        Drive {
            last: files.len() as Inode,
            files,
            dirs: [(ROOT, names.clone())].into(),
            durable_dirs: [(ROOT, names)].into(),
            pending: Vec::new(),
        }
    }

    /// Adds a file without a name.
    pub fn add_file(&mut self, contents: Contents) -> Inode {
        self.last += 1;
        self.files.insert(self.last, contents);
        self.last
    }

    /// Adds a directory without a name. Its entries are durable.
    pub fn add_dir(&mut self, names: Names) -> Inode {
        self.last += 1;
        self.dirs.insert(self.last, names.clone());
        self.durable_dirs.insert(self.last, names);
        self.last
    }

    /// A file, which must exist.
    pub fn file(&mut self, inode: Inode) -> &mut Contents {
        self.files.get_mut(&inode).expect("an open file exists")
    }

    /// The entries of `inode`, if it is a directory.
    pub fn dir(&self, inode: Inode) -> Option<&Names> {
        self.dirs.get(&inode)
    }

    /// The entries of the root.
    pub fn names(&self) -> &Names {
        &self.dirs[&ROOT]
    }

    /// The synced entries of the root.
    pub fn durable_names(&self) -> &Names {
        &self.durable_dirs[&ROOT]
    }

    /// Looks up a name.
    pub fn child(&self, dir: Inode, name: &str) -> io::Result<Inode> {
        let names = self.dir(dir).ok_or(ErrorKind::NotADirectory)?;
        Ok(*names.get(name).ok_or(ErrorKind::NotFound)?)
    }

    /// The length of a file, or of all files below a directory.
    pub fn size(&self, inode: Inode) -> u64 {
        match self.dir(inode) {
            Some(names) => names.values().map(|entry| self.size(*entry)).sum(),
            None => self.files[&inode].len() as u64,
        }
    }

    /// Makes these edits as one change.
    pub fn change(&mut self, edits: Vec<Edit>) {
        apply(&mut self.dirs, &edits);
        self.pending.push(edits);
    }

    /// Creates an empty file.
    pub fn create(&mut self, dir: Inode, name: &str) -> Inode {
        let inode = self.add_file(Contents::default());
        self.change(vec![(dir, name.into(), Some(inode))]);
        inode
    }

    /// Renames an entry within its directory, and replaces `to`.
    pub fn rename(&mut self, dir: Inode, from: &str, to: &str) -> io::Result<()> {
        let inode = self.child(dir, from)?;
        self.change(vec![(dir, from.into(), None), (dir, to.into(), Some(inode))]);
        Ok(())
    }

    /// Removes an entry.
    pub fn remove(&mut self, dir: Inode, name: &str) -> io::Result<()> {
        self.child(dir, name)?;
        self.change(vec![(dir, name.into(), None)]);
        Ok(())
    }

    /// Makes a directory's entries durable. A rename between two directories takes the other one's earlier changes
    /// with it.
    pub fn sync_dir(&mut self, dir: Inode) {
        let (mut dirs, mut synced) = (BTreeSet::from([dir]), Vec::new());
        for at in (0..self.pending.len()).rev() {
            if self.pending[at].iter().any(|(dir, ..)| dirs.contains(dir)) {
                dirs.extend(self.pending[at].iter().map(|(dir, ..)| *dir));
                synced.push(self.pending.remove(at));
            }
        }
        for edits in synced.iter().rev() {
            apply(&mut self.durable_dirs, edits);
        }
    }

    /// The number of unsynced changes of directories.
    pub fn unsynced_changes(&self) -> usize {
        self.pending.len()
    }

    /// Fails a sync after so many changes. Unlike sectors, the others are still covered by the next sync: file systems
    /// keep names in a journal, and accept no more changes once they cannot write it.
    pub fn fail_sync_dir(&mut self, written: usize) {
        for edits in self.pending.drain(..written) {
            apply(&mut self.durable_dirs, &edits);
        }
    }

    /// Frees the files that have no name, directly after a crash or when all directories are synced.
    pub fn drop_nameless(&mut self) {
        assert!(self.pending.is_empty(), "a crash could restore a name");
        let named: BTreeSet<_> = self.dirs.values().flat_map(Names::values).collect();
        self.files.retain(|inode, _| named.contains(inode));
    }

    /// A crashed copy of a drive without subdirectories. Each entry has its synced or its latest target, which keeps
    /// the outcomes few enough to enumerate. A renamed file may have both names, and then becomes two files.
    pub fn after_crash(&self, crash: &mut Crash) -> Drive {
        let inodes = BTreeSet::from_iter(self.names().values().chain(self.durable_names().values()));
        let crashed = |inode: &Inode| (*inode, self.files[inode].after_crash(crash));
        let files: BTreeMap<_, _> = inodes.into_iter().map(crashed).collect();
        let (old, new) = (self.durable_names(), self.names());
        let mut names = Names::new();
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            let (old, new) = (old.get(name), new.get(name));
            let target = if old == new || crash.keeps() { new } else { old };
            names.extend(target.map(|inode| (name.clone(), *inode)));
        }
        // A renamed file that did not get its new name still has the old one.
        for (name, inode) in old {
            if new.values().any(|it| it == inode) && !names.values().any(|it| it == inode) {
                names.entry(name.clone()).or_insert(*inode);
            }
        }
        Drive::of(
            names
                .into_iter()
                .map(|(name, inode)| (name, files[&inode].clone())),
        )
    }

    /// The first half of a crash: decides which changes of directories survive.
    pub fn crash_dirs(&mut self, order: Order, crash: &mut Crash) -> Tally {
        let (mut tally, mut behind) = (Tally::default(), BTreeSet::new());
        for edits in std::mem::take(&mut self.pending) {
            let may_survive = order == Order::Any || edits.iter().all(|(dir, ..)| !behind.contains(dir));
            if may_survive && crash.keeps() {
                apply(&mut self.durable_dirs, &edits);
                tally.kept += 1;
            } else {
                behind.extend(edits.iter().map(|(dir, ..)| *dir));
                tally.lost += 1;
            }
        }
        self.dirs = self.durable_dirs.clone();
        tally
    }

    /// The second half: decides which lengths and sectors survive.
    pub fn crash_files(&mut self, crash: &mut Crash) -> Tally {
        let mut tally = Tally::default();
        for file in self.files.values_mut() {
            file.crash(crash, &mut tally);
        }
        tally
    }
}
