//! The size of the store's history, for `doctor`. The store does not keep this number, and measuring it reads
//! every version. So one measurement runs at a time, in the background, and its result is reused.

use std::time::Duration;

use quorate_admin::keys::{Usage, UsageRequest, UsageRow};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::diagnostics::{Diagnostics, Reporter};
use crate::{Caller, Error, Root};

/// A result is reused for this many times the duration of its measurement.
const REUSE_FACTOR: u32 = 100;
/// A result that arrived too late for its caller is kept at least this long, so that the next call gets it.
const LATE_REUSE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct LastMeasurement {
    /// The lock is held while a new measurement runs.
    current: Mutex<Option<Measurement>>,
    /// A copy that can be read meanwhile.
    earlier: watch::Sender<Option<Usage>>,
}

#[derive(Debug)]
struct Measurement {
    usage: Usage,
    expires: Instant,
}

impl Measurement {
    /// A compaction ends its validity at once, because the operator wants to see whether that has helped.
    fn is_valid(&self, revision: i64, compacted: i64, now: Instant) -> bool {
        self.usage.compacted_revision == compacted && (self.usage.revision == revision || now < self.expires)
    }
}

impl Diagnostics {
    /// The live bytes and history bytes of the whole store. `None` if the measurement takes longer than `wait`; it
    /// then continues, for a later call.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn total_usage(
        &self,
        _root: &Root,
        caller: &Caller,
        wait: Duration,
    ) -> Result<Option<UsageRow>, Error> {
        let (diagnostics, caller) = (self.clone(), caller.clone());
        let measured = quorate_env::spawn(async move { diagnostics.measure(&caller, wait).await });
        match tokio::time::timeout(wait, measured).await {
            Ok(Ok(total)) => total,
            Ok(Err(error)) => Err(Error::Internal(format!("the measurement failed: {error}"))),
            Err(_) => Ok(None),
        }
    }

    /// The result of the last complete measurement, unless there was a compaction since. The history can only have
    /// grown then.
    pub async fn earlier_total_usage(&self, _root: &Root) -> Option<UsageRow> {
        let compacted = self
            .unchecked
            .read_unchecked(true, |kv| kv.compacted_revision().max(0))
            .await
            .ok()?;
        let earlier = self.state.samples.history.earlier.borrow();
        let earlier = earlier
            .as_ref()
            .filter(|usage| usage.compacted_revision == compacted)?;
        Some(earlier.total.clone())
    }

    async fn measure(&self, caller: &Caller, wait: Duration) -> Result<Option<UsageRow>, Error> {
        let asked = Instant::now();
        let kept = &self.state.samples.history;
        let Ok(mut last) = tokio::time::timeout(wait, kept.current.lock()).await else {
            return Ok(None);
        };
        let revisions = self
            .unchecked
            .read_unchecked(true, |kv| (kv.revision(), kv.compacted_revision().max(0)));
        let (revision, compacted) = revisions.await?;
        let started = Instant::now();
        if let Some(last) = last
            .as_ref()
            .filter(|it| it.is_valid(revision, compacted, started))
        {
            return Ok(Some(last.usage.total.clone()));
        }
        let request = UsageRequest {
            limit: Some(1),
            ..UsageRequest::default()
        };
        let usage = self
            .measure_usage(caller, request, false, &Reporter::default())
            .await?;
        let mut reuse = started.elapsed() * REUSE_FACTOR;
        if asked.elapsed() >= wait {
            reuse = reuse.max(LATE_REUSE);
        }
        let (total, expires) = (usage.total.clone(), Instant::now() + reuse);
        kept.earlier.send_replace(Some(usage.clone()));
        *last = Some(Measurement { usage, expires });
        Ok(Some(total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_reused_until_a_compaction_or_until_it_expires_after_a_write() {
        let now = Instant::now();
        let usage = Usage {
            revision: 9,
            compacted_revision: 2,
            ..Usage::default()
        };
        let expires = now + Duration::from_secs(1);
        let last = Measurement { usage, expires };
        assert!(last.is_valid(10, 2, now) && last.is_valid(9, 2, expires));
        assert!(!last.is_valid(10, 2, expires) && !last.is_valid(9, 9, now));
    }
}
