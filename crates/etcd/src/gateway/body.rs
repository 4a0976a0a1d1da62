//! Request bodies of the JSON gateway. A body is collected, or cut into messages as they arrive.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use prost::{Message, Name};
use quorate_proto::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::errors;

/// A body that is too long is read and discarded up to this many times the limit. Its sender reads the
/// response only after it has sent the last byte, and gets it that way.
const DISCARD_FACTOR: usize = 16;

/// How long a response may wait for a body that nobody needs.
const DISCARD_TIME: Duration = Duration::from_secs(5);

/// Returns the whole body if it is no longer than `limit`.
pub(super) async fn collect(mut body: Body, limit: usize) -> Result<Bytes, Status> {
    let mut text = BytesMut::new();
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| match error.into_inner().downcast::<Status>() {
            Ok(status) => *status,
            Err(error) => Status::cancelled(format!("cannot read the request: {error}")),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > limit * DISCARD_FACTOR {
            break;
        }
        if length > limit {
            text = BytesMut::new();
        } else {
            text.extend_from_slice(&data);
        }
    }
    if length > limit {
        Err(errors::message_too_long(limit))
    } else {
        Ok(text.freeze())
    }
}

/// Reads the body of a request that needs none, up to this many bytes and for [`DISCARD_TIME`]. A socket that
/// is closed with unread bytes in it takes the response from the client.
pub(super) async fn discard(mut body: Body, limit: usize) {
    let reading = async {
        let mut length = 0;
        while length <= limit
            && let Some(Ok(frame)) = body.frame().await
        {
            length += frame.data_ref().map_or(0, Bytes::len);
        }
    };
    // After a timeout, the response is sent all the same.
    let _ = tokio::time::timeout(DISCARD_TIME, reading).await;
}

/// Returns the messages in the body, each as soon as its JSON value is complete.
pub(super) fn messages<M>(mut body: Body, limit: usize) -> ReceiverStream<Result<M, Status>>
where
    M: Message + Name + Default + 'static,
{
    let (out, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let all = async {
            let (mut text, mut scan) = (BytesMut::new(), Scan::default());
            loop {
                while let Some(message) = cut_message(&mut text, &mut scan).transpose() {
                    let failed = message.is_err();
                    if out.send(message).await.is_err() || failed {
                        return;
                    }
                }
                if text.len() > limit {
                    let _ = out.send(Err(errors::message_too_long(limit))).await;
                    return;
                }
                match body.frame().await {
                    Some(Ok(frame)) => text.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                    Some(Err(error)) => {
                        if let Ok(status) = error.into_inner().downcast::<Status>()
                            && status.code() == tonic::Code::ResourceExhausted
                        {
                            let _ = out.send(Err(*status)).await;
                        }
                        return;
                    }
                    None => return,
                }
            }
        };
        tokio::select! {
            () = all => {}
            () = out.closed() => {}
        }
    });
    ReceiverStream::new(messages)
}

fn cut_message<M: Message + Name + Default>(
    text: &mut BytesMut,
    scan: &mut Scan,
) -> Result<Option<M>, Status> {
    if !scan.should_parse(text) {
        return Ok(None);
    }
    let invalid = |e: json::DecodeError| Status::invalid_argument(e.to_string());
    let Some(end) = json::first_value(text).map_err(invalid)? else {
        return Ok(None);
    };
    let value = text.split_to(end);
    *scan = Scan::default();
    json::decode(&value).map(Some).map_err(invalid)
}

/// How far a message's text has been scanned. If every piece that arrives caused a parse from the beginning,
/// a few bytes would cost as much time as the whole text.
#[derive(Debug, Default)]
struct Scan {
    /// How many bytes were scanned.
    seen: usize,
    /// The text's length when it was last parsed.
    parsed: usize,
    /// The number of open objects and lists.
    depth: usize,
    in_string: bool,
    /// The last byte was a backslash in a string.
    escaped: bool,
}

impl Scan {
    /// Whether to parse the text now. That is so when a value may have ended. It is also so when the text is
    /// twice as long as at the last time, to find errors.
    fn should_parse(&mut self, text: &[u8]) -> bool {
        let mut ends = false;
        for byte in &text[self.seen..] {
            self.seen += 1;
            ends = self.ends_with(*byte);
            if ends {
                break;
            }
        }
        let parse = ends || text.len() > 2 * self.parsed;
        if parse {
            self.parsed = text.len();
        }
        parse
    }

    /// Scans a byte. Returns whether a value may end with it.
    fn ends_with(&mut self, byte: u8) -> bool {
        if self.in_string {
            self.in_string = self.escaped || byte != b'"';
            self.escaped = !self.escaped && byte == b'\\';
            return !self.in_string && self.depth == 0;
        }
        match byte {
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    /// Cuts a text that arrives in pieces of this length. Returns the messages, the number of bytes that had
    /// arrived by each, and how many bytes were parsed.
    fn cut(text: &[u8], piece: usize) -> (Vec<(pb::WatchRequest, usize)>, usize) {
        let (mut buffer, mut scan) = (BytesMut::new(), Scan::default());
        let (mut messages, mut parsed, mut arrived) = (Vec::new(), 0, 0);
        for piece in text.chunks(piece) {
            buffer.extend_from_slice(piece);
            arrived += piece.len();
            loop {
                let before = (scan.parsed, buffer.len());
                let message = cut_message(&mut buffer, &mut scan).expect("valid");
                if message.is_some() || scan.parsed != before.0 {
                    parsed += before.1;
                }
                match message {
                    Some(message) => messages.push((message, arrived)),
                    None => break,
                }
            }
        }
        (messages, parsed)
    }

    #[test]
    fn messages_are_cut_correctly_however_they_are_split() {
        let first = br#" {"create_request": {"key": "Zm9v", "filters": []}}"#;
        let second = br#"{"cancel_request":{"watch_id":"7"},"x\"}{":"a\\"}"#;
        let third = b" {\n}";
        let text = [&first[..], second, third].concat();
        let ends = [first.len(), first.len() + second.len(), text.len()];
        let (expected, _) = cut(&text, text.len());
        assert_eq!(expected.len(), 3);
        for piece in 1..text.len() {
            let (messages, _) = cut(&text, piece);
            for (n, (message, arrived)) in messages.iter().enumerate() {
                assert_eq!(*message, expected[n].0);
                let due = ends[n].div_ceil(piece) * piece;
                assert_eq!(*arrived, due.min(text.len()), "as soon as it is there");
            }
            assert_eq!(messages.len(), 3, "in pieces of {piece}");
        }
    }

    #[test]
    fn a_long_message_in_small_pieces_is_parsed_only_a_few_times() {
        let key = "A".repeat(100_000);
        let text = format!(r#"{{"create_request": {{"key": "{key}"}}}}"#);
        let (messages, parsed) = cut(text.as_bytes(), 3);
        assert_eq!(messages.len(), 1);
        assert!(parsed < 4 * text.len(), "{parsed} bytes parsed");
    }

    #[test]
    fn malformed_messages_are_refused() {
        for text in [&b"{]"[..], b"}", b"nonsense", b"\"a\"", b"[]", b"{\"a\" \"b\""] {
            let (mut buffer, mut scan) = (BytesMut::from(text), Scan::default());
            let cut = cut_message::<pb::WatchRequest>(&mut buffer, &mut scan);
            assert!(cut.is_err(), "{}", text.escape_ascii());
        }
    }
}
