//! Tells a service manager about the server if `NOTIFY_SOCKET` is set. The protocol is systemd's
//! `sd_notify(3)`, with one datagram per message. A unit of `Type=notify` counts as started only after
//! `READY=1`. systemd ends it if that does not come in time.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::pin::pin;
use std::time::Duration;

/// The variable that names the socket.
pub const VARIABLE: &str = "NOTIFY_SOCKET";

/// After this time the server reports that it is ready without a majority. systemd ends a unit that is not
/// ready after 90 s. But this member must keep running: it answers serializable reads, and the others need
/// it.
pub const READY_WITHOUT_MAJORITY: Duration = Duration::from_secs(60);

/// Reports that the server is ready once `caught_up` completes. The server then answers requests, and
/// `/readyz` succeeds. If `patience` completes before, the server is ready all the same.
pub async fn when_ready(
    caught_up: impl Future<Output = ()>,
    patience: impl Future<Output = ()>,
    tell: impl Fn(&str),
) -> Infallible {
    let mut caught_up = pin!(caught_up);
    tokio::select! {
        biased;
        () = &mut caught_up => {}
        () = patience => {
            tell("READY=1\nSTATUS=Waiting for a quorum");
            caught_up.await;
        }
    }
    tracing::info!("ready to serve client requests");
    tell("READY=1\nSTATUS=Serving");
    std::future::pending().await
}

/// Sends `state` to the service manager, if there is one. The server keeps running if that fails.
pub fn tell(state: &str) {
    if let Some(socket) = std::env::var_os(VARIABLE).filter(|socket| !socket.is_empty())
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!(%error, socket = %socket.display(), state, "cannot notify the service manager");
    }
}

/// If the service manager has stopped reading, a thread waits for it: dropping `READY=1` would get the unit killed.
fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let (datagrams, address, state) = (UnixDatagram::unbound()?, address(socket)?, state.to_owned());
    let send = move |must_not_wait| {
        datagrams.set_nonblocking(must_not_wait)?;
        datagrams.send_to_addr(state.as_bytes(), &address).map(drop)
    };
    match send(true) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            let later = move || {
                send(false).inspect_err(|error| tracing::warn!(%error, "cannot notify the service manager"))
            };
            std::thread::Builder::new().spawn(later).map(drop)
        }
        sent => sent,
    }
}

/// The socket is a path, or with an `@` before it a name in Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
        [b'/', ..] => SocketAddr::from_pathname(socket),
        _ => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "neither a path nor an abstract socket",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::sync::Notify;

    use super::*;

    /// What is told to the service manager. A member that is alone catches up once it has told that.
    async fn told(alone: bool) -> Vec<String> {
        let (told, caught_up, serving) = (RefCell::new(Vec::new()), Notify::new(), Notify::new());
        let tell = |state: &str| {
            let event = if state.contains("Waiting") {
                &caught_up
            } else {
                &serving
            };
            event.notify_one();
            told.borrow_mut()
                .push(state.lines().collect::<Vec<_>>().join(" "));
        };
        let patience = async {
            if !alone {
                std::future::pending().await
            }
        };
        if !alone {
            caught_up.notify_one();
        }
        tokio::select! {
            never = when_ready(caught_up.notified(), patience, tell) => match never {},
            () = serving.notified() => {}
        }
        told.into_inner()
    }

    #[tokio::test]
    async fn a_member_that_waits_for_the_others_is_ready_before_systemd_would_end_it() {
        assert_eq!(told(false).await, ["READY=1 STATUS=Serving"]);
        let waiting = "READY=1 STATUS=Waiting for a quorum";
        assert_eq!(told(true).await, [waiting, "READY=1 STATUS=Serving"]);
        assert!(READY_WITHOUT_MAJORITY < Duration::from_secs(90));
    }

    #[test]
    fn only_paths_and_abstract_names_are_sockets() {
        assert!(
            address(OsStr::new("/run/notify"))
                .unwrap()
                .as_pathname()
                .is_some()
        );
        assert!(address(OsStr::new("vsock:2:1")).is_err());
    }
}
