//! The output of the commands: aligned columns for people, and bytes made readable.

mod elide;
mod escape;
mod wrap;

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

pub use elide::elide;
pub use escape::{is_printable, readable, readable_json, readable_lines, shell_assignment, shell_word};
pub use wrap::wrap;

/// Whether to send escape codes to standard output. It must be a terminal that supports them, and the user
/// must not have set `NO_COLOR` (<https://no-color.org>).
pub fn styled() -> bool {
    let unset = |name| std::env::var_os(name).is_none_or(|value| value.is_empty());
    io::stdout().is_terminal()
        && unset("NO_COLOR")
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Prints to standard output. If the reader has closed the pipe, the program ends quietly, like any filter.
pub fn print(text: &[u8]) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(text).and_then(|()| out.flush()) {
        let quiet = error.kind() == io::ErrorKind::BrokenPipe;
        if !quiet {
            eprintln!("quorate: standard output: {error}");
        }
        std::process::exit(if quiet { 0 } else { 1 });
    }
}

/// Prints stored keys and values: byte for byte into a pipe or a file, and escaped on a terminal.
pub fn print_data(bytes: &[u8]) {
    if io::stdout().is_terminal() {
        print(readable_lines(bytes).as_bytes());
    } else {
        print(bytes);
    }
}

/// A value for `--decode`, with `indent` before each line. A value of an unknown format is only escaped.
pub fn decoded(value: &[u8], indent: &str) -> String {
    let text = quorate_console::decode::describe(value).unwrap_or_else(|| readable_lines(value));
    text.lines().flat_map(|line| [indent, line, "\n"]).collect()
}

/// Prints an error or a warning to standard error, after the program's name. It is wrapped only on a terminal, so
/// that a log has it on one line.
pub fn report(text: &str) {
    let text = format!("quorate: {}", readable_lines(text.as_bytes()));
    crate::logging::print_error(&match width(&io::stderr()) {
        Some(width) => wrap::wrap_message(&text, width),
        None => text,
    });
}

/// Prints JSON text and a line break.
pub fn print_json_line(json: &str) {
    print((readable_json(json) + "\n").as_bytes());
}

/// Prints an answer of the API on one line, as the JSON gateway gives it.
pub fn print_json<M: prost::Message + prost::Name>(message: &M) {
    print_json_line(&String::from_utf8_lossy(&quorate_proto::json::encode(message)));
}

/// The width of a terminal in characters. `None` for anything else, or if the terminal does not report it.
pub fn width(of: &(impl IsTerminal + AsFd)) -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(of.as_fd()).ok()?;
    (of.is_terminal() && size.ws_col > 0).then(|| usize::from(size.ws_col))
}

/// Formats columns for standard output. On a terminal they fit its width.
pub fn columns(headings: &[&str], rows: &[Vec<String>]) -> String {
    let rows = match width(&io::stdout()) {
        Some(room) => wrapped(headings, &readable_cells(rows), room),
        None => rows.to_vec(),
    };
    table(headings, &rows, styled())
}

/// Escapes the cells of a table.
pub fn readable_cells(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    let escaped = |row: &Vec<String>| row.iter().map(|cell| readable(cell.as_bytes())).collect();
    rows.iter().map(escaped).collect()
}

/// Formats columns two spaces apart under a line of headings. The cells are escaped.
pub fn table(headings: &[&str], rows: &[Vec<String>], styled: bool) -> String {
    let rows = &readable_cells(rows);
    let widths = widths(headings, rows);
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let mut out = String::new();
        for (at, cell) in cells.enumerate() {
            if at > 0 {
                out += "  ";
            }
            out += cell;
            // The last column gets no padding.
            if at + 1 < widths.len() {
                out += &" ".repeat(widths[at].saturating_sub(length(cell)));
            }
        }
        out
    };
    let head = line(&mut headings.iter().copied());
    let mut out = if styled {
        format!("\x1b[1m{head}\x1b[0m\n")
    } else {
        format!("{head}\n")
    };
    for row in rows {
        out += line(&mut row.iter().map(String::as_str)).trim_end();
        out.push('\n');
    }
    out
}

fn length(text: &str) -> usize {
    text.chars().count()
}

/// A cell of at least this length may be an outlier.
const LONG: usize = 40;

/// How wide the columns are. A cell that is much longer than most in its column sticks out, so that it does
/// not move the other rows apart.
fn widths(headings: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let width = |(at, heading): (usize, &&str)| {
        let mut lengths: Vec<usize> = rows.iter().map(|row| length(&row[at])).collect();
        lengths.sort_unstable();
        let most = lengths
            .get(lengths.len() / 2)
            .map_or(LONG, |median| LONG.max(2 * median));
        let fitting = lengths.into_iter().rfind(|length| *length <= most);
        length(heading).max(fitting.unwrap_or_default())
    };
    headings.iter().enumerate().map(width).collect()
}

/// A cell of a table on a terminal takes at most this many lines.
const MOST_LINES: usize = 10;

/// Breaks long cells, so that the table is at most `room` wide. A row then takes several lines.
fn wrapped(headings: &[&str], rows: &[Vec<String>], room: usize) -> Vec<Vec<String>> {
    let longest = |at: usize| rows.iter().map(|row| length(&row[at])).max().unwrap_or_default();
    let mut widths: Vec<usize> = headings
        .iter()
        .enumerate()
        .map(|(at, text)| length(text).max(longest(at)))
        .collect();
    let room = room.saturating_sub(2 * headings.len().saturating_sub(1));
    let mut excess = widths.iter().sum::<usize>().saturating_sub(room);
    while excess > 0 {
        let Some(widest) = (0..widths.len()).max_by_key(|at| widths[*at]) else {
            break;
        };
        if widths[widest] <= length(headings[widest]).max(8) {
            break;
        }
        widths[widest] -= 1;
        excess -= 1;
    }
    let mut out = Vec::new();
    for row in rows {
        let cells: Vec<Vec<String>> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| broken(cell, *width))
            .collect();
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or_default() {
            out.push(
                cells
                    .iter()
                    .map(|cell| cell.get(line).cloned().unwrap_or_default())
                    .collect(),
            );
        }
    }
    out
}

/// Breaks text into lines of at most `width`, behind a punctuation mark or a blank if there is one.
fn broken(text: &str, width: usize) -> Vec<String> {
    let mut rest: Vec<char> = text.chars().collect();
    let mut lines = Vec::new();
    while rest.len() > width && lines.len() + 1 < MOST_LINES {
        let mark = rest[..width].iter().rposition(|c| ",.:/ ".contains(*c));
        let end = mark.map_or(width, |mark| mark + 1);
        lines.push(rest.drain(..end).collect());
    }
    if rest.len() > width {
        rest.truncate(width.saturating_sub(1));
        rest.push('…');
    }
    lines.push(rest.into_iter().collect());
    lines
}

/// Formats a count with the singular or the plural of its noun: `1 key`, `2 keys`.
pub fn counted(count: impl std::fmt::Display, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    let noun = if count == "1" { singular } else { plural };
    format!("{count} {noun}")
}

/// Formats a number of bytes in B, KiB, MiB and so on, in at most 9 columns.
pub fn size(bytes: i64) -> String {
    quorate_member::units::format_size(bytes.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_and_lines_have_no_trailing_blanks() {
        let rows = vec![
            vec!["a".to_owned(), "1".to_owned()],
            vec!["Größe".to_owned(), "22".to_owned()],
        ];
        assert_eq!(
            table(&["KEY", "N"], &rows, false),
            "KEY    N\na      1\nGröße  22\n"
        );
        assert!(table(&["KEY"], &[], true).starts_with("\x1b[1mKEY\x1b[0m"));
    }

    #[test]
    fn one_long_cell_does_not_move_the_others_apart() {
        let row = |key: &str, value: &str| vec![key.to_owned(), value.to_owned(), "1".to_owned()];
        let rows = [row("a", "x"), row("b", &"y".repeat(350)), row("c", "zz")];
        let text = table(&["KEY", "VALUE", "N"], &rows, false);
        let lengths: Vec<usize> = text.lines().map(length).collect();
        assert_eq!(lengths, [13, 13, 358, 13], "{text}");
        // All are long here.
        let urls = [row("a", &"u".repeat(60)), row("b", &"u".repeat(61))];
        let text = table(&["KEY", "URL", "N"], &urls, false);
        assert!(text.lines().all(|line| length(line) == 69), "{text}");
    }

    #[test]
    fn on_a_terminal_long_cells_are_broken() {
        let rows = vec![vec!["node-1.example.org:2379".to_owned(), "leader".to_owned()]];
        let fitted = table(
            &["ENDPOINT", "ROLE"],
            &wrapped(&["ENDPOINT", "ROLE"], &rows, 28),
            false,
        );
        assert_eq!(
            fitted,
            "ENDPOINT             ROLE\nnode-1.example.org:  leader\n2379\n"
        );
        let value = broken(&"v".repeat(1000), 10);
        assert_eq!((value.len(), value[9].as_str()), (10, "vvvvvvvvv…"));
    }

    #[test]
    fn cells_are_escaped_before_they_are_measured() {
        let rows = [vec!["a\n\x1b".to_owned(), "1".to_owned()]];
        assert_eq!(
            table(&["KEY", "N"], &rows, false),
            "KEY        N\na\\n\\u{1b}  1\n"
        );
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(
            (size(17), size(24_576)),
            ("17 B".to_owned(), "24.0 KiB".to_owned())
        );
        assert_eq!([size(1_048_575), size(2 << 30)], ["1.0 MiB", "2.0 GiB"]);
    }
}
