//! Reads history from a backup. Replaying the archived log shows every change with its time and user, also those
//! that were compacted later. This replays the stretch after the newest snapshot, then the one before it, and so
//! on until the page is full. The oldest snapshot contributes its own history, which has no times or users.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_admin::history::{History, HistoryRequest};
use quorate_backup::archive::{Archive, Moment, Observer};
use quorate_member::history::{Page, Query, author, deletion_by};

use crate::backup::Opened;
use crate::client::Failure;
use crate::client::progress::Progress;
use crate::scratch::Scratch;

/// Progress is shown after this many revisions.
const PROGRESS_EVERY: u64 = 1000;

/// A page of history, and where it was found.
pub struct Found {
    pub page: History,
    pub timeline: u64,
    /// Changes up to this revision are from the history of the snapshot that has it.
    pub base_revision: i64,
}

/// Reads one page.
pub async fn read(
    archive: &Archive,
    mut timeline: Option<u64>,
    request: &HistoryRequest,
) -> Result<Found, Failure> {
    let query = Query::new(request).map_err(|error| Failure::usage(error.to_string()))?;
    let scratch = Scratch::temporary()?;
    let (mut history, mut page) = (History::default(), query.page());
    let mut moment = request
        .before_revision
        .map_or(Moment::Latest, |before| Moment::Revision(before - 1));
    loop {
        let replayed = Arc::new(Mutex::new(query.page()));
        let observer = observer(query.clone(), replayed.clone());
        let state = Opened::restore(&scratch, archive, timeline, moment, Some(observer)).await?;
        state.warn_if_unproven();
        let (first, last) = (state.first_revision, state.kv.revision());
        history.revision = history.revision.max(last);
        let mut replayed = replayed.lock().unwrap_or_else(PoisonError::into_inner);
        page.prepend(std::mem::replace(&mut replayed, query.page()));
        let is_oldest = first == last || state.revision < last;
        if is_oldest {
            let oldest = state.kv.horizons().of_key(&request.key).max(0);
            let stored = query.read(&state.kv.read_view(), oldest, state.revision);
            page.prepend(stored.map_err(|error| Failure::refused(error.to_string()))?);
            history.compacted_revision = oldest;
        }
        if is_oldest || first <= 1 || page.has_more() {
            return Ok(Found {
                page: page.complete(history),
                timeline: state.timeline,
                base_revision: first,
            });
        }
        (timeline, moment) = (Some(state.timeline), Moment::Revision(first));
    }
}

fn observer(query: Query, page: Arc<Mutex<Page>>) -> Observer {
    let (mut progress, mut count) = (Progress::new(), 0_u64);
    Box::new(move |kv, first, command, time| {
        let mut changes = query.read(&kv.read_view(), first, kv.revision())?;
        changes.describe(|_| {
            let user = Some(author(command)).filter(|user| !user.is_empty());
            (time, user.map(|user| String::from_utf8_lossy(user).into_owned()))
        });
        changes.describe_deletes(|revision| Some(deletion_by(kv, command, revision)));
        page.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .append(changes);
        count += 1;
        if count.is_multiple_of(PROGRESS_EVERY) {
            progress.show_count("replaying revisions", count);
        }
        Ok(())
    })
}
