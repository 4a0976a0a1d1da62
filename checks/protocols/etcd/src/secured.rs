//! Checks a cluster with certificates, users and roles. `clients/__main__.py` says how this is called and
//! what it prints.

use std::path::PathBuf;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, Error, LeaseKeepAliveStream, LeaseKeeper, PutOptions, Txn,
    TxnOp, WatchOptions, WatchStream,
};
use tokio::io::{AsyncBufReadExt, BufReader, Lines, Stdin};

use crate::Result;
use crate::connect::tls;

/// For what must happen at some time. A busy machine needs long.
const PATIENCE: Duration = Duration::from_secs(60);
/// Seconds.
const TTL: i64 = 100;

/// Prints the outcome of a check.
pub async fn check(name: &str, run: impl Future<Output = Result>) {
    match tokio::time::timeout(PATIENCE, run).await {
        Ok(Ok(())) => println!("ok {name}"),
        Ok(Err(error)) => println!("FAILED {name}: {error}"),
        Err(_) => println!("FAILED {name}: no end after {PATIENCE:?}"),
    }
}

/// Returns when the event has happened.
async fn wait_for(event: &str, events: &mut Lines<BufReader<Stdin>>) -> Result {
    println!("wait for {event}");
    let happened = events.next_line().await?;
    happened
        .map(drop)
        .ok_or("the input ended before the event".into())
}

/// That the server refuses, in the library's own type of error.
fn refused<T>(answer: std::result::Result<T, Error>, wanted: &str) -> Result {
    match answer {
        Err(Error::GRpcStatus(status)) if format!("{:?}: {}", status.code(), status.message()) == wanted => {
            Ok(())
        }
        Err(other) => Err(format!("{other:?}, expected {wanted}").into()),
        Ok(_) => Err("was accepted".into()),
    }
}

const DENIED: &str = "PermissionDenied: etcdserver: permission denied";

struct Program {
    certs: PathBuf,
    endpoints: Vec<String>,
}

impl Program {
    /// Shows the certificate with this name, and logs in if there is a user.
    async fn connect(&self, name: &str, user: Option<(&str, &str)>) -> std::result::Result<Client, Error> {
        let file = |name: String| self.certs.join(name);
        let tls = tls(
            &file("ca.crt".into()),
            &file(format!("{name}.crt")),
            &file(format!("{name}.key")),
        );
        let mut options = ConnectOptions::new()
            .with_tls(tls.map_err(|error| Error::Internal(error.to_string()))?)
            .with_auto_token_refresh(true);
        if let Some((user, password)) = user {
            options = options.with_user(user, password);
        }
        Client::connect(&self.endpoints, Some(options)).await
    }
}

/// Runs all checks.
pub async fn run(args: &[String]) -> Result {
    let [certs, endpoints @ ..] = args else {
        return Err("secured needs CERTS ENDPOINT…".into());
    };
    let program = Program {
        certs: certs.into(),
        endpoints: endpoints.to_vec(),
    };
    let mut events = BufReader::new(tokio::io::stdin()).lines();
    check("a certificate names the user", async {
        let mut carol = program.connect("carol", None).await?;
        put_and_get(&mut carol, "/jobs/rust/carol").await?;
        refused(carol.get("secret", None).await, DENIED)
    })
    .await;
    check("a wrong password is refused", async {
        let why = "InvalidArgument: etcdserver: authentication failed, invalid user ID or password";
        refused(program.connect("guest", Some(("alice", "wrong"))).await, why)
    })
    .await;

    let client = &mut program.connect("guest", Some(("alice", "alice's"))).await?;
    check("put and get after a login", put_and_get(client, "/jobs/rust/a")).await;
    check("a transaction", transaction(client)).await;
    check("permission denied", permission_denied(client)).await;
    let lease = client.lease_grant(TTL, None).await?.id();
    let mut keeper = client.lease_keep_alive(lease).await?;
    check("a lease that is kept alive", async {
        let options = PutOptions::new().with_lease(lease);
        client.put("/jobs/rust/leased", "1", Some(options)).await?;
        renew(&mut keeper).await
    })
    .await;
    let mut watch = client.watch("/jobs/rust/watched", None).await?;
    let mut seen = 0;
    check("a watch", async {
        client.put("/jobs/rust/watched", "1", None).await?;
        seen = next(&mut watch, b"1").await?;
        Ok(())
    })
    .await;

    wait_for("new password", &mut events).await?;
    let replaced = once_token_is_known(async || put_and_get(client, "/jobs/rust/b").await);
    check("a revoked token is replaced", replaced).await;
    wait_for("restarts", &mut events).await?;
    check("a watch goes on after restarts", async {
        while client.put("/jobs/rust/watched", "2", None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        // The library leaves it to its user to watch again.
        if next(&mut watch, b"2").await.is_err() {
            once_token_is_known(async || watch_again(client, seen + 1).await).await?;
        }
        Ok(())
    })
    .await;
    check("the lease is kept alive after restarts", async {
        if renew(&mut keeper).await.is_err() {
            keeper = client.lease_keep_alive(lease).await?;
            renew(&mut keeper).await?;
        }
        match client.get("/jobs/rust/leased", None).await?.kvs() {
            [pair] if pair.lease() == lease => Ok(()),
            other => Err(format!("its key is {other:?}").into()),
        }
    })
    .await;
    Ok(())
}

/// Tries again while a member that lags does not know the token of the last login yet.
async fn once_token_is_known(mut attempt: impl AsyncFnMut() -> Result) -> Result {
    loop {
        match attempt().await {
            Err(error) if error.to_string().contains("invalid auth token") => {}
            done => return done,
        }
    }
}

async fn watch_again(client: &mut Client, from: i64) -> Result {
    let options = WatchOptions::new().with_start_revision(from);
    let mut watch = client.watch("/jobs/rust/watched", Some(options)).await?;
    next(&mut watch, b"2").await.map(drop)
}

async fn put_and_get(client: &mut Client, key: &str) -> Result {
    client.put(key, "1", None).await?;
    match client.get(key, None).await?.kvs() {
        [pair] if pair.value() == b"1" => Ok(()),
        other => Err(format!("got {other:?}").into()),
    }
}

async fn transaction(client: &mut Client) -> Result {
    let txn = Txn::new()
        .when([Compare::value("/jobs/rust/a", CompareOp::Equal, "1")])
        .and_then([TxnOp::put("/jobs/rust/a", "2", None)]);
    match client.txn(txn).await?.succeeded() {
        true => Ok(()),
        false => Err("the comparison failed".into()),
    }
}

async fn permission_denied(client: &mut Client) -> Result {
    refused(client.put("secret", "1", None).await, DENIED)?;
    let both = [TxnOp::get("/jobs/rust/a", None), TxnOp::get("secret", None)];
    refused(client.txn(Txn::new().and_then(both)).await, DENIED)
}

async fn renew((keeper, answers): &mut (LeaseKeeper, LeaseKeepAliveStream)) -> Result {
    keeper.keep_alive().await?;
    match answers.message().await? {
        Some(answer) if answer.ttl() == TTL => Ok(()),
        other => Err(format!("answered with {other:?}").into()),
    }
}

/// The revision of the next change, which must have written this value.
async fn next(watch: &mut WatchStream, wanted: &[u8]) -> Result<i64> {
    loop {
        let answer = watch.message().await?.ok_or("the stream ended")?;
        if answer.canceled() {
            return Err(answer.cancel_reason().into());
        }
        match answer.events().first().and_then(|event| event.kv()) {
            Some(pair) if pair.value() == wanted => return Ok(pair.mod_revision()),
            Some(pair) => return Err(format!("saw {pair:?}").into()),
            None => {}
        }
    }
}
