//! Encrypted backups and snapshots: turning encryption on and off, changing keys, and tampering.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use age::secrecy::ExposeSecret;
use serde_json::Value;

use crate::common::{
    Cluster, QUORATE, Server, ends, fresh_dir, http_get, quorate, quorate_ok, refuses, says, wait_for,
};

const SECRET: &str = "a value that must stay secret";

/// One member with an archive.
struct Setup {
    server: Server,
    dir: quorate_testkit::TempDir,
    archive: String,
}

impl Setup {
    fn new(flags: &[&str]) -> Setup {
        let dir = fresh_dir("encryption");
        let archive = dir.0.join("archive").display().to_string();
        let server = Server::single(
            &dir.0,
            &[&[&format!("--backup-to={archive}")[..]], flags].concat(),
        );
        Setup { server, dir, archive }
    }

    /// Makes a key file with a new key, and then the keys of `old`.
    fn key_file(&self, name: &str, old: &[&str]) -> String {
        let mut text = format!("{}\n", age::pq::Identity::generate().to_string().expose_secret());
        text.extend(old.iter().map(|file| fs::read_to_string(file).unwrap()));
        let path = self.dir.0.join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    async fn restart(&mut self, key_file: &str) {
        if self.server.is_running() {
            self.server.terminate();
            self.server.wait_for_end().await;
        }
        self.server.add_flag(&format!("--backup-key-file={key_file}"));
        self.server.start_and_serve().await;
    }

    fn backup(&self, command: &str, key_file: &str, more: &[&str]) -> Output {
        let args = [
            "backup",
            command,
            "--from",
            &self.archive,
            "--backup-key-file",
            key_file,
        ];
        quorate(&[&args, more].concat(), None)
    }

    fn timelines(&self, key_file: &str) -> Vec<Value> {
        serde_json::from_slice(&self.backup("status", key_file, &["-o", "json"]).stdout).unwrap_or_default()
    }

    fn put(&self) -> i64 {
        let put = quorate_ok(&[
            "put",
            "key",
            SECRET,
            "-o",
            "json",
            "--endpoints",
            &self.server.url(),
        ]);
        let revision = &serde_json::from_str::<Value>(&put).unwrap()["header"]["revision"];
        revision.to_string().trim_matches('"').parse().unwrap()
    }

    /// Writes, and waits until the last of `count` timelines has that and a snapshot of its own. Returns its folder.
    async fn save(&self, key_file: &str, count: usize) -> PathBuf {
        let revision = self.put();
        wait_for("the backup", async || {
            let all = self.timelines(key_file);
            let last = all
                .last()
                .filter(|it| it["lastRevision"] == revision && it["snapshots"] != 0)?;
            (all.len() == count).then(|| Path::new(&self.archive).join(last["backup"].as_str().unwrap()))
        })
        .await
    }

    async fn wait_for_log(&self, part: &str) {
        wait_for(part, async || self.server.log_text().contains(part).then_some(())).await;
    }
}

fn files(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    let mut all: Vec<_> = entries
        .flat_map(|it| if it.is_dir() { files(it) } else { vec![it] })
        .collect();
    all.sort();
    all
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

fn has_secret(path: impl AsRef<Path>) -> bool {
    // A running writer renames its temporary files.
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return false,
        read => read.unwrap(),
    };
    bytes.windows(SECRET.len()).any(|it| it == SECRET.as_bytes())
}

/// What the standard tool would make of a file.
fn decrypted(key_file: &str, path: &Path) -> Vec<u8> {
    let key: age::pq::Identity = fs::read_to_string(key_file)
        .unwrap()
        .lines()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    age::decrypt(&key, &fs::read(path).unwrap()).unwrap()
}

#[tokio::test]
async fn encryption_is_turned_on_and_the_key_is_changed_without_a_gap() {
    let mut it = Setup::new(&[]);
    let first = it.key_file("first", &[]);
    it.restart("").await;
    it.save("", 1).await;
    quorate_ok(&["put", "early", SECRET, "--endpoints", &it.server.url()]);
    let clear = it.save("", 1).await;
    // This change is left to the encrypted timeline, which must replay it from the parent's snapshot.
    it.put();
    it.server.kill();
    it.restart(&first).await;
    let encrypted = it.save(&first, 2).await;
    let both = it.key_file("both", &[&first]);
    it.restart(&both).await;
    let rotated = it.save(&both, 3).await;
    it.server.kill();

    assert!(files(&clear).iter().any(has_secret));
    assert!(
        ![files(&encrypted), files(&rotated)]
            .concat()
            .iter()
            .any(has_secret)
    );
    let status = it.backup("status", &both, &[]);
    ends(&status, 0, &[]);
    says(
        &String::from_utf8_lossy(&status.stdout),
        &["Changed the key of", "Encrypted with the key age1"],
    );
    for revision in ["5", "6", "7"] {
        ends(
            &it.backup("verify", &both, &["--at", revision, "--allow-unencrypted"]),
            0,
            &[],
        );
    }
    ends(&it.backup("verify", &both, &[]), 0, &[]);
    ends(
        &it.backup("verify", &both, &["--at=1"]),
        1,
        &["not encrypted", "--allow-unencrypted"],
    );
    ends(
        &it.backup("verify", &both, &["--at=1", "--allow-unencrypted"]),
        0,
        &[],
    );
    let history = [
        "history",
        "key",
        "--from",
        &it.archive,
        "--allow-unencrypted",
        "--backup-key-file",
        &both,
    ];
    assert_eq!(quorate_ok(&history).matches("put key").count(), 5);
    // Without trust in the first timeline, its changes come from the history in the first encrypted snapshot.
    for (key, count) in [("key", 4), ("early", 1)] {
        let args = [
            "history",
            key,
            "--decode",
            "--from",
            &it.archive,
            "--backup-key-file",
            &both,
            "--backup",
            name(&encrypted),
        ];
        let output = quorate(&args, None);
        ends(&output, 0, &[name(&clear), "left out"]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(text.matches(SECRET).count(), count, "{text}");
    }

    // The new key alone restores its own timeline, which the errors name. The unreadable one could be later.
    let new = it.dir.0.join("new").display().to_string();
    fs::write(&new, fs::read_to_string(&both).unwrap().lines().next().unwrap()).unwrap();
    let id = name(&rotated);
    ends(
        &it.backup("verify", &new, &[]),
        1,
        &["is encrypted with the key age1", id],
    );
    let status = it.backup("status", &new, &[]);
    ends(&status, 1, &[name(&encrypted), "is encrypted with the key age1"]);
    let listed = String::from_utf8_lossy(&status.stdout);
    assert!(listed.contains(id) && !listed.contains("The latest"), "{listed}");
    ends(&it.backup("verify", &new, &["--backup", id]), 0, &[]);

    // The unencrypted timeline is not offered as the cluster's last state.
    let empty = [
        format!("--data-dir={}", it.dir.0.join("empty").display()),
        "--refuse-empty-start".into(),
        "--backup-key-file=".into(),
    ];
    refuses(&[it.server.flags(), &empty].concat(), 1, &["--backup-key-file"]).await;

    // A member that still has the old order must not give the history a second end.
    fs::write(
        &first,
        fs::read_to_string(&first).unwrap() + &fs::read_to_string(&new).unwrap(),
    )
    .unwrap();
    it.restart(&first).await;
    it.save(&both, 4).await;
}

#[tokio::test]
async fn a_member_with_a_wrong_or_missing_key_neither_writes_nor_prunes() {
    let mut it = Setup::new(&["--backup-retention=1s"]);
    let (key, wrong) = (it.key_file("key", &[]), it.key_file("wrong", &[]));
    let missing = [it.server.flags(), &[format!("--backup-key-file={key}.missing")]].concat();
    refuses(&missing, 2, &["--backup-key-file: cannot read"]).await;
    it.restart(&key).await;
    it.save(&key, 1).await;
    it.server.kill();
    let before = files(&it.archive);
    let record = files(&it.server.data_dir)
        .into_iter()
        .find(|it| name(it) == "backup-encrypted");
    for (file, error) in [
        (&wrong[..], "add that key to --backup-key-file"),
        ("", "give its key with --backup-key-file"),
    ] {
        // The archive alone must stop the member, as after an upgrade from 0.3.0.
        fs::remove_file(record.as_ref().unwrap()).unwrap();
        it.restart(file).await;
        it.put();
        it.wait_for_log(error).await;
        for command in ["status", "verify"] {
            ends(&it.backup(command, file, &[]), 1, &[error]);
        }
    }
    assert_eq!(files(&it.archive), before);
    it.restart(&key).await;
    it.save(&key, 1).await;
}

#[tokio::test]
async fn a_changed_swapped_or_unencrypted_object_is_never_restored() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    let timeline = it.save(&key, 1).await;
    wait_for("a state hash", async || {
        it.put();
        files(timeline.join("hashes")).pop()
    })
    .await;
    it.save(&key, 1).await;
    it.server.terminate();
    it.server.wait_for_end().await;

    let head = timeline.join("complete-until");
    for folder in ["snapshots", "changes", "hashes"] {
        let path = files(timeline.join(folder)).pop().unwrap();
        let original = fs::read(&path).unwrap();
        let mut changed = original.clone();
        *changed.last_mut().unwrap() ^= 1;
        let truncated = original[..original.len() - 1].to_vec();
        for content in [
            changed,
            truncated,
            fs::read(&head).unwrap(),
            decrypted(&key, &path),
        ] {
            fs::write(&path, content).unwrap();
            for more in [&[][..], &["--allow-unencrypted"]] {
                let name = path.file_name().unwrap().to_str().unwrap();
                ends(&it.backup("verify", &key, more), 1, &[name]);
            }
        }
        fs::write(&path, original).unwrap();
    }
    ends(&it.backup("verify", &key, &[]), 0, &[]);
    fs::write(&head, decrypted(&key, &head)).unwrap();
    ends(&it.backup("status", &key, &[]), 1, &["corrupt objects"]);
    ends(&it.backup("verify", &key, &[]), 1, &["complete-until"]);

    // Without the manifest, nothing says that the timeline was encrypted.
    fs::remove_file(timeline.join("timeline")).unwrap();
    ends(&it.backup("verify", &key, &[]), 0, &[]);
    let piece = files(timeline.join("changes")).pop().unwrap();
    fs::write(&piece, decrypted(&key, &piece)).unwrap();
    ends(&it.backup("verify", &key, &[]), 1, &["is not encrypted"]);
}

#[tokio::test]
async fn a_changed_snapshot_does_not_displace_an_earlier_one() {
    let mut it = Setup::new(&["--backup-retention=2h"]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    let snapshots = it.save(&key, 1).await.join("snapshots");
    // The writer replaces a snapshot that it finds truncated.
    it.server.kill();
    it.server.explain("damaged-backup");
    for count in 2..=4 {
        let latest = files(&snapshots).pop().unwrap();
        let whole = fs::read(&latest).unwrap();
        fs::write(&latest, &whole[..whole.len() - 1]).unwrap();
        it.restart(&key).await;
        it.put();
        let is_complete = |path: &&PathBuf| path.extension().is_some_and(|end| end == "db");
        wait_for("a new snapshot", async || {
            (files(&snapshots).iter().filter(is_complete).count() == count).then_some(())
        })
        .await;
        it.server.kill();
        fs::write(&latest, whole).unwrap();
    }
    let all = files(&snapshots);
    let whole = fs::read(&all[1]).unwrap();
    let expire = |second: &[u8]| {
        fs::write(&all[1], second).unwrap();
        for (path, hours) in all.iter().zip([9, 8]) {
            let time = std::time::SystemTime::now() - std::time::Duration::from_secs(hours * 3600);
            fs::File::open(path).unwrap().set_modified(time).unwrap();
        }
    };
    let mut changed = whole.clone();
    *changed.last_mut().unwrap() ^= 1;
    expire(&changed);
    it.restart(&key).await;
    it.wait_for_log("fails authentication").await;
    it.server.kill();
    assert!(all[0].exists());
    expire(&whole);
    it.restart(&key).await;
    wait_for("the retention", async || (!all[0].exists()).then_some(())).await;
}

#[tokio::test]
async fn a_saved_snapshot_is_encrypted_on_request() {
    let mut it = Setup::new(&[]);
    let (key, wrong) = (it.key_file("key", &[]), it.key_file("wrong", &[]));
    it.restart("").await;
    it.put();
    let [file, clear, data] =
        ["saved", "clear", "restored"].map(|name| it.dir.0.join(name).display().to_string());
    quorate_ok(&[
        "snapshot",
        "save",
        &file,
        "--backup-key-file",
        &key,
        "--endpoints",
        &it.server.url(),
    ]);
    fs::write(&clear, decrypted(&key, file.as_ref())).unwrap();
    assert!(has_secret(&clear) && !has_secret(&file));
    quorate_ok(&["snapshot", "verify", &clear]);
    for command in [&["status"][..], &["verify"], &["restore", "--data-dir", &data]] {
        let run = |more: &[&str]| quorate(&[&["snapshot"], command, more].concat(), None);
        ends(&run(&[&file]), 1, &["is encrypted", "--backup-key-file"]);
        ends(
            &run(&[&file, "--backup-key-file", &wrong]),
            1,
            &["needs the key age1"],
        );
        ends(
            &run(&[&clear, "--backup-key-file", &key]),
            1,
            &["is not encrypted"],
        );
        ends(&run(&[&file, "--backup-key-file", &key]), 0, &[]);
    }
    assert!(files(&data).iter().all(|path| !path.ends_with("snapshot.db")));

    // The variable encrypts as the flag does, but still admits a snapshot in clear text.
    let with_variable = |key: &str, args: &[&str]| {
        let mut command = Command::new(QUORATE);
        command
            .env("ETCD_BACKUP_KEY_FILE", key)
            .arg("snapshot")
            .args(args);
        command.output().unwrap()
    };
    let save = ["save", &file, "--endpoints", &it.server.url()];
    fs::remove_file(&file).unwrap();
    ends(&with_variable("missing", &save), 1, &["cannot read missing"]);
    assert!(!Path::new(&file).exists());
    ends(&with_variable(&key, &save), 0, &["encrypted with the key age1"]);
    assert!(!has_secret(&file));
    ends(&with_variable(&key, &["verify", &file]), 0, &[]);
    ends(
        &with_variable("missing", &["verify", &clear]),
        0,
        &["is not encrypted"],
    );
    ends(
        &with_variable(&key, &[&save[..], &["--backup-key-file="]].concat()),
        0,
        &[],
    );
    assert!(has_secret(&file));
}

#[tokio::test]
async fn a_wrapped_snapshot_is_read_or_its_format_is_named() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart("").await;
    let [clear, encrypted, file] =
        ["clear", "encrypted", "wrapped"].map(|name| it.dir.0.join(name).display().to_string());
    let with_key = format!("--backup-key-file={key}");
    quorate_ok(&["snapshot", "save", &clear, "--endpoints", &it.server.url()]);
    quorate_ok(&[
        "snapshot",
        "save",
        &encrypted,
        &with_key,
        "--endpoints",
        &it.server.url(),
    ]);
    let verify = |content: &[u8], more: &[&str]| {
        fs::write(&file, content).unwrap();
        quorate(&[&["snapshot", "verify", &file], more].concat(), None)
    };

    let identity: age::pq::Identity = fs::read_to_string(&key).unwrap().trim().parse().unwrap();
    let foreign = age::encrypt(&identity.to_public(), &fs::read(&clear).unwrap()).unwrap();
    for more in [&[][..], &[&with_key[..]], &["--skip-hash-check"]] {
        ends(
            &verify(&foreign, more),
            1,
            &[&file, "not by Quorate", "age --decrypt"],
        );
        ends(&verify(b"\x28\xb5\x2f\xfd", more), 1, &[&file, "unzstd"]);
    }

    let gzip = |path: &str| {
        Command::new("gzip")
            .args(["-c", path])
            .output()
            .map(|it| it.stdout)
    };
    let (Ok(clear), Ok(encrypted)) = (gzip(&clear), gzip(&encrypted)) else {
        return crate::common::skip("gzip is not installed");
    };
    ends(&verify(&clear, &[]), 0, &[]);
    ends(&verify(&clear, &[&with_key]), 1, &["is not encrypted"]);
    ends(&verify(&clear[..clear.len() - 1], &[]), 1, &["cannot decompress"]);
    ends(&verify(&encrypted, &[&with_key]), 0, &[]);
    ends(&verify(&encrypted, &[]), 1, &[&file, "is encrypted"]);
}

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
    let record = files(&it.server.data_dir)
        .into_iter()
        .find(|it| name(it) == "backup-encrypted");
    for is_damaged in [false, true] {
        it.server.kill();
        fs::remove_dir_all(&it.archive).unwrap();
        if is_damaged {
            fs::write(record.as_ref().unwrap(), b"\xff").unwrap();
        }
        let before = it.server.log_text().matches(REFUSAL).count();
        it.restart("").await;
        it.put();
        wait_for("the refusal", async || {
            assert!(files(&it.archive).is_empty(), "clear text was written");
            (it.server.log_text().matches(REFUSAL).count() > before).then_some(())
        })
        .await;
    }
    for is_off in [true, false] {
        it.server.add_flag(&format!("--backup-unencrypted={is_off}"));
        it.restart("").await;
        it.save("", 1).await;
    }
}

#[tokio::test]
async fn members_learn_of_encryption_and_forget_it_only_when_all_turn_it_off() {
    // Only its archive and key file are used.
    let it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    let mut cluster = Cluster::new("encryption", 3, &[&format!("--backup-to={}", it.archive)]);
    cluster.servers[0].add_flag("--election-priority=high");
    cluster.servers[1].add_flag("--election-priority=low");
    cluster.servers[1].add_flag(&format!("--backup-key-file={key}"));
    cluster.servers.iter_mut().for_each(Server::start);
    let has_record = |server: &Server| {
        files(&server.data_dir)
            .iter()
            .any(|it| name(it) == "backup-encrypted")
    };
    wait_for("the records", async || {
        cluster.servers.iter().all(has_record).then_some(())
    })
    .await;

    // No member has the key, and the location is new.
    let mut new = Setup::new(&[]);
    new.archive += "-new";
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        server.add_flag("--backup-key-file=");
        server.add_flag(&format!("--backup-to={}", new.archive));
        server.start();
    }
    wait_for_refusal(&cluster, &new.archive, "this member has recorded").await;

    let restart = async |server: &mut Server, is_off: bool| {
        server.kill();
        server.add_flag(&format!("--backup-unencrypted={is_off}"));
        server.start_and_serve().await;
    };
    // The flag on some members is not enough, and a member that has no record learns it again.
    restart(&mut cluster.servers[0], true).await;
    restart(&mut cluster.servers[2], true).await;
    wait_for_refusal(&cluster, &new.archive, "n2 has recorded").await;
    assert!(!has_record(&cluster.servers[0]));
    restart(&mut cluster.servers[0], false).await;
    wait_for("the record", async || {
        has_record(&cluster.servers[0]).then_some(())
    })
    .await;

    for is_off in [true, false] {
        for server in &mut cluster.servers {
            restart(server, is_off).await;
        }
    }
    crate::common::quorate_until_ok(&["put", "key", SECRET, "--endpoints", &cluster.endpoints()]).await;
    wait_for("clear text", async || {
        files(&new.archive).iter().any(has_secret).then_some(())
    })
    .await;
    assert!(!cluster.servers.iter().any(has_record));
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
