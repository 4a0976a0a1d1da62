//! Who may look up services. A query has no user, so once authentication is enabled, only a flag admits it.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_member::Error;
use simple_dns::RCODE;

use crate::Frontend;

/// Resolvers repeat their queries, so a refusal is logged at most this often.
const WARN_AGAIN: Duration = Duration::from_secs(60);

/// When a refusal was last logged.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<Option<Instant>>);

impl Refusals {
    fn log(&self) {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_none_or(|at| at.elapsed() >= WARN_AGAIN) {
            *logged = Some(Instant::now());
            tracing::warn!(
                "refused a DNS query, because authentication is enabled: set --consul-dns-anonymous to answer anyone"
            );
        }
    }
}

impl Frontend {
    pub(super) async fn admit_dns(&self) -> Result<(), RCODE> {
        if self.options.dns_anonymous {
            return Ok(());
        }
        match self.handle.admit_anonymous().await {
            Ok(()) => Ok(()),
            Err(Error::Store(quorate_kv::Error::Auth(_))) => {
                self.dns_refusals.log();
                Err(RCODE::Refused)
            }
            Err(_) => Err(RCODE::ServerFailure),
        }
    }
}
