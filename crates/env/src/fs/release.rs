//! Frees the space of large deleted files gradually, on a thread of its own. A file system may discard freed blocks on
//! its device (TRIM), and syncs wait for that: for several hundred milliseconds if a gigabyte is freed at once.
//!
//! Whenever a condition does not hold or a step fails, the file is only closed, as after an ordinary deletion.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::fs::{AtFlags, Mode, OFlags, fstatvfs, openat, statat};

/// Shorter files, such as the log's segments, are freed at once.
const LARGE_BYTES: i64 = 128 << 20;
/// With less free space than this, a write may soon need that of the file.
const AMPLE_BYTES: u64 = 1 << 30;
/// Space is freed in pieces of this size, with this pause after each: some 200 MB a second.
const STEP_BYTES: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(5);

/// Runs `unlink`, which removes the file at `path`, relative to `base`.
pub(super) fn after(base: impl AsFd, path: &Path, unlink: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let large = LargeFile::open(base.as_fd(), path).filter(|large| has_ample_space(&large.file));
    unlink()?;
    if let Some(large) = large {
        spawn(move || large.shrink_if_unused());
    }
    Ok(())
}

/// For a file that its owner no longer uses.
pub(super) fn unused(file: &File) {
    if let Ok(file) = file.try_clone()
        && file.metadata().is_ok_and(|about| about.nlink() == 0)
    {
        spawn(move || shrink(&file));
    }
}

/// Keeps the blocks of a file allocated beyond its deletion.
struct LargeFile {
    file: File,
    dir: File,
}

impl LargeFile {
    fn open(base: BorrowedFd<'_>, path: &Path) -> Option<LargeFile> {
        if statat(base, path, AtFlags::SYMLINK_NOFOLLOW).ok()?.st_size < LARGE_BYTES {
            return None;
        }
        let open = |path: &Path, flags| openat(base, path, flags | OFlags::CLOEXEC, Mode::empty()).ok();
        Some(LargeFile {
            file: open(path, OFlags::WRONLY | OFlags::NOFOLLOW)?.into(),
            // A sync through a duplicate of `base` could consume an error that its owner must see.
            dir: open(&path.with_file_name("."), OFlags::RDONLY)?.into(),
        })
    }

    fn shrink_if_unused(&self) -> io::Result<()> {
        // Otherwise a crash could bring back the name with a part of the contents.
        self.dir.sync_all()?;
        let about = self.file.metadata()?;
        let mut descriptors = 0;
        for entry in fs::read_dir("/proc/self/fd")? {
            match fs::metadata(entry?.path()) {
                Ok(open) => {
                    descriptors += usize::from((open.dev(), open.ino()) == (about.dev(), about.ino()))
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        // A reader in another process, such as `quorate diff`, holds a shared lock.
        if about.nlink() == 0 && descriptors == 1 && self.file.try_lock().is_ok() {
            shrink(&self.file)?;
        }
        Ok(())
    }
}

fn spawn(work: impl FnOnce() -> io::Result<()> + Send + 'static) {
    let _ = thread::Builder::new().name("quorate-release".into()).spawn(work);
}

fn has_ample_space(file: &File) -> bool {
    fstatvfs(file).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= AMPLE_BYTES)
}

fn shrink(file: &File) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    while len > STEP_BYTES && has_ample_space(file) {
        len -= STEP_BYTES;
        file.set_len(len)?;
        thread::sleep(PAUSE);
    }
    file.set_len(0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_without_names_and_readers_is_truncated() {
        let path = std::env::temp_dir().join(format!("quorate-release-{}", std::process::id()));
        let link = path.with_extension("link");
        File::create(&path).unwrap().set_len(LARGE_BYTES as u64).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(LargeFile::open(rustix::fs::CWD, &link).is_none());
        fs::remove_file(&link).unwrap();

        let large = LargeFile::open(rustix::fs::CWD, &path).unwrap();
        let remaining = || {
            large.shrink_if_unused().unwrap();
            large.file.metadata().unwrap().len()
        };
        fs::hard_link(&path, &link).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(remaining(), LARGE_BYTES as u64);
        let reader = File::open(&link).unwrap();
        fs::remove_file(&link).unwrap();
        assert_eq!(remaining(), LARGE_BYTES as u64);
        drop(reader);
        assert_eq!(remaining(), 0);
    }
}
