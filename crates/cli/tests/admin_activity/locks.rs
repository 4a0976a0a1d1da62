//! `locks` and `lease list --verbose`: queues, owners and paging, with restricted users, restarts and no quorum.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use serde_json::{Value, json};

use super::{amounts, gateway, put, run};
use crate::common::admin::blob;
use crate::common::{self, Cluster, Server, says, wait_for};

/// Grants the lease unless it exists, and attaches a key to it.
async fn attach(server: &Server, lease: i64, key: &str, value: &str) {
    wait_for("a key with a lease", async || {
        let mut leases = LeaseClient::new(server.try_channel().await?);
        // An earlier attempt may have granted it. If not, the put fails.
        let _ = leases
            .lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 3000 })
            .await;
        let value = value.to_owned().into();
        let put = pb::PutRequest {
            lease,
            value,
            ..put(key, 0)
        };
        server.kv().await.put(put).await.ok()
    })
    .await;
}

fn names(locks: &Value) -> Vec<Value> {
    locks["locks"]
        .as_array()
        .unwrap()
        .iter()
        .map(|lock| lock["name"].clone())
        .collect()
}

#[tokio::test]
async fn a_lock_shows_its_queue_and_owners_through_a_failover_and_without_a_quorum() {
    let mut cluster = Cluster::start("locks-cluster", 3, &[]).await;
    // The order of the queue is not that of the keys.
    for (server, lease) in cluster.servers.iter().zip([0xc, 0xa, 0xb]) {
        attach(server, lease, &format!("jobs/{lease:x}"), &server.name).await;
    }
    attach(&cluster.servers[0], 0xc, "jobs/status", "").await;
    let queue = |server: &Server| {
        let found = server.admin_as(None, "locks", &json!({})).ok()?;
        let lock = &found["locks"][0];
        let all = [&lock["holder"]].into_iter().chain(lock["waiters"].as_array()?);
        let contender = |of: &Value| {
            of["remaining_ttl"]
                .as_i64()
                .filter(|ttl| (1..=3000).contains(ttl))?;
            Some(format!(
                "{} {}",
                of["lease"].as_str()?,
                of["owner"]["member"].as_str().unwrap_or("?")
            ))
        };
        all.map(contender).collect::<Option<Vec<_>>>()
    };
    let renew = async |server: &Server, lease| {
        common::quorate_until_ok(&[
            "lease",
            "keep-alive",
            "--once",
            lease,
            "--endpoints",
            &server.url(),
        ])
        .await
    };
    // A grant whose outcome was unknown has no owner until its renewal.
    for (server, lease) in cluster.servers.iter().zip(["c", "a", "b"]) {
        renew(server, lease).await;
    }
    for server in &cluster.servers {
        wait_for("the queue", async || {
            queue(server).filter(|queue| queue == &["c n1", "a n2", "b n3"])
        })
        .await;
    }
    renew(&cluster.servers[1], "c").await;
    let moved = async || queue(&cluster.servers[2]).filter(|queue| queue == &["c n2", "a n2", "b n3"]);
    wait_for("the latest renewal", moved).await;

    cluster.servers[1].kill();
    renew(&cluster.servers[2], "a").await;
    let survivors = async || queue(&cluster.servers[0]).filter(|queue| queue == &["c n1", "a n3", "b n3"]);
    wait_for("the owners that the others know", survivors).await;

    cluster.servers[2].kill();
    let server = &cluster.servers[0];
    wait_for("no leader", async || {
        server.status().await.filter(|status| status.leader == 0)
    })
    .await;
    let found = server.admin("locks", &json!({}));
    let holder = &found["locks"][0]["holder"];
    assert_eq!(
        (&found["stale"], &holder["remaining_ttl"]),
        (&json!(true), &Value::Null)
    );
    assert_eq!((&holder["lease"], &holder["value"]), (&json!("c"), &blob("n1")));
    let leases = server.admin("leases", &json!({}));
    assert_eq!((&leases["stale"], &leases["count"]), (&json!(true), &json!(3)));
    says(
        &run(server, "locks"),
        &[
            "jobs  holds  000000000000000c  -",
            "waits  000000000000000a",
            "VALUE",
        ],
    );
}

#[tokio::test]
async fn leases_are_paged_and_locks_are_shown_only_to_those_who_may_read_all_contenders() {
    let mut server = common::single("locks-users", &["--bcrypt-cost=4"]).await;
    assert_eq!(run(&server, "locks"), "No readable locks found.\n");
    for lease in (1..=25).rev() {
        attach(&server, lease, &format!("/open/long/{lease:x}"), "").await;
    }
    attach(&server, 2, "/secret/2", "").await;
    attach(&server, 1, "/secret/1", "").await;
    gateway(
        &server,
        "lock/lock",
        &json!({ "name": blob("/open/by-service"), "lease": 3 }),
    );
    // These take several steps of a scan.
    for batch in 0..40 {
        let op = |n| json!({ "requestPut": { "key": blob(format!("many/{batch}-{n}")), "lease": 2 } });
        gateway(
            &server,
            "kv/txn",
            &json!({ "success": (0..125).map(op).collect::<Vec<_>>() }),
        );
    }

    let page = server.admin("leases", &json!({ "limit": 2 }));
    assert_eq!((&page["count"], &page["next"]), (&json!(25), &json!("3")));
    let lease = &page["leases"][1];
    assert_eq!(
        (&lease["key_count"], &lease["granted_ttl"]),
        (&json!(5002), &json!(3000))
    );
    assert_eq!(
        (lease["keys"].as_array().unwrap().len(), &lease["keys"][1]),
        (10, &blob("/secret/2"))
    );
    assert_eq!(
        lease["owner"],
        json!({ "member": "n1", "client": "127.0.0.1", "user": null })
    );
    let last = server.admin("leases", &json!({ "from": "19" }));
    assert_eq!(
        (&last["leases"][0]["key_count"], &last["next"]),
        (&json!(1), &Value::Null)
    );
    let text = run(&server, "lease list --verbose");
    says(
        &text,
        &["0000000000000002  50m", "127.0.0.1  n1      5002  /open/long/2"],
    );
    assert!(run(&server, "lease list").starts_with("found 25 leases\n0000000000000001\n"));

    let first = server.admin("locks", &json!({ "limit": 2 }));
    assert_eq!(names(&first), [blob("/open/by-service"), blob("/open/long")]);
    let long = &first["locks"][1];
    assert_eq!(
        (&first["truncated"], &long["waiter_count"]),
        (&json!(true), &json!(24))
    );
    assert_eq!(
        (&long["holder"]["lease"], &long["waiters"][19]["lease"]),
        (&json!("19"), &json!("5"))
    );
    wait_for("the time of the holder's revision", async || {
        server.admin("locks", &json!({}))["locks"][1]["holder"]["since"].as_u64()
    })
    .await;
    let text = run(&server, "locks /open/l");
    says(&text, &["/open/long  holds  0000000000000019", "waits  (4 more)"]);
    assert!(!text.contains("by-service") && !text.contains("VALUE"), "{text}");

    let revision = wait_for("its status", async || server.status().await)
        .await
        .header
        .unwrap()
        .revision;
    for command in [
        &format!("compaction {revision}"),
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "role add some",
        "role grant-permission some readwrite /open/ --prefix",
        "role grant-permission some read /secret/1",
        "user grant-role ann some",
        "auth enable",
    ] {
        run(&server, command);
    }
    server.kill();
    server.start();
    let root = wait_for("a login", async || {
        server.try_channel().await?;
        let login = server
            .admin_as(None, "login", &json!({ "user": "root", "password": "r" }))
            .ok()?;
        let token = login["token"].as_str()?.to_owned();
        let found = server.admin_as(Some(&token), "locks", &json!({})).ok()?;
        (found["stale"] == false).then_some(token)
    })
    .await;
    let ann = server.admin_login("ann", "a");
    run(&server, "lease keep-alive --once 19 --user ann:a");
    let found = server.admin_as(Some(&root), "locks", &json!({})).unwrap();
    assert_eq!(found["locks"][1]["holder"]["owner"]["user"], "ann");
    assert_eq!(found["locks"][2]["holder"]["lease"], "2");
    let found = server
        .admin_as(Some(&ann), "locks", &json!({ "limit": 2 }))
        .unwrap();
    assert_eq!(names(&found), [blob("/open/by-service"), blob("/open/long")]);
    assert_eq!(
        (&found["truncated"], &found["locks"][1]["holder"]["owner"]),
        (&json!(false), &Value::Null)
    );
    assert!(server.admin_as(None, "locks", &json!({})).is_err());
    for call in ["top", "leases"] {
        assert_eq!(
            server.admin_as(Some(&ann), call, &json!({})).unwrap_err()["code"],
            7
        );
    }
    wait_for("the user's write", async || {
        run(&server, "put /open/x y --user ann:a");
        amounts(
            &server.admin_as(Some(&root), "top", &json!({})).unwrap(),
            "users",
            "ann",
        )
    })
    .await;
}
