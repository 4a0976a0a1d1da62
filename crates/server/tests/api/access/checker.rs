//! Keeps a cluster and the model in step, and judges each response: it is refused exactly if the model says so, it
//! reveals nothing that the caller may not read, and a refused write changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::Random;
use serde_json::{Value, json};

use super::changes;
use super::cluster::{Cluster, MEMBERS};
use super::data::{self, KEYS, LEASES, Layout, PASSWORD, Part, REVISION, SERVICES, SESSION, reveals};
use super::logins::{Caller, Logins};
use super::model::{Change, Model, ROOT, Span};
use super::probes::{Probe, registration};
use super::wire::{Encoded, Outcome, Request, Response};
use crate::consul::client::{base64, op, set};
use crate::lifecycle::routes::Protocol;
use crate::support::in_time;

/// Errors that permitted requests may get. The third is that of a Consul transaction whose condition fails.
const AUTHORIZED_ERRORS: [&str; 4] = [
    "duplicate key",
    "name not found",
    "\"Errors\":[{",
    "already exists",
];
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub struct Checker {
    pub cluster: Cluster,
    pub model: Model,
    pub logins: Logins,
    pub layout: Layout,
    pub random: Random,
    /// How many probes were served and refused.
    pub tally: (u32, u32),
    /// The test's own token for `root`.
    root: String,
    session: Option<String>,
    revision: i64,
    /// What `root` read after the last reset.
    states: BTreeMap<Part, String>,
}

impl Checker {
    /// A cluster with the user `root` and authentication on. Call [`reset`](Checker::reset) before any probe.
    pub async fn start(mut random: Random, signs_tokens: bool) -> Checker {
        let (user, password) = (ROOT.to_owned(), changes::password(&mut random));
        let mut checker = Checker {
            cluster: Cluster::start(signs_tokens).await,
            model: Model::default(),
            logins: Logins {
                signs_tokens,
                ..Logins::default()
            },
            layout: Layout::generate(&mut random, &Model::default()),
            random,
            tally: (0, 0),
            root: "none".into(),
            session: None,
            revision: 0,
            states: BTreeMap::new(),
        };
        checker
            .change(Change::AddUser {
                user: user.clone(),
                password,
            })
            .await;
        checker
            .change(Change::GrantRole {
                user,
                role: ROOT.into(),
            })
            .await;
        checker.change(Change::Enable(true)).await;
        checker
    }

    /// Repeats a request until the member is available.
    pub async fn send(&self, member: usize, request: &Encoded, token: Option<&str>) -> Response {
        in_time(async {
            loop {
                let response = self.cluster.send(member, request, token).await;
                if response.outcome != Outcome::Unavailable {
                    return response;
                }
                println!("repeating {}: {}", request.path, response.text);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
        .await
    }

    fn healthy_member(&self) -> usize {
        self.cluster.healthy().next().expect("a healthy member")
    }

    fn consul_token(&self, user: &str) -> String {
        format!("{user}:{}", self.model.users[user].password)
    }

    /// Logs in with etcd's API or the admin API. The latter's token may be valid at one member only.
    pub async fn try_login(&self, member: usize, user: &str, password: &str, is_admin: bool) -> Response {
        let request = if is_admin {
            Request::admin("login", json!({"user": user, "password": password}))
        } else {
            let body = json!({"name": user, "password": password});
            Request::etcd::<pb::AuthenticateRequest>("Auth/Authenticate", "auth/authenticate", body)
        };
        self.send(member, &request.encode(false), None).await
    }

    pub async fn token(&self, member: usize, user: &str, is_admin: bool) -> String {
        let response = self
            .try_login(member, user, &self.model.users[user].password, is_admin)
            .await;
        assert_eq!(
            response.outcome,
            Outcome::Served,
            "the login of {user}: {}",
            response.text
        );
        response.json()["token"].as_str().expect("a token").to_owned()
    }

    /// The user's credentials, after a login if necessary.
    pub async fn log_in(&mut self, user: &str) -> Caller {
        if self.logins.current(user).is_none() {
            let member = super::choose(&mut self.random, self.cluster.healthy());
            self.logins.add(Caller {
                user: Some(user.to_owned()),
                token: Some(self.token(member, user, false).await),
                consul_token: Some(self.consul_token(user)),
                may_reject: [false; MEMBERS],
            });
            // A member that lags and has lost its leader would call the token invalid.
            self.cluster.catch_up().await;
        }
        self.logins.current(user).expect("just added").clone()
    }

    /// Sends a request as `root`. If it was repeated, it may fail because the first attempt has succeeded.
    pub async fn as_root(&mut self, request: Request) -> Response {
        let (member, encoded) = (self.healthy_member(), request.encode(false));
        let is_consul = encoded.protocol == Protocol::Consul;
        let token = if is_consul {
            self.consul_token(ROOT)
        } else {
            self.root.clone()
        };
        let mut response = self.send(member, &encoded, Some(&token)).await;
        if response.outcome == Outcome::Denied {
            self.root = self.token(member, ROOT, false).await;
            response = self.send(member, &encoded, Some(&self.root)).await;
        }
        let is_repetition = ["already exists", "not found", "not granted"]
            .iter()
            .any(|it| response.text.contains(it));
        assert!(
            response.outcome == Outcome::Served || is_repetition,
            "root's {request:?}: {}",
            response.text
        );
        response
    }

    pub async fn change(&mut self, change: Change) {
        println!("{change:?}");
        self.as_root(changes::request(&change)).await;
        self.logins.apply(&change, &self.model);
        self.model.apply(change);
        self.states.remove(&Part::Users);
        self.cluster.catch_up().await;
    }

    /// Writes all data again, in the current layout.
    pub async fn reset(&mut self) {
        println!("{:?}", self.layout);
        for part in [Part::Etcd, Part::Consul, Part::Catalog] {
            self.reset_part(part).await;
        }
    }

    pub async fn grant_lease(&mut self, id: i64) {
        let body = json!({"ID": id, "TTL": 86_400});
        self.as_root(Request::etcd::<pb::LeaseGrantRequest>(
            "Lease/LeaseGrant",
            "lease/grant",
            body,
        ))
        .await;
    }

    /// Puts all of etcd's keys in one revision.
    pub async fn put_keys(&mut self) {
        let put = |(key, lease)| json!({"request_put": {"key": base64(key), "value": base64(data::value(key)), "lease": lease}});
        let body = json!({"success": Vec::from_iter(KEYS.into_iter().zip(self.layout.leases).map(put))});
        let response = self
            .as_root(Request::etcd::<pb::TxnRequest>("KV/Txn", "kv/txn", body))
            .await
            .json();
        self.revision = response["header"]["revision"]
            .as_str()
            .and_then(|it| it.parse().ok())
            .expect("a revision");
        self.states.remove(&Part::Etcd);
    }

    async fn reset_part(&mut self, part: Part) {
        match part {
            Part::Etcd => {
                for id in LEASES {
                    self.grant_lease(id).await;
                }
                self.put_keys().await;
            }
            Part::Consul => {
                if let Some(old) = self.session.take() {
                    self.as_root(Request::consul(
                        "PUT",
                        &format!("session/destroy/{old}"),
                        Value::Null,
                    ))
                    .await;
                }
                let create =
                    Request::consul("PUT", "session/create", json!({"TTL": "24h", "LockDelay": "0s"}));
                let creator = self.consul_token(&self.layout.session_creator);
                let created = self
                    .send(self.healthy_member(), &create.encode(false), Some(&creator))
                    .await;
                let session = created.json()["ID"].as_str().expect("an ID").to_owned();
                let write = |key| {
                    let mut write = set(key, data::value(key));
                    if self.layout.session_holds.contains(&key) {
                        (write["Verb"], write["Session"]) = (json!("lock"), json!(session));
                    }
                    write
                };
                let operations = [op("delete-tree", "")].into_iter().chain(KEYS.map(write));
                let body = operations.map(|op| json!({"KV": op})).collect();
                self.as_root(Request::consul("PUT", "txn", body)).await;
                self.session = Some(session);
            }
            Part::Catalog => {
                for service in SERVICES {
                    self.as_root(registration(service, service, "127.0.0.1")).await;
                }
            }
            Part::Users => {}
        }
        self.states.remove(&part);
        self.cluster.catch_up().await;
    }

    /// All that a write to this part can change. A revoked lease or session shows in its keys.
    async fn state(&mut self, part: Part) -> String {
        let get = |path: &str| Request::consul("GET", path, Value::Null);
        match part {
            Part::Etcd => {
                let all = json!({"key": base64("\0"), "range_end": base64("\0")});
                let range = Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", all);
                self.as_root(range).await.json()["kvs"].to_string()
            }
            Part::Consul => self.as_root(get("kv/?recurse")).await.body,
            Part::Catalog => {
                let node = self
                    .as_root(get(&format!("catalog/node/{}", data::NODE)))
                    .await
                    .body;
                node + &self
                    .as_root(get(&format!("health/node/{}", data::NODE)))
                    .await
                    .body
            }
            Part::Users => {
                let status =
                    Request::etcd::<pb::AuthStatusRequest>("Auth/AuthStatus", "auth/status", json!({}));
                self.as_root(status).await.json()["authRevision"].to_string()
            }
        }
    }

    /// Sends a probe to a member, and compares the response with the model.
    pub async fn check(&mut self, member: usize, caller: &Caller, probe: &Probe) {
        if let Some(part) = probe.writes.filter(|part| !self.states.contains_key(part)) {
            let state = self.state(part).await;
            self.states.insert(part, state);
        }
        let prefers_grpc = self.random.one_in(2) && probe.counts.is_none();
        let (protocol, response) = in_time(self.send_probe(member, caller, probe, prefers_grpc)).await;
        let is_consul = protocol == Protocol::Consul;
        let user = caller
            .user
            .clone()
            .filter(|_| !is_consul || caller.consul_token.is_some());
        let user = user.as_deref();
        let context = |model: &Model| {
            format!(
                "{protocol:?} at member {member}\n{probe:?}\n{caller:?}\n{model:?}\n{}",
                response.text
            )
        };

        let is_permitted = self.model.permits(user, &probe.needs);
        if response.outcome == Outcome::Denied {
            let is_excused =
                !is_consul && caller.may_reject[member] && !response.text.contains("permission denied");
            assert!(
                !is_permitted || is_excused,
                "a permitted request was refused: {}",
                context(&self.model)
            );
            self.tally.1 += 1;
        } else {
            // A signed token can outlive its user, and a generated transaction can be invalid for every user.
            let is_deleted = user.is_some_and(|user| !self.model.users.contains_key(user));
            let is_refusal = (is_deleted && response.text.contains("user name not found"))
                || response.text.contains("duplicate key");
            assert!(
                is_permitted || is_refusal,
                "a forbidden request was served: {}",
                context(&self.model)
            );
            let is_expected = AUTHORIZED_ERRORS
                .iter()
                .any(|error| response.text.contains(error));
            assert!(
                response.outcome == Outcome::Served || is_expected,
                "a request failed: {}",
                context(&self.model)
            );
            self.tally.0 += 1;
        }

        // A role's permissions name keys, and its holders may look at it.
        let shows_permissions = probe.request.path == "auth/role/get" && is_permitted;
        let sent = format!("{:?}", probe.request);
        let leak = self.leak(user, &response.text, |name| {
            shows_permissions || reveals(&sent, name)
        });
        assert_eq!(
            leak,
            None,
            "a response reveals too much: {}",
            context(&self.model)
        );

        let readable = |span: &Span| {
            // Services are in no span of ordinary keys.
            let is_listed =
                |key: &String| span.contains(key) && key.starts_with('_') == span.key.starts_with('_');
            Vec::from_iter(data::guarded().filter(|key| is_listed(key) && self.model.may_read(user, key)))
        };
        if response.outcome == Outcome::Served {
            for key in probe.lists.iter().flat_map(readable) {
                assert!(
                    reveals(&response.text, data::name(&key)),
                    "{key} is missing: {}",
                    context(&self.model)
                );
            }
            // The whole store also has the rows of the other keyspaces.
            if let Some((span, pointer)) = &probe.counts
                && !(span.contains("__quorate/") && self.model.may_read(user, "__quorate/"))
            {
                let count = response.json().pointer(pointer).cloned();
                assert_eq!(
                    count,
                    Some(json!(readable(span).len())),
                    "{}",
                    context(&self.model)
                );
            }
        }

        match probe.writes {
            Some(part) if response.outcome == Outcome::Served => self.reset_part(part).await,
            Some(part) => {
                let state = self.state(part).await;
                let before = self.states.entry(part).or_insert_with(|| state.clone()).clone();
                assert_eq!(
                    state,
                    before,
                    "a refused write has had an effect: {}",
                    context(&self.model)
                );
            }
            None => {}
        }
    }

    async fn send_probe(
        &mut self,
        member: usize,
        caller: &Caller,
        probe: &Probe,
        prefers_grpc: bool,
    ) -> (Protocol, Response) {
        loop {
            let mut request = probe.request.clone();
            for text in [&mut request.path, &mut request.body] {
                *text = text.replace(SESSION, self.session.as_deref().unwrap_or_default());
                *text = text.replace(&REVISION.to_string(), &self.revision.to_string());
            }
            let request = request.encode(prefers_grpc);
            let consul_token = caller
                .consul_token
                .as_ref()
                .filter(|_| request.protocol == Protocol::Consul);
            let token = consul_token.or(caller.token.as_ref());
            let response = self
                .cluster
                .send(member, &request, token.map(String::as_str))
                .await;
            if response.outcome != Outcome::Unavailable {
                return (request.protocol, response);
            }
            println!("repeating {:?}: {}", probe.request, response.text);
            tokio::time::sleep(RETRY_PAUSE).await;
            if let Some(part) = probe.writes {
                // The write may still be on its way. A later one through the same member cannot overtake it.
                let barrier = Request::consul("DELETE", "kv/barrier", Value::Null).encode(false);
                self.send(member, &barrier, Some(&self.consul_token(ROOT))).await;
                self.reset_part(part).await;
            }
        }
    }

    /// A marker in `text` that the user may not see. `is_known` says which names the user may see in any case.
    pub fn leak(&self, user: Option<&str>, text: &str, is_known: impl Fn(&str) -> bool) -> Option<String> {
        let mut secrets = vec![PASSWORD.to_owned()];
        secrets.extend(
            self.logins
                .callers
                .iter()
                .filter_map(|caller| caller.token.clone()),
        );
        for key in data::guarded().filter(|key| !self.model.may_read(user, key)) {
            secrets.push(data::value(&key));
            secrets.extend(Some(data::name(&key).to_owned()).filter(|name| !is_known(name)));
        }
        // The beginning of a password's hash.
        secrets.extend(["$2a$04$", "$2b$04$"].map(str::to_owned));
        secrets.into_iter().find(|secret| reveals(text, secret))
    }
}
