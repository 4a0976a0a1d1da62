//! The differences that are meant, each with its reason. Everything else fails a run.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use serde_json::Value;

use crate::normal::Difference;
use crate::schema;
use crate::step::{Call, Step};

pub struct Known {
    pub name: &'static str,
    pub reason: &'static str,
    matches: fn(&Step, &Difference) -> bool,
}

/// After this the servers have different members.
const MEMBER_IS_THERE: &str = "a member that is there";
/// After this they may have different keys, leases or users.
const DAMAGED_PROTOBUF: &str = "damaged protobuf";

impl Known {
    /// Whether the answers to later steps may differ, too. The other differences must leave both servers
    /// equal.
    pub fn ends_the_run(&self, difference: &Difference) -> bool {
        self.name == MEMBER_IS_THERE || self.name == DAMAGED_PROTOBUF && difference.left.starts_with("Ok")
    }
}

const KNOWN: &[Known] = &[
    Known {
        name: "streamed ranges",
        reason: "etcd has them since 3.7",
        matches: |step, difference| {
            step.call.name() == "KV/RangeStream" && difference.left.contains("unknown method RangeStream")
        },
    },
    Known {
        name: "downgrade",
        reason: "there is no older storage format to go back to, and the newest etcd has a later version",
        matches: |step, difference| {
            let answers = ["no older storage format", "invalid downgrade target version"];
            step.call.name().to_lowercase().ends_with("maintenance/downgrade")
                && (difference.field.ends_with("version")
                    || answers.iter().any(|answer| difference.right.contains(answer)))
        },
    },
    Known {
        name: "words about malformed protobuf",
        reason: "each parser has its own",
        matches: |_, difference| {
            difference
                .left
                .starts_with("Internal \"grpc: error unmarshalling request: ")
                && difference.right.starts_with("Internal ")
                && difference.right.contains("failed to decode Protobuf message")
        },
    },
    Known {
        name: DAMAGED_PROTOBUF,
        reason: "etcd's parser lets some pass: numbers of more than 64 bits, groups that end with another number, and \
            known fields of another type",
        matches: |step, difference| {
            matches!(step.call, Call::Raw { .. })
                && [
                    "unexpected end group tag",
                    "invalid varint",
                    "invalid key value",
                    "invalid wire type",
                ]
                .iter()
                .any(|fault| difference.right.contains(fault))
        },
    },
    Known {
        name: "leases of keys without values",
        reason: "etcd 3.7 leaves them out",
        matches: |step, difference| {
            (sets(&step.call, ["keys_only", "keysOnly"]) || step.to_string().contains("keys_only: true"))
                && difference.field.ends_with("].lease")
                && difference.left == "(unset)"
        },
    },
    Known {
        name: "a put that lacks two things",
        reason: "etcd 3.7 names the lease, etcd 3.6 and Quorate the key",
        matches: |_, difference| {
            difference.left.contains("requested lease not found")
                && difference.right.contains("key not found")
        },
    },
    Known {
        name: "an empty range end that is sent",
        reason: "etcd takes it for all keys from the first on; clients leave it out",
        matches: |step, difference| {
            sends_empty_range_end(step)
                && ["count", "kvs"]
                    .iter()
                    .any(|field| difference.field.contains(field))
        },
    },
    Known {
        name: "tokens of those who wait",
        reason: "whoever waits for a lock or an election keeps the place when the token ends, or when users begin to count",
        matches: |step, difference| {
            matches!(step.call, Call::End)
                && ["invalid auth token", "user name is empty"]
                    .iter()
                    .any(|why| difference.left.contains(why))
                && difference.right.starts_with("Ok")
        },
    },
    Known {
        name: "words about malformed JSON",
        reason: "each parser has its own, and etcd's change with the Go version that builds it",
        matches: |_, difference| {
            let words = ["proto:", "invalid character", "invalid escape", "unexpected EOF"];
            [&difference.left, &difference.right].iter().all(|said| {
                let text = said.strip_prefix("400 \"");
                text.is_some_and(|text| words.iter().any(|words| text.starts_with(words)))
            })
        },
    },
    Known {
        name: "deeply nested transactions",
        reason: "the protobuf library reads about 40 in each other, etcd 128",
        matches: |step, difference| {
            matches!(step.call, Call::Raw { .. } | Call::Post { .. })
                && step.call.name().to_lowercase().ends_with("kv/txn")
                && difference.right.contains("too many operations in txn request")
        },
    },
    Known {
        name: "order of equal keys",
        reason: "etcd's sort moves them if they are more than 12, and Quorate's does not",
        // The answers to other calls are put in one order before they are compared.
        matches: |step, difference| {
            sets(&step.call, ["sort_target", "sortTarget"]) && difference.field.contains("kvs[")
        },
    },
    Known {
        name: "hashes of compactions",
        reason: "etcd keeps the hashes of its last compactions, for its own check between members",
        matches: |step, difference| {
            ["Maintenance/HashKV", "POST /v3/maintenance/hashkv"].contains(&step.call.name().as_str())
                && (difference.field.ends_with("compact_revision")
                    || difference.right.contains("has been compacted"))
        },
    },
    Known {
        name: "users without password",
        reason: "whether a user has a password is not told to strangers",
        matches: |step, difference| {
            step.call.name() == "Auth/Authenticate" && difference.left.contains("no password user")
        },
    },
    Known {
        name: "order of refusals",
        reason: "who asks is checked before what is asked for",
        matches: |_, difference| {
            let asked = ["bcrypt: password length", "given member URLs are invalid"];
            let unchecked = ["permission denied", "invalid auth token", "user name is empty"];
            asked.iter().any(|text| difference.left.contains(text))
                && unchecked.iter().any(|text| difference.right.contains(text))
        },
    },
    Known {
        name: "time to live under an alarm",
        reason: "Quorate looks at the time first",
        matches: |step, difference| {
            step.call.name() == "Lease/LeaseGrant" && difference.right.contains("too large lease TTL")
        },
    },
    Known {
        name: MEMBER_IS_THERE,
        reason: "etcd makes ids of URLs and the time, so two requests within a second give one id",
        matches: |step, difference| {
            // The id may also be that of a member that was removed just before.
            let refusals = ["member ID already exist", "member not found"];
            step.call.name() == "Cluster/MemberAdd"
                && refusals.iter().any(|refusal| difference.left.contains(refusal))
        },
    },
    Known {
        name: "nested reads in a corrupt cluster",
        reason: "to etcd a transaction in a transaction is a write",
        matches: |step, difference| {
            step.call.name().to_lowercase().ends_with("kv/txn")
                && difference.left.contains("corrupt cluster")
                && !difference.right.contains("response_put")
                && !difference.right.contains("response_delete_range")
        },
    },
];

/// Whether a message has the field `range_end` with nothing in it.
fn sends_empty_range_end(step: &Step) -> bool {
    let Call::Raw { message, .. } = &step.call else {
        return false;
    };
    let message = BASE64.decode(message).unwrap_or_default();
    message.windows(2).any(|field| field == [2 << 3 | 2, 0])
}

/// Whether a request that goes out as it is written has this field, under its name in protobuf or in JSON.
fn sets(call: &Call, names: [&str; 2]) -> bool {
    match call {
        Call::Post { body, .. } => names.iter().any(|name| body.contains(name)),
        Call::Raw { method, message } => {
            let message = BASE64.decode(message).unwrap_or_default();
            // A request that cannot be read has no keys in its answer.
            schema::decode_request(method, message.into()).is_ok_and(|request| has(&request, names[0]))
        }
        _ => false,
    }
}

/// Whether a request has this field, at any depth. Fields with their default value are unset.
fn has(request: &Value, field: &str) -> bool {
    match request {
        Value::Object(fields) => fields
            .iter()
            .any(|(name, value)| name == field || has(value, field)),
        Value::Array(items) => items.iter().any(|item| has(item, field)),
        _ => false,
    }
}

/// The entry that explains a difference.
pub fn explain(step: &Step, difference: &Difference) -> Option<&'static Known> {
    KNOWN.iter().find(|known| (known.matches)(step, difference))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn step(call: Call) -> Step {
        Step {
            who: Default::default(),
            http: false,
            call,
        }
    }

    #[test]
    fn only_a_request_that_sorts_may_be_answered_in_another_order() {
        let raw = |method: &str, request: Value| Call::Raw {
            method: method.to_owned(),
            message: BASE64.encode(schema::encode(method, &request).expect("a request")),
        };
        let post = |body: &str| Call::Post {
            path: "/v3/kv/range".to_owned(),
            body: body.to_owned(),
        };
        let all =
            |target: u64| json!({"key": "AA==", "range_end": "AA==", "sort_order": 1, "sort_target": target});
        let nested = json!({"success": [{"request_txn": {"failure": [{"request_range": all(1)}]}}]});
        let difference = Difference::new("[0].kvs[3].key", "a", "b");
        for (call, is_known) in [
            (raw("KV/Range", all(0)), false),
            (raw("KV/Range", all(4)), true),
            (raw("KV/Txn", nested), true),
            (
                raw("Lease/LeaseTimeToLive", json!({"ID": "1", "keys": true})),
                false,
            ),
            (post(r#"{"key":"AA==","rangeEnd":"AA=="}"#), false),
            (post(r#"{"key":"AA==","sortTarget":"VERSION"}"#), true),
        ] {
            let step = step(call);
            assert_eq!(explain(&step, &difference).is_some(), is_known, "{step}");
        }
    }

    #[test]
    fn leases_are_left_out_where_keys_alone_are_asked_for() {
        let difference = Difference::new("[0].kvs[0].lease", "(unset)", "\"7\"");
        for (request, is_known) in [
            (json!({"key": "YQ==", "keys_only": true}), true),
            (json!({"key": "YQ=="}), false),
        ] {
            let message = BASE64.encode(schema::encode("KV/Range", &request).expect("a request"));
            let (method, raw) = (
                "KV/Range".to_owned(),
                Call::Raw {
                    method: "KV/Range".to_owned(),
                    message,
                },
            );
            for call in [raw, Call::Unary { method, request }] {
                let step = step(call);
                assert_eq!(explain(&step, &difference).is_some(), is_known, "{step}");
            }
        }
    }
}
