//! The long poll behind the console's live updates. A change under its prefix wakes it, as it wakes a blocking query.
//! It then checks whether its caller may read a changed key. It does not appear among the clients' watchers.

use std::time::Duration;

use bytes::Bytes;
use quorate_admin::keys::{WaitRequest, Waited};
use quorate_kv::{Access, ChangeCursor};
use tokio::time::{Instant, sleep, timeout_at};

use super::invalid;
use crate::diagnostics::Diagnostics;
use crate::diagnostics::scan::Span;
use crate::gate::permit::Rows;
use crate::{Caller, Error};

const MAX_WAIT_MILLIS: u64 = 20_000;
/// Keys that the caller may not read can change all the time.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The budget of one check. It is small because a check runs on the node's thread.
const CHECK_ROWS: usize = 500;
/// The pause after a check that has used up its budget, during which no other check runs.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// The result of one check.
struct Checked {
    /// `None` if more changes remain to be examined.
    changed: Option<bool>,
    cursor: ChangeCursor,
    revision: i64,
}

impl Diagnostics {
    /// Waits until a key under the prefix that the caller may read changes, or until the timeout.
    ///
    /// # Errors
    /// If the request or the credentials are invalid, or this member stops.
    pub async fn wait_for_keys(&self, caller: &Caller, request: WaitRequest) -> Result<Waited, Error> {
        let timeout = request.timeout_ms.unwrap_or(MAX_WAIT_MILLIS);
        if timeout > MAX_WAIT_MILLIS {
            return Err(invalid(format!("timeout_ms must be at most {MAX_WAIT_MILLIS}")));
        }
        if request.after_revision < 0 {
            return Err(invalid("after_revision must not be negative"));
        }
        let permit = self.gate.admit_local(caller).await?;
        permit.check_user().await?;
        let deadline = Instant::now() + Duration::from_millis(timeout);
        // The caller may have read from a member that is ahead of this one.
        let is_current = request.after_revision > self.revision() && permit.store().sync_if_led().await?;
        let span = Span::prefix(&request.prefix);
        let mut cursor = ChangeCursor::after(request.after_revision);
        let mut waiter = self
            .gate
            .waiters
            .register((Bytes::copy_from_slice(&request.prefix), true));
        loop {
            let checked = self.check_for_changes(caller, span.clone(), cursor).await?;
            // A revision that the cluster has not reached comes from before a restore.
            let is_foreign = is_current && request.after_revision > checked.revision;
            if checked.changed == Some(true) || is_foreign {
                return Ok(Waited {
                    changed: true,
                    revision: checked.revision,
                });
            }
            cursor = checked.cursor;
            if Instant::now() >= deadline {
                return Ok(Waited {
                    changed: false,
                    revision: cursor.revision(),
                });
            }
            if checked.changed.is_some() {
                let changed = timeout_at(deadline, async {
                    sleep(MIN_CHECK_INTERVAL).await;
                    waiter.changed(&self.gate).await
                });
                let woken = self.member.unless_stopping(changed).await?;
                let unchanged = woken.unwrap_or_else(|_| waiter.unchanged_until());
                cursor = ChangeCursor::after(unchanged.max(cursor.revision()));
            }
        }
    }

    /// Each check uses the caller's current permissions.
    async fn check_for_changes(
        &self,
        caller: &Caller,
        span: Span,
        mut cursor: ChangeCursor,
    ) -> Result<Checked, Error> {
        let _permit = self.state.scan_limits.checks.acquire().await;
        let permit = self.gate.admit_local(caller).await?;
        let check = permit.read(true, Rows::OnDisk, move |kv, who| {
            let allowed = kv.auth().allowed_ranges(who, Access::Read)?.into_iter();
            let readable = allowed.filter_map(|(start, end)| span.intersect(&Span { start, end }));
            let ranges: Vec<_> = readable.map(|span| (span.start, span.end)).collect();
            let changed = kv.has_changed(&ranges, &mut cursor, CHECK_ROWS)?;
            Ok(Checked {
                changed,
                cursor,
                revision: kv.revision(),
            })
        });
        let checked = check.await?;
        if checked.changed.is_none() {
            sleep(CHECK_PAUSE).await;
        }
        Ok(checked)
    }
}
