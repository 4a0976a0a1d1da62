//! Starts the audit log as the flags say.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use quorate_replica::audit::AuditLog;
use quorate_server::AuditWriter;

use crate::client::Failure;
use crate::flags::Values;

pub(super) fn start(values: &Values) -> Result<Option<AuditWriter>, Failure> {
    let (name, includes_reads) = (values.get("audit-log"), values.is_true("audit-log-reads"));
    let path = match name {
        "" if includes_reads => return Err(Failure::usage("--audit-log-reads needs --audit-log")),
        "" => return Ok(None),
        "stdout" | "-" | "/dev/stdout" => None,
        path => Some(Path::new(path)),
    };
    if ["stderr", "/dev/stderr"].contains(&name)
        || values
            .get("log-outputs")
            .split(',')
            .any(|output| is_shared(path, output.trim()))
    {
        return Err(Failure::usage(format!(
            "--audit-log={name}: the audit log cannot share an output with the server's log; give one of them a file of its own"
        )));
    }
    let started = AuditWriter::start(path, AuditLog::new(values.get("name"), includes_reads));
    // A volume may be mounted later, so a service manager should try again.
    let writer = started.map_err(|error| Failure::refused(format!("--audit-log={name}: {error}")))?;
    tracing::info!(output = name, includes_reads, "writing an audit log");
    Ok(Some(writer))
}

/// Whether the audit log would go to this output of the server's own log. That one is written by the threads that emit
/// its lines, Raft's among them, so a pipe that the audit log fills would block them.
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
