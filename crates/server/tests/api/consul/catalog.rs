//! What only Quorate's catalog has: nodes without agents, refusals, and roles. `checks/protocols/consul` compares the rest.

use serde_json::json;

use super::{start, start_with, until_blocked};
use crate::support::{http_with, post};

#[tokio::test]
async fn hosts_with_the_same_id_never_touch_each_others_instance() {
    let (_one, consul) = start().await;
    let [a, b] = ["127.0.0.2", "127.0.0.3"].map(|ip| consul.with("x-forwarded-for", ip));
    let web = json!({"Name": "web", "Check": {"TTL": "1h"}});
    a.register(web.clone()).await;
    b.call("PUT", "agent/service/deregister/web", "")
        .await
        .assert_refused(404, "?node=");
    b.register(web).await;
    b.agent("check/pass/service:web", json!({})).await;
    assert_eq!(consul.nodes("web").await, ["127.0.0.2", "127.0.0.3"]);
    assert_eq!(consul.nodes("web?passing").await, ["127.0.0.3"]);

    b.agent("service/deregister/web", json!({})).await;
    b.call("PUT", "agent/check/pass/service:web", "")
        .await
        .assert_refused(500, "does not have associated TTL");
    assert_eq!(b.get("agent/services").await.json(), json!({}));
    assert_eq!(consul.nodes("web").await, ["127.0.0.2"]);
    assert!(consul.get("catalog/node/127.0.0.3").await.json().is_null());
}

#[tokio::test]
async fn behind_a_load_balancer_an_id_must_be_unique_or_come_with_its_node() {
    let (_one, consul) = start().await;
    let second_balancer = consul.with("x-forwarded-for", "127.0.0.9");
    let web = |address| json!({"Name": "web", "Address": address, "Check": {"TTL": "1h"}});
    consul.register(web("127.0.0.2")).await;
    second_balancer.agent("check/pass/service:web", json!({})).await;
    consul.register(web("127.0.0.3")).await;
    for path in [
        "service/deregister/web",
        "check/fail/service:web",
        "maintenance?enable=true",
    ] {
        consul
            .call("PUT", &format!("agent/{path}"), "")
            .await
            .assert_refused(409, "ambiguous");
    }
    consul
        .agent("service/deregister/web?node=127.0.0.3", json!({}))
        .await;
    consul
        .call("PUT", "agent/service/deregister/web", "")
        .await
        .assert_refused(409, "ambiguous");
    second_balancer
        .call("PUT", "agent/service/deregister/web", "")
        .await
        .assert_refused(404, "?node=");
    assert_eq!(consul.nodes("web?passing").await, ["127.0.0.2"]);
}

#[tokio::test]
async fn a_query_wakes_only_for_its_own_service() {
    let (one, consul) = start().await;
    let web = json!({"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}});
    consul.register(web.clone()).await;
    let (query, index) = consul.block("health/service/web?passing").await;
    until_blocked(&one.server, 1).await;
    consul.register(json!({"Name": "web2"})).await;
    consul.register(web).await;
    let timed_out = consul
        .get(&format!("health/service/web?index={index}&wait=10ms"))
        .await;
    assert_eq!(
        (timed_out.index(), &timed_out.json()[0]["Service"]["ID"]),
        (index, &json!("web"))
    );
    consul.agent("maintenance?enable=true", json!({})).await;
    assert_eq!(query.await.unwrap().json(), json!([]));
}

#[tokio::test]
async fn what_is_not_supported_is_refused() {
    let (_one, consul) = start().await;
    for path in [
        "health/service/web?filter=a",
        "catalog/service/web?passing",
        "agent/services?filter=a",
    ] {
        consul
            .get(path)
            .await
            .assert_refused(400, "does not support the parameter");
    }
    for (field, value, status, why) in [
        (
            "Check",
            json!({"TCP": "127.0.0.1:1", "Interval": "1s"}),
            400,
            "--consul-check-networks",
        ),
        ("Check", json!({"Args": ["true"], "Interval": "1s"}), 400, "Args"),
        (
            "Check",
            json!({"CheckID": "_node_maintenance", "TTL": "1h"}),
            400,
            "reserved",
        ),
        ("Kind", json!("connect-proxy"), 400, "Kind"),
        ("Connect", json!({"SidecarService": {}}), 400, "Connect"),
        ("ID", json!("a\0b"), 400, "control characters"),
        ("Tags", json!(vec!["t"; 257]), 413, "256 tags"),
    ] {
        let body = json!({"Name": "web", field: value}).to_string();
        consul
            .call("PUT", "agent/service/register", body)
            .await
            .assert_refused(status, why);
    }
    assert_eq!(consul.get("catalog/services").await.json(), json!({}));
}

#[tokio::test]
async fn a_user_who_may_only_read_changes_no_service_or_check() {
    let (one, consul) = start_with(|config| {
        config.consul.check_networks = "127.0.0.1".parse().unwrap();
        config.member.auth.bcrypt_cost = 4;
    })
    .await;
    crate::support::status_when(&one.server, |now| now.membership.level >= 6).await;
    let definition = json!({
        "HTTP": "http://127.0.0.1:1/", "Method": "GET", "Header": {"Token": ["secret"]},
        "Interval": "1h0m0s", "Timeout": "1.5s", "DeregisterCriticalServiceAfter": "30s",
    });
    let check = json!({"Name": "c", "ServiceID": "cache", "Definition": definition});
    let external =
        json!({"Node": "ext", "Address": "127.0.0.1", "Service": {"Service": "cache"}, "Check": check});
    assert!(consul.put("catalog/register", external.to_string()).await);
    assert_eq!(
        consul.get("health/checks/cache?near=_agent").await.json()[0]["Definition"],
        definition
    );
    let check = json!({"Name": "disk", "TTL": "1h", "Status": "passing"});
    consul
        .register(json!({"Name": "db", "Check": {"TTL": "1h", "Status": "passing"}}))
        .await;
    consul.agent("check/register", check).await;
    let all = super::client::base64("\0");
    let permission = json!({"permType": "READ", "key": all, "range_end": all});
    for (path, body) in [
        ("role/add", json!({"name": "reader"})),
        ("role/grant", json!({"name": "reader", "perm": permission})),
        ("user/add", json!({"name": "reader", "password": "p"})),
        ("user/grant", json!({"user": "reader", "role": "reader"})),
    ] {
        let (status, text) = post(one.address, &format!("/v3/auth/{path}"), &body.to_string()).await;
        assert_eq!(status, 200, "{text}");
    }
    crate::auth::set_up(&one.channel).await;
    let reader = consul.with("x-consul-token", "reader:p");
    assert_eq!(
        reader.get("health/checks/cache").await.json()[0]["Definition"],
        json!({})
    );
    let before = reader.get("agent/checks").await.json();
    assert_eq!(before["service:db"]["Status"], "passing");

    // A report of the current status bypasses the log, and so the state machine's check of permissions.
    for path in [
        "check/pass/service:db?note=forged",
        "check/pass/disk?note=forged",
        "check/fail/service:db",
        "check/deregister/service:db",
        "check/deregister/disk",
        "service/maintenance/db?enable=true",
        "service/deregister/db",
        "maintenance?enable=true",
    ] {
        let response = reader.call("PUT", &format!("agent/{path}"), "").await;
        assert_eq!(response.status, 403, "{path}");
    }
    assert_eq!(reader.get("agent/checks").await.json(), before);
}

#[tokio::test]
async fn roles_decide_about_each_service() {
    let (one, consul) = start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    let address = one.server.addresses()[0];
    consul
        .register(json!({"Name": "db", "Check": {"TTL": "1h"}}))
        .await;
    let permission = json!({"permType": "READWRITE", "key": super::client::base64("_service/web")});
    for (path, body) in [
        ("role/add", json!({"name": "web"})),
        ("role/grant", json!({"name": "web", "perm": permission})),
        ("user/add", json!({"name": "web", "password": "p"})),
        ("user/grant", json!({"user": "web", "role": "web"})),
    ] {
        assert_eq!(
            post(address, &format!("/v3/auth/{path}"), &body.to_string())
                .await
                .0,
            200
        );
    }
    crate::auth::set_up(&one.channel).await;
    let web = consul.with("x-consul-token", "web:p");
    web.register(json!({"Name": "web", "Check": {"TTL": "1ms", "Status": "passing"}}))
        .await;
    super::eventually(async || web.nodes("web?passing").await.is_empty()).await;
    for (path, body) in [
        ("agent/service/register", json!({"Name": "db", "ID": "new"})),
        ("agent/service/register", json!({"Name": "web", "ID": "db"})),
        (
            "agent/service/register",
            json!({"Name": "web", "Check": {"CheckID": "service:db", "TTL": "1h"}}),
        ),
        ("agent/check/pass/service:db", json!({})),
        ("agent/maintenance?enable=true", json!({})),
        (
            "catalog/register",
            json!({"Node": "127.0.0.1", "Address": "127.0.0.2"}),
        ),
        ("catalog/deregister", json!({"Node": "127.0.0.1"})),
        (
            "catalog/deregister",
            json!({"Node": "127.0.0.1", "ServiceID": "db"}),
        ),
    ] {
        assert_eq!(
            web.call("PUT", path, body.to_string()).await.status,
            403,
            "{path} {body}"
        );
    }
    let login = post(
        address,
        "/v3/auth/authenticate",
        r#"{"name":"web","password":"p"}"#,
    )
    .await
    .1;
    let login: serde_json::Value = serde_json::from_str(&login).unwrap();
    let header = format!(
        "Content-Type: application/json\r\nAuthorization: {}",
        login["token"].as_str().unwrap()
    );
    let mut lists = vec![http_with(address, &header, "/admin/v1/services", "{}").await.1];
    for path in [
        "catalog/services",
        "health/state/any",
        "catalog/node/127.0.0.1",
        "agent/checks",
    ] {
        lists.push(web.get(path).await.text());
    }
    for list in lists {
        assert!(list.contains("\"web\"") && !list.contains("\"db\""), "{list}");
    }
}

#[tokio::test]
async fn a_check_of_a_host_behind_a_load_balancer_covers_no_other_host() {
    let web = |id: &str, address: &str| json!({"Name": "web", "ID": id, "Address": address});
    let disk = json!({"Name": "disk", "TTL": "1h"});
    for is_check_first in [true, false] {
        let (one, consul) = start().await;
        crate::support::status_when(&one.server, |now| now.membership.level >= 7).await;
        let mut calls = [
            ("check/register", disk.clone()),
            ("service/register", web("a", "127.0.0.2")),
        ];
        calls.rotate_left(usize::from(!is_check_first));
        for (path, body) in calls {
            consul.agent(path, body).await;
        }
        consul.register(web("b", "127.0.0.3")).await;
        consul.register(web("a-2", "127.0.0.2")).await;
        assert_eq!(consul.nodes("web?passing").await, ["127.0.0.3"]);

        // The other host restarts its instance after those of the dead host were removed.
        for id in ["a", "a-2", "b"] {
            consul.agent(&format!("service/deregister/{id}"), json!({})).await;
        }
        consul.register(web("b", "127.0.0.3")).await;
        consul.register(web("a", "127.0.0.2")).await;
        assert_eq!(consul.nodes("web?passing").await, ["127.0.0.3"]);
        consul.agent("check/pass/disk", json!({})).await;
        assert_eq!(consul.nodes("web?passing").await, ["127.0.0.2", "127.0.0.3"]);
    }
}

#[tokio::test]
async fn a_check_of_a_host_is_found_through_another_address_of_a_load_balancer() {
    let (one, consul) = start().await;
    crate::support::status_when(&one.server, |now| now.membership.level >= 7).await;
    // The header stands in for a connection from the second address.
    let second = consul.with("x-forwarded-for", "127.0.0.9");
    consul
        .register(json!({"Name": "web", "Address": "127.0.0.2"}))
        .await;
    consul
        .agent("check/register", json!({"Name": "disk", "TTL": "1h"}))
        .await;
    second
        .register(json!({"Name": "db", "Address": "127.0.0.2"}))
        .await;
    assert!(consul.nodes("db?passing").await.is_empty());
    second.agent("check/pass/disk", json!({})).await;
    assert_eq!(consul.nodes("db?passing").await, ["127.0.0.2"]);
    consul.agent("check/fail/disk?node=127.0.0.2", json!({})).await;
    assert!(consul.nodes("web?passing").await.is_empty());
}

#[tokio::test]
async fn a_check_of_a_host_follows_instances_that_move_one_at_a_time() {
    let (one, consul) = start().await;
    crate::support::status_when(&one.server, |now| now.membership.level >= 7).await;
    consul
        .agent("check/register", json!({"Name": "disk", "TTL": "1h"}))
        .await;
    for address in ["127.0.0.2", "127.0.0.3"] {
        for id in ["web-1", "web-2"] {
            consul
                .register(json!({"Name": "web", "ID": id, "Address": address}))
                .await;
            assert!(consul.nodes("web?passing").await.is_empty(), "{id} at {address}");
        }
    }
}

#[tokio::test]
async fn a_check_of_a_host_leaves_the_node_of_an_instance_once_its_user_may_cover_the_host() {
    let (one, consul) = start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    crate::support::status_when(&one.server, |now| now.membership.level >= 7).await;
    let consul = consul.with("x-forwarded-for", "127.0.0.1");
    consul
        .register(json!({"Name": "web", "Address": "127.0.0.2"}))
        .await;
    let permission = json!({"permType": "READWRITE", "key": super::client::base64("_node/127.0.0.2")});
    let read = json!({"permType": "READ", "key": super::client::base64("_service/web")});
    let host = json!({"permType": "READWRITE", "key": super::client::base64("_node/127.0.0.1")});
    let admin = async |path: &str, body: serde_json::Value| {
        let (status, text) = post(one.address, &format!("/v3/auth/{path}"), &body.to_string()).await;
        assert_eq!(status, 200, "{text}");
    };
    for (name, permissions) in [
        ("node", vec![&permission, &read]),
        ("host", vec![&permission, &read, &host]),
    ] {
        admin("role/add", json!({"name": name})).await;
        for permission in permissions {
            admin("role/grant", json!({"name": name, "perm": permission})).await;
        }
        admin("user/add", json!({"name": name, "password": "p"})).await;
        admin("user/grant", json!({"user": name, "role": name})).await;
    }
    crate::auth::set_up(&one.channel).await;
    for (token, node, status) in [
        ("node:p", "127.0.0.2", "critical"),
        ("host:p", "127.0.0.1", "passing"),
    ] {
        let user = consul.with("x-consul-token", token);
        user.agent("check/register", json!({"Name": "disk", "TTL": "1h"}))
            .await;
        let checks = user.get("health/state/any").await.json();
        assert_eq!(checks.as_array().unwrap().len(), 1, "{checks}");
        assert_eq!(
            (&checks[0]["Node"], &checks[0]["Status"]),
            (&json!(node), &json!(status))
        );
        user.agent("check/fail/disk", json!({})).await;
        assert!(user.nodes("web?passing").await.is_empty());
        user.agent("check/pass/disk", json!({})).await;
    }
}

#[tokio::test]
async fn localhost_in_a_check_of_a_host_is_the_forwarded_address_or_that_of_its_instances() {
    let (one, consul) = start_with(|config| {
        config.consul.check_networks = "127.0.0.1".parse().unwrap();
    })
    .await;
    crate::support::status_when(&one.server, |now| now.membership.level >= 7).await;
    let check = json!({"Name": "port", "TCP": "localhost:1", "Interval": "1h"}).to_string();
    for (client, address, target) in [
        (consul.clone(), "127.0.0.2", "127.0.0.2"),
        (
            consul.with("x-forwarded-for", "127.0.0.3"),
            "127.0.0.4",
            "127.0.0.3",
        ),
    ] {
        client.register(json!({"Name": "web", "Address": address})).await;
        client
            .call("PUT", "agent/check/register", &check)
            .await
            .assert_refused(400, target);
    }
}

#[tokio::test]
async fn a_client_finds_the_checks_of_a_node_that_is_named_differently() {
    let (_one, consul) = start().await;
    let web = json!({"Name": "web", "Address": "127.0.0.2"});
    consul.register(web.clone()).await;
    consul
        .agent("check/register", json!({"Name": "disk", "TTL": "1h"}))
        .await;
    for path in [
        "check/pass/disk",
        "maintenance?enable=true",
        "service/deregister/web",
        "maintenance?enable=false",
    ] {
        consul.agent(path, json!({})).await;
    }
    consul.register(web).await;
    assert_eq!(consul.nodes("web?passing").await, ["127.0.0.2"]);
}
