//! The fields of a header block in HPACK's encoding (RFC 7541): finding the authority and replacing it by one
//! of the same length. An empty authority that is written as a string, and not by HPACK's own code for it,
//! cannot be replaced, because it has no room. The HTTP/2 library refuses it. No client is known to send
//! that.

use std::ops::Range;

use axum::http::uri::Authority;

/// Gives a header block a valid authority. `ends` is false if another frame continues the block.
pub(super) fn correct(block: &mut [u8], ends: bool) {
    match find(block) {
        Some(Found::Value(value)) => correct_value(&mut block[value.bytes], value.coded),
        Some(Found::Empty(at)) if ends => {
            // The byte means "authority, empty". It is replaced by a byte that means "accept-charset, empty",
            // which has no effect. That one must come after all fields whose names begin with a colon.
            block.copy_within(at + 1.., at);
            block[block.len() - 1] = 0x80 | ACCEPT_CHARSET;
        }
        Some(Found::Empty(_)) | None => {}
    }
}

/// Replaces an invalid authority by a valid one of the same length.
fn correct_value(value: &mut [u8], coded: bool) {
    if !coded {
        if Authority::try_from(&*value).is_err() {
            value.fill(b'a');
        }
        return;
    }
    // The library refuses what cannot be decoded.
    let Some(text) = huffman::decode(value) else {
        return;
    };
    if Authority::try_from(&text[..]).is_err() {
        huffman::fill(value, text.len());
    }
}

/// Indexes in HPACK's static table.
const AUTHORITY: usize = 1;
const ACCEPT_CHARSET: u8 = 15;

/// The authority of a header block.
enum Found {
    /// The authority is a string.
    Value(StringLiteral),
    /// The byte at this position says that the authority is empty.
    Empty(usize),
}

/// A string literal in a header block.
struct StringLiteral {
    bytes: Range<usize>,
    /// Whether it is in HPACK's Huffman code.
    coded: bool,
}

/// The first authority that a block contains. `None` if the block refers to the authority of an earlier
/// request, which was corrected then.
fn find(block: &[u8]) -> Option<Found> {
    let mut at = 0;
    while let Some(&first) = block.get(at) {
        let start = at;
        if first & 0x80 != 0 {
            if number(block, &mut at, 7)? == AUTHORITY {
                return Some(Found::Empty(start));
            }
            continue;
        }
        if first & 0xe0 == 0x20 {
            number(block, &mut at, 5)?;
            continue;
        }
        let bits = if first & 0x40 != 0 { 6 } else { 4 };
        let is_authority = match number(block, &mut at, bits)? {
            0 => {
                let name = string_literal(block, &mut at)?;
                let bytes = &block[name.bytes];
                match name.coded {
                    true => huffman::decode(bytes).is_some_and(|name| name == b":authority"),
                    false => bytes == b":authority",
                }
            }
            index => index == AUTHORITY,
        };
        let value = string_literal(block, &mut at)?;
        if is_authority {
            return Some(Found::Value(value));
        }
    }
    None
}

/// An integer whose first byte holds this many bits of it.
fn number(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let most = (1 << bits) - 1;
    let mut number = usize::from(*block.get(*at)?) & most;
    *at += 1;
    if number < most {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = *block.get(*at)?;
        *at += 1;
        number += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn string_literal(block: &[u8], at: &mut usize) -> Option<StringLiteral> {
    let coded = block.get(*at)? & 0x80 != 0;
    let length = number(block, at, 7)?;
    let bytes = *at..*at + length;
    block.get(bytes.clone())?;
    *at = bytes.end;
    Some(StringLiteral { bytes, coded })
}

/// The part of HPACK's Huffman code that server names need.
mod huffman {
    /// The characters by the length of their codes, from 5 bits on. The code is canonical: codes of one
    /// length count up, and the first code of a length follows from the last one before it. Rarer characters
    /// have longer codes (RFC 7541, appendix B).
    const BY_LENGTH: [&[u8]; 11] = [
        b"012aceiost",
        b" %-./3456789=A_bdfghlmnpru",
        b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
        b"&*,;XZ",
        b"",
        b"!\"()?",
        b"'+|",
        b"#>",
        b"\0$@[]~",
        b"^}",
        b"<`{",
    ];
    const SHORTEST: usize = 5;

    /// The codes of four characters, 5 to 8 bits long.
    const FILLERS: [u32; 4] = [0b0_0011, 0b10_0011, 0b111_0100, 0b1111_1100];

    /// Decodes a text. Returns `None` if it is malformed or has a character beyond [`BY_LENGTH`].
    pub fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::with_capacity(bytes.len() * 8 / SHORTEST);
        let (mut code, mut length) = (0, 0);
        for bit in bytes
            .iter()
            .flat_map(|byte| (0..8).rev().map(move |n| byte >> n & 1))
        {
            code = code << 1 | usize::from(bit);
            length += 1;
            if let Some(character) = character(code, length) {
                text.push(character);
                (code, length) = (0, 0);
            } else if length == SHORTEST + BY_LENGTH.len() {
                return None;
            }
        }
        // The last byte is padded with ones.
        (length < 8 && code == (1 << length) - 1).then_some(text)
    }

    fn character(code: usize, length: usize) -> Option<u8> {
        let mut first = 0;
        for (n, characters) in BY_LENGTH.iter().enumerate() {
            if SHORTEST + n == length {
                return characters.get(code.checked_sub(first)?).copied();
            }
            first = (first + characters.len()) << 1;
        }
        None
    }

    /// Fills the bytes to the last bit with a text of this many letters. A text whose code is no longer than
    /// the text itself has 5 to 8 bits for each letter, and [`FILLERS`] has a letter of each size.
    pub fn fill(bytes: &mut [u8], letters: usize) {
        let bits = bytes.len() * 8;
        if letters == 0 || bits > 8 * letters {
            return;
        }
        let (each, longer) = (bits / letters, bits % letters);
        let codes = (0..letters).map(|n| if n < longer { each + 1 } else { each });
        let (mut pending, mut count) = (0u32, 0);
        let mut bytes = bytes.iter_mut();
        for length in codes {
            pending = pending << length | FILLERS[length - SHORTEST];
            count += length;
            if count >= 8 {
                count -= 8;
                *bytes.next().expect("as many bits as bytes hold") = (pending >> count) as u8;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_of_every_possible_length_can_be_written() {
        for length in 1..40 {
            for letters in length..=length * 8 / 5 {
                let mut coded = vec![0; length];
                huffman::fill(&mut coded, letters);
                let text = huffman::decode(&coded).expect("a text");
                assert_eq!(text.len(), letters);
                assert!(Authority::try_from(&text[..]).is_ok());
            }
        }
    }
}
