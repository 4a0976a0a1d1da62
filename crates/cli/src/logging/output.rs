//! One destination of the log. A file is opened again when it has been rotated, by this program or another.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::rotation::Rotation;

/// An attempt can take 100 ms, which would limit the rate of lines.
const RETRY_ROTATION: Duration = Duration::from_secs(1);

/// See the module.
pub(super) struct Output {
    file: File,
    /// `None` unless this is a regular file with a name.
    path: Option<PathBuf>,
    rotation: Option<Rotation>,
    /// When the last rotation has failed, unless one has succeeded since.
    failed_at: Option<Instant>,
    /// Whether a full disk has taken only a part of the last line.
    is_torn: bool,
}

impl Output {
    /// Opens `stderr`, `stdout` or a path.
    pub fn open(name: &str, rotation: Option<Rotation>) -> io::Result<Output> {
        // A descriptor of its own avoids the standard library's lock, which a blocked write would hold.
        let (file, path) = match name {
            "stderr" => (io::stderr().as_fd().try_clone_to_owned()?.into(), None),
            "stdout" => (io::stdout().as_fd().try_clone_to_owned()?.into(), None),
            path => (append_to(Path::new(path))?, Some(std::path::absolute(path)?)),
        };
        let is_regular = file.metadata()?.is_file();
        Ok(Output {
            file,
            // A link such as `/dev/stdout` may lead to a regular file, but must not be renamed.
            rotation: rotation.filter(|_| path.as_ref().is_some_and(|path| is_regular && !path.is_symlink())),
            path: path.filter(|_| is_regular),
            failed_at: None,
            is_torn: false,
        })
    }

    pub fn is_terminal(&self) -> bool {
        self.file.is_terminal()
    }

    pub fn is_rotated(&self) -> bool {
        self.rotation.is_some()
    }

    /// Makes sure that a line of this length goes to the right file.
    fn rotate(&mut self, length: usize) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        if quorate_server::was_rotated(path, &self.file)? {
            self.file = append_to(path)?;
        }
        if let Some(rotation) = self.rotation
            && rotation.is_due(self.file.metadata()?.len(), length)
        {
            // The operator may have given others access.
            let permissions = self.file.metadata()?.permissions();
            rotation.rotate(path)?;
            self.file = append_to(path)?;
            self.file.set_permissions(permissions)?;
        }
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    // With read access, opening a FIFO does not wait for its reader.
    let is_fifo = path.metadata().is_ok_and(|it| it.file_type().is_fifo());
    OpenOptions::new()
        .create(true)
        .append(true)
        .read(is_fifo)
        .open(path)
}

impl Write for Output {
    /// If the file cannot be rotated, the line goes to the old one.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_ROTATION) {
            let failure = self.rotate(line.len()).err();
            let failed_before =
                std::mem::replace(&mut self.failed_at, failure.as_ref().map(|_| Instant::now()));
            if let (Some(error), None) = (failure, failed_before) {
                tracing::error!(%error, "cannot rotate the log file: lines go to the previous file");
            }
        }
        if self.is_torn {
            self.file.write_all(b"\n")?;
        }
        self.is_torn = false;
        let written = self.file.write(line)?;
        self.file
            .write_all(&line[written..])
            .inspect_err(|_| self.is_torn = true)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn a_file_that_is_moved_away_is_created_again() {
        let dir = TempDir::new();
        let (path, moved) = (dir.path().join("log"), dir.path().join("log.1"));
        let mut output = Output::open(path.to_str().unwrap(), None).unwrap();
        output.write_all(b"first\n").unwrap();
        fs::rename(&path, &moved).unwrap();
        output.write_all(b"second\n").unwrap();
        assert_eq!(
            [moved, path].map(|it| fs::read_to_string(it).unwrap()),
            ["first\n", "second\n"]
        );
    }

    /// The names in the directory after 4.5 MiB of lines, with the length of each file.
    fn rotated(settings: &str, older: &[&str]) -> Vec<(String, u64)> {
        let dir = TempDir::new();
        older
            .iter()
            .for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        let rotation = Rotation::parse(settings).unwrap();
        let mut output = Output::open(dir.path().join("log").to_str().unwrap(), Some(rotation)).unwrap();
        (0..9 * 8).for_each(|_| output.write_all(&[b'x'; 64 << 10]).unwrap());
        let describe = |it: fs::DirEntry| {
            (
                it.file_name().into_string().unwrap(),
                it.metadata().unwrap().len(),
            )
        };
        let mut files = Vec::from_iter(fs::read_dir(dir.path()).unwrap().flatten().map(describe));
        files.sort();
        files
    }

    #[test]
    fn rotation_keeps_whole_lines_and_deletes_only_its_own_old_files() {
        let lengths =
            |files: Vec<(String, u64)>| Vec::from_iter(files.iter().map(|(_, length)| length >> 10));
        let older = ["log.1", "log.2001-01-01T00-00-00.000000"];
        assert_eq!(
            lengths(rotated(r#"{"maxsize": 2}"#, &older)),
            [512, 0, 0, 2048, 2048]
        );
        assert_eq!(
            lengths(rotated(r#"{"MaxSize": 2, "maxage": 7}"#, &older)),
            [512, 0, 2048, 2048]
        );
        assert_eq!(
            lengths(rotated(r#"{"maxsize": 1, "maxbackups": 2, "maxage": 7}"#, &older)),
            [512, 0, 1024, 1024]
        );
        let compressed = rotated(r#"{"maxsize": 2, "compress": true, "localtime": true}"#, &[]);
        assert_eq!(compressed.len(), 3);
        assert!(
            compressed[1..]
                .iter()
                .all(|(name, length)| name.ends_with(".gz") && *length < 1 << 20)
        );
    }
}
