//! The four-letter words: monitoring commands that a client sends in place of its first frame.

use crate::Frontend;

/// The response to a word.
pub(crate) async fn answer(_frontend: &Frontend, word: &str) -> String {
    match word {
        "ruok" => "imok".into(),
        "isro" => "rw".into(),
        _ => format!("{word} is not executed because it is not in the whitelist.\n"),
    }
}
