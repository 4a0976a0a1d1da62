//! Parses a Consul agent's file: HCL 1, of which JSON is nearly a subset. The crates for HCL read version 2, which
//! refuses forms from Consul's own manual. JSON's parser would keep only one of two checks with the same key.

use serde_json::map::Entry;
use serde_json::{Map, Value};

const MAX_DEPTH: usize = 32;

/// Why a text cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: expected {expected}")]
pub struct SyntaxError {
    line: usize,
    expected: &'static str,
}

/// The fields of a file. The values of a repeated name become a list.
pub fn parse(text: &str) -> Result<Map<String, Value>, SyntaxError> {
    let mut parser = Parser(text);
    let end = parser.accept("{").then_some("}");
    let fields = parser
        .fields(end, 0)
        .and_then(|fields| parser.is_done().then_some(fields).ok_or("the end of the file"));
    fields.map_err(|expected| SyntaxError {
        line: 1 + text[..text.len() - parser.0.len()].matches('\n').count(),
        expected,
    })
}

/// The rest of the text.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn skip_comments(&mut self) {
        loop {
            self.0 = self.0.trim_start();
            if self.0.starts_with('#') || self.0.starts_with("//") {
                self.line();
            } else if let Some((_, rest)) = self
                .0
                .strip_prefix("/*")
                .and_then(|comment| comment.split_once("*/"))
            {
                self.0 = rest;
            } else {
                return;
            }
        }
    }

    fn line(&mut self) -> &'a str {
        let line;
        (line, self.0) = self.0.split_once('\n').unwrap_or((self.0, ""));
        line.trim_end_matches('\r')
    }

    fn is_done(&mut self) -> bool {
        self.skip_comments();
        self.0.is_empty()
    }

    fn accept(&mut self, token: &str) -> bool {
        self.skip_comments();
        self.0.strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn word(&mut self) -> &'a str {
        let (end, word) = (
            self.0.find(|c: char| !c.is_alphanumeric() && !"_-+.".contains(c)),
            self.0,
        );
        let (word, rest) = word.split_at(end.unwrap_or(word.len()));
        self.0 = rest;
        word
    }

    fn quoted(&mut self) -> Result<String, &'static str> {
        let mut texts = serde_json::Deserializer::from_str(self.0).into_iter();
        let text = texts
            .next()
            .and_then(Result::ok)
            .ok_or("a text with valid escapes and a closing quote")?;
        self.0 = &self.0[texts.byte_offset()..];
        Ok(text)
    }

    fn fields(&mut self, end: Option<&str>, depth: usize) -> Result<Map<String, Value>, &'static str> {
        let mut fields = Map::new();
        while !(if let Some(end) = end {
            self.accept(end)
        } else {
            self.is_done()
        }) {
            let name = if self.0.starts_with('"') {
                self.quoted()?
            } else {
                Some(self.word())
                    .filter(|word| !word.is_empty())
                    .ok_or("a name or '}'")?
                    .to_owned()
            };
            if !self.accept("=") && !self.accept(":") && !self.0.starts_with('{') {
                return Err("'=' or '{'");
            }
            let value = self.value(depth + 1)?;
            match fields.entry(name) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(mut entry) => {
                    let mut all = items(entry.get_mut().take());
                    all.extend(items(value));
                    entry.insert(all.into());
                }
            }
            self.accept(",");
        }
        Ok(fields)
    }

    fn value(&mut self, depth: usize) -> Result<Value, &'static str> {
        if depth > MAX_DEPTH {
            Err("less nesting")
        } else if self.accept("{") {
            self.fields(Some("}"), depth).map(Value::Object)
        } else if self.accept("[") {
            let mut items = Vec::new();
            while !self.accept("]") {
                items.push(self.value(depth + 1)?);
                if !self.accept(",") && !self.0.starts_with([']', '{']) {
                    return Err("',' or ']'");
                }
            }
            Ok(items.into())
        } else if self.accept("<<") {
            self.heredoc().map(Value::String)
        } else if self.0.starts_with('"') {
            self.quoted().map(Value::String)
        } else {
            serde_json::from_str(self.word()).map_err(|_| "a value")
        }
    }

    /// With a hyphen, the lines lose the indentation of the closing marker.
    fn heredoc(&mut self) -> Result<String, &'static str> {
        let (is_indented, marker, mut lines) = (self.accept("-"), self.line().trim(), Vec::new());
        while !self.0.is_empty() {
            let line = self.line();
            if line.trim() == marker {
                let indentation = if is_indented {
                    &line[..line.len() - line.trim_start().len()]
                } else {
                    ""
                };
                let lines = lines
                    .into_iter()
                    .map(|line: &str| line.strip_prefix(indentation).unwrap_or(line));
                return Ok(lines.flat_map(|line| [line, "\n"]).collect());
            }
            lines.push(line);
        }
        Err("the marker that ends the text")
    }
}

/// The items of a list, or else the value itself.
pub fn items(value: Value) -> Vec<Value> {
    if let Value::Array(items) = value {
        items
    } else {
        vec![value]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_syntaxes_give_the_same_fields() {
        let expected = json!({"service": {
            "name": "é\"", "port": 80, "connect": {"sidecar_service": {}}, "meta": {"a.b": "x\n"},
            "check": [{"ttl": "1s"}, {"tls_skip_verify": true}],
        }});
        let hcl = "# a\nservice { name = \"é\\\"\" port=80, // b\r\n connect { sidecar_service {} } /* } */\n\
                   meta = { \"a.b\" = <<-END\n  x\n  END\n }\n check { ttl = \"1s\" } check = [{ tls_skip_verify = true },] }";
        let json = r#"{"service": {"name": "\u00e9\"", "port": 80, "connect": {"sidecar_service": {}}, "meta": {"a.b": "x\n"},
                       "check": {"ttl": "1s"}, "check": {"tls_skip_verify": true}}}"#;
        for text in [hcl, json] {
            assert_eq!(Value::Object(parse(text).unwrap()), expected);
            // A file that was cut short may have lost a check.
            for end in (text.find("name").unwrap()..text.len()).filter(|end| text.is_char_boundary(*end)) {
                assert!(parse(&text[..end]).is_err(), "{}", &text[..end]);
            }
        }
        let error = parse(&format!("\na = {}", "[".repeat(100_000))).unwrap_err();
        assert_eq!(error.to_string(), "line 2: expected less nesting");
    }
}
