//! Shortens a line of text to a number of terminal columns.

/// An upper bound of a character's width. No character before the Hangul Jamo is double width.
fn columns(c: char) -> usize {
    if c < '\u{1100}' { 1 } else { 2 }
}

/// The characters that fit in `room` columns.
fn fitting(text: impl Iterator<Item = char>, room: usize) -> impl Iterator<Item = char> {
    text.scan(room, |room, c| {
        *room = room.checked_sub(columns(c))?;
        Some(c)
    })
}

/// Replaces the middle of escaped text by an ellipsis if it is wider than `room`. Keys that share a long prefix
/// differ at their ends, so both ends are kept.
pub fn elide(text: &str, room: usize) -> String {
    if text.chars().map(columns).sum::<usize>() <= room {
        return text.to_owned();
    }
    let room = room.saturating_sub(1);
    let tail: Vec<char> = fitting(text.chars().rev(), room - room / 2).collect();
    let head = fitting(text.chars(), room / 2);
    head.chain(['…']).chain(tail.into_iter().rev()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_are_kept() {
        assert_eq!(elide("abcdef", 6), "abcdef");
        assert_eq!(elide("abcdefg", 6), "ab…efg");
        assert_eq!(elide("一二三四五", 9), "一二…四五");
    }
}
