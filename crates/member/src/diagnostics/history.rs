//! The history of a key or prefix, newest first, with the times, users and causes that the journal knows. `pager`
//! reads the changes, `page` condenses them to bounded size, and `cause` explains deletes. The command line uses them
//! for backups, too.

mod page;
mod pager;

use quorate_admin::history::{Deletion, History, HistoryRequest};
use quorate_kv::keyspace::Keyspace;
use quorate_kv::{AuthError, ReadView};

use super::scan::{Length, Span};
use crate::diagnostics::{Diagnostics, Reporter};
use pager::Pager;

use crate::{Caller, Code, Error, Root};

pub use crate::records::journal::cause::{author, deletion_by};
pub use page::Page;

const DEFAULT_LIMIT: u32 = 50;
const MAX_LIMIT: u32 = 1000;

/// A valid [`HistoryRequest`].
#[derive(Clone, Debug)]
pub struct Query {
    span: Span,
    is_prefix: bool,
    /// The newest revision to list.
    through: i64,
    /// The most revisions to list.
    limit: usize,
}

impl Query {
    /// Checks a request.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn new(request: &HistoryRequest) -> Result<Query, Error> {
        let limit = request.limit.unwrap_or(DEFAULT_LIMIT);
        let before = request.before_revision.unwrap_or(i64::MAX);
        let invalid = |message: String| Error::Refused {
            code: Code::InvalidArgument,
            message,
        };
        if !(1..=MAX_LIMIT).contains(&limit) {
            return Err(invalid(format!("the limit must be between 1 and {MAX_LIMIT}")));
        }
        if before < 1 {
            return Err(invalid("the revision must be positive".into()));
        }
        if request.key.is_empty() && !request.prefix {
            return Err(quorate_kv::Error::EmptyKey.into());
        }
        let span = if request.prefix { Span::prefix } else { Span::key };
        Ok(Query {
            span: span(&request.key),
            is_prefix: request.prefix,
            through: before - 1,
            limit: limit as usize,
        })
    }

    /// An empty page with this query's limit.
    pub fn page(&self) -> Page {
        Page::new(self.limit)
    }

    /// Reads the newest changes within the revisions `first..=last` of a store that belongs to the caller, such
    /// as a restored backup. This blocks.
    ///
    /// # Errors
    /// If `first` is compacted, or the store cannot be read.
    pub fn read(&self, view: &ReadView, first: i64, last: i64) -> Result<Page, quorate_kv::Error> {
        let spans = if view.horizons().has_reserved_keys() {
            self.span.visible()
        } else {
            vec![self.span.clone()]
        };
        let mut pager = Pager::new(self, spans.into(), first, last);
        while !pager.is_done() {
            pager.step(view)?;
        }
        Ok(pager.into_page())
    }
}

impl Diagnostics {
    /// Lists the changes of a key or prefix that the caller may read. Without a leader, the result is marked
    /// as stale. It has the causes of deletes that this member knows; their clients need
    /// [`known_deletions`](Diagnostics::known_deletions).
    ///
    /// # Errors
    /// If the request is invalid, or the caller may read none of the keys.
    pub async fn history(
        &self,
        caller: &Caller,
        request: &HistoryRequest,
        progress: &Reporter,
    ) -> Result<History, Error> {
        let query = Query::new(request)?;
        // The changes of a node's children lie between its own.
        let length =
            if query.is_prefix || matches!(Keyspace::split(&request.key), Some((Keyspace::ZooKeeper, _))) {
                Length::Long
            } else {
                Length::Short
            };
        let scan = self.scan(caller, &query.span, length).await?;
        if scan.readable.is_empty() {
            return Err(AuthError::PermissionDenied.into());
        }
        let mut pager = Pager::new(&query, scan.readable.clone(), scan.compacted, scan.revision);
        while !pager.is_done() {
            progress.set("searching revisions", pager.searched(), None);
            pager = scan.step(move |view| pager.step(view).map(|()| pager)).await?;
        }
        let (mut page, journal) = (pager.into_page(), self.records.journal.clone());
        let described = scan.step(move |_| {
            page.describe(|revision| journal.describe(revision));
            page.describe_deletes(|revision| Some(journal.deletion(revision)?.describe()));
            Ok(page)
        });
        let history = History {
            revision: scan.revision,
            compacted_revision: scan.compacted.max(0),
            stale: scan.stale,
            ..History::default()
        };
        Ok(described.await?.complete(history))
    }

    /// What this member knows about the deletes at these revisions, including the clients that it has served.
    pub fn known_deletions(&self, _root: &Root, revisions: &[i64]) -> Vec<Deletion> {
        let known = |revision: &i64| {
            let note = self.records.journal.deletion(*revision)?;
            let mut deletion = note.describe();
            deletion.client = note.client.map(|client| client.to_string());
            deletion.member = note.client.map(|_| self.name().to_owned());
            Some(deletion)
        };
        revisions.iter().filter_map(known).collect()
    }
}
