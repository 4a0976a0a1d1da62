//! What shuts a server down: a signal, or the end of its standard input.

use std::io::{BufRead, Read};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::demo::partition::Partition;

/// The signals that end a server.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn new() -> std::io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Completes when the server must shut down. A second signal then ends the process at once.
pub(super) async fn shutdown_requested(mut signals: Signals, parent: Option<oneshot::Receiver<()>>) {
    let parent_gone = async {
        match parent {
            Some(closed) => {
                let _ = closed.await;
            }
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        name = signals.next() => tracing::info!(signal = name, "shutting down"),
        () = parent_gone => tracing::info!("shutting down: standard input was closed"),
    }
    tokio::spawn(async move {
        let name = signals.next().await;
        tracing::warn!(signal = name, "exiting immediately");
        crate::logging::flush();
        std::process::exit(1);
    });
}

/// Completes when standard input is closed. This needs a thread, since nothing else waits for the end of a
/// pipe on every kind of standard input. The demo sends its partitions there.
pub(super) fn closed_stdin(partition: Option<Partition>) -> oneshot::Receiver<()> {
    let (closed, when) = oneshot::channel();
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        if let Some(partition) = partition {
            let lines = (&mut stdin).lines().map_while(Result::ok);
            lines.for_each(|ports| partition.block(&ports));
        }
        let mut ignored = [0; 256];
        while stdin.read(&mut ignored).is_ok_and(|read| read > 0) {}
        let _ = closed.send(());
    });
    when
}
