//! Finds the trailers in a stream of HTTP/1 requests (RFC 9112, sections 6.3 and 7.1).
//!
//! This validates nothing. It must agree with hyper only on input that hyper accepts, since hyper parses nothing
//! after an error.

/// A position in a stream of requests.
#[derive(Debug, Default)]
pub(super) struct Framing {
    next: Next,
    /// Whether the request has a `transfer-encoding`, which must end in `chunked`.
    is_chunked: bool,
    /// The value of `content-length`, or the size of the current chunk.
    length: u64,
    /// Whether a trailer was corrected.
    is_last_request: bool,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum Next {
    /// A request, or an empty line before it.
    #[default]
    Request,
    /// The rest of a line of the head.
    Line,
    /// A header field, or the empty line after the last.
    Field,
    /// The name `content-length`, from this byte on.
    LengthName(usize),
    /// The name `transfer-encoding`, from this byte on.
    EncodingName(usize),
    Length,
    /// So many bytes of a body, or of a chunk and its line ending.
    Data(u64),
    ChunkSize,
    /// The rest of the line with a chunk's size.
    ChunkExtension,
    Trailer {
        is_line_empty: bool,
        follows_carriage_return: bool,
    },
    /// Nothing: the last request has ended.
    End,
}

const TRAILER_LINE: Next = Next::Trailer {
    is_line_empty: true,
    follows_carriage_return: false,
};

impl Framing {
    /// Consumes bytes up to a bare line feed in a trailer, or the end of the last request. Returns their number.
    pub fn advance(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            let (next, consumed) = match (self.next, byte) {
                (Next::Request, b'\r' | b'\n') | (Next::Field, b'\r') => (self.next, 1),
                (Next::Request, _) => {
                    (self.is_chunked, self.length) = (false, 0);
                    (Next::Line, 0)
                }
                (Next::Line | Next::Length, b'\n') => (Next::Field, 1),
                (Next::ChunkExtension, b'\n') if self.length == 0 => (TRAILER_LINE, 1),
                (Next::ChunkExtension, b'\n') => (Next::Data(self.length.saturating_add(2)), 1),
                (Next::Line | Next::ChunkExtension, _) => {
                    let rest = &bytes[at..];
                    (self.next, memchr::memchr(b'\n', rest).unwrap_or(rest.len()))
                }
                (Next::Field, b'\n') if self.is_chunked => (Next::Data(0), 1),
                (Next::Field, b'\n') => (Next::Data(self.length), 1),
                (Next::Field, b'c' | b'C') => (Next::LengthName(1), 1),
                (Next::Field, b't' | b'T') => (Next::EncodingName(1), 1),
                (Next::LengthName(matched), _) if matched == LENGTH.len() => {
                    self.length = 0;
                    (Next::Length, 0)
                }
                (Next::EncodingName(matched), _) if matched == ENCODING.len() => {
                    self.is_chunked = true;
                    (Next::Line, 0)
                }
                (Next::LengthName(matched), _) if byte.to_ascii_lowercase() == LENGTH[matched] => {
                    (Next::LengthName(matched + 1), 1)
                }
                (Next::EncodingName(matched), _) if byte.to_ascii_lowercase() == ENCODING[matched] => {
                    (Next::EncodingName(matched + 1), 1)
                }
                (Next::Field | Next::LengthName(_) | Next::EncodingName(_), _) => (Next::Line, 0),
                (Next::Length, _) => {
                    self.push_digit(byte, 10);
                    (Next::Length, 1)
                }
                (Next::Data(0), _) if self.is_chunked => {
                    self.length = 0;
                    (Next::ChunkSize, 0)
                }
                (Next::Data(0), _) => (Next::Request, 0),
                (Next::Data(left), _) => {
                    let skipped = left.min((bytes.len() - at) as u64);
                    (Next::Data(left - skipped), skipped as usize)
                }
                (Next::ChunkSize, _) if byte.is_ascii_hexdigit() => {
                    self.push_digit(byte, 16);
                    (Next::ChunkSize, 1)
                }
                (Next::ChunkSize, _) => (Next::ChunkExtension, 0),
                (
                    Next::Trailer {
                        is_line_empty,
                        follows_carriage_return,
                    },
                    b'\n',
                ) => match (follows_carriage_return, is_line_empty) {
                    (false, _) => break,
                    (true, false) => (TRAILER_LINE, 1),
                    (true, true) if self.is_last_request => (Next::End, 1),
                    (true, true) => (Next::Request, 1),
                },
                (Next::Trailer { is_line_empty, .. }, _) => {
                    let next = Next::Trailer {
                        is_line_empty: is_line_empty && byte == b'\r',
                        follows_carriage_return: byte == b'\r',
                    };
                    (next, 1)
                }
                (Next::End, _) => break,
            };
            self.next = next;
            at += consumed;
        }
        at
    }

    /// Corrects the bare line feed at which [`advance`](Self::advance) stopped. Its request becomes the last.
    pub fn insert_carriage_return(&mut self) {
        assert!(
            matches!(self.next, Next::Trailer { .. }),
            "only a trailer is corrected"
        );
        self.is_last_request = true;
        self.advance(b"\r");
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.next, Next::End)
    }

    /// Ignores any other byte, such as white space.
    fn push_digit(&mut self, byte: u8, radix: u32) {
        if let Some(digit) = char::from(byte).to_digit(radix) {
            self.length = self
                .length
                .saturating_mul(radix.into())
                .saturating_add(digit.into());
        }
    }
}

const LENGTH: &[u8] = b"content-length:";
const ENCODING: &[u8] = b"transfer-encoding:";
