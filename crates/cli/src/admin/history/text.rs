//! Keeps the output of `history` and `revert` within 80 columns. All text is escaped already.

/// The longest line, in characters.
pub const WIDTH: usize = 80;

/// Shortens text to `width` characters.
pub fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width - 1).chain(['…']).collect()
}

/// `start` followed by `text`, which continues on lines that are indented as far. It breaks at a space if there
/// is one.
pub fn hanging(start: &str, text: &str) -> String {
    let indent = start.chars().count();
    let width = WIDTH.saturating_sub(indent).max(10);
    let (mut out, mut rest) = (start.to_owned(), text);
    while let Some((limit, next)) = rest.char_indices().nth(width) {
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
    }
}
