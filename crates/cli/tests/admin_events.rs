//! The event log and the Raft state, on real processes. A busy machine can cause an election at any time, so the
//! tests repeat a fault until an election has the expected cause.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::{
    Cluster, Server, add_member, ends, quorate, quorate_ok, quorate_until_ok, says, single, wait_for,
};

/// The events that a member returns, newest first.
fn events(server: &Server) -> Vec<Value> {
    let mut response = server.admin("events", &json!({ "limit": 1000 }));
    serde_json::from_value(response["events"].take()).expect("a list")
}

/// The events whose message has this text.
fn matching(server: &Server, text: &str) -> Vec<Value> {
    let has_text = |event: &Value| event["message"].as_str().expect("a message").contains(text);
    events(server).into_iter().filter(has_text).collect()
}

async fn wait_for_event(server: &Server, text: &str) -> Value {
    wait_for(text, async || matching(server, text).pop()).await
}

/// Waits for an event, and checks that it appears once although several members record it.
async fn wait_for_one(server: &Server, text: &str) -> Value {
    let event = wait_for_event(server, text).await;
    assert_eq!(matching(server, text).len(), 1, "{text}");
    event
}

fn signal(server: &Server, signal: Signal) {
    kill_process(Pid::from_raw(server.pid() as i32).expect("a process ID"), signal).expect("a signal");
}

/// The leader, once all members are connected to it and have its whole log.
async fn settled_leader(cluster: &Cluster) -> usize {
    wait_for("the followers to catch up", async || {
        let leader = cluster.leader().await;
        let raft = cluster.servers[leader]
            .admin_as(None, "member", &json!({}))
            .ok()?["raft"]
            .take();
        let followers = raft["followers"].as_array()?;
        let has_all = |follower: &Value| follower["match_index"] == raft["last_index"];
        let others = cluster.servers.len() - 1;
        let all_connected = raft["connected"].as_array()?.len() == others;
        (all_connected && followers.len() == others && followers.iter().all(has_all)).then_some(leader)
    })
    .await
}

/// Waits until a member other than `old` leads, and returns it with its explanation.
async fn successor(cluster: &Cluster, old: usize) -> (usize, String) {
    wait_for("a successor", async || elected(cluster, old).await).await
}

/// A member other than `old` that leads now and has recorded why.
async fn elected(cluster: &Cluster, old: usize) -> Option<(usize, String)> {
    for (at, server) in cluster.servers.iter().enumerate().filter(|(at, _)| *at != old) {
        let Some(status) = server.status().await else {
            continue;
        };
        if status.leader == status.header.as_ref()?.member_id {
            let text = format!("{} became leader in term {}: ", server.name, status.raft_term);
            let message = matching(server, &text).pop()?["message"].as_str()?.to_owned();
            return server.log_text().contains(&message).then_some((at, message));
        }
    }
    None
}

#[tokio::test]
async fn every_election_has_its_cause() {
    let mut cluster = Cluster::start("events-elections", 3, &[]).await;
    wait_for_event(&cluster.servers[0], "first election after its start").await;

    wait_for("a requested transfer", async || {
        let old = settled_leader(&cluster).await;
        let (from, to) = (&cluster.servers[old], &cluster.servers[(old + 1) % 3]);
        let id = to.admin_as(None, "member", &json!({})).ok()?["id"].take();
        from.admin_as(None, "leader/transfer", &json!({ "to": id }))
            .ok()?;
        // The old leader is still running, and may win the next election.
        let outcome = wait_for("the election", async || match elected(&cluster, old).await {
            None if cluster.leader().await != old => None,
            outcome => Some(outcome),
        });
        let (_, cause) = outcome.await?;
        let reason = format!(
            "{} is transferring leadership to {}: requested by an operator",
            from.name, to.name
        );
        let is_logged = [from, to]
            .iter()
            .all(|server| server.log_text().contains(&reason));
        (is_logged && cause.ends_with(&format!("leadership transfer from {}", from.name))).then_some(())
    })
    .await;

    wait_for("an election after a kill", async || {
        let old = settled_leader(&cluster).await;
        let name = cluster.servers[old].name.clone();
        let elected = format!("{name} became leader");
        let saved = cluster.servers[old].data_dir.join("events");
        wait_for("the file", async || saved.exists().then_some(())).await;
        cluster.servers[old].kill();
        let (new, cause) = successor(&cluster, old).await;
        let missing = cluster.servers[new].admin("events", &json!({}))["missing"].to_string();
        says(&missing, &[&name]);
        let is_remembered = !matching(&cluster.servers[new], &elected).is_empty();
        cluster.servers[old].start_and_serve().await;
        wait_for_event(&cluster.servers[new], "after an unclean shutdown").await;
        (is_remembered && cause.ends_with(&format!("the process of leader {name} has ended"))).then_some(())
    })
    .await;

    wait_for("an election after a pause", async || {
        let old = settled_leader(&cluster).await;
        let paused = &cluster.servers[old];
        signal(paused, Signal::STOP);
        let (_, cause) = successor(&cluster, old).await;
        signal(paused, Signal::CONT);
        let (_, silence) = cause.split_once(&format!("no heartbeat from leader {} for ", paused.name))?;
        let silence: u64 = silence.strip_suffix(" ms")?.parse().expect("a number");
        assert!(silence >= 500, "{cause}");
        wait_for_event(paused, &format!("{} stepped down in term", paused.name)).await;
        Some(())
    })
    .await;

    wait_for("a transfer at shutdown", async || {
        let old = settled_leader(&cluster).await;
        let name = cluster.servers[old].name.clone();
        cluster.servers[old].terminate();
        assert!(cluster.servers[old].wait_for_end().await.success());
        // The successor knows the reason although the old leader is gone.
        let (new, _) = successor(&cluster, old).await;
        let is_known = !matching(&cluster.servers[new], ": shutting down").is_empty();
        cluster.servers[old].start_and_serve().await;
        let is_saved = !matching(&cluster.servers[old], &format!("{name} shut down cleanly")).is_empty();
        (is_known && is_saved).then_some(())
    })
    .await;
    wait_for_event(&cluster.servers[0], "after a clean shutdown").await;

    // Without a quorum, the remaining member says why there is no leader.
    wait_for("a leader to lose its majority", async || {
        let leader = settled_leader(&cluster).await;
        let term = cluster.servers[leader].status().await?.raft_term;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        others
            .iter()
            .for_each(|at| signal(&cluster.servers[*at], Signal::STOP));
        let alone = &cluster.servers[leader];
        wait_for("no leader", async || {
            (alone.status().await?.leader == 0).then_some(())
        })
        .await;
        let raft = wait_for("a report", async || {
            alone.admin_as(None, "member", &json!({})).ok()
        })
        .await;
        let found = matching(alone, &format!("in term {term}: lost contact with a majority")).pop();
        others
            .iter()
            .for_each(|at| signal(&cluster.servers[*at], Signal::CONT));
        assert_eq!(raft["raft"]["followers"], json!([]));
        assert!(
            raft["raft"]["terms"].as_array().expect("terms").len() >= 5,
            "{raft}"
        );
        found
    })
    .await;

    let printed = quorate_ok(&["events", "--limit=1000", "--endpoints", &cluster.endpoints()]);
    assert!(printed.lines().all(|line| line.len() <= 80), "{printed}");
    says(
        printed.lines().next().expect("a line"),
        &["  process  ", "started version"],
    );
}

#[tokio::test]
async fn membership_changes_and_snapshots_name_the_member() {
    let cluster = Cluster::start("events-members", 1, &[]).await;
    let (first, url) = (&cluster.servers[0], cluster.endpoints());
    // The log retains 16 MiB for followers, so a new member needs a snapshot after this.
    let value = vec![b'v'; 1 << 20];
    wait_for("the log to be truncated", async || {
        quorate(&["put", "large", "--endpoints", &url], Some(&value));
        let report = first.admin_as(None, "member", &json!({})).ok()?;
        (report["raft"]["first_index"].as_u64()? > 5).then_some(())
    })
    .await;
    let mut second = cluster.newcomer("n2");
    add_member("n2", &second.peer_url(), &url).await;
    second.start_and_serve().await;
    wait_for_one(first, &format!("n2 was added at 127.0.0.1:{}", second.peer_port)).await;
    wait_for_one(first, "n2 became a voter").await;
    wait_for_event(first, " MiB to n2").await;
    wait_for_event(first, "n2 installed a snapshot").await;

    quorate_until_ok(&["get", "large", "--keys-only", "--endpoints", &second.url()]).await;
    wait_for("a compaction", async || {
        quorate(&["compact", "2", "--endpoints", &url], None);
        matching(&second, "compacted the history before revision 2").pop()
    })
    .await;
    wait_for_one(first, "compacted the history").await;

    second.explain("removed");
    wait_for("n2 to be removed", async || {
        quorate(&["member", "remove", "n2", "--endpoints", &url], None);
        matching(first, "n2 was removed from the cluster").pop()
    })
    .await;
}

#[tokio::test]
async fn events_survive_a_restart_and_need_root() {
    let mut server = single("events-restart", &["--quota-backend-bytes=2000000"]).await;
    server.explain("full-quota");
    let url = server.url();
    let run = |line: &str| quorate_ok(&[line.split(' ').collect(), vec!["--endpoints", &url]].concat());
    run("put a 1");
    run("compact 2");
    let compaction = wait_for_one(&server, "compacted the history before revision 2").await;
    let value = vec![b'v'; 1 << 20];
    wait_for("the alarm", async || {
        quorate(&["put", "large", "--endpoints", &url], Some(&value));
        matching(&server, "the NOSPACE alarm was raised for n1").pop()
    })
    .await;

    let file = server.data_dir.join("events");
    let is_saved = async || {
        std::fs::read_to_string(&file)
            .ok()?
            .contains("NOSPACE")
            .then_some(())
    };
    wait_for("the file", is_saved).await;
    server.kill();
    server.add_flag("--quota-backend-bytes=100000000");
    server.start_and_serve().await;
    run("alarm disarm");
    wait_for_one(&server, "the NOSPACE alarm was cleared for n1").await;
    let start = wait_for_one(&server, "after an unclean shutdown").await;
    assert_eq!(wait_for_one(&server, "compacted the history").await, compaction);
    wait_for_one(&server, "alarm was raised").await;

    let recent = server.admin("events", &json!({ "since": start["time"] }));
    assert_eq!(recent["events"].as_array().expect("a list").last(), Some(&start));
    let latest: Value = serde_json::from_str(&run("events --limit 1 --since 24h -o json")).expect("JSON");
    assert_eq!(latest["events"], json!([events(&server)[0]]));
    let invalid = server.admin_as(None, "events", &json!({ "limit": 1001 }));
    says(
        &invalid.expect_err("too many").to_string(),
        &["between 1 and 1000"],
    );
    ends(
        &quorate(&["events", "--since=soon", "--endpoints", &url], None),
        2,
        &["duration"],
    );

    // A damaged file costs only the earlier events, and replayed entries are not recorded again.
    server.kill();
    std::fs::write(&file, "{\"version\":1,\"rec").expect("written");
    server.start_and_serve().await;
    run("get a");
    wait_for_event(&server, "n1 started version").await;
    says(&server.log_text(), &["cannot read the event log"]);
    let is_of_this_run = |event: &Value| event["kind"] == "process" || event["kind"] == "election";
    assert!(
        events(&server).iter().all(is_of_this_run),
        "{:?}",
        events(&server)
    );

    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add bob:secret",
        "auth enable",
    ] {
        run(line);
    }
    let bob = server.admin_login("bob", "secret");
    let denied = server
        .admin_as(Some(&bob), "events", &json!({}))
        .expect_err("not root");
    says(&denied.to_string(), &["permission denied"]);
    assert!(server.admin_as(None, "events", &json!({})).is_err());
    says(&run("events --user root:secret"), &["n1 became leader"]);
}
