//! The tests for etcd, Consul and the admin API: every request at the edges of a permission, and generated runs in
//! which members miss changes of users and roles.

use futures_util::future::join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::campaign::{is_full, short_or_full};
use serde_json::{Value, json};

use super::changes::{self, ROLES, USERS};
use super::checker::Checker;
use super::cluster::{FAULTS, Fault, MEMBERS};
use super::data::{KEYS, LEASES, Layout, NODE, Part, SERVICES};
use super::logins::Caller;
use super::model::{Change, Grant, Need, ROOT, Span};
use super::probes::{self, Probe, Target};
use super::wire::{Encoded, Outcome, Request};
use super::{choose, seeded, watchers};
use crate::consul::client::base64;
use crate::lifecycle::routes::{self, Access, Protocol};
use crate::support::status_when;
use crate::zookeeper::client::word;

/// Permissions that cover the prefix `a/`, or miss it in one way each.
fn shapes() -> [Vec<Span>; 7] {
    let [first, middle, last, ..] = KEYS;
    let after = |key| format!("{key}\0");
    [
        vec![
            Span::new("a/", middle),
            Span::key(middle),
            Span::new(&after(middle), "a0"),
        ],
        vec![],
        vec![Span::key("a/"), Span::key(first)],
        vec![Span::new("a/", last)],
        vec![Span::new(&after(first), "\0")],
        vec![Span::new("a/", middle), Span::new(&after(middle), "a0")],
        [first, middle, last].map(Span::key).into(),
    ]
}

#[tokio::test]
async fn every_request_is_decided_by_all_of_its_keys() {
    let mut checker = Checker::start(seeded(0), false).await;
    let whole = || vec![Span::prefix("a/")];
    let reads = shapes().map(|read| (read, whole()));
    let writes = shapes().map(|write| (whole(), write));
    let [leased, other] = LEASES;
    checker.layout = Layout {
        leases: [leased, leased, leased, 0, 0, 0],
        session_creator: ROOT.into(),
        session_holds: KEYS[..3].into(),
    };
    checker.reset().await;
    let target = |span| Target {
        span,
        key: KEYS[0],
        folder: "a/",
        lease: leased,
    };
    let (prefix, layout) = (target(Span::prefix("a/")), &checker.layout);
    let all = [
        probes::etcd(&prefix, layout),
        probes::consul(&prefix, layout),
        probes::admin(&prefix),
    ]
    .concat();
    for (n, (read, write)) in reads.into_iter().chain(writes).enumerate() {
        let varies_reads = n < shapes().len();
        let caller = add_user(&mut checker, &format!("user{n}"), read, write).await;
        // The short campaign skips requests for which only the permission that does not vary counts.
        let is_affected = |probe: &&Probe| {
            let writes = |need: &Need| matches!(need, Need::Write(_) | Need::Session { .. });
            is_full()
                || probe.needs.iter().any(|need| writes(need) != varies_reads)
                || (varies_reads && probe.needs.is_empty())
        };
        check_each(&mut checker, &caller, all.iter().filter(is_affected)).await;
    }

    // A permission for a range's first key, or up to any key, is not one for a range without an end.
    let open = Target {
        lease: other,
        ..target(Span::new(KEYS[0], "\0"))
    };
    let all = probes::etcd(&open, &checker.layout);
    let bounded = vec![Span::new(KEYS[0], "d")];
    let caller = add_user(&mut checker, "bounded", bounded.clone(), bounded).await;
    check_each(&mut checker, &caller, &all).await;
    check_each(&mut checker, &Caller::default(), &all).await;

    let [own, foreign] = SERVICES;
    let all = [
        probes::catalog(own, foreign),
        probes::catalog(foreign, own),
        probes::others("writer", "writer-Write"),
    ]
    .concat();
    let (service, node) = (
        Span::key(&format!("_service/{own}")),
        Span::key(&format!("_node/{NODE}")),
    );
    for (user, read, write) in [
        ("reader", service.clone(), node.clone()),
        ("writer", node, service),
    ] {
        let caller = add_user(&mut checker, user, vec![read], vec![write]).await;
        check_each(&mut checker, &caller, &all).await;
    }
}

/// A permission for all keys lets the server skip the checks of single keys.
#[tokio::test]
async fn reading_all_keys_does_not_imply_writing_them_or_the_reverse() {
    let mut checker = Checker::start(seeded(1), false).await;
    let lease = LEASES[0];
    checker.layout = Layout {
        leases: [lease, lease, lease, 0, 0, 0],
        session_creator: ROOT.into(),
        session_holds: KEYS[..3].into(),
    };
    checker.reset().await;
    let target = Target {
        span: Span::prefix("a/"),
        key: KEYS[0],
        folder: "a/",
        lease,
    };
    let all = [
        probes::etcd(&target, &checker.layout),
        probes::consul(&target, &checker.layout),
        probes::admin(&target),
        probes::catalog(SERVICES[0], SERVICES[1]),
    ]
    .concat();
    let everything = || vec![Span::prefix("")];
    for (user, read, write) in [("reader", everything(), vec![]), ("writer", vec![], everything())] {
        let caller = add_user(&mut checker, user, read, write).await;
        check_each(&mut checker, &caller, &all).await;
    }
}

#[tokio::test]
async fn a_member_that_gets_a_snapshot_ends_the_tokens_from_before_authentication_was_disabled() {
    let checker = &mut Checker::start(seeded(2), false).await;
    let (member, caller) = (0, add_user(checker, "ann", vec![], vec![]).await);
    check_identity(checker, member, &caller).await;
    checker.cluster.begin(Fault::Snapshot, member).await;
    for is_enabled in [false, true] {
        checker.change(Change::Enable(is_enabled)).await;
    }
    let root = checker.log_in(ROOT).await.token.expect("a token");
    checker.cluster.end(&root).await;
    checker.logins.member_was_absent(member);
    check_credentials(checker).await;
}

#[tokio::test]
async fn a_token_from_a_login_without_a_leader_changes_nothing_when_the_leader_is_back() {
    let checker = &mut Checker::start(seeded(3), false).await;
    checker.reset().await;
    let issuer = 0;
    checker.cluster.begin(Fault::Snapshot, issuer).await;
    status_when(&checker.cluster.member(issuer).server, |now| now.leader.is_none()).await;
    let local = checker.token(issuer, ROOT, true).await;
    let root = checker.log_in(ROOT).await.token.expect("a token");
    checker.cluster.end(&root).await;
    checker.logins.member_was_absent(issuer);

    check_local_tokens(checker, issuer, &local, "unknown.0").await;
    let routes = routes::all();
    for call in [
        "keys/create",
        "keys/delete",
        "keyspaces/end-session",
        "keyspaces/put",
        "leader/transfer",
        "revert/apply",
        "revert/restore",
        "scrub",
        "upgrade/finalize",
        "witness/add",
        "witness/remove",
    ] {
        let name = format!("admin {call}");
        let route = routes.iter().find(|route| route.name == name).expect("a route");
        let response = checker.send(issuer, &Encoded::from(route), Some(&local)).await;
        assert_eq!(response.outcome, Outcome::Denied, "{call}: {}", response.text);
    }
    // The token is still valid, since users and roles have not changed.
    let valid = Caller {
        user: Some(ROOT.into()),
        ..Caller::invalid(local)
    };
    let read = Probe::new(Request::admin("member", json!({})), [Need::Root]);
    checker.check(issuer, &valid, &read).await;
}

/// Adds a user with one role for reading and one for writing.
async fn add_user(checker: &mut Checker, user: &str, read: Vec<Span>, write: Vec<Span>) -> Caller {
    let password = changes::password(&mut checker.random);
    checker
        .change(Change::AddUser {
            user: user.into(),
            password,
        })
        .await;
    for (grant, spans) in [(Grant::Read, read), (Grant::Write, write)] {
        let role = format!("{user}-{grant:?}");
        checker.change(Change::AddRole(role.clone())).await;
        for span in spans {
            checker
                .change(Change::Permit {
                    role: role.clone(),
                    span,
                    grant,
                })
                .await;
        }
        checker
            .change(Change::GrantRole {
                user: user.into(),
                role,
            })
            .await;
    }
    checker.log_in(user).await
}

async fn check_each<'a>(checker: &mut Checker, caller: &Caller, probes: impl IntoIterator<Item = &'a Probe>) {
    for probe in probes {
        let member = checker.random.below(MEMBERS as u64) as usize;
        checker.check(member, caller, probe).await;
    }
}

#[tokio::test]
async fn generated_requests_follow_the_model_across_faults() {
    for run in 0..short_or_full(1, 6) {
        generated_run(100 + run, false, &FAULTS.repeat(short_or_full(1, 2))).await;
    }
}

#[tokio::test]
async fn signed_tokens_follow_the_model_across_faults() {
    for run in 0..short_or_full(1, 3) {
        generated_run(200 + run, true, short_or_full(&[Fault::Restart], &FAULTS[..])).await;
    }
}

async fn generated_run(run: u64, signs_tokens: bool, faults: &[Fault]) {
    let checker = &mut Checker::start(seeded(run), signs_tokens).await;
    for role in ROLES {
        checker.change(Change::AddRole(role.into())).await;
        for _ in 0..3 {
            let change = changes::permit(&mut checker.random, &checker.model, role.into());
            checker.change(change).await;
        }
    }
    checker.reset().await;
    for &fault in faults {
        add_missing_users(checker).await;
        for _ in 0..short_or_full(4, 8) {
            change_with_watchers(checker).await;
            generated_requests(checker, None).await;
        }
        let member = checker.random.below(MEMBERS as u64) as usize;
        miss_changes(checker, fault, member).await;
        check_credentials(checker).await;
        generated_requests(checker, Some(member)).await;
        every_route(checker, member).await;
    }
    for is_enabled in [false, true] {
        checker.change(Change::Enable(is_enabled)).await;
        check_credentials(checker).await;
        generated_requests(checker, None).await;
    }
    let (served, refused) = checker.tally;
    println!("{served} requests were served and {refused} refused");
    assert!(served > 20 && refused > 20, "the run is one-sided");
}

/// Makes sure that all users exist and have a role.
async fn add_missing_users(checker: &mut Checker) {
    for user in USERS {
        if !checker.model.users.contains_key(user) {
            let password = changes::password(&mut checker.random);
            checker
                .change(Change::AddUser {
                    user: user.into(),
                    password,
                })
                .await;
        }
        if checker.model.users[user].roles.is_empty() && !checker.model.roles.is_empty() {
            let role = choose(&mut checker.random, checker.model.roles.keys()).clone();
            checker
                .change(Change::GrantRole {
                    user: user.into(),
                    role,
                })
                .await;
        }
    }
}

/// Sends requests to one member, or to all.
async fn generated_requests(checker: &mut Checker, member: Option<usize>) {
    for user in Vec::from_iter(checker.model.users.keys().cloned()) {
        if checker.model.is_enabled {
            checker.log_in(&user).await;
        }
    }
    checker.layout = Layout::generate(&mut checker.random, &checker.model);
    checker.reset().await;
    for _ in 0..short_or_full(30, 100) {
        let caller = checker.logins.any(&mut checker.random);
        let user = caller.user.as_deref().unwrap_or_default();
        let near = [Grant::Read, Grant::Write]
            .map(|access| checker.model.spans(user, access))
            .concat();
        let probe = probes::any(&mut checker.random, &near, &checker.layout);
        let member = member.unwrap_or(checker.random.below(MEMBERS as u64) as usize);
        checker.check(member, &caller, &probe).await;
    }
}

/// Makes one change, which somebody without the role `root` tries first.
async fn change_with_watchers(checker: &mut Checker) {
    let member = checker.random.below(MEMBERS as u64) as usize;
    let watchers = watchers::open(checker, member).await;
    let change = changes::any(&mut checker.random, &checker.model);
    let user = choose(&mut checker.random, checker.model.users.keys()).clone();
    if !checker.model.permits(Some(&user), &[Need::Root]) {
        let caller = checker.log_in(&user).await;
        let attempt = Probe::new(changes::request(&change), [Need::Root]).writing(Part::Users);
        checker.check(member, &caller, &attempt).await;
    }
    checker.change(change).await;
    checker.put_keys().await;
    watchers::check(checker, watchers, true).await;
}

/// Revokes credentials and permissions in every way while a member that has accepted them is absent.
async fn miss_changes(checker: &mut Checker, fault: Fault, member: usize) {
    add_missing_users(checker).await;
    let mut users = USERS.map(str::to_owned);
    users.rotate_left(checker.random.below(4) as usize);
    for user in &users {
        let caller = checker.log_in(user).await;
        check_identity(checker, member, &caller).await;
    }
    let mut watchers = watchers::open(checker, member).await;
    if fault == Fault::Restart {
        // A shutdown would wait for them.
        watchers.clear();
    }
    checker.cluster.begin(fault, member).await;

    let [rekeyed, deleted, recreated, demoted] = users;
    let mut local_tokens = Vec::new();
    if fault == Fault::Snapshot {
        status_when(&checker.cluster.member(member).server, |now| now.leader.is_none()).await;
        for user in [ROOT, &rekeyed] {
            local_tokens.push(checker.token(member, user, true).await);
        }
    }
    let mut password = || changes::password(&mut checker.random);
    let mut missed = vec![
        Change::SetPassword {
            user: rekeyed,
            password: password(),
        },
        Change::DeleteUser(deleted),
        Change::DeleteUser(recreated.clone()),
        Change::AddUser {
            user: recreated,
            password: password(),
        },
    ];
    let roles = checker.model.users[&demoted].roles.iter().cloned();
    missed.extend(roles.map(|role| Change::RevokeRole {
        user: demoted.clone(),
        role,
    }));
    for change in missed {
        checker.change(change).await;
    }
    checker.put_keys().await;
    let root = checker.log_in(ROOT).await.token.expect("a token");
    checker.cluster.end(&root).await;
    checker.logins.member_was_absent(member);
    watchers::check(checker, watchers, false).await;
    if let [root, revoked] = &local_tokens[..] {
        check_local_tokens(checker, member, root, revoked).await;
    }
}

/// A token from a login without a leader is valid only at its member, and only for diagnostics.
async fn check_local_tokens(checker: &mut Checker, issuer: usize, root: &str, revoked: &str) {
    let key = json!({"key": base64(KEYS[0])});
    let read = Probe::new(Request::admin("member", json!({})), [Need::Root]);
    let valid = Caller {
        user: Some(ROOT.into()),
        may_reject: [true; MEMBERS],
        ..Caller::invalid(root.into())
    };
    checker.check(issuer, &valid, &read).await;
    let name = Probe::new(Request::admin("cluster/name", json!({})), []);
    checker
        .check(issuer, &Caller::invalid(revoked.into()), &name)
        .await;
    let invalid = Caller::invalid(root.into());
    checker.check((issuer + 1) % MEMBERS, &invalid, &read).await;
    for request in [
        Request::admin("keys/get", key.clone()),
        Request::admin("keys/put", key.clone()),
        Request::etcd::<pb::PutRequest>("KV/Put", "kv/put", key.clone()),
        Request::etcd::<pb::RangeRequest>("KV/Range", "kv/range", key),
    ] {
        checker
            .check(issuer, &invalid, &Probe::new(request, []).writing(Part::Etcd))
            .await;
    }
}

/// Sends a request of each API that any user may make.
async fn check_identity(checker: &mut Checker, member: usize, caller: &Caller) {
    for request in [
        Request::etcd::<pb::MemberListRequest>("Cluster/MemberList", "cluster/member/list", json!({})),
        Request::admin("cluster/name", json!({})),
        Request::consul("GET", "catalog/nodes", Value::Null),
    ] {
        checker.check(member, caller, &Probe::new(request, [])).await;
    }
}

/// Tries every token and every former password at every member.
async fn check_credentials(checker: &mut Checker) {
    for caller in checker.logins.callers.clone() {
        for member in 0..MEMBERS {
            check_identity(checker, member, &caller).await;
        }
    }
    if !checker.model.is_enabled {
        return;
    }
    // The response to a wrong password is delayed, so these attempts are concurrent.
    let old_passwords = std::mem::take(&mut checker.logins.old_passwords);
    let (checker, nodes) = (
        &*checker,
        Request::consul("GET", "catalog/nodes", Value::Null).encode(false),
    );
    let attempt = async |(member, (user, password)): (usize, &(String, String))| {
        let token = format!("{user}:{password}");
        let responses = tokio::join!(
            checker.send(member, &nodes, Some(&token)),
            checker.try_login(member, user, password, false),
            checker.try_login(member, user, password, true),
        );
        for response in <[_; 3]>::from(responses) {
            assert_eq!(
                response.outcome,
                Outcome::Denied,
                "{token} at member {member}: {}",
                response.text
            );
        }
    };
    let pairs = (0..MEMBERS).flat_map(|member| old_passwords.iter().map(move |old| (member, old)));
    join_all(pairs.map(attempt)).await;
}

/// Calls every route that the server has, for callers who may not touch the key `secret` that those requests name.
async fn every_route(checker: &mut Checker, member: usize) {
    let lease = 7;
    checker.grant_lease(lease).await;
    let secret = json!({"key": base64("secret"), "lease": lease});
    checker
        .as_root(Request::etcd::<pb::PutRequest>("KV/Put", "kv/put", secret))
        .await;
    checker.cluster.catch_up().await;

    let mut callers = vec![Caller::default()];
    callers.extend(
        checker
            .logins
            .callers
            .iter()
            .rfind(|caller| caller.user.is_none())
            .cloned(),
    );
    let is_confined = |user: &&String| {
        let spans = [Grant::Read, Grant::Write]
            .map(|access| checker.model.spans(user, access))
            .concat();
        !checker.model.permits(Some(user), &[Need::Root])
            && !spans
                .iter()
                .any(|span| span.contains("secret") || span.contains("_service/web"))
    };
    let confined = checker.model.users.keys().filter(is_confined);
    if let Some(user) = confined
        .max_by_key(|user| checker.model.spans(user, Grant::Read).len())
        .cloned()
    {
        callers.push(checker.log_in(&user).await);
    }

    // Logins are checked elsewhere, and some reads expect a permission for the key `a`.
    let mut routes = routes::all();
    routes.retain(|route| {
        let is_key_route = route.name.to_lowercase().ends_with("range") && route.access == Access::AnyUser;
        let is_login = route.name.to_lowercase().ends_with("authenticate") || route.name.ends_with("login");
        !is_key_route && !is_login && !route.path.starts_with("/v3beta")
    });
    for (caller, route) in callers
        .iter()
        .flat_map(|caller| routes.iter().map(move |route| (caller, route)))
    {
        let user = caller.user.as_deref();
        // The former fail with status 500 once authorized, and `history` needs some readable key.
        if user.is_some() && (route.expected_error.is_some() || route.name == "admin history") {
            continue;
        }
        let consul_token = caller
            .consul_token
            .as_ref()
            .filter(|_| route.protocol == Protocol::Consul);
        let token = consul_token.or(caller.token.as_ref()).map(String::as_str);
        let response = checker.send(member, &Encoded::from(route), token).await;
        let context = format!(
            "{} at member {member}\n{caller:?}\n{:?}\n{}",
            route.name, checker.model, response.text
        );
        assert_eq!(checker.leak(user, &response.text, |_| false), None, "{context}");
        let is_denied = match route.access {
            Access::Always | Access::Anybody => continue,
            Access::Status | Access::AnyUser => user.is_none(),
            Access::Restricted => true,
        };
        assert_eq!(response.outcome == Outcome::Denied, is_denied, "{context}");
    }
    for (name, _) in routes::WORDS {
        let text = word(
            crate::zookeeper::address(&checker.cluster.member(member).server),
            name,
        )
        .await;
        assert_eq!(checker.leak(None, &text, |_| false), None, "{name}: {text}");
    }
    let revoke =
        Request::etcd::<pb::LeaseRevokeRequest>("Lease/LeaseRevoke", "lease/revoke", json!({"ID": lease}));
    checker.as_root(revoke).await;
    checker.reset().await;
}
