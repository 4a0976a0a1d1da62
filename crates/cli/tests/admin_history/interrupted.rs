//! Reverts that are interrupted between two transactions. A revert may finish before the interruption reaches
//! it, so each case is repeated until the output proves that it did not.

use std::io::Read;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{delete, fill, ok, put, run, single, state, suggested, write};
use crate::common::admin::blob;
use crate::common::{
    Cluster, Process, QUORATE, Server, ends, quorate, quorate_until_ok, says, wait_for, words,
};

const MAX_ROUNDS: usize = 20;

/// Deletes `/app/` and starts a revert. Returns when the first key is back, or the command has ended.
async fn start_revert(server: &Server, revert: &str, login: &str) -> Process {
    let succeeds = |line: &str| run(server, &format!("{line}{login}")).status.success();
    wait_for("the delete", async || {
        succeeds("del --prefix /app/").then_some(())
    })
    .await;
    let mut command = Command::new(QUORATE);
    command.args(words(&format!("{revert}{login}")));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut process = Process(child.unwrap());
    wait_for("the first write", async || {
        (succeeds("get /app/0000") || process.0.try_wait().unwrap().is_some()).then_some(())
    })
    .await;
    process
}

/// Waits for the end of a command whose output fits into its pipes.
async fn finish(mut process: Process) -> Output {
    let status = wait_for("the end of the revert", async || process.0.try_wait().unwrap()).await;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    process.0.stdout.take().unwrap().read_to_end(&mut stdout).unwrap();
    process.0.stderr.take().unwrap().read_to_end(&mut stderr).unwrap();
    Output {
        status,
        stdout,
        stderr,
    }
}

/// Whether both an earlier attempt and the last one have written keys. The report must then say so.
fn was_continued(output: &Output) -> bool {
    let text = String::from_utf8_lossy(&output.stdout).replace('\n', " ");
    let was_continued = text.contains("Created ") && text.contains(" already restored.");
    if was_continued {
        says(&text, &["Earlier attempts may have written"]);
    }
    was_continued
}

#[tokio::test]
async fn a_revert_reports_and_survives_a_token_that_becomes_invalid() {
    let mut server = single("revert-token", &["--bcrypt-cost=4"]).await;
    let full = fill(&server, "/app/", 1000, 100).await;
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        ok(&server, line);
    }
    server.kill();
    server.add_flag("--max-txn-ops=1");
    // Its status now requires a login. `start_revert` waits until it serves.
    server.start();
    let options = format!(
        "--dial-timeout=60s --command-timeout=100s --endpoints {}",
        server.url()
    );
    let revert = format!("revert --prefix /app/ --to {full} --yes {options}");
    let passwd = format!("user passwd root --interactive=false --user root:pw {options}");
    for _ in 0..MAX_ROUNDS {
        let process = start_revert(&server, &revert, " --user root:pw").await;
        ends(&quorate(&words(&passwd), Some(b"pw\n")), 0, &[]);
        let output = finish(process).await;
        ends(&output, 0, &[]);
        if was_continued(&output) {
            ends(
                &output,
                0,
                &["the revert was partly applied", "Continuing the revert"],
            );
            return;
        }
    }
    panic!("the revert was never interrupted");
}

#[tokio::test]
async fn a_revert_survives_a_killed_leader_and_resumes_after_ctrl_c() {
    let mut cluster = Cluster::start("revert-failover", 3, &["--max-txn-ops=4"]).await;
    let full = fill(&cluster.servers[0], "/app/", 800, 4).await;
    let mut expected = state(&cluster.servers[0]).await;

    let mut rounds = 0..MAX_ROUNDS;
    let (leader, other, revert) = loop {
        rounds.next().expect("a failover in the middle of a revert");
        let leader = cluster.leader().await;
        let other = (leader + 1) % 3;
        let [first, second] = [leader, other].map(|at| cluster.servers[at].url());
        let revert = format!("revert --prefix /app/ --to {full} --yes --endpoints {first},{second}");
        let process = start_revert(&cluster.servers[other], &revert, "").await;
        cluster.servers[leader].kill();
        let output = finish(process).await;
        // On a slow machine, the command may give up before there is a new leader.
        if output.status.code() == Some(3) {
            quorate_until_ok(&words(&revert)).await;
        } else {
            ends(&output, 0, &[]);
        }
        assert_eq!(state(&cluster.servers[other]).await, expected);
        if was_continued(&output) {
            break (leader, other, revert);
        }
        cluster.servers[leader].start_and_serve().await;
    };

    let server = &cluster.servers[other];
    expected.remove("/app/0799");
    let mut rounds = 0..MAX_ROUNDS;
    loop {
        rounds.next().expect("Ctrl-C in the middle of a revert");
        let mut process = start_revert(server, &revert, "").await;
        if process.0.try_wait().unwrap().is_none() {
            process.signal(Signal::INT);
        }
        let output = finish(process).await;
        if output.status.code() != Some(130) {
            continue;
        }
        let resume = suggested(&ends(&output, 130, &["The revert may be incomplete"]));
        // The last key comes and goes after the original preview.
        write(server, [put("/app/0799", "new")]).await;
        write(server, [delete("/app/0799")]).await;
        let resume: Vec<&str> = resume.iter().map(String::as_str).chain(["--yes"]).collect();
        let output = wait_for("a response", async || {
            Some(quorate(&resume, None)).filter(|output| output.status.code() != Some(3))
        });
        let output = output.await;
        ends(&output, 1, &["1 key changed after the preview"]);
        says(&String::from_utf8_lossy(&output.stdout), &["(1):\n  /app/0799"]);
        assert_eq!(state(server).await, expected);
        if was_continued(&output) {
            break;
        }
    }

    // The old leader catches up, and so does not know when these revisions were committed.
    cluster.servers[leader].start_and_serve().await;
    let history = async |server: &Server, stale: bool| {
        wait_for("the history", async || {
            let history = server
                .admin_as(None, "history", &json!({ "key": blob("/app/0799") }))
                .ok()?;
            (history["stale"] == stale).then(|| history["changes"][0].clone())
        })
        .await
    };
    let latest = history(&cluster.servers[leader], false).await;
    assert_eq!(
        (&latest["deleted"], &latest["time"]),
        (&json!(true), &Value::Null)
    );

    cluster.servers[other].kill();
    cluster.servers[(leader + 2) % 3].kill();
    let server = &cluster.servers[leader];
    assert_eq!(history(server, true).await, latest);
    ends(
        &run(server, &format!("revert --prefix /app/ --to {full} --dry-run")),
        3,
        &[],
    );
}
