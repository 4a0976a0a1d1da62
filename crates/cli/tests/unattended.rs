//! The idempotent commands that deployment tools run, such as the Helm chart.

use std::fs;
use std::process::{Command, Output, Stdio};

use crate::common::{
    Cluster, Process, QUORATE, Server, ends, free_port, fresh_dir, quorate, quorate_ok, quorate_until_ok,
    says, single, wait_for,
};

fn list<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    let entries = servers.into_iter();
    let entries: Vec<String> = entries
        .map(|server| format!("{}={}", server.name, server.peer_url()))
        .collect();
    entries.join(",")
}

fn sync(members: &str, endpoints: &str, options: &[&str]) -> Output {
    let args = ["member", "sync", members, "--endpoints", endpoints];
    quorate(&[&args, options].concat(), None)
}

async fn members(endpoints: &str) -> String {
    quorate_until_ok(&["member", "list", "--endpoints", endpoints]).await
}

#[tokio::test]
async fn sync_adds_before_it_removes_and_then_changes_nothing() {
    let cluster = Cluster::start("sync-replace", 2, &[]).await;
    let (kept, old, mut new) = (&cluster.servers[0], &cluster.servers[1], cluster.newcomer("n3"));
    let desired = list([kept, &new]);
    old.explain("removed");
    let command = Command::new(QUORATE)
        .args(["member", "sync", &desired, "--endpoints", &old.url()])
        .stdout(Stdio::null())
        .stderr(fs::File::create(cluster.dir.path().join("sync.log")).unwrap())
        .spawn();
    let mut command = Process(command.unwrap());
    wait_for("the command to wait for the new member", async || {
        let log = fs::read_to_string(cluster.dir.path().join("sync.log")).unwrap();
        log.contains("has not started").then_some(())
    })
    .await;
    says(&members(&kept.url()).await, &[&old.peer_url(), &new.peer_url()]);

    new.start();
    let end = wait_for("the command to end", async || command.0.try_wait().unwrap()).await;
    assert!(end.success());
    let after = members(&kept.url()).await;
    assert!(!after.contains(&old.peer_url()), "{after}");

    // A member whose URL is about to change is still that member.
    let again = sync(&desired.replace("http:", "https:"), &kept.url(), &[]);
    assert_eq!(
        String::from_utf8_lossy(&again.stdout),
        "The cluster has 2 members.\n"
    );
    assert_eq!(members(&kept.url()).await, after);
}

#[tokio::test]
async fn sync_shrinks_only_to_members_that_have_a_quorum() {
    let mut cluster = Cluster::start("sync-shrink", 3, &[]).await;
    let (all, endpoints) = (list(&cluster.servers), cluster.endpoints());
    wait_for("all members to have published their URLs", async || {
        let listed = members(&endpoints).await;
        cluster
            .servers
            .iter()
            .all(|server| listed.contains(&server.url()))
            .then_some(())
    })
    .await;
    cluster.servers[2].kill();
    wait_for("the command to find the obstacle", async || {
        let refused = sync(&list(&cluster.servers[2..]), &endpoints, &["--timeout=1s"]);
        let text = ends(&refused, 3, &["timed out"]);
        text.contains("no quorum without n3").then_some(())
    })
    .await;
    let strangers = format!("other=http://127.0.0.1:{}", free_port());
    ends(
        &sync(&strangers, &endpoints, &[]),
        1,
        &["none of this cluster's members"],
    );
    let first = list(&cluster.servers[..1]);
    wait_for("the command to miss the stranger", async || {
        let options = ["--shrink-from", &all, "--timeout=1s"];
        let refused = sync(&format!("{first},{strangers}"), &endpoints, &options);
        let text = ends(&refused, 3, &["timed out"]);
        text.contains("no quorum without other").then_some(())
    })
    .await;
    assert_eq!(members(&endpoints).await.lines().count(), 1 + 3);

    // The leader would refuse to remove the running member first. A member in neither list stays.
    let add = [
        "member",
        "add",
        "other",
        "--learner",
        "--peer-urls",
        &strangers["other=".len()..],
    ];
    quorate_until_ok(&[&add[..], &["--endpoints", &endpoints]].concat()).await;
    cluster.servers[1].explain("removed");
    let shrunk = sync(&first, &endpoints, &["--shrink-from", &all, "--timeout=100s"]);
    ends(&shrunk, 0, &[]);
    let text = String::from_utf8_lossy(&shrunk.stdout);
    assert!(text.ends_with("The cluster has 2 members.\n"), "{text}");
    says(&members(&endpoints).await, &["n1", "learner"]);
    quorate_until_ok(&["put", "a", "b", "--endpoints", &cluster.servers[0].url()]).await;
}

#[tokio::test]
async fn sync_counts_a_witness_that_stands_in_for_half_of_the_voters() {
    let store = single("sync-witness-store", &[]).await;
    let flag = format!("--initial-witness={}/record", store.url());
    let mut cluster = Cluster::start("sync-witness", 4, &[&flag]).await;
    let (all, endpoints) = (list(&cluster.servers), cluster.endpoints());
    wait_for("the witness to be ready", async || {
        let status = quorate(&["witness", "status", "--endpoints", &endpoints], None);
        let is_ready = String::from_utf8_lossy(&status.stdout).contains("is ready");
        let listed = members(&endpoints).await;
        let are_published = cluster
            .servers
            .iter()
            .all(|server| listed.contains(&server.url()));
        (status.status.success() && is_ready && are_published).then_some(())
    })
    .await;
    let leader = cluster.leader().await;
    cluster.servers.swap(0, leader);
    cluster.servers[2..].iter_mut().for_each(Server::kill);
    let (first, url) = (&cluster.servers[0], cluster.servers[0].url());
    quorate_until_ok(&["put", "a", "b", "--endpoints", &url]).await;

    let mistaken = format!("{},other=http://127.0.0.1:{}", list([first]), free_port());
    ends(
        &sync(&mistaken, &url, &["--shrink-from", &all, "--timeout=1s"]),
        3,
        &[],
    );
    assert_eq!(members(&url).await.lines().count(), 1 + 4);

    cluster.servers[1].explain("removed");
    ends(
        &sync(&list([first, &cluster.servers[2]]), &url, &["--timeout=60s"]),
        0,
        &[],
    );
    assert_eq!(members(&url).await.lines().count(), 1 + 2);
    quorate_until_ok(&["put", "a", "c", "--endpoints", &url]).await;
}

#[test]
fn sync_needs_no_cluster_if_nothing_shrinks_or_the_list_is_wrong() {
    let closed = format!("127.0.0.1:{}", free_port());
    let (one, two) = (
        "a=http://127.0.0.1:1",
        "a=http://127.0.0.1:1,b=http://127.0.0.1:2",
    );
    ends(
        &sync(two, &closed, &["--shrink-from", one, "--cacert=missing"]),
        0,
        &[],
    );
    ends(
        &sync(one, &closed, &["--shrink-from", two, "--timeout=100ms"]),
        3,
        &["timed out"],
    );
    ends(&sync("a", &closed, &[]), 2, &["NAME=PEER_URL"]);
    ends(
        &sync(&two.replace(":2", ":1"), &closed, &[]),
        2,
        &["listed twice"],
    );
}

#[tokio::test]
async fn authentication_is_enabled_once_with_the_given_password() {
    let server = single("create-root", &["--bcrypt-cost=4"]).await;
    let url = server.url();
    let run = |args: &[&str]| quorate(&[args, &["--endpoints", &url]].concat(), None);
    let enable = |user| run(&["auth", "enable", "--create-root", "--user", user]);
    ends(&enable("alice:secret"), 2, &["--user root"]);
    // An interrupted attempt with another password.
    ends(&run(&["user", "add", "root:former"]), 0, &[]);

    for _ in 0..2 {
        ends(&enable("root:secret"), 0, &[]);
        ends(&run(&["put", "a", "b"]), 1, &[]);
        ends(&run(&["put", "a", "b", "--user=root:secret"]), 0, &[]);
        ends(&enable("root:former"), 1, &["invalid user ID or password"]);
    }
}

#[test]
fn a_conditional_restore_needs_the_file_and_an_empty_directory() {
    let dir = fresh_dir("restore-only-if");
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../server/tests/archives/format-1-intact"
    );
    let (data, request) = (dir.path().join("data"), dir.path().join("requested"));
    let (data_dir, only_if) = (data.to_str().unwrap(), request.to_str().unwrap());
    let restore = || {
        quorate_ok(&[
            "restore",
            "--from",
            archive,
            "--data-dir",
            data_dir,
            "--only-if",
            only_if,
        ])
    };
    says(&restore(), &["Not restoring"]);
    assert!(!data.exists());
    fs::write(&request, "").unwrap();
    says(&restore(), &["now has revision 1000000012"]);
    says(&restore(), &["Not restoring", "already has"]);
}
