//! The Rust examples of docs/using-the-store.md. `checks/processes/manual` runs them and compares them with the page.

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // example: connect
    use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
    use etcd_client::{GetOptions, LockOptions, PutOptions, WatchOptions};

    let endpoints = std::env::var("ETCDCTL_ENDPOINTS")?;
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    let mut client = Client::connect(endpoints, None).await?;

    // example: keys
    client.put("/app/color", "red", None).await?;
    let prefix = GetOptions::new().with_prefix();
    let list = client.get("/app/", Some(prefix)).await?;
    for kv in list.kvs() {
        println!("{} = {}", kv.key_str()?, kv.value_str()?);
    }

    // example: transactions
    let seen = list.kvs()[0].mod_revision();
    for color in ["green", "blue"] {
        let txn = Txn::new()
            .when([Compare::mod_revision("/app/color", CompareOp::Equal, seen)])
            .and_then([TxnOp::put("/app/color", color, None)]);
        if client.txn(txn).await?.succeeded() {
            println!("stored {color}");
        } else {
            println!("conflict for {color}");
        }
    }

    // example: watches
    let next = list.header().ok_or("no header")?.revision() + 1;
    let options = WatchOptions::new().with_prefix().with_start_revision(next);
    let mut stream = client.watch("/app/", Some(options)).await?;
    while let Some(response) = stream.message().await? {
        if response.canceled() {
            return Err("the watch was canceled".into());
        }
        for kv in response.events().iter().filter_map(|event| event.kv()) {
            println!("{} changed to {}", kv.key_str()?, kv.value_str()?);
        }
        if !response.events().is_empty() {
            break;
        }
    }

    // example: leases
    let lease = client.lease_grant(60, None).await?.id();
    let attach = PutOptions::new().with_lease(lease);
    client.put("/workers/a", "ready", Some(attach)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    if renewals.message().await?.is_some_and(|reply| reply.ttl() > 0) {
        println!("renewed");
    }
    client.lease_revoke(lease).await?;
    println!("keys left: {}", client.get("/workers/a", None).await?.count());

    // example: locks
    let lease = client.lease_grant(60, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    let lock = client.lock("/locks/report", Some(options)).await?;
    let txn = Txn::new()
        .when([Compare::lease(lock.key(), CompareOp::Equal, lease)])
        .and_then([TxnOp::put("/report", "done", None)]);
    if client.txn(txn).await?.succeeded() {
        println!("written under the lock");
    }
    client.unlock(lock.key()).await?;
    // end of examples
    Ok(())
}
