//! Frames on pipes of every kind, and what a damaged stream looks like.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio::time::timeout;

use quorate_base::{Index, LogId, Term};

use super::read::READ_BYTES;
use super::*;
use crate::host::peer::outbox::Item;

fn items() -> Vec<Item> {
    let large = Bytes::from(vec![7; 100_000]);
    vec![
        Item::Request(RequestFrame::Request {
            id: 1,
            request: Bytes::from_static(b"renew"),
        }),
        Item::Message(PeerMessage::Append {
            term: Term(3),
            prev: LogId::new(2, 9),
            entries: vec![
                Bytes::from_static(b"small"),
                large.clone(),
                large.clone(),
                Bytes::new(),
            ],
            commit: Index(8),
        }),
        Item::Request(RequestFrame::Answer {
            id: 2,
            answer: Some(large),
        }),
        Item::Request(RequestFrame::Answer { id: 3, answer: None }),
    ]
}

async fn encoded() -> Vec<u8> {
    let mut buffer = WriteBuffer::default();
    items().iter().for_each(|item| buffer.push(item));
    let mut bytes = Vec::new();
    let count = buffer.write_to(&mut bytes).await.unwrap();
    assert_eq!(count, bytes.len() as u64);
    bytes
}

#[tokio::test]
async fn frames_survive_pipes_of_any_width() {
    let bytes = encoded().await;
    for width in [3, 1000, 1 << 20] {
        let (mut near, mut far) = tokio::io::duplex(width);
        let mut buffer = WriteBuffer::default();
        items().iter().for_each(|item| buffer.push(item));
        let writing = tokio::spawn(async move { buffer.write_to(&mut near).await.unwrap() });
        let mut read = ReadBuffer::new(1 << 20);
        let mut arrived = Vec::new();
        while read.fill(&mut far).await.unwrap() > 0 {
            while let Some(frame) = read.next().unwrap() {
                arrived.push(match frame {
                    Arrived::Message(message) => Item::Message(message),
                    Arrived::Request(request) => Item::Request(request),
                    Arrived::Envelope(envelope) => Item::Envelope(envelope),
                    Arrived::OfGroup(group) => panic!("nobody named group {group}"),
                });
            }
        }
        assert_eq!(arrived, items());
        assert_eq!(writing.await.unwrap(), bytes.len() as u64);
    }
}

/// A frame of this content.
fn framed(body: &[u8]) -> Vec<u8> {
    let (len, crc) = (body.len() as u32, crc32c::crc32c(body));
    [&len.to_le_bytes()[..], &crc.to_le_bytes(), body].concat()
}

/// The bytes are what the first release's encoder wrote.
#[tokio::test]
async fn the_first_release_writes_the_same_frames() {
    let items = [
        Item::Request(RequestFrame::Request {
            id: 1,
            request: Bytes::from_static(b"renew"),
        }),
        Item::Request(RequestFrame::Answer {
            id: 2,
            answer: Some(Bytes::from_static(b"done")),
        }),
        Item::Request(RequestFrame::Answer { id: 3, answer: None }),
        Item::Message(PeerMessage::Append {
            term: Term(3),
            prev: LogId::new(2, 9),
            entries: vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")],
            commit: Index(8),
        }),
    ];
    let mut buffer = WriteBuffer::default();
    items.iter().for_each(|item| buffer.push(item));
    let mut written = Vec::new();
    buffer.write_to(&mut written).await.unwrap();
    let golden = b"\x0e\0\0\0\xd3\xb4\x84\xac\x01\x01\0\0\0\0\0\0\0renew\
        \x0d\0\0\0\x42\x16\x4d\xf2\x02\x02\0\0\0\0\0\0\0done\
        \x09\0\0\0\xe3\xe3\x0e\x79\x03\x03\0\0\0\0\0\0\0\
        \x35\0\0\0\x14\x4c\xe5\xe2\0\x02\x01\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\
        \x08\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x03\0\0\0onetwo";
    assert_eq!(written, golden);
}

#[tokio::test]
async fn a_frame_of_another_group_is_skipped_and_the_next_one_read() {
    let request = b"\x01\x01\0\0\0\0\0\0\0renew";
    let tagged = |group: u8, kind: u8, rest: &[u8]| {
        framed(&[&[kind | GROUP, group, 0, 0, 0, 0, 0, 0, 0][..], rest].concat())
    };
    // A later release may send kinds and contents that this one does not know. It arrives in several
    // pieces.
    let long = vec![9; 5 * READ_BYTES];
    let bytes = [
        tagged(5, 0x70, &long),
        tagged(6, MESSAGE, b"?"),
        tagged(0, REQUEST, &request[1..]),
        framed(request),
    ]
    .concat();
    let (mut read, mut stream) = (ReadBuffer::new(1 << 20), &bytes[..]);
    let mut arrived = Vec::new();
    while read.fill_in_time(&mut stream, PACE).await.unwrap() > 0 {
        while let Some(frame) = read.next().unwrap() {
            arrived.push(frame);
        }
    }
    let (id, request) = (1, Bytes::from_static(b"renew"));
    let request = || {
        Arrived::Request(RequestFrame::Request {
            id,
            request: request.clone(),
        })
    };
    let (five, six) = (Arrived::OfGroup(GroupId(5)), Arrived::OfGroup(GroupId(6)));
    assert_eq!(arrived, [five, six, request(), request()]);
}

#[tokio::test]
async fn a_length_over_the_limit_is_refused_and_a_flipped_bit_is_noticed() {
    let mut promise = ReadBuffer::new(1000);
    promise.fill(&mut &[0xff; 8][..]).await.unwrap();
    assert!(matches!(
        promise.next(),
        Err(FrameError::TooLong(0xffff_ffff, 1000))
    ));
    assert!(promise.bytes.capacity() <= 2 * READ_BYTES);

    let bytes = encoded().await;
    for at in 4..22 {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x10;
        let mut read = ReadBuffer::new(1 << 20);
        read.fill(&mut &flipped[..]).await.unwrap();
        assert!(matches!(read.next(), Err(FrameError::Checksum)), "byte {at}");
    }
}

/// The check of an incomplete frame rejects it too, so the outcome does not depend on how it arrives.
#[test]
fn a_refusal_with_content_is_rejected() {
    let frame = [&[REFUSED][..], &[0; 8], b"content"].concat();
    assert!(wire_error(&frame).is_some());
    assert!(matches!(decode(frame.into()), Err(FrameError::Content(_))));
}

const PACE: Pace = Pace {
    every: Duration::from_millis(50),
    slowest: 10_000,
    usual: 10_000,
};

fn heartbeat() -> Vec<u8> {
    let mut buffer = WriteBuffer::default();
    buffer.push(&Item::Request(RequestFrame::Answer { id: 3, answer: None }));
    buffer.tail.to_vec()
}

/// Reads until the connection is given up.
async fn given_up(mut stream: impl AsyncRead + Unpin) -> FrameError {
    let mut read = ReadBuffer::new(1 << 30);
    loop {
        match read.fill_in_time(&mut stream, PACE).await {
            Ok(count) => assert!(count > 0, "the other side has not hung up"),
            Err(error) => return error,
        }
        while let Some(frame) = match read.next() {
            Ok(frame) => frame,
            Err(error) => return error,
        } {
            assert_eq!(
                frame,
                Arrived::Request(RequestFrame::Answer { id: 3, answer: None })
            );
        }
    }
}

#[tokio::test]
async fn a_stalled_frame_ends_the_connection_though_heartbeats_arrive() {
    let (mut near, far) = tokio::io::duplex(1 << 20);
    let reading = tokio::spawn(given_up(far));
    near.write_all(&heartbeat()).await.unwrap();
    // A request of half a gigabyte, of which nothing comes. Other frames follow.
    near.write_all(&[0, 0, 0, 0x20, 1, 2, 3, 4, REQUEST])
        .await
        .unwrap();
    while near.write_all(&heartbeat()).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let error = reading.await.unwrap();
    assert!(matches!(error, FrameError::Stalled(0x2000_0000)), "{error}");
}

#[tokio::test]
async fn a_frame_of_unusual_length_gets_no_extra_time() {
    let (mut near, far) = tokio::io::duplex(1 << 10);
    let reading = tokio::spawn(given_up(far));
    near.write_all(&[0, 0, 0, 0x20, 1, 2, 3, 4, REQUEST])
        .await
        .unwrap();
    // This is a hundred times as fast as it has to be.
    while near.write_all(&[7; 1000]).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let error = reading.await.unwrap();
    assert!(matches!(error, FrameError::Stalled(0x2000_0000)), "{error}");
}

#[tokio::test]
async fn a_wrong_length_ends_the_connection_though_much_arrives() {
    let mut messages = WriteBuffer::default();
    let vote = quorate_raft::Message {
        term: Term(1),
        body: quorate_raft::Body::NewerTerm,
    };
    messages.push(&Item::Message(PeerMessage::Raft(vote)));
    let messages = messages.tail;
    let mut entries = WriteBuffer::default();
    entries.push(&Item::Message(PeerMessage::Append {
        term: Term(3),
        prev: LogId::new(2, 9),
        entries: vec![Bytes::from(vec![7; 1000])],
        commit: Index(8),
    }));
    // It lost a byte, so that the version stands where the kind should be; or only the length is wrong.
    let lost = messages[1..].to_vec();
    let changed = [&[0, 0, 0, 0x40], &entries.tail[4..]].concat();
    // Any traffic is enough progress here, and a frame of the usual length may take a day.
    let patient = Pace {
        slowest: 1,
        usual: 100_000,
        ..PACE
    };
    for beginning in [lost, changed] {
        let (mut near, mut far) = tokio::io::duplex(1 << 10);
        let reading = async move {
            let mut read = ReadBuffer::new(usize::MAX);
            loop {
                if let Err(error) = read.fill_in_time(&mut far, patient).await {
                    return error;
                }
                if let Err(error) = read.next() {
                    return error;
                }
            }
        };
        let writing = async {
            near.write_all(&beginning).await.unwrap();
            while near.write_all(&messages).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let both = async { tokio::join!(reading, writing).0 };
        let error = timeout(Duration::from_secs(30), both).await.expect("given up");
        assert!(matches!(error, FrameError::Stalled(_)), "{error}");
    }
}

#[tokio::test]
async fn silence_between_frames_is_allowed_and_a_slow_frame_arrives() {
    let (mut near, mut far) = tokio::io::duplex(1 << 20);
    let mut read = ReadBuffer::new(1 << 20);
    let idle = tokio::time::timeout(4 * PACE.every, read.fill_in_time(&mut far, PACE));
    assert!(idle.await.is_err(), "nothing has begun, so nothing is late");
    let mut buffer = WriteBuffer::default();
    let long = Item::Request(RequestFrame::Request {
        id: 1,
        request: Bytes::from(vec![5; 9000]),
    });
    buffer.push(&long);
    let mut bytes = Vec::new();
    buffer.write_to(&mut bytes).await.unwrap();
    // A frame may take time in proportion to its length, however slow this machine is.
    let slow = Pace {
        every: Duration::from_secs(60),
        ..PACE
    };
    let writing = tokio::spawn(async move {
        for piece in bytes.chunks(1000) {
            near.write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
        near
    });
    let arrived = loop {
        assert!(read.fill_in_time(&mut far, slow).await.unwrap() > 0);
        if let Some(frame) = read.next().unwrap() {
            break frame;
        }
    };
    assert!(
        matches!(arrived, Arrived::Request(RequestFrame::Request { request, .. }) if request.len() == 9000)
    );
    assert!(read.begun.is_none());
    drop(writing.await.unwrap());
}

#[tokio::test]
async fn a_write_to_a_peer_that_reads_nothing_times_out() {
    let (mut near, _far) = tokio::io::duplex(100);
    let mut buffer = WriteBuffer {
        timeout: Duration::from_millis(1),
        ..WriteBuffer::default()
    };
    items().iter().for_each(|item| buffer.push(item));
    let error = buffer.write_to(&mut near).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn an_impossible_beginning_of_a_frame_is_refused_at_once() {
    let good = encoded().await;
    // The stream has lost bytes: a header is followed by the content of other messages.
    let mut lost = vec![0, 0, 1, 0, 1, 2, 3, 4];
    let mut buffer = WriteBuffer::default();
    let vote = quorate_raft::Message {
        term: Term(1),
        body: quorate_raft::Body::NewerTerm,
    };
    (0..100).for_each(|_| buffer.push(&Item::Message(PeerMessage::Raft(vote.clone()))));
    lost.extend_from_slice(&buffer.tail[HEADER..]);
    for (bytes, sound) in [(good, true), (lost, false)] {
        let mut read = ReadBuffer::new(1 << 20);
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        near.write_all(&bytes[..HEADER + 1]).await.unwrap();
        read.fill(&mut far).await.unwrap();
        assert!(read.next().unwrap().is_none());
        near.write_all(&bytes[HEADER + 1..]).await.unwrap();
        read.fill_in_time(&mut far, PACE).await.unwrap();
        assert_eq!(read.next().is_ok(), sound);
    }
}

#[test]
fn garbage_with_a_valid_checksum_is_refused() {
    for body in [
        &b""[..],
        b"\x01",
        b"\x01short",
        b"\x09123456789",
        b"\x00",
        b"\x00\xff\xff",
        b"\x81group 5",
    ] {
        assert!(decode(Bytes::from_static(body)).is_err(), "{body:?}");
    }
}
