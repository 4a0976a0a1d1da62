//! Ranges, writes, transactions and compaction.

use serde_json::{Value, json};

use super::{Fields, Generator, bytes, number};
use crate::step::{Call, Step};

const KEYS: &[&[u8]] = &[
    b"a",
    b"a/1",
    b"a/2",
    b"a/2",
    b"a/3",
    b"b",
    b"b/1",
    b"b/2",
    b"c",
    b"\0",
    b"\0\0",
    b"a\0",
    b"\xff",
    b"\xff\xff",
];

/// What ends a range besides the keys: nothing, everything, the end of a prefix.
const ENDS: &[&[u8]] = &[b"", b"", b"", b"", b"\0", b"\0", b"a0", b"b", b"b0", b"\0\0"];

const VALUES: &[&[u8]] = &[b"", b"1", b"2", b"10", b"\xff\0"];

impl Generator {
    pub(super) fn key(&mut self) -> Value {
        match self.random.below(60) {
            0 => bytes(b""),
            1..7 => bytes(&self.odd_keys[self.random.below(3) as usize]),
            _ => bytes(self.random.pick(KEYS)),
        }
    }

    /// Any end of a range.
    pub(super) fn range_end(&mut self) -> Value {
        let ends = if self.random.one_in(5) { KEYS } else { ENDS };
        bytes(self.random.pick(ends))
    }

    /// The end of a range that begins at `key`. With users it is not before the key: whether somebody may
    /// read such a range depends, in etcd, on the form of a tree.
    pub(super) fn end_after(&mut self, key: &Value) -> Value {
        let end = self.range_end();
        let (first, last) = (super::decoded(key), super::decoded(&end));
        match self.with_users && last <= first && last != b"\0" {
            true => bytes(b""),
            false => end,
        }
    }

    fn value(&mut self) -> Value {
        bytes(self.random.pick(VALUES))
    }

    pub(super) fn range(&mut self) -> Value {
        let mut range = Fields::new();
        range.set("key", self.key());
        if self.chance(70) {
            range.set("range_end", self.end_after(&range.0["key"]));
        }
        if self.chance(25) {
            let limit = self.random.pick(&[-1, 0, 1, 2, 3, 100]);
            range.set("limit", number(limit));
        }
        if self.chance(25) {
            range.set("revision", number(self.readable_revision()));
        }
        if self.chance(30) {
            range.set(
                "sort_order",
                json!(self.random.pick(&[0, 1, 2, 1, 2, 1, 2, 1, 2, 7, -1])),
            );
        }
        if self.chance(30) {
            range.set(
                "sort_target",
                json!(self.random.pick(&[0, 1, 2, 3, 4, 0, 1, 2, 3, 4, 9])),
            );
        }
        for flag in ["serializable", "keys_only", "count_only"] {
            if self.chance(15) {
                range.set(flag, json!(true));
            }
        }
        for bound in [
            "min_mod_revision",
            "max_mod_revision",
            "min_create_revision",
            "max_create_revision",
        ] {
            if self.chance(8) {
                range.set(bound, number(self.any_revision()));
            }
        }
        range.done()
    }

    /// A range that is answered in pieces.
    pub(super) fn range_stream(&mut self) -> Step {
        let mut request = self.range();
        if request.get("sort_order").is_none_or(|order| order == 0)
            && let Some(fields) = request.as_object_mut()
        {
            // Without an order etcd sorts each piece by itself.
            fields.remove("sort_target");
        }
        Step {
            who: self.somebody(),
            http: false,
            call: Call::Stream {
                method: "KV/RangeStream".to_owned(),
                requests: vec![request],
                enough: None,
            },
        }
    }

    /// A revision to read at. Before the first real compaction it is not negative: Quorate then refuses a
    /// whole transaction for a negative one in a branch that does not run, so that old members need not judge
    /// it.
    fn readable_revision(&mut self) -> i64 {
        let lowest = if self.compacted > 1 { -1 } else { 0 };
        self.any_revision().max(lowest)
    }

    pub(super) fn put(&mut self) -> Value {
        self.put_with(true)
    }

    /// A put; `ignores` allows the flags that keep the old value or lease.
    fn put_with(&mut self, ignores: bool) -> Value {
        let mut put = Fields::new();
        put.set("key", self.key());
        if self.chance(85) {
            put.set("value", self.value());
        }
        if self.chance(30) {
            put.set("lease", number(self.lease_id()));
        }
        if self.chance(25) {
            put.set("prev_kv", json!(true));
        }
        for flag in ["ignore_value", "ignore_lease"] {
            if ignores && self.chance(10) {
                put.set(flag, json!(true));
                if self.chance(80) {
                    put.0
                        .remove(if flag == "ignore_value" { "value" } else { "lease" });
                }
            }
        }
        put.done()
    }

    pub(super) fn delete(&mut self) -> Value {
        self.delete_with(true)
    }

    fn delete_with(&mut self, ranges: bool) -> Value {
        let mut delete = Fields::new();
        delete.set("key", self.key());
        if ranges && self.chance(30) {
            delete.set("range_end", self.end_after(&delete.0["key"]));
        }
        if self.chance(40) {
            delete.set("prev_kv", json!(true));
        }
        delete.done()
    }

    pub(super) fn txn(&mut self) -> Step {
        // etcd overlooks that a delete to the end of all keys (`\0`) meets a put. If the put then wants the
        // old value, the process ends. So a transaction has one or the other.
        let ignores = self.random.one_in(2);
        self.unary("KV/Txn", |this| match this.random.one_in(300) {
            true => this.long_txn(),
            false => this.txn_request(0, ignores),
        })
    }

    pub(super) fn txn_request(&mut self, depth: u64, ignores: bool) -> Value {
        let mut txn = Fields::new();
        let compares = self.random.pick(&[0, 1, 1, 1, 2, 3]);
        txn.set("compare", (0..compares).map(|_| self.compare()).collect());
        for branch in ["success", "failure"] {
            let operations = self.random.pick(&[0, 1, 1, 2, 2, 3]);
            txn.set(
                branch,
                (0..operations).map(|_| self.operation(depth, ignores)).collect(),
            );
        }
        txn.done()
    }

    fn operation(&mut self, depth: u64, ignores: bool) -> Value {
        match self.random.below(20 + depth * 8) {
            0..5 => json!({"request_txn": self.txn_request(depth + 1, ignores)}),
            5..10 => json!({"request_put": self.put_with(ignores)}),
            10..13 => json!({"request_delete_range": self.delete_with(!ignores)}),
            13 if self.random.one_in(8) => json!({}),
            _ => json!({"request_range": self.range()}),
        }
    }

    fn compare(&mut self) -> Value {
        let mut compare = Fields::new();
        compare.set("key", self.key());
        if self.chance(20) {
            compare.set("range_end", self.end_after(&compare.0["key"]));
        }
        compare.set("result", json!(self.random.pick(&[0, 0, 0, 1, 1, 2, 2, 3, 3, 9])));
        let target = self.random.below(5);
        compare.set("target", json!(if self.random.one_in(40) { 9 } else { target }));
        // Rarely an operand of another kind.
        match if self.random.one_in(12) {
            self.random.below(6)
        } else {
            target
        } {
            0 => compare.set("version", number(self.random.pick(&[0, 1, 1, 2, 3]))),
            1 => compare.set("create_revision", number(self.any_revision())),
            2 => compare.set("mod_revision", number(self.any_revision())),
            3 => compare.set("value", self.value()),
            4 => compare.set("lease", number(self.lease_id())),
            _ => &mut compare,
        };
        compare.done()
    }

    /// A transaction with about as many operations as are allowed, at one level or at two.
    fn long_txn(&mut self) -> Value {
        let get = json!({"request_range": {"key": bytes(b"a")}});
        let many = |n: u64| Value::from(vec![get.clone(); n as usize]);
        match self.random.below(3) {
            0 => json!({"success": many(127 + self.random.below(3))}),
            1 => json!({"failure": many(127 + self.random.below(3))}),
            _ => {
                let inner = json!({"request_txn": {"success": many(126 + self.random.below(3))}});
                json!({"success": [inner]})
            }
        }
    }

    pub(super) fn compact(&mut self) -> Step {
        let revision = match self.random.one_in(3) {
            true => self.any_revision(),
            false => self.revision - self.random.below(30) as i64,
        };
        let physical = self.random.one_in(2);
        let compact = self.as_admin(
            "KV/Compact",
            json!({"revision": number(revision), "physical": physical}),
        );
        // Whether a watcher that lags still sees the old events depends on time.
        self.settle_all();
        self.after_queue(compact)
    }

    /// The first step of the queue with `last` at its end.
    pub(super) fn after_queue(&mut self, last: Step) -> Step {
        self.queue.push_back(last);
        self.queue.pop_front().expect("it was just filled")
    }

    /// A `Call` of a method with an empty request.
    pub(super) fn plain(method: &str) -> Call {
        Call::unary(method, json!({}))
    }
}
