//! Watchers that are open while users and roles change. Afterwards each gets events only if its user may still read
//! all of its span.

use quorate_proto::etcdserverpb as pb;
use tokio_stream::StreamExt;
use tonic::Streaming;

use super::checker::Checker;
use super::data::KEYS;
use super::model::{Grant, Need, Span};
use crate::auth::with;
use crate::support::{Watch, in_time};

pub struct Watcher {
    user: String,
    span: Span,
    responses: Streaming<pb::WatchResponse>,
}

/// Opens a watcher on each span with keys for which a user has a read permission.
pub async fn open(checker: &mut Checker, member: usize) -> Vec<Watcher> {
    let mut watchers = Vec::new();
    checker.cluster.catch_up().await;
    for user in Vec::from_iter(checker.model.users.keys().cloned()) {
        let mut spans = checker.model.spans(&user, Grant::Read);
        spans.retain(|span| KEYS.iter().any(|key| span.contains(key)));
        for span in spans {
            let token = checker.log_in(&user).await.token.expect("a token");
            let create = pb::WatchCreateRequest {
                key: span.key.clone().into(),
                range_end: span.end.clone().into(),
                prev_kv: true,
                ..Default::default()
            };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            let requests =
                tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
            let mut client = Watch::new(checker.cluster.member(member).client.clone());
            // The probes check who may create a watcher. Here, a busy member may refuse it.
            let Ok(responses) = in_time(client.watch(with(&token, requests))).await else {
                continue;
            };
            let mut responses = responses.into_inner();
            if matches!(in_time(responses.message()).await, Ok(Some(created)) if !created.canceled) {
                let user = user.clone();
                watchers.push(Watcher {
                    user,
                    span,
                    responses,
                });
            }
        }
    }
    watchers
}

/// Checks the watchers after all keys were put, which must be the first write since they were opened. After
/// several changes, a user may have lacked a permission in between, so that its watcher may have ended.
pub async fn check(checker: &Checker, watchers: Vec<Watcher>, was_one_change: bool) {
    for Watcher {
        user,
        span,
        mut responses,
    } in watchers
    {
        let is_permitted = checker.model.permits(Some(&user), &[Need::Read(span.clone())]);
        // An error means that the member was unavailable.
        let Ok(Some(response)) = in_time(responses.message()).await else {
            continue;
        };
        let context = format!("{user} on {span:?}: {response:?}\n{:?}", checker.model);
        if response.canceled {
            let is_logged_in = checker.logins.current(&user).is_some();
            assert!(
                !(is_permitted && is_logged_in && was_one_change),
                "a watcher was canceled: {context}"
            );
        }
        assert!(
            is_permitted || response.events.is_empty(),
            "a watcher outlives its permission: {context}"
        );
        for kv in response
            .events
            .iter()
            .flat_map(|event| event.kv.iter().chain(&event.prev_kv))
        {
            assert!(
                span.contains(&String::from_utf8_lossy(&kv.key)),
                "another key: {context}"
            );
        }
    }
}
