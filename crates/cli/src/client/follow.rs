//! Runs a watch for a command, and turns the reason for its end into the command's failure.

use quorate_client::WatchError;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::Notify;

use super::advice::with_advice;
use super::{Cluster, Failure};

/// Passes each response to `seen`. See [`quorate_client::follow()`].
pub async fn follow(
    cluster: &Cluster,
    request: WatchCreateRequest,
    seen: impl AsyncFnMut(&WatchResponse) -> Result<(), Failure>,
) -> Failure {
    follow_asking(cluster, request, &Notify::new(), seen).await
}

/// Like [`follow`], and asks the server for its revision when `progress` is notified.
pub async fn follow_asking(
    cluster: &Cluster,
    request: WatchCreateRequest,
    progress: &Notify,
    seen: impl AsyncFnMut(&WatchResponse) -> Result<(), Failure>,
) -> Failure {
    match quorate_client::follow(cluster.client(), request, progress, seen).await {
        WatchError::Request(error) => error.into(),
        WatchError::Canceled(reason) => {
            Failure::refused(format!("the server canceled the watch: {}", with_advice(&reason)))
        }
        WatchError::Compacted { oldest } => Failure::refused(format!(
            "the history before revision {oldest} is compacted: use --rev {oldest} or later"
        )),
        WatchError::Handler(failure) => failure,
    }
}
