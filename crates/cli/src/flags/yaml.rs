//! The syntax of configuration files: YAML with keys at the top, and keys below some of them. Which keys
//! there are and what they mean is in [`super::file`].

use std::collections::{BTreeMap, BTreeSet};

use saphyr_parser::{Event, Parser, ScalarStyle, Span};

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Nothing, `~` or `null`.
    Null,
    /// Text without quotes. It may stand for a number or a boolean.
    Plain(String),
    /// Text in quotes, or a block of text.
    Quoted(String),
    /// A list.
    List(Vec<Value>),
    /// Keys below this one.
    Keys(Vec<Entry>),
}

impl Value {
    /// The approximate size of a copy in bytes.
    fn size(&self) -> usize {
        size_of::<Entry>()
            + match self {
                Value::Null => 0,
                Value::Plain(text) | Value::Quoted(text) => text.len(),
                Value::List(items) => items.iter().map(Value::size).sum(),
                Value::Keys(entries) => entries
                    .iter()
                    .map(|entry| entry.key.len() + entry.value.size())
                    .sum(),
            }
    }
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// Where it is, from 1 on.
    pub line: usize,
    /// Its value.
    pub value: Value,
    /// Whether the value, or a part of it, defines an anchor.
    pub has_anchor: bool,
}

/// What is wrong, and in which line.
#[derive(Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// From 1 on.
    pub line: usize,
    /// A sentence without its full stop.
    pub what: String,
}

type Result<T> = std::result::Result<T, SyntaxError>;

fn wrong<T>(line: usize, what: impl Into<String>) -> Result<T> {
    let what = what.into();
    Err(SyntaxError { line, what })
}

/// Limits the recursion of the reader. etcd's own keys need three levels.
const MAX_DEPTH: usize = 16;

/// Limits the bytes that anchors and aliases copy. Aliases of aliases grow exponentially.
const MAX_COPIED_BYTES: usize = 1 << 20;

/// Reads a whole file, and resolves its aliases and merge keys. A key that occurs twice is returned twice.
pub fn parse(text: &str) -> Result<Vec<Entry>> {
    read(text).map_err(|error| {
        // The parser notices these mistakes only later, and reports something else.
        let mut lines = text.lines().zip(1..);
        let likely = lines.find_map(|(text, line)| Some((line, common_mistake(text)?.to_owned())));
        likely.map_or(error, |(line, what)| SyntaxError { line, what })
    })
}

/// The mistake in a line that editors and web pages commonly cause. Only for files that are invalid anyway.
fn common_mistake(line: &str) -> Option<&'static str> {
    let line = line.trim_start_matches(['\u{feff}', ' ']);
    let (key, value) = line.split_once(':').unwrap_or((line, ""));
    if line.trim().is_empty() || line.starts_with('#') {
        None
    } else if line.starts_with('\t') {
        Some("the line is indented with a tab; YAML requires spaces")
    } else if line.starts_with("```") {
        Some("this is a Markdown code fence; remove the line")
    } else if line.starts_with("//") {
        Some("a comment must begin with #")
    } else if key.contains(is_unusual_space) || value.starts_with(is_unusual_space) {
        Some(UNUSUAL_SPACE)
    } else {
        None
    }
}

const UNUSUAL_SPACE: &str = "the line has a no-break or other Unicode space; use a plain space";

fn is_unusual_space(c: char) -> bool {
    c.is_whitespace() && !c.is_ascii()
}

fn read(text: &str) -> Result<Vec<Entry>> {
    // Some Windows editors begin a file with a byte-order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        copied_bytes: 0,
    };
    let mut entries = Vec::new();
    let mut documents = 0;
    loop {
        let (event, line) = reader.next()?;
        match event {
            Event::StreamEnd => return Ok(entries),
            Event::DocumentStart(_) => documents += 1,
            Event::StreamStart | Event::DocumentEnd | Event::Nothing => {}
            // Templates often end with `---`, which begins an empty document.
            Event::Scalar(text, ScalarStyle::Plain, ..) if is_null(&text) => {}
            _ if documents > 1 => return wrong(line, "only one YAML document is allowed"),
            Event::MappingStart(..) => entries = reader.keys(1)?,
            _ => return wrong(line, "expected 'key: value'"),
        }
    }
}

fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

struct Reader<'a> {
    events: Parser<'a, saphyr_parser::StrInput<'a>>,
    /// The values of YAML anchors, for aliases further below.
    anchors: BTreeMap<usize, Value>,
    copied_bytes: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize)> {
        match self.events.next_event() {
            Some(Ok((event, Span { start, .. }))) => Ok((event, start.line())),
            Some(Err(error)) => wrong(error.marker().line(), error.info()),
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    /// Reads keys and values up to the end of a mapping at this depth.
    fn keys(&mut self, depth: usize) -> Result<Vec<Entry>> {
        // Each entry, and whether a merge key brought it.
        let mut entries: Vec<(Entry, bool)> = Vec::new();
        loop {
            let (event, line) = self.next()?;
            let (key, style) = match event {
                Event::MappingEnd => return Ok(entries.into_iter().map(|(entry, _)| entry).collect()),
                Event::Scalar(key, ..) if key.contains(is_unusual_space) => {
                    return wrong(line, UNUSUAL_SPACE);
                }
                Event::Scalar(key, style, ..) => (key.into_owned(), style),
                _ => return wrong(line, "a key must be a string"),
            };
            let anchors_before = self.anchors.len();
            let (event, at) = self.next()?;
            let value = self.value(event, at, depth)?;
            if key == "<<" && style == ScalarStyle::Plain {
                // In etcd's parser, unlike in the YAML specification, a merged key overrides an earlier one.
                // Both are returned, so the user is told which one counts.
                entries.extend(merged(value, line)?.into_iter().map(|entry| (entry, true)));
            } else {
                entries.retain(|(entry, is_merged)| !is_merged || entry.key != key);
                let has_anchor = self.anchors.len() > anchors_before;
                entries.push((
                    Entry {
                        key,
                        line,
                        value,
                        has_anchor,
                    },
                    false,
                ));
            }
        }
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items),
                (event, line) => items.push(self.value(event, line, depth)?),
            }
        }
    }

    /// Reads the value that begins with `event`.
    fn value(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Value> {
        let (value, anchor) = match event {
            _ if depth > MAX_DEPTH => return wrong(line, "keys and lists are nested too deeply"),
            Event::MappingStart(anchor, ..) => (Value::Keys(self.keys(depth + 1)?), anchor),
            Event::SequenceStart(anchor, ..) => (Value::List(self.list(depth + 1)?), anchor),
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = tag.is_some_and(|tag| tag.suffix == "str");
                let value = match style {
                    ScalarStyle::Plain if !is_text && is_null(&text) => Value::Null,
                    ScalarStyle::Plain if !is_text => Value::Plain(text.into_owned()),
                    _ => Value::Quoted(text.into_owned()),
                };
                (value, anchor)
            }
            Event::Alias(anchor) => {
                let Some(value) = self.anchors.get(&anchor).cloned() else {
                    return wrong(line, "an alias must not be inside its own anchor");
                };
                self.count_copy(&value, line)?;
                return Ok(value);
            }
            _ => return wrong(line, "missing value"),
        };
        if anchor > 0 {
            self.count_copy(&value, line)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn count_copy(&mut self, value: &Value, line: usize) -> Result<()> {
        self.copied_bytes += value.size();
        if self.copied_bytes > MAX_COPIED_BYTES {
            return wrong(line, "anchors and aliases expand to more than 1 MiB");
        }
        Ok(())
    }
}

/// The entries that the value of a merge key stands for. In a list of mappings, the first with a key wins.
fn merged(value: Value, line: usize) -> Result<Vec<Entry>> {
    let mappings = match value {
        Value::List(items) => items,
        value => vec![value],
    };
    let mut all: Vec<Entry> = Vec::new();
    for mapping in mappings {
        let Value::Keys(mut entries) = mapping else {
            return wrong(line, "<< requires a mapping or a list of mappings");
        };
        let earlier: BTreeSet<&str> = all.iter().map(|entry| entry.key.as_str()).collect();
        entries.retain(|entry| !earlier.contains(entry.key.as_str()));
        all.extend(entries);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, line: usize, value: Value) -> Entry {
        let key = key.to_owned();
        Entry {
            key,
            line,
            value,
            has_anchor: false,
        }
    }

    #[test]
    fn a_quoted_item_may_continue_without_indentation() {
        let list = Value::List(vec![Value::Quoted("a b".to_owned())]);
        assert_eq!(parse("k:\n  - \"a\n  b\"\n"), Ok(vec![entry("k", 1, list)]));
    }

    #[test]
    fn texts_lists_and_keys_below_keys_are_read_with_their_lines() {
        let text = "# a comment\nname: n1\nnothing:\nquoted: '7'\nlist: [a, \"b\"]\n\nbelow:\n  deep: &x true\nagain: *x\n";
        let plain = |text: &str| Value::Plain(text.to_owned());
        let anchored = |entry| Entry {
            has_anchor: true,
            ..entry
        };
        let expected = vec![
            entry("name", 2, plain("n1")),
            entry("nothing", 3, Value::Null),
            entry("quoted", 4, Value::Quoted("7".to_owned())),
            entry(
                "list",
                5,
                Value::List(vec![plain("a"), Value::Quoted("b".to_owned())]),
            ),
            anchored(entry(
                "below",
                7,
                Value::Keys(vec![anchored(entry("deep", 8, plain("true")))]),
            )),
            entry("again", 9, plain("true")),
        ];
        assert_eq!(parse(text).as_ref(), Ok(&expected));
        // As Windows saves it.
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(parse(&windows), Ok(expected));
        for empty in ["", "\n", "# only a comment\n", "---\n", "---\n...\n"] {
            assert_eq!(parse(empty), Ok(vec![]), "{empty:?}");
        }
    }

    #[test]
    fn what_is_no_configuration_is_refused_with_its_line() {
        for (text, line) in [
            ("a: 1\n\tb: 2\n", 2),
            ("a: 1\nb: [1\n", 3),
            ("a: 1\n---\nb: 2\n", 3),
            ("- a\n", 1),
            ("a\n", 1),
            ("a: &a\n  b: *a\n", 2),
            ("a: 1\n<<: text\n", 2),
            ("a: 'open\n", 1),
        ] {
            assert_eq!(parse(text).map_err(|error| error.line), Err(line), "{text:?}");
        }
        let deep = "[".repeat(100_000);
        parse(&deep).expect_err("lists in lists");
        parse(&format!("a: {deep}")).expect_err("lists in lists");
    }

    #[test]
    fn mistakes_from_copying_and_pasting_are_named() {
        for (text, line, cause) in [
            ("```yaml\na: 1\n```\n", 1, "Markdown"),
            ("// settings\n{\"a\": 1}\n", 1, "begin with #"),
            ("# a\u{a0}b\na: 1\nb:\u{a0}2\nc: 3\n", 3, "no-break"),
            ("a:\n\u{a0}\u{a0}b: 1\n", 2, "no-break"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(
                error.line == line && error.what.contains(cause),
                "{text:?}: {error:?}"
            );
        }
    }

    #[test]
    fn aliases_cannot_exhaust_memory_or_the_stack() {
        for (levels, items) in [(60, 9), (100_000, 1)] {
            let mut text = String::from("k0: &k0 x\n");
            for level in 1..levels {
                let aliases = vec![format!("*k{}", level - 1); items].join(", ");
                text += &format!("k{level}: &k{level} [{aliases}]\n");
            }
            assert!(parse(&text).expect_err("too large").what.contains("1 MiB"));
        }
    }
}
