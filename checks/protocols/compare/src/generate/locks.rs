//! Locks and elections. Each is played to its end before anything else happens: a key that stays behind would
//! let later callers wait for ever.

use serde_json::{Value, json};

use super::{Generator, bytes, number};
use crate::step::{Call, Step};

/// The leases of two callers.
const ONE: i64 = 50;
const TWO: i64 = 51;

const CAMPAIGN: &str = "Election/Campaign";
const OBSERVE: &str = "Election/Observe";

/// Stands for what the last campaign that was won answered, and for the same with another revision.
const LEADER: &str = "@leader";
const STALE: &str = "@stale";

impl Generator {
    /// Two callers who want the same lock, or to lead.
    pub(super) fn callers(&mut self) -> Step {
        let name = self.random.pick(&[&b"l"[..], b"l/", b"l\0", b"\xff\xff\xff"]);
        let http = self.random.one_in(8);
        let one = self.grant_for_caller(ONE);
        let two = self.grant_for_caller(TWO);
        self.caller(false, one);
        self.caller(false, two);
        match self.random.one_in(2) {
            true => self.lock(name, http),
            false => self.election(name, http),
        }
        for lease in [ONE, TWO] {
            self.caller(
                http,
                Call::unary("Lease/LeaseRevoke", json!({"ID": number(lease)})),
            );
        }
        self.queue.pop_front().expect("it was just filled")
    }

    /// The step with what the last campaign answered in place of its name. `None` if it would wait for a
    /// leader without end.
    pub(super) fn with_leader(&self, mut step: Step) -> Option<Step> {
        match &mut step.call {
            Call::Unary { request, .. } => {
                if let Some(leader) = request.get_mut("leader") {
                    let stale = leader == STALE;
                    *leader = self.leader.clone();
                    if stale && leader.is_object() {
                        leader["rev"] = number(1);
                    }
                }
                Some(step)
            }
            Call::Stream { method, .. } if method == OBSERVE && self.leader.is_null() => None,
            _ => Some(step),
        }
    }

    /// Takes note of who leads.
    pub(super) fn observe_campaign(&mut self, call: &Call, message: &Value) {
        match call {
            Call::Unary { method, .. } if method == CAMPAIGN => {}
            Call::End => {}
            _ => return,
        }
        self.leader = message.get("leader").cloned().unwrap_or_default();
    }

    fn grant_for_caller(&mut self, lease: i64) -> Call {
        // Sometimes there is no lease.
        let id = if self.random.one_in(12) { lease + 2 } else { lease };
        Call::unary(
            "Lease/LeaseGrant",
            json!({"ID": number(id), "TTL": number(20_000 + id)}),
        )
    }

    fn caller(&mut self, http: bool, call: Call) {
        let who = self.root();
        self.queue.push_back(Step { who, http, call });
    }

    fn lock(&mut self, name: &[u8], http: bool) {
        let ask = |lease| json!({"name": bytes(name), "lease": number(lease)});
        let key = |lease| json!({"key": bytes(&own_key(name, lease))});
        self.caller(http, Call::unary("Lock/Lock", ask(ONE)));
        if self.random.one_in(3) {
            self.caller(http, Call::unary("Lock/Lock", ask(ONE)));
        }
        if self.random.one_in(2) {
            self.caller(false, begin("Lock/Lock", ask(TWO)));
            self.look(name);
            self.give_way(name, Call::unary("Lock/Unlock", key(ONE)));
            self.caller(false, Call::End);
        }
        self.caller(http, Call::unary("Lock/Unlock", key(TWO)));
        self.look(name);
    }

    fn election(&mut self, name: &[u8], http: bool) {
        let campaign =
            |lease, value: &[u8]| json!({"name": bytes(name), "lease": number(lease), "value": bytes(value)});
        let ask = json!({"name": bytes(name)});
        self.caller(http, Call::unary("Election/Leader", ask.clone()));
        self.caller(http, Call::unary(CAMPAIGN, campaign(ONE, b"v")));
        if self.random.one_in(3) {
            // The same caller again changes the value.
            self.caller(http, Call::unary(CAMPAIGN, campaign(ONE, b"w")));
        }
        for _ in 0..self.random.below(3) {
            let leader = self.random.pick(&[LEADER, LEADER, LEADER, STALE]);
            let proclaim = json!({"leader": leader, "value": bytes(b"new")});
            self.caller(http, Call::unary("Election/Proclaim", proclaim));
        }
        self.caller(http, Call::unary("Election/Leader", ask.clone()));
        if self.random.one_in(2) {
            self.caller(false, begin(CAMPAIGN, campaign(TWO, b"next")));
            self.look(name);
            let leader = self.random.pick(&[LEADER, LEADER, LEADER, STALE]);
            self.give_way(name, Call::unary("Election/Resign", json!({"leader": leader})));
            if leader == STALE {
                // That one still leads.
                self.caller(
                    false,
                    Call::unary("Lease/LeaseRevoke", json!({"ID": number(ONE)})),
                );
            }
            self.caller(false, Call::End);
            let observe = Call::Stream {
                method: OBSERVE.to_owned(),
                requests: vec![ask.clone()],
                enough: Some(1),
            };
            self.caller(false, observe);
        }
        self.caller(http, Call::unary("Election/Resign", json!({"leader": LEADER})));
        self.caller(http, Call::unary("Election/Leader", ask));
    }

    /// The first caller gives way to the second, in one way or another.
    fn give_way(&mut self, name: &[u8], politely: Call) {
        let first = bytes(&own_key(name, ONE));
        let call = match self.random.below(4) {
            0 => Call::unary("Lease/LeaseRevoke", json!({"ID": number(ONE)})),
            1 => Call::unary("KV/DeleteRange", json!({"key": first})),
            _ => politely,
        };
        self.caller(false, call);
    }

    /// Reads the keys of all callers.
    fn look(&mut self, name: &[u8]) {
        let end = [name, b"0"].concat();
        let range = json!({"key": bytes(&[name, b"/"].concat()), "range_end": bytes(&end)});
        self.caller(false, Call::unary("KV/Range", range));
    }
}

fn begin(method: &str, request: Value) -> Call {
    Call::Begin {
        method: method.to_owned(),
        request,
    }
}

/// The key with which a caller takes its place.
fn own_key(name: &[u8], lease: i64) -> Vec<u8> {
    [name, format!("/{lease:x}").as_bytes()].concat()
}
