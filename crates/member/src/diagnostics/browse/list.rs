//! Pages of keys: the listing of a folder, and the search for a name. A listing seeks past each subfolder, so its
//! cost does not depend on what the subfolders contain.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_admin::keys::{Entry, ListRequest, Listing, SearchRequest};
use quorate_admin::{Blob, Id};
use quorate_kv::ReadView;

use super::levels::folder_len;
use super::{STEP_ROWS, bounded, invalid};
use crate::diagnostics::scan::{Length, Scan, Span};
use crate::diagnostics::{Diagnostics, Reporter};
use crate::{Caller, Error};

const DEFAULT_ENTRIES: u32 = 100;
const MAX_ENTRIES: u32 = 1_000;
/// A page ends once its keys have this many bytes.
const MAX_PAGE_BYTES: usize = 1 << 20;
/// A listing ends after this many steps, even if it has found only tombstones.
const MAX_LIST_STEPS: usize = 5;
/// A step ends once it has read this many bytes of values to learn their sizes.
const STEP_VALUE_BYTES: usize = 16 << 20;
/// This bounds the time that one key takes to search.
const MAX_SEARCH_BYTES: usize = 256;

/// Which entries a page has.
pub(super) enum Selection {
    /// The keys and folders directly under the prefix of this length.
    Children(usize),
    /// The keys that contain these bytes.
    Containing(Bytes),
}

/// A page that is being filled.
pub(super) struct Page {
    selection: Selection,
    limit: usize,
    pub entries: Vec<Entry>,
    bytes: usize,
    /// The number of keys examined.
    examined: u64,
    /// The first key that was not examined; `None` at the end.
    pub next: Option<Bytes>,
    /// The page has no space for the entry at `next`.
    full: bool,
}

fn contains(key: &[u8], part: &[u8]) -> bool {
    let starts_with_part = |window: &[u8]| window[0] == part[0] && window == part;
    part.is_empty() || key.windows(part.len()).any(starts_with_part)
}

impl Page {
    pub fn new(selection: Selection, from: Option<Blob>, limit: Option<u32>) -> Result<Page, Error> {
        Ok(Page {
            selection,
            limit: bounded("limit", limit, DEFAULT_ENTRIES, MAX_ENTRIES)?,
            entries: Vec::new(),
            bytes: 0,
            examined: 0,
            next: Some(from.unwrap_or_default().0),
            full: false,
        })
    }

    fn is_complete(&self) -> bool {
        self.full || self.next.is_none()
    }

    async fn step(mut self, scan: &Scan) -> Result<Page, Error> {
        let readable = scan.readable.clone();
        scan.step(move |view| self.fill(view, &readable).map(|()| self))
            .await
    }

    /// Adds entries until the page is complete or the budget of one step is spent.
    pub fn fill(&mut self, view: &ReadView, readable: &[Span]) -> Result<(), quorate_kv::Error> {
        let (mut budget, mut value_bytes) = (STEP_ROWS, 0);
        while let Some(from) = self.next.take() {
            let passed = readable.partition_point(|span| span.end.as_ref().is_some_and(|end| *end <= from));
            let Some(span) = readable.get(passed) else { break };
            let start = from.max(span.start.clone());
            let mut after_folder = None;
            let stopped = view.walk_keys(&start, span.end.as_ref(), &mut budget, |key| {
                self.examined += 1;
                let folder = match &self.selection {
                    Selection::Children(prefix) => folder_len(key.key, *prefix).map(|len| &key.key[..len]),
                    Selection::Containing(part) if contains(key.key, part) => None,
                    Selection::Containing(_) => return Ok(ControlFlow::Continue(())),
                };
                self.full = self.entries.len() == self.limit || self.bytes >= MAX_PAGE_BYTES;
                if self.full || value_bytes >= STEP_VALUE_BYTES {
                    return Ok(ControlFlow::Break(()));
                }
                let name = folder.unwrap_or(key.key);
                self.bytes += name.len();
                let entry = Entry {
                    key: name.to_vec().into(),
                    folder: folder.is_some(),
                    ..Entry::default()
                };
                if entry.folder {
                    self.entries.push(entry);
                    after_folder = Span::prefix(name).end;
                    return Ok(ControlFlow::Break(()));
                }
                let size = view.value_len(&key)?;
                value_bytes += size;
                self.entries.push(Entry {
                    value_bytes: size as u64,
                    mod_revision: key.mod_revision,
                    lease: Id::of_lease(key.lease),
                    ..entry
                });
                Ok(ControlFlow::Continue(()))
            })?;
            if after_folder.is_none() && stopped.is_some() {
                self.next = stopped;
                break;
            }
            self.next = after_folder.or_else(|| span.end.clone());
        }
        Ok(())
    }

    fn into_listing(self, scan: &Scan) -> Listing {
        Listing {
            revision: scan.revision,
            stale: scan.stale,
            entries: self.entries,
            next: self.next.map(Blob),
        }
    }
}

impl Diagnostics {
    /// Lists the readable keys directly under a prefix, and the folders that contain readable keys. The work is
    /// bounded, so a page may have a `next` although it is not full.
    ///
    /// # Errors
    /// If the request or the credentials are invalid.
    pub async fn list_keys(&self, caller: &Caller, request: ListRequest) -> Result<Listing, Error> {
        let ListRequest { prefix, from, limit } = request;
        let mut page = Page::new(Selection::Children(prefix.len()), from, limit)?;
        let scan = self.scan(caller, &Span::prefix(&prefix), Length::Short).await?;
        for _ in 0..MAX_LIST_STEPS {
            page = page.step(&scan).await?;
            if page.is_complete() {
                break;
            }
        }
        Ok(page.into_listing(&scan))
    }

    /// Finds the readable keys under a prefix whose names contain some bytes. It continues until the page is full.
    ///
    /// # Errors
    /// If the request or the credentials are invalid.
    pub async fn search_keys(
        &self,
        caller: &Caller,
        request: SearchRequest,
        progress: &Reporter,
    ) -> Result<Listing, Error> {
        if request.contains.len() > MAX_SEARCH_BYTES {
            return Err(invalid(format!(
                "the search text is longer than {MAX_SEARCH_BYTES} bytes"
            )));
        }
        let mut page = Page::new(
            Selection::Containing(request.contains.0),
            request.from,
            request.limit,
        )?;
        let scan = self
            .scan(caller, &Span::prefix(&request.prefix), Length::Long)
            .await?;
        while !page.is_complete() {
            page = self.member.unless_stopping(page.step(&scan)).await??;
            progress.set("searching keys", page.examined, None);
        }
        Ok(page.into_listing(&scan))
    }
}
