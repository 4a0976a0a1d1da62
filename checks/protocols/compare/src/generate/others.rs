//! Leases, maintenance and members.

use serde_json::{Value, json};

use super::{Generator, number};
use crate::step::{Call, Step};

impl Generator {
    /// The id of a lease: one that may exist, none, or one that never does.
    pub(super) fn lease_id(&mut self) -> i64 {
        self.random
            .pick(&[0, 1, 1, 2, 2, 3, 3, 4, -5, 99, i64::MAX, i64::MIN])
    }

    pub(super) fn lease(&mut self) -> Step {
        let id = self.lease_id();
        match self.random.below(20) {
            0..7 => self.grant(id),
            7..10 => self.unary("Lease/LeaseRevoke", |_| json!({"ID": number(id)})),
            10..15 => self.unary(
                "Lease/LeaseTimeToLive",
                |this| json!({"ID": number(id), "keys": this.chance(70)}),
            ),
            15..17 => self.unary("Lease/LeaseLeases", |_| json!({})),
            _ => {
                let ids = [id, self.lease_id()];
                let requests = ids[..1 + self.random.below(2) as usize]
                    .iter()
                    .map(|id| json!({"ID": number(*id)}));
                let call = Call::Stream {
                    method: "Lease/LeaseKeepAlive".to_owned(),
                    requests: requests.collect(),
                    enough: None,
                };
                Step {
                    who: self.somebody(),
                    http: false,
                    call,
                }
            }
        }
    }

    fn grant(&mut self, id: i64) -> Step {
        // Lists of leases are sorted by the time at which they end.
        let ttl = 10_000 + 1000 * id.clamp(-9, 100);
        if !self.random.one_in(8) {
            return self.unary(
                "Lease/LeaseGrant",
                |_| json!({"ID": number(id), "TTL": number(ttl)}),
            );
        }
        let ttl = self
            .random
            .pick(&[0, -1, 1, 9_000_000_000, 9_000_000_001, i64::MAX]);
        let id = if id == 0 { 1 } else { id };
        let grant = self.unary(
            "Lease/LeaseGrant",
            |_| json!({"ID": number(id), "TTL": number(ttl)}),
        );
        if ttl < 10 {
            // It must not end by itself, since that depends on time.
            let revoke = Call::unary("Lease/LeaseRevoke", json!({"ID": number(id)}));
            let who = self.root();
            self.queue.push_back(Step {
                who,
                http: false,
                call: revoke,
            });
        }
        grant
    }

    pub(super) fn maintenance(&mut self) -> Step {
        let member = self.random.pick(&["@self", "@self", "0", "77", "@learner"]);
        match self.random.below(40) {
            0..10 => self.unary("Maintenance/Status", |_| json!({})),
            10..16 => self.unary("Maintenance/Alarm", |this| json!({"alarm": this.random.below(3)})),
            16..19 => self.alarm(),
            19..22 => self.as_admin("Maintenance/Hash", json!({})),
            22..28 => {
                let revision = number(self.any_revision());
                self.as_admin("Maintenance/HashKV", json!({"revision": revision}))
            }
            28 => self.as_admin("Maintenance/Defragment", json!({})),
            29..33 => self.as_admin("Maintenance/MoveLeader", json!({"targetID": member})),
            33..38 => {
                // A downgrade to the release before the judge's would begin.
                let version = self
                    .random
                    .pick(&["", "x", "3.7.0", "3.6.0", "3.4.0", "3.5", "4"]);
                let action = match version {
                    "3.5" | "3.6.0" => 0,
                    _ => self.random.pick(&[0, 0, 1, 2, 9]),
                };
                self.as_admin(
                    "Maintenance/Downgrade",
                    json!({"action": action, "version": version}),
                )
            }
            _ => {
                let call = Call::Stream {
                    method: "Maintenance/Snapshot".to_owned(),
                    requests: vec![json!({})],
                    enough: None,
                };
                Step {
                    who: self.somebody(),
                    http: false,
                    call,
                }
            }
        }
    }

    /// Raises an alarm for some steps.
    fn alarm(&mut self) -> Step {
        self.alarm = 1 + self.random.below(15);
        let kind = self.random.pick(&[0, 1, 1, 1, 2]);
        let member = self.random.pick(&["@self", "0"]);
        self.as_admin(
            "Maintenance/Alarm",
            json!({"action": 1, "memberID": member, "alarm": kind}),
        )
    }

    pub(super) fn end_of_alarm(&mut self) -> Option<Step> {
        if self.alarm == 0 {
            return None;
        }
        self.alarm -= 1;
        if self.alarm > 0 {
            return None;
        }
        let who = self.root();
        for (member, kind) in ["@self", "0", "77"]
            .into_iter()
            .flat_map(|member| [1, 2].map(|kind| (member, kind)))
        {
            let off = json!({"action": 2, "memberID": member, "alarm": kind});
            self.queue.push_back(Step {
                who: who.clone(),
                http: false,
                call: Call::unary("Maintenance/Alarm", off),
            });
        }
        self.queue.pop_front()
    }

    /// Member calls. None adds a voter: a cluster of two needs both.
    pub(super) fn cluster(&mut self) -> Step {
        let member = self.random.pick(&["0", "77", "@learner", "@self"]);
        let urls = |this: &mut Self| -> Value {
            this.random
                .pick(&[
                    r#"[]"#,
                    r#"[""]"#,
                    r#"["127.0.0.1:32999"]"#,
                    r#"["http://127.0.0.1"]"#,
                    r#"["@peer-url"]"#,
                ])
                .parse()
                .expect("JSON")
        };
        match self.random.below(12) {
            0..5 => self.unary(
                "Cluster/MemberList",
                |this| json!({"linearizable": this.chance(50)}),
            ),
            5..7 => {
                let request = json!({"peerURLs": urls(self), "isLearner": self.chance(50)});
                self.as_admin("Cluster/MemberAdd", request)
            }
            7..9 => self.as_admin("Cluster/MemberRemove", json!({"ID": member})),
            9 => self.as_admin("Cluster/MemberPromote", json!({"ID": member})),
            10 => {
                let request = json!({"ID": "77", "peerURLs": urls(self)});
                self.as_admin("Cluster/MemberUpdate", request)
            }
            _ => {
                // A learner that never starts, for a while.
                let call = json!({"peerURLs": ["http://127.0.0.1:32999"], "isLearner": true});
                self.as_admin("Cluster/MemberAdd", call)
            }
        }
    }
}
