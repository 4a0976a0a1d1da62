//! Unix domain sockets, for programs on one machine.

#![allow(clippy::disallowed_methods, reason = "a simulation has another transport")]

use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// A listening Unix domain socket. Dropping it removes its file.
#[derive(Debug)]
pub struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens at `path`. The socket of a process that was killed is replaced. Other files stay, and so does
    /// a socket on which a process listens.
    ///
    /// # Errors
    /// If something is in the way, or the file cannot be made.
    pub fn bind(path: impl Into<PathBuf>) -> io::Result<UnixSocket> {
        let path = path.into();
        if is_socket(&path)
            && let Err(error) = UnixStream::connect(&path)
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            fs::remove_file(&path)?;
        }
        let listener = UnixListener::bind(&path)?;
        Ok(UnixSocket { listener, path })
    }

    /// The same socket for the current tokio runtime. Clients can connect until this value is dropped, which
    /// removes the file.
    ///
    /// # Errors
    /// If it cannot be registered with the runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn listener(&self) -> io::Result<tokio::net::UnixListener> {
        let listener = self.listener.try_clone()?;
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener)
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If the file stays, the next `bind` replaces it.
        let _ = fs::remove_file(&self.path);
    }
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket())
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn only_the_socket_of_a_dead_process_is_replaced() {
        let dir = TempDir::new();
        let path = dir.path().join("socket");
        fs::write(&path, "a file").expect("a file");
        UnixSocket::bind(&path).expect_err("a file is in the way");
        assert_eq!(fs::read(&path).expect("it is still there"), b"a file");
        fs::remove_file(&path).expect("it goes");

        // The standard library leaves the file behind, like a process that was killed.
        drop(UnixListener::bind(&path).expect("a socket"));
        let socket = UnixSocket::bind(&path).expect("nobody listens there");
        UnixSocket::bind(&path).expect_err("in use");
        drop(socket);
        assert!(!path.exists(), "the file goes with the socket");
    }
}
