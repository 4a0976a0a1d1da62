//! A file system of a few megabytes, for tests of a full disk. Only root can mount one, so these tests are
//! skipped elsewhere and required in CI.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A file system that is unmounted at the end.
pub struct SmallDisk(pub PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs at `at`. Returns `None` where that is neither possible nor required.
    pub fn mount(at: &Path, size: &str) -> Option<SmallDisk> {
        std::fs::create_dir_all(at).expect("a directory");
        let size = format!("size={size}");
        let mounted = mount(&["-t", "tmpfs", "-o", &size, "quorate-test"], at);
        if mounted.status.success() {
            return Some(SmallDisk(at.to_owned()));
        }
        let why = String::from_utf8_lossy(&mounted.stderr);
        super::skip(&format!("a small file system cannot be mounted: {}", why.trim()));
        None
    }

    /// Mounts a btrfs with compression at `at`, from an image beside it. Returns `None` without root,
    /// `mkfs.btrfs` or support in the kernel.
    pub fn mount_btrfs(at: &Path, bytes: u64) -> Option<SmallDisk> {
        std::fs::create_dir_all(at).expect("a directory");
        let image = at.with_extension("image");
        let file = std::fs::File::create(&image).expect("an image");
        file.set_len(bytes).expect("a sparse file");
        let made = Command::new("mkfs.btrfs").arg(&image).output();
        let args = ["-o", "loop,compress=zstd", image.to_str().expect("text")];
        if made.is_ok_and(|made| made.status.success()) && mount(&args, at).status.success() {
            return Some(SmallDisk(at.to_owned()));
        }
        super::skip("btrfs cannot be created or mounted");
        None
    }

    /// Gives a tmpfs another size.
    pub fn resize(&self, size: &str) {
        let resized = mount(&["-o", &format!("remount,size={size}")], &self.0);
        assert!(resized.status.success(), "{resized:?}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn mount(args: &[&str], at: &Path) -> Output {
    let output = Command::new("mount").args(args).arg(at).output();
    output.expect("`mount` runs")
}
