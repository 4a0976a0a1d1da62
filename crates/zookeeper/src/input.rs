//! [`Input`]: reads a connection's frames within the memory budget.
//!
//! A few kilobytes of unanswered requests are free. More are read only with a reservation. A connection waits for
//! one only if it has no other request to finish, and so holds nothing that others could wait for.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use quorate_member::ZooKeeper;
use quorate_member::budget::{Holds, Link, MemoryError, Reservation, Transfer, UNACCOUNTED_BYTES};
use quorate_zookeeper_proto::MAX_FRAME_BYTES;
use tokio::io::ReadBuf;

use crate::ByteStream;

/// The most bytes in one read.
const CHUNK_BYTES: usize = 32 << 10;

/// With this many bytes of unanswered requests, a connection is not read.
const MAX_QUEUED_BYTES: usize = 512 << 10;

/// A request takes up to this many times its size: decoded, as a command, as a log entry, and as its results.
/// The largest request by default must fit in the budget of the smallest memory limit.
const COPIES: usize = 6;

/// Why no more frames are read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    #[error("the client disconnected: {0}")]
    Disconnected(#[from] io::Error),
    #[error("the client announced a request of {0} bytes; the limit is {1}; see --max-request-bytes")]
    Length(i32, usize),
    #[error(transparent)]
    Memory(#[from] MemoryError),
}

pub(crate) struct Input {
    handle: Arc<ZooKeeper>,
    link: Arc<Link>,
    /// Bytes that are not part of a complete frame, once [`Input::next_frame`] has taken those.
    buffer: BytesMut,
    memory: Option<Reservation>,
    admission: Option<BoxFuture<'static, Result<Reservation, MemoryError>>>,
    /// Set while reserved memory waits for the rest of a frame.
    transfer: Option<Transfer>,
}

impl Input {
    /// `first` has been read already.
    pub fn new(handle: Arc<ZooKeeper>, link: Arc<Link>, first: &[u8]) -> Input {
        Input {
            handle,
            link,
            buffer: first.into(),
            memory: None,
            admission: None,
            transfer: None,
        }
    }

    /// The size of the first frame with its length, if that has arrived.
    fn frame_bytes(&self) -> Result<Option<usize>, InputError> {
        let Some(length) = self.buffer.first_chunk().map(|bytes| i32::from_be_bytes(*bytes)) else {
            return Ok(None);
        };
        let max = self.handle.raised_request_limit().unwrap_or(MAX_FRAME_BYTES);
        match usize::try_from(length) {
            Ok(length) if length <= max => Ok(Some(4 + length)),
            _ => Err(InputError::Length(length, max)),
        }
    }

    /// Takes a complete frame from the buffer.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, InputError> {
        let Some(bytes) = self.frame_bytes()?.filter(|bytes| *bytes <= self.buffer.len()) else {
            return Ok(None);
        };
        self.transfer = None;
        let mut frame = self.buffer.split_to(bytes).freeze();
        frame.advance(4);
        if self.memory.is_some() && self.buffer.len() < bytes {
            // The rest would keep a large allocation after its reservation is gone.
            self.buffer = self.buffer[..].into();
        }
        Ok(Some(frame))
    }

    /// Reads once. The buffer must hold no complete frame, and `queued` is the size of the unanswered requests.
    /// If those take all the memory that is available, this is pending without a wake-up: call it again when
    /// some are answered.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut dyn ByteStream,
        queued: usize,
    ) -> Poll<Result<(), InputError>> {
        let (held, frame) = (queued + self.buffer.len(), self.frame_bytes()?);
        let needed = queued + frame.unwrap_or(4);
        match &mut self.memory {
            Some(memory) if needed > UNACCOUNTED_BYTES => memory.shrink_to(needed * COPIES),
            _ => self.memory = None,
        }
        if queued >= MAX_QUEUED_BYTES {
            self.transfer = None;
            return Poll::Pending;
        }
        if needed > UNACCOUNTED_BYTES {
            ready!(self.poll_reserve(cx, needed, queued == 0))?;
        }
        let allowed = self
            .memory
            .as_ref()
            .map_or(UNACCOUNTED_BYTES, |memory| memory.bytes() / COPIES);
        let mut chunk = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut chunk = ReadBuf::uninit(&mut chunk[..CHUNK_BYTES.min(allowed - held)]);
        if Pin::new(stream).poll_read(cx, &mut chunk)?.is_pending() {
            if self.memory.is_some() && !self.buffer.is_empty() {
                self.transfer
                    .get_or_insert_with(|| self.link.begin(Holds::Request));
            }
            return Poll::Pending;
        }
        if chunk.filled().is_empty() {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()));
        }
        self.buffer
            .reserve(frame.unwrap_or(0).saturating_sub(self.buffer.len()));
        self.buffer.extend_from_slice(chunk.filled());
        Poll::Ready(Ok(()))
    }

    /// Reserves memory for `needed` bytes, and for one more chunk if that is free.
    fn poll_reserve(
        &mut self,
        cx: &mut Context<'_>,
        needed: usize,
        may_wait: bool,
    ) -> Poll<Result<(), MemoryError>> {
        if self.admission.is_none() {
            let budget = self.handle.budget();
            if [needed + CHUNK_BYTES, needed]
                .iter()
                .any(|bytes| budget.try_admit(&mut self.memory, bytes * COPIES))
            {
                self.memory = self.memory.take().map(|memory| self.link.attribute(memory));
                return Poll::Ready(Ok(()));
            }
            self.transfer = None;
            if !may_wait {
                return Poll::Pending;
            }
            self.memory = None;
        }
        let admission = self.admission.get_or_insert_with(|| {
            let (handle, link, buffered) = (self.handle.clone(), self.link.clone(), self.buffer.len());
            Box::pin(async move { handle.budget().admit(&link, buffered, needed * COPIES).await })
        });
        let admitted = ready!(admission.as_mut().poll(cx));
        self.admission = None;
        self.memory = Some(admitted?);
        Poll::Ready(Ok(()))
    }
}
