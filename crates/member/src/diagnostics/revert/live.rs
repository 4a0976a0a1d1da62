//! Reverts to a revision of the live store. Both states come from one view, which is kept for the whole call, so
//! a compaction that passes the target meanwhile does not stop the revert.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use quorate_admin::Millis;
use quorate_admin::history::{Check, CheckRequest, Preview, PreviewRequest, RevertRequest, Reverted};
use quorate_kv::keyspace::Keyspace;
use quorate_kv::{AuthError, convert};
use quorate_proto::etcdserverpb::TxnRequest;

use super::requests::{check_preview, refused};
use super::{Backend, Content, Pair, STEP_ROWS, TARGET_COMPACTED, keys, objects, remainder};
use crate::diagnostics::scan::{Length, Scan};
use crate::diagnostics::{Diagnostics, Reporter};
use crate::{Caller, Code, Error, now_millis};

pub(super) struct Live<'a> {
    pub diagnostics: &'a Diagnostics,
    pub caller: &'a Caller,
    pub revert: &'a RevertRequest,
    pub scan: Scan,
    pub progress: &'a Reporter,
    pub has_written: AtomicBool,
}

impl Backend for Live<'_> {
    type Error = Error;

    async fn pairs(&self, start: Option<Bytes>) -> Result<(Vec<Pair>, Option<Bytes>), Error> {
        let span = remainder(&self.revert.prefix, start);
        let revisions = (self.revert.to_revision, self.revert.preview_revision);
        let read = self.scan.step(move |view| {
            let (mut pairs, mut budget) = (Vec::new(), STEP_ROWS);
            let bounds = (&span.start, span.end.as_ref());
            let next =
                view.walk_changed_keys(bounds, revisions, &mut budget, |key, earlier, previewed| {
                    pairs.push(Pair {
                        key,
                        earlier: earlier.map(Content::from),
                        previewed: previewed.map(|kv| (kv.mod_revision, kv.into())),
                    });
                })?;
            Ok((pairs, next))
        });
        read.await
    }

    async fn check(&self, request: CheckRequest) -> Result<Check, Error> {
        self.diagnostics.revert_check(self.caller, request).await
    }

    async fn commit(&self, txn: TxnRequest) -> Result<Option<i64>, Error> {
        match self
            .diagnostics
            .keyspaces
            .etcd
            .txn(self.caller, convert::txn(txn), false)
            .await
        {
            Ok(response) => {
                self.has_written.fetch_or(response.succeeded, Relaxed);
                Ok(response.succeeded.then_some(response.revision))
            }
            Err(Error::Store(quorate_kv::Error::LeaseNotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn progress(&self, step: &str, keys: u64) {
        self.progress.set(step, keys, None);
    }
}

/// The error of a revert that has already written something. Clients repeat a call silently if its error means
/// that nothing was done, so neither the text nor, for a refused token, the code may stay as it is.
fn partly_applied(error: &Error) -> Error {
    let refused_token = [
        AuthError::InvalidToken,
        AuthError::OldRevision,
        AuthError::UserEmpty,
    ]
    .map(Error::from);
    let code = if refused_token.contains(error) {
        Code::Unavailable
    } else {
        error.code()
    };
    refused(code, format!("the revert was partly applied: {error}"))
}

fn check_revisions(scan: &Scan, revert: &RevertRequest) -> Result<(), Error> {
    let (target, preview, oldest) = (revert.to_revision, revert.preview_revision, scan.compacted);
    if target < 1 {
        return Err(refused(
            Code::InvalidArgument,
            "the revision to revert to must be positive",
        ));
    }
    // This comes first, because a backup does not help if the preview has been compacted.
    check_preview(preview, oldest, scan.revision)?;
    if target < oldest {
        let message = format!(
            "revision {target} has been compacted; the oldest available revision is {oldest}. {TARGET_COMPACTED}"
        );
        return Err(refused(Code::OutOfRange, message));
    }
    if target > preview {
        let message = format!("revision {target} is in the future; the latest possible target is {preview}");
        return Err(refused(Code::OutOfRange, message));
    }
    Ok(())
}

impl Diagnostics {
    /// Compares a prefix with an earlier state, including ACLs and other attributes.
    ///
    /// # Errors
    /// If the caller may not read and write the whole prefix, there is no leader, or the state is not available.
    pub async fn preview(
        &self,
        caller: &Caller,
        request: PreviewRequest,
        progress: &Reporter,
    ) -> Result<Preview, Error> {
        let began = now_millis();
        let scan = self
            .scan_for_revert(caller, &request.prefix, Length::Long)
            .await?;
        let to_revision = match (request.to_revision, request.to_time) {
            (Some(revision), None) => revision,
            (None, Some(time)) => self.revision_at(time, began)?.min(scan.revision),
            _ => {
                return Err(refused(
                    Code::InvalidArgument,
                    "give either to_revision or to_time",
                ));
            }
        };
        let revert = RevertRequest {
            prefix: request.prefix,
            to_revision,
            preview_revision: request.preview_revision.unwrap_or(scan.revision),
            atomic: false,
        };
        let (mut preview, _) = self.run_revert(caller, &revert, scan, progress, false).await?;
        preview.to_time = self.records.journal.time_of(to_revision);
        Ok(preview)
    }

    /// Writes the difference that a preview has shown. Repeating the call after an error continues it.
    ///
    /// # Errors
    /// As for [`preview`](Diagnostics::preview) and [`txn`](crate::Etcd::txn). After the first
    /// transaction, every error says that the revert was partly applied.
    pub async fn revert(
        &self,
        caller: &Caller,
        revert: &RevertRequest,
        progress: &Reporter,
    ) -> Result<Reverted, Error> {
        let scan = self.scan_for_revert(caller, &revert.prefix, Length::Long).await?;
        Ok(self.run_revert(caller, revert, scan, progress, true).await?.1)
    }

    /// Runs the engine with the rules of the prefix's keyspace.
    async fn run_revert(
        &self,
        caller: &Caller,
        revert: &RevertRequest,
        scan: Scan,
        progress: &Reporter,
        writes: bool,
    ) -> Result<(Preview, Reverted), Error> {
        check_revisions(&scan, revert)?;
        let live = Live {
            diagnostics: self,
            caller,
            revert,
            scan,
            progress,
            has_written: AtomicBool::new(false),
        };
        let is_of_objects =
            self.gate.auth.state().has_reserved_keys() && Keyspace::split(&revert.prefix).is_some();
        let result = if is_of_objects {
            if !writes {
                self.check_finalized()?;
            }
            objects::run(&live, revert, writes).await
        } else {
            keys::run(&live, revert, writes).await
        };
        match result {
            Err(error) if live.has_written.load(Relaxed) => Err(partly_applied(&error)),
            result => result,
        }
    }

    /// The last revision at or before `time`. This member has everything that was committed until `current_at`.
    fn revision_at(&self, time: Millis, current_at: Millis) -> Result<i64, Error> {
        if time > current_at {
            return Err(refused(
                Code::InvalidArgument,
                "that time is in the future by this member's clock",
            ));
        }
        self.records.journal.revision_at(time).ok_or_else(|| {
            let message = format!(
                "member {} does not know the revision at that time\n\
                 Give a revision from 'quorate history', or use --from BACKUP",
                self.name()
            );
            refused(Code::FailedPrecondition, message)
        })
    }
}
