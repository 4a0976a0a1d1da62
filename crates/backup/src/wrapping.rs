//! Recognizes a snapshot that was compressed, packed or encrypted, so that it is not reported as damaged.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use flate2::read::MultiGzDecoder;
use quorate_archive::ENCRYPTED_PREFIX;

use crate::encryption::{MAX_HEADER_BYTES, STANZA};

/// What encloses a snapshot. The text follows the file's name, and gives the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wrapping {
    /// Quorate's encryption.
    #[error("is encrypted: give its key with --backup-key-file")]
    Encrypted,
    /// An age file without Quorate's proof of who wrote it.
    #[error(
        "was encrypted with age, not by Quorate, so it cannot be authenticated: if you trust it, decrypt it with \
         `age --decrypt`, and use the result without --backup-key-file"
    )]
    Age,
    /// See [`gunzip`].
    #[error("is compressed with gzip: unpack it with `gunzip`")]
    Gzip,
    /// Another format, and the command that unpacks it.
    #[error("is in {0} format: unpack it with `{1}`")]
    Other(&'static str, &'static str),
}

/// The offset and bytes that identify each format.
const SIGNATURES: &[(usize, &[u8], Wrapping)] = &[
    (0, b"\x1f\x8b", Wrapping::Gzip),
    (0, b"-----BEGIN AGE ENCRYPTED FILE-----", Wrapping::Age),
    (0, b"\x28\xb5\x2f\xfd", Wrapping::Other("zstd", "unzstd")),
    (0, b"\xfd7zXZ\0", Wrapping::Other("xz", "unxz")),
    (0, b"BZh", Wrapping::Other("bzip2", "bunzip2")),
    (0, b"\x04\x22\x4d\x18", Wrapping::Other("lz4", "unlz4")),
    (0, b"PK\x03\x04", Wrapping::Other("zip", "unzip")),
    (0, b"7z\xbc\xaf\x27\x1c", Wrapping::Other("7z", "7z x")),
    (257, b"ustar", Wrapping::Other("tar", "tar -xf")),
];

impl Wrapping {
    /// `None` for any other file, also one that cannot be read: its reader reports that. A pipe is not consumed.
    pub fn of(file: &File) -> Option<Wrapping> {
        let mut start = vec![0; file.metadata().ok()?.len().min(MAX_HEADER_BYTES) as usize];
        file.read_exact_at(&mut start, 0).ok()?;
        Wrapping::of_start(&start)
    }

    fn of_start(start: &[u8]) -> Option<Wrapping> {
        let contains = |part: &[u8]| start.windows(part.len()).any(|it| it == part);
        // A database begins with the number of its first page.
        if start.first() == Some(&0) {
            return None;
        }
        if start.starts_with(ENCRYPTED_PREFIX) {
            // A header that is cut off may have lost our stanza.
            let is_foreign = contains(b"\n--- ") && !contains(format!("\n-> {STANZA} ").as_bytes());
            return Some(if is_foreign {
                Wrapping::Age
            } else {
                Wrapping::Encrypted
            });
        }
        let has = |at: usize, bytes| start.get(at..).is_some_and(|rest| rest.starts_with(bytes));
        let found = SIGNATURES.iter().find(|(at, bytes, _)| has(*at, *bytes));
        found.map(|(_, _, wrapping)| *wrapping)
    }
}

/// Decompresses a file in gzip format, which can be a thousand times as large. It writes at most `limit` bytes.
///
/// # Errors
/// If it is damaged or exceeds the limit, or reading or writing fails.
pub fn gunzip(input: &mut dyn Read, output: &mut dyn Write, limit: u64) -> io::Result<()> {
    let mut content = MultiGzDecoder::new(input);
    io::copy(&mut content.by_ref().take(limit), output)?;
    if content.read(&mut [0])? > 0 {
        let why = format!("it needs more than the {limit} bytes of disk space that it may use");
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    output.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompression_stops_at_its_limit() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[0; 1000]).unwrap();
        let compressed = encoder.finish().unwrap();
        for limit in [0, 999, 1000] {
            let mut output = Vec::new();
            let result = gunzip(&mut &compressed[..], &mut output, limit);
            assert_eq!((result.is_ok(), output.len() as u64), (limit == 1000, limit));
        }
    }

    #[test]
    fn a_database_or_a_short_file_has_no_wrapping() {
        let mut start = vec![0; 512];
        start[257..262].copy_from_slice(b"ustar");
        assert_eq!(Wrapping::of_start(&start), None);
        start[0] = b'a';
        assert!(matches!(
            Wrapping::of_start(&start),
            Some(Wrapping::Other("tar", _))
        ));
        for length in 0..262 {
            assert_eq!(Wrapping::of_start(&start[..length]), None);
        }
    }

    #[test]
    fn only_a_whole_header_without_our_stanza_is_foreign() {
        for (header, expected) in [
            ("-> X25519 a\nb\n-> quorate c\nd\n--- e", Wrapping::Encrypted),
            ("-> X25519 a\nb\n-> quo", Wrapping::Encrypted),
            ("-> X25519 a\nb\n--- e", Wrapping::Age),
            ("-> scrypt a 18\nb\n--- e", Wrapping::Age),
        ] {
            let start = format!("age-encryption.org/v1\n{header}");
            assert_eq!(Wrapping::of_start(start.as_bytes()), Some(expected), "{header}");
        }
    }
}
