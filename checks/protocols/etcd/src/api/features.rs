//! All that the crate offers, one feature a check, for `clients/table.py`, which says what is printed. The
//! checks of keys, watches, leases and members are those of every run; what is here comes on top.

use etcd_client::{
    AlarmAction, AlarmType, Client, ConnectOptions, Error, KvClientPrefix, LockOptions, Permission,
    PermissionType, ProclaimOptions, ResignOptions, RoleRevokePermissionOptions,
};

use super::{keys, leases, members, refusal, same, watches};
use crate::Result;
use crate::secured::check;

/// Prints what every server must answer alike.
fn saw<T: std::fmt::Debug>(step: &str, answer: std::result::Result<T, Error>) {
    match answer {
        Ok(answer) => println!("saw {step}: {answer:?}"),
        Err(error) => println!("saw {step}: {error}"),
    }
}

/// Runs all checks.
pub async fn run(endpoints: &[String]) -> Result {
    let client = &mut Client::connect(endpoints, None).await?;
    check("kv", async {
        keys::put_and_get(client).await?;
        keys::deletes(client).await?;
        keys::old_revisions(client).await?;
        keys::errors(client).await
    })
    .await;
    check("ranges", async {
        keys::ranges(client).await?;
        keys::sorting_and_limits(client).await
    })
    .await;
    check("txn", async {
        keys::transactions(client).await?;
        keys::nested_transactions(client).await
    })
    .await;
    check("watch", async {
        watches::watch_from_a_revision(client).await?;
        watches::watch_lives(client).await
    })
    .await;
    check("lease", leases::leases(client)).await;
    check("lock", locks(client)).await;
    check("election", elections(client)).await;
    check("namespace", namespaces(client)).await;
    check("members", async {
        members::status_and_members(client).await?;
        members::members_change(client).await
    })
    .await;
    check("maintenance", maintenance(client)).await;
    check("snapshot", snapshots(client)).await;
    check("auth", users(client, endpoints)).await;
    Ok(())
}

async fn locks(client: &mut Client) -> Result {
    let lease = client.lease_grant(100, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let first = client.lock("lock", Some(options)).await?;
    let mut other = client.clone();
    let waiting = tokio::spawn(async move { other.lock("lock", None).await });
    // The end of the lease frees the lock.
    client.lease_revoke(lease).await?;
    let second = waiting.await??;
    same!(first.key() == second.key(), false);
    saw("unlock", client.unlock(second.key()).await.map(drop));
    saw("unlock again", client.unlock(first.key()).await.map(drop));
    Ok(())
}

async fn elections(client: &mut Client) -> Result {
    saw("nobody leads", client.leader("election").await.map(drop));
    let lease = client.lease_grant(100, None).await?.id();
    let won = client.campaign("election", "first", lease).await?;
    let leader = won.leader().ok_or("no leader")?.clone();
    let mut seen = client.observe("election").await?;
    let first = seen.message().await?.ok_or("the stream ended")?;
    same!(first.kv().ok_or("no pair")?.value(), b"first");
    let options = ProclaimOptions::new().with_leader(leader.clone());
    client.proclaim("second", Some(options)).await?;
    let second = seen.message().await?.ok_or("the stream ended")?;
    same!(second.kv().ok_or("no pair")?.value(), b"second");
    let found = client.leader("election").await?;
    same!(found.kv().ok_or("no pair")?.value(), b"second");
    let options = || Some(ResignOptions::new().with_leader(leader.clone()));
    client.resign(options()).await?;
    saw("resign again", client.resign(options()).await.map(drop));
    Ok(())
}

async fn namespaces(client: &mut Client) -> Result {
    let mut inside = KvClientPrefix::new(client.kv_client(), "space/".into());
    inside.put("a", "1", None).await?;
    same!(inside.get("a", None).await?.kvs()[0].key(), b"a");
    same!(client.get("space/a", None).await?.kvs()[0].value(), b"1");
    same!(inside.delete("a", None).await?.deleted(), 1);
    Ok(())
}

async fn maintenance(client: &mut Client) -> Result {
    client.hash().await?;
    client.hash_kv(0).await?;
    client.defragment().await?;
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    same!(alarms.alarms().len(), 0);
    let status = client.status().await?;
    saw(
        "status",
        Ok((status.version(), status.storage_version(), status.errors())),
    );
    // Refused by the leader, who knows no such member, and by the others, who do not lead.
    refusal(client.move_leader(1).await)?;
    Ok(())
}

async fn snapshots(client: &mut Client) -> Result {
    let mut snapshot = client.snapshot().await?;
    let mut size = 0;
    while let Some(part) = snapshot.message().await? {
        size += part.blob().len();
    }
    // Pages of the file, and a checksum behind them.
    same!(size % 512, 32);
    Ok(())
}

async fn users(client: &mut Client, endpoints: &[String]) -> Result {
    client.role_add("jobs").await?;
    saw("add it again", client.role_add("jobs").await.map(drop));
    let jobs = Permission::new(PermissionType::Readwrite, "jobs/").with_prefix();
    client.role_grant_permission("jobs", jobs).await?;
    client
        .role_grant_permission("jobs", Permission::read("one"))
        .await?;
    saw(
        "role",
        client.role_get("jobs").await.map(|role| role.permissions()),
    );
    let none: Option<RoleRevokePermissionOptions> = None;
    client.role_revoke_permission("jobs", "one", none).await?;
    for (name, role) in [("alice", "jobs"), ("root", "root")] {
        client.user_add(name, "old", None).await?;
        client.user_change_password(name, name).await?;
        client.user_grant_role(name, role).await?;
    }
    saw(
        "users",
        client.user_list().await.map(|list| list.users().to_vec()),
    );
    saw(
        "roles",
        client.role_list().await.map(|list| list.roles().to_vec()),
    );
    client.auth_enable().await?;
    same!(
        refusal(client.get("jobs/a", None).await)?,
        "InvalidArgument: etcdserver: user name is empty"
    );
    let login = |name: &str| Some(ConnectOptions::new().with_user(name, name));
    let mut alice = Client::connect(endpoints, login("alice")).await?;
    alice.put("jobs/a", "1", None).await?;
    same!(
        refusal(alice.put("other", "1", None).await)?,
        "PermissionDenied: etcdserver: permission denied"
    );
    let mut root = Client::connect(endpoints, login("root")).await?;
    root.user_revoke_role("alice", "jobs").await?;
    root.user_delete("alice").await?;
    root.role_delete("jobs").await?;
    root.auth_disable().await?;
    Ok(())
}
