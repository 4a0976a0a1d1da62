//! Whose backups `revert --from` accepts.

use std::path::Path;

use super::{ok, put, run, single, state, write};
use crate::common::{Server, ends, fresh_dir, quorate, quorate_ok, wait_for};

async fn archived(archive: &str, revision: i64) {
    let verify = [
        "backup",
        "verify",
        "--from",
        archive,
        "--at",
        &revision.to_string(),
    ];
    wait_for("the backup", async || {
        quorate(&verify, None).status.success().then_some(())
    })
    .await;
}

/// A server whose data directory this command has made.
async fn restored(dir: &Path, command: &[&str], flags: &[&str]) -> Server {
    let mut server = Server::single(dir, flags);
    let is_shared = |flag: &&str| {
        ["--name=", "--data-dir=", "--initial-cluster="]
            .iter()
            .any(|it| flag.starts_with(it))
    };
    let member = server.flags().iter().map(String::as_str).filter(is_shared);
    quorate_ok(&Vec::from_iter(command.iter().copied().chain(member)));
    server.start_and_serve().await;
    server
}

/// Makes the server forget everything that it shares with its ancestors.
async fn delete_and_compact(server: &Server) {
    ok(server, "del --prefix /");
    let last = write(server, [put("/later", "1")]).await;
    ok(server, &format!("compaction {last}"));
}

#[tokio::test]
async fn the_backup_of_another_cluster_is_refused() {
    let dir = fresh_dir("revert-other-archive");
    let archive = dir.path().join("archive").display().to_string();
    std::fs::create_dir(&archive).unwrap();
    let mut staging = single("revert-staging", &[&format!("--backup-to={archive}")]).await;
    // The same script has set up all clusters.
    write(&staging, [put("/app/schema", "1")]).await;
    let at = write(&staging, [put("/app/database", "staging")]).await;
    archived(&archive, at).await;
    staging.kill();
    let revert = format!("revert --prefix /app/ --to {at} --from {archive} --yes");

    // The same flags give the same cluster ID.
    let (ports, twin_dir) = ((staging.client_port, staging.peer_port), fresh_dir("revert-twin"));
    let members = format!("n1={}", staging.peer_url());
    let mut twin = Server::with_ports(twin_dir.path(), "n1", ports, &members, &[]);
    twin.start_and_serve().await;
    let other = single("revert-production", &[]).await;
    for server in [&twin, &other] {
        write(server, [put("/app/schema", "1")]).await;
        write(server, [put("/app/database", "production")]).await;
        let before = state(server).await;
        ends(&run(server, &revert), 1, &["another cluster", "histories differ"]);
        assert_eq!(state(server).await, before);
    }

    delete_and_compact(&other).await;
    ends(
        &run(&other, &revert),
        1,
        &["nothing shows", "--allow-other-cluster"],
    );
    ok(&other, &format!("{revert} --allow-other-cluster"));
    assert_eq!(state(&other).await["/app/database"], "staging");
}

#[tokio::test]
async fn the_backup_of_an_ancestor_is_accepted() {
    let dirs = ["revert-ancestor", "revert-copy", "revert-child"].map(fresh_dir);
    let path = |name| dirs[0].path().join(name).display().to_string();
    let (archive, snapshot) = (path("archive"), path("saved.db"));
    let backup_to = format!("--backup-to={archive}");
    let mut first = Server::single(dirs[0].path(), &[&backup_to]);
    first.start_and_serve().await;
    let at = write(&first, [put("/app/database", "first")]).await;
    archived(&archive, at).await;
    ok(&first, &format!("snapshot save {snapshot}"));
    let cluster = first.status().await.unwrap().header.unwrap().cluster_id;
    first.kill();
    let revert = format!("revert --prefix /app/ --to {at} --from {archive} --yes");
    let reverts = async |server: &Server| {
        ok(server, &revert);
        assert_eq!(state(server).await["/app/database"], "first");
    };

    // Nothing but its history connects this cluster with the archive, as after a migration.
    let copy = restored(dirs[1].path(), &["snapshot", "restore", &snapshot], &[]).await;
    ok(&copy, "del --prefix /");
    reverts(&copy).await;

    // Nothing but the archive connects this one.
    let child = restored(dirs[2].path(), &["restore", "--from", &archive], &[&backup_to]).await;
    delete_and_compact(&child).await;
    wait_for("its timeline", async || {
        run(&child, &revert).status.success().then_some(())
    })
    .await;
    assert_eq!(state(&child).await["/app/database"], "first");
    drop(child);

    let data_dir = first.data_dir.display().to_string();
    quorate_ok(&[
        "recover",
        "--data-dir",
        &data_dir,
        "--confirm",
        &format!("{cluster:x}"),
    ]);
    first.add_flag("--backup-to=");
    first.start_and_serve().await;
    ok(&first, "del --prefix /");
    reverts(&first).await;
}
