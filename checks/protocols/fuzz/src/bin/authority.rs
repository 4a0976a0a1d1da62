//! Passes an HTTP/2 connection through the `:authority` rewriter. The output must not depend on how the bytes
//! are split into reads. An independent HPACK decoder must find every other field unchanged.
//!
//! Input: a flag for a raw stream, the sizes of the socket's and the server's reads, and the frames, each as
//! type, flags and payload.
#![no_main]

#[path = "../../../../../crates/server/src/http"]
mod http {
    pub mod authority;
}

use std::ops::Range;

use axum::http::uri::Authority;
use http::authority::AnyAuthority;
use libfuzzer_sys::fuzz_target;
use loona_hpack::Decoder;
use quorate_fuzz::{Chunked, block_on, parts, seed};
use tokio::io::AsyncReadExt;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

type Field = (Vec<u8>, Vec<u8>);

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    let [raw, size, capacity, rest @ ..] = input else { return };
    let (sent, blocks) = if raw & 1 == 1 { (rest.to_vec(), Vec::new()) } else { framed(&parts(rest)) };
    let received = rewrite(&sent, usize::MAX, sent.len() + 1);
    assert_eq!(received.len(), sent.len());
    assert_eq!(rewrite(&sent, 1 + usize::from(*size), 1 + usize::from(*capacity)), received);
    if !sent.starts_with(PREFACE) {
        assert_eq!(received, sent, "other protocols pass unchanged");
    }

    let (mut client, mut server) = (Decoder::new(), Decoder::new());
    let mut end = 0;
    for (number, block) in blocks.into_iter().enumerate() {
        assert_eq!(received[end..block.start], sent[end..block.start], "only header blocks change");
        end = block.end;
        let (sent, received) = (&sent[block.clone()], &received[block]);
        let Ok(before) = client.decode(sent) else { return };
        let after = server.decode(received).expect("a valid block stays valid");
        assert!(other_fields(&before).eq(other_fields(&after)), "{before:?} became {after:?}");
        let [authority] = authorities(&before)[..] else { continue };
        if is_valid(authority) {
            assert_eq!(received, sent, "a valid authority is kept");
        } else if received != sent || (number == 0 && is_replaceable(authority)) {
            assert!(authorities(&after).into_iter().all(is_valid), "{before:?} became {after:?}");
        }
    }
});

fn rewrite(bytes: &[u8], size: usize, capacity: usize) -> Vec<u8> {
    block_on(async {
        let mut socket = AnyAuthority::new(Chunked { bytes, size });
        let (mut buffer, mut received) = (vec![0; capacity], Vec::new());
        while let length @ 1.. = socket.read(&mut buffer).await.expect("the socket does not fail") {
            received.extend(&buffer[..length]);
        }
        received
    })
}

/// Returns a connection, and the positions of its header blocks up to the first malformed or continued one.
fn framed(frames: &[&[u8]]) -> (Vec<u8>, Vec<Range<usize>>) {
    let (mut stream, mut blocks) = (PREFACE.to_vec(), Vec::new());
    for frame in frames {
        let [kind, flags, payload @ ..] = frame else {
            continue;
        };
        stream.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        stream.extend([*kind, *flags, 0, 0, 0, 1]);
        let start = stream.len() + usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
        stream.extend(payload);
        let padding = payload.first().filter(|_| flags & PADDED != 0);
        let end = stream
            .len()
            .saturating_sub(padding.map_or(0, |length| usize::from(*length)));
        if *kind == HEADERS {
            blocks.push((flags & END_HEADERS != 0 && start <= end).then_some(start..end));
        }
    }
    (stream, blocks.into_iter().map_while(|block| block).collect())
}

fn authorities(fields: &[Field]) -> Vec<&[u8]> {
    let fields = fields.iter().filter(|(name, _)| name == b":authority");
    fields.map(|(_, value)| &value[..]).collect()
}

/// An empty `accept-charset` replaces an empty authority.
fn other_fields(fields: &[Field]) -> impl Iterator<Item = &Field> {
    let is_filler = |(name, value): &Field| name == b"accept-charset" && value.is_empty();
    fields
        .iter()
        .filter(move |field| field.0 != b":authority" && !is_filler(field))
}

fn is_valid(authority: &[u8]) -> bool {
    Authority::try_from(authority).is_ok()
}

/// Whether a replacement of the same length always exists: no character has a Huffman code of over 8 bits.
fn is_replaceable(authority: &[u8]) -> bool {
    let is_short = |byte: &u8| byte.is_ascii_alphanumeric() || b" %-./=_:&*,;".contains(byte);
    !authority.is_empty() && authority.iter().all(is_short)
}

fn write_seeds() {
    let request = |authority: &[u8]| [b"\x01\x04\x83\x86", authority, b"\x04\x02/a\x40\x01k\x01v"].concat();
    for authority in [
        &b"\x41\x0ehttp://a:2379/"[..],
        b"\x40\x0a:authority\x03a,b",
        b"\x81",
        // http://127.0.0.1:23500 and www.example.com in Huffman code.
        b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x96\xc0\x0f",
        b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
    ] {
        let frames = [
            &b"\x04\0"[..],
            &request(authority),
            b"\0\x01body",
            &request(b"\xbf"),
        ];
        seed(&[0, 6, 2], &frames);
        seed(&[1, 6, 2], &[framed(&frames).0]);
    }
}
