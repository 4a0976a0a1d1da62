//! What a line of the audit log says about a request, and its encoding as JSON. Lines are ASCII, so that a client's
//! text cannot control a terminal or end a line.

use std::io::Write;
use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use super::{Operation, Outcome};

/// A longer key or name is cut.
const MAX_TEXT_BYTES: usize = 1024;
/// The keys that would follow this many bytes of a line are only counted.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The same for a change. The 128 operations of a transaction fit, whatever their keys are.
const MAX_CHANGE_BYTES: usize = 1 << 20;

/// The parts of a line that depend on the request. They must contain no value, password or token.
#[derive(Default)]
pub struct Details {
    /// The authenticated user. A front end sets it only if its protocol has its own identities.
    pub user: Option<String>,
    /// The name with which the client is logging in.
    pub login: Option<String>,
    /// The revision that the request has written or read.
    pub revision: Option<i64>,
    /// Whether the conditions of a transaction held.
    pub succeeded: Option<bool>,
    /// The keys that are added next are used only if `succeeded` has this value.
    pub branch: Option<bool>,
    keys: Vec<Key>,
    /// Further fields, as JSON.
    fields: Vec<u8>,
}

struct Key {
    action: &'static str,
    key: Bytes,
    range_end: Bytes,
    branch: Option<bool>,
}

impl Key {
    fn is_written(&self) -> bool {
        !["compare", "read", "check", "get"]
            .iter()
            .any(|verb| self.action.starts_with(verb))
    }
}

impl Details {
    /// Adds a key, and what the request does with it.
    pub fn key(&mut self, action: &'static str, key: &Bytes) {
        self.range(action, key, &Bytes::new());
    }

    /// Adds a range of keys. An empty `range_end` means the one key.
    pub fn range(&mut self, action: &'static str, key: &Bytes, range_end: &Bytes) {
        self.keys.push(Key {
            action,
            key: key.clone(),
            range_end: range_end.clone(),
            branch: self.branch,
        });
    }

    /// Adds a text field, unless it is empty.
    pub fn text(&mut self, name: &'static str, text: &str) {
        if !text.is_empty() {
            put_text(&mut self.fields, name, text.as_bytes());
        }
    }

    /// Adds a number or a boolean.
    pub fn value(&mut self, name: &'static str, value: impl Into<serde_json::Value>) {
        put_raw(&mut self.fields, name, value.into());
    }

    /// Adds the ID of a member, in hexadecimal as the command line shows it.
    pub fn member(&mut self, id: u64) {
        self.text("member_id", &format!("{id:x}"));
    }

    /// Adds the ID of a lease, unless it is 0.
    pub fn lease(&mut self, id: i64) {
        if id != 0 {
            self.text("lease", &format!("{id:x}"));
        }
    }

    /// Adds URLs without their login and query, which may hold credentials.
    pub fn urls(&mut self, urls: &[String]) {
        let public = urls.iter().map(|url| {
            let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
            let (path, query) = rest.split_once(['?', '#']).unwrap_or((rest, ""));
            // Either side of such an `@` may be a secret.
            let path = if query.contains('@') { "" } else { path };
            format!("{scheme}{}", path.rsplit('@').next().unwrap_or_default())
        });
        self.text("url", &Vec::from_iter(public).join(","));
    }

    pub(super) fn line(
        &self,
        member: &str,
        address: Option<IpAddr>,
        operation: Operation,
        outcome: Outcome,
        error: Option<&str>,
        is_change: bool,
    ) -> Vec<u8> {
        let mut out = begin_line(member);
        if let Some(user) = &self.user {
            put_text(&mut out, "user", user.as_bytes());
        }
        if let Some(address) = address {
            put_address(&mut out, address);
        }
        put_word(&mut out, "protocol", operation.protocol.name());
        put_text(&mut out, "operation", operation.name.as_bytes());
        self.put_keys(
            &mut out,
            if is_change {
                MAX_CHANGE_BYTES
            } else {
                MAX_LINE_BYTES
            },
        );
        out.extend(&self.fields);
        put_word(&mut out, "result", outcome.name());
        if let Some(error) = error {
            put_text(&mut out, "error", error.as_bytes());
        }
        if let Some(succeeded) = self.succeeded {
            put_raw(&mut out, "succeeded", succeeded);
        }
        if let Some(revision) = self.revision {
            put_name(&mut out, "revision", "");
            out.extend_from_slice(itoa::Buffer::new().format(revision).as_bytes());
        }
        out.extend(b"}\n");
        out
    }

    /// Written keys come first, so that others cannot push them out of the line.
    fn put_keys(&self, out: &mut Vec<u8>, max_bytes: usize) {
        let is_used = |key: &&Key| {
            key.branch
                .zip(self.succeeded)
                .is_none_or(|(needed, was)| needed == was)
        };
        let used = self.keys.iter().filter(is_used);
        let mut keys = used
            .clone()
            .filter(|key| key.is_written())
            .chain(used.filter(|key| !key.is_written()));
        let mut is_first = true;
        while out.len() < max_bytes
            && let Some(key) = keys.next()
        {
            out.extend_from_slice(if is_first { b",\"keys\":[" } else { b"," });
            is_first = false;
            out.extend(b"{\"action\":");
            put_string(out, key.action);
            put_text(out, "key", &key.key);
            if !key.range_end.is_empty() {
                put_text(out, "range_end", &key.range_end);
            }
            out.push(b'}');
        }
        if !is_first {
            out.push(b']');
        }
        let omitted = keys.count();
        if omitted > 0 {
            put_raw(out, "omitted_keys", omitted);
        }
    }
}

/// A line about the log itself.
pub(super) fn own_line(member: &str, event: &str, field: Option<(&str, serde_json::Value)>) -> Vec<u8> {
    let mut out = begin_line(member);
    put_text(&mut out, "event", event.as_bytes());
    if let Some((name, value)) = field {
        put_raw(&mut out, name, value);
    }
    out.extend(b"}\n");
    out
}

fn begin_line(member: &str) -> Vec<u8> {
    // The formatter refuses times before 1970.
    let time = humantime::format_rfc3339_micros(quorate_env::wall_clock().max(UNIX_EPOCH));
    let mut out = Vec::with_capacity(384);
    write!(out, "{{\"time\":\"{time}\"").expect("a vector grows");
    put_text(&mut out, "member", member.as_bytes());
    out
}

// Inlined, so that the lengths are constants.
#[inline(always)]
fn put_name(out: &mut Vec<u8>, name: &str, suffix: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(suffix.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Adds a constant that needs no escape sequences.
#[inline(always)]
fn put_word(out: &mut Vec<u8>, name: &str, word: &'static str) {
    put_name(out, name, "");
    put_plain(out, word.as_bytes());
}

fn put_address(out: &mut Vec<u8>, address: IpAddr) {
    let IpAddr::V4(address) = address.to_canonical() else {
        return put_raw(out, "address", format_args!("\"{address}\""));
    };
    // This runs for every audited request, so it avoids the formatting machinery of `Display`.
    put_name(out, "address", "");
    for (separator, octet) in b"\"...".iter().zip(address.octets()) {
        out.push(*separator);
        out.extend_from_slice(itoa::Buffer::new().format(octet).as_bytes());
    }
    out.push(b'"');
}

fn put_raw(out: &mut Vec<u8>, name: &str, json: impl std::fmt::Display) {
    put_name(out, name, "");
    write!(out, "{json}").expect("a vector grows");
}

/// Adds `NAME`, or `NAME_base64` if the text is not UTF-8. If it is cut, `NAME_bytes` has its whole length.
fn put_text(out: &mut Vec<u8>, name: &str, text: &[u8]) {
    if text.len() <= MAX_TEXT_BYTES && is_plain(text) {
        put_name(out, name, "");
        put_plain(out, text);
    } else if let Ok(text) = str::from_utf8(text) {
        put_name(out, name, "");
        put_string(out, &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]);
    } else {
        put_name(out, name, "_base64");
        put_string(
            out,
            &BASE64_STANDARD.encode(&text[..text.len().min(MAX_TEXT_BYTES)]),
        );
    }
    if text.len() > MAX_TEXT_BYTES {
        put_name(out, name, "_bytes");
        out.extend(text.len().to_string().as_bytes());
    }
}

/// Whether no byte needs an escape sequence. Without an early exit, the compiler checks many bytes at once.
fn is_plain(text: &[u8]) -> bool {
    text.iter().fold(true, |is_plain, byte| {
        is_plain & (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\')
    })
}

fn put_plain(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend([b'\\', character as u8]),
            ' '..='~' => out.push(character as u8),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04x}").expect("a vector grows");
                }
            }
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::Protocol;
    use super::*;

    fn parsed(details: &Details) -> Value {
        let line = details.line("n1", None, Protocol::Etcd.logged("Txn"), Outcome::Ok, None, false);
        let (last, text) = line.split_last().unwrap();
        assert!(*last == b'\n' && text.iter().all(|byte| (b' '..=b'~').contains(byte)));
        serde_json::from_slice(text).unwrap()
    }

    #[test]
    fn any_text_of_a_client_stays_one_string() {
        let text = "a\"},\\\n\r\x1b[31m\x7f\u{9b}\u{202e}ü😀\0";
        let mut details = Details {
            user: Some(text.into()),
            ..Details::default()
        };
        details.range("read", &text.into(), &Bytes::from_static(b"\xff\""));
        details.text("role", text);
        let line = parsed(&details);
        assert_eq!([&line["user"], &line["role"]], [text; 2]);
        let key = json!({"action": "read", "key": text, "range_end_base64": "/yI="});
        assert_eq!(line["keys"], json!([key]));
    }

    #[test]
    fn one_special_byte_in_plain_text_is_escaped() {
        for byte in 0..0x80 {
            let text = format!("{}{}.", "plain ".repeat(8), char::from(byte));
            let mut details = Details::default();
            details.text("role", &text);
            assert_eq!(parsed(&details)["role"], text);
        }
    }

    #[test]
    fn addresses_have_their_usual_form() {
        for (given, shown) in [
            ("127.0.10.255", "127.0.10.255"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
        ] {
            let mut out = Vec::new();
            put_address(&mut out, given.parse().unwrap());
            assert_eq!(out, format!(",\"address\":\"{shown}\"").as_bytes());
        }
    }

    #[test]
    fn what_is_cut_is_counted() {
        let (mut details, key) = (Details::default(), Bytes::from(format!("a{}", "é".repeat(600))));
        (0..999).for_each(|_| details.key("compare", &key));
        details.key("put", &key);
        let line = parsed(&details);
        let keys = line["keys"].as_array().unwrap();
        assert_eq!(keys[0]["key"], format!("a{}", "é".repeat(511)));
        assert_eq!(keys[0]["action"], "put");
        assert_eq!(keys[0]["key_bytes"], 1201);
        assert!(keys.len() < 30);
        assert_eq!(line["omitted_keys"], 1000 - keys.len());

        let mut details = Details::default();
        details.text("role", &"a".repeat(1025));
        let line = parsed(&details);
        assert_eq!(
            [&line["role"], &line["role_bytes"]],
            [&json!("a".repeat(1024)), &json!(1025)]
        );
    }

    #[test]
    fn a_url_loses_its_credentials() {
        let mut details = Details::default();
        details.urls(&[
            "https://ann:p@/ss@host:1/path?token=x".into(),
            "ann:pass@host".into(),
            "s3://h?token=a@b".into(),
        ]);
        assert_eq!(parsed(&details)["url"], "https://host:1/path,host,s3://");
    }
}
