//! [`Download`]: a response that is too large or too slow to build on an async thread.
//!
//! It is read from one view and encoded in short steps on blocking threads. Between steps it waits for the client,
//! and holds its view and its reservation but no thread.
//!
//! Every download begins in the small lane of the budget and buffers what fits. If that is all of it, the view is
//! released at once. Otherwise it needs a place in the large lane. If it has to queue for one, a read gives up its
//! view and its buffers first, and begins again when it is admitted.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::OptionFuture;
use quorate_kv::{
    Access, KeyValue, ListError, Operation, Part, RangeRequest, ReadLimits, ResponseOp, StreamedResponse,
    TxnRequest,
};
use quorate_marks::reached;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::gate::Gate;
use crate::gate::budget::{Budget, Lane, MemoryError, PinnedTables, Reservation};
use crate::gate::list_threads::ListThreads;
use crate::gate::permit::Rows;
use crate::gate::workers::{Work, Workers};
use crate::limits::Limits;
use crate::records::activity::{Kind, Meter, Served};
use crate::store::output::Written;
use crate::{Caller, Error, Etcd, Lifecycle};

/// Chunks that wait for the front end.
const QUEUED_CHUNKS: usize = 4;
/// A step gives its thread to other downloads after [`Limits::step_bytes`], or after this time: a sorted or filtered
/// range may scan for long and return little.
const STEP_TIME: Duration = Duration::from_millis(20);

/// The memory that every download has: for a batch of keys, the queued chunks, and the one that is being encoded.
fn min_memory(limits: &Limits) -> usize {
    limits.min_batch + (QUEUED_CHUNKS + 2) * limits.chunk_bytes
}

/// Encodes the [`Part`]s of a response in a protocol.
pub trait Encoder: Send + 'static {
    /// Whether the protocol needs lengths in advance. A response that does not fit in memory is then read twice.
    const MEASURES: bool;

    /// Sees all parts before any is encoded, if the encoder [measures](Encoder::MEASURES).
    fn measure(&mut self, part: &Part);

    /// The length of the encoded response once all parts are measured, if it is known.
    fn length(&self) -> Option<usize>;

    /// Encodes a [`Part::Begin`].
    fn begin(&mut self, operation: Operation, revision: i64, out: &mut Vec<u8>);

    /// Encodes a key of the current operation.
    fn key(&mut self, kv: KeyValue, out: &mut Vec<u8>);

    /// Encodes a [`Part::End`].
    fn end(&mut self, more: bool, count: i64, out: &mut Vec<u8>);
}

pub(super) enum Source {
    /// The member has caught up as far as the read requires, so any later state will do.
    Range(Caller, RangeRequest),
    Txn(Caller, Arc<TxnRequest>),
    LeaseKeys(Caller, i64),
    /// `None` only while it is dropped.
    Written(Option<Written>),
}

impl Drop for Source {
    /// A write's view may be the last owner of a large table, which takes too long to free on an async thread.
    fn drop(&mut self) {
        if let Source::Written(written) = self
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let written = written.take();
            quorate_env::spawn_blocking_on(move || drop(written), &runtime);
        }
    }
}

/// A response that has yet to be read.
pub struct Download {
    etcd: Etcd,
    source: Source,
    meter: Arc<Meter>,
}

/// The bytes of an encoded response. Dropping this stops the read.
#[derive(Debug)]
pub struct Chunks {
    receiver: mpsc::Receiver<Result<Bytes, Error>>,
    length: Option<usize>,
    is_of_write: bool,
    _cancel: CancelOnDrop,
}

impl Chunks {
    /// The total length, if it is known.
    pub fn length(&self) -> Option<usize> {
        self.length
    }

    /// Whether the request has changed the store, and so must not be repeated if its response is incomplete.
    pub fn is_of_write(&self) -> bool {
        self.is_of_write
    }
}

impl Stream for Chunks {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_recv(cx)
    }
}

/// The queued chunks outlive their download, and each keeps the whole buffer of a large value alive. So the last one
/// takes over the reservation.
struct LastChunk {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for LastChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug, Default)]
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Makes the response from a view. That may take long.
type Open = Box<dyn FnOnce(&AtomicBool) -> Result<StreamedResponse, ListError> + Send>;

impl Download {
    pub(super) fn new(etcd: &Etcd, source: Source, meter: Arc<Meter>) -> Box<Download> {
        let etcd = etcd.clone();
        Box::new(Download { etcd, source, meter })
    }

    /// The keys of a lease. They are recorded as a read of the `first` one.
    pub(crate) fn of_lease(etcd: &Etcd, caller: &Caller, id: i64, first: Bytes) -> Box<Download> {
        let range = RangeRequest {
            key: first,
            ..RangeRequest::default()
        };
        let meter = etcd.record_streamed(
            &etcd.begin_request(Kind::Read),
            caller,
            Served::Range(&range, None),
        );
        Download::new(etcd, Source::LeaseKeys(caller.clone(), id), meter)
    }

    /// Waits for memory, then starts to read and encode the response.
    ///
    /// # Errors
    /// If the read is refused, or its response can never fit in memory.
    pub async fn encode<E: Encoder>(self, mut encoder: E) -> Result<Chunks, Error> {
        let (budget, cancel) = (&self.etcd.gate.budget, CancelOnDrop::default());
        let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
        let mut admission = None;
        loop {
            let is_admitted = admission.is_some();
            let reading = self.begin(admission.take(), &cancel).await?;
            let mut job = Box::new(Job::new(reading, encoder, sender.clone(), self.meter.clone()));
            job.is_admitted = is_admitted;
            let mut kind = Work::FirstStep;
            let pinned = loop {
                let progress;
                (job, progress) = step(&self.etcd.gate.workers, kind, job, Job::advance).await?;
                kind = Work::NextStep;
                match progress.map_err(|error| self.source.error(budget, error))? {
                    Progress::Preparing => {}
                    Progress::MustQueue { pinned } => break pinned,
                    Progress::Sending | Progress::Done => {
                        let is_done = job.is_done();
                        let length = job.encoder.length().or(is_done.then_some(job.sent));
                        if !is_done {
                            quorate_env::spawn(send(job, self.source.refusal(), self.etcd.gate.clone()));
                        }
                        return Ok(Chunks {
                            receiver,
                            length,
                            is_of_write: matches!(self.source, Source::Written(_)),
                            _cancel: cancel,
                        });
                    }
                }
            };
            reached!("member.download.queued");
            encoder = job.encoder;
            drop(job.reading);
            admission = Some(self.queue(pinned).await?);
        }
    }

    /// Reads the whole response into memory.
    ///
    /// # Errors
    /// If the read is refused, or its response is larger than one request may hold in memory.
    pub async fn collect(self) -> Result<ResponseOp, Error> {
        let cancel = CancelOnDrop::default();
        let reading = Box::new(self.begin(None, &cancel).await?);
        let (_, response) = step(
            &self.etcd.gate.workers,
            Work::FirstStep,
            reading,
            Reading::collect,
        )
        .await?;
        let response = response.map_err(|error| self.source.error(&self.etcd.gate.budget, error))?;
        self.meter.add_response(&response);
        Ok(response)
    }

    /// Waits for a place in the large lane, and for room for a view that pins about `pinned` bytes.
    async fn queue(&self, pinned: usize) -> Result<Admission, Error> {
        let budget = &self.etcd.gate.budget;
        let admission = async {
            let view = match self.source {
                Source::Written(_) => None,
                Source::Range(..) | Source::Txn(..) | Source::LeaseKeys(..) => {
                    Some(budget.views.reserve(Lane::Large, pinned).await)
                }
            };
            let response = budget.responses.reserve(Lane::Large, self.etcd.stream_bytes());
            (response.await, view)
        };
        // Only a write keeps its view while it waits.
        let outgrown = match &self.source {
            Source::Written(Some(written)) => Some(self.etcd.gate.view_outgrown(written.response.view())),
            _ => None,
        };
        tokio::select! {
            biased;
            admitted = self.etcd.member.unless_stopping(admission) => admitted,
            Some(_) = OptionFuture::from(outgrown) => Err(budget.refuse(MemoryError::Applied).into()),
        }
    }

    async fn begin(&self, admission: Option<Admission>, cancel: &CancelOnDrop) -> Result<Reading, Error> {
        let etcd = &self.etcd;
        let (reservation, view_room) = match admission {
            Some(admission) => admission,
            None => {
                let small = etcd
                    .gate
                    .budget
                    .responses
                    .reserve(Lane::Small, min_memory(&etcd.gate.budget.limits));
                (etcd.member.unless_stopping(small).await?, None)
            }
        };
        let reservation = match &self.source {
            Source::Range(caller, _) | Source::Txn(caller, _) | Source::LeaseKeys(caller, _) => {
                reservation.owned_by(etcd.gate.budget.claim(caller.address))
            }
            Source::Written(_) => reservation,
        };
        let open: Open = match &self.source {
            Source::Range(caller, range) => {
                let range = range.clone();
                let permit = etcd.gate.admit_local(caller).await?;
                let view = permit.read(true, Rows::InMemory, move |kv, who| {
                    kv.auth()
                        .check_keys(who, Access::Read, &range.key, &range.range_end)?;
                    Ok((kv.read_view_for(&range).unwrap_or_else(|| kv.read_view()), range))
                });
                let (view, range) = view.await?;
                Box::new(move |_| Ok(StreamedResponse::range(view, &range)?))
            }
            Source::Txn(caller, txn) => {
                let txn = txn.clone();
                let permit = etcd.gate.admit_local(caller).await?;
                let view = permit.read(true, Rows::OnDisk, move |kv, who| {
                    kv.check_txn(who, &txn)?;
                    Ok((kv.read_view(), txn))
                });
                let (view, txn) = view.await?;
                Box::new(move |cancelled| StreamedResponse::txn(view, &txn, cancelled))
            }
            &Source::LeaseKeys(ref caller, id) => {
                let permit = etcd.gate.admit_local(caller).await?;
                let view = permit.read(true, Rows::OnDisk, move |kv, who| {
                    kv.lease(id)?.ok_or(quorate_kv::Error::LeaseNotFound)?;
                    kv.check_lease_keys(who, Access::Read, id)?;
                    Ok(kv.read_view())
                });
                let view = view.await?;
                Box::new(move |_| Ok(StreamedResponse::lease_keys(view, id)))
            }
            Source::Written(written) => {
                reached!("member.download.of_write");
                let response = written.as_ref().expect("it is in use").response.clone();
                Box::new(|_| Ok(response))
            }
        };
        Ok(Reading {
            open: Some(open),
            response: None,
            pins: None,
            view_room,
            parts: VecDeque::new(),
            buffered: 0,
            base: reservation
                .bytes()
                .saturating_sub(etcd.gate.budget.limits.min_batch),
            reservation,
            stream_bytes: etcd.stream_bytes(),
            cancelled: cancel.0.clone(),
            budget: etcd.gate.budget.clone(),
            threads: etcd.gate.list_threads.clone(),
        })
    }
}

/// The reservations for a response and for its view.
type Admission = (Reservation, Option<Reservation>);

type Refusal = fn(crate::MemoryLimit) -> MemoryError;

impl Source {
    fn refusal(&self) -> Refusal {
        match self {
            Source::Written(_) => MemoryError::Applied,
            Source::Range(..) | Source::Txn(..) | Source::LeaseKeys(..) => MemoryError::Response,
        }
    }

    fn error(&self, budget: &Budget, error: ListError) -> Error {
        list_error(budget, self.refusal(), error)
    }
}

fn list_error(budget: &Budget, refusal: Refusal, error: ListError) -> Error {
    match error {
        ListError::Store(error) => error.into(),
        ListError::TooLarge => budget.refuse(refusal).into(),
        other => Error::Internal(format!("etcdserver: {other}")),
    }
}

impl Etcd {
    /// The memory for a response of unbounded size. A single value may exceed a batch, and is held both decoded and
    /// encoded.
    pub(super) fn stream_bytes(&self) -> usize {
        let bytes = min_memory(&self.gate.budget.limits) + 2 * self.member.config.max_request_bytes;
        // The lane's maximum would be granted only while no small response is under way.
        bytes.min(self.gate.budget.responses.capacity() / 2)
    }
}

/// Runs one step on a blocking thread.
async fn step<S: Send + 'static, R: Send + 'static>(
    workers: &Workers,
    kind: Work,
    mut state: Box<S>,
    work: fn(&mut S) -> R,
) -> Result<(Box<S>, R), Error> {
    let step = move || {
        let result = work(&mut state);
        (state, result)
    };
    workers.run(kind, step).await
}

/// Encodes the rest of a response as the client takes it.
async fn send<E: Encoder>(mut job: Box<Job<E>>, refusal: Refusal, gate: Gate) {
    let sender = job.sender.clone();
    let error = loop {
        let outgrown = job
            .reading
            .response
            .as_ref()
            .map(|rest| gate.view_outgrown(rest.view()));
        tokio::select! {
            biased;
            Some(error) = OptionFuture::from(outgrown) => {
                drop(job);
                break error;
            }
            room = sender.reserve_many(QUEUED_CHUNKS / 2) => if room.is_err() {
                reached!("member.download.abandoned");
                return;
            },
        }
        if gate.lifecycle() == Lifecycle::Repairing {
            drop(job);
            // Not `Joining`, after which clients repeat a request: this may be the response of a transaction.
            break Error::Refused {
                code: crate::Code::Unavailable,
                message: "etcdserver: the response is incomplete because the member is repairing its store"
                    .into(),
            };
        }
        let progress;
        (job, progress) = match step(&gate.workers, Work::NextStep, job, Job::advance).await {
            Ok(stepped) => stepped,
            Err(error) => break error,
        };
        match progress {
            Ok(Progress::Done) => return,
            Ok(_) => {}
            Err(error) => {
                drop(job);
                break list_error(&gate.budget, refusal, error);
            }
        }
    };
    // This fails only if the client is gone.
    let _ = sender.send(Err(error)).await;
}

/// Reads the parts of a response within a reservation.
struct Reading {
    open: Option<Open>,
    /// `None` before it is opened, and after its last part has been read.
    response: Option<StreamedResponse>,
    pins: Option<PinnedTables>,
    /// Stands in for `pins` until the view's size is known.
    view_room: Option<Reservation>,
    /// Parts that are read and not yet encoded, and their memory.
    parts: VecDeque<Part>,
    buffered: usize,
    reservation: Reservation,
    /// The part of the reservation that is not for batches of keys.
    base: usize,
    stream_bytes: usize,
    cancelled: Arc<AtomicBool>,
    budget: Arc<Budget>,
    threads: ListThreads,
}

impl Reading {
    fn open(&mut self) -> Result<(), ListError> {
        if let Some(open) = self.open.take() {
            let response = open(&self.cancelled)?;
            self.pins = Some(self.budget.pin(response.view()));
            (self.response, self.view_room) = (Some(response), None);
        }
        Ok(())
    }

    fn held(&self) -> usize {
        self.buffered + self.response.as_ref().map_or(0, StreamedResponse::memory)
    }

    fn take_reservation(&mut self) -> Reservation {
        std::mem::replace(&mut self.reservation, self.budget.charge_response(0))
    }

    /// Returns the memory that is not in use.
    fn settle(&mut self) {
        self.reservation
            .resize(self.base + self.held().max(self.budget.limits.min_batch));
    }

    /// Takes idle memory, and returns how much the next part may use.
    fn room(&mut self) -> usize {
        self.reservation.grow_if_idle(self.budget.limits.max_batch);
        self.reservation.bytes().saturating_sub(self.base + self.held())
    }

    fn limits(&self, bytes: usize) -> ReadLimits<'_> {
        ReadLimits {
            bytes,
            sort_bytes: self.budget.responses.max(Lane::Large),
            cancelled: &self.cancelled,
            workers: Some(&self.threads),
        }
    }

    /// Buffers the next part, and returns its memory. The view is released after the last part.
    fn read(&mut self, room: usize) -> Result<usize, ListError> {
        let Some(mut response) = self.response.take() else {
            return Ok(0);
        };
        let part = response.next_part(self.limits(room.max(self.budget.limits.min_batch / 4)))?;
        let bytes = part.as_ref().map_or(0, Part::memory);
        self.buffered += bytes;
        self.parts.extend(part);
        if response.is_done() {
            self.pins = None;
        } else {
            self.response = Some(response);
        }
        self.settle();
        Ok(bytes)
    }

    /// Buffers parts for one step. Returns whether another step would buffer more.
    fn fill(&mut self) -> Result<bool, ListError> {
        let (mut bytes, began) = (0, Instant::now());
        while self.response.is_some() {
            if bytes >= self.budget.limits.step_bytes || began.elapsed() >= STEP_TIME {
                return Ok(true);
            }
            let room = self.room();
            if room < self.budget.limits.min_batch / 4
                && self
                    .response
                    .as_ref()
                    .is_some_and(StreamedResponse::has_keys_next)
            {
                self.settle();
                break;
            }
            bytes += self.read(room)?;
        }
        Ok(false)
    }

    /// Moves to the large lane, if that needs no waiting.
    fn try_admit(&mut self) -> bool {
        let more = self
            .stream_bytes
            .saturating_sub(self.budget.limits.min_batch + self.base);
        let views = &self.budget.views;
        if views.waiting() > 0 || views.is_full() || !self.reservation.try_grow(more) {
            return false;
        }
        self.base += more;
        true
    }

    fn collect(&mut self) -> Result<ResponseOp, ListError> {
        self.open()?;
        while self.response.is_some() {
            let room = self.room();
            self.read(room)?;
            if self.buffered > self.budget.responses.max(Lane::Large) {
                return Err(ListError::TooLarge);
            }
        }
        self.buffered = 0;
        Ok(ResponseOp::from_parts(&mut self.parts.drain(..)).expect("all parts are read"))
    }
}

impl Drop for Reading {
    /// Freeing many keys, or a table that only this view kept alive, takes too long for an async thread.
    fn drop(&mut self) {
        let rest = (
            self.open.take(),
            self.response.take(),
            std::mem::take(&mut self.parts),
        );
        if (rest.0.is_some() || rest.1.is_some() || !rest.2.is_empty())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let reservation = self.take_reservation();
            let pins = self.pins.take();
            quorate_env::spawn_blocking_on(move || drop((pins, rest, reservation)), &runtime);
        }
    }
}

enum Phase {
    Fill,
    /// Reads ahead of the buffered parts, only to measure them.
    Measure(StreamedResponse),
    Send,
}

enum Progress {
    Preparing,
    /// The large lane is full. The view pins this many bytes.
    MustQueue {
        pinned: usize,
    },
    Sending,
    Done,
}

struct Job<E> {
    reading: Reading,
    /// Whether it has a place in the large lane.
    is_admitted: bool,
    phase: Phase,
    encoder: E,
    /// Encoded bytes for which the channel had no room.
    unsent: Bytes,
    sender: mpsc::Sender<Result<Bytes, Error>>,
    sent: usize,
    meter: Arc<Meter>,
    /// The size of the keys and values that were encoded in this step.
    unmetered: usize,
    /// The number of keys that the current operation has returned, if it is a range.
    returned: Option<i64>,
}

impl<E: Encoder> Job<E> {
    fn new(
        reading: Reading,
        encoder: E,
        sender: mpsc::Sender<Result<Bytes, Error>>,
        meter: Arc<Meter>,
    ) -> Job<E> {
        Job {
            reading,
            is_admitted: false,
            phase: Phase::Fill,
            encoder,
            unsent: Bytes::new(),
            sender,
            sent: 0,
            meter,
            unmetered: 0,
            returned: None,
        }
    }

    fn is_done(&self) -> bool {
        self.unsent.is_empty() && self.reading.parts.is_empty() && self.reading.response.is_none()
    }

    /// Does one step's work. A small response takes only one.
    fn advance(&mut self) -> Result<Progress, ListError> {
        if matches!(self.phase, Phase::Fill)
            && let Some(progress) = self.fill()?
        {
            return Ok(progress);
        }
        if matches!(self.phase, Phase::Measure(_)) && !self.measure()? {
            return Ok(Progress::Preparing);
        }
        self.send()?;
        Ok(if self.is_done() {
            Progress::Done
        } else {
            Progress::Sending
        })
    }

    /// `None` if the next phase can begin.
    fn fill(&mut self) -> Result<Option<Progress>, ListError> {
        let reading = &mut self.reading;
        reading.open()?;
        // Buffering more only pays if it saves a second pass.
        if reading.fill()? && E::MEASURES {
            return Ok(Some(Progress::Preparing));
        }
        if reading.response.is_some() && !self.is_admitted && !reading.try_admit() {
            let tables = reading
                .response
                .iter()
                .flat_map(|rest| rest.view().pinned_memory());
            let pinned = tables.map(|(_, bytes)| bytes).sum();
            return Ok(Some(Progress::MustQueue { pinned }));
        }
        reached!("member.download.keeps_view", reading.response.is_some());
        self.phase = Phase::Send;
        if E::MEASURES {
            reading.parts.iter().for_each(|part| self.encoder.measure(part));
        }
        match &reading.response {
            Some(rest) if E::MEASURES => self.phase = Phase::Measure(rest.clone()),
            Some(rest) => rest.check_sorts(reading.limits(0))?,
            None => {}
        }
        Ok(None)
    }

    /// Returns whether all parts are measured.
    fn measure(&mut self) -> Result<bool, ListError> {
        let limits = self.reading.budget.limits;
        let (reading, mut bytes, began) = (&mut self.reading, 0, Instant::now());
        while let Phase::Measure(ahead) = &mut self.phase {
            if bytes >= limits.step_bytes || began.elapsed() >= STEP_TIME {
                return Ok(false);
            }
            // The buffered parts may fill the batch's share of the reservation. The share for encoding is unused yet.
            let room = reading
                .room()
                .saturating_sub(ahead.memory())
                .max(limits.min_batch);
            match ahead.next_part(reading.limits(room))? {
                Some(part) => {
                    bytes += part.memory();
                    self.encoder.measure(&part);
                    let held = reading.held() + ahead.memory();
                    reading
                        .reservation
                        .resize(reading.base + held.max(limits.min_batch));
                }
                None => self.phase = Phase::Send,
            }
        }
        reading.settle();
        Ok(true)
    }

    /// Fills the channel.
    fn send(&mut self) -> Result<(), ListError> {
        let limits = self.reading.budget.limits;
        let (sender, until) = (self.sender.clone(), self.sent + limits.step_bytes);
        while !self.is_done()
            && self.sent < until
            && let Ok(slot) = sender.try_reserve()
        {
            if self.unsent.is_empty() {
                self.unsent = self.encode()?;
            }
            let length = if self.unsent.len() < 2 * limits.chunk_bytes {
                self.unsent.len()
            } else {
                limits.chunk_bytes
            };
            self.sent += length;
            let mut bytes = self.unsent.split_to(length);
            if self.is_done() {
                self.reading.reservation.shrink_to(self.sent);
                let _memory = self.reading.take_reservation();
                bytes = Bytes::from_owner(LastChunk { bytes, _memory });
            }
            slot.send(Ok(bytes));
        }
        self.meter.add_bytes(std::mem::take(&mut self.unmetered));
        if !self.is_done() {
            self.reading.settle();
        }
        Ok(())
    }

    /// Encodes a chunk, and the rest of its last key.
    fn encode(&mut self) -> Result<Bytes, ListError> {
        let limits = self.reading.budget.limits;
        let reading = &mut self.reading;
        let mut out = Vec::with_capacity(reading.buffered.min(limits.chunk_bytes + limits.chunk_bytes / 8));
        while out.len() < limits.chunk_bytes {
            match reading.parts.front_mut() {
                Some(Part::Keys(kvs)) if !kvs.is_empty() => {
                    let kv = kvs.pop_front().expect("not empty");
                    reading.buffered -= kv.memory();
                    self.unmetered += kv.key.len() + kv.value.len();
                    self.returned = self.returned.map(|keys| keys + 1);
                    self.encoder.key(kv, &mut out);
                    continue;
                }
                Some(Part::Keys(_)) => {}
                Some(&mut Part::Begin { operation, revision }) => {
                    self.returned = (operation == Operation::Range).then_some(0);
                    self.encoder.begin(operation, revision, &mut out)
                }
                Some(&mut Part::End { more, count }) => {
                    if let Some(returned) = self.returned.take() {
                        self.meter.add_scanned(count - returned);
                    }
                    self.encoder.end(more, count, &mut out)
                }
                None if reading.response.is_none() => break,
                None => {
                    let room = reading.room();
                    reading.read(room)?;
                    continue;
                }
            }
            reading.parts.pop_front();
        }
        Ok(out.into())
    }
}
