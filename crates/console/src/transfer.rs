//! Accounts for the bytes of a call on their way from and to its client. Both directions are cut into pieces with
//! a [`Transfer`] each, by which the server notices a connection that holds memory without making progress.

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, HttpBody as _};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use quorate_replica::budget::{Budget, Link, Reservation, Transfer, UNACCOUNTED_BYTES};

use crate::{Console, Error};

/// The most bytes in one transfer.
const PIECE: usize = 128 << 10;
/// A request is in memory up to this many times: as JSON, decoded, as a command and as a log entry.
const COPIES: usize = 4;

/// The body of a request, with its memory if it is large.
pub(crate) struct Received {
    pub bytes: Bytes,
    pub memory: Option<Reservation>,
}

impl Console {
    /// Reads a request's body within the memory budget. `announced` finds the length of a body that has no
    /// `Content-Length` in its first bytes.
    pub(crate) async fn receive(
        &self,
        link: &Arc<Link>,
        mut body: Body,
        announced: fn(&[u8]) -> Option<usize>,
    ) -> Result<Received, Error> {
        // Base64 turns three bytes into four.
        let limit = self.replica.max_request_bytes() / 3 * 4 + UNACCOUNTED_BYTES;
        let (budget, declared) = (self.replica.budget(), body.size_hint().upper());
        let (mut received, mut memory) = (BytesMut::new(), None);
        let (mut _transfer, mut piece_end) = (Some(link.begin()), PIECE);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Error::Invalid(format!("cannot read the request: {error}")))?;
            received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            let length = declared.map(|length| length as usize).or(announced(&received));
            let length = length.unwrap_or(limit.min(budget.max_request() / COPIES));
            if length > limit || received.len() > length {
                return Err(quorate_replica::Error::NotExecuted(quorate::Reason::TooLarge).into());
            }
            if received.len() > UNACCOUNTED_BYTES && memory.is_none() {
                // Waiting for memory is not the client's stall.
                _transfer = None;
                let buffered = length.min(received.len() + budget.receive_window());
                let admitted = budget.admit(link, buffered, COPIES * length).await;
                memory = Some(admitted.map_err(quorate_replica::Error::from)?);
                piece_end = 0;
            }
            if received.len() >= piece_end {
                (_transfer, piece_end) = (Some(link.begin()), received.len() + PIECE);
            }
        }
        let bytes = received.freeze();
        Ok(Received { bytes, memory })
    }
}

/// The JSON of a response.
pub struct Payload {
    json: Bytes,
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
    fn from(json: Bytes) -> Payload {
        Payload { json, sending: None }
    }
}

impl Payload {
    /// Charges a response to the budget. From now on, its client must keep reading.
    pub(crate) fn charged(json: Vec<u8>, budget: &Budget, link: &Arc<Link>) -> Payload {
        let sending = Sending {
            link: link.clone(),
            transfer: Mutex::new(link.begin()),
            _memory: budget.charge_response(json.capacity()),
        };
        Payload {
            json: json.into(),
            sending: Some(Arc::new(sending)),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.json.len()
    }

    /// The bytes, in pieces. Taking a piece counts as the client's progress.
    pub(crate) fn into_pieces(mut self) -> impl Iterator<Item = Bytes> + Send {
        std::iter::from_fn(move || {
            if self.json.is_empty() {
                return None;
            }
            if let Some(sending) = &self.sending {
                *sending.transfer.lock().unwrap_or_else(PoisonError::into_inner) = sending.link.begin();
            }
            Some(Bytes::from_owner(Piece {
                bytes: self.json.split_to(PIECE.min(self.json.len())),
                _sending: self.sending.clone(),
            }))
        })
    }
}
