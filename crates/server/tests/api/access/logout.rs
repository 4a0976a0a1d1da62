//! The admin API's `logout`.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::{Jwt, JwtOptions};
use quorate_server::Server;
use serde_json::{Value, json};
use tonic::Code;

use crate::auth::{set_up, token, with};
use crate::cluster::Three;
use crate::support::{Kv, One, Scratch, get, http_with, ok, post, refused, status_when};

async fn log_out(server: &Server, token: &str) -> (u16, String) {
    let request = json!({"token": token}).to_string();
    post(server.addresses()[0], "/admin/v1/logout", &request).await
}

async fn user_of(server: &Server, token: &str) -> Value {
    let header = format!("authorization: {token}");
    let (_, session) = http_with(server.addresses()[0], &header, "/admin/v1/session", "{}").await;
    serde_json::from_str::<Value>(&session).expect("JSON")["user"].take()
}

#[tokio::test]
async fn a_logout_revokes_one_token_on_all_members() {
    let three = Three::start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    set_up(&three.channels[0]).await;
    let (ended, other) = (
        token(&three.channels[0], "ann").await,
        token(&three.channels[0], "ann").await,
    );
    // The second time, the member does not know the token.
    for _ in 0..2 {
        assert_eq!(log_out(&three.servers[1], &ended).await, (200, "{}".into()));
    }
    for channel in &three.channels {
        let mut kv = Kv::new(channel.clone());
        ok(kv.range(with(&other, get("a")))).await;
        assert_eq!(
            refused(kv.range(with(&ended, get("a"))).await).0,
            Code::Unauthenticated
        );
    }
    assert_eq!(log_out(&three.servers[1], "").await.0, 400);
}

/// Each member counts the lifetime for itself, so a copy that is in use elsewhere outlives the original.
#[tokio::test]
async fn a_member_at_which_the_token_has_expired_revokes_it_on_the_others() {
    let three = Three::start_with(|config| {
        config.member.auth.bcrypt_cost = 4;
        if config.node.id.0 == 1 {
            config.member.auth.token_ttl = Duration::from_nanos(1);
        }
    })
    .await;
    set_up(&three.channels[1]).await;
    let ann = token(&three.channels[1], "ann").await;
    assert_eq!(user_of(&three.servers[1], &ann).await, "ann");
    assert_eq!(user_of(&three.servers[0], &ann).await, Value::Null);
    assert_eq!(log_out(&three.servers[0], &ann).await.0, 200);
    let read = Kv::new(three.channels[1].clone())
        .range(with(&ann, get("a")))
        .await;
    assert_eq!(refused(read).0, Code::Unauthenticated);
}

#[tokio::test]
async fn without_a_leader_a_logout_ends_the_token_here_and_reports_the_rest() {
    let mut three = Three::start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    set_up(&three.channels[0]).await;
    let replicated = token(&three.channels[0], "ann").await;
    for server in three.servers.drain(1..) {
        server.shutdown().await.expect("a clean shutdown");
    }
    let survivor = &three.servers[0];
    status_when(survivor, |now| now.leader.is_none()).await;
    let login = json!({"user": "ann", "password": "ann's password"}).to_string();
    let (_, login) = post(survivor.addresses()[0], "/admin/v1/login", &login).await;
    let login: Value = serde_json::from_str(&login).expect("JSON");
    for (token, status) in [
        (login["token"].as_str().expect("a token"), 200),
        (&replicated, 503),
    ] {
        assert_eq!(user_of(survivor, token).await, "ann");
        assert_eq!(log_out(survivor, token).await.0, status);
        assert_eq!(user_of(survivor, token).await, Value::Null);
    }
}

#[tokio::test]
async fn the_logout_of_a_jwt_says_that_it_stays_valid() {
    let scratch = Scratch::new();
    let key = scratch.0.join("key");
    std::fs::write(&key, "a secret of at least thirty-two bytes").expect("a file");
    let jwt = Jwt::new(&JwtOptions {
        method: "HS256".into(),
        public_key: None,
        private_key: Some(key),
        ttl: Duration::from_secs(3600),
    });
    let one = One::start_with(|config| {
        config.member.auth.bcrypt_cost = 4;
        config.member.auth.jwt = Some(Arc::new(jwt.expect("a key")));
    })
    .await;
    set_up(&one.channel).await;
    let (status, text) = log_out(&one.server, &token(&one.channel, "ann").await).await;
    assert!(status == 400 && text.contains("stays valid"), "{text}");
}
