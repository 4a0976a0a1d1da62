//! The generated pages in `docs/reference`: a check that each is current, and Markdown helpers. The unit tests
//! of the binary include this file too, because only they can reach the parser and the table of flags.

use std::fs;
use std::path::Path;

/// The command that rewrites all generated pages.
const REGENERATE: &str = "UPDATE_REFERENCE=1 cargo test --workspace --bin quorate --test all reference::";

/// Fails unless the page has this content. If `UPDATE_REFERENCE` is set, writes the page instead.
pub fn check_page(name: &str, content: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    let path = dir.join(name);
    let expected = format!(
        "<!-- Generated file. To update it, run: {REGENERATE} -->\n\n{}\n",
        content.trim_end()
    );
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::create_dir_all(&dir).expect("the directory of the reference");
        fs::write(&path, &expected).expect("a writable page");
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    let difference = found
        .lines()
        .zip(expected.lines())
        .find(|(found, expected)| found != expected);
    assert!(
        found == expected,
        "docs/reference/{name} is out of date. To regenerate it, run:\n  {REGENERATE}\n\
         First differing line (page, code): {difference:#?}"
    );
}

/// A Markdown table, followed by an empty line.
pub fn table(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut text = format!(
        "| {} |\n|{}\n",
        headings.join(" | "),
        " --- |".repeat(headings.len())
    );
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text + "\n"
}

/// Converts plain help text to Markdown. Flags, identifiers and words that Markdown would interpret become
/// code, and so do commands in single quotes.
pub fn prose(text: &str) -> String {
    let mut words = Vec::new();
    let mut rest = text.split(' ');
    while let Some(word) = rest.next() {
        let mut word = word.to_owned();
        if word.starts_with('\'') {
            while word.matches('\'').count() < 2
                && let Some(next) = rest.next()
            {
                word = format!("{word} {next}");
            }
        }
        let core = word
            .trim_start_matches('(')
            .trim_end_matches(['.', ',', ';', ':', ')', ']']);
        let quoted = core.strip_prefix('\'').and_then(|core| core.strip_suffix('\''));
        let is_code =
            core.starts_with('-') || core.contains(['_', '*', '<', '>', '=']) || core.contains("://");
        words.push(match quoted {
            Some(code) if !code.is_empty() => word.replacen(core, &format!("`{code}`"), 1),
            _ if is_code => word.replacen(core, &format!("`{core}`"), 1),
            _ => word.clone(),
        });
    }
    words.join(" ")
}
