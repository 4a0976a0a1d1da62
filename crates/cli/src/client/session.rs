//! A lease that lives as long as this process, for locks and elections. When the process dies, the lease
//! ends, and with it what was held.

use std::future::Future;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Cluster, Failure, leases, signals};

/// The lease of this process. A task renews it.
pub struct Session {
    cluster: Cluster,
    /// Its id.
    pub lease: i64,
    /// Seconds that it lives without a renewal.
    ttl: i64,
    renewals: Mutex<JoinHandle<Failure>>,
    /// Notified by the first signal that asks this process to end. The notification is kept until `stopped`
    /// waits.
    stop: Arc<Notify>,
    cleanup: Cleanup,
}

/// What must happen before a second signal ends this process.
type Cleanup = Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>;

impl Session {
    /// Grants a lease for so many seconds without a renewal.
    pub async fn start(cluster: &Cluster, ttl: i64) -> Result<Session, Failure> {
        let ttl_now = Arc::new(AtomicI64::new(ttl));
        let cleanup = Cleanup::default();
        let stop = stop_on_signal(ttl_now.clone(), cleanup.clone());
        let asked = Instant::now();
        let granted = tokio::select! {
            granted = leases::call_grant(cluster, ttl) => granted?,
            () = stop.notified() => {
                return Err(Failure::refused(format!("interrupted while waiting: {}", remains(ttl))));
            }
        };
        ttl_now.store(granted.ttl, Ordering::Relaxed);
        let renewals = renew(cluster.clone(), granted.id, granted.ttl, asked);
        Ok(Session {
            cluster: cluster.clone(),
            lease: granted.id,
            ttl: granted.ttl,
            renewals: Mutex::new(tokio::spawn(renewals)),
            stop,
            cleanup,
        })
    }

    /// Calls `cleanup` if a second signal ends this process, and with it the renewals.
    pub fn before_exit(&self, cleanup: impl Fn() + Send + Sync + 'static) {
        let is_first = self.cleanup.set(Box::new(cleanup)).is_ok();
        assert!(is_first, "a session has one cleanup");
    }

    /// Completes when the lease has ended, or may have.
    pub async fn lost(&self) -> Failure {
        let mut renewals = self.renewals.lock().await;
        let ended = (&mut *renewals).await;
        ended.unwrap_or_else(|error| Failure::refused(format!("lease renewal failed: {error}")))
    }

    /// Completes when a signal has asked this process to end.
    pub async fn stopped(&self) {
        self.stop.notified().await;
    }

    /// Does work that needs the lease. Fails if the lease ends first, or if a signal asks this process to
    /// end.
    pub async fn keep<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            done = work => done,
            failure = self.lost() => Err(failure),
            () = self.stopped() => Err(Failure::refused("interrupted while waiting; nothing was acquired")),
        }
    }

    /// Ends the lease, so that others need not wait for it.
    pub async fn end(self) -> Result<(), Failure> {
        self.renewals.into_inner().abort();
        let ended = leases::call_revoke(&self.cluster, self.lease).await;
        ended.map(|_| ()).map_err(|failure| Failure {
            message: format!("{}\n{}", failure.message, remains(self.ttl)),
            ..failure
        })
    }
}

/// Says that the lease may outlive a process that could not end it.
fn remains(ttl: i64) -> String {
    format!("the lease may still exist; it expires within {ttl} s, which releases any lock or leadership")
}

/// The first signal asks the process to end. At the second one it ends at once, whatever it waits for.
fn stop_on_signal(ttl: Arc<AtomicI64>, cleanup: Cleanup) -> Arc<Notify> {
    let stop = Arc::new(Notify::new());
    let stopped = stop.clone();
    let mut asked = false;
    signals::on_each(move |_| {
        if asked {
            if let Some(cleanup) = cleanup.get() {
                cleanup();
            }
            eprintln!(
                "quorate: exiting immediately: {}",
                remains(ttl.load(Ordering::Relaxed))
            );
            std::process::exit(1);
        }
        asked = true;
        stopped.notify_one();
    });
    stop
}

/// Renews a lease for as long as that works. `renewed` is when the last grant or renewal was requested: the
/// TTL counts from then.
async fn renew(cluster: Cluster, lease: i64, mut ttl: i64, mut renewed: Instant) -> Failure {
    loop {
        tokio::time::sleep(leases::between_renewals(ttl)).await;
        let ends = renewed + Duration::from_secs(ttl.unsigned_abs());
        let asked = Instant::now();
        match tokio::time::timeout_at(ends, leases::renew(&cluster, lease)).await {
            Ok(Ok(answer)) if answer.ttl > 0 => (ttl, renewed) = (answer.ttl, asked),
            Ok(Ok(_)) => {
                return Failure::refused("the lease expired or was revoked; the lock or leadership is lost");
            }
            // Nobody answered, and there is time to ask again.
            Ok(Err(failure)) if failure.is_unreachable() => {}
            Ok(Err(failure)) => return failure,
            Err(_) => {
                return Failure::unreachable(
                    "the lease could not be renewed in time; the lock or leadership may be lost",
                );
            }
        }
    }
}
