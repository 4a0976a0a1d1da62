//! [`AnyAuthority`] lets the server accept requests with an invalid `:authority`. The HTTP/2 library resets
//! the streams of such requests before any code here sees them. Real clients send them: those that name the
//! server by a URL, a list of addresses or the path of a socket. Only the check of web pages' origins reads
//! the value, and browsers send a valid one. So an invalid one is replaced in the bytes that come from the
//! client.
//!
//! The library keeps a table of what a client sent (HPACK, RFC 7541). Later requests refer to that table, and
//! the client relies on its size. So the replacement is as long as the original, both encoded and decoded.
//! Then no entry moves and all later references hold.

mod fields;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The connection preface, which an HTTP/2 client sends first.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The bytes of a frame's length, type, flags and stream.
const FRAME_HEADER: usize = 9;
/// The longest payload that the HTTP/2 library takes here: the protocol's default.
const MAX_FRAME: usize = 16 << 10;
/// The type of the frame that begins a request.
const HEADERS: u8 = 1;
/// Flags of a HEADERS frame.
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// A socket whose reader gets only requests with a valid authority.
#[derive(Debug)]
pub(crate) struct AnyAuthority<T> {
    socket: T,
    next: Next,
    /// Bytes that were read and not passed on: the beginning of a frame that must be seen whole.
    held: Vec<u8>,
    /// How many of the held bytes may be passed on.
    released: usize,
}

/// What the client's next bytes are.
#[derive(Debug)]
enum Next {
    /// The preface, from this byte on.
    Preface(usize),
    /// A frame.
    Frame,
    /// So many bytes that need no correction.
    Skip(usize),
    /// Another protocol until the connection ends.
    Other,
}

impl<T> AnyAuthority<T> {
    pub fn new(socket: T) -> AnyAuthority<T> {
        AnyAuthority {
            socket,
            next: Next::Preface(0),
            held: Vec::new(),
            released: 0,
        }
    }
}

impl Next {
    /// Corrects the authorities in the bytes. Returns how many bytes may be passed on. The others must be
    /// given again, followed by more.
    fn correct(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &mut bytes[at..];
            match *self {
                Next::Preface(from) => {
                    let expected = &PREFACE[from..];
                    let length = rest.len().min(expected.len());
                    *self = match rest[..length] == expected[..length] {
                        false => Next::Other,
                        true if length == expected.len() => Next::Frame,
                        true => Next::Preface(from + length),
                    };
                    at += length;
                }
                Next::Frame => {
                    let Some([a, b, c, kind, flags, ..]) = rest.first_chunk::<FRAME_HEADER>().copied() else {
                        return at;
                    };
                    let length = FRAME_HEADER + u32::from_be_bytes([0, a, b, c]) as usize;
                    if kind != HEADERS || length > FRAME_HEADER + MAX_FRAME {
                        *self = Next::Skip(length);
                        continue;
                    }
                    let Some(frame) = rest.get_mut(..length) else {
                        return at;
                    };
                    if let Some(block) = header_block(&mut frame[FRAME_HEADER..], flags) {
                        fields::correct(block, flags & END_HEADERS != 0);
                    }
                    at += length;
                }
                Next::Skip(left) => {
                    let length = rest.len().min(left);
                    *self = match left - length {
                        0 => Next::Frame,
                        left => Next::Skip(left),
                    };
                    at += length;
                }
                Next::Other => return bytes.len(),
            }
        }
        at
    }
}

/// The header block in the payload of a frame. `None` if the frame is malformed; the library refuses it.
fn header_block(payload: &mut [u8], flags: u8) -> Option<&mut [u8]> {
    let (mut from, mut to) = (0, payload.len());
    if flags & PADDED != 0 {
        from += 1;
        to = to.checked_sub(usize::from(*payload.first()?))?;
    }
    if flags & PRIORITY != 0 {
        from += 5;
    }
    payload.get_mut(from..to)
}

impl<T: AsyncRead + Unpin> AsyncRead for AnyAuthority<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.released == 0 {
            if this.held.is_empty() {
                let before = into.filled().len();
                ready!(Pin::new(&mut this.socket).poll_read(cx, into))?;
                let rest = &mut into.filled_mut()[before..];
                let passed = this.next.correct(rest);
                this.held.extend_from_slice(&rest[passed..]);
                into.set_filled(before + passed);
                if passed > 0 || this.held.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let mut more = [0; 4096];
                let mut more = ReadBuf::new(&mut more);
                ready!(Pin::new(&mut this.socket).poll_read(cx, &mut more))?;
                this.held.extend_from_slice(more.filled());
                this.released = match more.filled() {
                    // The client ended within a frame. The library must see that, too.
                    [] => this.held.len(),
                    _ => this.next.correct(&mut this.held),
                };
            }
        }
        let length = this.released.min(into.remaining());
        into.put_slice(&this.held[..length]);
        this.held.drain(..length);
        this.released -= length;
        if this.held.is_empty() {
            this.held = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Ready, ready};

    use axum::http::{Request, Response};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use hyper_util::server::conn::auto;
    use hyper_util::service::TowerToHyperService;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tonic::body::Body;
    use tonic::codegen::Service;

    use super::*;

    /// The header block that each of these clients sent with its first request.
    const ETCDCTL_3_4: &str = "8386459760a924882d9dcb6571afa066a925a87510ac6e48d36a3f41909d29aee30c044eae05c0b86e0996c00f5f8b1d75d0620d26\
                               3d4c4d65647a8b9acac8b4c7602bb2caecff40027465864d833505b11f40899acac8b24d494f6a7f8665f71b69f7ad408d25062d495\
                               875996ee5b1063d5f03332e34";
    const ETCDCTL_3_5_0: &str = "8386459060a924882d9dcb6571af9b8b1b4754c5419cffa35464987451ea0ffdce94d7718602275702e05c3704cb6067ff9f5f8b1d75d\
                                 0620d263d4c4d65647a8a9acac8b4c7602bb2f2e040027465864d833505b11f";
    const GRPC_PYTHON: &str = "40053a70617468162f6574636473657276657270622e4b562f52616e6765400a3a617574686f726974791f3132372e302e302e313a3233\
                               3530312c3132372e302e302e313a32333530328386400c636f6e74656e742d74797065106170706c69636174696f6e2f6772706340\
                               02746508747261696c657273";

    fn bytes(hex: &str) -> Vec<u8> {
        let digit = |n: u8| (n as char).to_digit(16).expect("hexadecimal") as u8;
        let pairs = hex.as_bytes().chunks(2);
        pairs.map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
    }

    /// A header block with `POST`, `http`, the path `/a` and this encoded authority.
    fn block_with(authority: &[u8]) -> Vec<u8> {
        [b"\x83\x86\x04\x02/a", authority].concat()
    }

    /// A request without a body.
    fn request(stream: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len())
            .expect("a short payload")
            .to_be_bytes();
        let head = [
            length[1],
            length[2],
            length[3],
            HEADERS,
            flags | 0x1,
            0,
            0,
            0,
            stream,
        ];
        [&head[..], payload].concat()
    }

    fn with_preface(requests: &[Vec<u8>]) -> Vec<u8> {
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        [PREFACE, &settings, &requests.concat()].concat()
    }

    /// Responds to each request with its authority.
    #[derive(Clone)]
    struct Echo;

    impl<B> Service<Request<B>> for Echo {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<B>) -> Self::Future {
            let authority = request
                .uri()
                .authority()
                .map_or("", |authority| authority.as_str());
            ready(Ok(Response::new(Body::new(authority.to_owned()))))
        }
    }

    /// The library's responses to a client that sends these bytes. They come in the order of the streams, and
    /// a stream that was reset has `None`.
    async fn answers<T>(mut client: DuplexStream, server: T, sent: &[u8], count: usize) -> Vec<Option<String>>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let serving = async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            let service = TowerToHyperService::new(Echo);
            builder.serve_connection(TokioIo::new(server), service).await
        };
        let serving = tokio::spawn(serving);
        client.write_all(sent).await.expect("sent");
        let mut answers = vec![Some(String::new()); count];
        let mut open = count;
        while open > 0 {
            let mut head = [0; FRAME_HEADER];
            client.read_exact(&mut head).await.expect("a frame");
            let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
            client.read_exact(&mut payload).await.expect("its payload");
            let stream = usize::from(head[8] / 2);
            let (data, reset) = (head[3] == 0, head[3] == 3);
            if data {
                let text = String::from_utf8(payload).expect("an authority");
                answers[stream].get_or_insert_default().push_str(&text);
            }
            if reset {
                answers[stream] = None;
            }
            // In frames of the connection itself, stream 0, the flag that ends a stream means something else.
            if reset || (head[8] > 0 && head[3] < 2 && head[4] & 0x1 != 0) {
                open -= 1;
            }
        }
        serving.abort();
        answers
    }

    async fn served(requests: &[Vec<u8>]) -> Vec<Option<String>> {
        let (client, server) = duplex(1 << 20);
        answers(
            client,
            AnyAuthority::new(server),
            &with_preface(requests),
            requests.len(),
        )
        .await
    }

    #[tokio::test]
    async fn requests_that_the_library_alone_would_reset_are_served() {
        for block in [ETCDCTL_3_4, ETCDCTL_3_5_0, GRPC_PYTHON] {
            let requests = [request(1, END_HEADERS, &bytes(block))];
            let (client, server) = duplex(1 << 20);
            let alone = answers(client, server, &with_preface(&requests), 1).await;
            assert_eq!(alone, [None], "if the library serves it, this file can go");
            let answers = served(&requests).await;
            assert!(
                answers[0].as_ref().is_some_and(|authority| !authority.is_empty()),
                "{answers:?}"
            );
        }
    }

    #[tokio::test]
    async fn later_requests_can_refer_to_a_corrected_authority() {
        // 0x40 adds an entry to the table. 0xbe is the latest entry, 0xbf the one before it.
        for (first, length) in [
            (&b"\x41\x0ehttp://a:2379/"[..], 14),
            // http://127.0.0.1:23500
            (
                b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x96\xc0\x0f",
                22,
            ),
            (b"\x40\x0a:authority\x03a,b", 3),
        ] {
            let first = block_with(&[first, b"\x40\x01k\x01v"].concat());
            let second = b"\x83\x86\xbf\x04\x02/b\xbe";
            let requests = [request(1, END_HEADERS, &first), request(3, END_HEADERS, second)];
            let answers = served(&requests).await;
            let authority = answers[0].clone().expect("served");
            assert_eq!(authority.len(), length, "{authority}");
            assert_eq!(answers[1], Some(authority));
        }
    }

    #[tokio::test]
    async fn valid_authorities_are_not_changed() {
        let requests = [
            request(1, END_HEADERS, &block_with(b"\x41\x0blocalhost:1")),
            // The example of RFC 7541, C.4.1.
            request(
                3,
                END_HEADERS,
                &block_with(b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"),
            ),
            // No authority.
            request(5, END_HEADERS, &block_with(b"")),
            // An empty authority, before the other pseudo-header fields.
            request(7, END_HEADERS, b"\x81\x83\x86\x04\x02/a"),
            // With padding and a priority.
            request(
                9,
                END_HEADERS | PADDED | PRIORITY,
                &[b"\x02\0\0\0\0\x10", &block_with(b"\x01\x02a/")[..], b"\0\0"].concat(),
            ),
        ];
        let expected = ["localhost:1", "www.example.com", "", "", "aa"];
        assert_eq!(
            served(&requests).await,
            expected.map(|text| Some(text.to_owned()))
        );
    }

    #[tokio::test]
    async fn the_result_does_not_depend_on_how_bytes_are_split() {
        let requests = [
            request(1, END_HEADERS, &bytes(ETCDCTL_3_4)),
            request(3, END_HEADERS, &bytes(GRPC_PYTHON)),
        ];
        let ping = [&[0, 0, 8, 6, 0, 0, 0, 0, 0][..], b"12345678"].concat();
        let sent = [
            with_preface(&requests[..1]),
            ping,
            requests[1].clone(),
            vec![0; 5],
        ]
        .concat();
        let (mut whole, mut next) = (sent.clone(), Next::Preface(0));
        assert_eq!(
            next.correct(&mut whole),
            sent.len() - 5,
            "all but the beginning of a frame"
        );
        assert_ne!(whole, sent);
        for piece in [1, 2, 7, 100, sent.len()] {
            for room in [1, 3, 10_000] {
                let (mut client, server) = duplex(piece);
                let sending = async {
                    client.write_all(&sent).await.expect("sent");
                    drop(client);
                };
                let receiving = async {
                    let (mut server, mut got) = (AnyAuthority::new(server), Vec::new());
                    let mut buffer = vec![0; room];
                    loop {
                        match server.read(&mut buffer).await.expect("no error") {
                            0 => return got,
                            length => got.extend_from_slice(&buffer[..length]),
                        }
                    }
                };
                let ((), got) = tokio::join!(sending, receiving);
                assert!(got == whole, "in pieces of {piece}, read by {room}");
            }
        }
    }

    #[test]
    fn other_protocols_are_not_changed() {
        let text = b"PRI * HTTP/1.1\r\n\r\n\0\0\x0a\x01\x04\0\0\0\x01\x83\x86\x04\x02/a\x01\x02a/";
        for cut in 0..text.len() {
            let (mut next, mut bytes) = (Next::Preface(0), *text);
            let (one, two) = bytes.split_at_mut(cut);
            assert_eq!((next.correct(one), next.correct(two)), (cut, text.len() - cut));
            assert_eq!(bytes, *text);
        }
    }

    #[test]
    fn malformed_header_blocks_are_not_changed() {
        let sound = bytes(ETCDCTL_3_4);
        for end in 0..sound.len() {
            for flip in 0..8 {
                // This checks only that nothing panics. A block that is valid by chance may be corrected.
                let mut cut = sound[..end].to_vec();
                if let Some(last) = cut.last_mut() {
                    *last ^= 1 << flip;
                }
                fields::correct(&mut cut, true);
            }
        }
        for garbage in [
            &b"\x41"[..],
            b"\x41\xff\xff\xff\xff\xff",
            b"\x7f\xff\xff\xff\x7f",
            b"\x41\x81\xff",
            b"\xff",
        ] {
            let mut block = garbage.to_vec();
            fields::correct(&mut block, true);
            assert_eq!(block, garbage);
        }
        assert!(header_block(&mut [], PADDED).is_none());
        assert!(header_block(&mut [9, 0], PADDED).is_none());
        assert!(header_block(&mut [0], PRIORITY).is_none());
    }
}
