//! Once a backup is encrypted, no member writes clear text until an operator turns encryption off.

use super::*;

const REFUSAL: &str = "refusing to write the backup in clear text";

#[tokio::test]
async fn a_leader_without_the_key_writes_nothing_while_a_follower_has_it() {
    // Only its archive and key file are used.
    let it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    let mut cluster = Cluster::new("encryption", 3, &[&format!("--backup-to={}", it.archive)]);
    cluster.servers[0].add_flag("--election-priority=high");
    cluster.servers[1].add_flag("--election-priority=low");
    cluster.servers.iter_mut().for_each(Server::start);
    let leads = async |cluster: &Cluster, at| {
        wait_for("the leader", async || {
            (cluster.leader().await == at).then_some(())
        })
        .await;
    };
    leads(&cluster, 0).await;
    wait_for("a backup", async || it.timelines("").pop()).await;

    cluster.servers[1].kill();
    cluster.servers[1].add_flag(&format!("--backup-key-file={key}"));
    cluster.servers[1].start_and_serve().await;
    let (url, port) = (cluster.servers[0].url(), cluster.servers[0].client_port);
    let doctor = || {
        let output = quorate(&["doctor", "-o", "json", "--endpoints", &url], None);
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    wait_for("the refusal", async || doctor().contains(REFUSAL).then_some(())).await;
    says(
        &doctor(),
        &[
            "because n2 encrypts it",
            "`--backup-key-file` differs: age1",
            "not set on n1, n3",
        ],
    );
    says(
        &http_get(port, "/metrics").unwrap(),
        &["quorate_backup_key_info{key=\"none\"} 1"],
    );
    says(
        &http_get(cluster.servers[1].client_port, "/metrics").unwrap(),
        &["quorate_backup_key_info{key=\"age1"],
    );

    // Stopping the member with the key does not turn encryption off.
    let refuses_rounds = async |key: &str| {
        crate::common::quorate_until_ok(&["put", key, SECRET, "--endpoints", &url]).await;
        let failures = || {
            let page = http_get(port, "/metrics")?;
            let count = page
                .lines()
                .find_map(|it| it.strip_prefix("quorate_backup_failures_total "))?;
            count.parse::<u64>().ok()
        };
        let before = failures().unwrap();
        wait_for("three rounds", async || {
            assert!(!files(&it.archive).iter().any(has_secret));
            (failures()? >= before + 3).then_some(())
        })
        .await;
    };
    cluster.servers[1].kill();
    refuses_rounds("while n2 is down").await;
    cluster.servers[1].start_and_serve().await;
    cluster.servers[2].kill();
    cluster.servers[0].kill();
    // A new leader asks before it writes. An empty location, such as an unmounted share, tells it nothing.
    let unshared = it.dir.0.join("unshared");
    cluster.servers[0].explain("damaged-backup");
    cluster.servers[0].add_flag(&format!("--backup-to={}", unshared.display()));
    cluster.servers[0].start_and_serve().await;
    leads(&cluster, 0).await;
    refuses_rounds("after a restart").await;
    assert!(files(&unshared).is_empty());
    cluster.servers[0].add_flag(&format!("--backup-to={}", it.archive));

    // The entries were retained, so the backup continues without a gap.
    for at in [0, 2] {
        if cluster.servers[at].is_running() {
            cluster.servers[at].kill();
        }
        cluster.servers[at].add_flag(&format!("--backup-key-file={key}"));
        cluster.servers[at].start_and_serve().await;
    }
    wait_for("a healthy backup", async || {
        doctor()
            .contains("It is encrypted with the key age1")
            .then_some(())
    })
    .await;
    ends(&it.backup("status", &key, &[]), 0, &[]);
    ends(
        &it.backup("verify", &key, &["--at=3", "--allow-unencrypted"]),
        0,
        &[],
    );
    assert!(!files(&it.archive).iter().any(has_secret));
}

#[tokio::test]
async fn encryption_outlasts_a_restore_and_ends_only_by_its_flag() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    let encrypted = it.save(&key, 1).await;
    it.server.kill();

    // The restored cluster has neither the key nor the archive.
    let mut restored = Setup::new(&[]);
    let (name, data_dir) = (&restored.server.name, restored.server.data_dir.display());
    let restore = [
        format!("--name={name}"),
        format!("--data-dir={data_dir}"),
        format!("--initial-cluster={name}={}", restored.server.peer_url()),
    ];
    let restore = restore.each_ref().map(String::as_str);
    quorate_ok(
        &[
            &["restore", "--from", &it.archive, "--backup-key-file", &key][..],
            &restore,
        ]
        .concat(),
    );
    restored.restart("").await;
    restored.wait_for_log(REFUSAL).await;
    assert!(files(&restored.archive).is_empty());
    restored.server.add_flag("--backup-unencrypted");
    restored.restart("").await;
    restored.save("", 1).await;

    it.server.add_flag("--backup-unencrypted");
    it.restart(&key).await;
    let clear = it.save(&key, 2).await;
    assert!(files(clear.join("changes")).iter().any(has_secret));
    assert!(files(clear.join("snapshots")).iter().any(has_secret));
    assert!(!files(&encrypted).iter().any(has_secret));
    let status = it.backup("status", &key, &[]);
    ends(&status, 0, &[]);
    says(
        &String::from_utf8_lossy(&status.stdout),
        &["Changed the key of", "It is not encrypted."],
    );
    ends(&it.backup("verify", &key, &["--allow-unencrypted"]), 0, &[]);
    ends(
        &it.backup("verify", "", &["--backup", self::name(&clear)]),
        0,
        &[],
    );
}

/// Waits until the leader has refused clear text for this reason.
async fn wait_for_refusal(cluster: &Cluster, archive: &str, reason: &str) {
    wait_for(reason, async || {
        assert_eq!(files(archive), [] as [PathBuf; 0], "clear text was written");
        let doctor = quorate(
            &["doctor", "-o", "json", "--endpoints", &cluster.endpoints()],
            None,
        );
        let text = String::from_utf8_lossy(&doctor.stdout);
        text.contains(&format!("{REFUSAL}, because {reason}"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_single_member_remembers_encryption_without_its_key_and_its_archive() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    it.save(&key, 1).await;
    for holder in ["this member", "the cluster"] {
        it.server.kill();
        fs::remove_dir_all(&it.archive).unwrap();
        // The operator has given up the archive.
        fs::write(it.server.data_dir.join("backup-location"), "").unwrap();
        it.restart("").await;
        it.put();
        let refusal = format!("{REFUSAL}, because {holder} has recorded");
        wait_for("the refusal", async || {
            assert!(files(&it.archive).is_empty(), "clear text was written");
            it.server.log_text().contains(&refusal).then_some(())
        })
        .await;
        own_record(&it.server).map(fs::remove_file).transpose().unwrap();
    }
    for is_off in [true, false] {
        it.server.add_flag(&format!("--backup-unencrypted={is_off}"));
        it.restart("").await;
        it.save("", 1).await;
    }
}

#[tokio::test]
async fn encryption_outlasts_the_restore_of_a_snapshot() {
    let mut it = Setup::new(&[]);
    let key = format!("--backup-key-file={}", it.key_file("key", &[]));
    it.restart("").await;
    let file = it.dir.0.join("saved.db").display().to_string();
    quorate_ok(&["snapshot", "save", &file, &key, "--endpoints", &it.server.url()]);

    let mut restored = Setup::new(&[]);
    let data_dir = format!("--data-dir={}", restored.server.data_dir.display());
    let members = format!("--initial-cluster=n1={}", restored.server.peer_url());
    quorate_ok(&[
        "snapshot",
        "restore",
        &file,
        &key,
        "--name=n1",
        &data_dir,
        &members,
    ]);
    restored.restart("").await;
    restored.wait_for_log(REFUSAL).await;
    assert!(files(&restored.archive).is_empty());
}

#[tokio::test]
async fn the_last_revision_has_the_users_from_after_a_change_of_the_key() {
    let mut it = Setup::new(&["--bcrypt-cost=4"]);
    let old = it.key_file("old", &[]);
    let both = it.key_file("both", &[&old]);
    it.restart(&old).await;
    it.save(&old, 1).await;
    it.restart(&both).await;
    let has_child = async || (it.timelines(&both).get(1)?["snapshots"] != 0).then_some(());
    wait_for("the second timeline", has_child).await;
    quorate_ok(&["user", "add", "later:secret", "--endpoints", &it.server.url()]);
    it.server.terminate();
    it.server.wait_for_end().await;

    fs::remove_dir_all(&it.server.data_dir).unwrap();
    let data_dir = format!("--data-dir={}", it.server.data_dir.display());
    let members = format!("--initial-cluster=n1={}", it.server.peer_url());
    let restore = ["restore", "--from", &it.archive, "--backup-key-file", &both];
    quorate_ok(&[&restore[..], &["--at=2", "--name=n1", &data_dir, &members]].concat());
    it.restart(&both).await;
    says(
        &quorate_ok(&["user", "list", "--endpoints", &it.server.url()]),
        &["later"],
    );
}

fn own_record(server: &Server) -> Option<PathBuf> {
    let mut files = files(&server.data_dir).into_iter();
    files.find(|it| name(it) == "backup-encrypted")
}

#[tokio::test]
async fn one_follower_with_a_key_marks_the_cluster_until_it_too_turns_encryption_off() {
    // Only its archive and key file are used.
    let it = Setup::new(&[]);
    let (key, new) = (it.key_file("key", &[]), format!("{}-new", it.archive));
    let mut cluster = Cluster::new("encryption", 3, &[&format!("--backup-to={}", it.archive)]);
    cluster.servers[0].add_flag("--election-priority=high");
    cluster.servers[1].add_flag("--election-priority=low");
    cluster.servers[1].add_flag(&format!("--backup-key-file={key}"));
    cluster.servers.iter_mut().for_each(Server::start);
    let is_marked = |server: &Server| server.log_text().contains("marked the backup as encrypted");
    wait_for("the marker", async || {
        cluster.servers.iter().any(is_marked).then_some(())
    })
    .await;

    // The member that had the key is down, and the location is new.
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        server.add_flag("--backup-key-file=");
        server.add_flag(&format!("--backup-to={new}"));
    }
    cluster.servers[0].start();
    cluster.servers[2].start();
    wait_for_refusal(&cluster, &new, "the cluster has recorded").await;

    let restart = async |server: &mut Server, is_off: bool| {
        if server.is_running() {
            server.kill();
        }
        server.add_flag(&format!("--backup-unencrypted={is_off}"));
        server.start_and_serve().await;
    };
    // The flag on the other members is not enough, whether n2 is down or up.
    restart(&mut cluster.servers[2], true).await;
    restart(&mut cluster.servers[0], true).await;
    wait_for_refusal(&cluster, &new, "the cluster has recorded").await;
    cluster.servers[1].start_and_serve().await;
    wait_for_refusal(&cluster, &new, "n2 has recorded").await;

    for is_off in [true, false] {
        for at in [2, 1, 0] {
            restart(&mut cluster.servers[at], is_off).await;
        }
        let secret = format!("{SECRET} {is_off}");
        crate::common::quorate_until_ok(&["put", "key", &secret, "--endpoints", &cluster.endpoints()]).await;
        let has_put = |file: &PathBuf| {
            fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(&secret))
        };
        wait_for("clear text", async || {
            files(&new).iter().any(has_put).then_some(())
        })
        .await;
    }
    assert_eq!(cluster.servers.iter().find_map(own_record), None);
}

#[tokio::test]
async fn a_member_that_replaces_the_only_one_knows_of_encryption_without_asking_it() {
    // Only its directory and key file are used.
    let it = Setup::new(&[]);
    let (key, unshared) = (it.key_file("key", &[]), format!("{}-unshared", it.archive));
    let first = format!("{}-first", it.archive);
    let mut cluster = Cluster::new("encryption", 1, &[]);
    let mut new = cluster.newcomer("n2");
    let old = &mut cluster.servers[0];
    old.add_flag(&format!("--backup-to={first}"));
    old.add_flag(&format!("--backup-key-file={key}"));
    old.start_and_serve().await;
    wait_for("an encrypted object", async || files(&first).pop()).await;
    let url = old.url();
    let run = async |args: &[&str]| {
        crate::common::quorate_until_ok(&[args, &["--endpoints", &url]].concat()).await;
    };
    run(&["put", "key", SECRET]).await;
    run(&["member", "add", "n2", "--learner", "--peer-urls", &new.peer_url()]).await;
    // Its backup does not run until it is alone.
    new.start_and_serve().await;
    run(&["member", "promote", "n2"]).await;
    old.explain("removed");
    crate::common::quorate_until_ok(&["member", "remove", "n1", "--endpoints", &new.url()]).await;
    new.kill();
    new.add_flag(&format!("--backup-to={unshared}"));
    new.start_and_serve().await;
    let _old = std::mem::replace(old, new);
    wait_for_refusal(&cluster, &unshared, "the cluster has recorded").await;
}

#[tokio::test]
async fn the_status_names_members_that_disagree_if_it_is_given_endpoints() {
    // Only its archive and key file are used.
    let it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    let flags = [
        format!("--backup-to={}", it.archive),
        format!("--backup-key-file={key}"),
    ];
    let mut cluster = Cluster::start("encryption", 3, &[&flags[0], &flags[1]]).await;
    wait_for("a backup", async || it.timelines(&key).pop()).await;
    let endpoints = format!("--endpoints={}", cluster.servers[0].url());
    let status = |more: &[&str]| {
        let output = it.backup("status", &key, more);
        ends(&output, 0, &[]);
        String::from_utf8(output.stdout).unwrap()
    };
    let text_with = async |part: &str| {
        let text = wait_for(part, async || {
            Some(status(&[&endpoints])).filter(|it| it.contains(part))
        })
        .await;
        println!("{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        text
    };
    let json = || serde_json::from_str::<Value>(&status(&[&endpoints, "-o", "json"])).unwrap();
    text_with("Every member uses that key.").await;
    assert!(!status(&[]).contains("member") && !status(&["-o", "json"]).contains("member"));

    cluster.servers[1].kill();
    cluster.servers[1].add_flag("--backup-key-file=");
    cluster.servers[1].start_and_serve().await;
    cluster.servers[2].kill();
    let text = text_with("disagree with the latest timeline: n2.").await;
    says(&text, &["not checked: no response"]);
    let expected = |key: &Value| {
        serde_json::json!([
            { "name": "n1", "key": key, "agrees": true },
            { "name": "n2", "key": null, "agrees": false },
            { "name": "n3", "key": null, "agrees": null },
        ])
    };
    wait_for("the members in JSON", async || {
        let all = json();
        (all[0]["members"] == expected(&all[0]["key"])).then_some(())
    })
    .await;
    let mut command = Command::new(QUORATE);
    command
        .env_remove("QUORATE_ENDPOINTS")
        .env("ETCDCTL_ENDPOINTS", cluster.servers[0].url());
    command.args(["backup", "status", "--from", &it.archive, &flags[1]]);
    says(
        &String::from_utf8_lossy(&command.output().unwrap().stdout),
        &["MEMBER"],
    );

    cluster.servers[0].kill();
    let text = text_with("The members' keys were not checked").await;
    assert!(!text.contains("\\n"), "{text}");
    assert!(json()[0]["membersError"].is_string());
}
