//! Notices that another program, such as logrotate, has moved a log file away.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// logrotate's `create` follows its rename within this time, and fails if it finds a file there.
const ROTATION: Duration = Duration::from_millis(100);

/// Whether `path` now names another file than `open`, or none. The caller should then open it again. This may sleep.
///
/// # Errors
/// If the open file cannot be examined.
pub fn was_rotated(path: &Path, open: &File) -> io::Result<bool> {
    let open = open.metadata()?;
    match path.metadata() {
        Ok(named) => return Ok((named.dev(), named.ino()) != (open.dev(), open.ino())),
        Err(_) => std::thread::sleep(ROTATION),
    }
    Ok(true)
}
