//! The data directory as a [`Disk`]. The log and the store decide what an error means.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::{Disk, DiskFile};
use quorate_env::fs::{self, Directory};

/// A directory of the file system as a [`Disk`]. On btrfs it creates files with the attribute `C`
/// (`chattr`), so that they are overwritten in place and not compressed.
#[derive(Debug)]
pub struct DirDisk {
    dir: PathBuf,
    handle: Box<dyn Directory>,
}

impl DirDisk {
    /// Opens `dir`. If it does not exist, it is created, readable by its owner only.
    ///
    /// # Errors
    /// The errors of the file system.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<DirDisk> {
        let dir = dir.into();
        let handle = fs::open_dir(&dir)?;
        Ok(DirDisk { dir, handle })
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The open directory.
    #[doc(hidden)]
    pub fn handle(&self) -> &dyn Directory {
        &*self.handle
    }
}

/// Names are resolved against the open directory, not its path: an operator may put another directory at that
/// path while the node still runs.
impl Disk for DirDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.handle.open(name, create)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.handle.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.handle.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.handle.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::io::IoSlice;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::thread;
    use std::time::Duration;

    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn missing_parent_directories_are_created_and_opened_again() {
        let dir = TempDir::new();
        let deep = dir.path().join("one/two/three");

        for _ in 0..2 {
            DirDisk::open(&deep).unwrap();
        }
        assert!(deep.is_dir());
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(DirDisk::open(dir.path().join("file")).is_err());
    }

    #[test]
    fn files_have_plain_names_only() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path().join("deep/data")).unwrap();
        assert_eq!(disk.open("a", false).unwrap_err().kind(), io::ErrorKind::NotFound);
        let file = disk.open("b", true).unwrap();
        disk.open("a", true).unwrap();
        file.write_at(3, b"xyz").unwrap();
        assert_eq!(file.len().unwrap(), 6);
        assert_eq!(disk.list().unwrap(), ["a", "b"]);
        disk.rename("b", "a").unwrap();
        disk.sync_dir().unwrap();
        let mut read = [1; 6];
        disk.open("a", false).unwrap().read_at(0, &mut read).unwrap();
        assert_eq!(&read, b"\0\0\0xyz");
        let beyond = disk.open("a", false).unwrap().read_at(1, &mut read).unwrap_err();
        assert_eq!(beyond.kind(), io::ErrorKind::UnexpectedEof);
        for name in ["", ".", "..", "a/b", "/etc/passwd", "a\0"] {
            assert_eq!(
                disk.open(name, true).unwrap_err().kind(),
                io::ErrorKind::InvalidInput,
                "{name:?}"
            );
        }
        disk.remove("a").unwrap();
        assert!(disk.list().unwrap().is_empty());
    }

    #[test]
    fn a_directory_that_replaces_the_open_one_is_not_touched() {
        let dir = TempDir::new();
        let (data, moved) = (dir.path().join("data"), dir.path().join("moved"));
        let disk = DirDisk::open(&data).unwrap();
        disk.open("a", true).unwrap();
        fs::rename(&data, &moved).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("a"), "restored").unwrap();
        disk.open("b", true).unwrap();
        disk.rename("b", "c").unwrap();
        disk.remove("a").unwrap();
        assert_eq!(disk.list().unwrap(), ["c"]);
        assert_eq!(DirDisk::open(&data).unwrap().list().unwrap(), ["a"]);
    }

    #[test]
    fn files_are_for_their_owner_alone() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        fs::write(dir.path().join("old"), "").unwrap();
        fs::set_permissions(dir.path().join("old"), Permissions::from_mode(0o644)).unwrap();
        for (name, create) in [("old", false), ("new", true)] {
            disk.open(name, create).unwrap();
            let mode = fs::metadata(dir.path().join(name)).unwrap().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
    }

    #[test]
    fn only_a_file_without_a_name_is_released() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        let (kept, removed) = (
            disk.open("kept", true).unwrap(),
            disk.open("removed", true).unwrap(),
        );
        for file in [&kept, &removed] {
            file.write_at(0, &vec![1; 3 << 20]).unwrap();
        }
        disk.remove("removed").unwrap();
        kept.release();
        removed.release();
        let begun = std::time::Instant::now();
        while !removed.is_empty().unwrap() {
            assert!(begun.elapsed() < Duration::from_secs(60), "it is not released");
            thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(kept.len().unwrap(), 3 << 20);
    }

    #[test]
    fn reserved_space_is_taken_and_zero() {
        let dir = TempDir::new();
        let file = DirDisk::open(dir.path()).unwrap().open("f", true).unwrap();
        file.write_at(0, b"head").unwrap();
        match file.reserve(4, 1 << 20) {
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
            Ok(()) => {
                file.sync().unwrap();
                let mut read = vec![1; 1 << 20];
                file.read_at(4, &mut read).unwrap();
                assert!(read.iter().all(|byte| *byte == 0));
                assert!(file.len().unwrap() == 4 + (1 << 20) && file.allocated().unwrap() >= 1 << 20);
            }
        }
    }

    #[test]
    fn a_vectored_write_takes_many_and_empty_parts() {
        let dir = TempDir::new();
        let file = DirDisk::open(dir.path()).unwrap().open("f", true).unwrap();
        let bytes: Vec<u8> = (0..5000_u32).map(|n| n as u8).collect();
        let mut parts = vec![IoSlice::new(&[])];
        for piece in bytes.chunks(2) {
            parts.push(IoSlice::new(piece));
            parts.push(IoSlice::new(&[]));
        }
        file.write_vectored_at(7, &parts).unwrap();
        let mut read = vec![0; bytes.len()];
        file.read_at(7, &mut read).unwrap();
        assert_eq!(read, bytes);
        assert_eq!(file.len().unwrap(), 5007);
    }
}
