//! Keeps foreign text from acting as anything but text. Clients choose the names of users, roles and members,
//! so a name may contain a terminal's control sequence or a shell's syntax.
//!
//! [`readable`] is for everything that people read, and [`shell_word`] for everything that a shell reads. The
//! other functions apply these two to a particular kind of output.

use std::ffi::OsStr;
use std::fmt::Write;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

/// Whether a character shows, or is a plain blank, as Go's `unicode.IsPrint` defines it.
pub fn is_printable(c: char) -> bool {
    let hidden = GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator);
    c == ' ' || !hidden.contains(CodePointMapData::<GeneralCategory>::new().get(c))
}

/// Whether a terminal may receive the character unescaped.
fn is_harmless(c: char) -> bool {
    is_printable(c) || (c.is_whitespace() && !c.is_control())
}

/// Shows text as it is, except that it escapes characters that do not show or that reorder others. If the
/// bytes are not UTF-8, it escapes all but printable ASCII, and also quotes and backslashes.
///
/// The result is one line, and escaping it again does not change it.
pub fn readable(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return bytes.escape_ascii().to_string();
    };
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_harmless(c) {
            out.push(c);
        } else {
            out.extend(c.escape_default());
        }
    }
    out
}

/// Like [`readable`], but keeps line breaks and tabs. A name in such a text still needs [`readable`], or it
/// could add a line.
pub fn readable_lines(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for piece in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\t')) {
        let (text, separator) = match piece {
            [text @ .., b'\r', b'\n'] => (text, "\r\n"),
            [text @ .., b'\n'] => (text, "\n"),
            [text @ .., b'\t'] => (text, "\t"),
            text => (text, ""),
        };
        out += &readable(text);
        out += separator;
    }
    out
}

/// Equivalent JSON without the characters that [`readable`] escapes. Encoders leave most of them in strings,
/// among them the 8-bit controls and the bidirectional overrides.
pub fn readable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // In valid JSON, a character below the space can only be white space between tokens.
        if c < ' ' || is_harmless(c) {
            out.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(out, "\\u{unit:04x}");
            }
        }
    }
    out
}

/// A word in the form in which a shell reads it as one, with quotes if it needs them. Characters that must
/// not reach a terminal are written with the `$'...'` quoting of bash, zsh and POSIX.1-2024.
pub fn shell_word(word: &(impl AsRef<OsStr> + ?Sized)) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:=,@%+".contains(c);
    match word.to_str() {
        // zsh expands `=name` to the path of a program.
        Some(text) if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) => {
            text.to_owned()
        }
        Some(text) if text.chars().all(is_harmless) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => {
            let mut out = String::from("$'");
            for &byte in word.as_encoded_bytes() {
                // A shell without this quoting must still see a single word, so the quote is a number, too.
                // Octal escapes end after three digits; hexadecimal ones have no portable end.
                if matches!(byte, b' '..=b'~') && !matches!(byte, b'\'' | b'\\') {
                    out.push(char::from(byte));
                } else {
                    let _ = write!(out, "\\{byte:03o}");
                }
            }
            out + "'"
        }
    }
}

/// A shell's assignment to a variable. Scripts expect etcdctl's double quotes, so these are used unless the
/// shell would interpret the value between them.
pub fn shell_assignment(variable: &str, value: &str) -> String {
    if value.chars().all(|c| is_harmless(c) && !"\"$`\\!".contains(c)) {
        format!("{variable}=\"{value}\"")
    } else {
        format!("{variable}={}", shell_word(value))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn words_are_quoted_only_where_necessary() {
        for (word, quoted) in [
            ("n1=http://10.0.0.1:2380", "n1=http://10.0.0.1:2380"),
            ("http://[::1]:2380", "'http://[::1]:2380'"),
            ("it's", r"'it'\''s'"),
            ("", "''"),
            ("=ls", "'=ls'"),
            ("a\n1\x1b['\\", r"$'a\0121\033[\047\134'"),
            ("\u{202e}", r"$'\342\200\256'"),
        ] {
            assert_eq!(shell_word(word), quoted);
        }
        assert_eq!(shell_word(OsStr::from_bytes(b"a\xff")), r"$'a\377'");
        assert_eq!(shell_assignment("A", "n 1"), "A=\"n 1\"");
    }

    #[test]
    fn a_shell_reads_back_every_printable_character() {
        let (mut script, mut expected) = (String::new(), String::new());
        for c in (' '..='~').chain(['ö']) {
            for word in [format!("{c}"), format!("{c}HOME{c}"), format!("a{c}(b)")] {
                let (assignment, quoted) = (shell_assignment("A", &word), shell_word(&word));
                script += &format!("{assignment}; printf '%s %s\\n' \"$A\" {quoted}\n");
                expected += &format!("{word} {word}\n");
            }
        }
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }

    #[test]
    fn control_characters_are_escaped_once() {
        for (bytes, text) in [
            ("Größe".as_bytes(), "Größe"),
            (b"a\nb", "a\\nb"),
            (
                "e\u{301} \u{3000}\u{202e}x".as_bytes(),
                "e\u{301} \u{3000}\\u{202e}x",
            ),
            (&[0xff, b'a'], "\\xffa"),
        ] {
            assert_eq!(readable(bytes), text);
            assert_eq!(readable(text.as_bytes()), text);
        }
        assert_eq!(readable_lines(b"a\tb\r\nc\r\x1b\n"), "a\tb\r\nc\\r\\u{1b}\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({ "name": "ö\n\\\u{7f}\u{9b}\u{202e}\u{e0001}" });
        let text = readable_json(&value.to_string());
        assert_eq!(text, r#"{"name":"ö\n\\\u007f\u009b\u202e\udb40\udc01"}"#);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
