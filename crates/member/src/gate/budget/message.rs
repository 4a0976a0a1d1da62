//! Accounts for a request or response that is in memory as a whole, on its way from or to its client. Both are cut
//! into pieces with a [`Transfer`] each, by which the server notices a connection that holds memory without making
//! progress.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};

use super::{Budget, Holds, Link, MemoryError, Reservation, Transfer, UNACCOUNTED_BYTES};

/// The most bytes in one transfer.
const PIECE: usize = 128 << 10;

/// A request that is being received.
pub struct Upload<'a> {
    budget: &'a Budget,
    link: &'a Arc<Link>,
    received: BytesMut,
    memory: Option<Reservation>,
    transfer: Option<Transfer>,
    piece_end: usize,
}

/// The body of a request, with its memory if it is large.
pub struct Received {
    /// The body.
    pub bytes: Bytes,
    /// Keep this until the request is answered.
    pub memory: Option<Reservation>,
}

impl<'a> Upload<'a> {
    /// A request is in memory up to this many times: as received, decoded, as a command and as a log entry.
    pub const COPIES: usize = 4;

    /// Begins to receive a request on `link`.
    pub fn begin(budget: &'a Budget, link: &'a Arc<Link>) -> Upload<'a> {
        Upload {
            budget,
            link,
            received: BytesMut::new(),
            memory: None,
            transfer: Some(link.begin(Holds::Request)),
            piece_end: PIECE,
        }
    }

    /// Adds bytes, and returns all that have arrived. Call [`admit`](Upload::admit) before reading more.
    pub fn push(&mut self, bytes: &[u8]) -> &[u8] {
        self.received.extend_from_slice(bytes);
        &self.received
    }

    /// Reserves memory for a request of `length` bytes, once it is more than a small one.
    ///
    /// # Errors
    /// If the request can never fit, or too many are waiting.
    pub async fn admit(&mut self, length: usize) -> Result<(), MemoryError> {
        let received = self.received.len();
        if received > UNACCOUNTED_BYTES && self.memory.is_none() {
            // Waiting for memory is not the client's stall.
            self.transfer = None;
            let buffered = length.min(received + self.budget.receive_window());
            self.memory = Some(
                self.budget
                    .admit(self.link, buffered, Upload::COPIES * length)
                    .await?,
            );
            self.piece_end = 0;
        }
        if received >= self.piece_end {
            (self.transfer, self.piece_end) = (Some(self.link.begin(Holds::Request)), received + PIECE);
        }
        Ok(())
    }

    /// The request is complete.
    pub fn finish(self) -> Received {
        Received {
            bytes: self.received.freeze(),
            memory: self.memory,
        }
    }
}

/// The body of a response.
pub struct Payload {
    bytes: Bytes,
    sending: Option<Arc<Sending>>,
}

/// Held until the transport has written the last piece.
struct Sending {
    link: Arc<Link>,
    transfer: Mutex<Transfer>,
    _memory: Reservation,
}

struct Piece {
    bytes: Bytes,
    _sending: Option<Arc<Sending>>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response outside a server, where nothing is accounted.
impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Payload {
        Payload { bytes, sending: None }
    }
}

impl Payload {
    /// Charges a response to the budget. From now on, its client must keep reading.
    pub fn charged(bytes: Vec<u8>, budget: &Budget, link: &Arc<Link>) -> Payload {
        let sending = Sending {
            link: link.clone(),
            transfer: Mutex::new(link.begin(Holds::Response)),
            _memory: link.attribute(budget.charge_response(bytes.capacity())),
        };
        Payload {
            bytes: bytes.into(),
            sending: Some(Arc::new(sending)),
        }
    }

    /// Its size in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes, in pieces. Taking a piece counts as the client's progress.
    pub fn into_pieces(mut self) -> impl Iterator<Item = Bytes> + Send {
        std::iter::from_fn(move || {
            if self.bytes.is_empty() {
                return None;
            }
            if let Some(sending) = &self.sending {
                *sending.transfer.lock().unwrap_or_else(PoisonError::into_inner) =
                    sending.link.begin(Holds::Response);
            }
            Some(Bytes::from_owner(Piece {
                bytes: self.bytes.split_to(PIECE.min(self.bytes.len())),
                _sending: self.sending.clone(),
            }))
        })
    }
}
