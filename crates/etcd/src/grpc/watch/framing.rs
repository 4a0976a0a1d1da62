//! [`FramedResponse`]: a response to one watcher, as the API's message and as that message's bytes on a gRPC
//! stream. The bytes are the response's own head, then the encoded events. All watchers that get the same
//! events share their encoding. Watchers whose head is the same, too, share the whole frame.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_kv::watch::{Format, WatchResponse};
use quorate_kv::{AuthError, Event, convert};
use quorate_member::WatchSink;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use crate::grpc::{Shared, header_at};

/// The number of the field of [`pb::WatchResponse`] that holds the events. No field has a greater number, so
/// the events come last.
const EVENTS: u32 = 11;

/// Events of fewer bytes are copied after the head. Longer ones are not copied, but sent as a piece of their
/// own.
const COPY_BELOW: usize = 8 << 10;

/// More bytes of events are encoded on a blocking thread.
const MAX_INLINE_EVENTS: usize = 2 << 20;

/// How many frames are kept for the next streams. In one turn of the hub a stream gets about one response for
/// each batch applied since its last turn. All streams get much the same responses.
const CACHED_FRAMES: usize = 8;

pub(crate) static FORMAT: Format = Format(|event, range, out| {
    let event = convert::event(event, true);
    let length = prost::encoding::message::encoded_len(EVENTS, &event);
    let range = range.start..range.end.min(length);
    if range.len() == length {
        prost::encoding::message::encode(EVENTS, &event, out);
    } else if !range.is_empty() {
        let mut whole = Vec::with_capacity(length);
        prost::encoding::message::encode(EVENTS, &event, &mut whole);
        out.extend_from_slice(&whole[range]);
    }
    length
});

/// One response to one watcher, or a slice of one.
#[derive(Clone, Debug)]
pub(crate) struct FramedResponse {
    header: pb::ResponseHeader,
    response: WatchResponse,
    /// The encoded message with its gRPC prefix, if it is small enough to be shared.
    frame: Option<Bytes>,
}

/// The last small frames. Watchers that get the same message share them: most clients have one watcher a
/// stream, under the same id as all others.
#[derive(Debug, Default)]
pub(crate) struct FrameCache(VecDeque<(FramedResponse, Bytes)>);

impl FrameCache {
    /// Gives a response its frame, if the frame is small enough to be kept.
    pub fn add_frame(&mut self, framed: &mut FramedResponse) {
        if let Some((_, frame)) = self.0.iter().find(|(kept, _)| kept.is_same(framed)) {
            framed.frame = Some(frame.clone());
            return;
        }
        let length = || framed.events().map(|part| part.len()).sum::<usize>();
        if framed.response.events.is_empty() || framed.is_large() || length() >= COPY_BELOW {
            return;
        }
        let mut made = Output::default();
        // Only too large a message fails, and this one is small.
        if framed.write_frame(&mut made).is_err() {
            return;
        }
        let frame = made.last.freeze();
        self.0.truncate(CACHED_FRAMES - 1);
        self.0.push_front((framed.clone(), frame.clone()));
        framed.frame = Some(frame);
    }
}

/// Frames the responses of one stream.
pub(super) struct FrameSink(pub Arc<Shared>, pub &'static Format);

impl WatchSink for FrameSink {
    type Message = FramedResponse;

    fn message(&mut self, response: WatchResponse) -> FramedResponse {
        // etcd sends revision 0 to a watcher that is cancelled because its revision is compacted.
        let compacted = response.canceled && response.compact_revision > 0;
        let mut framed = FramedResponse {
            header: header_at(&self.0.handles, if compacted { 0 } else { response.revision }),
            response,
            frame: None,
        };
        let mut frames = self.0.frames.lock().unwrap_or_else(PoisonError::into_inner);
        frames.add_frame(&mut framed);
        framed
    }

    fn format(&self) -> Option<&'static Format> {
        Some(self.1)
    }

    /// etcd's texts.
    fn cancel_reason(&self, error: AuthError) -> &'static str {
        match error {
            AuthError::InvalidToken => {
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
            }
            AuthError::OldRevision => {
                "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
            }
            AuthError::UserEmpty => "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
            _ => "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
        }
    }
}

impl FramedResponse {
    /// Whether this is certainly the same message.
    fn is_same(&self, other: &FramedResponse) -> bool {
        let (own, response) = (&self.response, &other.response);
        own.events.is_same(&response.events)
            && own.prev_kv == response.prev_kv
            && own.watch_id == response.watch_id
            && own.fragment == response.fragment
            && self.header == other.header
    }

    /// Whether encoding the events takes too long for an async thread.
    pub fn is_large(&self) -> bool {
        self.response.events.bytes() > MAX_INLINE_EVENTS
    }

    /// Encodes the events now, so that writing the frame only shares them.
    pub fn encoded(self) -> FramedResponse {
        self.events().for_each(drop);
        self
    }

    /// The shared frame, if there is one.
    pub fn frame(&self) -> Option<&Bytes> {
        self.frame.as_ref()
    }

    /// The message.
    #[cfg(test)]
    pub fn into_message(self) -> pb::WatchResponse {
        let WatchResponse { events, prev_kv, .. } = &self.response;
        pb::WatchResponse {
            events: events
                .iter()
                .map(|event| convert::event(event, *prev_kv))
                .collect(),
            ..self.head()
        }
    }

    pub fn response(&self) -> &WatchResponse {
        &self.response
    }

    /// The message without its events.
    pub fn head(&self) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(self.header),
            watch_id: self.response.watch_id,
            created: self.response.created,
            canceled: self.response.canceled,
            compact_revision: self.response.compact_revision,
            cancel_reason: self.response.cancel_reason.to_owned(),
            fragment: self.response.fragment,
            events: Vec::new(),
        }
    }

    /// The events as encoded in the message.
    fn events(&self) -> impl Iterator<Item = Bytes> {
        let WatchResponse { events, prev_kv, .. } = &self.response;
        events.encoded(|events| encoded_events(events, *prev_kv))
    }

    /// Writes the message with its gRPC prefix to `out`.
    ///
    /// # Errors
    /// If the message is too large for gRPC.
    pub fn write_frame(&self, out: &mut Output) -> Result<(), Status> {
        if let Some(frame) = &self.frame {
            out.put(frame.clone());
            return Ok(());
        }
        if let Some(slice) = self.response.events.slice() {
            if slice.offset == 0 {
                self.write_head(slice.total, out)?;
            }
            out.put(slice.bytes.clone());
        } else {
            self.write_head(self.events().map(|part| part.len()).sum(), out)?;
            self.events().for_each(|part| out.put(part));
        }
        Ok(())
    }

    fn write_head(&self, events_length: usize, out: &mut Output) -> Result<(), Status> {
        let head = self.head();
        let length = head.encoded_len() + events_length;
        let length = u32::try_from(length)
            .map_err(|_| Status::resource_exhausted(format!("grpc: message too large ({length} bytes)")))?;
        // Not compressed.
        out.last.put_u8(0);
        out.last.put_u32(length);
        head.encode_raw(&mut out.last);
        Ok(())
    }
}

/// Bytes on their way to a client. Small pieces are copied behind each other. Large ones stay where they are
/// and are shared by all streams that send them.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// What comes before `last`.
    done: VecDeque<Bytes>,
    last: BytesMut,
}

impl Output {
    /// Adds a piece.
    pub fn put(&mut self, piece: Bytes) {
        if piece.len() < COPY_BELOW {
            return self.last.extend_from_slice(&piece);
        }
        if !self.last.is_empty() {
            self.done.push_back(self.last.split().freeze());
        }
        self.done.push_back(piece);
    }

    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.done.iter().map(Bytes::len).sum::<usize>() + self.last.len()
    }

    /// Takes the next piece.
    pub fn take(&mut self) -> Option<Bytes> {
        let next = self.done.pop_front();
        next.or_else(|| (!self.last.is_empty()).then(|| self.last.split().freeze()))
    }
}

fn encoded_events(events: &[Arc<Event>], prev_kv: bool) -> Bytes {
    let mut out = BytesMut::new();
    for event in events {
        prost::encoding::message::encode(EVENTS, &convert::event(event, prev_kv), &mut out);
    }
    out.freeze()
}

/// A response with one event, for tests.
#[cfg(test)]
pub(crate) fn response_with_value(watch_id: i64, length: usize) -> FramedResponse {
    let event = quorate_kv::Event {
        kind: quorate_kv::EventKind::Put,
        sub: 0,
        kv: quorate_kv::KeyValue {
            value: Bytes::from(vec![b'v'; length]),
            ..Default::default()
        },
        prev_kv: None,
    };
    let response = WatchResponse {
        watch_id,
        events: quorate_kv::watch::Events::new(vec![Arc::new(event)]),
        ..WatchResponse::default()
    };
    FramedResponse {
        header: pb::ResponseHeader::default(),
        response,
        frame: None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_kv::watch::Events;
    use quorate_kv::{EventKind, KeyValue};

    use super::*;

    fn version(key: &'static str, revision: i64, value: usize) -> KeyValue {
        KeyValue {
            key: Bytes::from_static(key.as_bytes()),
            create_revision: 2,
            mod_revision: revision,
            version: revision - 1,
            value: Bytes::from(vec![b'v'; value]),
            lease: revision % 2,
        }
    }

    fn put(revision: i64, value: usize) -> Arc<Event> {
        Arc::new(Event {
            kind: EventKind::Put,
            sub: 0,
            kv: version("key", revision, value),
            prev_kv: (revision > 2).then(|| version("key", revision - 1, value / 2)),
        })
    }

    fn deletion(revision: i64) -> Arc<Event> {
        let kv = KeyValue {
            key: Bytes::from_static(b"gone"),
            mod_revision: revision,
            ..KeyValue::default()
        };
        Arc::new(Event {
            kind: EventKind::Delete,
            sub: 1,
            kv,
            prev_kv: Some(version("gone", revision - 1, 3)),
        })
    }

    fn check(response: WatchResponse) {
        let header = pb::ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 7,
            revision: response.revision,
            raft_term: 3,
        };
        let mut framed = FramedResponse {
            header,
            response,
            frame: None,
        };
        let mut made = Output::default();
        made.put(Bytes::from_static(b"before it"));
        framed.write_frame(&mut made).expect("not too large");
        let pieces: Vec<Bytes> = std::iter::from_fn(|| made.take()).collect();
        let (frame, large) = (pieces.concat(), pieces.len() > 1);
        let frame = &frame["before it".len()..];
        let message = framed.clone().into_message();
        let (prefix, body) = frame.split_at(5);
        assert_eq!(body, message.encode_to_vec(), "the very bytes of the message");
        assert_eq!(
            pb::WatchResponse::decode(body).expect("a message"),
            message,
            "which read as the message"
        );
        let length = u32::try_from(body.len()).expect("small").to_be_bytes();
        assert_eq!((prefix[0], &prefix[1..]), (0, &length[..]));
        let bytes: usize = framed.response.events.iter().map(|e| e.kv.value.len()).sum();
        assert!(large || bytes < COPY_BELOW, "large events are not copied");
        assert_eq!(message.events.len(), framed.response.events.len());
        let before = message.events.iter().any(|event| event.prev_kv.is_some());
        assert!(
            !before || framed.response.prev_kv,
            "only whoever asked gets the versions before"
        );

        FrameCache::default().add_frame(&mut framed);
        if let Some(shared) = framed.frame() {
            assert_eq!(&shared[..], frame, "what is shared is the same");
        }
    }

    #[test]
    fn a_frame_holds_the_encoded_message() {
        let events = [
            vec![put(2, 0)],
            vec![put(2, 10), put(3, 300), deletion(4)],
            vec![put(3, COPY_BELOW), put(4, 1)],
            (2..1000).map(|revision| put(revision, 20)).collect(),
        ];
        for list in events {
            for (prev_kv, fragment, watch_id) in [(false, false, 0), (true, false, 1), (true, true, i64::MAX)]
            {
                check(WatchResponse {
                    revision: 1000,
                    watch_id,
                    fragment,
                    prev_kv,
                    events: Events::new(list.clone()),
                    ..WatchResponse::default()
                });
            }
        }
        check(WatchResponse {
            revision: 9,
            watch_id: -1,
            created: true,
            canceled: true,
            cancel_reason: "no reason",
            ..WatchResponse::default()
        });
        check(WatchResponse {
            canceled: true,
            compact_revision: 8,
            ..WatchResponse::default()
        });
        check(WatchResponse::default());
    }

    #[test]
    fn events_are_encoded_once_for_all_watchers() {
        let events = Events::new(vec![put(3, 100), deletion(4)]);
        let send = |watch_id| {
            let response = WatchResponse {
                watch_id,
                events: events.clone(),
                ..WatchResponse::default()
            };
            let framed = FramedResponse {
                header: pb::ResponseHeader::default(),
                response,
                frame: None,
            };
            framed.write_frame(&mut Output::default()).expect("not too large");
        };
        send(1);
        let made = || {
            events
                .encoded(|_| panic!("it is there"))
                .next()
                .expect("one part")
        };
        let first = made();
        send(2);
        assert_eq!(made().as_ptr(), first.as_ptr());
    }

    #[test]
    fn only_equal_messages_share_a_frame() {
        let term = |raft_term| pb::ResponseHeader {
            raft_term,
            ..Default::default()
        };
        let events = Events::new(vec![put(3, 100)]);
        let response = |watch_id, header, fragment, events: &Events| {
            let response = WatchResponse {
                watch_id,
                fragment,
                events: events.clone(),
                ..WatchResponse::default()
            };
            FramedResponse {
                header,
                response,
                frame: None,
            }
        };
        let others = [
            response(1, term(1), false, &events),
            response(0, term(2), false, &events),
            response(0, term(1), true, &events),
            response(0, term(1), false, &Events::new(vec![put(4, 100)])),
            response(0, term(1), false, &Events::new(vec![put(3, COPY_BELOW)])),
            response(0, term(1), false, &Events::default()),
        ];
        let mut cache = FrameCache::default();
        let mut first = response(0, term(1), false, &events);
        cache.add_frame(&mut first);
        let mut again = response(0, term(1), false, &events);
        cache.add_frame(&mut again);
        let at = |framed: &FramedResponse| framed.frame().map(|frame| frame.as_ptr());
        assert!(at(&first).is_some() && at(&first) == at(&again), "shared");
        for mut other in others.into_iter().cycle().take(40) {
            let mut made = Output::default();
            other.write_frame(&mut made).expect("not too large");
            let large = !made.done.is_empty();
            cache.add_frame(&mut other);
            assert_ne!(at(&other), at(&first));
            assert_eq!(
                other.frame().is_some(),
                !large && !other.response.events.is_empty()
            );
            assert!(other.frame().is_none_or(|frame| *frame == made.last));
            assert!(cache.0.len() <= CACHED_FRAMES);
        }
    }
}
