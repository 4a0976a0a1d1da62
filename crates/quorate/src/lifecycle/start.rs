//! The functions that start a node, and those that look at its data directory. `site` takes the directory and
//! opens the data, and `launch` starts connections and threads.

mod founders;
pub(super) mod groups;
mod launch;
pub(super) mod opened;
#[cfg(feature = "tls")]
mod secure;
mod site;
pub(crate) mod watched_transport;

use std::future::Future;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_base::{Disk, NodeId, StateMachine};
use quorate_dir::StartError;
use quorate_dir::identity::Identity;
use quorate_dir::inspect::identity_in;
use quorate_dir::lock::open_directory;
use tokio::sync::oneshot;

use crate::config::Config;
use crate::error::Fatal;
use crate::group::handle::Handle;
use crate::lifecycle::builder::Builder;
pub(crate) use launch::{Extension, Launched};
#[cfg(feature = "tls")]
pub(crate) use secure::secure;
pub(crate) use site::{Connections, Site, plain};

/// Resolves when the node has ended and its data directory and peer addresses are free again: with `Ok`
/// after [`Handle::shutdown`], or with the error that ended the node. If it is dropped, the node keeps running.
///
/// A hanging disk delays this. After [`Handle::shutdown`] the node waits for the state machine's flush, for
/// at most four times [`Config::timeout`]. Then, and after an error, it waits for its threads, again for at
/// most that long. If they do not end, the result is [`Fatal::DiskHangs`], or the error that ended the node
/// before, and the directory stays in use until the process ends.
///
/// The peer addresses stay bound while the application keeps a reference to its own transport. If the thread
/// for peer connections does not release them within four times [`Config::timeout`], the node logs a warning
/// and this resolves anyway.
#[derive(Debug)]
pub struct Running {
    ended: oneshot::Receiver<Result<(), Fatal>>,
}

impl Future for Running {
    type Output = Result<(), Fatal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = std::task::ready!(Pin::new(&mut self.ended).poll(context));
        Poll::Ready(ended.unwrap_or_else(|_| Err(Fatal::Panic("the runtime was shut down".into()))))
    }
}

/// Starts a node from the current tokio runtime, which needs its I/O and time drivers. The node runs on an
/// [`Executor`](crate::Executor), and ends if the current runtime does. `open` opens the state
/// machine on the node's disk. The node itself uses the file names `wal-…`, `identity`, `boots`, `peers`,
/// `whereabouts`, `refused`, `LOCK`, `incoming-snapshot`, `repairs`, `quorate-history`, `quorate-groups`,
/// `quorate-recovering`, `quorate-behind-nat`, `quorate-unfinished` and `recovered-…` there, some of them also with `.new` at the end.
///
/// The node ends with [`Fatal::Refused`] about a second after its data directory is deleted, moved or replaced.
/// The same holds for its log, its identity, and a state machine's file named `store` or `checkpoint`, unless that
/// can be [repaired](Builder::repair_limit).
///
/// `open` runs on the calling task, since it may borrow from it. All other slow work runs on other threads.
/// [`Builder::start_in_background`] moves `open` there too.
///
/// # Errors
/// If the node cannot start; nothing is left running then.
pub async fn start<S: StateMachine>(
    config: Config,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    start_with(config, Resources::default(), open).await
}

/// Resources that [`start`] opens itself, and that [`start_with`] can take from the caller.
#[derive(Debug, Default)]
pub struct Resources {
    /// The disk to use in place of [`Config::data_dir`]. That directory is then neither locked nor touched.
    pub disk: Option<Arc<dyn Disk>>,
    /// Bound listeners for peers, in place of [`Config::listen_peers`].
    pub listeners: Vec<TcpListener>,
}

/// Like [`start`], with resources of the caller.
///
/// # Errors
/// As [`start`].
pub async fn start_with<S: StateMachine>(
    config: Config,
    resources: Resources,
    open: impl FnOnce(Arc<dyn Disk>) -> io::Result<S>,
) -> Result<(Handle<S>, Running), StartError> {
    Builder::with(config, resources).start(open).await
}

/// The member to which a data directory belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The cluster's token, if the directory was founded with one.
    pub token: Option<String>,
}

/// Returns the member to which a data directory belongs. `None` if the directory does not exist, or if no
/// node was started there yet. It locks nothing, and changes nothing but the modes of files that other users
/// can read.
///
/// # Errors
/// If the `identity` file cannot be read or is damaged.
pub fn owner(dir: &Path) -> Result<Option<Owner>, StartError> {
    Ok(identity_in(dir)?.map(|identity| Owner {
        cluster: identity.cluster(),
        id: identity.member(),
        name: identity.name().to_owned(),
        token: identity.token().map(str::to_owned),
    }))
}

/// Records another name for the member that owns a data directory, so that it starts with that
/// [`Config::name`]. The member keeps its id. Its description in the membership does not change.
///
/// # Errors
/// If the directory is in use, belongs to no member, or cannot be written.
pub fn rename_owner(dir: &Path, name: &str) -> Result<(), StartError> {
    let failed = || StartError::io(format!("rename the member in {}", dir.display()));
    let absent = || failed()(io::ErrorKind::NotFound.into());
    // This comes before the lock, which would create the directory.
    identity_in(dir)?.ok_or_else(absent)?;
    let (disk, _lock) = open_directory(dir)?;
    let mut identity = Identity::read(&*disk, dir)?.ok_or_else(absent)?;
    identity.rename(&*disk, name).map_err(failed())
}
