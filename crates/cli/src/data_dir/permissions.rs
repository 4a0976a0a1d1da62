//! Restricts a member's files to their owner. Earlier releases left the modes to the umask.

use std::path::Path;

use quorate::{DirDisk, Disk};

use quorate_member::files::is_node_file;

/// Opening a file restricts it, but the server opens some of its files late or never. So this opens them all.
/// Errors are left to the server, which reports those that matter.
pub fn restrict_permissions(node_dir: &Path) {
    if !node_dir.is_dir() {
        return;
    }
    let Ok(disk) = DirDisk::open(node_dir) else { return };
    for name in disk.list().into_iter().flatten() {
        if is_node_file(&name) {
            let _ = disk.open(&name, false);
        }
    }
}
