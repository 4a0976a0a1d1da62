//! What a restore or a recovery gives without further options, and what the backup makes of it.

use std::process::Output;

use super::*;
use crate::common::{ends, fresh_dir, says};

const AMOUNT: i64 = 1_000_000_000;

/// One member with an archive.
struct Site {
    server: Server,
    dir: quorate_testkit::TempDir,
}

impl Site {
    async fn start() -> Site {
        let dir = fresh_dir("recover-backups");
        let archive = dir.path().join("archive");
        fs::create_dir(&archive).unwrap();
        let flags = [&format!("--backup-to={}", archive.display()), "--bcrypt-cost=4"];
        let mut server = Server::single(dir.path(), &flags);
        server.start_and_serve().await;
        let site = Site { server, dir };
        site.wait_for_backup(1).await;
        site
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn ask(&self, line: &str) -> Output {
        let url = self.server.url();
        quorate(&[&common::words(line)[..], &["--endpoints", &url]].concat(), None)
    }

    fn run(&self, lines: &[&str]) {
        for line in lines {
            ends(&self.ask(line), 0, &[]);
        }
    }

    async fn put(&self) -> i64 {
        self.run(&["put k v"]);
        header(&self.server).await.revision
    }

    fn with_archive(&self, line: &str) -> Output {
        let archive = self.path("archive");
        quorate(&[&common::words(line)[..], &["--from", &archive]].concat(), None)
    }

    async fn wait_for_backup(&self, revision: i64) {
        let verify = format!("backup verify --at={revision}");
        let is_saved = async || self.with_archive(&verify).status.success().then_some(());
        wait_for("the backup", is_saved).await;
    }

    /// A clean shutdown archives the rest of the log.
    async fn stop(&mut self) {
        self.server.terminate();
        self.server.wait_for_end().await;
    }

    /// Replaces the data of the stopped member, and starts it.
    async fn restore(&mut self, command: &[&str]) {
        fs::remove_dir_all(&self.server.data_dir).unwrap();
        let data_dir = format!("--data-dir={}", self.server.data_dir.display());
        let members = format!("--initial-cluster=n1={}", self.server.peer_url());
        quorate_ok(&[command, &["--name=n1", &data_dir, &members]].concat());
        self.serve().await;
    }

    /// Starts the member, whether or not it needs a login.
    async fn serve(&mut self) {
        self.server.start();
        let health = || common::http_get(self.server.client_port, "/health");
        wait_for("the member", async || {
            health().filter(|it| it.contains("\"true\""))
        })
        .await;
    }

    async fn assert_watch_is_canceled(&self, seen: i64) {
        while self.put().await <= seen + 1 && seen < AMOUNT {}
        assert!(header(&self.server).await.revision > seen);
        let resumed = resume_watch(&self.server, seen).await;
        assert!(resumed.canceled && resumed.compact_revision > seen, "{resumed:?}");
    }
}

#[tokio::test]
async fn a_restored_snapshot_reuses_no_revision_unless_that_is_asked_for() {
    let mut site = Site::start().await;
    let (file, saved) = (site.path("saved.db"), site.put().await);
    quorate_ok(&["snapshot", "save", &file, "--endpoints", &site.server.url()]);
    let seen = site.put().await;
    site.stop().await;
    site.restore(&["snapshot", "restore", &file]).await;
    assert_eq!(header(&site.server).await.revision, saved + AMOUNT);
    site.assert_watch_is_canceled(seen).await;

    site.stop().await;
    site.restore(&["snapshot", "restore", &file, "--bump-revision=0"])
        .await;
    assert_eq!(header(&site.server).await.revision, saved);
    assert_eq!(resume_watch(&site.server, 0).await.events.len(), 1);
}

#[tokio::test]
async fn no_restore_of_an_archive_reuses_a_revision() {
    let mut site = Site::start().await;
    let (archive, target) = (site.path("archive"), site.put().await);
    let mut seen = site.put().await;
    site.stop().await;
    let at = format!("--at={target}");
    let one_of_two = |site: &Site, name: &str, more: &[&str]| {
        let data_dir = site.path(name);
        let _ = fs::remove_dir_all(&data_dir);
        let members = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
        let restore = ["restore", "--from", &archive, &at, members];
        let member = ["--name", name, "--data-dir", &data_dir];
        quorate(&[&restore[..], &member, more].concat(), None)
    };
    let [a, b] = ["a", "b"].map(|name| {
        let (_, said) = text(&one_of_two(&site, name, &[]));
        says(&said, &[&format!("now has revision {} ", target + AMOUNT)]);
        said.split_once("of cluster ")
            .unwrap()
            .1
            .lines()
            .next()
            .unwrap()
            .to_owned()
    });
    assert_eq!(a, b, "the members agree on the cluster ID");

    for round in 1..=2 {
        site.restore(&["restore", "--from", &archive, &at]).await;
        assert_eq!(header(&site.server).await.revision, target + round * AMOUNT);
        site.assert_watch_is_canceled(seen).await;
        seen = site.put().await;
        site.wait_for_backup(seen).await;
        site.stop().await;
    }
    ends(&site.with_archive("backup status"), 0, &[]);
    // One of several members cannot tell an earlier cluster from its own.
    ends(&one_of_two(&site, "a", &[]), 1, &["--bump-revision 3000000000"]);
    ends(&one_of_two(&site, "a", &["--bump-revision=3000000000"]), 0, &[]);
}

#[tokio::test]
async fn the_revisions_that_a_recovery_skips_are_no_gap() {
    let mut site = Site::start().await;
    let last = site.put().await;
    let confirm = format!("--confirm={:x}", header(&site.server).await.cluster_id);
    site.stop().await;
    let data_dir = format!("--data-dir={}", site.server.data_dir.display());
    quorate_ok(&["recover", &data_dir, &confirm]);
    site.server.start_and_serve().await;
    assert_eq!(header(&site.server).await.revision, last + AMOUNT);
    site.wait_for_backup(site.put().await).await;
    ends(&site.with_archive("backup status"), 0, &[]);
    ends(&site.with_archive(&format!("backup verify --at={last}")), 0, &[]);
}

#[tokio::test]
async fn a_revision_is_restored_with_the_users_that_held_until_the_next_one() {
    // A member that archives entries after a restart no longer knows their revisions.
    for knows_revisions in [true, false] {
        let mut site = Site::start().await;
        let archive = site.path("archive");
        if !knows_revisions {
            site.stop().await;
            site.server.add_flag("--backup-to=");
            site.server.start_and_serve().await;
        }
        let first = site.put().await;
        site.run(&["user add root:secret", "user grant-role root root"]);
        let last = site.put().await;
        site.run(&["del absent", "user add later:secret", "auth enable"]);
        site.stop().await;
        if !knows_revisions {
            site.server.add_flag(&format!("--backup-to={archive}"));
            site.serve().await;
            site.wait_for_backup(last).await;
            site.stop().await;
        }
        site.server.add_flag("--backup-to=");

        site.restore(&["restore", "--from", &archive, &format!("--at={last}")])
            .await;
        ends(&site.ask("get k"), 1, &[]);
        says(&text(&site.ask("user list --user=root:secret")).1, &["later"]);
        site.stop().await;
        site.restore(&["restore", "--from", &archive, &format!("--at={first}")])
            .await;
        let (_, users) = text(&site.ask("user list"));
        assert!(users.contains("root") && !users.contains("later"), "{users}");
    }
}

#[tokio::test]
async fn a_time_after_the_end_is_refused_and_the_latest_one_is_named() {
    let mut site = Site::start().await;
    let last = site.put().await;
    site.stop().await;
    let parts = ["does not reach 2999-01-01", &format!("use --at {last}.")];
    let restore = format!("restore --data-dir={}", site.path("restored"));
    for command in ["backup verify", &restore] {
        let at = |time: &str| site.with_archive(&format!("{command} --at={time}"));
        let said = ends(&at("2999-01-01T00:00:00Z"), 1, &parts);
        let (_, rest) = said.split_once("latest restorable time is ").unwrap();
        ends(&at(rest.split_once(".\n").unwrap().0), 0, &[]);
    }
}
