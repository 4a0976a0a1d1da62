//! Makes the later pages of a long list cheap. Each page says how many keys the rest of the range has, and
//! counting visits all of them. The state at a revision never changes. So the next page has this page's
//! count, less the keys of this page.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use crate::rules::list::{ListError, Work};
use crate::rules::range::{Reader, has_filter};
use crate::rules::select::is_in_key_order;
use crate::types::{RangeRequest, RangeResponse};

/// The counts of this many lists are kept. A further list replaces the one read least recently, and the next
/// page of that one is counted.
const MOST: usize = 64;
/// The keys of all these lists take at most this many bytes.
const MAX_BYTES: usize = 1 << 20;

/// How many keys are left of the lists that clients read. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paging(Arc<Mutex<VecDeque<Rest>>>);

/// The rest of a range after a page.
#[derive(Debug, PartialEq, Eq)]
struct Rest {
    revision: i64,
    key: Vec<u8>,
    range_end: Vec<u8>,
    count: i64,
}

impl Paging {
    /// Answers a checked request as far as `work` allows.
    pub(crate) fn range(
        &self,
        reader: Reader<'_>,
        request: &RangeRequest,
        mut work: Work,
    ) -> Result<RangeResponse, ListError> {
        let answer = reader.range(request, self.count(reader, request), &mut work)?;
        if let Some(last) = answer.kvs.last().filter(|_| answer.more) {
            self.keep_rest(reader, request, &last.key, answer.count - answer.kvs.len() as i64);
        }
        Ok(answer)
    }

    /// The number of keys in the range, if the request continues a list.
    pub(crate) fn count(&self, reader: Reader<'_>, request: &RangeRequest) -> Option<i64> {
        if !is_page(request) {
            return None;
        }
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let rest = all
            .iter()
            .find(|rest| rest.is_of(reader.bound(request).0, request));
        rest.map(|rest| rest.count)
    }

    /// Notes that the range has `count` keys after `last`, with which the response to `request` ended.
    pub(crate) fn keep_rest(&self, reader: Reader<'_>, request: &RangeRequest, last: &[u8], count: i64) {
        if !is_page(request) || last.len() + request.range_end.len() >= MAX_BYTES / 4 {
            return;
        }
        let revision = reader.bound(request).0;
        let rest = Rest {
            revision,
            key: [last, &[0]].concat(),
            range_end: request.range_end.to_vec(),
            count,
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Each list has one entry. The new one replaces that of the page before, or of this page if it was
        // read twice.
        all.retain(|other| !other.is_of(revision, request) && *other != rest);
        all.truncate(MOST - 1);
        all.push_front(rest);
        let mut bytes = 0;
        all.retain(|rest| {
            bytes += rest.key.len() + rest.range_end.len();
            bytes <= MAX_BYTES
        });
    }
}

fn is_page(request: &RangeRequest) -> bool {
    request.limit > 0 && !request.count_only && is_in_key_order(request) && !has_filter(request)
}

impl Rest {
    fn is_of(&self, revision: i64, request: &RangeRequest) -> bool {
        self.revision == revision && self.key == request.key && self.range_end == request.range_end
    }
}
