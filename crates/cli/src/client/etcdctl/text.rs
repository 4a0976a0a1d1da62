//! The pieces of what etcdctl prints as text: lines of fields, pairs of lines for key and value, Go's quoting
//! and sizes, and tables with borders.

use std::time::Duration;

use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mvccpb::KeyValue;

use crate::output::{is_printable, readable_cells};

/// Text in the making. Keys and values may be any bytes.
#[derive(Debug, Default)]
pub struct Lines {
    /// What is to be printed.
    pub out: Vec<u8>,
    /// `--hex`: bytes, or ids, in hexadecimal.
    pub hex: bool,
}

impl Lines {
    /// Adds a line.
    pub fn line(&mut self, text: impl AsRef<[u8]>) {
        self.out.extend_from_slice(text.as_ref());
        self.out.push(b'\n');
    }

    /// `-w simple` of a pair: key and value on lines of their own.
    pub fn pair(&mut self, pair: &KeyValue) {
        self.line(self.bytes(&pair.key));
        self.line(self.bytes(&pair.value));
    }

    /// Bytes as they are, or in hexadecimal.
    pub fn bytes(&self, bytes: &[u8]) -> Vec<u8> {
        match self.hex {
            true => bytes
                .iter()
                .flat_map(|byte| format!("\\x{byte:02x}").into_bytes())
                .collect(),
            false => bytes.to_vec(),
        }
    }

    /// `-w fields` of a value that is a number or a word.
    pub fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        self.line(format!("\"{name}\" : {value}"));
    }

    /// `-w fields` of text.
    pub fn text(&mut self, name: &str, bytes: &[u8]) {
        self.field(name, quoted(bytes));
    }

    /// `-w fields` of the id of a member or a cluster.
    pub fn id(&mut self, name: &str, id: u64) {
        match self.hex {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    /// `-w fields` of a lease.
    pub fn lease(&mut self, name: &str, id: i64) {
        match self.hex {
            true => self.field(name, format_args!("{id:016x}")),
            false => self.field(name, id),
        }
    }

    /// `-w fields` of what every answer begins with.
    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Answers that are not about keys have no revision.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    /// `-w fields` of a pair, with a word before each name.
    pub fn pair_fields(&mut self, before: &str, pair: &KeyValue) {
        self.text(&format!("{before}Key"), &pair.key);
        self.field(&format!("{before}CreateRevision"), pair.create_revision);
        self.field(&format!("{before}ModRevision"), pair.mod_revision);
        self.field(&format!("{before}Version"), pair.version);
        self.text(&format!("{before}Value"), &pair.value);
        self.lease(&format!("{before}Lease"), pair.lease);
    }
}

/// Bytes in quotes, as Go's `%q` writes them.
pub fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                '\x07' => out += "\\a",
                '\x08' => out += "\\b",
                '\x0b' => out += "\\v",
                '\x0c' => out += "\\f",
                '\n' => out += "\\n",
                '\r' => out += "\\r",
                '\t' => out += "\\t",
                _ if is_printable(c) => out.push(c),
                _ if c.is_ascii() => out += &format!("\\x{:02x}", u32::from(c)),
                _ if c <= '\u{ffff}' => out += &format!("\\u{:04x}", u32::from(c)),
                _ => out += &format!("\\U{:08x}", u32::from(c)),
            }
        }
        for byte in chunk.invalid() {
            out += &format!("\\x{byte:02x}");
        }
    }
    out + "\""
}

/// A number of bytes as etcdctl rounds it. Like etcdctl, it shows a negative number, which means no limit, as
/// a very large one.
pub fn size(bytes: i64) -> String {
    let mut value = bytes.cast_unsigned() as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    for larger in units {
        if value < 1000.0 {
            break;
        }
        value /= 1000.0;
        unit = larger;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    match unit == "B" || value >= 10.0 {
        true => format!("{value:.0} {unit}"),
        false => format!("{value:.1} {unit}"),
    }
}

/// A time as Go writes it: `11.18749ms`, `1m2.5s`.
pub fn duration(time: Duration) -> String {
    let trimmed = |value: f64, digits: usize| {
        let text = format!("{value:.digits$}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let (nanos, seconds) = (time.as_nanos(), time.as_secs());
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => trimmed(nanos as f64 / 1e3, 3) + "µs",
        1_000_000..1_000_000_000 => trimmed(nanos as f64 / 1e6, 6) + "ms",
        _ => {
            let rest = trimmed((seconds % 60) as f64 + f64::from(time.subsec_nanos()) / 1e9, 9) + "s";
            match (seconds / 3600, seconds / 60 % 60) {
                (0, 0) => rest,
                (0, minutes) => format!("{minutes}m{rest}"),
                (hours, minutes) => format!("{hours}h{minutes}m{rest}"),
            }
        }
    }
}

/// Headings and rows.
pub type Table = (&'static [&'static str], Vec<Vec<String>>);

/// `-w simple` of a table: its rows, with commas.
pub fn rows(table: &Table) -> String {
    let rows = readable_cells(&table.1);
    rows.iter().map(|row| row.join(", ") + "\n").collect()
}

/// `-w table`: a table with borders.
pub fn bordered((headings, rows): &Table) -> String {
    let rows = &readable_cells(rows);
    let length = |text: &str| text.chars().count();
    let width = |(at, heading): (usize, &&str)| {
        let cells = rows.iter().map(|row| length(&row[at]));
        cells.chain([length(heading)]).max().unwrap_or_default()
    };
    let widths: Vec<usize> = headings.iter().enumerate().map(width).collect();
    let border: String = widths
        .iter()
        .map(|width| format!("+{}", "-".repeat(width + 2)))
        .collect();
    let centered = headings
        .iter()
        .zip(&widths)
        .map(|(text, width)| format!("| {text:^width$} "));
    let mut out = format!("{border}+\n{}|\n{border}+\n", centered.collect::<String>());
    for row in rows {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(text, width)| format!("| {text:>width$} "));
        out += &format!("{}|\n", cells.collect::<String>());
    }
    match rows.is_empty() {
        true => out,
        false => out + &border + "+\n",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_quoted_as_in_go() {
        assert_eq!(quoted(b"a\"\\\n\x01\x7f\xff"), r#""a\"\\\n\x01\x7f\xff""#);
        assert_eq!(
            quoted("Größe \u{85}\u{a0}".as_bytes()),
            "\"Größe \\u0085\\u00a0\""
        );
        assert_eq!(
            quoted("a\u{200b}\u{301}\u{e0001}".as_bytes()),
            "\"a\\u200b\u{301}\\U000e0001\""
        );
    }

    #[test]
    fn sizes_are_rounded_as_etcdctl_does() {
        let sizes = [0, 999, 1000, 20_480, 9_960, 2_147_483_648, -1].map(size);
        assert_eq!(
            sizes,
            ["0 B", "999 B", "1.0 kB", "20 kB", "10 kB", "2.1 GB", "18 EB"]
        );
    }

    #[test]
    fn times_are_written_as_in_go() {
        for (nanos, text) in [
            (7, "7ns"),
            (1_500, "1.5µs"),
            (11_187_490, "11.18749ms"),
            (2_000_000_000, "2s"),
            (62_500_000_000, "1m2.5s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), text);
        }
    }

    #[test]
    fn tables_have_borders_and_headings_in_the_middle() {
        let table: Table = (
            &["ID", "STATUS"],
            vec![vec!["1234567".into(), "unstarted".into()]],
        );
        assert_eq!(
            bordered(&table),
            "+---------+-----------+\n|   ID    |  STATUS   |\n+---------+-----------+\n\
             | 1234567 | unstarted |\n+---------+-----------+\n"
        );
        assert_eq!(rows(&table), "1234567, unstarted\n");
    }
}
