//! The write load that the demo's console can start. It goes through every member, and does not wait for one
//! write before the next. So a leader that is cut off collects entries that it cannot commit.

use std::time::Duration;

use quorate_client::{Call, Cluster, Connection, Error};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::Status;

/// The time between two writes through one member.
const INTERVAL: Duration = Duration::from_millis(125);
/// A connection with a write that takes longer is replaced.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const FOLDERS: [&str; 3] = ["orders", "sessions", "jobs"];
const KEYS_PER_FOLDER: usize = 20;

/// The running load. Dropping it ends the writes.
pub struct Load {
    _writers: JoinSet<()>,
}

impl Load {
    /// Fails if the cluster rejects a first write, for example for lack of permission.
    pub async fn start(cluster: &Cluster) -> Result<Load, Error> {
        cluster.call(Call::Write, |connection| put(connection, 0)).await?;
        let mut writers = JoinSet::new();
        for endpoint in cluster.endpoints() {
            let (cluster, endpoint) = (cluster.without_timeout(), endpoint.clone());
            writers.spawn(async move {
                loop {
                    // Failures are what the demo is there to show.
                    let _ = cluster.call_at(&endpoint, Call::Write, write_until_failure).await;
                    sleep(INTERVAL).await;
                }
            });
        }
        Ok(Load { _writers: writers })
    }
}

async fn write_until_failure(connection: Connection) -> Result<(), Status> {
    let (mut writes, mut ticks) = (JoinSet::new(), interval(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 1.. {
        ticks.tick().await;
        writes.spawn(timeout(WRITE_TIMEOUT, put(connection.clone(), number)));
        while let Some(ended) = writes.try_join_next() {
            if !matches!(ended, Ok(Ok(Ok(())))) {
                return Err(Status::unavailable("a write failed"));
            }
        }
    }
    Ok(())
}

async fn put(connection: Connection, number: usize) -> Result<(), Status> {
    let (folder, key) = (FOLDERS[number % FOLDERS.len()], number % KEYS_PER_FOLDER);
    let put = PutRequest {
        key: format!("/demo/{folder}/{key:02}").into(),
        value: format!(r#"{{"id":{key},"update":{number}}}"#).into(),
        ..PutRequest::default()
    };
    KvClient::new(connection).put(put).await.map(drop)
}
