//! Text from clients as Go treats it: which characters are printable, and how messages quote it.

use std::fmt::{self, Display, Formatter, Write};

pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || (c.is_whitespace() && c != ' ')
}

/// Displays bytes like Go's `%q`.
pub(crate) struct Quoted<'a>(pub &'a [u8]);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '"' | '\\' => write!(f, "\\{c}"),
                    '\x07'..='\r' => write!(f, "\\{}", char::from(b"abtnvfr"[c as usize - 7])),
                    _ if !is_unprintable(c) => f.write_char(c),
                    '\0'..' ' => write!(f, "\\x{:02x}", u32::from(c)),
                    _ => write!(f, "\\u{:04x}", u32::from(c)),
                }?;
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_follows_go() {
        let quoted = Quoted(b"a \xc3\xa9\"\\\x07\n\r\x00\xe2\x80\xa8\xff").to_string();
        assert_eq!(quoted, r#""a é\"\\\a\n\r\x00\u2028\xff""#);
    }
}
