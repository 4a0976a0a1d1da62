//! Requests that no sound client sends: damaged protobuf and JSON, nested transactions without end, unknown
//! methods and paths. They begin as sound requests, so that much of what is behind the decoder is reached.
//! None is of a kind that could change the members, raise an alarm, or end a lease by itself.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::{Generator, nobody};
use crate::step::{Call, Step};
use crate::{paths, schema};

/// The fields of nested transactions: `TxnRequest.success` and `RequestOp.request_txn`.
const SUCCESS: u8 = 2 << 3 | 2;
const REQUEST_TXN: u8 = 4 << 3 | 2;

/// Values that fit few fields.
const ODD_VALUES: &[&str] = &[
    "null",
    "true",
    "\"true\"",
    "0",
    "-0",
    "1",
    "-1",
    "1.0",
    "1.5",
    "1e2",
    "1e-2",
    "1e400",
    "\"1\"",
    "\"-1\"",
    "\"+1\"",
    "\"01\"",
    "\" 1\"",
    "\"1.0\"",
    "\"1e2\"",
    "\"0x1\"",
    "\"\"",
    "\"YQ\"",
    "\"YQ=\"",
    "\"YQ==\"",
    "\"YQ==\\n\"",
    "\"_w\"",
    "\"/w==\"",
    "\"*\"",
    "\"DESCEND\"",
    "\"descend\"",
    "\"VALUE\"",
    "\"\\u0000\"",
    "\"\\ud800\"",
    "\"\u{e9}\"",
    "9223372036854775807",
    "9223372036854775808",
    "\"9223372036854775808\"",
    "-9223372036854775809",
    "2147483648",
    "[]",
    "[null]",
    "[[]]",
    "{}",
    "[{}]",
    "{\"a\":{}}",
];

/// What is put into a text anywhere.
const ODD_TEXTS: &[&str] = &[
    "{", "}", "[", "]", ",", ":", "\"", "\\", " ", "\n", "0", "a", "-", "\u{0}", "\u{e9}", "//", "{}", "null",
];

const PATHS: &[&str] = &[
    "/v3/",
    "/v3/kv",
    "/v3/kv/",
    "/v3/kv/range/",
    "/v3/KV/range",
    "/v3/kv/lease/leases",
    "/v4/kv/range",
];

const UNKNOWN_METHODS: &[&str] = &["KV/Nope", "Nope/Range", "KV/range"];

impl Generator {
    pub(super) fn odd(&mut self) -> Step {
        let call = match self.random.below(40) {
            0 => Call::Raw {
                method: self.random.pick(UNKNOWN_METHODS).to_owned(),
                message: String::new(),
            },
            1 => Call::Post {
                path: self.random.pick(PATHS).to_owned(),
                body: "{}".to_owned(),
            },
            2 => self.nested(),
            3..20 => self.damaged_protobuf(),
            _ => self.damaged_json(),
        };
        nobody(call)
    }

    /// A sound request to begin with.
    fn sound(&mut self) -> (&'static str, Value) {
        match self.random.below(20) {
            0..3 => ("KV/Range", self.range()),
            3..5 => ("KV/Put", self.put()),
            5..6 => ("KV/DeleteRange", self.delete()),
            6..9 => ("KV/Txn", self.txn_request(0, true)),
            9 => ("Lease/LeaseTimeToLive", json!({"ID": "1", "keys": true})),
            10 => ("Cluster/MemberList", json!({"linearizable": true})),
            11 => ("Lease/LeaseRevoke", json!({"ID": "3"})),
            12 => ("Lease/LeaseLeases", json!({})),
            13 => ("Auth/UserGet", json!({"name": "u1"})),
            14 => ("Auth/RoleGet", json!({"role": "r1"})),
            15 => {
                let permission = json!({"permType": 2, "key": "YQ==", "range_end": "Yg=="});
                (
                    "Auth/RoleGrantPermission",
                    json!({"name": "r1", "perm": permission}),
                )
            }
            16 => ("Lock/Unlock", json!({"key": "bA=="})),
            17 => ("Election/Leader", json!({"name": "ZQ=="})),
            18 => ("Maintenance/HashKV", json!({"revision": "2"})),
            _ => ("KV/Range", json!({"key": "YQ=="})),
        }
    }

    fn damaged_protobuf(&mut self) -> Call {
        let (method, request) = self.sound();
        let mut message = schema::encode(method, &request)
            .expect("a sound request fits its method")
            .to_vec();
        for _ in 0..1 + self.random.below(2) {
            let at = self.random.below(message.len() as u64 + 1) as usize;
            match self.random.below(6) {
                0 => message.truncate(at),
                1 => message = self.random.bytes(at.min(12)).to_vec(),
                2 => message.extend(message.clone()),
                _ if at == message.len() => message.push(self.random.word() as u8),
                3 => drop(message.remove(at)),
                _ => message[at] ^= 1 << self.random.below(8),
            }
        }
        // An unknown field, an unknown group, and the end of a group without its beginning. Nothing changes
        // them: etcd 3.6 accepts a group that ends under another number.
        let unknown: &[&[u8]] = &[
            &[],
            &[],
            &[0xfa, 0x3f, 1, b'x'],
            &[0xfb, 0x3f, 8, 1, 0xfc, 0x3f],
            &[0xfc, 0x3f],
        ];
        message.extend(self.random.pick(unknown));
        Call::Raw {
            method: method.to_owned(),
            message: BASE64.encode(message),
        }
    }

    fn damaged_json(&mut self) -> Call {
        let (method, mut request) = self.sound();
        let places = count(&request);
        if self.random.one_in(4) {
            let text = self.damaged_text(request.to_string());
            return post(method, text);
        }
        let place = self.random.below(places);
        let value = self.random.pick(ODD_VALUES);
        // A mark in place of the value, since not all of them are values of this library.
        replace(&mut request, &mut place.clone(), "@odd");
        let mut text = request.to_string().replace("\"@odd\"", value);
        // etcd also looks for broken escapes in fields that nobody reads.
        let is_broken = value.contains("\\ud800");
        if let Some(rest) = text
            .strip_prefix('{')
            .filter(|_| !is_broken && self.random.one_in(6))
        {
            let name = self
                .random
                .pick(&["key", "rangeEnd", "range_end", "nope", "Key", ""]);
            let comma = if rest == "}" { "" } else { "," };
            text = format!("{{\"{name}\":{value}{comma}{rest}");
        }
        post(method, text)
    }

    fn damaged_text(&mut self, mut text: String) -> String {
        let at = self.random.below(text.len() as u64 + 1) as usize;
        match self.random.below(4) {
            0 => text.truncate(at),
            1 if at < text.len() => drop(text.remove(at)),
            _ => text.insert_str(at, self.random.pick(ODD_TEXTS)),
        }
        text
    }

    /// Transactions in transactions, fewer than are allowed or more.
    fn nested(&mut self) -> Call {
        let depth = self.random.pick(&[5, 20, 45, 127, 128, 129, 1000, 4000]);
        if self.random.one_in(2) {
            let (open, close) = (r#"{"success":[{"request_txn":"#, "}]}");
            let text = [&open.repeat(depth), "{}", &close.repeat(depth)].concat();
            return post("KV/Txn", text);
        }
        let mut message = Vec::new();
        for _ in 0..depth {
            message = field(SUCCESS, &field(REQUEST_TXN, &message));
        }
        Call::Raw {
            method: "KV/Txn".to_owned(),
            message: BASE64.encode(message),
        }
    }
}

fn post(method: &str, body: String) -> Call {
    let path = paths::of(method).expect("the gateway has this method");
    Call::Post {
        path: path.to_owned(),
        body,
    }
}

/// A field with a length.
fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut field = vec![tag];
    let mut length = content.len();
    while length > 0x7f {
        field.push(length as u8 | 0x80);
        length >>= 7;
    }
    field.push(length as u8);
    field.extend(content);
    field
}

/// How many values there are in a value, with itself.
fn count(value: &Value) -> u64 {
    1 + match value {
        Value::Array(items) => items.iter().map(count).sum(),
        Value::Object(fields) => fields.values().map(count).sum(),
        _ => 0,
    }
}

/// Puts another text in place of the value at this place.
fn replace(value: &mut Value, place: &mut u64, with: &str) {
    if *place == 0 {
        *value = json!(with);
    }
    *place = place.wrapping_sub(1);
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace(item, place, with)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace(field, place, with)),
        _ => {}
    }
}
