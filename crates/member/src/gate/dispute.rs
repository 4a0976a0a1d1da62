//! Keeps a disputed store from serving data.
//!
//! A store is disputed from a comparison in which it differs without being confirmed, until one confirms it. Its data
//! is refused only during a CORRUPT alarm, so an operator who disarms that accepts the stores as they are. The alarm
//! alone stops only writes, as in etcd.
//!
//! A gate refuses by default, which covers any new request of a keyspace or of the diagnostics.

use super::Gate;
use crate::Error;

const REFUSAL: Error = Error::Store(quorate_kv::Error::Corrupt);

impl Gate {
    /// The same gate, for requests that reveal no keys or that an operator needs to settle a dispute.
    pub(crate) fn ignoring_disputes(&self) -> Gate {
        Gate {
            ignores_disputes: true,
            ..self.clone()
        }
    }

    #[inline]
    pub(super) fn check_undisputed(&self) -> Result<(), Error> {
        if self.member.store_status.corrupt_alarm() && self.is_disputed() {
            return Err(REFUSAL);
        }
        Ok(())
    }

    #[cold]
    fn is_disputed(&self) -> bool {
        !self.ignores_disputes && self.store.handle.watch_repair().borrow().history.is_disputed
    }

    /// Completes when [`check_undisputed`](Self::check_undisputed) fails.
    pub(super) async fn disputed(&self) -> Error {
        let mut repair = self.store.handle.watch_repair();
        while repair.wait_for(|now| now.history.is_disputed).await.is_ok() {
            let raised = self.member.store_status.corrupt_alarm_raised.notified();
            match self.check_undisputed() {
                Ok(()) => raised.await,
                Err(error) => return error,
            }
        }
        // The member is stopping.
        std::future::pending().await
    }
}
