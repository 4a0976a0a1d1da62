//! A long list as one message in pieces. The client gets the first ones while the thread that has read the
//! list encodes the rest, and what was sent is freed piece by piece.
//!
//! Protobuf allows that: encoded messages in a row are one message, which has all items of their repeated
//! fields.

use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_proto::etcdserverpb::RangeResponse;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::unary::{self, Framed};

/// A piece has about this many bytes.
const PIECE: usize = 256 << 10;
/// An estimate of the bytes that a key's numbers and lengths take.
const NUMBERS: usize = 32;

/// A framed message whose pieces still come.
pub(super) struct Pieces {
    /// Bytes of the pieces that are to come.
    pub(super) left: usize,
    pieces: mpsc::UnboundedReceiver<Bytes>,
}

impl Pieces {
    /// The next piece; `None` after the last one.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(match ready!(self.pieces.poll_recv(context)) {
            Some(piece) => {
                self.left -= piece.len();
                Ok(piece)
            }
            None => Err(Status::internal("the response ended unexpectedly")),
        }))
    }
}

/// Encodes a response. `framed` gets it as soon as its length is known.
pub(super) fn send(mut response: RangeResponse, framed: oneshot::Sender<Result<Framed, Status>>) {
    let length = response.encoded_len();
    let prefix = match unary::prefix(length) {
        Ok(prefix) if length > PIECE => prefix,
        _ => {
            // Nobody waits for the answer if the client is gone.
            let _ = framed.send(unary::framed(&response).map(Framed::Whole));
            return;
        }
    };
    // This channel never holds more than the message. If it were bounded, a slow client would keep this
    // thread.
    let (sender, pieces) = mpsc::unbounded_channel();
    let left = prefix.len() + length;
    if framed.send(Ok(Framed::Pieces(Pieces { left, pieces }))).is_err() {
        return;
    }
    let kvs = std::mem::take(&mut response.kvs);
    let mut part = RangeResponse {
        header: response.header.take(),
        ..RangeResponse::default()
    };
    let (mut bytes, mut size) = (BytesMut::from(&prefix[..]), 0);
    for kv in kvs {
        size += kv.key.len() + kv.value.len() + NUMBERS;
        part.kvs.push(kv);
        if size >= PIECE {
            if sender.send(encoded(&part, bytes)).is_err() {
                return;
            }
            part.header = None;
            part.kvs.clear();
            (bytes, size) = (BytesMut::new(), 0);
        }
    }
    response.header = part.header;
    response.kvs = part.kvs;
    let _ = sender.send(encoded(&response, bytes));
}

fn encoded(part: &RangeResponse, mut bytes: BytesMut) -> Bytes {
    bytes.reserve(part.encoded_len());
    part.encode(&mut bytes).expect("there is room");
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use quorate_proto::etcdserverpb::ResponseHeader;
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    fn list(keys: usize, value: usize) -> RangeResponse {
        let kv = |n: usize| KeyValue {
            key: format!("{n:06}").into(),
            value: vec![n as u8; value].into(),
            version: n as i64,
            ..KeyValue::default()
        };
        RangeResponse {
            header: Some(ResponseHeader {
                revision: 7,
                ..ResponseHeader::default()
            }),
            kvs: (0..keys).map(kv).collect(),
            more: true,
            count: 1 << 40,
        }
    }

    #[tokio::test]
    async fn the_pieces_are_the_message() {
        for (keys, value) in [
            (0, 0),
            (3, 100),
            (1, PIECE),
            (4, PIECE),
            (5_000, 200),
            (300_000, 0),
        ] {
            let response = list(keys, value);
            let whole = unary::framed(&response).expect("short enough");
            let (framed, received) = oneshot::channel();
            send(response, framed);
            let mut pieces = match received.await.expect("an answer").expect("short enough") {
                Framed::Whole(bytes) => {
                    assert!(bytes == whole && whole.len() <= PIECE + 5);
                    continue;
                }
                Framed::Pieces(pieces) => pieces,
            };
            assert_eq!(pieces.left, whole.len());
            let (mut all, mut count) = (BytesMut::new(), 0);
            while let Some(piece) = poll_fn(|context| pieces.poll_next(context)).await {
                all.extend_from_slice(&piece.expect("all pieces come"));
                count += 1;
            }
            assert!(all == whole, "{keys} keys with {value} bytes");
            assert!(count > whole.len() / PIECE / 3, "{count} pieces");
        }
    }

    #[tokio::test]
    async fn a_message_that_breaks_off_is_an_error() {
        let (sender, pieces) = mpsc::unbounded_channel();
        let mut pieces = Pieces { left: 3, pieces };
        sender.send(Bytes::from_static(b"ab")).expect("open");
        drop(sender);
        let next = async |pieces: &mut Pieces| poll_fn(|context| pieces.poll_next(context)).await;
        assert_eq!(next(&mut pieces).await.expect("a piece").expect("whole"), "ab");
        assert!(next(&mut pieces).await.expect("an error").is_err());
    }
}
