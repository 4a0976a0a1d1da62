//! Keeps the output of `history` and `revert` within 80 columns. All text is escaped already.

use crate::output::elide;

/// The longest line, in columns.
pub const WIDTH: usize = 80;

/// The length in bytes of the longest start of `text` that fits into `width` columns.
fn fitting(text: &str, width: usize) -> usize {
    let mut end = text.char_indices().nth(width).map_or(text.len(), |(end, _)| end);
    while elide(&text[..end], width) != text[..end] {
        end = text[..end].char_indices().next_back().map_or(0, |(last, _)| last);
    }
    end
}

/// Shortens text to `width` columns.
pub fn cut(text: &str, width: usize) -> String {
    if fitting(text, width) == text.len() {
        return text.to_owned();
    }
    format!("{}…", &text[..fitting(text, width - 1)])
}

/// The width of a short text in columns.
pub fn columns(text: &str) -> usize {
    (0..=WIDTH)
        .find(|width| elide(text, *width) == text)
        .unwrap_or(WIDTH)
}

/// `start` followed by `text`, which continues on lines that are indented as far. It breaks at a space if there
/// is one.
pub fn hanging(start: &str, text: &str) -> String {
    let indent = columns(start);
    let width = WIDTH.saturating_sub(indent).max(10);
    let (mut out, mut rest) = (start.to_owned(), text);
    while let limit = fitting(rest, width)
        && let Some(next) = rest[limit..].chars().next()
    {
        let space = rest[..limit + next.len_utf8()]
            .rfind(' ')
            .filter(|space| *space > 0);
        let (line, after) = space.map_or(rest.split_at(limit), |space| (&rest[..space], &rest[space + 1..]));
        out += &format!("{line}\n{:indent$}", "");
        rest = after;
    }
    out + rest + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_broken_without_loss() {
        assert_eq!(hanging("1  ", "put k"), "1  put k\n");
        let key = "ä".repeat(100);
        let text = hanging("1  ", &format!("put {key}"));
        assert_eq!(text, format!("1  put\n   {}\n   {}\n", &key[..154], &key[154..]));
        assert_eq!((cut("äbc", 3), cut("äbcd", 3)), ("äbc".into(), "äb…".into()));
        let wide = "語".repeat(50);
        assert_eq!(
            hanging("1  ", &wide),
            format!("1  {}\n   {}\n", &wide[..114], &wide[114..])
        );
        assert_eq!((cut(&wide, 6), columns("語a")), ("語語…".into(), 3));
    }
}
