//! Tables with one line for each row, narrowed to a given width, and the cells that `top`, `locks` and
//! `lease list` share.

use std::io;

use quorate_admin::activity::Owner;

use crate::output;

/// A column is not narrowed below this, so that a lease ID or an IPv4 address stays whole.
const MIN_WIDTH: usize = 16;

/// The width of standard output: the terminal's, or 80 columns.
pub fn stdout_width() -> usize {
    output::width(&io::stdout()).unwrap_or(80)
}

/// Formats a table. The widest columns are narrowed until it fits, and their long cells lose their middle.
pub fn fitted(headings: &[&str], rows: &[Vec<String>], width: usize) -> String {
    let mut rows = output::readable_cells(rows);
    let widest_cell = |at: usize| {
        let cells = rows.iter().map(|row| row[at].as_str()).chain([headings[at]]);
        cells.map(display_width).max().unwrap_or(0).min(width)
    };
    let mut widths: Vec<usize> = (0..headings.len()).map(widest_cell).collect();
    let room = width.saturating_sub(2 * (headings.len() - 1));
    for floor in [MIN_WIDTH, 1] {
        while widths.iter().sum::<usize>() > room {
            let narrowable = (0..widths.len()).filter(|at| widths[*at] > floor.max(headings[*at].len()));
            let Some(at) = narrowable.max_by_key(|at| widths[*at]) else {
                break;
            };
            widths[at] -= 1;
        }
    }
    for row in &mut rows {
        for (cell, width) in row.iter_mut().zip(&widths) {
            *cell = output::elide(cell, *width);
            *cell += &" ".repeat(width.saturating_sub(display_width(cell)));
        }
    }
    let headings = headings
        .iter()
        .zip(&widths)
        .map(|(text, width)| format!("{text:width$}"));
    let lines = std::iter::once(headings.collect()).chain(rows);
    let mut text = String::new();
    for (at, cells) in lines.enumerate() {
        let mut line = cells.join("  ").trim_end().to_owned();
        if display_width(&line) > width {
            line = output::elide(&line, width);
        }
        if at == 0 && output::styled() {
            text += &format!("\x1b[1m{line}\x1b[0m\n");
        } else {
            text += &format!("{line}\n");
        }
    }
    text
}

/// The width that [`output::elide`] assumes, except for its own ellipsis.
fn display_width(text: &str) -> usize {
    text.chars()
        .map(|c| if c < '\u{1100}' || c == '…' { 1 } else { 2 })
        .sum()
}

/// `user@address`, or as much of it as is known.
pub fn client(address: Option<&str>, user: Option<&str>) -> String {
    match (user, address) {
        (Some(user), Some(address)) => format!("{user}@{address}"),
        (Some(known), None) | (None, Some(known)) => known.to_owned(),
        (None, None) => "-".to_owned(),
    }
}

/// The client that keeps a lease alive.
pub fn owner(owner: Option<&Owner>) -> String {
    owner.map_or_else(
        || "-".to_owned(),
        |owner| client(owner.client.as_deref(), owner.user.as_deref()),
    )
}

/// Seconds in the largest unit that leaves at least two of it. `-` if they are unknown.
pub fn seconds(seconds: Option<i64>) -> String {
    let Some(seconds) = seconds else {
        return "-".to_owned();
    };
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds >= 2 * length)
        .unwrap_or((1, "s"));
    format!("{}{unit}", seconds / length)
}

/// The time since a moment.
pub fn since(time: Option<quorate_admin::Millis>) -> String {
    seconds(time.map(|time| (quorate_member::now_millis().saturating_sub(time) / 1000) as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_cells_are_escaped_and_narrowed_but_an_id_stays_whole() {
        let rows = [
            vec![
                format!("a\n{}z", "k".repeat(200)),
                "0123456789abcdef".into(),
                "v".repeat(30),
            ],
            vec!["b".into(), "1".into(), String::new()],
        ];
        let text = fitted(&["KEY", "ID", "VALUE"], &rows, 56);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            lines,
            [
                "a\\nkkkkk…kkkkkkkkz  0123456789abcdef  vvvvvvvv…vvvvvvvvv",
                "b                   1"
            ]
        );
    }
}
