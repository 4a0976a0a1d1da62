use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, process, thread};

/// A new, empty directory for one test. It is removed with its contents when the test passes.
pub struct TempDir(pub PathBuf);

impl TempDir {
    /// Creates one in the system's temporary directory.
    #[allow(clippy::new_without_default)]
    pub fn new() -> TempDir {
        TempDir::within(&env::temp_dir(), "quorate-test")
    }

    /// Creates one in `parent`, with a name that begins with `name`.
    pub fn within(parent: &Path, name: &str) -> TempDir {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        fs::create_dir_all(parent).expect("a directory for tests");
        loop {
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!("{name}-{}-{count}", process::id()));
            match fs::create_dir(&path) {
                Ok(()) => return TempDir(path),
                // A failed test in an earlier process with the same id left it.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => panic!("{}: {error}", path.display()),
            }
        }
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if !thread::panicking() {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}
