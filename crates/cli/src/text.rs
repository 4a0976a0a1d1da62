//! Reads the text that users supply in files and on standard input. It is UTF-8, unless a byte order mark says
//! UTF-16, as Windows PowerShell writes it. The mark is never a part of the text.

use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, UTF_8};

fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the text is not valid UTF-8 or UTF-16",
    )
}

/// The text of a file's content.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        return Err(malformed());
    }
    Ok(text.into_owned())
}

/// The text of a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// The lines of a stream, without their ends. This reads no byte beyond the line that it returns, because the rest
/// of standard input may be for another program.
pub struct Lines<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
}

impl<R: Read> Lines<R> {
    /// The lines of `input`.
    pub fn new(input: R) -> Lines<R> {
        let decoder = Some(UTF_8.new_decoder());
        Lines { input, decoder }
    }

    /// The next line, or `None` at the end of the input.
    pub fn read(&mut self) -> io::Result<Option<String>> {
        let (mut line, mut byte, mut decoded) = (Vec::new(), [0], [0; 16]);
        while let Some(decoder) = self.decoder.as_mut().filter(|_| !line.ends_with(b"\n")) {
            let count = self.input.read(&mut byte)?;
            let (result, _, length) =
                decoder.decode_to_utf8_without_replacement(&byte[..count], &mut decoded, count == 0);
            if count == 0 {
                self.decoder = None;
            }
            if result != DecoderResult::InputEmpty {
                return Err(malformed());
            }
            line.extend_from_slice(&decoded[..length]);
        }
        let line = String::from_utf8(line).expect("the decoder writes UTF-8");
        Ok((!line.is_empty()).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_dropped() {
        let marked = "\u{feff}aö𝄞 \r\n\nb";
        let utf_16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(unit));
        let plain = marked.trim_start_matches('\u{feff}');
        for bytes in [
            plain.into(),
            marked.into(),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), plain);
            let mut lines = Lines::new(&bytes[..]);
            let lines = Vec::from_iter(std::iter::from_fn(|| lines.read().unwrap()));
            assert_eq!(lines, ["aö𝄞 ", "", "b"]);
        }
    }

    #[test]
    fn malformed_text_is_an_error() {
        for bytes in [&b"a\xff"[..], b"a\xc3", b"\xef\xbb", b"\xff\xfea\0b"] {
            assert!(decode(bytes).is_err(), "{bytes:?}");
            assert!(Lines::new(bytes).read().is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn what_follows_a_line_stays_unread() {
        let mut input = &b"a\nrest"[..];
        assert_eq!(Lines::new(&mut input).read().unwrap().as_deref(), Some("a"));
        assert_eq!(input, b"rest");
    }
}
