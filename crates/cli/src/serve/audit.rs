//! Starts the audit log as the flags say.

use std::path::Path;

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
    // The server's own log is written by the threads that emit it. An output that audit lines fill would block them.
    let is_shared = |output: &str| match output.trim() {
        "stdout" | "/dev/stdout" => path.is_none(),
        output => output == name,
    };
    if ["stderr", "/dev/stderr"].contains(&name) || values.get("log-outputs").split(',').any(is_shared) {
        return Err(Failure::usage(format!(
            "--audit-log={name}: the audit log cannot share an output with the server's log; use stdout or a file of its own"
        )));
    }
    let started = AuditWriter::start(path, includes_reads);
    // A volume may be mounted later, so a service manager should try again.
    let writer = started.map_err(|error| Failure::refused(format!("--audit-log={name}: {error}")))?;
    tracing::info!(output = name, includes_reads, "writing an audit log");
    Ok(Some(writer))
}
