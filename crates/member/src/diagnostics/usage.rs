//! What fills the store: the keys, live bytes and history bytes under a prefix, by folder. It reads every version
//! under the prefix that the caller may read, from one view.

mod groups;
mod tally;

use quorate_admin::keys::{Usage, UsageRequest};
use quorate_kv::UsageCursor;

use super::browse::{STEP_ROWS, bounded};
use super::scan::{Length, Span};
use crate::diagnostics::{Diagnostics, Reporter};
use tally::Tally;

use crate::{Caller, Error};

const MAX_DEPTH: u32 = 64;
const DEFAULT_ROWS: u32 = 1_000;
const MAX_ROWS: u32 = 10_000;

impl Diagnostics {
    /// Measures the readable keys under a prefix, with their history.
    ///
    /// # Errors
    /// If the request or the credentials are invalid, or this member stops.
    pub async fn usage(
        &self,
        caller: &Caller,
        request: UsageRequest,
        progress: &Reporter,
    ) -> Result<Usage, Error> {
        self.measure_usage(caller, request, true, progress).await
    }

    pub(super) async fn measure_usage(
        &self,
        caller: &Caller,
        request: UsageRequest,
        all_keyspaces: bool,
        progress: &Reporter,
    ) -> Result<Usage, Error> {
        let depth = bounded("depth", request.depth, 1, MAX_DEPTH)?;
        let limit = bounded("limit", request.limit, DEFAULT_ROWS, MAX_ROWS)?;
        let scan = self
            .scan(caller, &Span::prefix(&request.prefix), Length::Long)
            .await?;
        let mut tally = Tally::new(request.prefix, depth, limit);
        for span in if all_keyspaces {
            &scan.with_reserved
        } else {
            &scan.readable[..]
        } {
            let mut next = Some(UsageCursor::at(span.start.clone()));
            while let Some(from) = next {
                let end = span.end.clone();
                let step = scan.step(move |view| {
                    let mut budget = STEP_ROWS;
                    let next = view.measure_keys(from, end.as_ref(), &mut budget, |key, usage| {
                        tally.add(key, usage);
                    })?;
                    Ok((tally, next))
                });
                (tally, next) = self.member.unless_stopping(step).await??;
                progress.set("measuring versions", tally.changes(), None);
            }
        }
        Ok(Usage {
            revision: scan.revision,
            compacted_revision: scan.compacted.max(0),
            stale: scan.stale,
            ..tally.finish()
        })
    }
}
