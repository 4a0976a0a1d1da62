//! The checksum of the `identity` file. Earlier releases reject unknown fields, so it is written as white space
//! after the JSON object: one line with the CRC32C of all bytes before it, from the lowest bit up, with a space for
//! 0 and a tab for 1. Such a release ignores the line, and drops it when it rewrites the file.

/// What a file's last line says about the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checksum {
    Matches,
    /// The file ends with the line of its closing brace.
    Absent,
    Differs,
}

/// The line that follows `text`.
pub(super) fn line(text: &[u8]) -> Vec<u8> {
    let sum = crc32c::crc32c(text);
    let digits = (0..32).map(|bit| if sum >> bit & 1 == 0 { b' ' } else { b'\t' });
    digits.chain(*b"\n").collect()
}

pub(super) fn verify(file: &[u8]) -> Checksum {
    let end = file
        .iter()
        .rposition(|byte| *byte == b'}')
        .map_or(0, |brace| brace + 1);
    match &file[end..] {
        [] | [b'\n'] => Checksum::Absent,
        [b'\n', last @ ..] if *last == line(&file[..=end]) => Checksum::Matches,
        _ => Checksum::Differs,
    }
}

/// Corrects one flipped bit, if that makes the checksum match.
pub(super) fn correct(file: &mut [u8]) {
    if verify(file) != Checksum::Differs {
        return;
    }
    for bit in 0..8 * file.len() {
        file[bit / 8] ^= 1 << (bit % 8);
        if verify(file) == Checksum::Matches {
            return;
        }
        file[bit / 8] ^= 1 << (bit % 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_noticed_and_can_be_corrected() {
        let text = b"{\n  \"a\": {}\n}\n";
        assert_eq!(verify(text), Checksum::Absent);
        let file = [&text[..], &line(text)].concat();
        assert_eq!(verify(&file), Checksum::Matches);
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify(&flipped), Checksum::Differs, "bit {bit}");
            correct(&mut flipped);
            assert_eq!(flipped, file);
        }
    }
}
