//! Notices when the data directory of a running node, or a file that a restart needs, is deleted, moved or
//! replaced. Writes to an open file succeed after that, so the node would keep acknowledging entries that no
//! restart can find.
//!
//! A thread compares names with open files once a second. Reads and writes do not pass through this module.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_base::{Disk, DiskFile};
use quorate_dir::DirDisk;
use quorate_dir::names::Role;
use quorate_env::fs::{self, File, FileId};
use quorate_env::thread::Condvar;

use crate::host::work::spawn_thread;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The file that a name stands for, as long as it is open. The outer pointer tells one use of a name from the
/// next.
type Named = Arc<Option<Weak<dyn File>>>;

/// A [`DirDisk`] that remembers which files it should contain.
#[derive(Debug)]
pub(crate) struct WatchedDisk {
    disk: DirDisk,
    /// Absolute, since the process may change its working directory.
    path: PathBuf,
    /// A name is taken out before the node itself renames, replaces or removes its file.
    files: Mutex<BTreeMap<String, Named>>,
}

/// Dropping this ends the checks.
pub(crate) struct Watch(Arc<Stop>);

#[derive(Default)]
struct Stop {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    /// Waits until the next check is due, and returns whether the checks continue.
    async fn wait(&self) -> bool {
        let waiting = self
            .changed
            .wait_while(&self.is_stopped, Some(CHECK_INTERVAL), |is_stopped| !*is_stopped);
        !*waiting.await
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        *self.0.is_stopped.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.0.changed.notify_one();
    }
}

impl WatchedDisk {
    pub(crate) fn new(disk: DirDisk) -> WatchedDisk {
        let path = std::path::absolute(disk.dir()).unwrap_or_else(|_| disk.dir().to_owned());
        let files = Mutex::default();
        WatchedDisk { disk, path, files }
    }

    /// Starts the checks. `on_loss` is called at most once, with the directory or file that is gone. If that is
    /// only the state machine's file, `repair` is asked first, and returns whether the node continues.
    /// `repaired` counts the completed repairs.
    pub(crate) fn watch(
        self: Arc<Self>,
        repair: impl Fn(&Path) -> bool + Send + 'static,
        repaired: impl Fn() -> u64 + Send + 'static,
        on_loss: impl FnOnce(PathBuf) + Send + 'static,
    ) -> io::Result<Watch> {
        let stop = Arc::new(Stop::default());
        let watch = Watch(stop.clone());
        spawn_thread("quorate-watch", async move {
            // The file that a repair must create, and the number of repairs before.
            let mut awaited: Option<(String, u64)> = None;
            while stop.wait().await {
                // A machine that rebuilds in place has written to the deleted file.
                if let Some((name, _)) = awaited.take_if(|awaited| awaited.1 < repaired())
                    && !self.files().contains_key(&name)
                    // A snapshot also takes the file away, for a moment.
                    && stop.wait().await
                    && !self.files().contains_key(&name)
                {
                    return on_loss(self.path.join(name));
                }
                let Some(lost) = self.find_loss() else { continue };
                let name = lost.strip_prefix(&self.path).ok().and_then(Path::to_str);
                let Some(name) = name.filter(|name| Role::State.includes(name)) else {
                    return on_loss(lost);
                };
                self.files().remove(name);
                awaited = Some((name.to_owned(), repaired()));
                if self.find_loss().is_some() || !repair(&lost) {
                    return on_loss(lost);
                }
            }
        })?;
        Ok(watch)
    }

    /// The directory or file that is gone, if any.
    pub(crate) fn find_loss(&self) -> Option<PathBuf> {
        if is_lost(&self.path, self.disk.handle().id().ok()) {
            return Some(self.path.clone());
        }
        // The lock is not held during system calls, so that the log never waits for a check.
        let essential: Vec<(String, Named)> = {
            let files = self.files();
            let essential = files.iter().filter(|(name, _)| Role::Essential.includes(name));
            essential
                .map(|(name, file)| (name.clone(), file.clone()))
                .collect()
        };
        essential.into_iter().find_map(|(name, named)| {
            let (path, open) = (
                self.path.join(&name),
                Option::as_ref(&named).and_then(Weak::upgrade),
            );
            let is_unchanged = || {
                self.files()
                    .get(&name)
                    .is_some_and(|now| Arc::ptr_eq(now, &named))
            };
            (is_lost(&path, open.as_ref().and_then(|open| open.id().ok())) && is_unchanged()).then_some(path)
        })
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Named>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether `path` is gone or no longer leads to `open`. Only open files are compared, because some file systems
/// do not keep the inode numbers of others stable. Other errors prove no loss.
fn is_lost(path: &Path, open: Option<FileId>) -> bool {
    match fs::metadata(path) {
        Ok(named) => open.is_some_and(|open| open != named.id),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

impl Disk for WatchedDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.handle().open_file(name, create)?;
        let mut files = self.files();
        // A brief second use of a file must not displace the handle that is written to.
        let known = files.get(name).and_then(|known| Option::as_ref(known));
        if known.is_none_or(|known| known.strong_count() == 0) {
            files.insert(name.to_owned(), Arc::new(Some(Arc::downgrade(&file))));
        }
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let moved = self.files().remove(from);
        self.files().remove(to);
        self.disk.rename(from, to)?;
        let file = moved.as_deref().cloned().unwrap_or_default();
        self.files().insert(to.to_owned(), Arc::new(file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::mpsc;

    use super::*;
    use crate::testing::TempDir;

    const SEGMENT: &str = "wal-0000000000000001";

    /// What is found missing after `change`, relative to the parent of the directory `data`.
    fn loss_after(change: impl FnOnce(&Path, &WatchedDisk) -> io::Result<()>) -> Option<String> {
        let parent = TempDir::new();
        let dir = parent.path().join("data");
        let disk = WatchedDisk::new(DirDisk::open(&dir).unwrap());
        let _open = ["wal-prepare", "store", "journal"].map(|name| disk.open(name, true).unwrap());
        disk.rename("wal-prepare", SEGMENT).unwrap();
        disk.open("store", false).unwrap();
        disk.open("identity", true).unwrap();
        assert_eq!(disk.find_loss(), None);
        change(&dir, &disk).unwrap();
        let lost = disk.find_loss()?;
        Some(lost.strip_prefix(parent.path()).unwrap().display().to_string())
    }

    #[test]
    fn a_lost_directory_is_noticed() {
        let moved = |dir: &Path| fs::rename(dir, dir.with_extension("old"));
        for lost in [
            loss_after(|dir, _| fs::remove_dir_all(dir)),
            loss_after(|dir, _| moved(dir)),
            loss_after(|dir, _| moved(dir).and_then(|()| fs::create_dir(dir))),
        ] {
            assert_eq!(lost.as_deref(), Some("data"));
        }
    }

    #[test]
    fn a_lost_file_is_noticed() {
        for name in [SEGMENT, "store", "identity"] {
            let lost = loss_after(|dir, _| fs::remove_file(dir.join(name)));
            assert_eq!(lost, Some(format!("data/{name}")));
        }
        for name in [SEGMENT, "store"] {
            let lost = loss_after(|dir, _| fs::rename(dir.join("journal"), dir.join(name)));
            assert_eq!(lost, Some(format!("data/{name}")));
        }
    }

    #[test]
    fn a_repair_that_does_not_create_the_lost_file_is_a_loss() {
        let dir = TempDir::new();
        let disk = Arc::new(WatchedDisk::new(DirDisk::open(dir.path()).unwrap()));
        let _open = disk.open("store", true).unwrap();
        fs::remove_file(dir.path().join("store")).unwrap();
        let is_repaired = Arc::new(std::sync::OnceLock::new());
        let (repairs, (sender, lost)) = (is_repaired.clone(), mpsc::channel());
        let _watch = disk.watch(
            move |_| repairs.set(1).is_ok(),
            move || is_repaired.get().copied().unwrap_or(0),
            move |lost| sender.send(lost).unwrap(),
        );
        assert!(
            lost.recv_timeout(Duration::from_secs(600))
                .unwrap()
                .ends_with("store")
        );
    }

    #[test]
    fn the_nodes_own_changes_and_optional_files_are_no_loss() {
        assert_eq!(loss_after(|dir, _| fs::remove_file(dir.join("journal"))), None);
        assert_eq!(loss_after(|_, disk| disk.remove(SEGMENT)), None);
        assert_eq!(loss_after(|_, disk| disk.rename("journal", "store")), None);
        assert_eq!(loss_after(|_, disk| disk.rename(SEGMENT, "wal-prepare")), None);
    }

    #[test]
    fn the_nodes_own_changes_during_a_check_are_no_loss() {
        let dir = TempDir::new();
        let disk = WatchedDisk::new(DirDisk::open(dir.path()).unwrap());
        // These are checked before the store, which widens the window for a change.
        for name in ["checkpoint", "identity"] {
            disk.open(name, true).unwrap();
        }
        std::thread::scope(|scope| {
            let changes = scope.spawn(|| {
                for _ in 0..2000 {
                    let _open = disk.open("store.new", true).unwrap();
                    disk.rename("store.new", "store").unwrap();
                    disk.rename("store", SEGMENT).unwrap();
                    disk.rename(SEGMENT, "store").unwrap();
                    disk.remove("store").unwrap();
                }
            });
            while !changes.is_finished() {
                assert_eq!(disk.find_loss(), None);
            }
        });
    }
}
