//! A member without a leader cannot know whether a password has been changed, so it gives no keys or values for one.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::auth::set_up;
use crate::consul::client::Client as Consul;
use crate::consul::{start_all, three_configs};
use crate::lifecycle::routes::{self, Protocol};
use crate::support::{Kv, Scratch, channel, http_with, ok, post, put, put_op, status_when};

#[tokio::test]
async fn a_password_that_no_leader_has_confirmed_gives_only_diagnostics() {
    let scratch = Scratch::new();
    let mut configs = three_configs(&scratch);
    configs
        .iter_mut()
        .for_each(|config| config.member.auth.bcrypt_cost = 4);
    let mut servers = start_all(configs).await;
    let survivor = servers.pop().expect("a member");
    let (address, consul) = (survivor.addresses()[0], Consul::of(&survivor));
    let channel = channel(address).await;
    let mut kv = Kv::new(channel.clone());
    for batch in 0..10 {
        let puts = (0..100).map(|n| put_op(put(&format!("secret/{batch}/{n}"), "")));
        let txn = pb::TxnRequest {
            success: puts.collect(),
            ..Default::default()
        };
        ok(kv.txn(txn)).await;
    }
    let mass_delete = pb::DeleteRangeRequest {
        key: "secret/".into(),
        range_end: "secret0".into(),
        prev_kv: false,
    };
    ok(kv.delete_range(mass_delete)).await;
    ok(kv.put(put("secret", "classified"))).await;
    assert!(consul.put("kv/a", "classified").await);
    assert!(
        post(address, "/admin/v1/events", "{}")
            .await
            .1
            .contains("secret/")
    );
    set_up(&channel).await;
    let confirmed = consul.with("x-consul-token", "ann:ann's password");
    assert_eq!(confirmed.get("kv/a?raw").await.text(), "classified");
    for server in servers {
        server.shutdown().await.expect("a clean shutdown");
    }
    status_when(&survivor, |now| now.leader.is_none()).await;

    let login = json!({"user": "root", "password": "root's password"}).to_string();
    let login: Value = serde_json::from_str(&post(address, "/admin/v1/login", &login).await.1).expect("JSON");
    let header = format!("authorization: {}", login["token"].as_str().expect("a token"));
    let mut served = BTreeSet::new();
    for route in routes::all().iter().filter(|it| it.protocol == Protocol::Http) {
        let Some(call) = route.name.strip_prefix("admin ") else {
            continue;
        };
        let body = str::from_utf8(&route.body).expect("JSON");
        let (status, text) = http_with(address, &header, &route.path, body).await;
        for data in ["secret", "c2VjcmV0", "classified", "Y2xhc3NpZmllZA"] {
            assert!(!text.contains(data), "{call}: {text}");
        }
        // These two do not use the caller's token.
        served.extend((status == 200 && !["login", "logout"].contains(&call)).then(|| call.to_owned()));
    }
    let diagnostics = "backups cluster cluster/name doctor events member repairs session upgrade witness";
    assert_eq!(Vec::from_iter(served).join(" "), diagnostics);

    // On Consul's port, each request is a login. The one above does not vouch for the password.
    let unconfirmed = consul.with("x-consul-token", "root:root's password");
    let refused = unconfirmed.get("kv/a?raw&stale").await;
    assert!(refused.status >= 500, "{}", refused.text());
    assert_eq!(confirmed.get("kv/a?raw&stale").await.text(), "classified");
}
