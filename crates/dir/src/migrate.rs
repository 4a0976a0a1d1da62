//! Brings the directory of an earlier release up to date when a server starts. Each step does nothing on a current one.
//!
//! Old file formats are read where they are defined, and are not converted. Two steps need the open store, and so are
//! in `quorate-member`: `verify_at_start`, and the comparison that the file `store.suspect` asks for.

use std::path::Path;

use quorate_base::Disk;
use quorate_env::fs;

use crate::layout::exists;
use crate::names::{KEPT, MEMBER, NODE, Role};
use crate::operation::nesting::{check_movable, is_kept, node_files};
use crate::operation::step::Step;
use crate::{DirDisk, DirError};

/// Moves the kept data that releases up to 0.4.0 have left at the top level of a `Nested` directory, where `doctor`
/// does not see it. It gets the name of data that only an operator deletes.
pub(crate) fn collect_kept(dir: &Path) -> Result<(), DirError> {
    let node = dir.join(MEMBER).join(NODE);
    let mut number = 1;
    for name in node_files(dir)?.into_iter().filter(|name| is_kept(name)) {
        let from = dir.join(name);
        if !fs::is_dir(&from) {
            continue;
        }
        check_movable(&from)?;
        while exists(&node.join(format!("{KEPT}{number}")))? {
            number += 1;
        }
        let to = node.join(format!("{KEPT}{number}"));
        Step::Rename(from.clone(), to.clone()).run()?;
        tracing::info!(from = %from.display(), to = %to.display(), "moved kept data");
    }
    Ok(())
}

/// Restricts a member's files to their owner. Earlier releases left the modes to the umask.
///
/// Opening a file restricts it, but the server opens some of its files late or never. So this opens them all.
/// Errors are left to the server, which reports those that matter.
pub(crate) fn restrict_permissions(node_dir: &Path) {
    if !fs::is_dir(node_dir) {
        return;
    }
    let Ok(disk) = DirDisk::open(node_dir) else { return };
    for name in disk.list().into_iter().flatten() {
        if Role::Server.includes(&name) {
            let _ = disk.open(&name, false);
        }
    }
}
