//! `quorate backup`, and what a member does about its backup, as an operator sees it.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::{
    Cluster, Server, ends, fresh_dir, http_get, quorate, quorate_ok, quorate_until_ok, refuses, run_to_end,
    says, serve_command, wait_for,
};

const TIMELINE: &str = "afbd1738f5c83899";

/// Copies an archive of the last release to `dir`.
fn copy_archive(dir: &Path) -> String {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/tests/archives/format-1-intact");
    let copy = dir.join("archive");
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([&fixture, &copy])
            .status()
            .unwrap()
            .success()
    );
    copy.to_str().unwrap().to_owned()
}

fn fits_80_columns(text: &str) {
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

#[test]
fn verify_says_what_it_could_not_prove() {
    let dir = fresh_dir("backup-verify");
    let text = quorate_ok(&["backup", "verify", "--from", &copy_archive(&dir.0)]);
    says(
        &text,
        &["it gives revision 12", "Not proven", "without a hash chain"],
    );
    fits_80_columns(&text);
}

#[test]
fn a_gap_shows_in_the_status_and_its_exit_code() {
    let dir = fresh_dir("backup-gap");
    let archive = copy_archive(&dir.0);
    let status = ["backup", "status", "--from", &archive];
    says(&quorate_ok(&status), &[TIMELINE, "1 to 12"]);
    let pieces = fs::read_dir(Path::new(&archive).join(TIMELINE).join("changes")).unwrap();
    fs::remove_file(pieces.map(|piece| piece.unwrap().path()).max().unwrap()).unwrap();

    let output = quorate(&status, None);
    ends(&output, 1, &["has gaps"]);
    let text = String::from_utf8(output.stdout).unwrap();
    says(
        &text,
        &["1 to 7", "GAP: the changes after revision 7 are missing"],
    );
    fits_80_columns(&text);
    let output = quorate(&[&status[..], &["-o", "json"]].concat(), None);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&json[0]["hasGap"], &json[0]["gaps"][0]["afterRevision"]),
        (&true.into(), &7.into())
    );
}

#[test]
fn prune_deletes_only_the_named_timeline_and_only_when_told() {
    let dir = fresh_dir("backup-prune");
    let archive = copy_archive(&dir.0);
    let folder = Path::new(&archive).join(TIMELINE);
    // The timeline must have ended long ago, whatever the date of this machine is.
    fs::remove_dir_all(folder.join("changes")).unwrap();
    fs::write(folder.join("complete-until"), "1000 3 3").unwrap();
    let snapshot = fs::read_dir(folder.join("snapshots"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    fs::rename(
        snapshot,
        folder.join(format!("snapshots/{:020}-{:020}-{:013}.db", 3, 1, 1000)),
    )
    .unwrap();
    let other = Path::new(&archive).join("00000000000000aa");
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([&folder, &other])
            .status()
            .unwrap()
            .success()
    );
    fs::write(other.join("complete-until"), "9000000000000 3 3").unwrap();

    let prune = |more: &[&str]| {
        quorate(
            &[&["backup", "prune", "--from", &archive, "--backup"], more].concat(),
            None,
        )
    };
    ends(&prune(&[TIMELINE]), 2, &["nothing was deleted"]);
    ends(&prune(&["aa", "--yes"]), 1, &["may still be running"]);
    ends(
        &prune(&["bb", "--yes"]),
        1,
        &["backup 00000000000000bb not found"],
    );
    assert!(folder.exists());
    ends(&prune(&[TIMELINE, "--yes"]), 0, &[]);
    assert!(!folder.exists() && other.join("snapshots").exists());
}

#[test]
fn history_omits_the_times_of_a_wrong_clock() {
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../server/tests/archives/format-2-clock-ahead"
    );
    let has_time = |key| quorate_ok(&["history", key, "--from", fixture, "-o", "json"]).contains("179835");
    assert_eq!((has_time("before-2"), has_time("after-1")), (true, false));
}

async fn wait_for_metric(server: &Server, name: &str, holds: impl Fn(f64) -> bool) {
    wait_for(name, async || {
        let page = http_get(server.client_port, "/metrics")?;
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.filter(|value| holds(*value))
    })
    .await;
}

async fn wait_for_finding(server: &Server, severity: &str, part: &str) {
    wait_for(part, async || {
        let diagnosis = server.admin_as(None, "doctor", &serde_json::json!({})).ok()?;
        let is_wanted = |it: &serde_json::Value| {
            it["severity"] == severity && it["message"].as_str().is_some_and(|text| text.contains(part))
        };
        diagnosis["findings"]
            .as_array()?
            .iter()
            .any(is_wanted)
            .then_some(())
    })
    .await;
}

/// Waits until the server leads and has a restorable timeline.
async fn wait_for_backup(server: &Server) {
    wait_for_metric(server, "quorate_backup_seconds_behind", |seconds| seconds < 15.0).await;
}

fn lose_volume(server: &mut Server) {
    server.kill();
    server.explain("abandoned-backup");
    fs::remove_dir_all(&server.data_dir).unwrap();
}

fn folders(archive: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(archive).unwrap();
    entries
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[tokio::test]
async fn a_member_that_has_lost_its_volume_reports_it_or_refuses_to_start() {
    let dir = fresh_dir("backup-lost-volume");
    let archive = dir.0.join("archive").display().to_string();
    fs::create_dir(&archive).unwrap();
    let mut server = Server::single(&dir.0, &[&format!("--backup-to={archive}")]);
    let data_dir = server.data_dir.display().to_string();
    server.start();
    wait_for_backup(&server).await;
    lose_volume(&mut server);
    let timeline = &folders(&archive)[0];
    for _ in 0..2 {
        let (code, log) = run_to_end(server.flags()).await;
        assert_eq!(code, 1, "{log}");
        says(
            &log,
            &["refusing to start empty", "quorate restore --from", timeline],
        );
    }

    let cluster = format!("n1={}", server.peer_url());
    let member = [
        "--name",
        "n1",
        "--data-dir",
        &data_dir,
        "--initial-cluster",
        &cluster,
    ];
    quorate_ok(&[&["restore", "--from", &archive][..], &member].concat());
    server.start();
    wait_for_backup(&server).await;
    assert!(!server.log_text().contains("started empty"));

    // The restored cluster has another ID, and is recognized even without its parent timeline.
    lose_volume(&mut server);
    fs::remove_dir_all(Path::new(&archive).join(timeline)).unwrap();
    says(&run_to_end(server.flags()).await.1, &["refusing to start empty"]);
    server.add_flag("--refuse-empty-start=false");
    for _ in 0..2 {
        server.start();
        wait_for_metric(&server, "quorate_backup_empty_start", |value| value == 1.0).await;
        wait_for_backup(&server).await;
        wait_for_finding(&server, "critical", "started empty").await;
        server.kill();
    }
    says(&server.log_text(), &["this cluster started empty"]);
}

#[tokio::test]
async fn a_second_lost_volume_does_not_hide_the_first_timeline() {
    let dir = fresh_dir("backup-lost-twice");
    let archive = dir.0.join("archive");
    let mut server = Server::single(&dir.0, &[&format!("--backup-to={}", archive.display())]);
    server.add_flag("--refuse-empty-start=false");
    let mut timelines: Vec<String> = Vec::new();
    for _ in 0..2 {
        server.start();
        wait_for_backup(&server).await;
        lose_volume(&mut server);
        timelines.extend(folders(&archive).into_iter().find(|it| !timelines.contains(it)));
    }
    let flags = [server.flags(), &["--refuse-empty-start".into()]].concat();
    refuses(&flags, 1, &[&timelines.join(", "), "quorate backup status"]).await;
    server.start();
    wait_for_backup(&server).await;
    wait_for_finding(&server, "critical", &timelines[0]).await;
}

#[tokio::test]
async fn a_timeline_without_a_manifest_may_be_the_lost_one() {
    let dir = fresh_dir("backup-no-manifest");
    let archive = copy_archive(&dir.0);
    let mut server = Server::single(&dir.0, &[&format!("--backup-to={archive}")]);
    let refusing = server.flags().to_vec();
    refuses(&refusing, 1, &["refusing to start empty", TIMELINE]).await;
    server.add_flag("--refuse-empty-start=false");
    server.explain("abandoned-backup");
    server.start();
    wait_for_backup(&server).await;
    wait_for_finding(&server, "critical", TIMELINE).await;
    server.kill();

    // A running cluster does not mistake its own timeline for a former one.
    fs::remove_dir_all(Path::new(&archive).join(TIMELINE)).unwrap();
    let own = &folders(&archive)[0];
    server.explain("damaged-backup");
    fs::remove_file(Path::new(&archive).join(own).join("timeline")).unwrap();
    server.start();
    wait_for_backup(&server).await;
    wait_for_metric(&server, "quorate_backup_empty_start", |value| value == 0.0).await;
    lose_volume(&mut server);
    refuses(&refusing, 1, &[own]).await;
}

#[tokio::test]
async fn an_upgrade_shows_whose_timeline_of_format_1_it_is() {
    let dir = fresh_dir("backup-upgraded-owner");
    let archive = dir.0.join("shared");
    let mut server = Server::single(&dir.0, &[&format!("--backup-to={}", archive.display())]);
    server.start();
    wait_for_backup(&server).await;
    lose_volume(&mut server);
    // Format 1 names the folder after the history, which is the third field of the manifest.
    let manifest = fs::read(archive.join(&folders(&archive)[0]).join("timeline")).unwrap();
    let history = format!(
        "{:016x}",
        u64::from_le_bytes(manifest[12..20].try_into().unwrap())
    );
    fs::rename(
        Path::new(&copy_archive(&dir.0)).join(TIMELINE),
        archive.join(&history),
    )
    .unwrap();

    refuses(server.flags(), 1, &[&history]).await;
    server.add_flag("--initial-cluster-token=another");
    server.start_and_serve().await;
}

#[tokio::test]
async fn a_missing_backup_directory_may_be_a_share_that_is_not_mounted() {
    let dir = fresh_dir("backup-not-mounted");
    let share = dir.0.join("share");
    let archive = share.join("archive");
    let mut server = Server::single(&dir.0, &[&format!("--backup-to={}", archive.display())]);
    let refusal = ["does not exist", "mount", "create the directory"];
    std::os::unix::fs::symlink("absent", &share).unwrap();
    refuses(server.flags(), 1, &refusal).await;
    fs::remove_file(&share).unwrap();
    refuses(server.flags(), 1, &refusal).await;
    fs::create_dir(&share).unwrap();
    refuses(server.flags(), 1, &refusal).await;

    // A directory that is in use is no mount point, unless the operator asks for certainty.
    fs::write(share.join("other"), "").unwrap();
    let strict = [server.flags(), &["--refuse-empty-start".into()]].concat();
    refuses(&strict, 1, &refusal).await;
    assert!(!archive.exists());
    server.start();
    wait_for_backup(&server).await;
    says(&server.log_text(), &["created the backup directory"]);
}

#[tokio::test]
async fn a_first_start_in_an_empty_directory_creates_the_backup_beside_its_data() {
    let dir = fresh_dir("backup-first-start");
    let home = dir.0.join("home");
    fs::create_dir(&home).unwrap();
    let mut server = Server::single(&dir.0, &["--data-dir=data", "--backup-to=archive"]);
    let mut command = serve_command(server.flags());
    command.current_dir(home);
    server.start_by(command);
    wait_for_backup(&server).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_first_start_creates_the_backup_directory_on_a_mounted_volume() {
    let dir = fresh_dir("backup-new-volume");
    let archive = quorate_testkit::TempDir::within(Path::new("/dev/shm"), "quorate-backup");
    fs::remove_dir(&archive.0).unwrap();
    let location = format!("--backup-to={}", archive.0.display());
    let mut server = Server::single(&dir.0, &[&location, "--refuse-empty-start"]);
    server.start();
    wait_for_backup(&server).await;
}

#[tokio::test]
async fn an_unusable_backup_stops_only_a_member_without_data() {
    let dir = fresh_dir("backup-unusable");
    let mut server = Server::single(&dir.0, &[]);
    server.start_and_serve().await;
    server.kill();
    fs::write(dir.0.join("file"), "").unwrap();
    server.add_flag(&format!("--backup-to={}", dir.0.join("file/archive").display()));
    server.start_and_serve().await;
    server.kill();
    fs::remove_dir_all(&server.data_dir).unwrap();
    says(
        &run_to_end(server.flags()).await.1,
        &["cannot check whether the backup has data"],
    );
}

#[tokio::test]
async fn a_late_initial_member_starts_and_one_with_another_directory_reports_it() {
    let mut cluster = Cluster::new("backup-late-member", 3, &[]);
    let location = |name| format!("--backup-to={}", cluster.dir.path().join(name).display());
    let (shared, own) = (location("shared"), location("own"));
    for server in &mut cluster.servers {
        server.add_flag(&shared);
    }
    let archive = shared.split_once('=').unwrap().1;
    fs::create_dir(archive).unwrap();
    cluster.servers[..2].iter_mut().for_each(Server::start);
    let has_backup = async || {
        quorate(&["backup", "status", "--from", archive], None)
            .status
            .success()
            .then_some(())
    };
    wait_for("a backup", has_backup).await;
    cluster.servers[1].kill();
    let (_, log) = run_to_end(cluster.servers[2].flags()).await;
    says(&log, &["refusing to start empty", "start them first"]);
    cluster.servers[1].start_and_serve().await;
    cluster.servers[2].start_and_serve().await;

    // If it becomes the leader, the others miss its timeline.
    for server in &cluster.servers {
        server.explain("damaged-backup");
    }
    let late = &mut cluster.servers[2];
    late.kill();
    late.add_flag(&own);
    late.start();
    wait_for_metric(late, "quorate_backup_losses_total", |count| count > 0.0).await;
    wait_for("a log line", async || {
        late.log_text()
            .contains("do not share one location")
            .then_some(())
    })
    .await;
    wait_for_finding(late, "warning", "n3 could not use the backup").await;
}

/// Writes a key, and waits until the archive has it.
async fn save(server: &Server, archive: &Path) {
    let put = quorate_until_ok(&["put", "k", "v", "-o", "json", "--endpoints", &server.url()]).await;
    let put: serde_json::Value = serde_json::from_str(&put).unwrap();
    let revision = put["header"]["revision"].as_str().unwrap();
    let verify = [
        "backup",
        "verify",
        "--from",
        archive.to_str().unwrap(),
        "--at",
        revision,
    ];
    wait_for("the write in the archive", async || {
        quorate(&verify, None).status.success().then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_vanished_archive_is_an_error_until_it_returns_or_is_given_up() {
    // The location is a directory on the share, or the mount point itself. That may hide a timeline on the local disk.
    for (location, restarts, hidden) in [
        ("share/quorate", true, &[][..]),
        ("share", true, &["00000000000000aa"]),
        ("share/quorate", false, &[]),
    ] {
        let dir = fresh_dir("backup-vanished");
        let [share, unmounted, archive] = ["share", "unmounted", location].map(|name| dir.0.join(name));
        fs::create_dir_all(&archive).unwrap();
        let mut server = Server::single(&dir.0, &[&format!("--backup-to={}", archive.display())]);
        // A running member may find single objects missing first.
        server.explain("damaged-backup");
        server.start_and_serve().await;
        save(&server, &archive).await;
        let timelines = folders(&archive);
        let unmount = async |server: &mut Server| {
            if restarts {
                server.kill();
            }
            fs::rename(&share, &unmounted).unwrap();
            fs::create_dir(&share).unwrap();
            for timeline in hidden {
                fs::create_dir(share.join(timeline)).unwrap();
            }
            if restarts {
                server.start_and_serve().await;
            }
            quorate_until_ok(&["put", "k", "unsaved", "--endpoints", &server.url()]).await;
            wait_for_finding(server, "warning", "has vanished").await;
            assert_eq!(folders(&share), hidden);
        };

        unmount(&mut server).await;
        for timeline in hidden {
            fs::remove_dir(share.join(timeline)).unwrap();
        }
        fs::rename(&unmounted, &share).unwrap();
        save(&server, &archive).await;
        assert_eq!(folders(&archive), timelines);

        unmount(&mut server).await;
        let record = server.data_dir.join("backup-location");
        says(&server.log_text(), &[&format!("delete {}", record.display())]);
        fs::remove_file(record).unwrap();
        save(&server, &archive).await;
    }
}

#[tokio::test]
async fn a_follower_remembers_the_archive_but_another_location_is_new() {
    let mut cluster = Cluster::new("backup-vanished-follower", 3, &[]);
    let [archive, other] = ["archive", "other"].map(|name| cluster.dir.path().join(name));
    let start = |cluster: &mut Cluster, location: &Path| {
        for server in &mut cluster.servers {
            server.add_flag(&format!("--backup-to={}", location.display()));
            server.start();
        }
    };
    start(&mut cluster, &archive);
    let has_record = |server: &Server| server.data_dir.join("backup-location").exists();
    wait_for("the records", async || {
        cluster.servers.iter().all(has_record).then_some(())
    })
    .await;
    cluster.servers.iter_mut().for_each(Server::kill);
    fs::remove_dir_all(&archive).unwrap();

    start(&mut cluster, &archive);
    let reports = |server: &Server| server.log_text().contains("has vanished");
    wait_for("the errors", async || {
        cluster.servers.iter().all(reports).then_some(())
    })
    .await;
    assert!(!archive.exists());
    cluster.servers.iter_mut().for_each(Server::kill);
    start(&mut cluster, &other);
    save(&cluster.servers[0], &other).await;
}

#[tokio::test]
async fn a_member_that_has_never_seen_the_leaders_archive_begins_no_other_in_its_place() {
    let mut cluster = Cluster::new("backup-never-mounted", 3, &[]);
    let [archive, unmounted] = ["archive", "unmounted"].map(|name| cluster.dir.path().join(name));
    for server in &mut cluster.servers {
        server.add_flag(&format!("--backup-to={}", archive.display()));
        server.explain("damaged-backup");
    }
    let (running, late) = cluster.servers.split_at_mut(2);
    running.iter_mut().for_each(Server::start);
    save(&running[0], &archive).await;
    fs::rename(&archive, &unmounted).unwrap();
    fs::create_dir(&archive).unwrap();

    let late = &mut late[0];
    late.start_and_serve().await;
    wait_for("the record", async || {
        late.data_dir.join("backup-location").exists().then_some(())
    })
    .await;
    quorate_until_ok(&["move-leader", "n3", "--endpoints", &late.url()]).await;
    wait_for_finding(late, "warning", "has vanished").await;
    assert_eq!(folders(&archive), [""; 0]);
}
