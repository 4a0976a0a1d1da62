//! Describes values that are not text: Kubernetes objects and gzip streams. An object's kind and metadata have the same
//! field numbers in every version, so they are shown by name. The rest is shown by number, which needs no schema.

mod protobuf;

use std::fmt::{self, Write};
use std::io::Read;

use flate2::read::MultiGzDecoder;

/// The limit on a description, and on what is decompressed for it.
const MAX_BYTES: usize = 2 << 20;
/// The memory that [`describe`] may use.
pub(crate) const MEMORY_BYTES: usize = 2 * MAX_BYTES;

const KUBERNETES: &[u8] = b"k8s\0";
const GZIP: &[u8] = &[0x1f, 0x8b];

/// A text that refuses to grow beyond the limit.
struct Bounded(String);

impl Write for Bounded {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let fitting = text.floor_char_boundary(MAX_BYTES - self.0.len());
        self.0.push_str(&text[..fitting]);
        (fitting == text.len()).then_some(()).ok_or(fmt::Error)
    }
}

/// Describes a value in lines without control characters, or returns `None` if it has neither format.
pub fn describe(value: &[u8]) -> Option<String> {
    let mut out = Bounded(String::new());
    let written = match value.strip_prefix(KUBERNETES) {
        Some(object) => protobuf::kubernetes(&mut out, object),
        None if value.starts_with(GZIP) => gzip(&mut out, value),
        None => return None,
    };
    if written.is_err() {
        out.0.push_str("\n(truncated at 2 MiB)");
    }
    out.0.truncate(out.0.trim_end_matches('\n').len());
    Some(out.0)
}

fn gzip(out: &mut Bounded, value: &[u8]) -> fmt::Result {
    let mut plain = Vec::new();
    if let Err(error) = MultiGzDecoder::new(value)
        .take(MAX_BYTES as u64 + 1)
        .read_to_end(&mut plain)
    {
        return write!(out, "(not a valid gzip stream: {error})");
    }
    match plain
        .strip_prefix(KUBERNETES)
        .filter(|_| plain.len() <= MAX_BYTES)
    {
        Some(object) => protobuf::kubernetes(out, object),
        None => escaped(out, &plain, "\n\t\"'\\"),
    }
}

/// Writes bytes as text, with Rust's escapes for all that needs one and is not `kept`.
fn escaped(out: &mut Bounded, bytes: &[u8], kept: &str) -> fmt::Result {
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if kept.contains(c) {
                out.write_char(c)
            } else {
                write!(out, "{}", c.escape_debug())
            }?;
        }
        write!(out, "{}", chunk.invalid().escape_ascii())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        prost::encoding::bytes::encode(number, &parts.concat(), &mut out);
        out
    }

    fn pod(spec: &[u8]) -> Vec<u8> {
        let pair =
            |number, key: &[u8], value: &[u8]| field(number, &[&field(1, &[key]), &field(2, &[value])]);
        let metadata = field(
            1,
            &[
                &field(1, &[b"web\x1b"]),
                &field(2, &[]),
                &field(8, &[&[8, 60, 16, 0]]),
                &pair(11, b"app", b"hi"),
                &pair(11, b"tier", b""),
            ],
        );
        [
            KUBERNETES,
            &pair(1, b"v1", b"Pod"),
            &field(2, &[&metadata, &field(2, &[spec])]),
            &field(3, &[]),
        ]
        .concat()
    }

    fn compressed(plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        flate2::read::GzEncoder::new(plain, flate2::Compression::fast())
            .read_to_end(&mut out)
            .unwrap();
        out
    }

    #[test]
    fn metadata_has_names_and_the_rest_has_numbers() {
        let value = pod(&[
            field(2, &[&field(1, &[&[b'n'; 40]])]),
            field(3, &[b"a\nb"]),
            vec![32, 30],
        ]
        .concat());
        let lines = [
            "apiVersion: \"v1\"",
            "kind: \"Pod\"",
            "metadata:",
            "  name: \"web\\u{1b}\"",
            "  creationTimestamp: 1970-01-01T00:01:00Z",
            "  labels:",
            "    app: \"hi\"",
            "    tier: \"\"",
            "2:",
            "  2:",
            &format!("    1: \"{}\"", "n".repeat(40)),
            "  3: \"a\\nb\"",
            "  4: 30",
        ];
        assert_eq!(describe(&value).unwrap(), lines.join("\n"));
        assert_eq!(describe(&compressed(&value)), describe(&value));
        assert_eq!(describe(b"{}"), None);
    }

    #[test]
    fn hostile_values_stay_within_the_limits() {
        let bomb = describe(&compressed(&vec![b'a'; 2 * MAX_BYTES])).unwrap();
        assert!(bomb.len() < MAX_BYTES + 30 && bomb.ends_with("(truncated at 2 MiB)"));
        assert!(
            describe(&compressed(b"text")[..15])
                .unwrap()
                .starts_with("(not a valid")
        );
        let deep = (0..5000).fold(Vec::new(), |inner, _| field(1, &[&inner]));
        assert!(describe(&pod(&deep)).unwrap().lines().count() < 50);
        let valid = pod(&[32, 30]);
        for bit in 32..8 * valid.len() {
            let mut damaged = valid.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(
                !describe(&damaged)
                    .unwrap()
                    .contains(|c: char| c.is_control() && c != '\n')
            );
        }
    }
}
