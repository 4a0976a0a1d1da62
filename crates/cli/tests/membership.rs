//! Membership changes while clients write. Real processes are changed by the commands that an operator has.

use crate::common;

use std::fs::{self, OpenOptions};
use std::process::{Command, Output, Stdio};

use common::load::{Load, check_order, check_stores, count};
use common::{Cluster, Process, QUORATE, Server, add_member, ends, quorate, quorate_until_ok, random};
use common::{refuses, says, wait_for, words};
use serde_json::Value;

/// Starts `quorate member replace`.
fn replace(cluster: &Cluster, old: &str, new: &Server) -> Process {
    let replaced = cluster.servers.iter().find(|server| server.name == old);
    replaced.expect("a member").explain("removed");
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(cluster.dir.path().join("replace.log"))
        .expect("a log file");
    let child = Command::new(QUORATE)
        .args(replacing(cluster, old, new))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn();
    Process(child.expect("the command starts"))
}

/// Waits for the command's end and checks that it succeeded.
async fn succeeds(cluster: &Cluster, mut command: Process) {
    let end = wait_for("the command to end", async || {
        command.0.try_wait().expect("try_wait")
    })
    .await;
    let log = fs::read_to_string(cluster.dir.path().join("replace.log")).unwrap_or_default();
    assert_eq!(end.code(), Some(0), "{log}");
}

/// Waits for the end of a member that was removed.
async fn is_removed(mut removed: Server) -> Server {
    let end = removed.wait_for_end().await;
    assert_eq!(end.code(), Some(5), "{}", removed.log_text());
    removed
}

fn replacing(cluster: &Cluster, old: &str, new: &Server) -> Vec<String> {
    let args = ["member", "replace", old, "--name", &new.name, "--peer-urls"];
    let mut args: Vec<String> = args.map(str::to_owned).into();
    args.extend([new.peer_url(), "--endpoints".into(), cluster.endpoints()]);
    // The machine may be slow, and there may be several elections.
    args.push("--command-timeout=30s".into());
    args
}

/// The members as `member list` shows them, or nothing if nobody answers.
fn listed(cluster: &Cluster) -> Vec<Value> {
    let list = words("member list -o json --endpoints");
    let text = quorate(&[&list[..], &[&cluster.endpoints()]].concat(), None);
    let Ok(answer) = serde_json::from_slice::<Value>(&text.stdout) else {
        return Vec::new();
    };
    answer["members"].as_array().cloned().unwrap_or_default()
}

/// Name and role of all members, sorted. Members that were never started have no name.
fn members(cluster: &Cluster) -> Vec<(String, &'static str)> {
    let mut all: Vec<(String, &str)> = listed(cluster)
        .iter()
        .map(|member| {
            let is_learner = member["isLearner"] == true;
            let role = if is_learner { "learner" } else { "voter" };
            (member["name"].as_str().unwrap_or_default().to_owned(), role)
        })
        .collect();
    all.sort();
    all
}

async fn wait_for_members(cluster: &Cluster, expected: &[(&str, &str)]) {
    wait_for(&format!("the members {expected:?}"), async || {
        let found = members(cluster);
        let found: Vec<(&str, &str)> = found.iter().map(|(name, role)| (name.as_str(), *role)).collect();
        (found == expected).then_some(())
    })
    .await;
}

async fn learner_is_listed(cluster: &Cluster) {
    wait_for("the learner to be listed", async || {
        let members = members(cluster);
        members.contains(&(String::new(), "learner")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_replaced_while_clients_write() {
    let mut cluster = Cluster::start("replace", 3, &[]).await;
    let mut new = cluster.newcomer("n4");
    let urls: Vec<String> = cluster.servers.iter().chain([&new]).map(Server::url).collect();
    let load = Load::start(&urls);
    load.wait_for_writes(200).await;

    let leader = cluster.leader().await;
    let old = cluster.servers[leader].name.clone();
    let command = replace(&cluster, &old, &new);
    learner_is_listed(&cluster).await;
    load.wait_for_writes(200).await;
    new.start();
    succeeds(&cluster, command).await;

    // It learns of its removal and says so. After a restart the others tell it again.
    let removed = is_removed(cluster.servers.remove(leader)).await;
    says(&removed.log_text(), &["permanently removed from the cluster"]);
    refuses(removed.flags(), 5, &["removed"]).await;

    load.wait_for_writes(200).await;
    let writes = load.stop().await;
    cluster.servers.push(new);
    let mut expected: Vec<(&str, &str)> = cluster
        .servers
        .iter()
        .map(|s| (s.name.as_str(), "voter"))
        .collect();
    expected.sort();
    wait_for_members(&cluster, &expected).await;
    let servers: Vec<&Server> = cluster.servers.iter().collect();
    check_stores(&servers, &writes).await;
    check_order(&writes);
    count(&writes);
}

/// A machine moves while its member is down. The data that the member then writes about itself must not
/// restore its old address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moves_keeps_the_address_that_it_was_given() {
    let mut cluster = Cluster::start("move", 3, &[]).await;
    cluster.servers[1].kill();
    let mut moved = cluster.newcomer("n2");
    let new = moved.peer_url();
    let update = ["member", "update", "n2", "--peer-urls", &new, "--endpoints"];
    quorate_until_ok(&[&update[..], &[&cluster.endpoints()]].concat()).await;

    moved.start_and_serve().await;
    cluster.servers[1] = moved;
    let client = cluster.servers[1].url();
    let member = wait_for("its new client URL to be listed", async || {
        let mut all = listed(&cluster).into_iter();
        all.find(|member| member["clientURLs"][0] == client.as_str())
    })
    .await;
    assert_eq!(member["name"], "n2");
    assert_eq!(member["peerURLs"][0], new.as_str());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_continues_after_each_process_was_killed_once() {
    let mut random = random();
    let mut cluster = Cluster::start("replace-kill", 3, &[]).await;
    let mut new = cluster.newcomer("n4");
    let urls: Vec<String> = cluster.servers.iter().chain([&new]).map(Server::url).collect();
    let load = Load::start(&urls);
    load.wait_for_writes(100).await;

    // Kill the command once the learner was added.
    let command = replace(&cluster, "n2", &new);
    learner_is_listed(&cluster).await;
    drop(command);

    // Kill the new member while it catches up or soon after. Then kill any of the others, and the command
    // again, whatever its next step is.
    new.start();
    load.wait_for_writes(1 + random.below(99)).await;
    new.kill();
    let command = replace(&cluster, "n2", &new);
    load.wait_for_writes(1 + random.below(99)).await;
    new.start();
    load.wait_for_writes(1 + random.below(99)).await;
    let victim = random.below(3) as usize;
    if cluster.servers[victim].ended().is_none() {
        cluster.servers[victim].kill();
    }
    load.wait_for_writes(1 + random.below(99)).await;
    drop(command);
    // It serves again, or ends again if it was removed meanwhile.
    cluster.servers[victim].start();
    let mut end = None;
    wait_for("it to serve or to end", async || {
        end = cluster.servers[victim].ended();
        let status = cluster.servers[victim].status().await;
        (end.is_some() || status.is_some_and(|status| status.leader != 0)).then_some(())
    })
    .await;
    assert!(
        end.is_none() || victim == 1,
        "only the one that was replaced ends"
    );

    let command = replace(&cluster, "n2", &new);
    succeeds(&cluster, command).await;
    // After a replacement the same command has nothing to do.
    let command = replace(&cluster, "n2", &new);
    succeeds(&cluster, command).await;
    let removed = cluster.servers.remove(1);
    match end {
        Some(end) => assert_eq!(end.code(), Some(5), "{}", removed.log_text()),
        None => drop(is_removed(removed).await),
    }
    cluster.servers.push(new);
    load.wait_for_writes(100).await;
    let writes = load.stop().await;
    wait_for_members(&cluster, &[("n1", "voter"), ("n3", "voter"), ("n4", "voter")]).await;
    let servers: Vec<&Server> = cluster.servers.iter().collect();
    check_stores(&servers, &writes).await;
    check_order(&writes);
    count(&writes);
}

/// Runs `quorate member replace --dry-run` until a leader answers it.
async fn dry_run(cluster: &Cluster, old: &str, new: &Server) -> Output {
    let mut args = replacing(cluster, old, new);
    args.push("--dry-run".into());
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    wait_for("a dry run to be answered", async || {
        let output = quorate(&args, None);
        (output.status.code() != Some(3)).then_some(output)
    })
    .await
}

#[tokio::test]
async fn a_dry_run_says_what_would_be_done_and_does_nothing() {
    let mut cluster = Cluster::start("dry-run", 3, &[]).await;
    let new = cluster.newcomer("n4");
    wait_for_members(&cluster, &[("n1", "voter"), ("n2", "voter"), ("n3", "voter")]).await;
    let output = dry_run(&cluster, "n2", &new).await;
    ends(&output, 0, &[]);
    let steps = [
        "1. add n4",
        "2. wait until n4 has started and has caught up",
        "3. promote n4 (4 voters, quorum 3, 4 reachable)",
        "4. remove n2",
        "(3 voters, quorum 2, 3 reachable)",
        "Dry run: nothing was changed.",
    ];
    says(&String::from_utf8_lossy(&output.stdout), &steps);
    ends(
        &dry_run(&cluster, "n9", &new).await,
        1,
        &["member \"n9\" not found"],
    );

    cluster.servers[1].kill();
    let output = dry_run(&cluster, "n2", &new).await;
    // A dead member can be replaced.
    ends(&output, 0, &[]);
    let text = String::from_utf8_lossy(&output.stdout);
    says(&text, &["no answer", "quorum 3, 3 reachable"]);
    wait_for_members(&cluster, &[("n1", "voter"), ("n2", "voter"), ("n3", "voter")]).await;
}

#[tokio::test]
async fn a_member_joins_with_a_name_of_its_own_and_restarts_with_old_flags() {
    let cluster = Cluster::start("join", 3, &[]).await;
    let mut new = cluster.newcomer("n4");
    let first = ["add it first", "quorate member add n4 --peer-urls"];
    refuses(new.flags(), 1, &first).await;

    let added = add_member("n4", &new.peer_url(), &cluster.endpoints()).await;
    if let Some(added) = added {
        let state = "ETCD_INITIAL_CLUSTER_STATE=\"existing\"";
        says(
            &added,
            &["added to cluster", state, &format!("n4={}", new.peer_url())],
        );
    }
    new.start_and_serve().await;
    wait_for_members(
        &cluster,
        &[("n1", "voter"), ("n2", "voter"), ("n3", "voter"), ("n4", "voter")],
    )
    .await;

    // Outdated flags name only the first members, as if this one were to found a cluster with them.
    new.terminate();
    assert_eq!(new.wait_for_end().await.code(), Some(0), "{}", new.log_text());
    let founders: Vec<String> = cluster
        .servers
        .iter()
        .map(|s| format!("{}={}", s.name, s.peer_url()))
        .collect();
    new.add_flag(&format!("--initial-cluster={}", founders.join(",")));
    new.add_flag("--initial-cluster-state=new");
    new.start_and_serve().await;
    let mut renamed = new.flags().to_vec();
    new.terminate();
    assert_eq!(new.wait_for_end().await.code(), Some(0), "{}", new.log_text());
    renamed.push("--name=n5".into());
    refuses(&renamed, 1, &["\"n4\"", "\"n5\""]).await;
}

#[tokio::test]
async fn joining_fails_if_no_member_answers() {
    let cluster = Cluster::new("join-alone", 3, &[]);
    let nobody = "no member of the cluster responded";
    refuses(cluster.newcomer("n4").flags(), 1, &[nobody]).await;
}

#[tokio::test]
async fn replace_fails_at_once_if_no_server_answers() {
    let cluster = Cluster::new("replace-nobody", 3, &[]);
    let new = cluster.newcomer("n4");
    let args = replacing(&cluster, "n2", &new);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    ends(&quorate(&args, None), 3, &["no endpoint could serve this"]);
}

#[tokio::test]
async fn a_new_member_added_as_a_voter_votes_before_the_old_one_is_removed() {
    let mut cluster = Cluster::start("replace-voter", 3, &[]).await;
    let mut new = cluster.newcomer("n4");
    add_member("n4", &new.peer_url(), &cluster.endpoints()).await;
    let output = dry_run(&cluster, "n2", &new).await;
    let first = "1. wait until n4 has started and has caught up and can vote";
    says(&String::from_utf8_lossy(&output.stdout), &[first, "2. remove n2"]);
    let command = replace(&cluster, "n2", &new);
    new.start();
    succeeds(&cluster, command).await;
    is_removed(cluster.servers.remove(1)).await;
    wait_for_members(&cluster, &[("n1", "voter"), ("n3", "voter"), ("n4", "voter")]).await;
    let status = wait_for("a status", async || new.status().await).await;
    assert!(!status.is_learner, "it votes");
}

/// `member replace` asks a learner for its status, and a learner that has installed a snapshot knows no token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_asked_with_the_token_of_another_member() {
    let cluster = Cluster::start("learner-token", 1, &["--bcrypt-cost=4"]).await;
    let (mut new, voter) = (cluster.newcomer("n2"), cluster.endpoints());
    let add = format!("member add n2 --learner --peer-urls {}", new.peer_url());
    for command in [
        &add,
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        common::quorate_ok(&words(&format!(
            "{command} --endpoints {voter} --command-timeout 100s"
        )));
    }
    new.start();
    let status = format!(
        "endpoint status --user root:secret --endpoints {},{voter}",
        new.url()
    );
    says(&quorate_until_ok(&words(&status)).await, &["learner"]);
}
