//! Requests of etcd, Consul and the admin API, each with the permissions that the manual requires for it.

use quorate_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use quorate_testkit::Random;
use serde_json::{Value, json};

use super::changes::{self, ROLES, USERS};
use super::data::{self, FOLDERS, KEYS, LEASES, Layout, NODE, Part, REVISION, SERVICES, SESSION};
use super::model::Need::{self, Read, Write};
use super::model::Span;
use super::wire::Request;
use crate::consul::client::{base64, op, set};

#[derive(Clone, Debug)]
pub struct Probe {
    pub request: Request,
    /// What it needs besides a user.
    pub needs: Vec<Need>,
    pub writes: Option<Part>,
    /// The response must name every key or service in this span that the caller may read.
    pub lists: Option<Span>,
    /// The same for their number, with the JSON pointer to it.
    pub counts: Option<(Span, &'static str)>,
}

impl Probe {
    pub fn new(request: Request, needs: impl Into<Vec<Need>>) -> Probe {
        Probe {
            request,
            needs: needs.into(),
            writes: None,
            lists: None,
            counts: None,
        }
    }

    pub fn writing(mut self, part: Part) -> Probe {
        self.writes = Some(part);
        self
    }

    fn listing(mut self, span: &Span) -> Probe {
        self.lists = Some(span.clone());
        self
    }
}

/// What the requests are about.
#[derive(Debug)]
pub struct Target {
    pub span: Span,
    pub key: &'static str,
    /// A prefix.
    pub folder: &'static str,
    pub lease: i64,
}

impl Target {
    pub fn generate(random: &mut Random, near: &[Span]) -> Target {
        let span = changes::span(random, near);
        let key = KEYS.into_iter().find(|key| span.contains(key));
        Target {
            key: key.unwrap_or(random.pick(&KEYS)),
            folder: if random.one_in(5) {
                ""
            } else {
                random.pick(&FOLDERS)
            },
            lease: random.pick(&LEASES),
            span,
        }
    }
}

/// A request of one of the APIs. `near` are the caller's permissions.
pub fn any(random: &mut Random, near: &[Span], layout: &Layout) -> Probe {
    let target = Target::generate(random, near);
    let probes = match random.below(16) {
        0..=3 => etcd(&target, layout),
        4..=6 => {
            let txn = generated_txn(random, near, layout, 2);
            return txn.alone();
        }
        7..=9 => consul(&target, layout),
        10..=12 => admin(&target),
        13 | 14 => catalog(random.pick(&SERVICES), random.pick(&SERVICES)),
        _ => others(random.pick(&USERS), random.pick(&ROLES)),
    };
    super::choose(random, probes)
}

/// An operation that can be sent alone or within a transaction.
#[derive(Clone)]
struct Operation {
    /// Its field in a transaction.
    kind: &'static str,
    body: Value,
    needs: Vec<Need>,
}

impl Operation {
    fn alone(&self) -> Probe {
        let body = self.body.clone();
        let request = match self.kind {
            "request_range" => Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", body),
            "request_put" => Request::etcd::<pb::PutRequest>("KV/Put", "kv/put", body),
            "request_txn" => Request::etcd::<pb::TxnRequest>("KV/Txn", "kv/txn", body),
            _ => Request::etcd::<pb::DeleteRangeRequest>("KV/DeleteRange", "kv/deleterange", body),
        };
        let mut probe = Probe::new(request, self.needs.clone());
        probe.writes = self
            .needs
            .iter()
            .any(|need| matches!(need, Write(_)))
            .then_some(Part::Etcd);
        probe
    }
}

/// The fields that name a span, added to `others`.
fn with_span(span: &Span, mut others: Value) -> Value {
    others["key"] = base64(&span.key).into();
    others["range_end"] = base64(&span.end).into();
    others
}

fn txn(compared: &[Span], success: &[Operation], failure: &[Operation]) -> Operation {
    let branch = |all: &[Operation]| Vec::from_iter(all.iter().map(|op| json!({ op.kind: op.body })));
    let compare = compared
        .iter()
        .map(|span| with_span(span, json!({"result": "GREATER", "version": 0})));
    let operations = success.iter().chain(failure).flat_map(|op| op.needs.clone());
    Operation {
        kind: "request_txn",
        body: json!({"compare": Vec::from_iter(compare), "success": branch(success), "failure": branch(failure)}),
        needs: compared.iter().cloned().map(Read).chain(operations).collect(),
    }
}

fn generated_txn(random: &mut Random, near: &[Span], layout: &Layout, depth: u32) -> Operation {
    let compared = Vec::from_iter(random.one_in(2).then(|| changes::span(random, near)));
    let mut branches = [Vec::new(), Vec::new()];
    for _ in 0..=random.below(2) {
        let operation = if depth > 0 && random.one_in(3) {
            generated_txn(random, near, layout, depth - 1)
        } else {
            let target = Target::generate(random, near);
            super::choose(random, operations(&target, layout))
        };
        branches[random.below(2) as usize].push(operation);
    }
    txn(&compared, &branches[0], &branches[1])
}

#[rustfmt::skip]
fn operations(Target { span, key, lease, .. }: &Target, layout: &Layout) -> Vec<Operation> {
    let operation = |kind, body, needs| Operation { kind, body, needs };
    let (read, write, one) = (Read(span.clone()), Write(span.clone()), Span::key(key));
    let (name, value) = (base64(key), base64(data::value(key)));
    let leased = layout.keys_of(*lease).chain([*key]).map(|key| Write(Span::key(key))).collect();
    vec![
        operation("request_range", with_span(span, json!({})), vec![read.clone()]),
        operation("request_range", with_span(span, json!({"serializable": true, "count_only": true})), vec![read.clone()]),
        operation("request_delete_range", with_span(span, json!({})), vec![write.clone()]),
        operation("request_delete_range", with_span(span, json!({"prev_kv": true})), vec![read, write]),
        operation("request_put", json!({"key": name, "value": value}), vec![Write(one.clone())]),
        operation("request_put", json!({"key": name, "prev_kv": true}), vec![Read(one.clone()), Write(one)]),
        operation("request_put", json!({"key": name, "lease": lease}), leased),
    ]
}

#[rustfmt::skip]
pub fn etcd(target: &Target, layout: &Layout) -> Vec<Probe> {
    let Target { span, key, folder, lease } = target;
    let each_key = |need: fn(Span) -> Need, lease| Vec::from_iter(layout.keys_of(lease).map(Span::key).map(need));
    let read = || [Read(span.clone())];
    let range = |fields| Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", with_span(span, fields));
    let stream = Request::etcd::<pb::RangeRequest>("KV/RangeStream", "", with_span(span, json!({})));
    let watch = json!({"create_request": with_span(span, json!({"prev_kv": true}))});
    let ttl = |keys| Request::etcd::<pb::LeaseTimeToLiveRequest>(
        "Lease/LeaseTimeToLive", "lease/timetolive", json!({"ID": lease, "keys": keys}));
    let id = json!({"ID": lease});
    let mut probes = vec![
        Probe::new(range(json!({"serializable": true})), read()).listing(span),
        Probe::new(range(json!({"keys_only": true, "revision": REVISION})), read()).listing(span),
        Probe::new(range(json!({"limit": 1, "sort_order": "DESCEND"})), read()),
        Probe::new(stream, read()).listing(span),
        Probe::new(Request::etcd::<pb::WatchRequest>("Watch/Watch", "watch", watch), read()),
        txn(std::slice::from_ref(span), &[], &[]).alone(),
        txn(&[], &[txn(std::slice::from_ref(span), &[], &[])], &[]).alone(),
        Probe::new(ttl(false), []),
        Probe::new(ttl(true), each_key(Read, *lease)),
        Probe::new(Request::etcd::<pb::LeaseLeasesRequest>("Lease/LeaseLeases", "lease/leases", json!({})),
            LEASES.map(|lease| each_key(Read, lease)).concat()),
        Probe::new(Request::etcd::<pb::LeaseKeepAliveRequest>("Lease/LeaseKeepAlive", "lease/keepalive", id.clone()),
            each_key(Write, *lease)),
        Probe::new(Request::etcd::<pb::LeaseRevokeRequest>("Lease/LeaseRevoke", "lease/revoke", id),
            each_key(Write, *lease)).writing(Part::Etcd),
    ];
    let unlock = Request::etcd::<lock::UnlockRequest>("v3lockpb.Lock/Unlock", "lock/unlock", json!({"key": base64(key)}));
    probes.push(Probe::new(unlock, [Write(Span::key(key))]).writing(Part::Etcd));
    // The leader of an election is the oldest key in the folder of that name.
    if let Some(name) = folder.strip_suffix('/') {
        let calls = [("v3electionpb.Election/Leader", "election/leader"), ("v3electionpb.Election/Observe", "election/observe")];
        for (method, path) in calls {
            let request = Request::etcd::<election::LeaderRequest>(method, path, json!({"name": base64(name)}));
            probes.push(Probe::new(request, [Read(Span::prefix(folder))]));
        }
    }
    for operation in operations(target, layout) {
        probes.push(operation.alone());
        // It runs two levels down, or does not run at all.
        let operation = [operation];
        probes.push(txn(&[], &[txn(&[], &operation, &[])], &[]).alone());
        probes.push(txn(&[], &[], &operation).alone());
    }
    probes
}

#[rustfmt::skip]
pub fn consul(Target { key, folder, .. }: &Target, layout: &Layout) -> Vec<Probe> {
    let (one, tree) = (Span::key(key), Span::prefix(folder));
    let (read, write) = (|| Read(one.clone()), || Write(one.clone()));
    let session = || Need::Session { creator: layout.session_creator.clone(), holds: layout.session_holds.clone() };
    let call = |method, path: String| Request::consul(method, &path, Value::Null);
    let txn = |ops: &[Value]| Request::consul("PUT", "txn", ops.iter().map(|op| json!({"KV": op})).collect());
    let with = |verb, field: &str, value: Value| txn(&[json!({"Verb": verb, "Key": key, field: value})]);
    let reads = [
        Probe::new(call("GET", format!("kv/{key}")), [read()]).listing(&one),
        Probe::new(call("GET", format!("kv/{key}?raw&stale")), [read()]),
        Probe::new(call("GET", format!("kv/{key}?index=1")), [read()]).listing(&one),
        Probe::new(call("GET", format!("kv/{folder}missing")), [Read(Span::key(&format!("{folder}missing")))]),
        Probe::new(call("GET", format!("kv/{folder}?recurse")), []).listing(&tree),
        Probe::new(call("GET", format!("kv/{folder}?keys&stale")), []).listing(&tree),
        Probe::new(call("GET", format!("kv/{folder}?keys&separator=/")), []),
        Probe::new(txn(&[op("get", key)]), [read()]).listing(&one),
        Probe::new(txn(&[op("get-or-empty", key)]), [read()]).listing(&one),
        Probe::new(txn(&[op("get-tree", folder)]), []).listing(&tree),
        Probe::new(txn(&[op("check-not-exists", key)]), [read()]),
        Probe::new(with("check-index", "Index", json!(1)), [read()]),
        Probe::new(with("check-session", "Session", json!(SESSION)), [read()]),
        Probe::new(call("GET", format!("session/info/{SESSION}")), []),
        Probe::new(call("PUT", format!("session/renew/{SESSION}")), [session()]),
    ];
    let writes = [
        Probe::new(call("PUT", format!("kv/{key}")), [write()]),
        Probe::new(call("PUT", format!("kv/{key}?cas=0")), [write()]),
        Probe::new(call("PUT", format!("kv/{key}?acquire={SESSION}")), [write(), session()]),
        Probe::new(call("DELETE", format!("kv/{key}")), [write()]),
        Probe::new(call("DELETE", format!("kv/{folder}?recurse")), [Write(tree.clone())]),
        Probe::new(txn(&[op("delete-tree", folder)]), [Write(tree.clone())]),
        Probe::new(txn(&[op("get", key), op("delete", key)]), [read(), write()]),
        Probe::new(txn(&[set(key, data::value(key)), op("get-tree", folder)]), [write()]).listing(&tree),
        Probe::new(with("cas", "Index", json!(1)), [write()]),
        Probe::new(with("delete-cas", "Index", json!(1)), [write()]),
        Probe::new(with("lock", "Session", json!(SESSION)), [write(), session()]),
        Probe::new(call("PUT", format!("session/destroy/{SESSION}")), [session()]),
    ];
    reads.into_iter().chain(writes.map(|probe| probe.writing(Part::Consul))).collect()
}

/// Registers an instance of a service on [`NODE`].
pub fn registration(service: &str, id: &str, node_address: &str) -> Request {
    let service = json!({"Service": service, "ID": id, "Tags": [data::value(service)]});
    let check = json!({"CheckID": id, "Name": "check", "ServiceID": id, "Status": "passing"});
    let body = json!({"Node": NODE, "Address": node_address, "Service": service, "Check": check});
    Request::consul("PUT", "catalog/register", body)
}

#[rustfmt::skip]
pub fn catalog(service: &str, other: &str) -> Vec<Probe> {
    let key = |service| Span::key(&format!("_service/{service}"));
    let (one, all, node) = (key(service), Span::prefix("_service/"), Span::key(&format!("_node/{NODE}")));
    let get = |path: String| Request::consul("GET", &path, Value::Null);
    let deregister = |body| Request::consul("PUT", "catalog/deregister", body);
    let named = ["catalog/service", "health/service", "health/checks"]
        .map(|path| get(format!("{path}/{service}")))
        .into_iter()
        .chain([Request::admin("services", json!({"name": service}))])
        .map(|request| Probe::new(request, [Read(one.clone())]).listing(&one));
    let lists = ["catalog/node", "catalog/node-services", "health/node"]
        .map(|path| get(format!("{path}/{NODE}")))
        .into_iter()
        .chain([get("catalog/services".into()), get("health/state/any".into()), Request::admin("services", json!({}))])
        .map(|request| Probe::new(request, []).listing(&all));
    let writes = [
        // With another service's ID, it removes that service's instance.
        Probe::new(registration(service, other, "127.0.0.1"), [Write(one.clone()), Write(key(other))]),
        Probe::new(registration(service, service, "127.0.0.2"), [Write(one.clone()), Write(node.clone())]),
        Probe::new(deregister(json!({"Node": NODE, "ServiceID": service})), [Write(one.clone())]),
        Probe::new(deregister(json!({"Node": NODE, "CheckID": service})), [Write(one.clone())]),
        Probe::new(deregister(json!({"Node": NODE})), [Write(node)]),
    ];
    named.chain(lists).chain(writes.map(|probe| probe.writing(Part::Catalog))).collect()
}

#[rustfmt::skip]
pub fn admin(Target { key, folder, .. }: &Target) -> Vec<Probe> {
    let (one, tree) = (Span::key(key), Span::prefix(folder));
    let both = |span: &Span| [Read(span.clone()), Write(span.clone())];
    let (key, prefix, call) = (base64(key), base64(folder), Request::admin);
    let mut usage = Probe::new(call("du", json!({"prefix": prefix, "depth": 4})), []).listing(&tree);
    usage.counts = Some((tree.clone(), "/result/total/keys"));
    let mut probes = vec![
        usage,
        Probe::new(call("keys/list", json!({"prefix": prefix})), []),
        Probe::new(call("keys/list", json!({"prefix": prefix, "limit": 1})), []),
        Probe::new(call("keys/search", json!({"prefix": prefix, "contains": base64("key-")})), []).listing(&tree),
        Probe::new(call("keys/search", json!({"prefix": prefix, "contains": base64("e"), "limit": 1})), []),
        Probe::new(call("keys/wait", json!({"prefix": prefix, "after_revision": 1, "timeout_ms": 1})), []),
        Probe::new(call("locks", json!({"prefix": prefix})), []),
        Probe::new(call("keys/get", json!({"key": key})), [Read(one.clone())]).listing(&one),
        Probe::new(call("keys/get", json!({"key": key, "revision": REVISION})), [Read(one.clone())]).listing(&one),
        Probe::new(call("keys/decode", json!({"key": key})), [Read(one.clone())]),
        Probe::new(call("history", json!({"key": key, "limit": 3})), [Read(one.clone())]).listing(&one),
        Probe::new(call("history", json!({"key": prefix, "prefix": true, "limit": 3})), [Need::ReadSome(tree.clone())]),
        Probe::new(call("keys/put", json!({"key": key, "mod_revision": 0})), both(&one)).listing(&one),
        Probe::new(call("keys/put", json!({"key": key, "mod_revision": REVISION})), both(&one)).writing(Part::Etcd),
        Probe::new(call("keys/create", json!({"key": key, "ttl": 3600})), both(&one)).listing(&one),
    ];
    if !folder.is_empty() {
        let revert = json!({"prefix": prefix, "to_revision": 1, "preview_revision": REVISION});
        let delete = json!({"key": prefix, "prefix": true, "unchanged_since": REVISION});
        probes.extend([
            Probe::new(call("keys/delete", json!({"key": prefix, "prefix": true, "dry_run": true})), both(&tree)).listing(&tree),
            Probe::new(call("keys/delete", delete), both(&tree)).writing(Part::Etcd),
            Probe::new(call("revert/keys", json!({"prefix": prefix})), both(&tree)).listing(&tree),
            Probe::new(call("revert/check", json!({"prefix": prefix, "preview_revision": 1})), both(&tree)),
            Probe::new(call("revert/preview", revert.clone()), both(&tree)).listing(&tree),
            Probe::new(call("revert/apply", revert), both(&tree)).writing(Part::Etcd),
        ]);
    }
    probes
}

/// Maintenance, users, and the other keyspaces as etcd's clients see them.
#[rustfmt::skip]
pub fn others(user: &str, role: &str) -> Vec<Probe> {
    let (none, reserved) = (|| json!({}), Span::prefix("__quorate/"));
    let for_root = ["users", "top", "leases", "member", "events", "upgrade"]
        .map(|call| Request::admin(call, none()))
        .into_iter()
        .chain([
            Request::etcd::<pb::HashKvRequest>("Maintenance/HashKV", "maintenance/hashkv", none()),
            Request::etcd::<pb::AuthUserListRequest>("Auth/UserList", "auth/user/list", none()),
        ]);
    let prefix = base64(&reserved.key);
    let mut probes = vec![
        Probe::new(Request::etcd::<pb::StatusRequest>("Maintenance/Status", "maintenance/status", none()), []),
        // As in etcd, users may look up themselves and their own roles.
        Probe::new(Request::etcd::<pb::AuthUserGetRequest>("Auth/UserGet", "auth/user/get", json!({"name": user})),
            [Need::Be(user.into())]),
        Probe::new(Request::etcd::<pb::AuthRoleGetRequest>("Auth/RoleGet", "auth/role/get", json!({"role": role})),
            [Need::Role(role.into())]),
        // No permission includes the reserved keys, not even one for all keys.
        Probe::new(Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", with_span(&reserved, none())),
            [Need::Root]),
        Probe::new(Request::admin("keys/search", json!({"prefix": prefix, "contains": base64("-")})), []),
        Probe::new(Request::admin("du", json!({"prefix": prefix, "depth": 8})), []),
    ];
    probes.extend(for_root.map(|request| Probe::new(request, [Need::Root])));
    probes
}
