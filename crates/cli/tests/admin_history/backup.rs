//! `history --from` and `revert --from`.

use serde_json::Value;

use super::{delete, fill, grant, ok, ok_json, put, run, single, state, suggested, write};
use crate::common::admin::blob;
use crate::common::{ends, fresh_dir, quorate, quorate_ok, says, wait_for};

#[tokio::test]
async fn a_backup_has_the_history_and_the_keys_that_were_compacted() {
    let dir = fresh_dir("revert-archive");
    let archive = dir.path().join("archive").display().to_string();
    std::fs::create_dir(&archive).unwrap();
    let server = single("revert-backup", &[&format!("--backup-to={archive}")]).await;
    let verify = |at: i64| {
        quorate(
            &["backup", "verify", "--from", &archive, "--at", &at.to_string()],
            None,
        )
    };
    wait_for("the first snapshot", async || {
        verify(1).status.success().then_some(())
    })
    .await;
    // Each side has more keys than one page of the comparison.
    let large = "x".repeat(300_000);
    for n in 0..6 {
        write(&server, [put(&format!("/app/large/{n}"), &large)]).await;
    }
    let lease = grant(&server, 6000);
    ok(&server, &format!("put /app/held holder --lease {lease:x}"));
    let full = fill(&server, "/app/k", 150, 50).await;
    let mut expected = state(&server).await;
    ok(&server, "del --prefix /app/k");
    ok(&server, "del /app/held");
    expected.remove("/app/held");
    write(&server, [delete("/app/large/1"), put("/app/large/4", "changed")]).await;
    for n in 0..6 {
        write(&server, [put(&format!("/app/l{n}"), &large)]).await;
    }
    let last = write(&server, [put("/elsewhere", "stays")]).await;
    expected.insert("/elsewhere".into(), "stays".into());
    ok(&server, &format!("compaction --physical {last}"));
    wait_for("the backup", async || verify(last).status.success().then_some(())).await;

    says(
        &ok(&server, "history --prefix /app/"),
        &["No changes", "--from BACKUP"],
    );
    let revert = format!("revert --prefix /app/ --to {full}");
    ends(&run(&server, &revert), 1, &["compacted", "--from BACKUP"]);
    let history = ok(
        &server,
        &format!("history --prefix /app/k --from {archive} --limit 2"),
    );
    says(
        &history,
        &[
            "delete 150 keys /app/k0*",
            &format!("--to {full}"),
            &format!("--before {full}"),
        ],
    );
    let older = ok_json(
        &server,
        &format!("history --prefix /app/k --from {archive} --before {full}"),
    );
    assert_eq!(
        (older["changes"].as_array().unwrap().len(), &older["next"]),
        (2, &Value::Null)
    );

    let mut output = ok_json(&server, &format!("{revert} --from {archive} --yes"));
    let changes = ok_json(&server, &format!("history --prefix /app/k --from {archive}"))["changes"].take();
    let target = changes
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["revision"] == full);
    assert_eq!(output["preview"]["to_time"], target.unwrap()["time"]);
    let result = output["result"].take();
    let counts = ["created", "updated", "deleted"].map(|field| result[field].clone());
    assert_eq!(counts, [151, 1, 6]);
    assert_eq!(result["leased"]["keys"][0], blob("/app/held"));
    assert!(state(&server).await == expected);
    ends(
        &run(&server, &format!("{revert} --from {archive} --backup 1")),
        1,
        &["not found"],
    );
}

#[tokio::test]
async fn a_backup_reaches_from_inside_its_first_snapshot_to_its_last_heartbeat() {
    let dir = fresh_dir("revert-late-archive");
    let archive = dir.path().join("archive").display().to_string();
    let mut server = single("revert-late-backup", &[]).await;
    fill(&server, "/app/old", 20, 20).await;
    ok(&server, "del --prefix /app/old");
    ok(&server, "compaction --physical 3");
    let full = fill(&server, "/app/k", 20, 20).await;
    let expected = state(&server).await;
    ok(&server, "del --prefix /app/k");
    let last = write(&server, [put("/app/new", "1")]).await;
    server.kill();
    server.add_flag(&format!("--backup-to={archive}"));
    server.start_and_serve().await;
    let verify = ["backup", "verify", "--from", &archive];
    wait_for("the first snapshot", async || {
        quorate(&verify, None).status.success().then_some(())
    })
    .await;

    // The cluster is idle from now on, and the backup still comes to cover this time.
    let to_time = |time| {
        let time = chrono::DateTime::from_timestamp_millis(time)
            .unwrap()
            .to_rfc3339();
        format!("revert --prefix /app/ --to {time} --from {archive} --yes")
    };
    let now = quorate_member::now_millis().cast_signed();
    let refusal = ["the backup does not reach", &format!("use --to {last}.")];
    ends(&run(&server, &to_time(now + 86_400_000)), 1, &refusal);

    let history = format!("history --prefix /app/ --from {archive}");
    says(
        &ok(&server, &format!("{history} --limit 1")),
        &[&format!("--before {last}")],
    );
    let older = ok(&server, &format!("{history} --before {last}"));
    says(
        &older,
        &["delete 20 keys /app/k00*", "delete 20 keys /app/old00*"],
    );
    assert!(!older.contains("/app/new"), "{older}");
    assert_eq!(
        older.matches("undo:").count(),
        1,
        "revision 2 is compacted: {older}"
    );
    says(
        &ok(&server, &format!("{history} --before 3")),
        &["No changes", "begins at revision 3"],
    );
    let compacted = run(&server, &format!("revert --prefix /app/ --to 2 --from {archive}"));
    ends(&compacted, 1, &["revision 2 is not in the backup"]);

    let covered = wait_for("a later heartbeat", async || {
        let output = run(&server, &to_time(now));
        if output.status.success() {
            return Some(String::from_utf8(output.stdout).unwrap());
        }
        ends(&output, 1, &refusal);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        None
    });
    says(&covered.await, &["Nothing to revert"]);

    let undo = suggested(&older);
    let undo: Vec<&str> = undo.iter().map(String::as_str).chain(["--yes"]).collect();
    says(
        &quorate_ok(&undo),
        &[&format!("to revision {full} "), "Created 20"],
    );
    write(&server, [delete("/app/new")]).await;
    assert_eq!(state(&server).await, expected);
}
