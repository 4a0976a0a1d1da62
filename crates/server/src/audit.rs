//! [`AuditWriter`]: the thread that writes the audit log. Only this thread waits for the output, and it retries a
//! failed write until it succeeds. It follows a rotation of the file without a signal.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use quorate_member::audit::AuditLog;

use crate::rotation::was_rotated;

/// Requests do not wake the thread. It looks for lines this often.
const POLL: Duration = Duration::from_millis(20);
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How long the end of the process waits for the last lines.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Linux does not interleave writes of up to this size with those of others to the same pipe.
const PIPE_BUF: usize = 4096;

/// Writes an audit log. Put its [`log`](AuditWriter::log) into `audit_log` of
/// [`ServerConfig::member`](crate::ServerConfig::member), and drop it after the server has ended.
#[derive(Debug)]
pub struct AuditWriter {
    log: Arc<AuditLog>,
    stop: mpsc::Sender<()>,
    /// Closes when the thread has ended.
    ended: mpsc::Receiver<()>,
}

impl AuditWriter {
    /// Appends to a file, or to standard output if there is no `path`. A new file is readable only by its owner.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn start(path: Option<&Path>, log: AuditLog) -> io::Result<AuditWriter> {
        let output = Output::open(path)?;
        let log = Arc::new(log);
        let ((stop, stopped), (running, ended)) = (mpsc::channel(), mpsc::channel());
        let queue = log.clone();
        std::thread::Builder::new()
            .name("quorate-audit".into())
            .spawn(move || {
                run(&queue, output, &stopped);
                drop(running);
            })?;
        Ok(AuditWriter { log, stop, ended })
    }

    /// Opens the output as [`start`](AuditWriter::start) does, and writes nothing.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn check(path: Option<&Path>) -> io::Result<()> {
        Output::open(path).map(drop)
    }

    /// The queue that this writes.
    pub fn log(&self) -> Arc<AuditLog> {
        self.log.clone()
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        if self.stop.send(()).is_ok()
            && self.ended.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout)
        {
            tracing::error!("the last lines of the audit log could not be written");
        }
    }
}

fn run(log: &AuditLog, mut output: Output, stopped: &mpsc::Receiver<()>) {
    let (mut is_last, mut dropped, mut warned) = (false, 0, None::<Instant>);
    let mut start = Some(log.start_line());
    while !is_last {
        is_last = stopped.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout);
        let mut lines = log.take();
        lines.splice(..0, start.take().unwrap_or_default());
        if is_last {
            lines.extend(log.stop_line());
        }
        let (mut rest, mut has_failed) = (&lines[..], false);
        while let Err(error) = output.write(&mut rest, is_last) {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!(%error, "cannot write the audit log; retrying");
            }
            if output.lost_lines > 0 {
                log.report_lost(std::mem::take(&mut output.lost_lines));
            }
            log.report(Some(error.to_string()));
            std::thread::sleep(10 * POLL);
        }
        log.report(None);
        if has_failed {
            tracing::info!("the audit log is written again");
        }
        let total = log.status().dropped;
        if total > dropped && warned.is_none_or(|at| at.elapsed() > Duration::from_secs(60)) {
            tracing::warn!(total, "the audit log has dropped lines");
            (dropped, warned) = (total, Some(Instant::now()));
        }
    }
}

struct Output {
    /// `None` for standard output.
    path: Option<PathBuf>,
    file: File,
    /// Whether the file ends within a line, as it may after a crash.
    is_torn: bool,
    /// When the first of the lines since the last sync was written, and their number.
    unsynced: Option<(Instant, u64)>,
    /// Lines whose sync has failed. The system may have discarded them.
    lost_lines: u64,
}

impl Output {
    fn open(path: Option<&Path>) -> io::Result<Output> {
        let mut last = *b"\n";
        let file = match path {
            // This avoids the standard library's buffer and lock.
            None => io::stdout().as_fd().try_clone_to_owned()?.into(),
            Some(path) => {
                // With read access, opening a FIFO does not wait for its reader.
                let mut options = OpenOptions::new();
                let file = options
                    .read(true)
                    .append(true)
                    .create(true)
                    .mode(0o600)
                    .open(path)?;
                if let Some(at) = file.metadata()?.len().checked_sub(1) {
                    file.read_exact_at(&mut last, at)?;
                }
                file
            }
        };
        Ok(Output {
            path: path.map(Path::to_owned),
            file,
            is_torn: last != *b"\n",
            unsynced: None,
            lost_lines: 0,
        })
    }

    /// Writes `lines`, and leaves in it what has not been written.
    fn write(&mut self, lines: &mut &[u8], must_sync: bool) -> io::Result<()> {
        if !lines.is_empty() {
            self.follow_rotation()?;
            if self.path.is_some() && self.file.metadata()?.is_file() {
                self.append(lines)?;
            } else {
                self.send(lines)?;
            }
        }
        if must_sync
            || self
                .unsynced
                .is_some_and(|(since, _)| since.elapsed() >= SYNC_INTERVAL)
        {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let Some((_, lines)) = self.unsynced.take() else {
            return Ok(());
        };
        self.file.sync_data().inspect_err(|_| self.lost_lines += lines)
    }

    /// Opens the path again if it now names another file, or none.
    fn follow_rotation(&mut self) -> io::Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        if !was_rotated(path, &self.file)? {
            return Ok(());
        }
        let next = Output::open(Some(path))?;
        self.sync()?;
        *self = next;
        Ok(())
    }

    /// A disk that runs full takes part of a line. That part is removed, because the file may be rotated before
    /// the rest fits.
    fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        if self.is_torn && self.file.metadata()?.len() > 0 {
            self.file.write_all(b"\n")?;
        }
        self.is_torn = false;
        let all = *lines;
        let result = write_some(&mut self.file, lines);
        let written = all.len() - lines.len();
        let whole = end_of_last_line(&all[..written]).unwrap_or(0);
        let (_, unsynced) = self.unsynced.get_or_insert_with(|| (Instant::now(), 0));
        *unsynced += memchr::memchr_iter(b'\n', &all[..whole]).count() as u64;
        let length = || {
            self.file
                .metadata()
                .ok()?
                .len()
                .checked_sub((written - whole) as u64)
        };
        if whole < written && length().is_some_and(|length| self.file.set_len(length).is_ok()) {
            *lines = &all[whole..];
        }
        result
    }

    /// Writes whole lines to a pipe or a terminal, which the server's own log may share.
    fn send(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            let first = &lines[..lines.len().min(PIPE_BUF)];
            let length = end_of_last_line(first).unwrap_or(first.len());
            let mut piece = &lines[..length];
            let result = write_some(&mut self.file, &mut piece);
            *lines = &lines[length - piece.len()..];
            result?;
        }
        Ok(())
    }
}

fn end_of_last_line(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1)
}

/// Like `write_all`, but leaves in `bytes` what has not been written.
fn write_some(file: &mut File, bytes: &mut &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => *bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
