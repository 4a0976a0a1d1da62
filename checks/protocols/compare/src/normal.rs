//! Takes out of an answer what two sound servers say differently (ids, terms, sizes, hashes, tokens, the time
//! that a lease has left), and finds the first field in which two answers differ. What is taken out leaves a
//! mark, so that a missing field still shows.

use serde_json::{Value, json};

use crate::client::Answer;
use crate::server::Names;

/// Fields of a method's answer that no two servers fill alike.
fn own_fields(method: &str) -> &'static [&'static str] {
    match method {
        "Maintenance/Status" => &[
            "version",
            "dbSize",
            "dbSizeInUse",
            "dbSizeQuota",
            "raftIndex",
            "raftAppliedIndex",
            "raftTerm",
            "storageVersion",
        ],
        "Maintenance/Hash" | "Maintenance/HashKV" => &["hash"],
        "Auth/Authenticate" => &["token"],
        _ => &[],
    }
}

/// Leaves in an answer only what must be the same everywhere.
pub fn normalize(method: &str, names: &Names, answer: &mut Answer) {
    if method == "Maintenance/Snapshot" && answer.is_ok() {
        answer.messages = vec![json!({"whole": is_whole_snapshot(&answer.messages)})];
    }
    if method == "KV/RangeStream" {
        answer.messages = joined(&answer.messages).into_iter().collect();
    }
    let answer_is_ok = answer.is_ok();
    for message in &mut answer.messages {
        for field in own_fields(method) {
            // Sizes and hashes may be 0, which is an absent field.
            if message.is_object() && answer_is_ok {
                message[*field] = json!("@any");
            }
        }
        if method == "Lease/LeaseTimeToLive" {
            round_time_left(message);
            if let Some(Value::Array(keys)) = message.get_mut("keys") {
                // etcd gives them in any order.
                keys.sort_by_key(Value::to_string);
            }
        }
        if let ("Auth/RoleGet", Some(Value::Array(permissions))) = (method, message.get_mut("perm")) {
            // etcd sorts them by their first keys alone, and leaves equal ones in any order.
            permissions.sort_by_key(Value::to_string);
        }
        names.hide(message);
        hide_term(message);
        if let ("Lease/LeaseLeases", Some(Value::Array(leases))) = (method, message.get_mut("leases")) {
            // etcd sorts them by the time at which they end.
            leases.sort_by_key(Value::to_string);
        }
        if let ("Maintenance/Status", Some(Value::Array(errors))) = (method, message.get_mut("errors")) {
            // Whether a space follows differs between builds of etcd.
            for error in errors {
                *error = json!(error.as_str().unwrap_or_default().trim_end());
            }
        }
        if let Some(Value::Array(members)) = message.get_mut("members") {
            // They are sorted by ids, which differ.
            members.sort_by_key(Value::to_string);
        }
    }
}

/// The pieces of a range as one answer. Each server chooses how long they are. All but the last one have keys
/// and nothing else.
fn joined(pieces: &[Value]) -> Option<Value> {
    let (last, rest) = pieces.split_last()?;
    let mut all = last["range_response"].clone();
    let keys = |piece: &Value| {
        piece["range_response"]["kvs"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    };
    let joined: Vec<Value> = pieces.iter().flat_map(keys).collect();
    if !joined.is_empty() {
        all["kvs"] = json!(joined);
    }
    let others = rest
        .iter()
        .filter_map(|piece| piece["range_response"].as_object());
    for name in others
        .flat_map(|piece| piece.keys())
        .filter(|name| *name != "kvs")
    {
        all["early"] = json!(name);
    }
    Some(all)
}

/// Hides the term in a message's header.
pub fn hide_term(message: &mut Value) {
    if let Some(term) = message
        .get_mut("header")
        .and_then(|header| header.get_mut("raft_term"))
    {
        *term = json!("@any");
    }
}

/// Whether the parts of a snapshot are pages followed by a SHA-256.
fn is_whole_snapshot(messages: &[Value]) -> bool {
    // Base64 has four characters for three bytes, with `=` for what is missing.
    let bytes = |blob: &str| blob.len() / 4 * 3 - blob.bytes().rev().take_while(|b| *b == b'=').count();
    let total: usize = messages
        .iter()
        .filter_map(|m| m["blob"].as_str())
        .map(bytes)
        .sum();
    total % 512 == 32
}

/// How much less than was granted a lease may have left while a run lasts, in seconds. On a busy machine that
/// is long.
const ELAPSED: i64 = 7200;

fn round_time_left(message: &mut Value) {
    let seconds = |name: &str| message[name].as_str().and_then(|n| n.parse::<i64>().ok());
    if let (Some(left), Some(granted)) = (seconds("TTL"), seconds("grantedTTL"))
        && (granted - ELAPSED..=granted).contains(&left)
    {
        message["TTL"] = json!("@most of it");
    }
}

/// The first field in which two answers differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Such as `kvs[2].lease`.
    pub field: String,
    pub left: String,
    pub right: String,
}

impl Difference {
    pub fn new(field: &str, left: impl ToString, right: impl ToString) -> Self {
        Difference {
            field: field.to_owned(),
            left: left.to_string(),
            right: right.to_string(),
        }
    }
}

/// Compares two answers after [`normalize`].
pub fn compare(left: &Answer, right: &Answer) -> Option<Difference> {
    if left.code != right.code || left.text != right.text {
        let said = |answer: &Answer| match answer.messages.first() {
            Some(message) if answer.text.is_empty() => format!("{} {message}", answer.code),
            _ => format!("{} {:?}", answer.code, answer.text),
        };
        return Some(Difference::new("status", said(left), said(right)));
    }
    let (left, right) = (json!(left.messages), json!(right.messages));
    first_difference("", &left, &right)
}

/// The first place in which two JSON values differ.
pub fn first_difference(at: &str, left: &Value, right: &Value) -> Option<Difference> {
    match (left, right) {
        (Value::Object(l), Value::Object(r)) => {
            let names = l.keys().chain(r.keys().filter(|name| !l.contains_key(*name)));
            names.into_iter().find_map(|name| {
                let at = if at.is_empty() {
                    name.clone()
                } else {
                    format!("{at}.{name}")
                };
                first_difference(&at, &left[name], &right[name])
            })
        }
        (Value::Array(l), Value::Array(r)) => {
            let common = l.iter().zip(r).enumerate();
            let inner = common
                .into_iter()
                .find_map(|(i, (l, r))| first_difference(&format!("{at}[{i}]"), l, r));
            inner.or_else(|| (l.len() != r.len()).then(|| Difference::new(at, left, right)))
        }
        _ => (left != right).then(|| Difference::new(at, shown(left), shown(right))),
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "(unset)".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(message: Value) -> Answer {
        Answer {
            code: "Ok".to_owned(),
            text: String::new(),
            messages: vec![message],
        }
    }

    fn sample() -> Value {
        json!({
            "header": {"cluster_id": "7", "member_id": "8", "raft_term": "2", "revision": "5"},
            "count": "1",
            "kvs": [{"key": "YQ==", "lease": "4"}],
        })
    }

    /// All forms of `value` in which one leaf is changed.
    fn changed(value: &Value, change: fn(&mut Value)) -> Vec<Value> {
        let inside = |place: &dyn Fn(&mut Value) -> &mut Value, inner: &Value| {
            let put = |new| {
                let mut copy = value.clone();
                *place(&mut copy) = new;
                copy
            };
            changed(inner, change).into_iter().map(put).collect::<Vec<_>>()
        };
        match value {
            Value::Object(fields) => fields
                .iter()
                .flat_map(|(name, inner)| inside(&|v| &mut v[name], inner))
                .collect(),
            Value::Array(items) => items
                .iter()
                .enumerate()
                .flat_map(|(i, inner)| inside(&|v| &mut v[i], inner))
                .collect(),
            _ => {
                let mut copy = value.clone();
                change(&mut copy);
                vec![copy]
            }
        }
    }

    #[test]
    fn every_field_that_is_wrong_or_missing_is_noticed() {
        let right = answer(sample());
        assert_eq!(compare(&right, &right), None);
        for change in [
            |v: &mut Value| *v = json!("wrong"),
            |v: &mut Value| *v = Value::Null,
        ] {
            let wrong = changed(&sample(), change);
            assert_eq!(wrong.len(), 7);
            for wrong in wrong {
                assert!(compare(&right, &answer(wrong.clone())).is_some(), "{wrong}");
                assert!(compare(&answer(wrong.clone()), &right).is_some(), "{wrong}");
            }
        }
    }

    #[test]
    fn the_length_of_pieces_does_not_count() {
        let piece = |keys: &[&str]| json!({"range_response": {"kvs": keys}});
        let last = json!({"range_response": {"kvs": ["c"], "count": "3"}});
        let whole = json!({"kvs": ["a", "b", "c"], "count": "3"});
        assert_eq!(joined(&[piece(&["a", "b"]), last.clone()]), Some(whole.clone()));
        assert_eq!(
            joined(&[piece(&["a"]), piece(&["b"]), last.clone()]),
            Some(whole.clone())
        );
        assert_ne!(joined(&[last.clone(), piece(&["a"]), last]), Some(whole));
        assert_eq!(joined(&[]), None);
    }

    #[test]
    fn a_status_differs_by_code_and_by_text() {
        let refused = |code: &str, text: &str| Answer {
            code: code.to_owned(),
            text: text.to_owned(),
            messages: Vec::new(),
        };
        let right = refused("NotFound", "etcdserver: member not found");
        assert!(compare(&right, &refused("Unknown", "etcdserver: member not found")).is_some());
        assert!(compare(&right, &refused("NotFound", "member not found")).is_some());
    }

    #[test]
    fn ids_and_terms_of_two_servers_are_alike_unless_one_is_missing() {
        let names = |cluster, member| {
            let mut names = Names::default();
            names.add("@cluster", cluster);
            names.add("@self", member);
            names
        };
        let mut left = answer(sample());
        normalize("KV/Range", &names("7", "8"), &mut left);
        let other = |cluster: &str, member: &str, term: &str| {
            let mut message = sample();
            message["header"] =
                json!({"revision": "5", "cluster_id": cluster, "member_id": member, "raft_term": term});
            let mut answer = answer(message);
            normalize("KV/Range", &names("70", "80"), &mut answer);
            answer
        };
        assert_eq!(compare(&left, &other("70", "80", "9")), None);
        assert!(
            compare(&left, &other("70", "7", "9")).is_some(),
            "another member's id"
        );
        let mut without = other("70", "80", "9");
        without.messages[0]["header"]
            .as_object_mut()
            .expect("an object")
            .remove("raft_term");
        assert!(compare(&left, &without).is_some(), "no term");
    }
}
