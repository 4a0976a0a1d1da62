//! What every route of every port answers in each state of a member's lifecycle, with authentication on.
//! `routes` lists the routes, `client` calls them, and `pair` puts a member into each state.

pub mod client;
mod pair;
pub mod routes;
mod web_pages;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate::{Damage, DamageKind};
use quorate_proto::etcdserverpb as pb;
use quorate_server::Server;
use tokio_stream::StreamExt;

use crate::auth::{token, with};
use crate::consul::client::Client as Consul;
use crate::consul::until_blocked;
use crate::support::{
    Kv, Lease, One, Watch, channel, get, http, http_with, in_time, next, ok, put, serializable, watch_on,
};
use crate::zookeeper::client::{Client as ZooKeeper, LONG_TIMEOUT_MS, Session, dial};
use crate::zookeeper::eventually;
use client::{Answer, User};
use pair::Pair;
use routes::{Access, Route};

/// The value of the key `secret`, which only `root` may read.
const SECRET: &str = "classified-1";
const SECRET_IN_BASE64: &str = "Y2xhc3NpZmllZC0x";

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    /// The member lacks the cluster's state.
    Joining,
    /// The member has just restarted without a leader. Requests wait until it is stale.
    Replaying,
    /// The member serves its own state after such a restart.
    Stale,
    Ready,
    /// Its store is damaged, and the pair has no majority to repair it from.
    Repairing,
}

/// The answers that a route may give.
fn allowed(route: &Route, user: User<'_>, state: State) -> &'static [Answer] {
    use Answer::*;
    let is_permitted = match route.access {
        Access::Always => return &[Served],
        Access::Status if state == State::Joining => return &[Served],
        // It is served to anybody if the member has lost its users.
        Access::Status if state == State::Repairing && matches!(user, User::Ann(_)) => return &[Served],
        Access::Status if state == State::Repairing => return &[Served, Denied],
        // Some installations use this as their liveness probe.
        _ if state == State::Repairing && route.path == "/health?serializable=true" => return &[Served],
        Access::Anybody => true,
        Access::Status | Access::AnyUser => matches!(user, User::Ann(_)),
        Access::Restricted => false,
    };
    match (state, is_permitted) {
        (State::Joining | State::Repairing, _) => &[Unavailable],
        (State::Ready, true) => &[Served],
        (State::Ready, false) => &[Denied],
        (_, true) if route.needs_no_leader() => &[Served],
        (_, true) => &[Served, Unavailable],
        (_, false) => &[Denied, Unavailable],
    }
}

/// Calls every route at once, on each port, anonymously and as a user who may not touch the key `secret`.
async fn check_all_routes(server: &Server, state: State, ann: &str) {
    let (routes, ports) = (routes::all(), client::ports(server).await);
    let mut calls = Vec::new();
    for route in &routes {
        for port in &ports {
            calls.extend([User::Anonymous, User::Ann(ann)].map(|user| (route, port, user)));
        }
    }
    let check = async |(route, port, user): (&Route, &client::Port, User<'_>)| {
        let allowed = if port.serves(route) {
            allowed(route, user, state)
        } else {
            &[Answer::NoSuchRoute]
        };
        // On a busy machine any request can time out, and a ready member can lose its leader.
        let deadline = Instant::now() + Duration::from_secs(100);
        let (answer, text) = loop {
            let (answer, text) = port.call(route, user).await;
            if answer != Answer::Unavailable || allowed.contains(&answer) || Instant::now() > deadline {
                break (answer, text);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let is_right =
            allowed.contains(&answer) && !text.contains(SECRET) && !text.contains(SECRET_IN_BASE64);
        let (name, port) = (&route.name, port.kind);
        (!is_right)
            .then(|| format!("{name} on {port:?} for {user}: {answer:?}, not {allowed:?}: {text:.150}\n"))
    };
    let (wrong, ()) = tokio::join!(
        join_all(calls.into_iter().map(check)),
        check_zookeeper(server, state)
    );
    let wrong: String = wrong.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{state:?}:\n{wrong}");
}

/// ZooKeeper's operations need a session, and its tree has ACLs of its own instead of users.
async fn check_zookeeper(server: &Server, state: State) {
    let address = server.zookeeper_addresses()[0];
    let is_served = async |word| {
        let text = client::four_letter_word(address, word).await;
        text != "null" && !text.contains("not currently serving")
    };
    let word = async |(word, needs_leader): (&'static str, bool)| {
        if needs_leader && state != State::Ready {
            assert!(!is_served(word).await, "{word} while {state:?}");
        } else {
            eventually(async || is_served(word).await).await;
        }
    };
    let session = async {
        if state == State::Ready {
            ZooKeeper::connect(address).await;
        } else {
            let opened = ZooKeeper::handshake(dial(address).await, Session::new(LONG_TIMEOUT_MS)).await;
            assert!(opened.is_none(), "a session while {state:?}");
        }
    };
    tokio::join!(join_all(routes::WORDS.map(word)), session);
}

#[test]
fn every_route_is_listed() {
    let listed: BTreeSet<String> = routes::names();
    let declared = routes::declared();
    let unknown: Vec<_> = declared.difference(&listed).collect();
    assert!(unknown.is_empty(), "add to routes.rs who may call {unknown:?}");
    let gone: Vec<_> = listed.difference(&declared).collect();
    assert!(gone.is_empty(), "not found in the server's source: {gone:?}");
}

#[tokio::test]
async fn no_route_serves_more_than_the_member_knows() {
    let pair = Pair::new();
    let first = pair.start_first().await;
    let joiner = pair.add_second_and_enable_auth(&first).await;
    let to_first = channel(first.addresses()[0]).await;
    let (root, ann) = (token(&to_first, "root").await, token(&to_first, "ann").await);

    // It has applied its own addition to the cluster, but not `auth enable`.
    let second = pair.start_second_until_it_is_stuck(&joiner).await;
    check_all_routes(&second, State::Joining, &ann).await;
    let (_, status) = http(second.addresses()[0], "POST", "/v3/maintenance/status", "{}").await;
    assert!(status.contains("has not caught up"), "{status}");

    // A restart does not turn that partial state into one that may be served.
    second.shutdown().await.expect("a clean shutdown");
    first.shutdown().await.expect("a clean shutdown");
    let second = pair.start_second(&joiner).await;
    check_all_routes(&second, State::Joining, &ann).await;

    let first = pair.start_first().await;
    pair.until_both_vote(&first, &second).await;
    check_all_routes(&first, State::Ready, &ann).await;
    check_all_routes(&second, State::Ready, &ann).await;

    second.shutdown().await.expect("a clean shutdown");
    first.shutdown().await.expect("a clean shutdown");
    let second = pair.start_second(&joiner).await;
    check_all_routes(&second, State::Replaying, &ann).await;
    check_all_routes(&second, State::Stale, &ann).await;
    let mut kv = Kv::new(channel(second.addresses()[0]).await);
    let read = ok(kv.range(with(&root, serializable(get("secret"))))).await;
    assert_eq!(read.kvs[0].value, SECRET);
    let header = format!("authorization: {root}");
    let (status, text) = http_with(second.addresses()[0], &header, routes::DOCTOR, "{}").await;
    assert_eq!(status, 200, "{text}");
}

#[tokio::test]
async fn a_member_under_repair_ends_its_streams_and_serves_only_its_health() {
    let pair = Pair::new();
    let first = pair.start_first().await;
    let joiner = pair.add_second_and_enable_auth(&first).await;
    let second = pair.start_second(&joiner).await;
    pair.until_both_vote(&first, &second).await;
    let to_second = channel(second.addresses()[0]).await;
    let (root, ann) = (token(&to_second, "root").await, token(&to_second, "ann").await);

    let requests = tokio_stream::once(watch_on("secret")).chain(tokio_stream::pending());
    let mut watch = ok(Watch::new(to_second.clone()).watch(with(&root, requests))).await;
    assert!(next(&mut watch).await.created);
    let renewal = pb::LeaseKeepAliveRequest { id: pair::LEASE };
    let requests = tokio_stream::once(renewal).chain(tokio_stream::pending());
    let mut renewals = ok(Lease::new(to_second).lease_keep_alive(with(&root, requests))).await;
    next(&mut renewals).await;
    let mut session = ZooKeeper::connect(second.zookeeper_addresses()[0]).await;
    let consul = Consul::of(&second).with("x-consul-token", "root:root's password");
    let (query, _) = consul.block("kv/a?stale").await;
    until_blocked(&second, 1).await;

    second
        .node()
        .report_damage(Damage::new(DamageKind::Diverged, "a test"));
    let watched = in_time(watch.message()).await.expect_err("the watch ends");
    let renewed = in_time(renewals.message()).await.expect_err("the renewals end");
    assert_eq!([watched.code(), renewed.code()], [tonic::Code::Unavailable; 2]);
    assert!(in_time(query).await.expect("a response").status >= 500);
    assert!(session.receive().await.is_none());
    let metrics = http(second.addresses()[0], "GET", "/metrics", "").await.1;
    let closed = format!("{} 1", crate::zookeeper::disconnects("unavailable"));
    assert!(
        metrics.contains(&closed),
        "the session has not merely expired: {metrics}"
    );
    check_all_routes(&second, State::Repairing, &ann).await;

    // An empty store stands in for this one, and has no users.
    second.shutdown().await.expect("a clean shutdown");
    pair.destroy_second_store();
    let second = pair.start_second(&joiner).await;
    let status = async || {
        http(second.addresses()[0], "POST", "/v3/maintenance/status", "{}")
            .await
            .1
    };
    eventually(async || status().await.contains("repairing its store")).await;
    check_all_routes(&second, State::Repairing, &ann).await;
}

#[tokio::test]
async fn an_empty_member_of_an_earlier_version_is_joining_too() {
    let pair = Pair::new();
    let alone = pair.start_one_of_two_founders().await;
    alone.shutdown().await.expect("a clean shutdown");
    pair.remove_joining_marker();
    let alone = pair.start_one_of_two_founders().await;
    let address = alone.addresses()[0];
    eventually(async || http(address, "GET", "/health?serializable=true", "").await.0 == 503).await;
    let mut kv = Kv::new(channel(address).await);
    let read = kv.range(serializable(get("a"))).await;
    assert_eq!(
        read.expect_err("it has no state").code(),
        tonic::Code::Unavailable
    );
}

/// Otherwise a member that crashed and restarted without a quorum would serve with authentication off.
#[tokio::test]
async fn enabling_authentication_flushes_the_store_although_writes_go_on() {
    let one = One::start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    crate::auth::set_up(&one.channel).await;
    let enabled_at = one.server.node().status().last_log.index;
    let root = token(&one.channel, "root").await;
    eventually(async || {
        ok(one.kv().put(with(&root, put("a", "")))).await;
        one.server.node().status().durable >= enabled_at
    })
    .await;
}
