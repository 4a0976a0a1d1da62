//! What every route of every port answers in each state of a member's lifecycle, with authentication on.
//! `routes` lists the routes, `client` calls them, and `pair` puts a member into each state.

mod client;
mod pair;
mod routes;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_server::Server;

use crate::auth::{token, with};
use crate::support::{Kv, channel, get, http, http_with, in_time, ok, serializable};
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
    /// The member has restarted and has no leader. Requests that arrive while it replays its log get the same answers.
    Stale,
    Ready,
}

/// The answers that a route may give.
fn allowed(access: Access, user: User<'_>, state: State) -> &'static [Answer] {
    use Answer::*;
    let is_anonymous = matches!(user, User::Anonymous);
    match (access, state) {
        (Access::Always, _) | (Access::Status, State::Joining) => &[Served],
        (_, State::Joining) => &[Unavailable],
        (Access::Status, _) if !is_anonymous => &[Served],
        // Status is the member's own health until its log has enabled authentication.
        (Access::Status, State::Stale) => &[Served, Denied],
        (Access::Anybody, State::Ready) => &[Served],
        (Access::AnyUser, State::Ready) if !is_anonymous => &[Served],
        (Access::Anybody, _) => &[Served, Unavailable],
        (Access::AnyUser, _) if !is_anonymous => &[Served, Unavailable],
        (_, State::Ready) => &[Denied],
        (_, State::Stale) => &[Denied, Unavailable],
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
        // A busy machine can cost a ready member its leader for a moment.
        let (answer, text) = in_time(async {
            loop {
                let (answer, text) = port.call(route, user).await;
                if state != State::Ready || answer != Answer::Unavailable {
                    return (answer, text);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        let allowed = if port.serves(route) {
            allowed(route.access, user, state)
        } else {
            &[Answer::NoSuchRoute]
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
    check_all_routes(&second, State::Stale, &ann).await;
    let mut kv = Kv::new(channel(second.addresses()[0]).await);
    let read = ok(kv.range(with(&root, serializable(get("secret"))))).await;
    assert_eq!(read.kvs[0].value, SECRET);
    let header = format!("authorization: {root}");
    let (status, text) = http_with(second.addresses()[0], &header, routes::DOCTOR, "{}").await;
    assert_eq!(status, 200, "{text}");
}
