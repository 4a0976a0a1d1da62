//! Chooses the member that gets the console's calls. Trying the endpoints in their given order would cost a
//! timeout for each call while the first one hangs, and would prefer an isolated member to the majority.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_admin::session::SessionRequest;
use quorate_client::Cluster;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Healthy members sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    HasLeader,
    NoLeader,
    Silent,
}

/// A cluster whose endpoints are ordered by their health.
#[derive(Debug)]
pub struct Members(Mutex<Cluster>);

impl Members {
    pub fn new(cluster: Cluster) -> Members {
        Members(Mutex::new(cluster))
    }

    /// The cluster, with the best endpoint first.
    pub fn cluster(&self) -> Cluster {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Keeps the order up to date. The sort is stable, so the calls stay with one member while it is healthy.
    pub async fn probe(&self) {
        while self.cluster().endpoints().len() > 1 {
            let cluster = self.cluster();
            let probes = cluster
                .endpoints()
                .iter()
                .map(|endpoint| probe(&cluster, endpoint));
            let mut probed = join_all(probes).await;
            probed.sort_by_key(|(health, _)| *health);
            let ordered: Vec<String> = probed.into_iter().map(|(_, endpoint)| endpoint).collect();
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = cluster.at(&ordered);
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

async fn probe(cluster: &Cluster, endpoint: &str) -> (Health, String) {
    let member = cluster.at(&[endpoint.to_owned()]).with_login(None);
    let session = tokio::time::timeout(PROBE_TIMEOUT, member.admin(&SessionRequest {}, &|_| ())).await;
    let health = match session {
        Ok(Ok(session)) if session.has_leader => Health::HasLeader,
        Ok(Ok(_)) => Health::NoLeader,
        Ok(Err(_)) | Err(_) => Health::Silent,
    };
    (health, endpoint.to_owned())
}
