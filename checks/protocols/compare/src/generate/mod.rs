//! Makes up the steps of a run from a seed. Names and keys come from short lists, so that steps meet each
//! other. What the servers answered says which users can log in and which revisions there are; as long as
//! both answer alike, a seed always gives the same steps.

mod keys;
mod locks;
mod odd;
mod others;
mod users;
mod watches;

use std::collections::VecDeque;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quorate_testkit::Random;
use serde_json::{Value, json};

use crate::client::Answer;
use crate::step::{Call, Step, Who};

/// The ends of what 64 bits hold.
const EXTREMES: [i64; 6] = [i64::MAX, i64::MAX, i64::MAX - 1, i64::MIN, i64::MIN + 1, 1 << 62];

pub struct Generator {
    random: Random,
    /// Whether the run has users and roles.
    with_users: bool,
    /// Steps that must come next.
    queue: VecDeque<Step>,
    users: users::Knowledge,
    watches: watches::Knowledge,
    revision: i64,
    compacted: i64,
    /// How many steps an alarm still lasts.
    alarm: u64,
    /// Keys of any bytes. They are few, since etcd does not keep the order of equal keys when it sorts many.
    odd_keys: [Bytes; 3],
    /// What the last campaign answered; null if it was lost.
    leader: Value,
}

impl Generator {
    pub fn new(seed: u64, with_users: bool) -> Self {
        let mut random = Random(seed);
        let odd_keys = [1, 2, 3].map(|length| random.bytes(length));
        Generator {
            random,
            odd_keys,
            with_users,
            queue: VecDeque::new(),
            users: users::Knowledge::default(),
            watches: watches::Knowledge::default(),
            revision: 1,
            compacted: 0,
            alarm: 0,
            leader: Value::Null,
        }
    }

    pub fn next(&mut self) -> Step {
        let step = self.choose();
        if !self.watches.are_open() || !users::may_take_rights(&step.call) {
            return step;
        }
        // Quorate then ends watchers that their users may no longer have, and etcd does not.
        self.queue.push_front(step);
        self.close_all();
        self.queue.pop_front().expect("it was just filled")
    }

    fn choose(&mut self) -> Step {
        while let Some(step) = self.queue.pop_front() {
            if let Some(step) = self.with_leader(step) {
                return step;
            }
        }
        if let Some(step) = self.end_of_alarm().or_else(|| self.root_login()) {
            return step;
        }
        let users = if self.with_users { 40 } else { 0 };
        match self.random.below(110 + users) {
            0..2 => self.range_stream(),
            2..20 => self.unary("KV/Range", Self::range),
            20..42 => self.unary("KV/Put", Self::put),
            42..50 => self.unary("KV/DeleteRange", Self::delete),
            50..72 => self.txn(),
            72..74 => self.compact(),
            74..84 => self.lease(),
            84..94 => self.watch(),
            94..98 => self.maintenance(),
            98..100 => self.cluster(),
            100..101 => self.callers(),
            101..110 => self.odd(),
            _ => self.user_management(),
        }
    }

    /// Takes note of what both servers answered.
    pub fn observe(&mut self, step: &Step, answer: &Answer) {
        let message = answer.messages.first().unwrap_or(&Value::Null);
        let revision = message["header"]["revision"]
            .as_str()
            .and_then(|n| n.parse().ok());
        self.revision = self.revision.max(revision.unwrap_or(0));
        self.observe_campaign(&step.call, message);
        match &step.call {
            Call::Login { token, name, .. } if answer.is_ok() => self.users.logged_in(*token, name),
            Call::Unary { method, request } if answer.is_ok() => {
                if method == "KV/Compact" {
                    let at = request["revision"].as_str().and_then(|n| n.parse().ok());
                    self.compacted = at.unwrap_or(0).clamp(self.compacted, self.revision);
                }
                self.users.changed(method, request);
            }
            _ => {}
        }
    }

    /// A call of somebody, sometimes by HTTP.
    fn unary(&mut self, method: &str, request: impl FnOnce(&mut Self) -> Value) -> Step {
        let request = request(self);
        let who = self.somebody();
        let http = self.random.one_in(8);
        Step {
            who,
            http,
            call: Call::unary(method, request),
        }
    }

    /// A call for which one must usually be root.
    fn as_admin(&mut self, method: &str, request: Value) -> Step {
        let who = if self.random.one_in(6) {
            self.somebody()
        } else {
            self.root()
        };
        let http = self.random.one_in(12);
        Step {
            who,
            http,
            call: Call::unary(method, request),
        }
    }

    /// True in `percent` of a hundred cases.
    fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    /// A revision: often one that exists, sometimes one of the past or of the future.
    fn any_revision(&mut self) -> i64 {
        match self.random.below(12) {
            0 => -1,
            1 => self.revision + 1 + self.random.below(3) as i64,
            2 => self.compacted,
            3 => self.compacted - 1,
            4 => self.compacted + 1,
            5 => 1,
            6 => self.random.pick(&EXTREMES),
            _ => self.revision - self.random.below(20) as i64,
        }
    }
}

/// A 64-bit integer in JSON.
fn number(n: i64) -> Value {
    json!(n.to_string())
}

/// Bytes in JSON.
fn bytes(bytes: &[u8]) -> Value {
    json!(BASE64.encode(bytes))
}

fn decoded(bytes: &Value) -> Vec<u8> {
    BASE64
        .decode(bytes.as_str().unwrap_or_default())
        .unwrap_or_default()
}

/// A request in which each field is set with some chance.
struct Fields(serde_json::Map<String, Value>);

impl Fields {
    fn new() -> Self {
        Fields(serde_json::Map::new())
    }

    fn set(&mut self, name: &str, value: Value) -> &mut Self {
        self.0.insert(name.to_owned(), value);
        self
    }

    fn done(self) -> Value {
        Value::Object(self.0)
    }
}

fn nobody(call: Call) -> Step {
    Step {
        who: Who::Nobody,
        http: false,
        call,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::schema;

    /// The steps of a seed if every request succeeds.
    fn steps(seed: u64, with_users: bool) -> Vec<Step> {
        let mut generator = Generator::new(seed, with_users);
        let answer = Answer {
            code: "Ok".to_owned(),
            text: String::new(),
            messages: vec![json!({"header": {"revision": "9"}, "leader": {"key": "bA==", "rev": "9"}})],
        };
        let one = |_| {
            let step = generator.next();
            generator.observe(&step, &answer);
            step
        };
        (0..5000).map(one).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_steps_and_files_keep_them() {
        let written = |seed| serde_json::to_string(&steps(seed, true)).expect("steps are JSON");
        assert_eq!(written(1), written(1));
        assert_ne!(written(1), written(2));
        let read: Vec<Step> = serde_json::from_str(&written(1)).expect("steps are read back");
        assert_eq!(serde_json::to_string(&read).expect("steps are JSON"), written(1));
    }

    #[test]
    fn every_method_is_called_with_requests_that_can_be_sent() {
        let mut methods = BTreeSet::new();
        for step in [steps(1, true), steps(1, false)].concat() {
            if let Call::Unary { method, request } = &step.call {
                let mut request = request.clone();
                crate::server::Names::default().fill_in(&mut request);
                schema::encode(method, &request).expect("a request fits its method");
            }
            methods.insert(step.call.name());
        }
        let missing: Vec<String> = schema::methods()
            .filter(|method| !methods.contains(method))
            .collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
