//! [`StreamedResponse`]: a response of any size as a sequence of bounded [`Part`]s, read from one view.
//!
//! Each operation is a [`Part::Begin`], then its keys or nested operations, then a [`Part::End`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use crate::command::Response;
use crate::error::Error;
use crate::rules::list::{List, ListError, Work};
use crate::rules::range::{Reader, Workers};
use crate::rules::read_view::ReadView;
use crate::rules::txn::{Plan, PlannedOp};
use crate::types::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest,
    TxnResponse,
};

/// The kind of an operation, with the fields of its response that precede its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A read.
    Range,
    /// A put. Its only key, if any, is the previous version.
    Put,
    /// A delete. Its keys are the previous versions.
    DeleteRange {
        /// How many keys were deleted.
        deleted: i64,
    },
    /// A transaction. It contains operations instead of keys.
    Txn {
        /// Whether the compares held.
        succeeded: bool,
    },
}

/// A part of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// An operation begins.
    Begin {
        /// Its kind.
        operation: Operation,
        /// The store's revision after it.
        revision: i64,
    },
    /// The next keys of the current operation.
    Keys(VecDeque<KeyValue>),
    /// The current operation ends. The fields are `false` and 0 unless it is a range.
    End {
        /// Whether the limit left keys out.
        more: bool,
        /// The number of keys in the range.
        count: i64,
    },
}

impl Part {
    const END: Part = Part::End {
        more: false,
        count: 0,
    };

    /// The approximate memory that its keys take.
    pub fn memory(&self) -> usize {
        match self {
            Part::Keys(kvs) => kvs.iter().map(KeyValue::memory).sum(),
            Part::Begin { .. } | Part::End { .. } => 0,
        }
    }
}

/// The resources for reading one [`Part`].
#[derive(Clone, Copy)]
pub struct ReadLimits<'a> {
    /// How much memory the read may allocate. A part has at least one key, however large.
    pub bytes: usize,
    /// A sorted range is refused if its keys, and its values if it is sorted by them, take more memory.
    pub sort_bytes: usize,
    /// Setting this interrupts the read.
    pub cancelled: &'a AtomicBool,
    /// They share the reading of values.
    pub workers: Option<&'a dyn Workers>,
}

#[derive(Clone, Debug)]
enum Step {
    Ready(Part),
    /// Keys, and then the end of their operation.
    List(List),
}

/// A response that is read from a view part by part. A clone yields the same remaining parts.
#[derive(Clone, Debug)]
pub struct StreamedResponse {
    view: Arc<ReadView>,
    steps: VecDeque<Step>,
    /// For a single range: the request, and the last key and the number of keys so far.
    page: Option<(RangeRequest, Bytes, usize)>,
}

impl StreamedResponse {
    /// The response to a range request, after checking the request.
    pub fn range(view: impl Into<Arc<ReadView>>, request: &RangeRequest) -> Result<StreamedResponse, Error> {
        request.check()?;
        let view = view.into();
        let reader = view.reader();
        reader.check_request(request)?;
        let list = List::range(request, reader.bound(request), view.paging.count(reader, request));
        Ok(StreamedResponse {
            steps: [begin(Operation::Range, reader.latest), Step::List(list)].into(),
            view,
            page: Some((request.clone(), Bytes::new(), 0)),
        })
    }

    /// The keys of a lease, as those of a range. All their other fields are empty.
    pub fn lease_keys(view: ReadView, lease: i64) -> StreamedResponse {
        StreamedResponse {
            steps: [
                begin(Operation::Range, view.meta.revision),
                Step::List(List::attached(lease)),
            ]
            .into(),
            view: Arc::new(view),
            page: None,
        }
    }

    /// The response to a read-only transaction, after checking it. This evaluates the compares, which may take
    /// long unless `cancelled` is set.
    ///
    /// # Panics
    /// If the transaction is not read-only.
    pub fn txn(
        view: ReadView,
        request: &TxnRequest,
        cancelled: &AtomicBool,
    ) -> Result<StreamedResponse, ListError> {
        let reader = Reader {
            cancelled: Some(cancelled),
            ..view.reader()
        };
        let plan = reader.plan_reads(request)?;
        if reader.is_cancelled() {
            return Err(ListError::Interrupted);
        }
        let mut steps = VecDeque::new();
        add_plan(&mut steps, reader, &plan);
        Ok(StreamedResponse {
            view: Arc::new(view),
            steps,
            page: None,
        })
    }

    /// The response to a write. `deferred` has the lists that `response` lacks, by the number of their operation.
    /// Transactions are not numbered.
    pub(crate) fn of_write(
        view: ReadView,
        response: &Response,
        deferred: BTreeMap<usize, List>,
    ) -> StreamedResponse {
        let mut written = Written {
            steps: VecDeque::new(),
            deferred,
            next: 0,
        };
        match response {
            Response::Put(put) => written.put(put),
            Response::DeleteRange(delete) => written.delete(delete),
            Response::Txn(txn) => written.txn(txn),
            _ => unreachable!("no other response has keys"),
        }
        StreamedResponse {
            view: Arc::new(view),
            steps: written.steps,
            page: None,
        }
    }

    /// The view from which the response is read.
    pub fn view(&self) -> &ReadView {
        &self.view
    }

    /// The memory that the current list holds between two parts.
    pub fn memory(&self) -> usize {
        match self.steps.front() {
            Some(Step::List(list)) => list.memory(),
            _ => 0,
        }
    }

    /// Whether the next part has to be read from the store.
    pub fn has_keys_next(&self) -> bool {
        matches!(self.steps.front(), Some(Step::List(list)) if !list.is_done())
    }

    /// Whether all parts have been read.
    pub fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// Reads the next part. The response must not be used after an error.
    pub fn next_part(&mut self, limits: ReadLimits<'_>) -> Result<Option<Part>, ListError> {
        let reader = limited(&self.view, limits);
        if reader.is_cancelled() {
            return Err(ListError::Interrupted);
        }
        if let Some(Step::List(list)) = self.steps.front_mut()
            && !list.is_done()
        {
            let kvs = list.next(reader, &mut Work::sorting(limits.sort_bytes), limits.bytes)?;
            if let (Some((_, last, length)), Some(kv)) = (&mut self.page, kvs.last()) {
                (*last, *length) = (kv.key.clone(), *length + kvs.len());
            }
            return Ok(Some(Part::Keys(kvs.into())));
        }
        Ok(self.steps.pop_front().map(|step| match step {
            Step::Ready(part) => part,
            Step::List(list) => {
                let (more, count) = list.totals();
                if let Some((request, last, length)) = self.page.take().filter(|_| more) {
                    self.view
                        .paging
                        .keep_rest(reader, &request, &last, count - length as i64);
                }
                Part::End { more, count }
            }
        }))
    }

    /// Fails if a range that has not begun is too large to sort, so that the response can still be refused as a
    /// whole.
    pub fn check_sorts(&self, limits: ReadLimits<'_>) -> Result<(), ListError> {
        for step in &self.steps {
            if let Step::List(list) = step
                && list.is_sorted()
                && !list.has_begun()
            {
                let mut work = Work::sorting(limits.sort_bytes);
                list.clone().next(limited(&self.view, limits), &mut work, 0)?;
            }
        }
        Ok(())
    }
}

fn limited<'a>(view: &'a ReadView, limits: ReadLimits<'a>) -> Reader<'a> {
    Reader {
        workers: limits.workers,
        cancelled: Some(limits.cancelled),
        ..view.reader()
    }
}

fn begin(operation: Operation, revision: i64) -> Step {
    Step::Ready(Part::Begin { operation, revision })
}

fn add_plan(steps: &mut VecDeque<Step>, reader: Reader<'_>, plan: &Plan<'_>) {
    let succeeded = plan.succeeded;
    steps.push_back(begin(Operation::Txn { succeeded }, reader.latest));
    for op in &plan.ops {
        match op {
            PlannedOp::Range(range) => steps.extend([
                begin(Operation::Range, reader.latest),
                Step::List(List::range(range, reader.bound(range), None)),
            ]),
            PlannedOp::Txn(plan) => add_plan(steps, reader, plan),
            PlannedOp::Put(_) | PlannedOp::DeleteRange(_) => unreachable!("it was found to write nothing"),
        }
    }
    steps.push_back(Step::Ready(Part::END));
}

/// Merges the response to a write with its deferred lists.
struct Written {
    steps: VecDeque<Step>,
    deferred: BTreeMap<usize, List>,
    next: usize,
}

impl Written {
    fn operation(&mut self, begin: Step, kvs: &[KeyValue], end: Part) {
        self.steps.push_back(begin);
        match self.deferred.remove(&self.next) {
            Some(list) => self.steps.push_back(Step::List(list)),
            None => self
                .steps
                .extend([Part::Keys(kvs.iter().cloned().collect()), end].map(Step::Ready)),
        }
        self.next += 1;
    }

    fn put(&mut self, put: &PutResponse) {
        self.operation(
            begin(Operation::Put, put.revision),
            put.prev_kv.as_slice(),
            Part::END,
        );
    }

    fn delete(&mut self, delete: &DeleteRangeResponse) {
        let deleted = delete.deleted;
        let begin = begin(Operation::DeleteRange { deleted }, delete.revision);
        self.operation(begin, &delete.prev_kvs, Part::END);
    }

    fn txn(&mut self, txn: &TxnResponse) {
        let succeeded = txn.succeeded;
        self.steps
            .push_back(begin(Operation::Txn { succeeded }, txn.revision));
        for response in &txn.responses {
            match response {
                ResponseOp::Range(range) => {
                    let (more, count) = (range.more, range.count);
                    let begin = begin(Operation::Range, range.revision);
                    self.operation(begin, &range.kvs, Part::End { more, count });
                }
                ResponseOp::Put(put) => self.put(put),
                ResponseOp::DeleteRange(delete) => self.delete(delete),
                ResponseOp::Txn(txn) => self.txn(txn),
            }
        }
        self.steps.push_back(Step::Ready(Part::END));
    }
}

impl ResponseOp {
    /// Assembles a response from its parts. `None` if they end early.
    pub fn from_parts(parts: &mut impl Iterator<Item = Part>) -> Option<ResponseOp> {
        let Part::Begin { operation, revision } = parts.next()? else {
            return None;
        };
        assemble(operation, revision, parts)
    }
}

fn assemble(
    operation: Operation,
    revision: i64,
    parts: &mut impl Iterator<Item = Part>,
) -> Option<ResponseOp> {
    let (mut kvs, mut responses) = (Vec::new(), Vec::new());
    let (more, count) = loop {
        match parts.next()? {
            Part::Begin { operation, revision } => responses.push(assemble(operation, revision, parts)?),
            Part::Keys(batch) => kvs.extend(batch),
            Part::End { more, count } => break (more, count),
        }
    };
    Some(match operation {
        Operation::Range => ResponseOp::Range(RangeResponse {
            revision,
            kvs,
            more,
            count,
        }),
        Operation::Put => ResponseOp::Put(PutResponse {
            revision,
            prev_kv: kvs.pop(),
        }),
        Operation::DeleteRange { deleted } => ResponseOp::DeleteRange(DeleteRangeResponse {
            revision,
            deleted,
            prev_kvs: kvs,
        }),
        Operation::Txn { succeeded } => ResponseOp::Txn(Box::new(TxnResponse {
            revision,
            succeeded,
            responses,
        })),
    })
}
