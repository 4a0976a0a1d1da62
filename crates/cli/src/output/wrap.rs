//! Breaks text into lines.

/// Breaks a text at spaces, and within words that are longer than a line.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let word: Vec<char> = word.chars().collect();
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.len() < width => {
                line.push(' ');
                line.extend(word);
            }
            _ => lines.extend(word.chunks(width).map(String::from_iter)),
        }
    }
    lines
}

/// Wraps the sentences of a message. Indented lines are commands or lists, and long words are paths or URLs, so
/// both stay whole for copying.
pub(super) fn wrap_message(message: &str, width: usize) -> String {
    let fit = |line: &str| {
        let has_long_word = line.split(' ').any(|word| word.chars().count() > width);
        if line.starts_with(' ') || has_long_word || line.chars().count() <= width {
            line.to_owned()
        } else {
            wrap(line, width).join("\n")
        }
    };
    message.split('\n').map(fit).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_are_wrapped_but_commands_and_paths_are_not() {
        let wrapped = wrap_message(
            "one two three four\n  quorate del a b c\n\nin /a/very/long/path",
            9,
        );
        assert_eq!(
            wrapped,
            "one two\nthree\nfour\n  quorate del a b c\n\nin /a/very/long/path"
        );
    }
}
