//! Reads a connection between members. The frames must not depend on how the bytes are split into reads, and
//! every frame and log entry that is accepted must survive encoding.
//!
//! Input: a flag for a raw stream, the size of a read, and the frames without length and checksum.
#![no_main]

#[allow(dead_code)]
#[path = "../../../../../crates/quorate/src/host"]
mod host {
    pub mod peer {
        pub mod frame;
        pub mod outbox;
        pub mod requests;
    }
}
mod error {
    pub use quorate::PeerRequestError;
}

use std::time::Duration;

use bytes::Bytes;
use host::peer::frame::{Arrived, FrameError, Pace, ReadBuffer, WriteBuffer};
use host::peer::outbox::Item;
use libfuzzer_sys::fuzz_target;
use quorate_base::{Index, LogId, NodeId, Term};
use quorate_fuzz::{Chunked, block_on, normalize, parts, seed};
use quorate_node::entry::{self, Content, Entry};
use quorate_node::groups::{self, Envelope};
use quorate_node::{PeerMessage, RequestId, wire};
use quorate_raft::{Change, Membership, Promote, SnapMeta};

const MAX_FRAME: usize = 16 << 20;
/// No frame times out.
const PACE: Pace = Pace {
    every: Duration::from_secs(3600),
    slowest: 1,
    usual: MAX_FRAME,
};

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    if let [raw, size, rest @ ..] = input {
        let stream = if raw & 1 == 1 { rest.to_vec() } else { framed(&parts(rest)) };
        block_on(check(&stream, 1 + usize::from(*size)));
    }
});

async fn check(stream: &[u8], size: usize) {
    let (frames, error) = read(stream, usize::MAX).await;
    let (chunked, chunked_error) = read(stream, size).await;
    assert_eq!(chunked, frames, "{chunked_error:?}");
    // In small reads, an invalid frame may be rejected before it is complete.
    assert!(error.is_none() || chunked_error.is_some(), "{error:?}");

    for mut frame in frames {
        if let Arrived::Message(PeerMessage::SnapshotBegin { meta, .. })
        | Arrived::Envelope(Envelope {
            content: groups::Content::Message(PeerMessage::SnapshotBegin { meta, .. }),
            ..
        }) = &mut frame
        {
            normalize(&mut meta.config);
        }
        let item = match &frame {
            Arrived::Message(message) => Item::Message(message.clone()),
            Arrived::Request(request) => Item::Request(request.clone()),
            Arrived::Envelope(envelope) => Item::Envelope(envelope.clone()),
            Arrived::OfGroup(_) => continue,
        };
        if let Some(PeerMessage::Append { entries, .. }) = item.message() {
            entries.iter().for_each(check_entry);
        }
        let (mut buffer, mut written) = (WriteBuffer::default(), Vec::new());
        buffer.push(&item);
        buffer.write_to(&mut written).await.expect("a vector grows");
        assert_eq!(read(&written, usize::MAX).await.0, [frame]);
    }
}

fn check_entry(body: &Bytes) {
    let shape = entry::shape(body);
    if let Ok(mut entry) = Entry::decode(body) {
        if let Content::Config(config) = &mut entry.content {
            normalize(config);
        }
        assert_eq!(shape.expect("a valid entry has a shape").0, entry.at.index);
        assert_eq!(entry::id_of(body), Some(entry.at));
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
    }
}

/// Returns the frames up to the end of the stream or the first error.
async fn read(bytes: &[u8], size: usize) -> (Vec<Arrived>, Option<FrameError>) {
    let (mut socket, mut buffer) = (Chunked { bytes, size }, ReadBuffer::new(MAX_FRAME));
    let mut frames = Vec::new();
    let reading = async {
        while buffer.fill_in_time(&mut socket, PACE).await? > 0 {
            while let Some(frame) = buffer.next()? {
                frames.push(frame);
            }
        }
        Ok(())
    };
    let error = reading.await.err();
    (frames, error)
}

fn framed(frames: &[&[u8]]) -> Vec<u8> {
    let mut stream = Vec::new();
    for frame in frames {
        stream.extend((frame.len() as u32).to_le_bytes());
        stream.extend(crc32c::crc32c(frame).to_le_bytes());
        stream.extend(*frame);
    }
    stream
}

fn write_seeds() {
    let (term, at, id) = (Term(2), LogId::new(2, 7), NodeId(4));
    let (node, boot, seq) = (1, 2, 3);
    let request = RequestId { node, boot, seq };
    let command = Bytes::from(vec![b'c'; 600]);
    let config = Membership {
        learners: [(id, Promote::WhenCaughtUp)].into(),
        removed: [NodeId(5)].into(),
        about: [(id, b"about"[..].into())].into(),
        level: 3,
        ..Membership::of([1, 2, 3].map(NodeId))
    };
    let contents = [
        Content::Noop,
        Content::Config(config.clone()),
        Content::Command { request, command },
    ];
    let messages = [
        PeerMessage::Append {
            term,
            prev: at,
            entries: contents.map(|content| Entry { at, content }.encode()).into(),
            commit: Index(5),
        },
        PeerMessage::Accept { request, at },
        PeerMessage::Reconfigure {
            term,
            request,
            changes: vec![Change::Promote(id), Change::RaiseLevel(3)],
            force: false,
        },
        PeerMessage::SnapshotBegin {
            stream: 1,
            term,
            meta: SnapMeta { last: at, config },
        },
    ];
    for message in messages {
        let frame = [&[0], &wire::encode(&message).to_vec()[..]].concat();
        seed(&[0, 9], &[&frame[..], b"\x0112345678request"]);
        seed(&[1, 9], &[framed(&[&frame])]);
    }
}
