//! Starts the audit log as the flags say.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use quorate_member::audit::AuditLog;
use quorate_server::AuditWriter;

use crate::client::Failure;
use crate::flags::Values;

pub(super) fn start(values: &Values) -> Result<Option<AuditWriter>, Failure> {
    let log = AuditLog::new(values.get("name"), values.is_true("audit-log-reads"));
    with_output(values, |path| AuditWriter::start(path, log))
}

/// Fails if a server with these flags could not start its audit log.
pub fn check(args: Vec<String>) -> Result<(), Failure> {
    with_output(&super::flags_of(args)?, AuditWriter::check).map(drop)
}

/// Calls `open` with the file, or with `None` for standard output, if there is an audit log.
fn with_output<T>(
    values: &Values,
    open: impl FnOnce(Option<&Path>) -> io::Result<T>,
) -> Result<Option<T>, Failure> {
    let name = values.get("audit-log");
    let path = match name {
        "" if values.is_true("audit-log-reads") => {
            return Err(Failure::usage("--audit-log-reads needs --audit-log"));
        }
        "" => return Ok(None),
        "stdout" | "-" | "/dev/stdout" => None,
        path => Some(Path::new(path)),
    };
    let mut outputs = values.get("log-outputs").split(',');
    if ["stderr", "/dev/stderr"].contains(&name) || outputs.any(|output| is_shared(path, output.trim())) {
        return Err(Failure::usage(format!(
            "--audit-log={name}: the audit log cannot share an output with the server's log; give one of them a \
             file of its own"
        )));
    }
    // A volume may be mounted later, so a service manager should try again.
    open(path)
        .map(Some)
        .map_err(|error| Failure::refused(format!("--audit-log={name}: {error}")))
}

/// Whether the audit log would go to this output of the server's own log. A pipe that the audit log fills would make
/// that log drop its lines.
fn is_shared(audit: Option<&Path>, output: &str) -> bool {
    let output = Path::new(match output {
        "default" | "stderr" | "systemd/journal" => "/dev/stderr",
        "stdout" => "/dev/stdout",
        path => path,
    });
    let (Ok(first), Ok(second)) = (
        audit.unwrap_or(Path::new("/dev/stdout")).metadata(),
        output.metadata(),
    ) else {
        return false;
    };
    // Someone who tries the server may see both in a terminal, or redirect both to one file.
    let is_pipe = first.file_type().is_fifo() || first.file_type().is_socket();
    (first.dev(), first.ino()) == (second.dev(), second.ino()) && (audit.is_some() || is_pipe)
}
